//! Connection cuts (see `cuts`) during restore, compaction and deletion bookkeeping.

use std::time::Duration;

use rows::Batch;
use store::{
    BackedUpSpace, Lease, SegmentKey, SegmentReplacement, SegmentRow, SpacesToRestore, Store,
    StoreError,
};

use super::cuts::CutHarness;
use crate::conformance::model::{commit, insert_batch, version};
use crate::conformance::{host_space, lease_for, new_space, space};

fn segment(counter: u64) -> SegmentRow {
    SegmentRow {
        writer: [5; 16],
        counter,
        name: format!("{counter:06}-0011223344556677.seg"),
        bytes: 1_000,
        versions: vec![version(1).id, version(2).id],
    }
}

fn backed_up_spaces() -> [BackedUpSpace; 1] {
    [BackedUpSpace {
        space: new_space(1),
        revision: 3,
        last_written_at: 4,
        by_operator: true,
    }]
}

/// Sets up a space with a segment and a body that was dropped after the flush.
async fn with_a_dropped_body(store: &Store) -> Lease {
    let (space_id, lease) = host_space(store, 1).await;
    commit(
        store,
        &lease,
        space_id,
        insert_batch(vec![version(1), version(2)]),
    )
    .await;
    let recorded = store.record_segment(&lease, &space_id, &segment(1)).await;
    recorded.unwrap();
    let drops = Batch {
        drop_bodies: vec![version(1).id],
        ..Batch::default()
    };
    commit(store, &lease, space_id, drops).await;
    lease
}

fn replacement() -> SegmentReplacement {
    SegmentReplacement {
        new: vec![segment(2)],
        old: vec![SegmentKey::from(&segment(1))],
        dropped: vec![version(1).id],
    }
}

async fn unhosted_space(store: &Store) -> Lease {
    let lease = with_a_dropped_body(store).await;
    assert!(store.unhost_space(&lease, &space(1)).await.unwrap());
    lease
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn restore_and_quarantine_writes_are_atomic_when_cut() {
    let assert_needs_restore = async |store: &Store, expected| {
        let opened = store.open_space(&space(1)).await.unwrap().unwrap();
        assert_eq!(opened.needs_restore, expected);
    };
    let mut harness = CutHarness::start().await;

    harness
        .assert_atomic(
            async |store| lease_for(store, space(1)).await,
            async |store, lease| {
                store
                    .schedule_restores(lease, &backed_up_spaces(), SpacesToRestore::Unknown)
                    .await
                    .map(drop)
            },
            async |store, _| assert_needs_restore(store, true).await,
        )
        .await;

    harness
        .assert_atomic(
            async |store| {
                let lease = lease_for(store, space(1)).await;
                store
                    .schedule_restores(&lease, &backed_up_spaces(), SpacesToRestore::Unknown)
                    .await
                    .unwrap();
                commit(store, &lease, space(1), insert_batch(vec![version(1)])).await;
                lease
            },
            async |store, lease| store.mark_restored(lease, &space(1), &[]).await,
            async |store, _| assert_needs_restore(store, false).await,
        )
        .await;

    harness
        .assert_atomic(
            with_a_dropped_body,
            async |store, lease| store.quarantine(lease, &space(1)).await,
            async |store, _| assert_needs_restore(store, true).await,
        )
        .await;

    harness
        .assert_atomic(
            async |store| {
                let lease = with_a_dropped_body(store).await;
                store.quarantine(&lease, &space(1)).await.unwrap();
                let again = insert_batch(vec![version(1), version(2)]);
                commit(store, &lease, space(1), again).await;
                store.mark_restored(&lease, &space(1), &[]).await.unwrap();
                store
                    .begin_scrub(&space(1), 1, None, u64::MAX)
                    .await
                    .unwrap();
                lease
            },
            async |store, lease| {
                store
                    .finish_scrub(lease, &space(1), 1, &Default::default())
                    .await
                    .map(drop)
            },
            async |store, lease| {
                let quarantined = store.spaces_to_delete(lease.shard, 9).await.unwrap();
                assert_eq!(quarantined.len(), 1);
            },
        )
        .await;
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn compaction_writes_are_atomic_when_cut() {
    let mut harness = CutHarness::start().await;
    harness
        .assert_atomic(
            with_a_dropped_body,
            async |store, lease| {
                // A retrying caller checks the current state first.
                if store.segments(&space(1)).await? == [segment(2)] {
                    return Ok(());
                }
                store
                    .replace_segments(lease, &space(1), &replacement())
                    .await
            },
            async |store, _| {
                let space_id = space(1);
                assert_eq!(store.segments(&space_id).await.unwrap(), [segment(2)]);
                let replaced = store.replaced_segments(&space_id).await.unwrap();
                assert_eq!(replaced, replacement().old);
                assert_eq!(store.dropped_bodies(&space_id).await.unwrap(), []);
            },
        )
        .await;

    harness
        .assert_atomic(
            async |store| {
                let lease = with_a_dropped_body(store).await;
                store
                    .replace_segments(&lease, &space(1), &replacement())
                    .await
                    .unwrap();
                lease
            },
            async |store, lease| store.mark_compacted(lease, &space(1)).await,
            async |store, lease| {
                assert_eq!(store.replaced_segments(&space(1)).await.unwrap(), []);
                let to_compact = store
                    .spaces_to_compact(lease.shard, Duration::ZERO, 9)
                    .await;
                assert_eq!(to_compact.unwrap(), []);
            },
        )
        .await;

    harness
        .assert_atomic(
            with_a_dropped_body,
            async |store, lease| {
                store
                    .requeue_for_flush(lease, &space(1), &[version(2).id])
                    .await
            },
            async |store, _| {
                let unflushed = store
                    .unflushed_versions(&space(1), usize::MAX)
                    .await
                    .unwrap();
                let unflushed: Vec<_> = unflushed.iter().map(|version| version.id).collect();
                assert_eq!(unflushed, [version(2).id]);
            },
        )
        .await;
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn each_deletion_step_is_atomic_when_cut() {
    let assert_deleting = async |store: &Store, lease: &Lease, expected: bool| {
        let deleting = store.spaces_to_delete(lease.shard, 9).await.unwrap();
        assert_eq!(!deleting.is_empty(), expected);
    };
    let mut harness = CutHarness::start().await;

    harness
        .assert_atomic(
            unhosted_space,
            async |store, lease| store.begin_deleting(lease, &space(1)).await.map(drop),
            async |store, lease| assert_deleting(store, lease, true).await,
        )
        .await;

    let being_deleted = async |store: &Store| {
        let lease = unhosted_space(store).await;
        assert!(store.begin_deleting(&lease, &space(1)).await.unwrap());
        lease
    };
    harness
        .assert_atomic(
            being_deleted,
            async |store, lease| store.delete_rows(lease, &space(1)).await,
            async |store, _| assert_eq!(store.segments(&space(1)).await.unwrap(), []),
        )
        .await;

    harness
        .assert_atomic(
            async |store| {
                let lease = being_deleted(store).await;
                store.delete_rows(&lease, &space(1)).await.unwrap();
                lease
            },
            async |store, lease| match store.finish_deleting(lease, &space(1)).await {
                // Already deleted.
                Err(StoreError::NotHosted) => Ok(()),
                result => result,
            },
            async |store, lease| assert_deleting(store, lease, false).await,
        )
        .await;
}
