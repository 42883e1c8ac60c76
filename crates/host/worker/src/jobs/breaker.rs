//! A circuit breaker, so that a bucket outage does not cost requests for every pending space.

use bucket::{BackupError, Bucket};
use jobs::Error;
use parking_lot::Mutex;
use tokio::time::{Duration, Instant, timeout};

const PROBE_TIMEOUT: Duration = Duration::from_secs(20);

/// Opens when a write fails and a probe of the bucket fails too. One space's failure does not open
/// it.
pub(super) struct CircuitBreaker {
    bucket: Bucket,
    cooldown: Duration,
    /// When it last opened, and the cause.
    opened: Mutex<Option<(Instant, String)>>,
    probing: tokio::sync::Mutex<()>,
}

impl CircuitBreaker {
    pub(super) fn new(bucket: Bucket, cooldown: Duration) -> CircuitBreaker {
        CircuitBreaker {
            bucket,
            cooldown,
            opened: Mutex::default(),
            probing: tokio::sync::Mutex::default(),
        }
    }

    /// Runs `write`, or fails at once with the outage's cause while open.
    pub(super) async fn call<T>(
        &self,
        write: impl Future<Output = Result<T, BackupError>>,
    ) -> Result<T, Error> {
        if let Some(cause) = self.outage() {
            return Err(cause.into());
        }
        let error = match write.await {
            Err(BackupError::Bucket(error)) => error,
            result => return Ok(result?),
        };
        let _probing = self.probing.lock().await;
        if self.outage().is_none()
            && !matches!(
                timeout(PROBE_TIMEOUT, self.bucket.probe()).await,
                Ok(Ok(()))
            )
        {
            *self.opened.lock() = Some((Instant::now(), error.to_string()));
        }
        Err(error.into())
    }

    /// The cause of the outage, while open.
    pub(super) fn outage(&self) -> Option<String> {
        let (opened_at, cause) = self.opened.lock().clone()?;
        (opened_at.elapsed() < self.cooldown).then_some(cause)
    }

    pub(super) fn close(&self) {
        *self.opened.lock() = None;
    }
}
