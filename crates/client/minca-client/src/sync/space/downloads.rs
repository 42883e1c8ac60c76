//! [`Downloader`], which fetches whole files and ranges for the app and for replication (05 §16.6).
//!
//! The app's requests come first, and a shorter request comes before a longer one. Requests for one
//! file take turns. The oldest request for several chunks always has a turn, so that shorter ones
//! cannot starve it. A request that loses its turn keeps the chunks that are in transit, so no
//! chunk is downloaded twice.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use minca_record::files::FileRef;
use tokio::time::Instant;

use super::requests::Reply;
use crate::network::connection::Connection;
use crate::replica::Replica;
use crate::replica::protocol::TransferError;
use crate::reports::{ClientError, ErrorKind};
use crate::storage::files::chunks_for_range;
use crate::sync::sessions::Session;

/// The delay before failed downloads are tried again. It doubles up to `MAX_RETRY_DELAY`.
const FIRST_RETRY_DELAY: Duration = Duration::from_millis(250);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(4);

/// A record arrives before its host has fetched the file from the writer. The session therefore
/// moves to another host for a missing file only once the retry delay has grown to this.
const MOVE_AT_DELAY: Duration = Duration::from_secs(1);

/// The connection stays reserved for the app for this long after a download. The app's next range
/// would otherwise wait behind the chunks that replication has requested in between.
const RESERVATION: Duration = Duration::from_millis(250);

/// Who waits for a download. This decides its priority, and what a host's failure means.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Requester {
    /// The app, during a background sync. The hosts are asked again until this long has passed
    /// without progress.
    App(Duration),
    /// The app, in a visit to one host. The first failure is the result.
    Visit,
    /// The first failure is the result, because replication has its own schedule of retries.
    Replication,
}

/// The downloads of one space.
pub(super) struct Downloader {
    /// In order of priority.
    requests: Vec<Request>,
    /// The number of requests that have been added.
    pushed: u64,
    /// When any of the app's downloads last made progress. They compete for one connection, so this
    /// counts for all.
    progress_at: Instant,
    /// Whether the connected host is being asked for one of the app's files.
    is_fetching_for_app: bool,
    reserved_until: Option<Instant>,
    /// When the failed downloads are tried again. They are retried together, so that each asks
    /// every host.
    retry_at: Option<Instant>,
    retry_delay: Duration,
    /// The number of the session's connection at the last poll.
    connection_number: u64,
}

struct Request {
    /// The position in the order in which the requests were added.
    number: u64,
    file: FileRef,
    chunks: Range<u32>,
    requester: Requester,
    reply: Reply,
    requested_at: Instant,
    /// The number of the first connection on which the request has waited.
    first_connection: Option<u64>,
    /// While this request has its turn: the number of chunks that the file's fetch had received at
    /// the last poll.
    turn: Option<usize>,
    received: usize,
    /// The failure since the last retry or new connection, if any.
    failure: Option<TransferError>,
    /// Each host's last failure, by its node URL.
    failures: BTreeMap<String, TransferError>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    /// The request waits for a connection, a retry or its turn.
    Waiting,
    /// The host was asked, and has not delivered a chunk yet.
    Asked,
    /// The host has delivered chunks, or has answered that it limits the rate.
    Receiving,
    Ended(Result<(), TransferError>),
}

impl Downloader {
    pub(super) fn new() -> Downloader {
        Downloader {
            requests: Vec::new(),
            pushed: 0,
            progress_at: Instant::now(),
            is_fetching_for_app: false,
            reserved_until: None,
            retry_at: None,
            retry_delay: FIRST_RETRY_DELAY,
            connection_number: 0,
        }
    }

    /// Adds a download of `chunks`, or of the whole file. The next [`poll`](Downloader::poll)
    /// starts it.
    pub(super) fn push(
        &mut self,
        file: FileRef,
        chunks: Option<Range<u32>>,
        requester: Requester,
        reply: Reply,
    ) {
        self.pushed += 1;
        self.requests.push(Request {
            number: self.pushed,
            file,
            chunks: chunks.unwrap_or_else(|| chunks_for_range(file.size, &(0..file.size))),
            requester,
            reply,
            requested_at: Instant::now(),
            first_connection: None,
            turn: None,
            received: 0,
            failure: None,
            failures: BTreeMap::new(),
        });
        self.requests
            .sort_by_key(|request| (!request.is_for_app(), request.chunks.len()));
    }

