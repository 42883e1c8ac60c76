//! Backup lag: the age of the oldest change that has not reached the bucket.

use std::time::Duration;

use rows::Batch;
use store::{BackupLag, SegmentReplacement, SegmentRow, Shard, Store};

use super::files::{batch_with_files, drop_body_batch};
use super::files_model::file;
use super::model::{commit, insert_batch, version};
use super::{AN_HOUR, host_space, new_space};

/// Measures the lag after a short delay, so that any pending work has a nonzero age.
async fn lag_after_delay(store: &Store, shards: &[Shard]) -> BackupLag {
    tokio::time::sleep(Duration::from_millis(5)).await;
    let lag = store.backup_lag(shards, 9).await.unwrap();
    assert!(lag.flush < AN_HOUR && lag.compaction < AN_HOUR);
    lag
}

pub(crate) async fn lag_is_the_age_of_the_oldest_pending_change_in_the_given_shards(store: &Store) {
    let (space_id, lease) = host_space(store, 1).await;
    let all: Vec<Shard> = (0..store.shards()).map(Shard).collect();
    let others: Vec<Shard> = all
        .iter()
        .copied()
        .filter(|shard| *shard != lease.shard)
        .collect();
    let no_lag = BackupLag::default();
    assert_eq!(lag_after_delay(store, &all).await, no_lag);

    commit(
        store,
        &lease,
        space_id,
        insert_batch(vec![version(1), version(2)]),
    )
    .await;
    let before = lag_after_delay(store, &all).await;
    assert!(!before.flush.is_zero() && before.compaction.is_zero());
    commit(store, &lease, space_id, insert_batch(vec![version(3)])).await;
    let after = lag_after_delay(store, &all).await;
    assert!(after.flush > before.flush, "the oldest counts");
    assert_eq!(lag_after_delay(store, &others).await, no_lag);

    let segment = SegmentRow {
        writer: [5; 16],
        counter: 1,
        name: "000001-0011223344556677.seg".to_owned(),
        bytes: 1_000,
        versions: vec![version(1).id, version(2).id, version(3).id],
    };
    let recorded = store.record_segment(&lease, &space_id, &segment).await;
    recorded.unwrap();
    assert_eq!(lag_after_delay(store, &all).await, no_lag);

    let drops = Batch {
        drop_bodies: vec![version(1).id],
        ..Batch::default()
    };
    commit(store, &lease, space_id, drops).await;
    let dropped = lag_after_delay(store, &all).await;
    assert!(dropped.flush.is_zero() && !dropped.compaction.is_zero());
    let rewritten = SegmentReplacement {
        dropped: vec![version(1).id],
        ..SegmentReplacement::default()
    };
    let replaced = store.replace_segments(&lease, &space_id, &rewritten).await;
    replaced.unwrap();
    store.mark_compacted(&lease, &space_id).await.unwrap();
    assert_eq!(lag_after_delay(store, &all).await, no_lag);
}

pub(crate) async fn unfetched_files_are_counted_in_the_given_shards(store: &Store) {
    let (space_id, lease) = host_space(store, 1).await;
    let all: Vec<Shard> = (0..store.shards()).map(Shard).collect();
    let others = all.iter().copied().filter(|shard| *shard != lease.shard);
    let others: Vec<Shard> = others.collect();
    let pending_files = async |shards: &[Shard], max_files| {
        let lag = store.backup_lag(shards, max_files).await.unwrap();
        assert!(lag.file_fetch < AN_HOUR);
        (lag.files_to_fetch, lag.file_fetch > Duration::ZERO)
    };
    commit(
        store,
        &lease,
        space_id,
        batch_with_files(1, &[file(1), file(2)]),
    )
    .await;
    // The age has a resolution of one second.
    while pending_files(&all, 9).await != (2, true) {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    commit(store, &lease, space_id, batch_with_files(2, &[file(3)])).await;
    assert_eq!(pending_files(&all, 9).await, (3, true), "the oldest counts");
    assert_eq!(pending_files(&all, 2).await, (2, true));
    assert_eq!(pending_files(&others, 9).await, (0, false));

    let stored = store
        .finish_file_upload(&lease, &space_id, &file(3), [7; 16])
        .await;
    assert!(stored.unwrap());
    assert_eq!(pending_files(&all, 9).await, (2, true));
    store.unhost_space(&lease, &space_id).await.unwrap();
    assert_eq!(
        pending_files(&all, 9).await,
        (0, false),
        "the space is not hosted"
    );
    store.host_space(&lease, &new_space(1)).await.unwrap();
    assert_eq!(pending_files(&all, 9).await, (2, true));
    commit(store, &lease, space_id, drop_body_batch(1)).await;
    assert_eq!(pending_files(&all, 9).await, (0, false));
}
