//! Subscriptions, their backups and request replay protection, with a reference model.

use std::collections::BTreeMap;
use std::time::{SystemTime, UNIX_EPOCH};

use billing::policy::Policy;
use billing::subscription::{JsonText, ReferenceInvoice, Subscription, UnknownMember};
use minca_hosting::request::ReplayKey;
use minca_hosting::subscription::{Carry, State, SubscriptionId};
use minca_record::hash::sha256;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use store::{
    AcceptedRequest, BackupFilter, BackupKind, DeletionPermit, NewSpace, Store, StoreError,
    SubscriptionChange, WriteOutcome,
};

use super::model::did;
use super::space;

const DAY: u64 = 24 * 60 * 60;
/// Unix time in seconds.
const NOW: u64 = 1_790_000_000;

/// Test subscription id number `number`. It never refers to a space that the tests host.
pub(crate) fn id(number: u32) -> SubscriptionId {
    match number {
        0 => SubscriptionId::Account(did(0)),
        _ => SubscriptionId::Space(space(1_000 + number)),
    }
}

/// Test request number `number`, made at time `now`.
pub(crate) fn request(number: u64, now: u64) -> AcceptedRequest {
    AcceptedRequest {
        key: ReplayKey(sha256(&number.to_be_bytes())),
        now,
        expires_at: now + 600,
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

/// A subscription with every field set.
fn fully_populated(number: u32) -> Subscription {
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
        invoice: Some(ReferenceInvoice {
            issued_at: NOW,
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
    store: &Store,
    subscription: &Subscription,
    replaces: Option<u64>,
    request: Option<&AcceptedRequest>,
) -> Result<WriteOutcome, StoreError> {
    let carry_space = subscription.carry.as_ref().map(|carry| NewSpace {
        space: carry.space,
        constitution: b"{}".to_vec(),
        read_key: None,
    });
    let change = SubscriptionChange {
        request,
        space: carry_space.as_ref(),
        ..SubscriptionChange::new(subscription, replaces)
    };
    store.write_subscription(&change).await
}

pub(crate) async fn a_subscription_round_trips(store: &Store) {
    assert_eq!(store.subscription(&id(0)).await.unwrap(), None);
    for subscription in [fully_populated(0), fully_populated(1), at_revision(2, 0)] {
        let written = write(store, &subscription, None, None).await;
        assert_eq!(written.unwrap(), WriteOutcome::Written);
        let read = store.subscription(&subscription.id).await.unwrap();
        assert_eq!(read, Some(subscription));
    }
    let minimal = at_revision(0, 8);
    let written = write(store, &minimal, Some(7), None).await;
    assert_eq!(written.unwrap(), WriteOutcome::Written);
    assert_eq!(store.subscription(&id(0)).await.unwrap(), Some(minimal));
    assert_eq!(
        store.subscription(&id(1)).await.unwrap(),
        Some(fully_populated(1))
    );
}

pub(crate) async fn a_write_with_a_stale_revision_conflicts(store: &Store) {
    let accepted = request(1, NOW);
    let change = async |revision, replaces| {
        let subscription = at_revision(1, revision);
        let written = write(store, &subscription, replaces, Some(&accepted));
        written.await.unwrap()
    };
    assert_eq!(
        change(1, Some(0)).await,
        WriteOutcome::Conflict,
        "the subscription does not exist"
    );
    let existing = at_revision(1, 4);
    write(store, &existing, None, None).await.unwrap();
    for (revision, replaces, case) in [
        (5, None, "it was created concurrently"),
        (5, Some(3), "it was changed concurrently"),
        (5, Some(5), "the stored revision is older"),
        (4, Some(4), "the revision does not increase"),
    ] {
        assert_eq!(
            change(revision, replaces).await,
            WriteOutcome::Conflict,
            "{case}"
        );
    }
    assert_eq!(store.subscription(&id(1)).await.unwrap(), Some(existing));
    // A request whose write conflicted is not recorded.
    assert!(!store.has_accepted(&accepted.key, NOW).await.unwrap());
    assert_eq!(change(5, Some(4)).await, WriteOutcome::Written);
}

pub(crate) async fn a_replayed_request_is_rejected_until_it_expires(store: &Store) {
    let change = async |revision: u64, replaces, accepted: &AcceptedRequest| {
        let subscription = at_revision(1, revision);
        let written = write(store, &subscription, replaces, Some(accepted));
        written.await.unwrap()
    };
    let first = request(1, NOW);
    assert_eq!(change(0, None, &first).await, WriteOutcome::Written);
    let replay = AcceptedRequest {
        now: first.expires_at,
        ..first
    };
    // Replay detection takes precedence over revision conflicts.
    for replaces in [None, Some(0), Some(9)] {
        assert_eq!(change(1, replaces, &replay).await, WriteOutcome::Replayed);
    }
    let revision = async || store.subscription(&id(1)).await.unwrap().unwrap().revision;
    assert_eq!(revision().await, 0);
    let is_known = async |now| store.has_accepted(&first.key, now).await.unwrap();
    assert!(is_known(first.expires_at).await);
    assert!(!is_known(first.expires_at + 1).await);
    // A request that arrives after the expiry prunes the old one.
    let later = request(2, first.expires_at + 1);
    assert_eq!(change(1, Some(0), &later).await, WriteOutcome::Written);
    assert!(!is_known(0).await);
    assert_eq!(revision().await, 1);
    // A request accepted without a change cannot be replayed to make one later.
    let no_op = request(3, NOW);
    store.accept_request(&no_op).await.unwrap();
    store.accept_request(&no_op).await.unwrap();
    assert_eq!(change(2, Some(1), &no_op).await, WriteOutcome::Replayed);
    assert_eq!(revision().await, 1);
}

pub(crate) async fn only_one_of_two_concurrent_writes_succeeds(store: &Store) {
    let first = at_revision(1, 0);
    write(store, &first, None, None).await.unwrap();
    for round in 0..20 {
        let subscription = at_revision(1, round + 1);
        // Alternate between one request sent to two processes and two distinct requests.
        let accepted = [request(2 * round, NOW), request(2 * round + round % 2, NOW)];
        let change = |accepted| write(store, &subscription, Some(round), Some(accepted));
        let (one, other) = tokio::join!(change(&accepted[0]), change(&accepted[1]));
        let one = one.unwrap();
        let other = other.unwrap();
        let loser = match round % 2 {
            0 => WriteOutcome::Replayed,
            _ => WriteOutcome::Conflict,
        };
        assert!(
            [(one, other), (other, one)].contains(&(WriteOutcome::Written, loser)),
            "{one:?} {other:?}"
        );
    }
}

pub(crate) async fn subscriptions_are_paginated_by_id(store: &Store) {
    let mut all: Vec<Subscription> = (0..10).map(|number| at_revision(number, 1)).collect();
    for subscription in &all {
        write(store, subscription, None, None).await.unwrap();
    }
    all.sort_by_key(|subscription| subscription.id.to_string());
    let mut found = Vec::new();
    let mut after = None;
    loop {
        let page = store.subscriptions(after.as_ref(), 3).await.unwrap();
        assert!(page.len() <= 3);
        let Some(last) = page.last() else { break };
        after = Some(last.id);
        found.extend(page);
    }
    assert_eq!(found, all);
    let clock = store.database_clock().await.unwrap();
    let local_time = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    assert!(clock.abs_diff(local_time.as_secs()) <= 5);
}

/// The subscriptions whose backups must be deleted, with their last revisions.
pub(crate) async fn pending_deletions(store: &Store) -> Vec<(SubscriptionId, u64)> {
    let pending = store
        .pending_backups(None, 99, BackupFilter::All)
        .await
        .unwrap();
    let deletions = pending.into_iter().filter(|pending| pending.is_deletion);
    deletions
        .map(|backup| {
            (
                SubscriptionId::parse(&backup.key.id).unwrap(),
                backup.revision,
            )
        })
        .collect()
}

pub(crate) async fn a_deleted_subscriptions_backup_is_deleted_unless_it_is_recreated(
    store: &Store,
) {
    let delete = async |number, revision| {
        let deleted = store
            .delete_subscription(DeletionPermit::FOR_TESTS, &id(number), revision, NOW)
            .await;
        deleted.unwrap()
    };

    for number in 1..4 {
        write(store, &at_revision(number, 5), None, None)
            .await
            .unwrap();
        store
            .mark_backed_up(
                &store::RecordKey::subscription(&id(number)),
                4,
                BackupKind::Revision,
            )
            .await
            .unwrap();
        let is_backed_up =
            async |revision| store.is_subscription_backed_up(&id(number), revision).await;
        assert!(is_backed_up(3).await.unwrap() && is_backed_up(4).await.unwrap());
        assert!(!is_backed_up(5).await.unwrap());

        assert!(!delete(number, 4).await);
        assert!(delete(number, 5).await);
        assert!(!delete(number, 5).await);
        assert!(!is_backed_up(0).await.unwrap());
        assert_eq!(store.subscription(&id(number)).await.unwrap(), None);
    }

    assert_eq!(pending_deletions(store).await.len(), 3);
    assert_eq!(
        store
            .pending_backups(None, 9, BackupFilter::WithoutDeletions)
            .await
            .unwrap(),
        []
    );

    write(store, &at_revision(1, 6), None, None).await.unwrap();
    store
        .mark_backed_up(
            &store::RecordKey::subscription(&id(2)),
            5,
            BackupKind::Deletion,
        )
        .await
        .unwrap();
    store
        .mark_backed_up(
            &store::RecordKey::subscription(&id(3)),
            4,
            BackupKind::Deletion,
        )
        .await
        .unwrap();
    assert_eq!(pending_deletions(store).await, [(id(3), 5)]);

    assert!(delete(1, 6).await);
    assert!(pending_deletions(store).await.contains(&(id(1), 6)));

    // A recreated subscription gets a higher revision than any backup left in the bucket.
    write(store, &at_revision(1, 2), None, None).await.unwrap();
    let recreated = store.subscription(&id(1)).await.unwrap().unwrap();
    assert_eq!(recreated.revision, 7);

    // The same holds after the backup was deleted.
    write(store, &at_revision(2, 0), None, None).await.unwrap();
    assert_eq!(store.subscription_revision(&id(2)).await.unwrap(), Some(6));
}

/// A naive reference model of the subscription store.
#[derive(Default)]
struct Model {
    subscriptions: BTreeMap<String, Subscription>,
    /// The expiry time of each accepted request.
    requests: BTreeMap<ReplayKey, u64>,
    backed_up: BTreeMap<String, u64>,
}

impl Model {
    fn write(
        &mut self,
        subscription: &Subscription,
        replaces: Option<u64>,
        request: Option<&AcceptedRequest>,
    ) -> WriteOutcome {
        let is_known = |request: &AcceptedRequest| {
            let until = self.requests.get(&request.key);
            until.is_some_and(|until| *until >= request.now)
        };
        if request.is_some_and(is_known) {
            return WriteOutcome::Replayed;
        }
        let key = subscription.id.to_string();
        let existing = self.subscriptions.get(&key).map(|entry| entry.revision);
        if existing != replaces
            || existing.is_some_and(|existing| existing >= subscription.revision)
        {
            return WriteOutcome::Conflict;
        }
        self.subscriptions.insert(key, subscription.clone());
        let request = request.map(|request| (request.key, request.expires_at));
        self.requests.extend(request);
        WriteOutcome::Written
    }

    fn to_back_up(&self) -> Vec<(String, u64)> {
        let all = self.subscriptions.iter();
        let stale = all.filter(|(key, entry)| self.backed_up.get(*key) != Some(&entry.revision));
        stale
            .map(|(key, entry)| (key.clone(), entry.revision))
            .collect()
    }

    /// Asserts that the store matches the model. Requests are looked up at `request_time`, which
    /// must not precede the latest request.
    async fn check(&self, store: &Store, policy: &Policy, now: u64, request_time: u64) {
        for number in 0..IDS {
            let expected = self.subscriptions.get(&id(number).to_string());
            let found = store.subscription(&id(number)).await.unwrap();
            assert_eq!(found.as_ref(), expected);
        }

        for (request, until) in &self.requests {
            let found = store.has_accepted(request, request_time).await.unwrap();
            assert_eq!(found, *until >= request_time);
        }

        let was_free = Policy {
            charges_since: NOW - 14 * DAY,
            ..policy.clone()
        };
        let had_free_tier = Policy {
            free_tier_ended_at: NOW - DAY,
            ..was_free.clone()
        };
        for policy in [policy, &was_free, &had_free_tier, &Policy::free(None)] {
            let totals = store.totals(policy, now).await.unwrap();
            let expected = [State::Active, State::Grace, State::Lapsed].map(|state| {
                let all = self.subscriptions.values();
                all.filter(|entry| entry.state(policy, now) == state)
                    .count() as u64
            });
            assert_eq!([totals.active, totals.grace, totals.lapsed], expected);
        }

        let mut found = Vec::new();
        let mut after = None;
        loop {
            let page = store
                .pending_backups(after.as_ref(), 3, BackupFilter::WithoutDeletions)
                .await;
            let page = page.unwrap();
            after = page.last().map(|pending| pending.key.clone());
            found.extend(
                page.into_iter()
                    .map(|backup| (backup.key.id, backup.revision)),
            );
            if after.is_none() {
                break;
            }
        }
        assert_eq!(found, self.to_back_up());
    }
}

const IDS: u32 = 24;

/// A random time within a second of a state boundary.
fn boundary_time(rng: &mut StdRng) -> u64 {
    let days = [0, 7, 14, 30, 44][rng.random_range(0..5_usize)];
    NOW - days * DAY + rng.random_range(0..3) - 1
}

fn random_subscription(rng: &mut StdRng, number: u32, revision: u64) -> Subscription {
    let invoice = ReferenceInvoice {
        issued_at: boundary_time(rng),
        json: json("{}"),
    };
    Subscription {
        paid_until: if rng.random_bool(0.4) {
            0
        } else {
            boundary_time(rng)
        },
        revision,
        carry: rng.random_bool(0.3).then(|| carry(number)),
        invoice: rng.random_bool(0.3).then_some(invoice),
        ..Subscription::new(id(number), boundary_time(rng))
    }
}

pub(crate) async fn random_subscription_writes_match_the_model(store: &Store) {
    let rng = &mut StdRng::seed_from_u64(1);
    let mut model = Model::default();
    let policy = Policy::paid();

    for round in 0..400 {
        let number = rng.random_range(0..IDS);
        let existing = model.subscriptions.get(&id(number).to_string());
        let existing = existing.map(|entry| entry.revision);
        let replaces = if rng.random_bool(0.9) {
            existing
        } else {
            [None, Some(0), Some(1)][rng.random_range(0..3_usize)]
        };
        let revision = existing.map_or(0, |entry| entry + rng.random_range(0..3));
        let subscription = random_subscription(rng, number, revision);
        let accepted = request(rng.random_range(0..300), NOW + round * 5);
        let accepted = rng.random_bool(0.8).then_some(&accepted);

        let written = write(store, &subscription, replaces, accepted);
        let expected = model.write(&subscription, replaces, accepted);
        assert_eq!(written.await.unwrap(), expected);

        if rng.random_bool(0.5) {
            let backed_up = rng.random_range(0..=revision);
            let marked = store
                .mark_backed_up(
                    &store::RecordKey::subscription(&subscription.id),
                    backed_up,
                    BackupKind::Revision,
                )
                .await;
            marked.unwrap();
            let id = subscription.id.to_string();
            if model
                .subscriptions
                .get(&id)
                .is_some_and(|entry| entry.revision == backed_up)
            {
                model.backed_up.insert(id, backed_up);
            }
        }

        if round % 20 == 0 {
            let now = NOW + rng.random_range(0..3) - 1;
            model.check(store, &policy, now, NOW + round * 5).await;
        }
    }
}

pub(crate) async fn the_start_of_charging_is_recorded_when_a_free_host_turns_paid(store: &Store) {
    let record = async |is_free, now| store.record_billing_mode(is_free, now).await.unwrap();
    assert_eq!(record(false, NOW).await, 0);
    assert_eq!(record(true, NOW + 1).await, 0);
    assert_eq!(record(true, NOW + 2).await, 0);
    assert_eq!(record(false, NOW + 3).await, NOW + 3);
    assert_eq!(record(false, NOW + 4).await, NOW + 3);
    assert_eq!(record(true, NOW + 5).await, 0);
    assert_eq!(record(false, NOW + 6).await, NOW + 6);
    for (is_enabled, now, ended_at) in [(false, 1, 0), (true, 2, 0), (false, 3, 3), (false, 4, 3)] {
        assert_eq!(
            store.record_free_tier(is_enabled, now).await.unwrap(),
            ended_at
        );
    }
    assert_eq!(record(false, NOW + 7).await, NOW + 6);
}
