//! As `cuts`, for who asks for which spaces.

use hosting::room::Fullness;
use hosting::subscription::Subscription;
use store::{Lease, LostSpace, StoreError, SubscriptionChange, Suspended};

use super::cuts::Cuts;
use crate::conformance::hosting::{
    LATER, account_of, ask, ask_no_more, asked, attached, held, noted, pass, with_carry_space,
};
use crate::conformance::model::{commit, keeping};
use crate::conformance::subscriptions::id;
use crate::conformance::{Database, carry, lease_for, new_space, space};

/// Has subscription 1 have a carry space in place of the one it has at revision 1, or none.
async fn change(store: &dyn Database, carry_space: Option<u32>) -> Result<(), StoreError> {
    let there = store.subscription(&id(1)).await?;
    let replaces = there.is_some().then_some(1);
    let carry_space = carry_space.map(new_space);
    let next = Subscription {
        revision: 2,
        ..with_carry_space(Subscription::new(id(1), 0), carry_space.as_ref())
    };
    let change = SubscriptionChange {
        asked: carry_space.as_ref(),
        delete_at: LATER,
        ..SubscriptionChange::new(&next, replaces)
    };
    store.write_subscription(&change).await.map(drop)
}

/// A subscription with carry space 1, and passes there for 6, 7 and 8, of which the last waits.
async fn asking(store: &dyn Database) -> Lease {
    let lease = attached(store, 1, 1).await;
    for number in [6, 7, 8] {
        let mut asked = asked(number);
        asked.waits = number == 8;
        ask(store, &lease, 1, &asked).await;
    }
    lease
}

#[tokio::test]
async fn a_carry_space_cut_at_any_statement_is_attached_with_its_passes_to_read_or_not() {
    let mut cuts = Cuts::start().await;
    cuts.everywhere(
        async |store| {
            let (carry_space, lease) = carry(store, 1).await;
            commit(store, &lease, carry_space, keeping(vec![pass(7, 1)])).await;
            store.stop_carrying(&lease, &carry_space).await.unwrap();
            lease
        },
        async |store, _| change(store, Some(1)).await,
        async |store, lease| {
            assert_eq!(held(store).await, [1]);
            let changed = store.changed_passes(lease.shard, 9).await.unwrap();
            assert_eq!(changed, [noted(1, 7, 1)]);
        },
    )
    .await;
}

#[tokio::test]
async fn a_carry_space_cut_at_any_statement_is_replaced_or_given_up_with_all_of_it_or_not() {
    let mut cuts = Cuts::start().await;
    for (next, expected) in [(Some(2), vec![2]), (None, vec![])] {
        cuts.everywhere(
            asking,
            async |store, _| change(store, next).await,
            async |store, lease| {
                assert_eq!(held(store).await, expected);
                let given_up = store.spaces_given_up(lease.shard, LATER, 9).await;
                assert_eq!(given_up.unwrap().len(), 3);
            },
        )
        .await;
    }
    cuts.everywhere(
        asking,
        async |store, _| store.forget_subscription(&id(1), 1, LATER).await.map(drop),
        async |store, _| {
            assert_eq!(held(store).await, [0; 0]);
            assert_eq!(store.documents_to_delete(9).await.unwrap(), [(id(1), 1)]);
        },
    )
    .await;
}

#[tokio::test]
async fn a_pass_cut_at_any_statement_is_read_or_yet_to_be_read() {
    let mut cuts = Cuts::start().await;
    for is_there in [true, false] {
        cuts.everywhere(
            async |store| {
                let lease = asking(store).await;
                commit(
                    store,
                    &lease,
                    space(1),
                    keeping(vec![pass(7, 1), pass(9, 2)]),
                )
                .await;
                lease
            },
            async |store, lease| {
                let number = if is_there { 9 } else { 7 };
                let note = noted(1, number, if is_there { 2 } else { 1 });
                let asked = is_there.then(|| asked(number));
                store.write_pass(lease, &note, asked.as_ref(), LATER).await
            },
            async |store, lease| {
                let (expected, left) = match is_there {
                    true => (vec![1, 6, 7, 9], noted(1, 7, 1)),
                    false => (vec![1, 6], noted(1, 9, 2)),
                };
                assert_eq!(held(store).await, expected);
                let changed = store.changed_passes(lease.shard, 9).await.unwrap();
                assert_eq!(changed, [left]);
            },
        )
        .await;
    }
}

#[tokio::test]
async fn room_cut_at_any_statement_is_written_with_what_is_held_for_it_or_not() {
    let mut cuts = Cuts::start().await;
    cuts.everywhere(
        asking,
        async |store, _| {
            let frozen = [space(6)];
            let carry = space(1);
            let written = store.write_room(&carry, &[], &frozen, Fullness::FarOver);
            written.await
        },
        async |store, _| {
            assert_eq!(held(store).await, [1, 6, 7, 8]);
            let why = store.why_held(&space(6)).await.unwrap();
            assert!(why.unwrap().is_frozen);
        },
    )
    .await;
}

