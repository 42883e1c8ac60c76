//! The files that the app has asked for. They share the connection that syncs their space.

use std::collections::BTreeMap;
use std::task::Context;
use std::time::Duration;

use minca_record::files::FileRef;
use tokio::sync::oneshot::Sender;
use tokio::time::Instant;

use crate::replica::Replica;
use crate::reports::{ClientError, Result};
use crate::space_sync::{FetchState, advance_fetch};
use crate::sync::TransferError;
use crate::transfer::Session;

/// The number of a space's files that are fetched at once.
const MAX_ACTIVE: usize = 8;

/// The delay before failed downloads are tried again. It doubles up to `MAX_RETRY_DELAY`.
const FIRST_RETRY_DELAY: Duration = Duration::from_millis(250);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(4);

/// A record arrives before its host has fetched the file from the writer. The session therefore moves to
/// another host for a missing file only once the retry delay has grown to this.
const MOVE_AT_DELAY: Duration = Duration::from_secs(1);

/// The downloads of one space.
pub(super) struct Downloads {
    requests: Vec<Request>,
    /// A download fails after this long without progress.
    timeout: Duration,
    /// When any download last made progress. The downloads compete for one connection, so this counts for all.
    progress_at: Instant,
    /// When the failed downloads are tried again. They are retried together, so that each asks every host.
    retry_at: Option<Instant>,
    retry_delay: Duration,
}

struct Request {
    file: FileRef,
    reply: Sender<Result<()>>,
    requested_at: Instant,
    /// The failure since the last retry, if any.
    failure: Option<TransferError>,
    /// Each host's last failure, by its node URL.
    failures: BTreeMap<String, TransferError>,
}

impl Downloads {
    pub(super) fn new(timeout: Duration) -> Downloads {
        Downloads {
            requests: Vec::new(),
            timeout,
            progress_at: Instant::now(),
            retry_at: None,
            retry_delay: FIRST_RETRY_DELAY,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.requests.is_empty()
    }

    /// Adds a download. Closing `reply` cancels it.
    pub(super) fn push(&mut self, file: FileRef, reply: Sender<Result<()>>) {
        self.requests.push(Request {
            file,
            reply,
            requested_at: Instant::now(),
            failure: None,
            failures: BTreeMap::new(),
        });
    }

    pub(super) fn restart_timeout(&mut self) {
        self.progress_at = Instant::now();
    }

    /// Starts, retries and answers requests. Returns whether any has ended. The session must be polled afterwards.
    pub(super) fn poll(
        &mut self,
        context: &mut Context<'_>,
        session: &mut Session,
        replica: &mut Replica,
        now: Instant,
    ) -> bool {
        if self.retry_at.take_if(|time| *time <= now).is_some() {
            for request in &mut self.requests {
                request.failure = None;
            }
        }
        let count = self.requests.len();
        let mut active = 0;
        for mut request in std::mem::take(&mut self.requests) {
            if request.reply.poll_closed(context).is_ready() {
                request.cancel(session, replica);
                continue;
            }
            let step = (active < MAX_ACTIVE)
                .then(|| request.advance(session, replica))
                .flatten();
            if matches!(
                step,
                Some(FetchState::Receiving | FetchState::Ended(Ok(())))
            ) {
                self.progress_at = now;
                session.cancel_move();
            }
            // Sending fails only if the app has just stopped waiting.
            match step {
                Some(FetchState::Ended(result)) => {
                    let _ = request.reply.send(result.map_err(ClientError::from));
                }
                None if self.deadline(&request).is_some_and(|time| time <= now) => {
                    request.cancel(session, replica);
                    let failures = request.failures.into_iter();
                    let failures = failures.map(|(url, error)| (url, ClientError::from(error)));
                    let error = ClientError::FileUnavailable(failures.collect());
                    let _ = request.reply.send(Err(error));
                }
                None => self.requests.push(request),
                Some(FetchState::Asked | FetchState::Receiving) => {
                    active += 1;
                    self.requests.push(request);
                }
            }
        }
        let needs_other_host = self.schedule_retry(now);
        if needs_other_host && active == 0 {
            session.move_to_next_host(replica);
        }
        self.requests.len() < count
    }

    /// Returns when the next [`poll`](Downloads::poll) is due, if the session has no event earlier.
    pub(super) fn next_poll(&self, now: Instant) -> Option<Instant> {
        let requests = self.requests.iter();
        let deadlines = requests.filter_map(|request| self.deadline(request));
        // A request that has outlived its deadline is being fetched, so the session reports its end.
        let deadlines = deadlines.filter(|time| *time > now);
        deadlines.chain(self.retry_at).min()
    }

    fn deadline(&self, request: &Request) -> Option<Instant> {
        let idle_since = request.requested_at.max(self.progress_at);
        idle_since.checked_add(self.timeout)
    }

    /// Schedules a retry after a new failure. Returns whether that retry should ask another host.
    fn schedule_retry(&mut self, now: Instant) -> bool {
        let has_failed = |request: &Request| request.failure.is_some();
        if self.retry_at.is_some() || !self.requests.iter().any(has_failed) {
            return false;
        }
        let delay = self.retry_delay;
        self.retry_at = Some(now + delay);
        self.retry_delay = (2 * delay).min(MAX_RETRY_DELAY);
        let mut failures = self.requests.iter().filter_map(|request| request.failure);
        delay >= MOVE_AT_DELAY || failures.any(|error| error != TransferError::Missing)
    }
}

impl Request {
    /// Returns `None` while the request waits for a connection or a retry.
    fn advance(&mut self, session: &mut Session, replica: &mut Replica) -> Option<FetchState> {
        let connection = session.connection().filter(|_| self.failure.is_none())?;
        match advance_fetch(connection, replica, self.file, None) {
            FetchState::Ended(Err(error)) if !error.is_local() => {
                self.failure = Some(error);
                let url = session.url().unwrap_or_default();
                self.failures.insert(url.to_owned(), error);
                None
            }
            state => Some(state),
        }
    }

    /// Stops the fetch. Another request for the same file starts it again.
    fn cancel(&self, session: &mut Session, replica: &mut Replica) {
        if let Some(connection) = session.connection() {
            connection.cancel_fetch(replica, &self.file.id);
        }
    }
}
