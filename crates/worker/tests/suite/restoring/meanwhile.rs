//! Peers who come while a space is read back.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use engine::rows::Wanted;
use link::{ConnectionId, ToFront};
use minca_record::content_id::ContentId;
use minca_sync::close::Close;
use store::{Shard, Store};
use worker::WorkerConfig;

use super::lost::{
    Lost, config, holds_all, lose_a_database, segments, start_anew, start_anew_through,
    until_all_is_back,
};
use crate::support::{Running, objects};
use testkit::bad_vendor::BadVendor;
use testkit::eventually;
use testkit::pen::{Draft, Pen, id_of, key, space};

#[tokio::test]
async fn whoever_comes_before_a_short_space_is_back_waits_for_it() {
    let (folder, lost) = super::lost::lose_a_database_of(1, 3).await;
    let mut host = start_anew(folder, &lost, config()).await;
    host.front.join(1, lost.space.id(), key(2).did()).await;
    holds_all(&host, &lost).await;
    let hello = host.front.next_hello(1).await;
    assert!(!hello.sums.is_empty());
}

/// A host whose bucket doesn't give the last segment but to see whether access changes are in it.
async fn held_up(
    folder: tempfile::TempDir,
    lost: &Lost,
) -> (Running, BadVendor<dyn bucket::Objects>) {
    let vendor = BadVendor::without_faults(objects(&folder).await);
    vendor.hold_up(&last_segment(&folder), 1);
    let through = Arc::new(vendor.clone());
    let host = start_anew_through(folder, lost, config(), through).await;
    (host, vendor)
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

async fn has(host: &Running, lost: &Lost, id: ContentId) -> bool {
    let wanted = Wanted {
        versions: vec![id],
        ..Wanted::default()
    };
    let found = host.store.read(&lost.space.id(), &wanted).await.unwrap();
    found.versions.contains_key(&id)
}

#[tokio::test]
async fn peers_write_to_each_other_while_the_rest_of_a_space_is_read_back() {
    let (folder, lost) = lose_a_database().await;
    let before = segments(&folder).len();
    let (mut host, vendor) = held_up(folder, &lost).await;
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

    vendor.let_go();
    until_all_is_back(&host).await;
    assert!(has(&host, &lost, id_of(&new)).await);
    host.control.flush().await.unwrap();
    let there = segments(&host.folder).len();
    assert_eq!(
        there,
        before + 1,
        "what is new is written, and nothing else"
    );
    holds_all(&host, &lost).await;
}

#[tokio::test]
async fn a_failure_at_the_end_keeps_nobody_out_and_is_tried_anew_when_the_next_comes() {
    let (folder, lost) = lose_a_database().await;
    let mut host = start_anew(folder, &lost, config()).await;
    host.store
        .around
        .restores_nothing
        .store(true, Ordering::SeqCst);
    host.front.join(1, lost.space.id(), key(2).did()).await;
    let left = host.store.spaces_to_restore(Shard(0), 9).await.unwrap();
    assert_eq!(left, [lost.space.id()]);
    host.store
        .around
        .restores_nothing
        .store(false, Ordering::SeqCst);
    host.front.join(2, lost.space.id(), key(2).did()).await;
    until_all_is_back(&host).await;
    holds_all(&host, &lost).await;
}

#[tokio::test]
async fn nobody_is_let_in_where_it_cannot_be_read_who_may_be() {
    let (folder, lost) = lose_a_database().await;
    let vendor = BadVendor::without_faults(objects(&folder).await);
    let through = Arc::new(vendor.clone());
    vendor.fail_one_in(1);
    vendor.misbehave();
    let mut host = start_anew_through(folder, &lost, config(), through).await;
    host.front.admit(1, lost.space.id(), key(2).did()).await;
    let told = host.front.next_code(1).await;
    // It proved itself, and is to come again.
    assert_eq!(told, Close::TryAgainLater.code());
    vendor.behave();
    host.front.join(2, lost.space.id(), key(2).did()).await;
    until_all_is_back(&host).await;
    holds_all(&host, &lost).await;
}

#[tokio::test]
async fn nobody_is_let_in_before_all_is_read_that_may_say_who_was_removed() {
    let (folder, lost) = lose_a_database().await;
    let vendor = BadVendor::without_faults(objects(&folder).await);
    vendor.hold_up(&last_segment(&folder), 1);
    // Some of the first segments, however often they are tried. The next time they are whole.
    vendor.damage(24);
    let through = Arc::new(vendor.clone());
    let mut host = start_anew_through(folder, &lost, config(), through).await;
    host.front.admit(1, lost.space.id(), key(2).did()).await;
    let let_in = host.front.next_within(1, Duration::from_secs(2)).await;
    assert_eq!(let_in, None);
    vendor.let_go();
    let connection = ConnectionId(1);
    let answer = host.front.next(1).await;
    assert_eq!(answer, ToFront::Admitted { connection });
    holds_all(&host, &lost).await;
}

#[tokio::test]
async fn nothing_is_deleted_while_a_space_is_not_back() {
    let (folder, lost) = lose_a_database().await;
    let config = WorkerConfig {
        compact_after: Duration::ZERO,
        ..config()
    };
    let mut host = start_anew(folder, &lost, config).await;
    host.store
        .around
        .restores_nothing
        .store(true, Ordering::SeqCst);
    host.front.join(1, lost.space.id(), key(2).did()).await;
    let other = space(&[&key(3)], &[]);
    host.carry(&other).await;
    assert!(host.control.delete(other.id()).await.unwrap());
    // It had its turn many times by then.
    tokio::time::sleep(Duration::from_millis(200)).await;
    let waiting = host.store.spaces_to_delete(Shard(0), 9).await.unwrap();
    assert_eq!(waiting, [other.id()]);
    host.store
        .around
        .restores_nothing
        .store(false, Ordering::SeqCst);
    host.front.join(2, lost.space.id(), key(2).did()).await;
    eventually!(host.metrics.deletions.count(bucket::DeletionKind::Space) > 0);
}
