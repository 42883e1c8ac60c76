//! Reports the host's state to systemd (`sd_notify(3)`). Does nothing without `NOTIFY_SOCKET`.
//!
//! A fault after the start changes only the status text. There is no watchdog, because a restart
//! cures no fault of the database, the disk or the certificate, and would interrupt the reads that
//! still work.

use std::time::Duration;

use sd_notify::NotifyState;
use server::status::StatusMonitor;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

/// How often the local faults are read, and the start timeout is extended.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How often the checks that send requests are repeated, unless the local faults change.
const HEALTHY_CHECK_INTERVAL: Duration = Duration::from_secs(30);
const UNHEALTHY_CHECK_INTERVAL: Duration = Duration::from_secs(5);
const START_EXTENSION_MICROSECONDS: u32 = 60_000_000;

/// The task that keeps systemd's status text current. It stops when this is dropped.
pub(super) struct Notifier {
    monitor: StatusMonitor,
    task: Option<JoinHandle<()>>,
}

impl Notifier {
    /// Begins to report the start-up.
    pub(super) fn start(monitor: StatusMonitor) -> Notifier {
        let is_supervised = std::env::var_os("NOTIFY_SOCKET").is_some();
        let task = is_supervised.then(|| tokio::spawn(report_start_up(monitor.clone())));
        Notifier { monitor, task }
    }

    /// Completes `systemctl start`. Call this once all listeners are bound.
    pub(super) async fn set_started(&mut self) {
        if self.stop_task().await {
            // The text must not describe a step of the start-up while the first checks run.
            notify(&[
                NotifyState::Status("Started; running the first checks"),
                NotifyState::Ready,
            ]);
            self.task = Some(tokio::spawn(report_status(self.monitor.clone())));
        }
    }

    /// Reports that the process is about to exit.
    pub(super) async fn set_stopping(mut self) {
        self.stop_task().await;
        notify(&[NotifyState::Stopping, NotifyState::Status("Stopping")]);
    }

    /// Waits for the task's end, so that it cannot overwrite a later message. Returns whether there
    /// was one.
    async fn stop_task(&mut self) -> bool {
        let Some(task) = self.task.take() else {
            return false;
        };
        task.abort();
        let _ = task.await;
        true
    }
}

impl Drop for Notifier {
    fn drop(&mut self) {
        if let Some(task) = &self.task {
            task.abort();
        }
    }
}

/// Leaves the reason for the exit in `systemctl status`.
pub(super) fn report_failure(cause: &str) {
    let text = format!("Failed: {}", cause.replace(['\r', '\n'], " "));
    notify(&[NotifyState::Status(&text)]);
}

/// A migration or a recovery may take any time, so the timeout is extended while the start-up
/// works. A wait for a failed dependency gets no extension: it could block `systemctl start`, apt
/// and the boot for ever.
async fn report_start_up(monitor: StatusMonitor) {
    loop {
        if !monitor.has_retried() {
            notify(&[NotifyState::ExtendTimeoutUsec(START_EXTENSION_MICROSECONDS)]);
        }
        notify(&[NotifyState::Status(&monitor.check().await.summary())]);
        sleep(POLL_INTERVAL).await;
    }
}

async fn report_status(monitor: StatusMonitor) {
    loop {
        let faults = monitor.local_faults();
        let status = monitor.check().await;
        notify(&[NotifyState::Status(&status.summary())]);
        let interval = if status.is_healthy() {
            HEALTHY_CHECK_INTERVAL
        } else {
            UNHEALTHY_CHECK_INTERVAL
        };
        let checked_at = Instant::now();
        loop {
            sleep(POLL_INTERVAL).await;
            if checked_at.elapsed() >= interval || monitor.local_faults() != faults {
                break;
            }
        }
    }
}

fn notify(state: &[NotifyState<'_>]) {
    if let Err(error) = sd_notify::notify(state) {
        tracing::warn!(%error, "cannot notify systemd; check NOTIFY_SOCKET");
    }
}
