//! A circuit breaker for writes to the bucket. Without it, every space that awaits a backup would
//! keep sending failing requests during a bucket outage.

use backup::{BackupError, HostBucket};
use jobs::Error;
use parking_lot::Mutex;
use tokio::time::{Duration, Instant, timeout};

const PROBE_TIMEOUT: Duration = Duration::from_secs(20);

/// Stops bucket writes during an outage. When a write fails, the breaker sends the bucket a test
/// request (a probe), and opens only if the probe fails too. A failure that affects only one space
/// therefore does not open it. An open breaker rejects writes for the duration of `cooldown`, and
/// after that until a probe succeeds.
pub(super) struct CircuitBreaker {
    bucket: HostBucket,
    cooldown: Duration,
    /// When the breaker last opened, and the error that opened it. `None` while it is closed.
    opened: Mutex<Option<(Instant, String)>>,
    probing: tokio::sync::Mutex<()>,
}

impl CircuitBreaker {
    pub(super) fn new(bucket: HostBucket, cooldown: Duration) -> CircuitBreaker {
        CircuitBreaker {
            bucket,
            cooldown,
            opened: Mutex::default(),
            probing: tokio::sync::Mutex::default(),
        }
    }

    /// Runs `write`. While the breaker is open, fails at once with the cause of the outage instead.
    pub(super) async fn call<T>(
        &self,
        write: impl Future<Output = Result<T, BackupError>>,
    ) -> Result<T, Error> {
        if self.opened.lock().is_some() {
            let _probing = self.probing.lock().await;
            // Check again: another call's probe may have closed the breaker while this call waited
            // for the lock.
            let opened = self.opened.lock().clone();
            if let Some((_, cause)) = opened {
                self.probe(cause).await;
            }
        }
        if let Some(cause) = self.outage() {
            return Err(cause.into());
        }
        let error = match write.await {
            Err(BackupError::Bucket(error)) => error,
            result => return Ok(result?),
        };
        let _probing = self.probing.lock().await;
        self.probe(error.to_string()).await;
        Err(error.into())
    }

    /// Probes the bucket, and opens or closes the breaker accordingly. Does nothing during a
    /// cooldown. The caller must hold the `probing` lock.
    async fn probe(&self, cause: String) {
        if self.outage().is_none() {
            let probe = timeout(PROBE_TIMEOUT, self.bucket.objects().probe()).await;
            let has_failed = !matches!(probe, Ok(Ok(())));
            *self.opened.lock() = has_failed.then(|| (Instant::now(), cause));
        }
    }

    /// Returns the cause of the outage if the breaker is open and its cooldown is still running.
    pub(super) fn outage(&self) -> Option<String> {
        let (opened_at, cause) = self.opened.lock().clone()?;
        (opened_at.elapsed() < self.cooldown).then_some(cause)
    }

    pub(super) fn close(&self) {
        *self.opened.lock() = None;
    }
}
