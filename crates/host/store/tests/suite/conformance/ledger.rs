//! Ledgers, their balances and their interaction with the sweep.

use billing::ledger::{Entry, Event, LedgerState, Posting, Terms};
use billing::policy::Policy;
use futures::future::join_all;
use minca_hosting::billing::Money;
use minca_hosting::policy::FreeTier;
use minca_hosting::subscription::SubscriptionId;
use store::{
    BackupFilter, BackupKind, BackupState, DeletionPermit, Milestone, RecordKey, Store, StoreResult,
};

use super::subscriptions::{at_revision, id, write};

const DAY: u64 = 24 * 60 * 60;
const NOW: u64 = 1_790_000_000;

/// One cent a day, with ten days of grace.
pub(crate) const TERMS: Terms = Terms {
    bytes: 1,
    monthly_rate: Money::from_cents(30),
    grace_seconds: 10 * DAY,
    is_paused: false,
};

fn payment(key: &str, cents: i64) -> Posting {
    Posting {
        key: key.to_owned(),
        event: Event::Payment(Money::from_cents(cents)),
    }
}

/// Posts a payment to subscription number `number`.
pub(crate) async fn pay(
    store: &Store,
    number: u32,
    key: &str,
    cents: i64,
    now: u64,
) -> StoreResult<Vec<Entry>> {
    let postings = [payment(key, cents)];
    store
        .append_to_ledger(&id(number), TERMS, &postings, now)
        .await
}

/// The balance in cents. Also checks that the stored state is the fold of the stored entries.
pub(crate) async fn balance(store: &Store, number: u32, now: u64) -> i64 {
    let subscription = store.subscription(&id(number)).await.unwrap().unwrap();
    let entries = store.ledger_entries(&id(number)).await.unwrap();
    assert_eq!(subscription.ledger, LedgerState::fold(entries));
    subscription.ledger.balance().amount(now).cents()
}

async fn revision(store: &Store, number: u32) -> u64 {
    let subscription = store.subscription(&id(number)).await.unwrap();
    subscription.unwrap().revision
}

pub(crate) async fn a_posting_is_appended_once_and_creates_its_subscription(store: &Store) {
    let append = async |postings: &[Posting], now| {
        let entries = store.append_to_ledger(&id(1), TERMS, postings, now).await;
        entries
            .unwrap()
            .iter()
            .map(|entry| entry.event.kind())
            .collect::<Vec<_>>()
    };
    assert_eq!(append(&[], NOW).await, ["usage"]);
    assert_eq!(store.subscription(&id(1)).await.unwrap(), None);
    let first = payment("a", 100);
    let second = payment("b", 20);
    let repeated = [first.clone(), first.clone()];
    assert_eq!(append(&repeated, NOW).await, ["payment"]);
    let created = revision(store, 1).await;
    assert_eq!(append(&[payment("a", 999)], NOW + DAY).await, [""; 0]);
    assert_eq!(revision(store, 1).await, created);
    assert_eq!(append(&[first, second], NOW + DAY).await, ["payment"]);
    assert_eq!(revision(store, 1).await, created + 1);
    assert_eq!(balance(store, 1, NOW + 5 * DAY).await, 115);
    // Keys are unique only within a ledger.
    pay(store, 2, "a", 7, NOW).await.unwrap();
    assert_eq!(balance(store, 2, NOW).await, 7);
}

pub(crate) async fn concurrent_duplicates_are_credited_once(store: &Store) {
    let keys = ["a", "b", "c"].iter().cycle().take(18);
    let appended = join_all(keys.map(|key| pay(store, 1, key, 100, NOW))).await;
    let entries = appended.into_iter().flat_map(Result::unwrap);
    assert_eq!(entries.count(), 4, "the terms and three payments");
    assert_eq!(balance(store, 1, NOW).await, 300);
}

pub(crate) async fn a_payment_survives_a_concurrent_sweep(store: &Store) {
    for number in 1..=20 {
        let unpaid = at_revision(number, NOW + 5);
        write(store, &unpaid, None, None).await.unwrap();
        let sweep =
            store.delete_subscription(DeletionPermit::FOR_TESTS, &unpaid.id, unpaid.revision, 0);
        let payment = pay(store, number, "a", 100, NOW);
        match number {
            1 => assert!(payment.await.is_ok() && !sweep.await.unwrap()),
            2 => assert!(sweep.await.unwrap() && payment.await.is_ok()),
            _ if number % 2 == 0 => drop(tokio::try_join!(sweep, payment).unwrap()),
            _ => drop(tokio::try_join!(payment, sweep).unwrap()),
        }
        assert_eq!(balance(store, number, NOW).await, 100);
        // Otherwise the sweep's tombstone would supersede the new backup.
        assert!(revision(store, number).await > unpaid.revision);
    }
    assert_eq!(super::subscriptions::pending_deletions(store).await, []);
}

