//! A host on a copy of the database, with production's bucket, whose supervisor keeps restarting
//! it.

use std::time::Duration;

use testkit::cluster::{Cluster, Role};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use super::TIMEOUT;
use crate::support::output_text;

const RESTART_DELAY: Duration = Duration::from_secs(5);

pub struct Staging {
    stop: CancellationToken,
    task: JoinHandle<usize>,
}

impl Staging {
    pub fn start(cluster: &mut Cluster) -> Staging {
        let url = cluster.copy_database("staging");
        let node = cluster.define(Role::All);
        let mut serve = cluster.command(node, "serve --link-listen=127.0.0.1:0");
        serve.env("HOLDFAST_STORE_URL", url).kill_on_drop(true);
        let stop = CancellationToken::new();
        let stopped = stop.clone();
        let task = tokio::spawn(async move {
            let mut refusals = 0;
            while !stopped.is_cancelled() {
                let exit = tokio::time::timeout(TIMEOUT, serve.output()).await;
                let text = output_text(&exit.expect("the copy is refused").unwrap());
                assert!(!text.contains("Serving on"), "{text}");
                refusals += usize::from(text.contains("bucket take-over"));
                tokio::time::sleep(RESTART_DELAY).await;
            }
            refusals
        });
        Staging { stop, task }
    }

    /// Asserts that the copy never served, and returns how often the bucket refused it.
    pub async fn stop(self) -> usize {
        self.stop.cancel();
        self.task.await.unwrap()
    }
}
