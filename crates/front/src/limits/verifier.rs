//! Verifies signatures on blocking threads (04 §7.2).

use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::sync::Semaphore;

/// Limits concurrent verifications and tracks the queue length.
#[derive(Debug)]
pub(crate) struct Verifier {
    permits: Semaphore,
    queued: AtomicUsize,
    max_queued: usize,
}

struct QueueGuard<'a>(&'a AtomicUsize);

impl Drop for QueueGuard<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Verifier {
    pub(crate) fn new(threads: usize, max_queued: usize) -> Self {
        Self {
            permits: Semaphore::new(threads.max(1)),
            queued: AtomicUsize::new(0),
            max_queued,
        }
    }

    /// Whether new upgrades should be refused. Accepted handshakes still queue, bounded by the
    /// socket limits.
    pub(crate) fn is_full(&self) -> bool {
        self.queued.load(Ordering::Relaxed) >= self.max_queued
    }

    /// Runs `check` once a permit is free. The wait counts towards the queue length only if
    /// `is_counted`. `None` after a panic or during runtime shutdown.
    pub(crate) async fn run<T, F>(&self, is_counted: bool, check: F) -> Option<T>
    where
        T: Send + 'static,
        F: FnOnce() -> T + Send + 'static,
    {
        let permit = {
            let _queued = is_counted.then(|| {
                self.queued.fetch_add(1, Ordering::Relaxed);
                QueueGuard(&self.queued)
            });
            self.permits.acquire().await.ok()?
        };
        let result = tokio::task::spawn_blocking(check).await.ok();
        drop(permit);
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;
    use std::sync::mpsc::sync_channel;

    #[tokio::test]
    async fn checks_queue_and_report_a_full_queue() {
        let verifier = Arc::new(Verifier::new(1, 1));
        let (release_tx, release_rx) = sync_channel::<()>(0);
        let (started_tx, started_rx) = sync_channel::<()>(1);
        let running = tokio::spawn({
            let verifier = Arc::clone(&verifier);
            async move {
                verifier
                    .run(true, move || {
                        started_tx.send(()).unwrap();
                        release_rx.recv().unwrap();
                        1
                    })
                    .await
            }
        });
        tokio::task::spawn_blocking(move || started_rx.recv().unwrap())
            .await
            .unwrap();
        assert!(!verifier.is_full());
        let queued = tokio::spawn({
            let verifier = Arc::clone(&verifier);
            async move { verifier.run(true, || 2).await }
        });
        while !verifier.is_full() {
            tokio::task::yield_now().await;
        }
        release_tx.send(()).unwrap();
        assert_eq!(running.await.unwrap(), Some(1));
        assert_eq!(queued.await.unwrap(), Some(2));
        assert!(!verifier.is_full());
    }
}
