//! Times the jobs that only the leader runs, and extrapolates each to 10,000,000 subscriptions.
//!
//! Every job reads its rows by index order or in one scan, so the extrapolation is linear.

use std::time::{Duration, Instant};

use control_plane::billing::SubscriptionService;
use control_plane::jobs::Sweep;
use sqlx::PgConnection;
use store::{Milestone, Store};

use super::{now, policy};

const EXTRAPOLATED: f64 = 10_000_000.0;
const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(60 * 60);
const WEEK: Duration = Duration::from_secs(7 * 24 * 60 * 60);

/// At the sizing guide's peak, a space changes size this often a minute, per account.
const RESIZES_PER_MINUTE: f64 = 3.0 * 3.0 / (24.0 * 60.0);

/// The scrub is timed on this many of its pages of 100 subscriptions.
const SCRUB_PAGES: usize = 10;

/// Runs `work`, which covers `count` subscriptions. Prints how long it would take for 10,000,000,
/// relative to the time `allowed`.
async fn extrapolate(label: &str, count: u64, allowed: Duration, work: impl Future<Output = ()>) {
    let started_at = Instant::now();
    work.await;
    let elapsed = started_at.elapsed();
    let scaled = elapsed.mul_f64(EXTRAPOLATED / count as f64);
    let ratio = scaled.div_duration_f64(allowed);
    println!(
        "{label}: {elapsed:.1?}; {scaled:.0?} for 10,000,000, which is {ratio:.2} of {allowed:?}"
    );
}

/// Leaves a review of every subscription queued.
pub(crate) async fn time_jobs(
    store: &Store,
    service: &SubscriptionService,
    sql: &mut PgConnection,
    count: u64,
) {
    let totals = async { assert!(store.totals(&policy(), now()).await.unwrap().spaces > count) };
    // Nothing waits for the totals, and their job adapts its interval.
    extrapolate("totals", count, HOUR, totals).await;
    let shared = async { service.review_shared_spaces().await.unwrap() };
    extrapolate("shared-space limit", count, 5 * MINUTE, shared).await;
    let sweep = async { assert!(Sweep::new(service).run().await.unwrap().ran) };
    extrapolate("sweep with nothing due", count, HOUR, sweep).await;

    let resizes = (count as f64 * RESIZES_PER_MINUTE).ceil() as i64;
    let grow = "UPDATE spaces SET bytes = bytes + 1
        WHERE space IN (SELECT 2 * n * ($1 / $2) FROM generate_series(1, $2) AS n)";
    let grow = sqlx::query(grow).bind(count.cast_signed()).bind(resizes);
    grow.execute(&mut *sql).await.unwrap();
    let request = async {
        let mut cursor = Some(0);
        while let Some(page) = cursor {
            cursor = store.request_reviews_for_resized(page).await.unwrap();
        }
    };
    extrapolate("queueing a peak minute's reviews", count, MINUTE, request).await;
    let review = async { while !service.billing_round().await.unwrap() {} };
    extrapolate(
        "running them, which all workers share",
        count,
        MINUTE,
        review,
    )
    .await;

    // The bucket is empty, so the scrub also writes every backup.
    store.request_scrub().await.unwrap();
    // The pass starts in the next second.
    testkit::eventually!(service.scrub_page().await.unwrap());
    let scrub = async {
        for _ in 0..SCRUB_PAGES {
            service.scrub_page().await.unwrap();
        }
    };
    extrapolate("record scrub", SCRUB_PAGES as u64 * 200, WEEK, scrub).await;

    let outage_start = now() - 2 * HOUR.as_secs();
    store
        .set_milestone(Milestone::Heartbeat, outage_start)
        .await
        .unwrap();
    let outage = async { service.heartbeat().await.unwrap() };
    extrapolate("crediting an outage", count, HOUR, outage).await;

    let request = async {
        let mut last = None;
        while let Some(id) = store
            .request_all_reviews("", None, last.as_ref(), 500)
            .await
            .unwrap()
        {
            last = Some(id);
        }
    };
    extrapolate(
        "queueing all reviews for a new policy",
        count,
        HOUR,
        request,
    )
    .await;
}
