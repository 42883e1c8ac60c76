//! As `cuts`, for the steps that follow what is in the bucket: spaces read back, segments
//! rewritten, spaces deleted.

use std::time::Duration;

use engine::rows::Batch;
use store::{Lease, LostSpace, Replacement, SegmentKey, SegmentRow, StoreError};

use super::cuts::Cuts;
use crate::conformance::model::{commit, keeping, version};
use crate::conformance::{Database, carry, lease_for, new_space, space};

fn segment(counter: u64) -> SegmentRow {
    SegmentRow {
        writer: [5; 16],
        counter,
        name: format!("{counter:06}-0011223344556677.seg"),
        bytes: 1_000,
        versions: vec![version(1).id, version(2).id],
    }
}

fn lost() -> [LostSpace; 1] {
    [LostSpace {
        space: new_space(1),
        revision: 3,
        written: 4,
        by_operator: true,
    }]
}

/// A space with a segment, and a body that was dropped since.
async fn with_a_dropped_body(store: &dyn Database) -> Lease {
    let (held, lease) = carry(store, 1).await;
    commit(store, &lease, held, keeping(vec![version(1), version(2)])).await;
    let recorded = store.record_segment(&lease, &held, &segment(1)).await;
    recorded.unwrap();
    let drops = Batch {
        drop_bodies: vec![version(1).id],
        ..Batch::default()
    };
    commit(store, &lease, held, drops).await;
    lease
}

fn replacement() -> Replacement {
    Replacement {
        new: vec![segment(2)],
        old: vec![SegmentKey::from(&segment(1))],
        dropped: vec![version(1).id],
    }
}

async fn held_no_more(store: &dyn Database) -> Lease {
    let lease = with_a_dropped_body(store).await;
    assert!(store.stop_carrying(&lease, &space(1)).await.unwrap());
    lease
}

#[tokio::test]
async fn a_space_read_back_cut_at_any_statement_is_known_and_noted_or_not() {
    let is_lost = async |store: &dyn Database, expected| {
        let opened = store.open(&space(1)).await.unwrap().unwrap();
        assert_eq!(opened.is_lost, expected);
    };
    let mut cuts = Cuts::start().await;
    cuts.everywhere(
        async |store| lease_for(store, space(1)).await,
        async |store, lease| store.carry_lost(lease, &lost(), false).await.map(drop),
        async |store, _| is_lost(store, true).await,
    )
    .await;
    cuts.everywhere(
        async |store| {
            let lease = lease_for(store, space(1)).await;
            store.carry_lost(&lease, &lost(), false).await.unwrap();
            commit(store, &lease, space(1), keeping(vec![version(1)])).await;
            lease
        },
        async |store, lease| store.mark_restored(lease, &space(1)).await,
        async |store, _| is_lost(store, false).await,
    )
    .await;
    cuts.everywhere(
        with_a_dropped_body,
        async |store, lease| store.set_aside(lease, &space(1)).await,
        async |store, _| is_lost(store, true).await,
    )
    .await;
    cuts.everywhere(
        async |store| {
            let lease = with_a_dropped_body(store).await;
            store.set_aside(&lease, &space(1)).await.unwrap();
            let again = keeping(vec![version(1), version(2)]);
            commit(store, &lease, space(1), again).await;
            store.mark_restored(&lease, &space(1)).await.unwrap();
            lease
        },
        async |store, lease| store.mark_proven(lease, &space(1), true).await,
        async |store, lease| {
            let set_aside = store.spaces_to_delete(lease.shard, 9).await.unwrap();
            assert_eq!(set_aside.len(), 1);
        },
    )
    .await;
}

#[tokio::test]
async fn segments_rewritten_cut_at_any_statement_stand_in_the_place_of_others_or_do_not() {
    let mut cuts = Cuts::start().await;
    cuts.everywhere(
        with_a_dropped_body,
        async |store, lease| {
            // Whoever goes on looks at what there is first.
            if store.segments(&space(1)).await? == [segment(2)] {
                return Ok(());
            }
            store
                .replace_segments(lease, &space(1), &replacement())
                .await
        },
        async |store, _| {
            let held = space(1);
            assert_eq!(store.segments(&held).await.unwrap(), [segment(2)]);
            let replaced = store.replaced_segments(&held).await.unwrap();
            assert_eq!(replaced, replacement().old);
            assert_eq!(store.dropped_bodies(&held).await.unwrap(), []);
        },
    )
    .await;
    cuts.everywhere(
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
            let waiting = store
                .spaces_to_compact(lease.shard, Duration::ZERO, 9)
                .await;
            assert_eq!(waiting.unwrap(), []);
        },
    )
    .await;
    cuts.everywhere(
        with_a_dropped_body,
        async |store, lease| {
            store
                .segment_again(lease, &space(1), &[version(2).id])
                .await
        },
        async |store, _| {
            let waiting = store.unsegmented(&space(1), usize::MAX).await.unwrap();
            let waiting: Vec<_> = waiting.iter().map(|version| version.id).collect();
            assert_eq!(waiting, [version(2).id]);
        },
    )
    .await;
}

#[tokio::test]
async fn a_space_deleted_cut_at_any_statement_is_gone_in_whole_pieces() {
    let is_deleting = async |store: &dyn Database, lease: &Lease, expected: bool| {
        let waiting = store.spaces_to_delete(lease.shard, 9).await.unwrap();
        assert_eq!(!waiting.is_empty(), expected);
    };
    let mut cuts = Cuts::start().await;
    cuts.everywhere(
        held_no_more,
        async |store, lease| store.begin_deleting(lease, &space(1)).await.map(drop),
        async |store, lease| is_deleting(store, lease, true).await,
    )
    .await;
    let being_deleted = async |store: &dyn Database| {
        let lease = held_no_more(store).await;
        assert!(store.begin_deleting(&lease, &space(1)).await.unwrap());
        lease
    };
    cuts.everywhere(
        being_deleted,
        async |store, lease| store.delete_some(lease, &space(1)).await.map(drop),
        async |store, _| assert_eq!(store.segments(&space(1)).await.unwrap(), []),
    )
    .await;
    cuts.everywhere(
        async |store| {
            let lease = being_deleted(store).await;
            while !store.delete_some(&lease, &space(1)).await.unwrap() {}
            lease
        },
        async |store, lease| match store.end_deleting(lease, &space(1)).await {
            // It was gone already.
            Err(StoreError::NotHeld) => Ok(()),
            answer => answer,
        },
        async |store, lease| is_deleting(store, lease, false).await,
    )
    .await;
}
