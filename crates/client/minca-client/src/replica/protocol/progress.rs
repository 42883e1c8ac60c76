//! Decides which messages to and from one peer carry something new. Only those extend a timeout, so
//! a peer that repeats itself, or makes this device repeat itself, still times out.

use std::collections::{HashMap, HashSet, VecDeque};
use std::hash::{DefaultHasher, Hash, Hasher};

use minca_record::content_id::ContentId;
use minca_sync::message::RequestId;

/// Fewer bytes than this do not count as progress of a transfer. Pings have fewer.
pub(crate) const MIN_PROGRESS_BYTES: usize = 1024;

/// A hello with fewer bytes of sums crosses the slowest supported link before it is repeated.
const LONG_HELLO_BYTES: usize = 8 << 10;

/// The bytes that a sum takes in a hello, without its collection's name.
const SUM_BYTES: usize = 38;

/// The long hellos that count before the peers are level: an excerpt, the whole list, and the one
/// that ends the exchange.
const MAX_LONG_HELLOS: u8 = 3;

/// Further rounds of reconciliation count as repeats.
const MAX_ROUNDS: usize = 100_000;

/// Versions may be unacknowledged for this long after a slow transfer, although the peer has them.
const INGEST_TIME_MS: u64 = 5_000;

/// A host gives up on a `want-file` after 20 s, but reports a used-up allowance within 15 s. The
/// state machine's clock may lag by one second.
const OVERDUE_MS: u64 = 19_000;

/// What was exchanged with a peer for the first time on this connection. Each count only grows.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Counts {
    /// Versions, pieces of files and large rounds of reconciliation that were sent.
    pub(crate) sent: u64,
    /// Long hellos that were sent.
    pub(crate) hellos: u64,
    /// Bytes of files that were sent.
    pub(crate) served_bytes: u64,
    /// Chunks that were sent completely.
    pub(crate) served_chunks: u64,
    /// Bytes of files that were received.
    pub(crate) fetched_bytes: u64,
    /// Versions that the peer has acknowledged.
    pub(crate) acknowledged: u64,
    /// Large rounds of reconciliation.
    pub(crate) rounds: u64,
}

#[derive(Clone, Copy, Debug, Default)]
struct SentVersion {
    is_acknowledged: bool,
    /// Whether a request of the peer may have crossed the version.
    may_be_in_transit: bool,
}

/// The progress of the exchange with one peer. Times are monotonic milliseconds.
#[derive(Debug, Default)]
pub(super) struct Progress {
    counts: Counts,
    /// The versions sent since the peers were last level.
    sent: HashMap<ContentId, SentVersion>,
    unacknowledged: usize,
    /// The hashes of the large rounds since the peers were last level.
    rounds: HashSet<u64>,
    /// The long hellos that have counted since the peers were last level.
    long_hellos: u8,
    /// The recent `want-file`s and when they were sent, oldest first.
    file_requests: VecDeque<(RequestId, u64)>,
    /// When the peer last answered a request with something new.
    answered_at: u64,
    /// When a slow transfer last occupied the connection.
    busy_at: Option<u64>,
}

impl Progress {
    pub(super) fn counts(&self) -> Counts {
        self.counts
    }

    /// Returns whether the peer has yet to acknowledge a version, including one that it requested.
    pub(super) fn awaits_acknowledgement(&self) -> bool {
        self.unacknowledged > 0
    }

    /// Returns the last time at which an open request was waiting behind other messages.
    pub(super) fn advanced_at(&self) -> u64 {
        self.answered_at.max(self.busy_at.unwrap_or(0))
    }

    pub(super) fn note_answer(&mut self, now: u64) {
        self.answered_at = now;
    }

    pub(super) fn note_busy(&mut self, now: u64) {
        self.busy_at = Some(now);
    }

    /// Records a version that was sent unrequested. The peers are not level until it is
    /// acknowledged.
    pub(super) fn note_sent(&mut self, id: ContentId) {
        self.sent_version(id).may_be_in_transit = true;
    }

    /// Records a version that answered a `want`. The sync status does not track its
    /// acknowledgement, so it is sent again whenever the peer lacks it.
    pub(super) fn note_requested(&mut self, id: ContentId) {
        self.sent_version(id);
    }

    fn sent_version(&mut self, id: ContentId) -> &mut SentVersion {
        self.sent.entry(id).or_insert_with(|| {
            self.unacknowledged += 1;
            self.counts.sent += 1;
            SentVersion::default()
        })
    }

    /// Returns whether the peer lacks a version only because that version was in transit. Messages
    /// arrive in order, so this is true at most once for each transmission.
    pub(super) fn take_in_transit(&mut self, id: &ContentId, now: u64) -> bool {
        let is_slow = self.busy_at.is_some_and(|at| now < at + INGEST_TIME_MS);
        let version = self.sent.get_mut(id).filter(|_| is_slow);
        version.is_some_and(|version| std::mem::take(&mut version.may_be_in_transit))
    }

    /// Returns whether the version was sent, and had not been acknowledged yet.
    pub(super) fn note_acknowledged(&mut self, id: &ContentId) -> bool {
        let version = self.sent.get_mut(id);
        let is_new =
            version.is_some_and(|version| !std::mem::replace(&mut version.is_acknowledged, true));
        if is_new {
            self.unacknowledged -= 1;
            self.counts.acknowledged += 1;
        }
        is_new
    }

    /// Records a message of a reconciliation and this device's reply. Returns whether they count.
    pub(super) fn note_round(&mut self, received: &[u8], sent: &[u8]) -> bool {
        if received.len() + sent.len() < MIN_PROGRESS_BYTES || self.rounds.len() >= MAX_ROUNDS {
            return false;
        }

        let mut hasher = DefaultHasher::new();
        (received, sent).hash(&mut hasher);
        let is_new = self.rounds.insert(hasher.finish());
        self.counts.rounds += u64::from(is_new);
        self.counts.sent += u64::from(is_new);
        is_new
    }

    /// Records a hello with the sums of these collections.
    pub(super) fn note_hello<'a>(&mut self, names: impl Iterator<Item = &'a str>) {
        let bytes: usize = names.map(|name| name.len() + SUM_BYTES).sum();
        if bytes >= LONG_HELLO_BYTES && self.long_hellos < MAX_LONG_HELLOS {
            self.long_hellos += 1;
            self.counts.hellos += 1;
        }
    }

    pub(super) fn note_served(&mut self, bytes: usize, completes_chunk: bool) {
        self.counts.served_chunks += u64::from(completes_chunk);
        self.counts.sent += 1;
        self.counts.served_bytes += bytes as u64;
    }

    pub(super) fn note_fetched(&mut self, bytes: usize) {
        self.counts.fetched_bytes += bytes as u64;
    }

    pub(super) fn note_file_request(&mut self, id: RequestId, now: u64) {
        let is_old = |(_, sent_at): &mut (RequestId, u64)| *sent_at + OVERDUE_MS <= now;
        while self.file_requests.pop_front_if(is_old).is_some() {}
        self.file_requests.push_back((id, now));
    }

    /// Returns whether a `want-file` is so old that the host may have given up on it.
    pub(super) fn is_overdue(&self, id: RequestId, now: u64) -> bool {
        let mut requests = self.file_requests.iter();
        !requests.any(|(recent, sent_at)| *recent == id && now < sent_at + OVERDUE_MS)
    }

    /// Frees the memory of an exchange that has ended.
    pub(super) fn on_level(&mut self) {
        self.sent = HashMap::new();
        self.unacknowledged = 0;
        self.rounds = HashSet::new();
        self.long_hellos = 0;
    }
}
