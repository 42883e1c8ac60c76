//! A front-end's periodic check that the public address leads to this host.
//!
//! The result goes only to gauges and the log. It must never affect readiness: a load balancer
//! would remove the unready front-ends, and the check could then never pass again.

use std::time::Duration;

use minca_record::did::Did;
use prometheus::IntGaugeVec;
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;

use crate::status::{StatusMonitor, UrlError, check_url};

const CHECK_INTERVAL: Duration = Duration::from_secs(30);
const READINESS_POLL_INTERVAL: Duration = Duration::from_secs(1);

instrumentation::metrics! {
    /// The result of the latest check. Its label keeps an old address's successes from counting for
    /// a new one.
    pub(super) struct AddressGauges in registry {
        /// 1 if the plain request of this front-end's latest check of `hosting.url` found this
        /// host, and 0 otherwise. Present whenever minca_host_public_address_healthy is.
        reachable: IntGaugeVec = "minca_host_public_address_reachable" { address },
        /// 1 if this host answered both the plain request and the WebSocket upgrade of this
        /// front-end's latest check of `hosting.url`, and 0 otherwise. A ready front-end checks
        /// every 30 s. Absent before the first check, and without hosting or that setting.
        healthy: IntGaugeVec = "minca_host_public_address_healthy" { address },
    }
}

impl AddressGauges {
    /// Checks that `url` leads to the host `did`, until the returned handle is dropped.
    pub(super) fn spawn_checks(
        self,
        url: &str,
        did: Did,
        status: StatusMonitor,
    ) -> AbortOnDropHandle<()> {
        let url = url.to_owned();
        AbortOnDropHandle::new(tokio::spawn(async move {
            let is_ready = || status.readiness().is_ok();
            let check = || check_url(&url, &did);
            self.run(&url, is_ready, check).await;
        }))
    }

    async fn run<F: Future<Output = Result<(), UrlError>>>(
        self,
        url: &str,
        is_ready: impl Fn() -> bool,
        check: impl Fn() -> F,
    ) {
        // `None` until the host has been reached, because some networks always forbid the request.
        let mut was_healthy = None;
        loop {
            // A load balancer forwards nothing while no front-end is ready.
            while !is_ready() {
                sleep(READINESS_POLL_INTERVAL).await;
            }
            let result = check().await;
            if !is_ready() {
                continue;
            }

            let is_healthy = result.is_ok();
            let is_reachable = result.as_ref().err().is_none_or(UrlError::is_proxy_fault);
            let set = |gauges: &IntGaugeVec, value: bool| {
                gauges.with_label_values(&[url]).set(value.into());
            };
            set(&self.reachable, is_reachable);
            set(&self.healthy, is_healthy);

            if is_reachable || was_healthy.is_some() {
                match (was_healthy.replace(is_healthy), is_healthy) {
                    (None | Some(true), false) => tracing::warn!(
                        "the public address does not work; `holdfast doctor` gives the cause"
                    ),
                    (Some(false), true) => tracing::info!("the public address works again"),
                    _ => {}
                }
            }
            sleep(CHECK_INTERVAL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use prometheus::core::Collector;

    use super::*;

    const URL: &str = "https://host.example";

    #[tokio::test(start_paused = true)]
    async fn only_a_ready_process_checks_and_reports() {
        let gauge = AddressGauges::register(&instrumentation::Registry::new()).unwrap();
        let gauges = gauge.healthy.clone();
        let is_ready = Cell::new(false);
        let passes = Cell::new(true);
        let checks = Cell::new(0);
        let check = || async {
            checks.set(checks.get() + 1);
            sleep(Duration::from_secs(3)).await;
            passes.get().then_some(()).ok_or(UrlError::Unreachable {
                url: URL.to_owned(),
                cause: String::new(),
            })
        };
        let after = async |seconds| {
            sleep(Duration::from_secs(seconds)).await;
            let has_series = !gauges.collect()[0].get_metric().is_empty();
            let value = has_series.then(|| gauges.with_label_values(&[URL]).get());
            (checks.get(), value)
        };

        let steps = async {
            assert_eq!(after(100).await, (0, None));
            is_ready.set(true);
            assert_eq!(after(2).await, (1, None));
            // The process became unready during the check, so the result says nothing.
            is_ready.set(false);
            assert_eq!(after(100).await, (1, None));
            is_ready.set(true);
            assert_eq!(after(5).await, (2, Some(1)));
            passes.set(false);
            assert_eq!(after(33).await, (3, Some(0)));
            passes.set(true);
            assert_eq!(after(330).await, (13, Some(1)));
        };
        tokio::select! {
            () = gauge.run(URL, || is_ready.get(), check) => unreachable!(),
            () = steps => {}
        }
    }
}
