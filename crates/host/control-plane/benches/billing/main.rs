//! Times billing rounds, the leader's jobs and console pages on Postgres, with many subscriptions
//! of which few have changed.
//!
//! `cargo bench -p control-plane --bench billing [SUBSCRIPTIONS]` defaults to 1,000,000. The
//! database shares this machine.

#![allow(clippy::print_stdout, clippy::unwrap_used, clippy::expect_used)]

mod console;
mod leader;
mod seed;

use std::sync::Arc;
use std::time::{Duration, Instant, UNIX_EPOCH};

use backup::HostBucket;
use billing::document::BucketSecret;
use billing::policy::Policy;
use bucket::FolderStore;
use control_plane::billing::SubscriptionService;
use minca_hosting::billing::Money;
use minca_hosting::policy::{FreeTier, Pricing};
use sqlx::{Connection, PgConnection};
use store::Store;
use store::postgres::{PostgresOptions, migrate};
use testkit::postgres_server::Server;

/// The subscriptions whose space grows before the second round.
const CHANGED: u64 = 1_000;

const ROUND_TARGET: Duration = Duration::from_secs(10);

fn now() -> u64 {
    UNIX_EPOCH.elapsed().unwrap().as_secs()
}

fn policy() -> Policy {
    Policy {
        quota: None,
        pricing: Some(Pricing {
            per_gb: Money::from_cents(10),
            min_payment: Money::from_cents(500),
        }),
        free_tier: Some(FreeTier {
            account_bytes: 250_000_000,
            space_writers: 10,
            space_bytes: 500_000_000,
            window_days: 30,
            grace_days: 30,
            keep_days: 30,
            idle_days: Some(180),
        }),
        ..Policy::paid()
    }
}

/// Runs `work` and prints its duration against `target`.
async fn time(label: &str, target: Duration, work: impl Future<Output = ()>) {
    let started_at = Instant::now();
    work.await;
    let elapsed = started_at.elapsed();
    let ratio = elapsed.div_duration_f64(target);
    let verdict = if ratio <= 1.0 { "met" } else { "MISSED" };
    println!("{label}: {elapsed:.1?}, {ratio:.2} of the target ({target:?}): {verdict}");
}

#[tokio::main]
async fn main() {
    let argument = std::env::args().skip(1).find(|text| text != "--bench");
    let count: u64 = argument.map_or(1_000_000, |text| text.parse().unwrap());
    assert!(
        count >= CHANGED,
        "expected at least {CHANGED} subscriptions"
    );
    let server = Server::with_default_wal();
    let folder = tempfile::tempdir().unwrap();
    let options = PostgresOptions::new(&server.url(), 16, Duration::from_secs(60)).unwrap();
    migrate(&options, Some(1)).await.unwrap();
    let store = Arc::new(Store::open_postgres(&options).await.unwrap());
    let objects = FolderStore::open(folder.path().join("bucket"), "host").await;
    let service = SubscriptionService::new(
        Arc::clone(&store),
        HostBucket::new(Arc::new(objects.unwrap()), "").unwrap(),
        BucketSecret::from_host_seed(&[1; 32]),
        policy(),
        now,
    );
    let round = async || assert!(service.billing_round().await.unwrap());
    // Records the policy, which would otherwise be new to every subscription.
    round().await;
    let mut sql = PgConnection::connect(&server.url()).await.unwrap();
    seed::seed(&mut sql, &policy(), count, now()).await;

    let label = |changed| format!("billing round, {count} subscriptions, {changed} changed");
    time(&label(0), ROUND_TARGET, round()).await;
    // Spread over the whole table. The offset includes free accounts as well as paying ones.
    let grow = "UPDATE spaces SET bytes = bytes * 2
        WHERE space IN (SELECT 2 * (n * $1 - n % least($1, 10)) FROM generate_series(1, $2) AS n)";
    let grow = sqlx::query(grow).bind((count / CHANGED).cast_signed());
    let grown = grow.bind(CHANGED.cast_signed()).execute(&mut sql).await;
    assert_eq!(grown.unwrap().rows_affected(), CHANGED);
    time(&label(CHANGED), ROUND_TARGET, round()).await;
    let last_changed = seed::subscription_id(count / CHANGED * CHANGED);
    assert_eq!(store.usage_history(&last_changed).await.unwrap().len(), 2);
    console::time_pages(Arc::clone(&store), service.clone()).await;
    leader::time_jobs(&store, &service, &mut sql, count).await;
}
