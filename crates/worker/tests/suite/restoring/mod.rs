//! Spaces that are read back from the bucket after their database was lost.

mod lost;
mod meanwhile;

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::support::store::Faulty;
use crate::support::{Running, naming, objects, open, take_lease};
use bucket::{Bucket, FilePlace};
use engine::rows::Wanted;
use lost::{
    Lost, bucket_text, config, holds_all, lose_a_database, lose_a_database_of, lost_space,
    make_known, segments, start_anew, start_anew_through, until_all_is_back,
};
use minca_record::files::ChunkList;
use store::{Holder, Shard, Store};
use testkit::bad_vendor::BadVendor;
use testkit::eventually;
use testkit::pen::{Pen, id_of, key, space};
use tokio::runtime::Runtime;
use worker::WorkerConfig;

#[tokio::test]
async fn a_body_dropped_before_the_database_was_lost_leaves_the_bucket_after_it() {
    let (folder, lost) = lose_a_database().await;
    assert!(bucket_text(&folder).contains("to be superseded"));
    let host = start_anew(
        folder,
        &lost,
        WorkerConfig {
            compact_after: Duration::ZERO,
            segment_bytes: 1 << 20,
            ..config()
        },
    )
    .await;
    until_all_is_back(&host).await;
    eventually!(!bucket_text(&host.folder).contains("to be superseded"));
    eventually!(host.metrics.compactions.with_label_values(&["done"]).get() > 0);
    holds_all(&host, &lost).await;
    // Small segments are merged.
    eventually!(segments(&host.folder).len() < 5);
}

#[tokio::test]
async fn what_waits_for_a_damaged_segment_stays_in_the_bucket_until_that_is_whole_again() {
    let (folder, lost) = lose_a_database().await;
    // The change that lets the member write.
    let joins = lost.versions[10].to_string();
    let all = segments(&folder);
    let is_it = |path: &&PathBuf| {
        let text = std::fs::read_to_string(path).unwrap();
        text.contains(&format!("\"id\":\"{joins}\""))
    };
    let damaged = all.iter().find(is_it).unwrap().clone();
    let whole = std::fs::read(&damaged).unwrap();
    std::fs::write(&damaged, b"{}").unwrap();
    let config = || WorkerConfig {
        compact_after: Duration::ZERO,
        segment_bytes: 1 << 20,
        ..config()
    };
    let host = start_anew(folder, &lost, config()).await;
    until_all_is_back(&host).await;
    eventually!(host.metrics.compactions.with_label_values(&["done"]).get() > 0);
    let (_, store, folder) = host.stop().await;
    store.close().await;
    drop(store);
    std::fs::write(&damaged, whole).unwrap();

    let store = open(&folder, "new").await;
    let lease = take_lease(&store).await;
    let again = store.carry_lost(&lease, &[lost_space(&lost)], true).await;
    assert_eq!(again.unwrap(), 1);
    store.release_lease(&lease).await.unwrap();
    store.close().await;
    let host = Running::start_again(folder, config(), "new").await;
    until_all_is_back(&host).await;
    let wanted = Wanted {
        versions: lost.versions.clone(),
        ..Wanted::default()
    };
    let found = host.store.read(&lost.space.id(), &wanted).await.unwrap();
    assert_eq!(found.versions.len(), lost.versions.len());
}

#[tokio::test]
async fn what_the_bucket_has_is_read_back_in_the_background_and_not_written_again() {
    let (folder, lost) = lose_a_database().await;
    let before = segments(&folder);
    let host = start_anew(folder, &lost, config()).await;
    until_all_is_back(&host).await;
    holds_all(&host, &lost).await;
    host.open_spaces(0).await;
    host.control.flush().await.unwrap();
    assert_eq!(segments(&host.folder), before);
    let known = host.store.segments(&lost.space.id()).await.unwrap();
    assert_eq!(known.len(), before.len());
}

#[tokio::test]
async fn a_host_that_stops_amid_it_goes_on_at_the_next_start() {
    let (folder, lost) = lose_a_database().await;
    let host = start_anew(folder, &lost, config()).await;
    let free = host.store.around.hold_commits().await;
    host.store.around.until_a_commit_waits().await;
    let store = Arc::clone(&host.store);
    let stopping = tokio::spawn(host.stop());
    tokio::time::sleep(Duration::from_millis(50)).await;
    store.around.commits.add_permits(free);
    let (_, _, folder) = stopping.await.unwrap();
    store.close().await;
    drop(store);

    let store = open(&folder, "new").await;
    let left = store.spaces_to_restore(Shard(0), 9).await.unwrap();
    assert_eq!(left, [lost.space.id()]);
    store.close().await;
    let host = Running::start_again(folder, config(), "new").await;
    until_all_is_back(&host).await;
    holds_all(&host, &lost).await;
}

#[tokio::test]
async fn a_damaged_segment_takes_nothing_else_along_and_is_counted() {
    let (folder, lost) = lose_a_database().await;
    let all = segments(&folder);
    let last = all.last().unwrap();
    std::fs::write(last, b"{}").unwrap();
    let host = start_anew(folder, &lost, config()).await;
    until_all_is_back(&host).await;
    assert_eq!(host.metrics.segments_lost.get(), 1);
    let wanted = Wanted {
        versions: lost.versions.clone(),
        ..Wanted::default()
    };
    let found = host.store.read(&lost.space.id(), &wanted).await.unwrap();
    assert_eq!(found.versions.len(), lost.versions.len() - 1);
}

