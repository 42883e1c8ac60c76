//! Restoring spaces from the bucket after database loss.

mod fixture;
mod peers;

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::support::store::Faults;
use crate::support::{TestWorker, naming, objects, open, take_lease};
use bucket::{Bucket, FilePlace};
use engine::rows::Wanted;
use fixture::{
    LostData, assert_restored, bucket_text, config, lose_a_database, lose_a_database_of,
    lost_space, schedule_restore, segments, start_restoring, start_restoring_through,
    until_restored,
};
use minca_record::files::ChunkList;
use store::{Holder, Shard, Store};
use testkit::bad_vendor::BadVendor;
use testkit::eventually;
use testkit::pen::{Pen, id_of, key, space};
use tokio::runtime::Runtime;
use worker::WorkerConfig;

#[tokio::test]
async fn a_body_dropped_before_database_loss_is_compacted_after_the_restore() {
    let (folder, lost) = lose_a_database().await;
    assert!(bucket_text(&folder).contains("to be superseded"));
    let host = start_restoring(
        folder,
        &lost,
        WorkerConfig {
            compact_after: Duration::ZERO,
            segment_bytes: 1 << 20,
            ..config()
        },
    )
    .await;
    until_restored(&host).await;
    eventually!(!bucket_text(&host.folder).contains("to be superseded"));
    eventually!(host.metrics.compactions.with_label_values(&["ok"]).get() > 0);
    assert_restored(&host, &lost).await;
    // Small segments are merged.
    eventually!(segments(&host.folder).len() < 5);
}

#[tokio::test]
async fn versions_that_depend_on_a_damaged_segment_stay_restorable() {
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
    let host = start_restoring(folder, &lost, config()).await;
    until_restored(&host).await;
    eventually!(host.metrics.compactions.with_label_values(&["ok"]).get() > 0);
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
    let host = TestWorker::start_again(folder, config(), "new").await;
    until_restored(&host).await;
    let wanted = Wanted {
        versions: lost.versions.clone(),
        ..Wanted::default()
    };
    let found = host.store.read(&lost.space.id(), &wanted).await.unwrap();
    assert_eq!(found.versions.len(), lost.versions.len());
}

#[tokio::test]
async fn a_background_restore_rewrites_no_segments() {
    let (folder, lost) = lose_a_database().await;
    let before = segments(&folder);
    let host = start_restoring(folder, &lost, config()).await;
    until_restored(&host).await;
    assert_restored(&host, &lost).await;
    host.open_spaces(0).await;
    host.control.flush().await.unwrap();
    assert_eq!(segments(&host.folder), before);
    let known = host.store.segments(&lost.space.id()).await.unwrap();
    assert_eq!(known.len(), before.len());
}

#[tokio::test]
async fn a_restore_resumes_after_a_stop() {
    let (folder, lost) = lose_a_database().await;
    let host = start_restoring(folder, &lost, config()).await;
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
    let host = TestWorker::start_again(folder, config(), "new").await;
    until_restored(&host).await;
    assert_restored(&host, &lost).await;
}

#[tokio::test]
async fn a_damaged_segment_is_counted_and_affects_no_other() {
    let (folder, lost) = lose_a_database().await;
    let all = segments(&folder);
    let last = all.last().unwrap();
    std::fs::write(last, b"{}").unwrap();
    let host = start_restoring(folder, &lost, config()).await;
    until_restored(&host).await;
    assert_eq!(host.metrics.segments_lost.get(), 1);
    let wanted = Wanted {
        versions: lost.versions.clone(),
        ..Wanted::default()
    };
    let found = host.store.read(&lost.space.id(), &wanted).await.unwrap();
    assert_eq!(found.versions.len(), lost.versions.len() - 1);
}

