//! What is held for subscriptions, until when it is kept, and what of it is taken in.

use engine::rows::{Batch, Takes, Terms, VersionRow};
use hosting::pass::pass_key;
use hosting::reasons::CARRY_SPACE_BYTES;
use hosting::room::Fullness;
use hosting::subscription::{Carry, Subscription};
use store::{HeldAs, StoreError, SubscriptionChange};

use super::hosting::{ask, ask_no_more, asked, attach, attached, detach, held, key};
use super::model::{commit, did, keeping, version};
use super::subscriptions::id;
use super::{Database, new_space, space};

async fn delete_at(store: &dyn Database, number: u32) -> Option<u64> {
    let why = store.why_held(&space(number)).await.unwrap();
    why.unwrap().delete_at
}

/// The row of a space that is held.
async fn row(store: &dyn Database, number: u32) -> store::CarriedSpace {
    let rows = store.carried(None, usize::MAX).await.unwrap();
    let row = rows.into_iter().find(|row| row.space == space(number));
    row.unwrap()
}

pub(crate) async fn what_several_ask_for_is_kept_for_as_long_as_any_of_them_says(
    store: &dyn Database,
) {
    let lease = attached(store, 1, 1).await;
    attached(store, 2, 2).await;
    for carry_space in [1, 2] {
        ask(store, &lease, carry_space, &asked(7)).await;
    }
    assert_eq!(held(store).await, [1, 2, 7]);
    ask_no_more(store, &lease, 1, 7, 900).await;
    assert_eq!(delete_at(store, 7).await, None);
    detach(store, 2, 300).await;
    assert_eq!(held(store).await, [1]);
    assert_eq!(delete_at(store, 7).await, Some(900));
    assert_eq!(delete_at(store, 2).await, Some(300));

    let given_up = async |now| store.spaces_given_up(lease.shard, now, 9).await.unwrap();
    assert_eq!(given_up(299).await, []);
    assert_eq!(given_up(300).await, [space(2)]);
    assert_eq!(given_up(900).await, [space(2), space(7)]);
    let first = store.spaces_given_up(lease.shard, 900, 1).await.unwrap();
    assert_eq!(first, [space(2)]);

    // Asked for again before it was deleted, it is as it was; and later it isn't deleted at the old time.
    let begin = async |now| {
        let begun = store.begin_deleting_given_up(&lease, &space(7), now).await;
        begun.unwrap()
    };
    assert!(!begin(899).await);
    ask(store, &lease, 1, &asked(7)).await;
    assert!(!begin(900).await);
    assert_eq!(held(store).await, [1, 7]);
}

pub(crate) async fn a_carry_space_is_held_until_the_last_subscription_gives_it_up(
    store: &dyn Database,
) {
    let lease = attached(store, 1, 1).await;
    attached(store, 2, 1).await;
    for passed in 10..40 {
        ask(store, &lease, 1, &asked(passed)).await;
    }
    let of = store.subscriptions_of(&space(1)).await.unwrap();
    assert_eq!(of.len(), 2);
    detach(store, 1, 100).await;
    assert_eq!(held(store).await.len(), 31);
    // Another one takes its place.
    attach(store, 2, 2, 200).await;
    assert_eq!(held(store).await, [2]);
    assert_eq!(store.subscriptions_of(&space(1)).await.unwrap(), []);
    for number in [1, 10, 39] {
        assert_eq!(delete_at(store, number).await, Some(200));
    }
    let there = store.subscription(&id(2)).await.unwrap().unwrap();
    let forgotten = async |revision| {
        let forgotten = store.forget_subscription(&there.id, revision, 300).await;
        forgotten.unwrap()
    };
    assert!(!forgotten(there.revision - 1).await);
    assert_eq!(held(store).await, [2]);
    assert!(forgotten(there.revision).await);
    assert_eq!(held(store).await, [0; 0]);
    assert_eq!(delete_at(store, 2).await, Some(300));
}