#[tokio::test]
async fn what_was_rewritten_since_the_listing_is_found_by_the_next() {
    let (folder, lost) = lose_a_database().await;
    let vendor = BadVendor::without_faults(objects(&folder).await);
    let space = lost.space.id().to_string();
    vendor.list_as_of_now(&space, 1).await;
    let config = || WorkerConfig {
        segment_bytes: 1 << 20,
        ..config()
    };
    let compacts = WorkerConfig {
        compact_after: Duration::ZERO,
        ..config()
    };
    let host = Running::start_again(folder, compacts, "db").await;
    eventually!(host.metrics.compactions.with_label_values(&["done"]).get() > 0);
    let (_, store, folder) = host.stop().await;
    store.close().await;
    drop(store);

    let host = start_anew_through(folder, &lost, config(), Arc::new(vendor.clone())).await;
    until_all_is_back(&host).await;
    assert_eq!(vendor.old_listings_left(), 0);
    holds_all(&host, &lost).await;
    assert_eq!(host.metrics.segments_lost.get(), 0);
}

#[tokio::test]
async fn a_segment_that_comes_damaged_is_read_again_and_not_lost() {
    let (folder, lost) = lose_a_database().await;
    let vendor = BadVendor::without_faults(objects(&folder).await);
    vendor.damage(2);
    let host = start_anew_through(folder, &lost, config(), Arc::new(vendor)).await;
    until_all_is_back(&host).await;
    holds_all(&host, &lost).await;
    assert_eq!(host.metrics.segments_lost.get(), 0);
}

#[test]
fn a_host_that_is_killed_between_any_two_steps_goes_on_at_the_next_start() {
    for step in 0.. {
        // Ends everything that runs, wherever it is.
        let until_killed = Runtime::new().unwrap();
        let (folder, lost, is_killed) = until_killed.block_on(killed_after(step));
        until_killed.shutdown_timeout(Duration::from_secs(60));
        Runtime::new().unwrap().block_on(async {
            let host = Running::start_again(folder, config(), "new").await;
            until_all_is_back(&host).await;
            holds_all(&host, &lost).await;
            let known = host.store.segments(&lost.space.id()).await.unwrap();
            assert_eq!(known.len(), segments(&host.folder).len(), "step {step}");
        });
        if !is_killed {
            assert!(step > 8, "only {step} steps");
            return;
        }
    }
}

/// Has a host read a space back, and take so many steps that write; false where it was done.
async fn killed_after(steps: usize) -> (tempfile::TempDir, Lost, bool) {
    let (folder, lost) = lose_a_database_of(1, 3).await;
    make_known(&folder, &lost).await;
    let store = Arc::new(Faulty::over(Arc::new(open(&folder, "new").await)));
    store.around.steps_left.store(steps, Ordering::SeqCst);
    let (bucket, holder) = (objects(&folder).await, Holder([7; 16]));
    let dying = Arc::clone(&store) as Arc<dyn Store>;
    let host = Running::start_in(folder, config(), dying, holder, bucket).await;
    let is_killed = tokio::select! {
        () = store.around.killed.notified() => true,
        () = until_all_is_back(&host) => false,
    };
    (host.folder, lost, is_killed)
}

#[tokio::test]
async fn files_are_found_in_the_bucket_and_come_to_be_proven() {
    let founder = key(1);
    let space = space(&[&founder], &[]);
    let list = ChunkList::of_file(b"a file").unwrap();
    let version = naming(&mut Pen::new(founder, &space), &list);
    let mut host = Running::start(config()).await;
    host.carry(&space).await;
    host.front.join(1, space.id(), key(1).did()).await;
    host.front.push(1, &version).await;
    host.front.next_stored(1).await;
    let (flushed, store, folder) = host.stop().await;
    assert!(flushed);
    store.close().await;
    let bucket = Bucket::new(objects(&folder).await, "").unwrap();
    let own = bucket.marked_writers(&space.id()).await.unwrap();
    let place = FilePlace {
        space: space.id(),
        writer: *own.keys().next().unwrap(),
        file: list.id(),
    };
    bucket
        .put_file(&place, vec!["a file".into()])
        .await
        .unwrap();
    bucket.put_chunk_list(&place, &list).await.unwrap();

    let lost = Lost {
        versions: vec![id_of(&version)],
        superseded: (id_of(&version), id_of(&version)),
        space,
    };
    // Not while this looks.
    let config = WorkerConfig {
        scrub_interval: Duration::from_secs(1 << 30),
        ..config()
    };
    let host = start_anew(folder, &lost, config).await;
    until_all_is_back(&host).await;
    let kept = host.store.kept_file(&place.space, &place.file).await;
    assert_eq!(kept.unwrap().unwrap().writer, place.writer);
    let to_prove = host.store.spaces_to_prove(Shard(0), 1).await.unwrap();
    assert!(to_prove[0].1 >= WorkerConfig::default().scrub_interval);
    assert!(host.stop().await.0);
}
