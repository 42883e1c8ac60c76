//! Bounds the work that the anonymous callers of the metrics port can cause.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Mutex;
use tokio::time::Instant;

/// The recent result of an expensive check. Clones share it.
#[derive(Clone)]
pub(crate) struct SharedCheck<T> {
    /// The result, and when the check ended. Locked while a check runs.
    latest: Arc<Mutex<Option<(T, Instant)>>>,
    lifetime: Duration,
}

impl<T: Clone + Send + 'static> SharedCheck<T> {
    pub(crate) fn new(lifetime: Duration) -> SharedCheck<T> {
        SharedCheck {
            latest: Arc::default(),
            lifetime,
        }
    }

    /// Returns the result of a running or recent check, or else runs `check`. Returns `None` if
    /// that panics.
    pub(crate) async fn get(&self, check: impl Future<Output = T> + Send + 'static) -> Option<T> {
        let mut latest = Arc::clone(&self.latest).lock_owned().await;
        if let Some((result, ended_at)) = &*latest
            && ended_at.elapsed() < self.lifetime
        {
            return Some(result.clone());
        }
        // In its own task, so that a caller cannot restart the check by disconnecting.
        let task = tokio::spawn(async move {
            let result = check.await;
            *latest = Some((result.clone(), Instant::now()));
            result
        });
        task.await.ok()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};

    use futures::future::join_all;
    use tokio::time::{sleep, timeout};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn callers_share_a_check_until_its_result_expires_even_if_one_gives_up() {
        let second = Duration::from_secs(1);
        let shared = SharedCheck::new(3 * second);
        let runs = Arc::new(AtomicU32::new(0));
        let get = || {
            let runs = Arc::clone(&runs);
            shared.get(async move {
                let run = runs.fetch_add(1, Ordering::Relaxed);
                sleep(2 * second).await;
                run
            })
        };
        timeout(second, get()).await.unwrap_err();
        assert_eq!(join_all([get(), get()]).await, [Some(0); 2]);
        sleep(2 * second).await;
        assert_eq!(get().await, Some(0));
        sleep(2 * second).await;
        assert_eq!(get().await, Some(1));
    }
}