    pub(super) fn len(&self) -> usize {
        self.requests.len()
    }

    /// Ends the oldest request with `error`. The others end too if the host is unreachable, and are
    /// otherwise dropped without a result.
    pub(super) fn fail(mut self, error: ClientError) {
        let is_unreachable =
            matches!(error, ClientError::Connect(_)) && error.kind() == ErrorKind::Unavailable;
        self.requests.sort_by_key(|request| request.number);

        let mut replies = self.requests.into_iter().map(|request| request.reply);
        if let Some(oldest) = replies.next() {
            oldest.finish(Err(error));
        }
        if is_unreachable {
            for reply in replies {
                reply.finish(Err(TransferError::Unreachable.into()));
            }
        }
    }

    pub(super) fn has_app_requests(&self) -> bool {
        self.requests.iter().any(Request::is_for_app)
    }

    /// Returns whether the app is downloading from the connected host, or has just done so.
    pub(super) fn is_reserved(&self) -> bool {
        self.is_fetching_for_app || self.reserved_until.is_some()
    }

    pub(super) fn restart_timeout(&mut self) {
        self.progress_at = Instant::now();
    }

    /// Starts, retries and answers requests. Returns whether the app has completed a file. The
    /// session must be polled afterwards.
    pub(super) fn poll(
        &mut self,
        session: &mut Session,
        replica: &mut Replica,
        now: Instant,
    ) -> bool {
        // A new host is asked at once, because an upload would otherwise move the session on before
        // the retry.
        let number = session.connection_count();
        let is_new_connection = std::mem::replace(&mut self.connection_number, number) != number;
        if self.retry_at.take_if(|time| *time <= now).is_some() || is_new_connection {
            for request in &mut self.requests {
                request.failure = None;
            }
        }
        self.reserved_until.take_if(|time| *time <= now);
        self.is_fetching_for_app = false;

        let mut active = Vec::new();
        let mut has_completed = false;
        let oldest_long = self.oldest_long_request();
        for mut request in std::mem::take(&mut self.requests) {
            let has_room =
                active.len() < Connection::MAX_FETCHES || oldest_long == Some(request.number);
            let is_cancelled = request.reply.is_cancelled();
            let must_yield = self.is_reserved() && !request.is_for_app();

            let mut state = State::Waiting;
            if active.contains(&request.file.id) {
                request.turn = None;
            } else if is_cancelled || must_yield || !has_room {
                request.pause(session, replica);
            } else {
                state = request.advance(session, replica);
            }

            // On a slow link, a request may wait for its turn until a first chunk is complete.
            // A new connection starts with a fresh time of progress, so it does not count.
            if let Some(connection) = session.connection()
                && request.failures.is_empty()
                && *request.first_connection.get_or_insert(number) == number
            {
                request.requested_at = request.requested_at.max(connection.progress_at());
            }
            if request.is_for_app() && matches!(state, State::Receiving | State::Ended(Ok(()))) {
                self.progress_at = now;
                self.reserved_until = Some(now + RESERVATION);
                session.cancel_move();
            }

            match state {
                State::Ended(result) => {
                    has_completed |= request.is_for_app()
                        && replica.sync().files().is_complete(&request.file.id);
                    request.reply.finish(result.map_err(ClientError::from));
                }
                State::Waiting if is_cancelled => {}
                State::Waiting if self.deadline(&request).is_some_and(|time| time <= now) => {
                    let failures = request.failures.into_iter();
                    let failures = failures.map(|(url, error)| (url, ClientError::from(error)));
                    request
                        .reply
                        .finish(Err(ClientError::FileUnavailable(failures.collect())));
                }
                State::Waiting => self.requests.push(request),
                State::Asked | State::Receiving => {
                    self.is_fetching_for_app |= request.is_for_app();
                    active.push(request.file.id);
                    self.requests.push(request);
                }
            }
        }

        let needs_other_host = self.schedule_retry(now);
        if needs_other_host && !self.is_fetching_for_app {
            session.move_to_next_host(replica);
        }
        has_completed
    }

