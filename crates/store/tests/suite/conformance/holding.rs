//! What is held for subscriptions, until when it is kept, and what of it is taken in.

use engine::rows::{Batch, Takes, Terms, VersionRow};
use hosting::reasons::CARRY_SPACE_BYTES;
use hosting::room::Fullness;
use hosting::subscription::{Carry, Subscription};
use store::{AskedSpace, HeldAs, NewSpace, StoreError, SubscriptionChange};

use super::hosting::{ask, ask_no_more, asked, attach, attached, change, detach, held};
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
        let held = store.held_as(&[space(9), space(number)]).await.unwrap();
        let read_key = store.door(&space(number)).await.unwrap().unwrap().read_key;
        assert_eq!(held, [None, Some(HeldAs { read_key, terms })]);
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

pub(crate) async fn a_space_has_the_read_key_of_the_first_pass_until_its_history_says_one(
    store: &dyn Database,
) {
    let lease = attached(store, 1, 1).await;
    attached(store, 2, 2).await;
    let with = |number, has_first_key| AskedSpace {
        space: NewSpace {
            read_key: Some(did(number)),
            ..new_space(7)
        },
        has_first_key,
        waits: false,
    };
    let read_key = async || store.door(&space(7)).await.unwrap().unwrap().read_key;
    ask(store, &lease, 1, &with(0, false)).await;
    ask(store, &lease, 2, &with(1, false)).await;
    assert_eq!(read_key().await, Some(did(0)));
    ask(store, &lease, 2, &with(1, true)).await;
    assert_eq!(read_key().await, Some(did(1)));
    let says = async |read_key, number| {
        let batch = Batch {
            read_key,
            ..keeping(vec![version(number)])
        };
        commit(store, &lease, space(7), batch).await;
    };
    says(Some(did(0)), 1).await;
    assert_eq!(read_key().await, Some(did(0)));
    ask(store, &lease, 2, &with(1, true)).await;
    store.carry(&lease, &with(1, true).space).await.unwrap();
    assert_eq!(read_key().await, Some(did(0)), "the history knows better");
    // The operator may say another one all the same.
    store.carry(&lease, &with(1, true).space).await.unwrap();
    assert_eq!(read_key().await, Some(did(1)));

    // Of a carry space whoever has it attached knows best.
    let own = NewSpace {
        read_key: Some(did(0)),
        ..new_space(3)
    };
    let passed = AskedSpace {
        space: NewSpace {
            read_key: Some(did(1)),
            ..own.clone()
        },
        ..asked(3)
    };
    ask(store, &lease, 1, &passed).await;
    change(store, 3, Some(&own), 9).await;
    let door = store.door(&space(3)).await.unwrap().unwrap();
    assert_eq!(door.read_key, Some(did(0)));
}

pub(crate) async fn a_read_key_is_doubtful_until_the_history_was_asked(store: &dyn Database) {
    let lease = attached(store, 1, 1).await;
    attached(store, 2, 2).await;
    let with = |number| AskedSpace {
        space: NewSpace {
            read_key: Some(did(number)),
            ..new_space(7)
        },
        has_first_key: false,
        ..asked(7)
    };
    let is_doubtful = async || {
        let door = store.door(&space(7)).await.unwrap().unwrap();
        door.is_read_key_doubtful
    };
    let is_said = async || {
        let opened = store.open(&space(7)).await.unwrap().unwrap();
        opened.is_read_key_said
    };
    let knows_key_of = async |carry| {
        let taken = store.room_taken(&space(carry)).await.unwrap();
        taken.passed[0].is_read_key_known
    };
    // The first has it made up.
    ask(store, &lease, 1, &with(0)).await;
    ask(store, &lease, 2, &with(1)).await;
    assert_eq!((is_doubtful().await, is_said().await), (false, true));
    commit(store, &lease, space(7), keeping(vec![version(1)])).await;
    assert_eq!((is_doubtful().await, is_said().await), (true, true));
    // The operator says nothing of it.
    store.carry(&lease, &with(1).space).await.unwrap();
    assert!(is_doubtful().await);
    // While it is read back nobody waits for all of it.
    store.set_aside(&lease, &space(7)).await.unwrap();
    commit(store, &lease, space(7), keeping(vec![version(1)])).await;
    assert_eq!((is_doubtful().await, is_said().await), (false, true));
    store.mark_restored(&lease, &space(7)).await.unwrap();
    assert!(is_doubtful().await);
    let says = Batch {
        read_key: Some(did(1)),
        was_read_key_made_up: true,
        ..Batch::default()
    };
    commit(store, &lease, space(7), says).await;
    assert_eq!((is_doubtful().await, is_said().await), (false, false));
    assert_eq!(
        (knows_key_of(1).await, knows_key_of(2).await),
        (false, true)
    );
}
