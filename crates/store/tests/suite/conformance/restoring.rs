//! Spaces that are known from the bucket and are yet to be read back from it.

use std::time::Duration;

use engine::rows::{Batch, VersionRow};
use minca_record::content_id::ContentId;
use store::{Lease, LostSpace, NewSpace, SegmentRow, Store, StoreError};

use super::model::{commit, keeping, version};
use super::{AN_HOUR, carry, holder, lease_by, lease_for, new_space, space};

fn lost(number: u32, revision: u64, written: u64) -> LostSpace {
    LostSpace {
        space: new_space(number),
        revision,
        written,
        by_operator: true,
    }
}

/// Numbers of spaces that are in the shard of the first of them, in order.
fn of_one_shard(store: &dyn Store) -> Vec<u32> {
    let shard = store.shard_of(&space(1));
    let numbers = (1..).filter(|number| store.shard_of(&space(*number)) == shard);
    numbers.take(4).collect()
}

pub(crate) async fn lost_spaces_wait_to_be_read_back_the_last_written_first(store: &dyn Store) {
    let numbers = of_one_shard(store);
    let (held, lease) = carry(store, numbers[0]).await;
    let before = store.carried(None, 10).await.unwrap();
    let all = [
        lost(numbers[0], 9, 9),
        lost(numbers[1], 7, 5),
        lost(numbers[2], 1, 6),
        lost(numbers[3], 1, 4),
    ];
    assert_eq!(store.carry_lost(&lease, &all, false).await.unwrap(), 3);
    assert_eq!(store.carry_lost(&lease, &all, false).await.unwrap(), 0);

    let waiting = store.spaces_to_restore(lease.shard, 10).await.unwrap();
    let expected = [2, 1, 3].map(|place: usize| space(numbers[place]));
    assert_eq!(waiting, expected);
    let first = store.spaces_to_restore(lease.shard, 1).await.unwrap();
    assert_eq!(first, expected[..1]);

    let rows = store.carried(None, 10).await.unwrap();
    let row = |id| rows.iter().find(|row| row.space == id);
    assert_eq!(
        row(held),
        before.first(),
        "one that is held is left as it is"
    );
    assert_eq!(row(space(numbers[1])).unwrap().revision, 7);
    assert!(!store.open(&held).await.unwrap().unwrap().is_lost);
    let opened = store.open(&expected[0]).await.unwrap().unwrap();
    assert!(opened.is_lost);
    assert_eq!(opened.constitution, new_space(numbers[2]).constitution);

    store.mark_restored(&lease, &expected[0]).await.unwrap();
    assert!(!store.open(&expected[0]).await.unwrap().unwrap().is_lost);
    let waiting = store.spaces_to_restore(lease.shard, 10).await.unwrap();
    assert_eq!(waiting, expected[1..]);
    store.stop_carrying(&lease, &expected[1]).await.unwrap();
    let waiting = store.spaces_to_restore(lease.shard, 10).await.unwrap();
    assert_eq!(waiting, expected[2..]);
}

/// Versions that came from the bucket.
fn in_bucket(numbers: &[u64]) -> Batch {
    let versions: Vec<VersionRow> = numbers.iter().map(|number| version(*number)).collect();
    Batch {
        in_bucket: versions.iter().map(|version| version.id).collect(),
        ..keeping(versions)
    }
}

/// The versions that wait for a segment, by their ids, and whether the space is known to have some.
async fn waiting(store: &dyn Store, lease: &Lease) -> (Vec<ContentId>, bool) {
    let waiting = store.unsegmented(&space(1), 1_000_000).await.unwrap();
    let spaces = store.spaces_to_segment(lease.shard, 9).await.unwrap();
    let is_known = spaces == [space(1)];
    assert_eq!(
        store.behind(&[lease.shard], 9).await.unwrap().to_write > Duration::ZERO,
        is_known
    );
    (waiting.iter().map(|version| version.id).collect(), is_known)
}

