//! What honest users see at a payer's limits: slower service, and no false confirmation.

mod device;
mod random;
mod storage;
mod traffic;
mod upload_memory;

use std::time::Duration;

use billing::allowances::RecentUsage;
use billing::policy::Policy;
use billing::subscription::Subscription;
use minca_hosting::allowances::{Scope, Traffic};
use minca_hosting::billing::Money;
use minca_hosting::limits_report::LimitWarning;
use minca_hosting::policy::{FreeTier, Pricing};
use minca_hosting::subscription::SubscriptionId;
use minca_record::constitution::Constitution;
use minca_record::derive::SpaceKey;
use minca_record::json::Object;
use store::{SubscriptionChange, WriteOutcome};
use testkit::accounts;
use worker::WorkerConfig;

use super::fixture::{Account, Fixture, config};

/// The free quota. The ceiling is four times as much.
const QUOTA: u64 = 1_000_000;

/// More than any allowance of the free plan.
const USED_UP: u64 = 1 << 30;

fn policy() -> Policy {
    Policy {
        quota: None,
        pricing: Some(Pricing {
            per_gb: Money::from_cents(150),
            min_payment: Money::from_cents(500),
        }),
        free_tier: Some(FreeTier {
            account_bytes: QUOTA,
            space_writers: 100,
            space_bytes: 1 << 30,
            window_days: 30,
            grace_days: 30,
            keep_days: 30,
            idle_days: None,
        }),
        ..Policy::paid()
    }
}

async fn start() -> Fixture {
    start_in(tempfile::tempdir().unwrap()).await
}

async fn start_in(folder: tempfile::TempDir) -> Fixture {
    let objects = crate::support::objects(&folder).await;
    let config = WorkerConfig {
        lease: Duration::from_secs(86_400),
        ..config()
    };
    Fixture::launch(folder, config, Some(policy()), objects).await
}

/// Lets the worker's timers run ahead. The database's clock is not affected.
async fn skip(seconds: u64) {
    tokio::time::pause();
    tokio::time::advance(Duration::from_secs(seconds)).await;
    tokio::time::resume();
}

fn id(account: &Account) -> SubscriptionId {
    SubscriptionId::Account(account.did())
}

impl Fixture {
    /// Hosts a new private space that has no other member than the account.
    async fn personal_space(
        &mut self,
        account: &mut Account,
        number: u8,
    ) -> (Constitution, Object) {
        let key = SpaceKey::new([number; 32]);
        let space = accounts::private_space(&[account.did()], &key);
        self.attach(account).await;
        let pass = account.pass(&space, Some(&key));
        self.write(1_000 + u64::from(number), account, &pass).await;
        (space, pass)
    }

    /// Changes a subscription without notifying the worker.
    async fn change(&self, account: &Account, change: impl FnOnce(&mut Subscription)) {
        let mut subscription = self
            .store
            .subscription(&id(account))
            .await
            .unwrap()
            .unwrap();
        let revision = subscription.revision;
        change(&mut subscription);
        subscription.revision += 1;
        let change = SubscriptionChange::new(&subscription, Some(revision));
        let written = self.store.write_subscription(&change).await;
        assert_eq!(written.unwrap(), WriteOutcome::Written);
    }

    /// Makes the paid plan end this many days from now.
    async fn pay_for(&self, account: &Account, days: i64) {
        let until = clock::unix_seconds().saturating_add_signed(days * 86_400);
        self.change(account, |subscription| subscription.paid_until = until)
            .await;
    }

    /// Uses up allowances, gives the minimum rate a backlog, and restarts so that the worker knows.
    async fn use_up(
        self,
        account: &Account,
        traffic: Traffic,
        scopes: &[Scope],
        backlog_minutes: u64,
    ) -> Fixture {
        let mut usage = RecentUsage {
            backlog_ms: backlog_minutes * 60_000,
            ..RecentUsage::default()
        };
        for scope in scopes {
            usage.charge(traffic, *scope, USED_UP);
        }
        self.store.add_usage(&[(id(account), usage)]).await.unwrap();
        start_in(self.stop().await).await
    }

    async fn warnings(&self, account: &Account) -> Vec<LimitWarning> {
        let subscription = self
            .store
            .subscription(&id(account))
            .await
            .unwrap()
            .unwrap();
        let policy = policy();
        let now = clock::unix_seconds();
        let report = store::limits_report(&self.store, &policy, &subscription, 0, now);
        report
            .await
            .unwrap()
            .map(|report| report.warnings())
            .unwrap_or_default()
    }
}
