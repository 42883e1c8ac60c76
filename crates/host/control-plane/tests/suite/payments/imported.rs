//! Payments into a balance that was imported from the reference host.

use std::collections::BTreeSet;

use billing::ledger::{Event, Posting};
use billing::migration::{ReferenceFund, spent_payment};
use control_plane::billing::{Period, UncertainPayment};
use minca_hosting::billing::Money;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use serde_json::json;
use testkit::stripe_server::Payment;

use super::{DAY, Host, account, advance, new_folder, now, secret};

const OPENING_CENTS: i64 = 100_000;

impl Host {
    async fn before_migration() -> Host {
        let host = Host::start().await;
        host.stripe.set_clock(now);
        host
    }

    /// Writes what a migration writes, and restores from it.
    async fn migrate(&mut self, written_at: u64, counted: &[&Payment]) {
        let id = account();
        let fund = json!({ "balance": OPENING_CENTS * 10_000, "at": written_at, "bytes": 0 });
        let fund = ReferenceFund::parse(fund.to_string().as_bytes()).unwrap();
        let spent = counted
            .iter()
            .map(|payment| spent_payment(&key_of(payment), now()));
        let entries = fund.entries(&id, &self.policy, now());
        for entry in entries.into_iter().chain(spent) {
            let written = self.bucket.put_ledger_entry(&id, &entry, &secret()).await;
            written.unwrap();
        }
        self.recover(new_folder()).await;
    }

    fn open_checkout(&self, cents: i64, is_monthly: bool) -> String {
        let metadata = ("minca_fund", &*account().to_string());
        self.stripe.create_session(cents, is_monthly, metadata)
    }

    async fn uncertain_payments(&self) -> Vec<UncertainPayment> {
        let reconciled = self.service().payments().reconcile(Period::All).await;
        reconciled.unwrap().0.uncertain_payments
    }

    async fn cents_since_import(&self) -> i64 {
        let ledger = self.store.ledger_state(&account()).await.unwrap();
        ledger.balance().amount(now()).cents() - OPENING_CENTS
    }
}

fn key_of(payment: &Payment) -> String {
    format!("card:{}", payment.id)
}

#[tokio::test]
async fn only_later_unlisted_payments_and_all_refunds_count_in_any_order() {
    for seed in 0..6 {
        let mut random = StdRng::seed_from_u64(seed);
        let mut host = Host::before_migration().await;

        // Every page is opened before the balance's last write. Some are paid after it.
        let pages: Vec<_> = (0..8)
            .map(|number| host.open_checkout(500 << number, random.random_bool(0.3)))
            .collect();
        let mut payments = Vec::new();
        let mut events = Vec::new();
        let mut expected_cents = 0;
        let mut expected_list = BTreeSet::new();
        let written_at = now() + 4 * 60;
        for page in &pages {
            advance(60);
            let payment = host.stripe.complete(page);
            let is_listed = random.random_bool(0.3);
            if !is_listed && now() > written_at {
                expected_cents += payment.cents;
            } else if !is_listed {
                expected_list.insert(key_of(&payment));
            }
            if random.random_bool(0.4) {
                events.push(host.stripe.refund(&payment, 7));
                expected_cents -= 7;
            }
            events.extend(payment.events.clone());
            payments.push((payment, is_listed));
        }

        advance(DAY);
        let counted = payments.iter().filter(|(_, is_listed)| *is_listed);
        let counted: Vec<_> = counted.map(|(payment, _)| payment).collect();
        host.migrate(written_at, &counted).await;

        // The second round follows a loss of the database.
        for _ in 0..2 {
            events.shuffle(&mut random);
            let (early, late) = events.split_at(random.random_range(0..=events.len()));
            host.deliver_all(early).await;
            let listed = host.uncertain_payments().await;
            assert_eq!(host.cents_since_import().await, expected_cents, "{seed}");
            host.deliver_all(late).await;
            assert_eq!(host.cents_since_import().await, expected_cents, "{seed}");

            let mut listed: Vec<_> = listed.into_iter().map(|each| each.payment).collect();
            listed.sort();
            assert!(listed.iter().eq(&expected_list), "{seed}: {listed:?}");
            host.recover(new_folder()).await;
        }
    }
}

#[tokio::test]
async fn a_debit_that_settles_after_the_last_write_is_credited() {
    let mut host = Host::before_migration().await;
    let [single, monthly] = [(500, false), (700, true)]
        .map(|(cents, is_monthly)| host.open_checkout(cents, is_monthly))
        .map(|page| host.stripe.start_debit(&page));
    advance(3 * DAY);
    host.migrate(now() - DAY, &[]).await;

    host.deliver_all(&host.stripe.settle(&single).events).await;
    host.stripe.settle(&monthly);
    assert_eq!(host.uncertain_payments().await, []);
    assert_eq!(host.cents_since_import().await, 1_200);
}

#[tokio::test]
async fn a_payment_that_the_operator_has_credited_is_neither_listed_nor_credited_again() {
    let mut host = Host::before_migration().await;
    let debit = host.stripe.start_debit(&host.open_checkout(500, false));
    advance(3 * DAY);
    host.migrate(now() - DAY, &[]).await;

    // Without its webhook, a debit has only the date on which it started.
    let settled = host.stripe.settle(&debit);
    let [listed] = host.uncertain_payments().await.try_into().unwrap();
    let credit = Posting {
        key: format!("credit:{}", listed.credit_key),
        event: Event::Credit(Money::parse_typed(&listed.amount).unwrap()),
    };
    let service = host.service();
    let posted = service.ledgers().post(&account(), &[credit], None).await;
    posted.unwrap();

    host.deliver_all(&settled.events).await;
    assert_eq!(host.uncertain_payments().await, []);
    assert_eq!(host.cents_since_import().await, 500);
}
