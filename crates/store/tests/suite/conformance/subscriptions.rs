//! Subscriptions and the requests about them, against a dumb model.

use std::collections::BTreeMap;
use std::time::{SystemTime, UNIX_EPOCH};

use hosting::policy::Policy;
use hosting::request::ReplayKey;
use hosting::subscription::{
    Carry, Invoice, JsonText, State, Subscription, SubscriptionId, UnknownMember,
};
use hosting::sweep::{Overdue, Sweep};
use minca_record::hash::sha256;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use store::{
    AcceptedRequest, HostingStore, NewSpace, OverdueSubscription, StoreError, SubscriptionChange,
    Subscriptions, Written,
};

use super::model::did;
use super::space;

const DAY: u64 = 24 * 60 * 60;
/// In seconds since 1970.
const NOW: u64 = 1_790_000_000;

/// An id by a number: of no space that tests have held.
pub(crate) fn id(number: u32) -> SubscriptionId {
    match number {
        0 => SubscriptionId::Account(did(0)),
        _ => SubscriptionId::Space(space(1_000 + number)),
    }
}

/// A request by a number, made at `now`.
pub(crate) fn request(number: u64, now: u64) -> AcceptedRequest {
    AcceptedRequest {
        key: ReplayKey(sha256(&number.to_be_bytes())),
        now,
        remember_until: now + 600,
    }
}

fn json(text: &str) -> JsonText {
    JsonText::parse(text).unwrap()
}

fn carry(number: u32) -> Carry {
    Carry {
        account: did(1),
        space: space(number),
        invite: "an invite".into(),
    }
}

