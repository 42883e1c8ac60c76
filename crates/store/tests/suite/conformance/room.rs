//! What carry spaces take with all that their passes name, and what there is no room for.

use engine::rows::Takes;
use hosting::policy::Policy;
use hosting::room::{Fullness, PassedSpace};
use hosting::subscription::Subscription;
use minca_record::content_id::ContentId;
use store::{AskedSpace, RoomTaken, SubscriptionChange, room_left};

use super::hosting::{ask, asked, attached, held};
use super::model::{commit, keeping, version};
use super::subscriptions::id;
use super::{Database, new_space, space};

async fn taken(store: &dyn Database, carry_space: u32) -> RoomTaken {
    store.room_taken(&space(carry_space)).await.unwrap()
}

/// A space that a pass names and that is carried for it alone.
fn passed(number: u32, bytes: u64) -> PassedSpace {
    PassedSpace {
        space: space(number),
        bytes,
        is_carried: true,
        have_others_room: false,
    }
}

pub(crate) async fn room_is_told_by_what_is_stored_and_who_else_asks(store: &dyn Database) {
    assert_eq!(taken(store, 1).await, RoomTaken::default());
    let lease = attached(store, 1, 1).await;
    attached(store, 2, 2).await;
    for number in [9, 7, 8] {
        ask(store, &lease, 1, &asked(number)).await;
    }
    let waits = AskedSpace {
        waits: true,
        ..asked(6)
    };
    ask(store, &lease, 1, &waits).await;
    let row = version(1);
    let bytes = row.stored_bytes();
    for number in [1, 7] {
        commit(store, &lease, space(number), keeping(vec![row.clone()])).await;
    }
    let mut expected = RoomTaken {
        carry_space_bytes: bytes,
        passed: vec![passed(9, 0), passed(7, bytes), passed(8, 0), passed(6, 0)],
    };
    expected.passed[3].is_carried = false;
    assert_eq!(taken(store, 1).await, expected);
    // One that is written again keeps its place.
    ask(store, &lease, 1, &asked(9)).await;
    assert_eq!(taken(store, 1).await, expected);

    ask(store, &lease, 2, &asked(7)).await;
    ask(
        store,
        &lease,
        2,
        &AskedSpace {
            waits: true,
            ..asked(9)
        },
    )
    .await;
    ask(store, &lease, 1, &asked(2)).await;
    store.carry(&lease, &new_space(8)).await.unwrap();
    expected.passed.push(passed(2, 0));
    for place in [1, 2, 4] {
        expected.passed[place].have_others_room = true;
    }
    assert_eq!(taken(store, 1).await, expected);
    store
        .write_room(&space(2), &[space(9)], &[], Fullness::FarOver)
        .await
        .unwrap();
    for place in [1, 4] {
        expected.passed[place].have_others_room = false;
    }
    assert_eq!(taken(store, 1).await, expected);
}

pub(crate) async fn the_time_of_reaching_the_quota_is_kept_until_usage_drops(store: &dyn Database) {
    let track = async |is_full, now| store.track_full(&space(1), is_full, now).await.unwrap();
    assert_eq!(track(true, 5).await, None);
    attached(store, 1, 1).await;
    assert_eq!(track(true, 10).await, Some(10));
    assert_eq!(track(true, 20).await, Some(10));
    assert_eq!(track(false, 30).await, None);
    assert_eq!(track(true, 40).await, Some(40));
}

pub(crate) async fn files_wait_while_nobody_who_asks_for_a_space_has_room(store: &dyn Database) {
    let lease = attached(store, 1, 1).await;
    attached(store, 2, 2).await;
    for number in [7, 8] {
        ask(store, &lease, 1, &asked(number)).await;
    }
    let write = async |carry_space, fullness| {
        let id = space(carry_space);
        let written = store.write_room(&id, &[], &[], fullness);
        written.await.unwrap();
    };
    let takes = async |number| {
        let held = store.open(&space(number)).await.unwrap();
        let why = store.why_held(&space(number)).await.unwrap().unwrap();
        let takes = held.unwrap().terms.takes;
        assert_eq!(why.do_files_wait, takes == Takes::AllButFiles);
        assert!(!why.is_frozen);
        takes
    };
    let all = async || [takes(7).await, takes(8).await];
    let with_room = async |number| store.with_room(&space(number)).await.unwrap();
    assert_eq!(with_room(7).await, [space(1)]);
    for fullness in [Fullness::Full, Fullness::FarOver] {
        write(1, fullness).await;
        assert_eq!(all().await, [Takes::AllButFiles; 2]);
    }
    // What comes to be asked for by who has no room gets none either.
    ask(store, &lease, 1, &asked(9)).await;
    assert_eq!(takes(9).await, Takes::AllButFiles);
    // Somebody else has room.
    ask(store, &lease, 2, &asked(7)).await;
    assert_eq!(all().await, [Takes::All, Takes::AllButFiles]);
    assert_eq!(
        (with_room(7).await, with_room(8).await),
        (vec![space(2)], vec![])
    );
    write(2, Fullness::Full).await;
    assert_eq!(all().await, [Takes::AllButFiles; 2]);
    store.carry(&lease, &new_space(8)).await.unwrap();
    assert_eq!(all().await, [Takes::AllButFiles, Takes::All]);
    write(1, Fullness::HasRoom).await;
    assert_eq!(all().await, [Takes::All; 2]);
    assert_eq!(
        (with_room(7).await, with_room(8).await),
        (vec![space(1)], vec![])
    );
}