    /// Returns when the next [`poll`](Downloader::poll) is due, if the session has no event
    /// earlier.
    pub(super) fn next_poll(&self, now: Instant) -> Option<Instant> {
        let requests = self.requests.iter();
        let deadlines = requests.filter_map(|request| self.deadline(request));
        // A request that has outlived its deadline is being fetched, so the session reports its
        // end.
        let deadlines = deadlines.filter(|time| *time > now);
        let released_at = self.reserved_until.filter(|_| !self.is_fetching_for_app);
        deadlines.chain(self.retry_at).chain(released_at).min()
    }

    /// Returns the number of the oldest request for several chunks that can be sent to the host.
    pub(super) fn oldest_long_request(&self) -> Option<u64> {
        self.requests
            .iter()
            .filter(|request| request.chunks.len() > 1 && request.failure.is_none())
            .min_by_key(|request| (!request.is_for_app(), request.number))
            .map(|request| request.number)
    }

    fn deadline(&self, request: &Request) -> Option<Instant> {
        let Requester::App(timeout) = request.requester else {
            return None;
        };
        request
            .requested_at
            .max(self.progress_at)
            .checked_add(timeout)
    }

    /// Schedules a retry after a new failure. Returns whether that retry should ask another host.
    fn schedule_retry(&mut self, now: Instant) -> bool {
        if !self.has_app_requests() {
            self.retry_at = None;
            self.retry_delay = FIRST_RETRY_DELAY;
        }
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
    fn is_for_app(&self) -> bool {
        self.requester != Requester::Replication
    }

    /// Asks the connected host for the chunks, unless that is under way or has just ended.
    fn advance(&mut self, session: &mut Session, replica: &mut Replica) -> State {
        let turn = self.turn.take();
        let Some(connection) = session.connection().filter(|_| self.failure.is_none()) else {
            return State::Waiting;
        };
        let node = connection.node();
        let id = &self.file.id;

        // Without a turn, a result belongs to another request for this file.
        let mut result = turn.and_then(|_| connection.take_fetch_result(id));
        if result.is_none() && (turn.is_none() || !replica.sync().is_fetching(&node, id)) {
            connection.queue_fetch(replica, self.file, Some(self.chunks.clone()));
            result = connection.take_fetch_result(id);
        }

        match (result, self.requester) {
            (Some(Err(error)), Requester::App(_)) if !error.is_local() => {
                self.failure = Some(error);
                let url = session.url().unwrap_or_default();
                self.failures.insert(url.to_owned(), error);
                State::Waiting
            }
            (Some(result), _) => State::Ended(result),
            (None, _) => {
                let fetched = replica.sync().chunks_fetched(&node, id);
                self.turn = Some(fetched);
                self.received += turn.map_or(0, |before| fetched.saturating_sub(before));
                self.reply.report(self.received.min(self.chunks.len()));
                if fetched > 0 || replica.sync().is_fetch_slowed(&node, id) {
                    State::Receiving
                } else {
                    State::Asked
                }
            }
        }
    }

    /// Ends this request's turn. The host is asked for no further chunk.
    fn pause(&mut self, session: &mut Session, replica: &mut Replica) {
        if self.turn.take().is_some()
            && let Some(connection) = session.connection()
        {
            connection.queue_fetch(replica, self.file, Some(0..0));
        }
    }
}

/// Returns whether this device lacks an intact copy of a file that one of its records references.
pub(crate) fn needs_download(replica: &mut Replica, file: FileRef) -> Result<bool, TransferError> {
    if !replica.store().references_file(&file.id) {
        return Err(TransferError::Unreferenced);
    }
    Ok(!replica.sync_mut().files_mut().ensure_local(&file.id)?)
}

/// Reports a file as lost if this device added it, because the user would wait in vain for its
/// upload.
pub(crate) fn explain_failure(replica: &Replica, file: FileRef, error: ClientError) -> ClientError {
    let is_at_no_host = match &error {
        ClientError::NoHost => true,
        ClientError::FileUnavailable(failures) if !failures.is_empty() => failures
            .iter()
            .all(|(_, failure)| matches!(failure, ClientError::Transfer(TransferError::Missing))),
        _ => false,
    };
    let store = replica.store();
    let origin = store.file_references().origin(&file.id);
    if is_at_no_host && origin.is_some_and(|version| store.is_own(&version)) {
        ClientError::FileLost
    } else {
        error
    }
}
