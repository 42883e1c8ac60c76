//! Schedules the scan of the chain, and keeps the gauges of wallet payments current.

use std::sync::Arc;
use std::time::Duration;

use jobs::{Error, Job, Runner};
use store::ChainRead;

use crate::billing::SubscriptionService;
use crate::billing::wallet::{ALERT_AMOUNT, ChainScan, ScanStatus};
use crate::metrics::SKIPPED_BLOCKS;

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
    // The chain is read twice (see `billing::wallet`). With two jobs, the first read never waits.
    for (name, read) in [
        ("wallet_scan", ChainRead::First),
        ("wallet_second_read", ChainRead::Second),
    ] {
        runner.spawn_periodic(
            job(name),
            interval,
            Arc::clone(service),
            move |service| async move {
                if let Some(scan) = ChainScan::new(&service) {
                    scan.run(read).await?;
                }
                Ok(())
            },
        );
    }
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
            let mut lag_seconds = 0;
            let mut causes = Vec::new();
            let status = ScanStatus::load(&service.store, chain.receiver()).await?;
            if let Some(status) = &status {
                let read_until = status.read_until.unwrap_or(status.checkpoint_time);
                lag_seconds = (service.clock)().saturating_sub(read_until);
                causes.extend(status.failures.iter().map(|(_, failure)| &*failure.cause));
                causes.extend(status.skipped.map(|_| SKIPPED_BLOCKS));
            }
            metrics.set_wallet_state(unmatched, lag_seconds, &causes);
        }
        Ok(())
    }
}

impl Drop for Gauges {
    fn drop(&mut self) {
        if let Some(metrics) = &self.0.metrics {
            metrics.set_wallet_state(0, 0, &[]);
        }
    }
}