pub(crate) async fn a_carry_space_that_is_not_given_is_not_attached(store: &dyn Database) {
    let carry = Carry {
        account: did(1),
        space: space(1),
        invite: "an invite".into(),
    };
    let subscription = Subscription {
        carry: Some(carry),
        ..Subscription::new(id(1), 0)
    };
    let change = SubscriptionChange::new(&subscription, None);
    let written = store.write_subscription(&change).await;
    assert!(matches!(written, Err(StoreError::NotHeld)), "{written:?}");
    assert_eq!(store.subscription(&id(1)).await.unwrap(), None);
    attached(store, 2, 1).await;
    store.write_subscription(&change).await.unwrap();
    // It has it by now.
    detach(store, 2, 9).await;
    let next = Subscription {
        revision: 9,
        ..subscription.clone()
    };
    let change = SubscriptionChange::new(&next, Some(0));
    store.write_subscription(&change).await.unwrap();
    assert_eq!(held(store).await, [1]);
}

pub(crate) async fn what_the_operator_held_last_is_kept_for_good(store: &dyn Database) {
    let lease = attached(store, 1, 1).await;
    ask(store, &lease, 1, &asked(7)).await;
    let before = row(store, 7).await;
    assert!(!before.by_operator);
    let after = store.carry(&lease, &new_space(7)).await.unwrap();
    assert!(after.by_operator && after.revision > before.revision);
    ask_no_more(store, &lease, 1, 7, 100).await;
    assert_eq!(held(store).await, [1, 7]);
    assert!(store.stop_carrying(&lease, &space(7)).await.unwrap());
    assert_eq!(held(store).await, [1]);
    assert_eq!(delete_at(store, 7).await, None);
    assert_eq!(
        store.spaces_given_up(lease.shard, 900, 9).await.unwrap(),
        []
    );
    assert!(!store.stop_carrying(&lease, &space(1)).await.unwrap());
    assert!(!store.begin_deleting(&lease, &space(1)).await.unwrap());
}

pub(crate) async fn a_space_asked_for_while_it_is_deleted_comes_back_empty(store: &dyn Database) {
    let lease = attached(store, 1, 1).await;
    ask(store, &lease, 1, &asked(7)).await;
    commit(store, &lease, space(7), keeping(vec![version(1)])).await;
    ask_no_more(store, &lease, 1, 7, 5).await;
    for _ in 0..2 {
        let begun = store.begin_deleting_given_up(&lease, &space(7), 5).await;
        assert!(begun.unwrap(), "it is known to be under way");
    }
    assert_eq!(store.spaces_given_up(lease.shard, 9, 9).await.unwrap(), []);
    ask(store, &lease, 1, &asked(7)).await;
    assert_eq!(held(store).await, [1]);
    while !store.delete_some(&lease, &space(7)).await.unwrap() {}
    store.end_deleting(&lease, &space(7)).await.unwrap();
    assert_eq!(held(store).await, [1, 7]);
    let opened = store.open(&space(7)).await.unwrap().unwrap();
    assert_eq!(opened.constitution, new_space(7).constitution);
    assert_eq!(opened.sums, []);
}

