//! Adds ledger entries throughout an upgrade. Two processes get each request.

use std::time::Duration;

use minca_record::content_id::ContentId;
use serde_json::{Value, json};
use testkit::cluster::{Cluster, NodeId};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

const INTERVAL: Duration = Duration::from_millis(500);

pub(super) struct Credits {
    subscription: String,
    stop: oneshot::Sender<()>,
    /// Returns the number of acknowledged credits.
    task: JoinHandle<u64>,
}

impl Credits {
    pub(super) async fn start(cluster: &Cluster, nodes: [NodeId; 2]) -> Credits {
        let subscription = format!("space:{}", ContentId::of(b"a space that stores nothing"));
        let token = cluster.run(nodes[0], "admin-token").await.trim().to_owned();
        let urls = nodes.map(|node| {
            let address = cluster[node].admin_address();
            format!("http://{address}/admin/subscriptions/{subscription}/credits")
        });
        let client = outbound::client_builder(&[])
            .unwrap()
            .no_proxy()
            .build()
            .unwrap();
        let (stop, mut stopped) = oneshot::channel();
        let task = tokio::spawn(async move {
            let mut count = 0;
            loop {
                let body = json!({ "amount": "1", "key": format!("{count:06}") });
                let send = |url: &String| client.post(url).bearer_auth(&token).json(&body).send();
                let responses = futures::future::join_all(urls.iter().map(send)).await;
                // An unacknowledged request is repeated with the same key.
                if responses
                    .iter()
                    .flatten()
                    .any(|response| response.status().is_success())
                {
                    count += 1;
                    if stopped.try_recv().is_ok() {
                        return count;
                    }
                }
                tokio::time::sleep(INTERVAL).await;
            }
        });
        Credits {
            subscription,
            stop,
            task,
        }
    }

    /// Asserts that the ledger has each acknowledged credit once.
    pub(super) async fn finish(self, cluster: &Cluster, node: NodeId) {
        self.stop.send(()).unwrap();
        let count = self.task.await.unwrap();
        assert!(count > 1);
        let ledger = cluster
            .run(node, &format!("admin ledger {} --json", self.subscription))
            .await;
        let ledger: Value = serde_json::from_str(&ledger).unwrap();
        let entries = ledger["entries"].as_array().unwrap().iter();
        let credits = entries.filter(|entry| entry["kind"] == "credit");
        let mut keys: Vec<_> = credits
            .map(|entry| entry["key"].as_str().unwrap())
            .collect();
        keys.sort_unstable();
        let expected: Vec<_> = (0..count)
            .map(|number| format!("credit:{number:06}"))
            .collect();
        assert_eq!(keys, expected);
        assert_eq!(ledger["balance"], count * 1_000_000);
    }
}