pub(crate) async fn what_is_read_back_waits_for_no_segment_until_all_of_it_is(store: &dyn Store) {
    let lease = lease_for(store, space(1)).await;
    store
        .carry_lost(&lease, &[lost(1, 1, 1)], false)
        .await
        .unwrap();
    let id = |number| version(number).id;
    commit(store, &lease, space(1), in_bucket(&[1, 2])).await;
    assert_eq!(waiting(store, &lease).await, (vec![], false));

    // What somebody writes meanwhile does wait, and a body that the bucket lacks.
    let both = Batch {
        in_bucket: [id(3)].into(),
        ..keeping(vec![version(3), version(4)])
    };
    commit(store, &lease, space(1), both).await;
    tokio::time::sleep(Duration::from_millis(2)).await;
    assert_eq!(waiting(store, &lease).await, (vec![id(4)], true));
    let stub = Batch {
        in_bucket: [id(5)].into(),
        ..keeping(vec![super::model::stub(5)])
    };
    commit(store, &lease, space(1), stub).await;
    let fill = Batch {
        fill: vec![(id(5), b"a body".to_vec())],
        ..Batch::default()
    };
    commit(store, &lease, space(1), fill).await;
    assert_eq!(waiting(store, &lease).await, (vec![id(4), id(5)], true));

    // Once a segment has both, there is nothing more to write.
    let mut segment = SegmentRow {
        writer: [7; 16],
        counter: 1,
        name: "000001-0000000000000000.seg".to_owned(),
        bytes: 1,
        versions: vec![id(1), id(4), id(5)],
    };
    store
        .record_segment(&lease, &space(1), &segment)
        .await
        .unwrap();
    assert_eq!(waiting(store, &lease).await, (vec![id(5)], true));
    segment.counter = 2;
    segment.name = "000002-0000000000000000.seg".to_owned();
    store
        .record_segment(&lease, &space(1), &segment)
        .await
        .unwrap();
    assert_eq!(waiting(store, &lease).await, (vec![], false));

    store.mark_restored(&lease, &space(1)).await.unwrap();
    assert_eq!(waiting(store, &lease).await, (vec![id(2), id(3)], true));
    // Late, from a segment that was never noted.
    commit(store, &lease, space(1), in_bucket(&[6])).await;
    assert_eq!(
        waiting(store, &lease).await,
        (vec![id(2), id(3), id(6)], true)
    );
    // And while all is read back once more, whatever of it the bucket had the last time.
    let again = store.carry_lost(&lease, &[lost(1, 1, 1)], true).await;
    assert_eq!(again.unwrap(), 1);
    assert_eq!(
        waiting(store, &lease).await,
        (vec![id(2), id(3), id(6)], true)
    );
}

pub(crate) async fn what_came_late_from_the_bucket_waits_like_all_else(store: &dyn Store) {
    let (_, lease) = carry(store, 1).await;
    commit(store, &lease, space(1), in_bucket(&[1])).await;
    tokio::time::sleep(Duration::from_millis(2)).await;
    assert_eq!(waiting(store, &lease).await, (vec![version(1).id], true));
}

pub(crate) async fn a_lost_space_keeps_its_read_key_and_needs_a_current_lease(store: &dyn Store) {
    let read_key = Some(super::model::did(7));
    let private = LostSpace {
        space: NewSpace {
            read_key,
            ..new_space(1)
        },
        ..lost(1, 3, 3)
    };
    let lease = lease_for(store, space(1)).await;
    let all = [private];
    store.carry_lost(&lease, &all, false).await.unwrap();
    let door = store.door(&space(1)).await.unwrap().unwrap();
    assert_eq!(door.read_key, read_key);

    store.release_lease(&lease).await.unwrap();
    let other = lease_by(store, space(1), holder(2)).await;
    store.renew_lease(&other, AN_HOUR).await.unwrap();
    let fenced = store.carry_lost(&lease, &all, false).await;
    assert!(matches!(fenced, Err(StoreError::Fenced)), "{fenced:?}");
    let fenced = store.mark_restored(&lease, &space(1)).await;
    assert!(matches!(fenced, Err(StoreError::Fenced)), "{fenced:?}");
}
