//! Schedules the scan of the chain, and keeps the gauges of wallet payments current.

use std::sync::Arc;
use std::time::Duration;

use jobs::{Error, Job, Runner};

use crate::hosting::service::SubscriptionService;
use crate::hosting::wallet::{ALERT_AMOUNT, ChainScan, ScanProgress};

const SCAN_INTERVAL: Duration = Duration::from_secs(10);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(60);

/// Sets the gauges during a leader's term. Clears them when it is dropped, so that a former leader
/// raises no alert.
struct Gauges(Arc<SubscriptionService>);

pub(super) fn spawn(runner: &Runner, service: &Arc<SubscriptionService>) {
    if service.chain().is_none() {
        return;
    }
    let interval = SCAN_INTERVAL.min(service.review_interval);
    let job = |name| Job::new(name).backoff(interval, MAX_RETRY_DELAY);
    runner.spawn_periodic(
        job("wallet_scan"),
        interval,
        Arc::clone(service),
        |service| async move {
            if let Some(scan) = ChainScan::new(&service) {
                scan.run().await?;
            }
            Ok(())
        },
    );
    // This is a separate job, because a scan of a backlog can take long.
    let gauges = Arc::new(Gauges(Arc::clone(service)));
    runner.spawn_periodic(
        job("wallet_metrics"),
        interval,
        gauges,
        |gauges| async move { gauges.update().await },
    );
}

impl Gauges {
    async fn update(&self) -> Result<(), Error> {
        let service = &self.0;
        if let Some((metrics, chain)) = service.metrics.as_ref().zip(service.chain()) {
            let unmatched = service
                .store
                .count_unmatched_transfers(ALERT_AMOUNT)
                .await?;
            let read_until = ScanProgress::new(service)
                .read_until(chain.receiver())
                .await?;
            let lag_seconds = read_until.map_or(0, |time| (service.clock)().saturating_sub(time));
            metrics.set_wallet_state(unmatched, lag_seconds);
        }
        Ok(())
    }
}

impl Drop for Gauges {
    fn drop(&mut self) {
        if let Some(metrics) = &self.0.metrics {
            metrics.set_wallet_state(0, 0);
        }
    }
}
