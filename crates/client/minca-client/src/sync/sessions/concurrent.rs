//! Runs one call's work for several spaces at once, on the caller's task.
//!
//! The work for one space must claim no other space, and must not take the account's lock while it
//! has its claim. Concurrent calls then cannot deadlock.

use std::collections::BTreeMap;

use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};

use crate::folder::entry::is_same_node;
use crate::reports::{ClientError, ErrorKind};

/// The number of spaces that a call works on at once. This bounds its connections and its memory.
const MAX_CONCURRENT_SPACES: usize = 8;

/// The hosts at which one attempt has failed in a way that a shared link can cause.
#[derive(Debug, Default)]
pub(crate) struct LinkFailures {
    /// The node URLs of the hosts whose connections were lost or have timed out.
    interrupted: Vec<String>,
    /// The node URLs of the hosts to which no connection was opened.
    unreachable: Vec<String>,
}

impl LinkFailures {
    /// Adds the host at `url`, unless `error` has another cause, such as a denial.
    pub(crate) fn note(&mut self, url: &str, error: &ClientError) {
        let is_unavailable = error.kind() == ErrorKind::Unavailable;
        match error {
            ClientError::Connect(_) if is_unavailable => self.unreachable.push(url.to_owned()),
            // A second attempt would double the wait.
            _ if error.is_host_restoring() => {}
            ClientError::Sync { .. } if is_unavailable => self.note_interrupted(url),
            // A stalled upload looks like a refusal.
            ClientError::FilesNotStored => self.note_interrupted(url),
            _ => {}
        }
    }

    pub(crate) fn note_interrupted(&mut self, url: &str) {
        self.interrupted.push(url.to_owned());
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.hosts().next().is_none()
    }

    fn hosts(&self) -> impl Iterator<Item = &String> {
        self.interrupted.iter().chain(&self.unreachable)
    }
}

/// Runs `work` for each of `spaces`, and returns the results in the same order. A slow space delays
/// no other.
pub(crate) async fn run_concurrently<'a, S: Sync, T: Send>(
    spaces: &'a [S],
    work: impl Fn(&'a S) -> BoxFuture<'a, T>,
) -> Vec<T> {
    let mut waiting = spaces.iter().enumerate();
    let mut running = FuturesUnordered::new();
    let mut results = BTreeMap::new();
    loop {
        while running.len() < MAX_CONCURRENT_SPACES
            && let Some((index, space)) = waiting.next()
        {
            running.push(work(space).map(move |result| (index, result)));
        }
        let Some((index, result)) = running.next().await else {
            return results.into_values().collect();
        };
        results.insert(index, result);
    }
}

/// Like [`run_concurrently`], and then repeats each attempt that had [`LinkFailures`], one at a
/// time. A second attempt receives the result of the first, and replaces it.
///
/// A host drops a socket that reads too slowly, and each connection gets only a share of the link.
/// A host that is unreachable even for a second attempt causes no further one, so an offline device
/// fails no later than if it had tried one space after another.
pub(crate) async fn run_with_retries<'a, S: Sync, T: Send>(
    spaces: &'a [S],
    attempt: impl Fn(&'a S, Option<T>) -> BoxFuture<'a, (T, LinkFailures)> + Sync,
) -> Vec<T> {
    let attempts = run_concurrently(spaces, |space| attempt(space, None)).await;

    let mut unreachable: Vec<String> = Vec::new();
    let mut results = Vec::new();
    for (space, (result, failures)) in spaces.iter().zip(attempts) {
        let may_answer = |url: &String| !unreachable.iter().any(|other| is_same_node(other, url));
        if spaces.len() > 1 && failures.hosts().any(may_answer) {
            let (result, failures) = attempt(space, Some(result)).await;
            unreachable.extend(failures.unreachable);
            results.push(result);
        } else {
            results.push(result);
        }
    }
    results
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::time::Duration;

    use tokio::time::{Instant, sleep};

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn a_slow_space_delays_no_other_and_keeps_its_position() {
        let seconds: Vec<u32> = [100].into_iter().chain([10; 35]).collect();
        let running = &AtomicUsize::new(0);
        let started_at = Instant::now();

        let results = run_concurrently(&seconds, |seconds| {
            Box::pin(async move {
                assert!(running.fetch_add(1, Ordering::SeqCst) < MAX_CONCURRENT_SPACES);
                sleep(SECOND * *seconds).await;
                running.fetch_sub(1, Ordering::SeqCst);
                *seconds
            })
        });

        assert_eq!(results.await, seconds);
        assert_eq!(started_at.elapsed(), SECOND * 100);
    }

    #[tokio::test(start_paused = true)]
    async fn an_unreachable_host_gets_one_second_attempt_and_hides_no_other_host() {
        let hosts = ["down", "busy", "down", "fine", "busy"];
        let running = &AtomicUsize::new(0);

        let attempts = run_with_retries(&hosts, |host, earlier: Option<u32>| {
            Box::pin(async move {
                let others = running.fetch_add(1, Ordering::SeqCst);
                assert!(earlier.is_none() || others == 0);
                sleep(SECOND).await;
                running.fetch_sub(1, Ordering::SeqCst);

                let mut failures = LinkFailures::default();
                match *host {
                    "down" => failures.unreachable.push((*host).to_owned()),
                    "busy" => failures.note_interrupted(host),
                    _ => {}
                }
                (earlier.unwrap_or(0) + 1, failures)
            })
        });

        assert_eq!(attempts.await, [2, 2, 1, 1, 2]);
    }
}