pub(crate) async fn a_debt_and_its_payments_outlive_the_subscription(store: &Store) {
    pay(store, 1, "a", 20, NOW).await.unwrap();
    let later = NOW + 100 * DAY;
    let revision = revision(store, 1).await;
    let deleted = store
        .delete_subscription(DeletionPermit::FOR_TESTS, &id(1), revision, 0)
        .await;
    assert!(deleted.unwrap());
    assert_eq!(pay(store, 1, "a", 20, later).await.unwrap(), []);
    assert_eq!(store.subscription(&id(1)).await.unwrap(), None);
    pay(store, 1, "b", 50, later).await.unwrap();
    assert_eq!(balance(store, 1, later).await, 40);
}

pub(crate) async fn merging_inserts_missing_entries_at_their_own_times(store: &Store) {
    let mut backup = pay(store, 1, "a", 100, NOW).await.unwrap();
    backup.extend(pay(store, 1, "b", 50, NOW + DAY).await.unwrap());
    pay(store, 2, "b", 50, NOW + 5 * DAY).await.unwrap();
    // The backup's entry `b` replaces the row that has the same key.
    for inserted in [3, 0] {
        let merged = store
            .merge_into_ledger(&id(2), &backup, BackupState::BackedUp)
            .await;
        assert_eq!(merged.unwrap(), inserted);
        assert_eq!(balance(store, 2, NOW + 10 * DAY).await, 140);
    }
    let totals = store.totals(&Policy::paid(), NOW + 149 * DAY).await;
    assert_eq!(totals.unwrap().active, 2);
    assert_eq!(
        pending_entries(store, &id(2)).await.len(),
        2,
        "only its own terms and payment"
    );
}

async fn pending_entries(store: &Store, id: &SubscriptionId) -> Vec<RecordKey> {
    let pending = store
        .pending_backups(None, 99, BackupFilter::WithoutDeletions)
        .await
        .unwrap();
    let keys = pending.into_iter().map(|pending| pending.key);
    keys.filter(|key| key.id.starts_with(&format!("{id}/")))
        .collect()
}

pub(crate) async fn entries_are_pending_until_they_are_backed_up(store: &Store) {
    for number in 0..3 {
        pay(store, number, "a", 100, NOW).await.unwrap();
    }
    let backlog = async || store.backlog(NOW).await.unwrap().ledger_entries;
    assert!(
        pending_entries(store, &id(0))
            .await
            .contains(&RecordKey::ledger_entry(&id(0), "a"))
    );
    for remaining in [2, 1] {
        let pending = pending_entries(store, &id(0)).await;
        assert_eq!(
            (pending.len() as u64, backlog().await),
            (remaining, remaining + 4)
        );
        store
            .mark_backed_up(&pending[0], 0, BackupKind::Revision)
            .await
            .unwrap();
    }
    assert_eq!(pending_entries(store, &id(0)).await, []);
    assert_eq!(pending_entries(store, &id(1)).await.len(), 2);
}

pub(crate) async fn totals_follow_balances(store: &Store) {
    // An account whose grace ends on day 30, and a space whose grace ends on day 50.
    pay(store, 0, "a", 20, NOW).await.unwrap();
    pay(store, 1, "a", 40, NOW).await.unwrap();
    let totals = async |policy: &Policy, now| {
        let totals = store.totals(policy, now).await.unwrap();
        [totals.active, totals.grace, totals.lapsed]
    };
    let policy = Policy::paid();
    for (now, expected) in [
        (NOW + 20 * DAY - 1, [2, 0, 0]),
        (NOW + 20 * DAY, [1, 1, 0]),
        (NOW + 30 * DAY - 1, [1, 1, 0]),
        (NOW + 30 * DAY, [1, 0, 1]),
        (NOW + 40 * DAY, [0, 1, 1]),
        (NOW + 50 * DAY, [0, 0, 2]),
    ] {
        assert_eq!(totals(&policy, now).await, expected);
    }
    let free_tier = Some(FreeTier {
        account_bytes: 1,
        space_writers: 1,
        space_bytes: 1,
        window_days: 1,
        grace_days: 1,
        keep_days: 1,
        idle_days: None,
    });
    let policy = Policy {
        free_tier,
        ..policy
    };
    assert_eq!(totals(&policy, NOW + 50 * DAY).await, [1, 0, 1]);
}

pub(crate) async fn the_billing_heartbeat_is_replaced(store: &Store) {
    assert_eq!(store.milestone(Milestone::Heartbeat).await.unwrap(), None);
    for at in [NOW, NOW + DAY, NOW] {
        store.set_milestone(Milestone::Heartbeat, at).await.unwrap();
        assert_eq!(
            store.milestone(Milestone::Heartbeat).await.unwrap(),
            Some(at)
        );
    }
}
