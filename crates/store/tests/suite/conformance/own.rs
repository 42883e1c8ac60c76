//! Spaces that pay for themselves (08 §19), held beside what accounts ask for.

use hosting::reasons::Reason;
use hosting::room::Fullness;
use hosting::subscription::{JsonText, Subscription, SubscriptionId};
use minca_record::content_id::ContentId;
use store::{NewSpace, StoreError, SubscriptionChange, Written};

use super::hosting::{LATER, ask, asked, attached, detach, held};
use super::model::{commit, keeping, version};
use super::{Database, lease_for, new_space, space};

/// The subscription of a space that pays for itself.
pub(crate) fn own_id(number: u32) -> SubscriptionId {
    SubscriptionId::Space(space(number))
}

/// The id by which such a space asks to be held.
pub(crate) fn asks_by(number: u32) -> ContentId {
    let with_pass = with_pass(Subscription::new(own_id(number), 0), true);
    with_pass.asks_by().unwrap()
}

/// A subscription with a pass of its own, or without one.
pub(crate) fn with_pass(subscription: Subscription, has_pass: bool) -> Subscription {
    Subscription {
        pass: has_pass.then(|| JsonText::parse("{}").unwrap()),
        ..subscription
    }
}

/// Hands over the pass of a space, or takes it away.
async fn change(
    store: &dyn Database,
    id: SubscriptionId,
    asked: Option<&NewSpace>,
    delete_at: u64,
) {
    let before = store.subscription(&id).await.unwrap();
    let replaces = before.as_ref().map(|before| before.revision);
    let next = Subscription {
        revision: replaces.map_or(1, |revision| revision + 1),
        ..with_pass(Subscription::new(id, 0), asked.is_some())
    };
    let change = SubscriptionChange {
        asked,
        delete_at,
        ..SubscriptionChange::new(&next, replaces)
    };
    let written = store.write_subscription(&change).await.unwrap();
    assert_eq!(written, Written::Now);
}

pub(crate) async fn hold(store: &dyn Database, number: u32) {
    change(store, own_id(number), Some(&new_space(number)), 0).await;
}

pub(crate) async fn end(store: &dyn Database, number: u32, delete_at: u64) {
    change(store, own_id(number), None, delete_at).await;
}

pub(crate) async fn a_space_that_pays_for_itself_is_held_beside_others_reasons(
    store: &dyn Database,
) {
    let lease = attached(store, 1, 1).await;
    ask(store, &lease, 1, &asked(7)).await;
    hold(store, 7).await;
    // A carry space too: it is held whole then.
    hold(store, 1).await;
    assert_eq!(held(store).await, [1, 7]);
    let reasons = async |number| {
        let why = store.why_held(&space(number)).await.unwrap().unwrap();
        let reasons = why.asked.into_iter().map(|(reason, _)| reason);
        (reasons.collect::<Vec<_>>(), why.delete_at)
    };
    let account = super::subscriptions::id(1);
    let both = [Reason::Pass(account), Reason::Own];
    assert_eq!(reasons(7).await, (both.to_vec(), None));
    let both = [Reason::CarrySpace(account), Reason::Own];
    assert_eq!(reasons(1).await, (both.to_vec(), None));

    detach(store, 1, 300).await;
    assert_eq!(held(store).await, [1, 7]);
    assert_eq!(reasons(7).await, (vec![Reason::Own], None));
    end(store, 1, 200).await;
    assert_eq!(held(store).await, [7]);
    assert_eq!(reasons(1).await, (Vec::new(), Some(300)));

    // Forgotten, it asks for nothing more.
    let there = store.subscription(&own_id(7)).await.unwrap().unwrap();
    let forgotten = store.forget_subscription(&there.id, there.revision, 900);
    assert!(forgotten.await.unwrap());
    assert_eq!(held(store).await, [0; 0]);
    assert_eq!(reasons(7).await, (Vec::new(), Some(900)));
    hold(store, 7).await;
    assert_eq!(held(store).await, [7]);
}

pub(crate) async fn a_space_is_not_held_by_itself_without_being_given(store: &dyn Database) {
    let subscription = with_pass(Subscription::new(own_id(7), 0), true);
    let change = SubscriptionChange::new(&subscription, None);
    let written = store.write_subscription(&change).await;
    assert!(matches!(written, Err(StoreError::NotHeld)), "{written:?}");
    hold(store, 7).await;
    // What changes nothing about its pass leaves it held.
    let paid = Subscription {
        paid_until: 5,
        revision: 2,
        ..subscription
    };
    let change = SubscriptionChange::new(&paid, Some(1));
    assert_eq!(
        store.write_subscription(&change).await.unwrap(),
        Written::Now
    );
    assert_eq!(held(store).await, [7]);
}

pub(crate) async fn its_room_is_told_and_measured_like_a_carry_spaces(store: &dyn Database) {
    hold(store, 7).await;
    let lease = lease_for(store, space(7)).await;
    commit(store, &lease, space(7), keeping(vec![version(1)])).await;
    let id = asks_by(7);
    let taken = store.room_taken(&id).await.unwrap();
    let [passed] = taken.passed[..] else {
        panic!("expected one space, got {taken:?}");
    };
    assert_eq!((taken.carry_space_bytes, passed.space), (0, space(7)));
    assert!(passed.bytes > 0 && passed.is_carried && !passed.have_others_room);
    let of = store.subscriptions_of(&id).await.unwrap();
    assert_eq!(of.iter().map(|it| it.id).collect::<Vec<_>>(), [own_id(7)]);

    let measured = async |quota| {
        let page = store.carry_spaces_to_measure(Some(quota), None, 9).await;
        page.unwrap().0
    };
    assert_eq!(measured(passed.bytes + 1).await, []);
    assert_eq!(measured(passed.bytes).await, [id]);
    let is_frozen = async || {
        let why = store.why_held(&space(7)).await.unwrap();
        why.unwrap().is_frozen
    };
    for frozen in [&[space(7)][..], &[]] {
        let fullness = match frozen {
            [] => Fullness::HasRoom,
            _ => Fullness::FarOver,
        };
        store.write_room(&id, &[], frozen, fullness).await.unwrap();
        assert_eq!(is_frozen().await, !frozen.is_empty());
    }
}

pub(crate) async fn a_space_known_from_its_document_alone_is_read_back(store: &dyn Database) {
    let subscription = Subscription {
        revision: 7,
        ..with_pass(Subscription::new(own_id(7), 0), true)
    };
    let known = [(subscription, Some(new_space(7)))];
    assert_eq!(store.restore_subscriptions(&known).await.unwrap(), 1);
    assert_eq!(held(store).await, [7]);
    assert!(!store.is_restored().await.unwrap());
    let lease = lease_for(store, space(7)).await;
    store.mark_restored(&lease, &space(7)).await.unwrap();
    assert!(store.knows_all_reasons().await.unwrap());
    assert_eq!(store.give_up_unexplained(LATER, 9).await.unwrap(), 0);
    assert_eq!(store.restore_subscriptions(&known).await.unwrap(), 0);
    assert_eq!(held(store).await, [7]);
}