pub(crate) async fn what_is_taken_in_follows_from_who_asks(store: &dyn Database) {
    let lease = attached(store, 1, 1).await;
    attached(store, 2, 2).await;
    let of_its_own = VersionRow {
        collection: "sys.profile".to_owned(),
        ..version(1)
    };
    commit(store, &lease, space(1), keeping(vec![of_its_own])).await;
    let rows = store.carried(None, 9).await.unwrap();
    let bytes = rows.iter().find(|row| row.space == space(1)).unwrap().bytes;
    let terms = async |number| {
        let terms = store.open(&space(number)).await.unwrap().unwrap().terms;
        let held = store
            .control()
            .pending_changes(lease.holder, Some(space(number)), 1)
            .await
            .unwrap();
        let read_key = store.door(&space(number)).await.unwrap().unwrap().read_key;
        assert_eq!(held[0].state, Some(HeldAs { read_key, terms }));
        terms
    };
    let system = Terms {
        is_carry_space: true,
        takes: Takes::System {
            most_bytes: CARRY_SPACE_BYTES,
            bytes,
        },
    };
    assert_eq!(terms(1).await, system);
    // Whoever serves it learns that it changed.
    let revision = async || {
        let rows = store.carried(None, 9).await.unwrap();
        rows.iter()
            .find(|row| row.space == space(1))
            .unwrap()
            .revision
    };
    let mut last = revision().await;
    let mut has_risen = async || {
        let before = std::mem::replace(&mut last, revision().await);
        last > before
    };
    ask(store, &lease, 2, &asked(1)).await;
    let all = Terms {
        takes: Takes::All,
        ..system
    };
    assert_eq!(terms(1).await, all);
    assert!(has_risen().await);
    let frozen = [space(1)];
    store
        .write_room(&space(2), &[], &frozen, Fullness::FarOver)
        .await
        .unwrap();
    assert_eq!(
        terms(1).await,
        Terms {
            takes: Takes::Frozen,
            ..system
        }
    );
    assert!(has_risen().await);
    store
        .write_room(&space(2), &[], &frozen, Fullness::HasRoom)
        .await
        .unwrap();
    assert!(!has_risen().await);
    store.carry(&lease, &new_space(1)).await.unwrap();
    assert_eq!(terms(1).await, all);
    store.stop_carrying(&lease, &space(1)).await.unwrap();
    ask_no_more(store, &lease, 2, 1, 9).await;
    assert_eq!(terms(1).await, system);
    // The same while it is read back from the bucket.
    store.set_aside(&lease, &space(1)).await.unwrap();
    let takes = Takes::System {
        most_bytes: CARRY_SPACE_BYTES,
        bytes: 0,
    };
    assert_eq!(terms(1).await, Terms { takes, ..system });
}

pub(crate) async fn a_pass_never_changes_the_read_key(store: &dyn Database) {
    let lease = attached(store, 1, 1).await;
    attached(store, 2, 2).await;
    let mut passed = asked(7);
    passed.space.read_key = Some(did(0));
    let read_key = async || store.door(&space(7)).await.unwrap().unwrap().read_key;
    ask(store, &lease, 1, &passed).await;
    assert_eq!(read_key().await, Some(did(0)));
    let batch = Batch {
        read_key: Some(did(1)),
        ..keeping(vec![version(1)])
    };
    commit(store, &lease, space(7), batch).await;
    ask(store, &lease, 2, &passed).await;
    store.carry(&lease, &passed.space).await.unwrap();
    assert_eq!(read_key().await, Some(did(1)));
    // Once the operator hosts it, the operator can override the key.
    store.carry(&lease, &passed.space).await.unwrap();
    assert_eq!(read_key().await, Some(did(0)));
}

pub(crate) async fn a_space_is_found_by_the_record_key_of_its_pass(store: &dyn Database) {
    let find =
        async |carry, key: String| store.space_by_pass_key(&space(carry), &key).await.unwrap();
    let lease = attached(store, 1, 1).await;
    for number in [7, 8] {
        ask(store, &lease, 1, &asked(number)).await;
        assert_eq!(find(1, key(number)).await, Some(new_space(number)));
        assert_eq!(find(2, key(number)).await, None);
    }
    ask_no_more(store, &lease, 1, 7, 0).await;
    detach(store, 1, 0).await;
    for number in [7, 8] {
        assert_eq!(find(2, key(number)).await, Some(new_space(number)));
    }

    assert!(!store.has_unexplained().await.unwrap());
    let lost = store::LostSpace {
        space: new_space(9),
        revision: 1,
        written: 1,
        by_operator: false,
    };
    store.carry_lost(&lease, &[lost], false).await.unwrap();
    assert!(store.has_unexplained().await.unwrap());
    store.set_aside(&lease, &space(9)).await.unwrap();
    assert_eq!(find(2, pass_key(&space(9))).await, Some(new_space(9)));
}