pub(crate) async fn what_is_left_for_a_space_is_left_to_who_has_the_most(store: &dyn Database) {
    let lease = attached(store, 1, 1).await;
    attached(store, 2, 2).await;
    for carry_space in [1, 2] {
        ask(store, &lease, carry_space, &asked(7)).await;
    }
    let row = version(1);
    let bytes = row.stored_bytes();
    commit(store, &lease, space(7), keeping(vec![row])).await;
    let left = async || {
        room_left(store, &Policy::free(None), &space(7))
            .await
            .unwrap()
    };
    assert_eq!(left().await, None, "there is no quota");
    set_quota(store, 1, Some(bytes + 10)).await;
    assert_eq!(left().await, None, "the other has none");
    set_quota(store, 2, Some(bytes + 20)).await;
    assert_eq!(left().await, Some(20));
    // One that is over has nothing left, though it wasn't measured since.
    set_quota(store, 2, Some(bytes - 1)).await;
    assert_eq!(left().await, Some(10));
    set_quota(store, 1, Some(1)).await;
    assert_eq!(left().await, Some(0));
    store.carry(&lease, &new_space(7)).await.unwrap();
    assert_eq!(left().await, None, "the operator has it held");
}

/// Gives a subscription a quota of its own.
async fn set_quota(store: &dyn Database, subscription: u32, quota: Option<u64>) {
    let there = store.subscription(&id(subscription)).await.unwrap();
    let there = there.unwrap();
    let revision = there.revision;
    let next = Subscription {
        quota,
        revision: revision + 1,
        ..there
    };
    let change = SubscriptionChange::new(&next, Some(revision));
    store.write_subscription(&change).await.unwrap();
}

pub(crate) async fn what_waits_is_held_once_there_is_room_and_what_is_held_stays(
    store: &dyn Database,
) {
    let lease = attached(store, 1, 1).await;
    for number in [6, 7, 8] {
        let waits = number != 8;
        ask(
            store,
            &lease,
            1,
            &AskedSpace {
                waits,
                ..asked(number)
            },
        )
        .await;
    }
    assert_eq!(held(store).await, [1, 8]);
    let write = async |waiting: &[ContentId]| {
        store
            .write_room(&space(1), waiting, &[], Fullness::HasRoom)
            .await
            .unwrap();
        held(store).await
    };
    let all = [space(6), space(7), space(8)];
    assert_eq!(write(&all).await, [1, 8]);
    assert_eq!(write(&all[1..]).await, [1, 6, 8]);
    ask(
        store,
        &lease,
        1,
        &AskedSpace {
            waits: true,
            ..asked(6)
        },
    )
    .await;
    assert_eq!(held(store).await, [1, 6, 8]);
    assert_eq!(write(&[]).await, [1, 6, 7, 8]);
    // Nobody has that one attached.
    store
        .write_room(&space(2), &all, &all, Fullness::FarOver)
        .await
        .unwrap();
    assert_eq!(held(store).await, [1, 6, 7, 8]);
}

/// Goes through the carry spaces to measure, two at a time.
async fn to_measure(store: &dyn Database, quota: Option<u64>) -> Vec<ContentId> {
    let (mut found, mut after, mut looks) = (Vec::new(), None, 0);
    loop {
        let page = store.carry_spaces_to_measure(quota, after, 2).await;
        let (some, last) = page.unwrap();
        assert!(some.len() <= 2);
        found.extend(some);
        after = last;
        looks += 1;
        if after.is_none() {
            assert!(looks <= 3);
            return found;
        }
    }
}

pub(crate) async fn carry_spaces_that_may_have_no_room_are_to_be_measured(store: &dyn Database) {
    let mut lease = None;
    for number in 0..5 {
        lease = Some(attached(store, number, number).await);
    }
    let lease = lease.unwrap();
    let ids = |numbers: &[u32]| {
        let mut ids: Vec<_> = numbers.iter().map(|it| space(*it)).collect();
        ids.sort_by_key(|id| *id.digest());
        ids
    };
    let row = version(1);
    let bytes = row.stored_bytes();
    ask(store, &lease, 1, &asked(7)).await;
    for number in [0, 1, 7] {
        commit(store, &lease, space(number), keeping(vec![row.clone()])).await;
    }
    assert_eq!(to_measure(store, None).await, []);
    assert_eq!(to_measure(store, Some(2 * bytes + 1)).await, []);
    assert_eq!(to_measure(store, Some(2 * bytes)).await, ids(&[1]));
    assert_eq!(to_measure(store, Some(bytes)).await, ids(&[0, 1]));
    // The greatest of those that have it attached counts.
    let set = async |subscription, quota| set_quota(store, subscription, quota).await;
    set(0, Some(bytes)).await;
    set(1, Some(2 * bytes + 1)).await;
    assert_eq!(to_measure(store, None).await, ids(&[0]));
    assert_eq!(to_measure(store, Some(1)).await, ids(&[0]));
    attached(store, 5, 0).await;
    assert_eq!(to_measure(store, None).await, []);
    assert_eq!(to_measure(store, Some(1)).await, ids(&[0]));
    // So does whatever there was no room for.
    ask(
        store,
        &lease,
        2,
        &AskedSpace {
            waits: true,
            ..asked(8)
        },
    )
    .await;
    ask(store, &lease, 3, &asked(8)).await;
    store
        .write_room(&space(3), &[], &[space(8)], Fullness::HasRoom)
        .await
        .unwrap();
    store
        .write_room(&space(4), &[], &[], Fullness::Full)
        .await
        .unwrap();
    assert_eq!(to_measure(store, None).await, ids(&[2, 3, 4]));
    assert_eq!(to_measure(store, Some(u64::MAX)).await, ids(&[2, 3, 4]));
}