#[tokio::test]
async fn segments_compacted_after_a_listing_are_found_by_the_next() {
    let (folder, lost) = lose_a_database().await;
    let provider = BadVendor::without_faults(objects(&folder).await);
    let space = lost.space.id().to_string();
    provider.list_as_of_now(&space, 1).await;
    let config = || WorkerConfig {
        segment_bytes: 1 << 20,
        ..config()
    };
    let compacts = WorkerConfig {
        compact_after: Duration::ZERO,
        ..config()
    };
    let host = TestWorker::start_again(folder, compacts, "db").await;
    eventually!(host.metrics.compactions.with_label_values(&["ok"]).get() > 0);
    let (_, store, folder) = host.stop().await;
    store.close().await;
    drop(store);

    let host = start_restoring_through(folder, &lost, config(), Arc::new(provider.clone())).await;
    until_restored(&host).await;
    assert_eq!(provider.old_listings_left(), 0);
    assert_restored(&host, &lost).await;
    assert_eq!(host.metrics.segments_lost.get(), 0);
}

#[tokio::test]
async fn a_segment_corrupted_in_transit_is_read_again() {
    let (folder, lost) = lose_a_database().await;
    let provider = BadVendor::without_faults(objects(&folder).await);
    provider.damage(2);
    let host = start_restoring_through(folder, &lost, config(), Arc::new(provider)).await;
    until_restored(&host).await;
    assert_restored(&host, &lost).await;
    assert_eq!(host.metrics.segments_lost.get(), 0);
}

#[test]
fn a_restore_resumes_after_a_crash_at_any_step() {
    for step in 0.. {
        // Shutting down the runtime simulates a crash.
        let until_killed = Runtime::new().unwrap();
        let (folder, lost, is_killed) = until_killed.block_on(killed_after(step));
        until_killed.shutdown_timeout(Duration::from_secs(60));
        Runtime::new().unwrap().block_on(async {
            let host = TestWorker::start_again(folder, config(), "new").await;
            until_restored(&host).await;
            assert_restored(&host, &lost).await;
            let known = host.store.segments(&lost.space.id()).await.unwrap();
            assert_eq!(known.len(), segments(&host.folder).len(), "step {step}");
        });
        if !is_killed {
            assert!(step > 8, "only {step} steps");
            return;
        }
    }
}

/// Restores a space and crashes after `steps` writes. Returns false if the restore finished first.
async fn killed_after(steps: usize) -> (tempfile::TempDir, LostData, bool) {
    let (folder, lost) = lose_a_database_of(1, 3).await;
    schedule_restore(&folder, &lost).await;
    let store = Arc::new(Faults::over(Arc::new(open(&folder, "new").await)));
    store.around.steps_left.store(steps, Ordering::SeqCst);
    let (bucket, holder) = (objects(&folder).await, Holder([7; 16]));
    let dying = Arc::clone(&store) as Arc<dyn Store>;
    let host = TestWorker::start_in(folder, config(), dying, holder, bucket).await;
    let is_killed = tokio::select! {
        () = store.around.killed.notified() => true,
        () = until_restored(&host) => false,
    };
    (host.folder, lost, is_killed)
}

#[tokio::test]
async fn restored_files_are_adopted_and_due_for_a_scrub() {
    let founder = key(1);
    let space = space(&[&founder], &[]);
    let list = ChunkList::of_file(b"a file").unwrap();
    let version = naming(&mut Pen::new(founder, &space), &list);
    let mut host = TestWorker::start(config()).await;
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

    let lost = LostData {
        versions: vec![id_of(&version)],
        superseded: (id_of(&version), id_of(&version)),
        space,
    };
    // No scrub runs during the test.
    let config = WorkerConfig {
        scrub_interval: Duration::from_secs(1 << 30),
        ..config()
    };
    let host = start_restoring(folder, &lost, config).await;
    until_restored(&host).await;
    let kept = host.store.kept_file(&place.space, &place.file).await;
    assert_eq!(kept.unwrap().unwrap().writer, place.writer);
    let to_prove = host.store.spaces_to_prove(Shard(0), 1).await.unwrap();
    assert!(to_prove[0].1 >= WorkerConfig::default().scrub_interval);
    assert!(host.stop().await.0);
}
