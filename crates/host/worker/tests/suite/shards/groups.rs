//! Reads and commits that are grouped across spaces and shards.

use std::sync::atomic::Ordering;

use minca_record::content_id::ContentId;
use minca_sync::close::Close;
use sqlx::{Connection, Executor, PgConnection};
use testkit::eventually_eq;
use testkit::signer::{Draft, version_id};

use super::{Cluster, Device, HOUR};
use crate::support::TestWorker;

/// A worker, and a device in each of five shards.
async fn start(cluster: &Cluster) -> (TestWorker, Vec<Device>) {
    let mut host = cluster.start(1).await;
    let mut devices = Vec::new();
    for shard in 0..5 {
        let mut device = Device::join(&mut host, shard).await;
        let first = device.signer.write(&Draft::first("shared", "first"));
        host.front.push(device.connection, &first).await;
        host.front.next_stored(device.connection).await;
        devices.push(device);
    }
    (host, devices)
}

/// Blocks the express lane with a write of the first device while the others push, and returns
/// their versions. Each of those reads the record `shared`.
async fn push_together(host: &mut TestWorker, devices: &mut [Device]) -> Vec<ContentId> {
    let permits = host.store.middleware.block_commits().await;
    let mut versions = vec![devices[0].push(host).await];
    host.store.middleware.wait_for_blocked_commit().await;
    for device in &mut devices[1..] {
        let version = device.signer.write(&Draft::first("shared", "second"));
        host.front.push(device.connection, &version).await;
        versions.push(version_id(&version));
    }
    let verified = host.metrics.verifications.with_label_values(&["valid"]);
    eventually_eq!(verified.get(), 10);
    host.store.middleware.commits.add_permits(permits);
    versions
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn writes_to_several_shards_share_a_transaction() {
    let cluster = Cluster::new(HOUR).await;
    let (mut host, mut devices) = start(&cluster).await;
    let versions = push_together(&mut host, &mut devices).await;
    for (device, version) in devices.iter().zip(versions) {
        assert_eq!(host.front.next_stored(device.connection).await, [version]);
    }
    // Four commits shared one transaction. A job's lock on a space may have caused a retry.
    let groups = &host.metrics.commit_group_size;
    let commits = groups.get_sample_sum();
    let transactions = groups.get_sample_count();
    assert_eq!(commits - transactions as f64, 3.0);
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn a_lost_lease_or_a_corrupt_space_does_not_fail_the_rest_of_a_group() {
    let cluster = Cluster::new(HOUR).await;
    let (mut host, mut devices) = start(&cluster).await;
    // The commit fails in shards 1 and 2, and the read in shard 3.
    cluster.server.run_sql(
        "UPDATE leases SET term = term + 1 WHERE shard = 1;
         UPDATE collections SET items = -1 WHERE space IN (SELECT space FROM spaces WHERE shard = 2);
         UPDATE accounts SET did = 'x' WHERE space IN (SELECT space FROM spaces WHERE shard = 3)",
    );
    let versions = push_together(&mut host, &mut devices).await;
    for index in [0, 4] {
        let stored = host.front.next_stored(devices[index].connection).await;
        assert_eq!(stored, [versions[index]]);
    }
    let code = host.front.next_code(devices[1].connection).await;
    assert_eq!(code, Close::TryAgainLater.code());
    for index in 1..4 {
        let space = devices[index].space.id();
        let stored = cluster.store.versions(&space, &versions[index..=index], 1);
        assert_eq!(stored.await.unwrap(), []);
    }
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn a_locked_space_delays_no_small_write_and_no_opening() {
    let cluster = Cluster::new(HOUR).await;
    let (mut host, mut devices) = start(&cluster).await;
    let mut session = PgConnection::connect(&cluster.server.url()).await.unwrap();
    let lock = "BEGIN; SELECT FROM spaces WHERE shard = 2 FOR UPDATE";
    session.execute(lock).await.unwrap();
    let versions = push_together(&mut host, &mut devices).await;
    for index in [0, 1, 3, 4, 2] {
        if index == 2 {
            // Shard 6 has the same bulk lane.
            Device::join(&mut host, 6).await;
            session.execute("COMMIT").await.unwrap();
        }
        let stored = host.front.next_stored(devices[index].connection).await;
        assert_eq!(stored, [versions[index]]);
    }
    let failed = host.metrics.commits.with_label_values(&["error"]);
    assert_eq!(failed.get(), 0);
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn large_and_expensive_commits_run_beside_small_ones() {
    let cluster = Cluster::new(HOUR).await;
    let (mut host, mut devices) = start(&cluster).await;
    let permits = host.store.middleware.block_commits().await;
    let text = "x".repeat(200_000);
    let large = Draft::first("large", &text);
    let long_name = Draft {
        collection: &text[..2_000],
        ..Draft::first("small", "text")
    };
    // Each kind fills one of the two bulk lanes.
    for (device, draft) in devices
        .iter_mut()
        .zip([&large, &long_name, &large, &long_name])
    {
        let version = device.signer.write(draft);
        host.front.push(device.connection, &version).await;
    }
    let verified = host.metrics.verifications.with_label_values(&["valid"]);
    eventually_eq!(verified.get(), 9);
    host.store.middleware.wait_for_blocked_commits(2).await;
    devices[4].push(&mut host).await;
    host.store.middleware.wait_for_blocked_commits(3).await;
    host.store.middleware.commits.add_permits(permits);
    for device in &devices {
        host.front.next_stored(device.connection).await;
    }
    let peak = &host.store.middleware.max_commits_waiting;
    assert_eq!(peak.load(Ordering::SeqCst), 3);
}