/// One that has all there is.
fn full(number: u32) -> Subscription {
    let member = |text, is_sealed| UnknownMember {
        json: json(text),
        is_sealed,
    };
    Subscription {
        paid_until: (1 << 53) - 1,
        revision: 7,
        quota: Some(1 << 40),
        carry: Some(carry(3)),
        pass: Some(json(r#"{"v": 1,  "b": 9007199254740993}"#)),
        invoice: Some(Invoice {
            at: NOW,
            json: json(r#"{"plan":"\u0000","at":1790000000}"#),
        }),
        unknown: [
            ("open\0".into(), member("[1.50]", false)),
            ("hidden".into(), member(r#"{"b":1, "a":2}"#, true)),
        ]
        .into(),
        ..Subscription::new(id(number), NOW)
    }
}

/// The subscription `number` at `revision`.
pub(crate) fn at_revision(number: u32, revision: u64) -> Subscription {
    Subscription {
        revision,
        ..Subscription::new(id(number), NOW)
    }
}

/// Writes a subscription with its carry space, if it has one.
pub(crate) async fn write(
    store: &dyn Subscriptions,
    subscription: &Subscription,
    replaces: Option<u64>,
    request: Option<&AcceptedRequest>,
) -> Result<Written, StoreError> {
    let carry_space = subscription.carry.as_ref().map(|carry| NewSpace {
        space: carry.space,
        constitution: b"{}".to_vec(),
        read_key: None,
    });
    let change = SubscriptionChange {
        request,
        asked: carry_space.as_ref(),
        ..SubscriptionChange::new(subscription, replaces)
    };
    store.write_subscription(&change).await
}

pub(crate) async fn a_subscription_comes_back_as_it_was_written(store: &dyn Subscriptions) {
    assert_eq!(store.subscription(&id(0)).await.unwrap(), None);
    for subscription in [full(0), full(1), at_revision(2, 0)] {
        let written = write(store, &subscription, None, None).await;
        assert_eq!(written.unwrap(), Written::Now);
        let read = store.subscription(&subscription.id).await.unwrap();
        assert_eq!(read, Some(subscription));
    }
    let less = at_revision(0, 8);
    let written = write(store, &less, Some(7), None).await;
    assert_eq!(written.unwrap(), Written::Now);
    assert_eq!(store.subscription(&id(0)).await.unwrap(), Some(less));
    assert_eq!(store.subscription(&id(1)).await.unwrap(), Some(full(1)));
}

pub(crate) async fn a_subscription_that_changed_meanwhile_is_left_as_it_is(
    store: &dyn Subscriptions,
) {
    let asked = request(1, NOW);
    let change = async |revision, replaces| {
        let subscription = at_revision(1, revision);
        let written = write(store, &subscription, replaces, Some(&asked));
        written.await.unwrap()
    };
    assert_eq!(change(1, Some(0)).await, Written::Changed, "it is gone");
    let there = at_revision(1, 4);
    write(store, &there, None, None).await.unwrap();
    for (revision, replaces, why) in [
        (5, None, "somebody made it"),
        (5, Some(3), "somebody changed it"),
        (5, Some(5), "it went back"),
        (4, Some(4), "the revision doesn't grow"),
    ] {
        assert_eq!(change(revision, replaces).await, Written::Changed, "{why}");
    }
    assert_eq!(store.subscription(&id(1)).await.unwrap(), Some(there));
    // What changed nothing is not remembered.
    assert!(!store.has_accepted(&asked.key, NOW).await.unwrap());
    assert_eq!(change(5, Some(4)).await, Written::Now);
}

pub(crate) async fn a_request_is_done_once_for_as_long_as_it_is_remembered(
    store: &dyn Subscriptions,
) {
    let change = async |revision: u64, replaces, asked: &AcceptedRequest| {
        let subscription = at_revision(1, revision);
        let written = write(store, &subscription, replaces, Some(asked));
        written.await.unwrap()
    };
    let first = request(1, NOW);
    assert_eq!(change(0, None, &first).await, Written::Now);
    let again = AcceptedRequest {
        now: first.remember_until,
        ..first
    };
    // Whatever else would stand in its way.
    for replaces in [None, Some(0), Some(9)] {
        assert_eq!(change(1, replaces, &again).await, Written::Before);
    }
    let revision = async || store.subscription(&id(1)).await.unwrap().unwrap().revision;
    assert_eq!(revision().await, 0);
    let is_known = async |now| store.has_accepted(&first.key, now).await.unwrap();
    assert!(is_known(first.remember_until).await);
    assert!(!is_known(first.remember_until + 1).await);
    // Another that comes once it is over has it forgotten.
    let later = request(2, first.remember_until + 1);
    assert_eq!(change(1, Some(0), &later).await, Written::Now);
    assert!(!is_known(0).await);
    assert_eq!(revision().await, 1);
    // One that had nothing to change does nothing later either.
    let idle = request(3, NOW);
    store.accept_request(&idle).await.unwrap();
    store.accept_request(&idle).await.unwrap();
    assert_eq!(change(2, Some(1), &idle).await, Written::Before);
    assert_eq!(revision().await, 1);
}

pub(crate) async fn of_two_who_change_a_subscription_at_once_one_does(store: &dyn Subscriptions) {
    let first = at_revision(1, 0);
    write(store, &first, None, None).await.unwrap();
    for round in 0..20 {
        let subscription = at_revision(1, round + 1);
        // The same request at two processes, or two requests.
        let asked = [request(2 * round, NOW), request(2 * round + round % 2, NOW)];
        let change = |asked| write(store, &subscription, Some(round), Some(asked));
        let (one, other) = tokio::join!(change(&asked[0]), change(&asked[1]));
        let (one, other) = (one.unwrap(), other.unwrap());
        let late = match round % 2 {
            0 => Written::Before,
            _ => Written::Changed,
        };
        assert!(
            [(one, other), (other, one)].contains(&(Written::Now, late)),
            "{one:?} {other:?}"
        );
    }
}

pub(crate) async fn subscriptions_come_in_pages_by_id(store: &dyn Subscriptions) {
    let mut all: Vec<Subscription> = (0..10).map(|number| at_revision(number, 1)).collect();
    for subscription in &all {
        write(store, subscription, None, None).await.unwrap();
    }
    all.sort_by_key(|subscription| subscription.id.to_string());
    let (mut found, mut after) = (Vec::new(), None);
    loop {
        let page = store.subscriptions(after.as_ref(), 3).await.unwrap();
        assert!(page.len() <= 3);
        let Some(last) = page.last() else { break };
        after = Some(last.id);
        found.extend(page);
    }
    assert_eq!(found, all);
    let clock = store.database_clock().await.unwrap();
    let here = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    assert!(clock.abs_diff(here.as_secs()) <= 5);
}

pub(crate) async fn a_forgotten_subscriptions_document_is_deleted_unless_it_is_made_anew(
    store: &dyn Subscriptions,
) {
    let forget = async |number, revision| {
        let forgotten = store.forget_subscription(&id(number), revision, NOW).await;
        forgotten.unwrap()
    };
    for number in 1..4 {
        write(store, &at_revision(number, 5), None, None)
            .await
            .unwrap();
        store.mark_documented(&id(number), 4).await.unwrap();
        let is_documented = async |revision| store.is_documented(&id(number), revision).await;
        assert!(is_documented(3).await.unwrap() && is_documented(4).await.unwrap());
        assert!(!is_documented(5).await.unwrap());
        assert!(!forget(number, 4).await);
        assert!(forget(number, 5).await);
        assert!(!forget(number, 5).await);
        assert!(!is_documented(0).await.unwrap());
        assert_eq!(store.subscription(&id(number)).await.unwrap(), None);
    }
    let to_delete = async |limit| store.documents_to_delete(limit).await.unwrap();
    assert_eq!(to_delete(2).await.len(), 2);
    write(store, &at_revision(1, 6), None, None).await.unwrap();
    store.mark_document_deleted(&id(2), 5).await.unwrap();
    store.mark_document_deleted(&id(3), 4).await.unwrap();
    assert_eq!(to_delete(9).await, [(id(3), 5)]);
    assert!(forget(1, 6).await);
    assert!(to_delete(9).await.contains(&(id(1), 6)));
    // One that is made anew is later than what the bucket may have yet.
    write(store, &at_revision(1, 2), None, None).await.unwrap();
    let anew = store.subscription(&id(1)).await.unwrap().unwrap();
    assert_eq!(anew.revision, 7);
}

/// What a store of subscriptions holds, in the plainest way.
#[derive(Default)]
struct Model {
    subscriptions: BTreeMap<String, Subscription>,
    /// Until when each is remembered.
    requests: BTreeMap<ReplayKey, u64>,
    documented: BTreeMap<String, u64>,
}

impl Model {
    fn write(
        &mut self,
        subscription: &Subscription,
        replaces: Option<u64>,
        request: Option<&AcceptedRequest>,
    ) -> Written {
        let is_known = |request: &AcceptedRequest| {
            let until = self.requests.get(&request.key);
            until.is_some_and(|until| *until >= request.now)
        };
        if request.is_some_and(is_known) {
            return Written::Before;
        }
        let key = subscription.id.to_string();
        let there = self.subscriptions.get(&key).map(|it| it.revision);
        if there != replaces || there.is_some_and(|there| there >= subscription.revision) {
            return Written::Changed;
        }
        self.subscriptions.insert(key, subscription.clone());
        let request = request.map(|request| (request.key, request.remember_until));
        self.requests.extend(request);
        Written::Now
    }

    fn overdue(&self, policy: &Policy, now: u64) -> Vec<OverdueSubscription> {
        let all = self.subscriptions.values();
        let overdue = all.filter(|it| Sweep::of(it, policy, now) != Sweep::Keep);
        let mut overdue: Vec<_> = overdue
            .map(|it| OverdueSubscription {
                id: it.id,
                paid_until: it.paid_until,
            })
            .collect();
        overdue.sort_by_key(|it| (it.paid_until, it.id.to_string()));
        overdue
    }

    fn to_document(&self) -> Vec<Subscription> {
        let all = self.subscriptions.iter();
        let behind = all.filter(|(key, it)| self.documented.get(*key) != Some(&it.revision));
        let mut behind: Vec<_> = behind.map(|(_, it)| it.clone()).collect();
        behind.sort_by_key(|it| (it.since, it.id.to_string()));
        behind
    }

    /// Requests are asked for at `asked`, no earlier than the last one came.
    async fn check(&self, store: &dyn HostingStore, policy: &Policy, now: u64, asked: u64) {
        for number in 0..IDS {
            let expected = self.subscriptions.get(&id(number).to_string());
            let found = store.subscription(&id(number)).await.unwrap();
            assert_eq!(found.as_ref(), expected);
        }
        for (request, until) in &self.requests {
            let found = store.has_accepted(request, asked).await.unwrap();
            assert_eq!(found, *until >= asked);
        }
        let was_free = Policy {
            charges_since: NOW - 14 * DAY,
            ..policy.clone()
        };
        for policy in [policy, &was_free, &Policy::free(None)] {
            let totals = store.totals(policy, now).await.unwrap();
            let expected = [State::Active, State::Grace, State::Lapsed].map(|state| {
                let all = self.subscriptions.values();
                all.filter(|it| it.state(policy, now) == state).count() as u64
            });
            assert_eq!([totals.active, totals.grace, totals.lapsed], expected);
        }
        let times = Overdue::at(policy, now).unwrap();
        let (mut found, mut after) = (Vec::new(), None);
        loop {
            let page = store.overdue_subscriptions(&times, after.as_ref(), 3).await;
            let page = page.unwrap();
            after = page.last().copied();
            found.extend(page);
            if after.is_none() {
                break;
            }
        }
        assert_eq!(found, self.overdue(policy, now));
        let (mut found, mut after) = (Vec::new(), None);
        loop {
            let page = store.subscriptions_to_document(after.as_ref(), 3).await;
            let page = page.unwrap();
            after = page.last().cloned();
            found.extend(page);
            if after.is_none() {
                break;
            }
        }
        assert_eq!(found, self.to_document());
    }
}

const IDS: u32 = 24;

/// At times where something begins or ends, or right beside them.
fn some_time(random: &mut StdRng) -> u64 {
    let days = [0, 7, 14, 30, 44][random.random_range(0..5_usize)];
    NOW - days * DAY + random.random_range(0..3) - 1
}

fn any_subscription(random: &mut StdRng, number: u32, revision: u64) -> Subscription {
    let invoice = Invoice {
        at: some_time(random),
        json: json("{}"),
    };
    Subscription {
        paid_until: if random.random_bool(0.4) {
            0
        } else {
            some_time(random)
        },
        revision,
        carry: random.random_bool(0.3).then(|| carry(number)),
        invoice: random.random_bool(0.3).then_some(invoice),
        ..Subscription::new(id(number), some_time(random))
    }
}

pub(crate) async fn whatever_is_written_of_subscriptions_gives_what_the_model_gives(
    store: &dyn HostingStore,
) {
    let random = &mut StdRng::seed_from_u64(1);
    let mut model = Model::default();
    let policy = Policy::paid();
    let mut overdue = 0;
    for round in 0..400 {
        let number = random.random_range(0..IDS);
        let there = model.subscriptions.get(&id(number).to_string());
        let there = there.map(|it| it.revision);
        let replaces = match random.random_bool(0.9) {
            true => there,
            false => [None, Some(0), Some(1)][random.random_range(0..3_usize)],
        };
        let revision = there.map_or(0, |it| it + random.random_range(0..3));
        let subscription = any_subscription(random, number, revision);
        let asked = request(random.random_range(0..300), NOW + round * 5);
        let asked = random.random_bool(0.8).then_some(&asked);
        let written = write(store, &subscription, replaces, asked);
        let expected = model.write(&subscription, replaces, asked);
        assert_eq!(written.await.unwrap(), expected);
        if random.random_bool(0.5) {
            let noted = random.random_range(0..=revision);
            let there = store.mark_documented(&subscription.id, noted).await;
            there.unwrap();
            if model
                .subscriptions
                .contains_key(&subscription.id.to_string())
            {
                let id = subscription.id.to_string();
                model.documented.insert(id, noted);
            }
        }
        if round % 20 == 0 {
            let now = NOW + random.random_range(0..3) - 1;
            model.check(store, &policy, now, NOW + round * 5).await;
            overdue += model.overdue(&policy, now).len();
        }
    }
    assert!(overdue > 0);
}

pub(crate) async fn a_host_that_was_free_knows_since_when_it_charges(store: &dyn Subscriptions) {
    let note = async |is_free, now| store.note_terms(is_free, now).await.unwrap();
    assert_eq!(note(false, NOW).await, 0);
    assert_eq!(note(true, NOW + 1).await, 0);
    assert_eq!(note(true, NOW + 2).await, 0);
    assert_eq!(note(false, NOW + 3).await, NOW + 3);
    assert_eq!(note(false, NOW + 4).await, NOW + 3);
    assert_eq!(note(true, NOW + 5).await, 0);
    assert_eq!(note(false, NOW + 6).await, NOW + 6);
}
