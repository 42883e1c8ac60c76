//! What a space is held against, and what mends it.

use minca_record::content_id::ContentId;
use store::{SegmentRow, Store, StoreError};

use super::model::{commit, keeping, version};
use super::{AN_HOUR, carry, holder, lease_by, space};

fn segment(versions: &[ContentId]) -> SegmentRow {
    SegmentRow {
        writer: [5; 16],
        counter: 1,
        name: "000001-0011223344556677.seg".to_owned(),
        bytes: 1000,
        versions: versions.to_vec(),
    }
}

pub(crate) async fn a_tally_says_what_there_is_and_what_waits_for_a_segment(store: &dyn Store) {
    assert_eq!(store.tally(&space(1)).await.unwrap(), None);
    let (held, lease) = carry(store, 1).await;
    let empty = store.tally(&held).await.unwrap();
    assert_eq!(empty, Some(Default::default()));

    let rows = vec![version(1), version(2)];
    let bytes = rows.iter().map(|row| row.stored_bytes()).sum();
    let ids: Vec<_> = rows.iter().map(|row| row.id).collect();
    commit(store, &lease, held, keeping(rows)).await;
    let tally = async || {
        let mut tally = store.tally(&held).await.unwrap().unwrap();
        assert_eq!((tally.bytes, tally.versions), (bytes, 2));
        tally
            .waiting
            .sort_by_key(|id| ids.iter().position(|it| it == id));
        tally.waiting
    };
    assert_eq!(tally().await, ids);
    let row = segment(&ids);
    store.record_segment(&lease, &held, &row).await.unwrap();
    assert_eq!(tally().await, []);

    // One that is not held waits for nothing, and one that waits does so once.
    let again = [ids[1], ContentId::of(b"unknown")];
    for _ in 0..2 {
        store.segment_again(&lease, &held, &again).await.unwrap();
    }
    assert_eq!(tally().await, ids[1..]);
    let waiting = store.spaces_to_segment(lease.shard, 9).await.unwrap();
    assert_eq!(waiting, [held]);
    let waiting = store.unsegmented(&held, usize::MAX).await.unwrap();
    assert_eq!(waiting.len(), 1);
}

pub(crate) async fn a_space_set_aside_is_held_and_to_be_read_back_from_nothing(store: &dyn Store) {
    let (held, lease) = carry(store, 1).await;
    let rows = vec![version(1), version(2)];
    let ids: Vec<_> = rows.iter().map(|row| row.id).collect();
    commit(store, &lease, held, keeping(rows.clone())).await;
    let row = segment(&ids);
    store.record_segment(&lease, &held, &row).await.unwrap();
    let before = store.carried(None, 9).await.unwrap();

    // Twice: what is set aside gives way to nothing.
    for _ in 0..2 {
        store.set_aside(&lease, &held).await.unwrap();
        let now = store.carried(None, 9).await.unwrap();
        assert_eq!(now.len(), 1);
        assert_eq!((now[0].bytes, now[0].versions), (0, 0));
        assert_eq!(now[0].constitution, before[0].constitution);
        let opened = store.open(&held).await.unwrap().unwrap();
        assert!(opened.is_lost && opened.sums.is_empty());
        assert_eq!(store.segments(&held).await.unwrap(), []);
        let lost = store.spaces_to_restore(lease.shard, 9).await.unwrap();
        assert_eq!(lost, [held]);
        commit(store, &lease, held, keeping(rows.clone())).await;
        store.record_segment(&lease, &held, &row).await.unwrap();
        store.mark_restored(&lease, &held).await.unwrap();
        assert_eq!(store.tally(&held).await.unwrap().unwrap().waiting, []);
    }

    store.release_lease(&lease).await.unwrap();
    lease_by(store, held, holder(2)).await;
    let fenced = store.set_aside(&lease, &held).await;
    assert!(matches!(fenced, Err(StoreError::Fenced)), "{fenced:?}");
    let fenced = store.segment_again(&lease, &held, &ids).await;
    assert!(matches!(fenced, Err(StoreError::Fenced)), "{fenced:?}");
}

pub(crate) async fn the_space_proven_longest_ago_is_to_be_proven_first(store: &dyn Store) {
    let shard = store.shard_of(&space(1));
    let numbers = (1..).filter(|number| store.shard_of(&space(*number)) == shard);
    let numbers: Vec<u32> = numbers.take(3).collect();
    let mut lease = None;
    for number in &numbers {
        lease = Some(carry(store, *number).await.1);
    }
    let lease = lease.unwrap();
    let order = async || {
        let found = store.spaces_to_prove(shard, 9).await.unwrap();
        assert!(found.iter().all(|(_, ago)| *ago < AN_HOUR));
        found
            .into_iter()
            .map(|(space, _)| space)
            .collect::<Vec<_>>()
    };
    let all: Vec<_> = numbers.iter().map(|number| space(*number)).collect();
    assert_eq!(order().await, all);
    // The clock of one kind of store counts seconds: the space comes last once one is over.
    while order().await[2] != all[0] {
        store.mark_proven(&lease, &all[0], true).await.unwrap();
    }
    assert_eq!(order().await, [all[1], all[2], all[0]]);
    store.set_aside(&lease, &all[1]).await.unwrap();
    assert_eq!(order().await, [all[2], all[0]], "it is yet to be read back");
    let first = store.spaces_to_prove(shard, 1).await.unwrap();
    assert_eq!(first.len(), 1);
}

pub(crate) async fn what_was_set_aside_is_deleted_once_the_space_is_proven_whole(
    store: &dyn Store,
) {
    let (held, lease) = carry(store, 1).await;
    commit(store, &lease, held, keeping(vec![version(1), version(2)])).await;
    store.set_aside(&lease, &held).await.unwrap();
    let to_delete = async |is_whole| {
        store.mark_proven(&lease, &held, is_whole).await.unwrap();
        store.spaces_to_delete(lease.shard, 9).await.unwrap()
    };
    assert_eq!(to_delete(true).await, [], "it is yet to be read back");
    commit(store, &lease, held, keeping(vec![version(1)])).await;
    store.mark_restored(&lease, &held).await.unwrap();
    assert_eq!(to_delete(true).await, [], "what is set aside has more");
    commit(store, &lease, held, keeping(vec![version(2)])).await;
    assert_eq!(to_delete(false).await, []);
    let set_aside = to_delete(true).await;
    assert_eq!(set_aside.len(), 1);
    assert_ne!(set_aside, [held]);

    while !store.delete_some(&lease, &set_aside[0]).await.unwrap() {}
    store.end_deleting(&lease, &set_aside[0]).await.unwrap();
    assert_eq!(to_delete(true).await, []);
    assert_eq!(store.tally(&held).await.unwrap().unwrap().versions, 2);
}
