//! Finding out after a restore who asks for what, and what is asked for by none.

use hosting::subscription::Subscription;
use store::{AskedSpace, LostSpace, NewSpace, SubscriptionChange, Suspended, Written};

use super::hosting::{account_of, asked, attached, held, noted, pass, read, with_carry_space};
use super::model::{commit, keeping};
use super::subscriptions::id;
use super::{Database, lease_for, new_space, space};

/// A space that the bucket lists as held for subscriptions.
fn lost(number: u32) -> LostSpace {
    LostSpace {
        space: new_space(number),
        revision: 4,
        written: 1,
        by_operator: false,
    }
}

/// A subscription as its document has it, with its carry space.
fn documented(number: u32, carry_space: u32) -> (Subscription, Option<NewSpace>) {
    let carry_space = new_space(carry_space);
    let subscription = Subscription {
        revision: 7,
        ..with_carry_space(Subscription::new(id(number), 0), Some(&carry_space))
    };
    (subscription, Some(carry_space))
}

pub(crate) async fn what_was_held_is_held_on_until_all_reasons_are_known(store: &dyn Database) {
    let lease = lease_for(store, space(1)).await;
    let all = [1, 6, 7, 8].map(lost);
    assert_eq!(store.carry_lost(&lease, &all, false).await.unwrap(), 4);
    let restored = store.restore_subscriptions(&[documented(1, 1)]).await;
    assert_eq!(restored.unwrap(), 1);
    assert_eq!(held(store).await, [1, 6, 7, 8]);
    for number in [1, 6, 7, 8] {
        assert!(!store.knows_all_reasons().await.unwrap());
        assert!(!store.is_restored().await.unwrap());
        let now = u64::from(number) * 10_000;
        assert!(!store::are_references_known(store, now).await.unwrap());
        if number == 1 {
            commit(store, &lease, space(1), keeping(vec![pass(7, 1)])).await;
        }
        store.mark_restored(&lease, &space(number)).await.unwrap();
    }
    assert!(!store.knows_all_reasons().await.unwrap());
    assert_eq!(store.give_up_unexplained(9, 9).await.unwrap(), 0);
    // There was room for it before.
    let waits = AskedSpace {
        waits: true,
        ..asked(7)
    };
    read(store, &lease, &noted(1, 7, 1), Some(waits)).await;
    assert!(store.knows_all_reasons().await.unwrap());

    assert_eq!(held(store).await, [1, 6, 7, 8]);
    assert_eq!(store.give_up_unexplained(9, 1).await.unwrap(), 1);
    assert_eq!(held(store).await.len(), 3);
    assert_eq!(store.give_up_unexplained(9, 9).await.unwrap(), 1);
    assert_eq!(store.give_up_unexplained(9, 9).await.unwrap(), 0);
    assert_eq!(held(store).await, [1, 7]);
    let given_up = store.spaces_given_up(lease.shard, 9, 9).await.unwrap();
    assert_eq!(given_up.len(), 2);
}

pub(crate) async fn nothing_is_given_up_while_somebody_suspended_may_have_asked_for_it(
    store: &dyn Database,
) {
    let lease = lease_for(store, space(1)).await;
    store
        .carry_lost(&lease, &[1, 7].map(lost), false)
        .await
        .unwrap();
    store
        .restore_subscriptions(&[documented(1, 1)])
        .await
        .unwrap();
    store.mark_restored(&lease, &space(7)).await.unwrap();
    let account = Suspended::Account(account_of(&space(1)));
    store.suspend(&account, true).await.unwrap();
    assert!(store.knows_all_reasons().await.unwrap());
    assert_eq!(store.give_up_unexplained(9, 9).await.unwrap(), 0);
    assert_eq!(held(store).await, [7]);
    store.suspend(&account, false).await.unwrap();
    store.mark_restored(&lease, &space(1)).await.unwrap();
    assert_eq!(store.give_up_unexplained(9, 9).await.unwrap(), 1);
}

pub(crate) async fn a_carry_space_known_from_a_document_alone_is_read_back(store: &dyn Database) {
    let (there, mut gone) = (documented(2, 2), documented(3, 3));
    let lease = attached(store, 2, 2).await;
    let made = store.subscription(&id(2)).await.unwrap().unwrap();
    attached(store, 3, 3).await;
    let forgotten = store.subscription(&id(3)).await.unwrap().unwrap();
    gone.0.revision = forgotten.revision;
    let forgotten = store
        .forget_subscription(&id(3), forgotten.revision, 9)
        .await;
    assert!(forgotten.unwrap());

    let all = [
        documented(1, 1),
        there,
        gone,
        (Subscription::new(id(4), 0), None),
    ];
    assert_eq!(store.restore_subscriptions(&all).await.unwrap(), 2);
    assert_eq!(store.restore_subscriptions(&all).await.unwrap(), 0);
    assert_eq!(store.subscription(&id(2)).await.unwrap(), Some(made));
    assert_eq!(store.subscription(&id(3)).await.unwrap(), None);
    assert_eq!(
        store.subscription(&id(1)).await.unwrap(),
        Some(all[0].0.clone())
    );
    assert!(store.is_documented(&id(1), 7).await.unwrap());
    assert_eq!(held(store).await, [1, 2]);
    let lost = store.spaces_to_restore(lease.shard, 9).await.unwrap();
    assert_eq!(lost, [space(1)]);
    // The bucket's list of what was held may come later.
    store
        .carry_lost(&lease, &[super::explaining::lost(1)], false)
        .await
        .unwrap();
    assert!(store.open(&space(1)).await.unwrap().unwrap().is_lost);

    // One that is here as it was before it had this carry space.
    let (newer, carry_space) = documented(2, 5);
    let change = SubscriptionChange {
        asked: carry_space.as_ref(),
        is_from_bucket: true,
        ..SubscriptionChange::new(&newer, Some(1))
    };
    let written = store.write_subscription(&change).await.unwrap();
    assert_eq!(written, Written::Now);
    assert!(store.open(&space(5)).await.unwrap().unwrap().is_lost);

    // A backup newer than the swept revision is restored, and can be swept again.
    let renewed = [documented(3, 3)];
    assert_eq!(store.restore_subscriptions(&renewed).await.unwrap(), 1);
    assert!(store.forget_subscription(&id(3), 7, 9).await.unwrap());
}