#[tokio::test]
async fn an_account_cut_at_any_statement_is_suspended_with_all_it_asks_for_or_not() {
    let mut cuts = Cuts::start().await;
    let account = Suspended::Account(account_of(&space(1)));
    for is_suspended in [true, false] {
        cuts.everywhere(
            async |store| {
                asking(store).await;
                let suspended = store.suspend(&account, !is_suspended).await;
                assert_eq!(suspended.unwrap(), !is_suspended);
            },
            async |store, ()| store.suspend(&account, is_suspended).await.map(drop),
            async |store, ()| {
                let expected: &[u32] = if is_suspended { &[] } else { &[1, 6, 7] };
                assert_eq!(held(store).await, expected);
            },
        )
        .await;
    }
}

#[tokio::test]
async fn what_is_given_up_cut_at_any_statement_is_deleted_or_held_anew_or_not() {
    let mut cuts = Cuts::start().await;
    cuts.everywhere(
        async |store| {
            let lease = asking(store).await;
            ask_no_more(store, &lease, 1, 7, 0).await;
            lease
        },
        async |store, lease| {
            let begun = store.begin_deleting_given_up(lease, &space(7), 0).await?;
            assert!(begun);
            Ok(())
        },
        async |store, lease| {
            let deleting = store.spaces_to_delete(lease.shard, 9).await.unwrap();
            assert_eq!(deleting, [space(7)]);
        },
    )
    .await;
    cuts.everywhere(
        async |store| {
            let lease = asking(store).await;
            ask_no_more(store, &lease, 1, 7, 0).await;
            let begun = store.begin_deleting_given_up(&lease, &space(7), 0).await;
            assert!(begun.unwrap());
            while !store.delete_some(&lease, &space(7)).await.unwrap() {}
            ask(store, &lease, 1, &asked(7)).await;
            lease
        },
        async |store, lease| store.end_deleting(lease, &space(7)).await,
        async |store, _| assert_eq!(held(store).await, [1, 6, 7]),
    )
    .await;
}

#[tokio::test]
async fn what_is_known_from_the_bucket_cut_at_any_statement_is_taken_in_or_not() {
    let mut cuts = Cuts::start().await;
    let lost = LostSpace {
        space: new_space(7),
        revision: 1,
        written: 1,
        by_operator: false,
    };
    cuts.everywhere(
        async |_| (),
        async |store, ()| {
            let new = new_space(1);
            let known = with_carry_space(Subscription::new(id(1), 0), Some(&new));
            let restored = store.restore_subscriptions(&[(known, Some(new))]).await;
            restored.map(drop)
        },
        async |store, ()| {
            assert_eq!(held(store).await, [1]);
            assert!(store.open(&space(1)).await.unwrap().unwrap().is_lost);
        },
    )
    .await;
    cuts.everywhere(
        async |store| {
            let lease = lease_for(store, space(7)).await;
            let written = store.carry_lost(&lease, std::slice::from_ref(&lost), false);
            assert_eq!(written.await.unwrap(), 1);
        },
        async |store, ()| store.give_up_unexplained(9, 9).await.map(drop),
        async |store, ()| assert_eq!(held(store).await, [0; 0]),
    )
    .await;
}

#[tokio::test]
async fn the_time_of_reaching_the_quota_survives_a_cut_at_any_statement() {
    let mut cuts = Cuts::start().await;
    cuts.everywhere(
        async |store| attached(store, 1, 1).await,
        async |store, _| store.track_full(&space(1), true, 10).await.map(drop),
        async |store, _| {
            assert_eq!(
                store.track_full(&space(1), true, 20).await.unwrap(),
                Some(10)
            );
        },
    )
    .await;
}

#[tokio::test]
async fn an_interrupted_operator_change_commits_with_its_outbox_row_or_not_at_all() {
    let mut cuts = Cuts::start().await;
    for (operation, changed, hosted) in [
        ("add", 2, vec![1, 2]),
        ("import", 1, vec![1]),
        ("delete", 1, vec![]),
    ] {
        cuts.everywhere(
            async |store| {
                carry(store, 1).await;
                crate::conformance::control::expect_changes(store, &[1]).await;
            },
            async |store, ()| match operation {
                "add" => store.control().add_space(&new_space(2)).await.map(drop),
                "import" => store
                    .control()
                    .import_space(&new_space(1), 1)
                    .await
                    .map(drop),
                _ => store.control().delete_space(&space(1)).await.map(drop),
            },
            async |store, ()| {
                assert_eq!(held(store).await, hosted);
                let scope = store::Scope::Space(space(changed));
                assert!(store.control().has_pending(scope).await.unwrap());
            },
        )
        .await;
    }
}
