//! Segments that are worth rewriting, and those they were before.

use std::time::Duration;

use engine::rows::Batch;
use minca_record::content_id::ContentId;
use store::{Replacement, SegmentKey, SegmentRow, Store, StoreError};

use super::model::{commit, keeping, version};
use super::{AN_HOUR, carry, holder, lease_by, space};

fn segment(writer: u8, counter: u64, versions: &[ContentId]) -> SegmentRow {
    SegmentRow {
        writer: [writer; 16],
        counter,
        name: format!("{counter:06}-0011223344556677.seg"),
        bytes: 1000,
        versions: versions.to_vec(),
    }
}

fn key(segment: &SegmentRow) -> SegmentKey {
    SegmentKey {
        writer: segment.writer,
        counter: segment.counter,
        name: segment.name.clone(),
    }
}

async fn waiting(store: &dyn Store) -> Vec<ContentId> {
    let shard = store.shard_of(&space(1));
    let waiting = store.spaces_to_compact(shard, Duration::ZERO, 9).await;
    waiting.unwrap()
}

pub(crate) async fn a_dropped_body_makes_a_space_worth_compacting_until_it_is(store: &dyn Store) {
    let (held, lease) = carry(store, 1).await;
    let rows = vec![version(1), version(2), version(3)];
    let ids: Vec<_> = rows.iter().map(|row| row.id).collect();
    commit(store, &lease, held, keeping(rows)).await;
    let (one, two) = (segment(5, 1, &ids[..2]), segment(5, 2, &ids[2..]));
    store.record_segment(&lease, &held, &one).await.unwrap();
    store.record_segment(&lease, &held, &two).await.unwrap();
    assert_eq!(waiting(store).await, []);

    let drops = |id| Batch {
        drop_bodies: vec![id],
        ..Batch::default()
    };
    commit(store, &lease, held, drops(ids[0])).await;
    assert_eq!(waiting(store).await, [held]);
    let not_yet = store.spaces_to_compact(lease.shard, AN_HOUR, 9).await;
    assert_eq!(not_yet.unwrap(), []);
    assert_eq!(store.dropped_bodies(&held).await.unwrap(), ids[..1]);

    let three = segment(5, 3, &ids[..2]);
    let replacement = Replacement {
        new: vec![three.clone()],
        old: vec![key(&one)],
        dropped: ids[..1].to_vec(),
    };
    // Dropped while the segments were rewritten, so that the new one may hold it.
    commit(store, &lease, held, drops(ids[1])).await;
    store
        .replace_segments(&lease, &held, &replacement)
        .await
        .unwrap();
    assert_eq!(store.segments(&held).await.unwrap(), [two, three]);
    assert_eq!(store.replaced_segments(&held).await.unwrap(), [key(&one)]);
    assert_eq!(store.dropped_bodies(&held).await.unwrap(), ids[1..2]);
    assert_eq!(waiting(store).await, [held]);

    store.mark_compacted(&lease, &held).await.unwrap();
    assert_eq!(store.replaced_segments(&held).await.unwrap(), []);
    assert_eq!(waiting(store).await, [held], "one body is left to look for");
    let rest = Replacement {
        dropped: ids[1..2].to_vec(),
        ..Replacement::default()
    };
    store.replace_segments(&lease, &held, &rest).await.unwrap();
    store.mark_compacted(&lease, &held).await.unwrap();
    assert_eq!(waiting(store).await, []);
}

pub(crate) async fn another_term_that_writes_has_what_was_left_looked_through(store: &dyn Store) {
    let (held, lease) = carry(store, 1).await;
    store.store_writer(&lease, &held, [1; 16]).await.unwrap();
    assert_eq!(waiting(store).await, []);
    store.release_lease(&lease).await.unwrap();
    let other = lease_by(store, held, holder(2)).await;
    store.store_writer(&other, &held, [2; 16]).await.unwrap();
    assert_eq!(waiting(store).await, [held]);
    let writers = store.store_writers(&held).await.unwrap();
    assert_eq!(writers, [[1; 16], [2; 16]]);
    assert_eq!(store.store_writers(&space(2)).await.unwrap(), [[0; 16]; 0]);

    let fenced = store.mark_compacted(&lease, &held).await;
    assert!(matches!(fenced, Err(StoreError::Fenced)), "{fenced:?}");
    let nothing = Replacement::default();
    let fenced = store.replace_segments(&lease, &held, &nothing).await;
    assert!(matches!(fenced, Err(StoreError::Fenced)), "{fenced:?}");
}

pub(crate) async fn two_segments_of_one_counter_are_both_replaced(store: &dyn Store) {
    let (held, lease) = carry(store, 1).await;
    let noted = segment(5, 1, &[]);
    store.record_segment(&lease, &held, &noted).await.unwrap();
    // Written before it and never noted.
    let other = SegmentKey {
        name: "000001-8899aabbccddeeff.seg".to_owned(),
        ..key(&noted)
    };
    let replacement = Replacement {
        old: vec![key(&noted), other.clone()],
        ..Replacement::default()
    };
    for _ in 0..2 {
        let replaced = store.replace_segments(&lease, &held, &replacement);
        replaced.await.unwrap();
        let replaced = store.replaced_segments(&held).await.unwrap();
        assert_eq!(replaced, [key(&noted), other.clone()]);
    }
    assert_eq!(store.segments(&held).await.unwrap(), []);
}
