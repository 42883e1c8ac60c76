//! Memory bounds for messages that are much larger parsed than on the wire.

use minca_record::json::Object;
use testkit::eventually_eq;
use testkit::signer::{Draft, VersionSigner, key, space, version_id};
use worker::WorkerConfig;

use crate::support::TestWorker;

/// Sends `version`, padded with an invalid one that takes about 48 bytes of the budget per zero.
async fn send_dense(host: &mut TestWorker, connection: u64, version: &Object, zeros: usize) {
    let padding = format!(r#"{{"a":[{}0]}}"#, "0,".repeat(zeros));
    let padding = minca_record::json::from_slice(padding.as_bytes(), 8).unwrap();
    let versions = [version.clone(), padding.into_object().unwrap()];
    host.front.send_versions(connection, &versions).await;
}

#[tokio::test]
async fn dense_messages_share_a_budget_that_ordinary_messages_bypass() {
    let config = WorkerConfig {
        parse_memory: 6 << 20,
        ..WorkerConfig::default()
    };
    let mut host = TestWorker::start(config).await;
    let space = space(&[&key(1)], &[]);
    host.host_space(&space).await;
    let mut signer = VersionSigner::new(key(1), &space);
    let [a, b, c] = ["a", "b", "c"].map(|name| signer.write(&Draft::first(name, "one")));
    for connection in 1..=3 {
        host.front
            .join(connection, space.id(), key(connection).did())
            .await;
    }

    // The first message keeps its reservation until it is committed, even without its sender.
    let permits = host.store.middleware.block_commits().await;
    send_dense(&mut host, 1, &a, 100_000).await;
    host.store.middleware.wait_for_blocked_commit().await;
    host.front.disconnect(1).await;
    send_dense(&mut host, 2, &b, 100_000).await;
    eventually_eq!(host.limit_hits("parse_memory"), 1);

    host.front
        .send_sync(3, |out| {
            out.extend(b"[0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0]")
        })
        .await;
    eventually_eq!(host.limit_hits("ignored"), 1);

    host.store.middleware.commits.add_permits(permits);
    assert_eq!(host.front.next_stored(2).await, [version_id(&b)]);
    send_dense(&mut host, 2, &c, 100_000).await;
    assert_eq!(host.front.next_stored(2).await, [version_id(&c)]);

    send_dense(&mut host, 3, &c, 400_000).await;
    assert_eq!(host.front.next_code(3).await, 1009);
}
