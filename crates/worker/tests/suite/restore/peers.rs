//! Peers that join during a restore.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use engine::rows::Wanted;
use link::{ConnectionId, ToFront};
use minca_record::content_id::ContentId;
use minca_sync::close::Close;
use store::{Shard, Store};
use worker::WorkerConfig;

use super::fixture::{
    LostData, assert_restored, config, lose_a_database, segments, start_restoring,
    start_restoring_through, until_restored,
};
use crate::support::{TestWorker, objects};
use testkit::bad_vendor::BadVendor;
use testkit::eventually;
use testkit::pen::{Draft, Pen, id_of, key, space};

#[tokio::test]
async fn a_peer_waits_for_a_short_restore() {
    let (folder, lost) = super::fixture::lose_a_database_of(1, 3).await;
    let mut host = start_restoring(folder, &lost, config()).await;
    host.front.join(1, lost.space.id(), key(2).did()).await;
    assert_restored(&host, &lost).await;
    let hello = host.front.next_hello(1).await;
    assert!(!hello.sums.is_empty());
}

/// Starts a restore that reads the access history and then blocks on the last segment.
async fn start_blocked(
    folder: tempfile::TempDir,
    lost: &LostData,
) -> (TestWorker, BadVendor<dyn bucket::Objects>) {
    let provider = BadVendor::without_faults(objects(&folder).await);
    provider.hold_up(&last_segment(&folder), 1);
    let through = Arc::new(provider.clone());
    let host = start_restoring_through(folder, lost, config(), through).await;
    (host, provider)
}

/// The name of the segment that was written last.
fn last_segment(folder: &tempfile::TempDir) -> String {
    let counter = |name: &String| name.split('-').next().unwrap().parse::<u64>().unwrap();
    let names = segments(folder).into_iter().map(|path| {
        let name = path.file_name().unwrap();
        name.to_str().unwrap().to_owned()
    });
    names.max_by_key(counter).unwrap()
}

async fn has(host: &TestWorker, lost: &LostData, id: ContentId) -> bool {
    let wanted = Wanted {
        versions: vec![id],
        ..Wanted::default()
    };
    let found = host.store.read(&lost.space.id(), &wanted).await.unwrap();
    found.versions.contains_key(&id)
}

#[tokio::test]
async fn peers_exchange_writes_during_a_restore() {
    let (folder, lost) = lose_a_database().await;
    let before = segments(&folder).len();
    let (mut host, provider) = start_blocked(folder, &lost).await;
    host.front.join(1, lost.space.id(), key(1).did()).await;
    host.front.join(2, lost.space.id(), key(2).did()).await;
    let last = *lost.versions.last().unwrap();
    assert!(!has(&host, &lost, last).await);

    let mut founder = Pen::new(key(1), &lost.space);
    let new = founder.write(&Draft::first("new", "meanwhile"));
    host.front.push(1, &new).await;
    assert_eq!(host.front.next_stored(1).await, [id_of(&new)]);
    assert_eq!(host.front.next_pushed(2).await, id_of(&new));
    let left = host.store.spaces_to_restore(Shard(0), 9).await.unwrap();
    assert_eq!(left, [lost.space.id()]);

    provider.let_go();
    until_restored(&host).await;
    assert!(has(&host, &lost, id_of(&new)).await);
    host.control.flush().await.unwrap();
    let there = segments(&host.folder).len();
    assert_eq!(there, before + 1, "only the new version is flushed");
    assert_restored(&host, &lost).await;
}

#[tokio::test]
async fn a_late_failure_admits_peers_and_is_retried_on_the_next_join() {
    let (folder, lost) = lose_a_database().await;
    let mut host = start_restoring(folder, &lost, config()).await;
    host.store
        .around
        .fails_restores
        .store(true, Ordering::SeqCst);
    host.front.join(1, lost.space.id(), key(2).did()).await;
    let left = host.store.spaces_to_restore(Shard(0), 9).await.unwrap();
    assert_eq!(left, [lost.space.id()]);
    host.store
        .around
        .fails_restores
        .store(false, Ordering::SeqCst);
    host.front.join(2, lost.space.id(), key(2).did()).await;
    until_restored(&host).await;
    assert_restored(&host, &lost).await;
}

#[tokio::test]
async fn no_peer_is_admitted_while_the_access_history_is_unreadable() {
    let (folder, lost) = lose_a_database().await;
    let provider = BadVendor::without_faults(objects(&folder).await);
    let through = Arc::new(provider.clone());
    provider.fail_one_in(1);
    provider.misbehave();
    let mut host = start_restoring_through(folder, &lost, config(), through).await;
    host.front.admit(1, lost.space.id(), key(2).did()).await;
    let told = host.front.next_code(1).await;
    // The peer is authenticated, so it is told to retry.
    assert_eq!(told, Close::TryAgainLater.code());
    provider.behave();
    host.front.join(2, lost.space.id(), key(2).did()).await;
    until_restored(&host).await;
    assert_restored(&host, &lost).await;
}

#[tokio::test]
async fn no_peer_is_admitted_while_an_unread_segment_may_hold_a_removal() {
    let (folder, lost) = lose_a_database().await;
    let provider = BadVendor::without_faults(objects(&folder).await);
    provider.hold_up(&last_segment(&folder), 1);
    // Corrupts every retry of the first few segments while the access history is read.
    provider.damage(24);
    let through = Arc::new(provider.clone());
    let mut host = start_restoring_through(folder, &lost, config(), through).await;
    host.front.admit(1, lost.space.id(), key(2).did()).await;
    let let_in = host.front.next_within(1, Duration::from_secs(2)).await;
    assert_eq!(let_in, None);
    provider.let_go();
    let connection = ConnectionId(1);
    let answer = host.front.next(1).await;
    assert_eq!(answer, ToFront::Admitted { connection });
    assert_restored(&host, &lost).await;
}

#[tokio::test]
async fn a_pending_restore_blocks_deletion() {
    let (folder, lost) = lose_a_database().await;
    let config = WorkerConfig {
        compact_after: Duration::ZERO,
        ..config()
    };
    let mut host = start_restoring(folder, &lost, config).await;
    host.store
        .around
        .fails_restores
        .store(true, Ordering::SeqCst);
    host.front.join(1, lost.space.id(), key(2).did()).await;
    let other = space(&[&key(3)], &[]);
    host.carry(&other).await;
    assert!(host.control.delete(other.id()).await.unwrap());
    // Long enough for many deletion scans.
    tokio::time::sleep(Duration::from_millis(200)).await;
    let waiting = host.store.spaces_to_delete(Shard(0), 9).await.unwrap();
    assert_eq!(waiting, [other.id()]);
    host.store
        .around
        .fails_restores
        .store(false, Ordering::SeqCst);
    host.front.join(2, lost.space.id(), key(2).did()).await;
    eventually!(host.metrics.deletions.count(bucket::DeletionKind::Space) > 0);
}
