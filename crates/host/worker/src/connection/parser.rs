//! Parses peers' messages within CPU and memory bounds.
//!
//! The other memory budgets count a message by its length. That suits ordinary messages, but
//! parsing dense JSON such as `[0,0,…]` takes over 30 times its length in memory. This module
//! reserves that *excess* memory before parsing.

use std::panic::catch_unwind;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use engine::PeerMessage;
use jobs::consume_budget_for;
use minca_record::json::{Value, count_values};
use minca_record::protocol::Protocol;
use minca_sync::envelope::{Envelope, Kind};
use minca_sync::frame::Frame;
use minca_sync::message::{Message, MessageError, exceeded_limit};
use prometheus::IntCounterVec;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_util::sync::CancellationToken;

use crate::config::WorkerConfig;
use crate::metrics::WorkerMetrics;
use crate::scheduling::{CpuPool, FairSemaphore, Submitter, estimate_micros};

/// Messages longer than this are parsed on the CPU pool instead of on the connection's task.
const MAX_INLINE_BYTES: usize = 32 << 10;
/// Messages longer than this are parsed on a thread of their own, which the operating system can
/// preempt. On the CPU pool, such a message could occupy one of the pool's threads for a second.
const MAX_POOLED_BYTES: usize = 1 << 20;
/// Maximum threads for messages over [`MAX_POOLED_BYTES`] (04 §7.2).
const MAX_LARGE_PARSES: usize = 4;
/// An ordinary message has at least this many bytes per JSON value, on average. A denser message
/// needs a reservation for the excess memory that parsing it takes.
const BYTES_PER_VALUE: usize = 8;
/// A parsed message can take more memory than an ordinary message of its length. A connection may
/// hold this many bytes of such excess memory without a reservation, so that small messages never
/// wait for another peer.
pub(crate) const UNRESERVED_BYTES: usize = 128 << 10;
/// Parsing makes an ordinary message at most this many times as large.
const PARSED_SIZE_FACTOR: usize = 5;
/// The minimum time between warnings about an unknown sync protocol version. Any peer can cause the
/// warning, and without this limit could flood the log.
const VERSION_WARNING_INTERVAL: Duration = Duration::from_secs(600);

pub(crate) struct Parser {
    pool: Arc<CpuPool>,
    large_parses: FairSemaphore,
    /// The budget for excess parsing memory, with one permit per byte.
    memory: Arc<Semaphore>,
    memory_limit: usize,
    /// Orders the waiters for `memory` fairly.
    memory_queue: FairSemaphore,
    limit_hits: IntCounterVec,
    version_logged_at: parking_lot::Mutex<Option<Instant>>,
}

pub(crate) struct ParsedMessage {
    pub(crate) message: PeerMessage,
    /// The bytes of memory that the parsed message uses beyond an ordinary message of the same
    /// length.
    pub(crate) excess: usize,
    /// The memory reserved for `excess`. `None` if `excess` is at most [`UNRESERVED_BYTES`].
    pub(crate) reservation: Option<OwnedSemaphorePermit>,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum ParseError {
    /// The message needs more than the whole memory budget.
    TooLarge,
    /// The peer disconnected while the message waited for memory or a thread.
    Disconnected,
    Panicked,
}

impl Parser {
    pub(crate) fn new(
        pool: Arc<CpuPool>,
        config: &WorkerConfig,
        metrics: &WorkerMetrics,
    ) -> Parser {
        let memory_limit = config.parse_memory.min(Semaphore::MAX_PERMITS);
        Parser {
            large_parses: FairSemaphore::new(
                (config.verify_threads / 2).min(MAX_LARGE_PARSES),
                pool.index(),
            ),
            memory: Arc::new(Semaphore::new(memory_limit)),
            memory_limit,
            memory_queue: FairSemaphore::new(1, pool.index()),
            pool,
            limit_hits: metrics.limit_hits.clone(),
            version_logged_at: parking_lot::Mutex::default(),
        }
    }

    /// Parses one message, which may first have to wait for memory or a thread. The wait ends with
    /// an error once `disconnected` is cancelled. The front-end stops counting a peer's messages in
    /// its memory budget when the peer disconnects, so a message that kept waiting would hold
    /// memory that no budget limits.
    pub(crate) async fn parse(
        &self,
        from: Submitter,
        bytes: Bytes,
        disconnected: &CancellationToken,
    ) -> Result<ParsedMessage, ParseError> {
        let length = bytes.len();
        let is_large = length > MAX_POOLED_BYTES;
        let excess = if is_large {
            let scan = self.run_on_pool(from, &bytes, excess_memory);
            scan.await.ok_or(ParseError::Panicked)?
        } else {
            consume_budget_for(length).await;
            excess_memory(&bytes)
        };

        let admission = async {
            let reservation = self.reserve(from, excess).await?;
            let thread = if is_large {
                Some(self.large_parses.acquire(from, length).await)
            } else {
                None
            };
            Ok((reservation, thread))
        };
        let (reservation, thread) = tokio::select! {
            biased;
            admitted = admission => admitted?,
            () = disconnected.cancelled() => return Err(ParseError::Disconnected),
        };

        let ((message, limit), reservation) = if is_large {
            // The thread keeps the permits, because it continues if this future is dropped.
            let work = move || {
                let _thread = thread;
                (parse_message(&bytes), reservation)
            };
            let result = tokio::task::spawn_blocking(work).await;
            result.map_err(|_| ParseError::Panicked)?
        } else {
            let result = if length > MAX_INLINE_BYTES {
                self.run_on_pool(from, &bytes, parse_message).await
            } else {
                catch_unwind(|| parse_message(&bytes)).ok()
            };
            (result.ok_or(ParseError::Panicked)?, reservation)
        };

        if let Some(limit) = limit {
            self.count_limit_hit(limit);
        }
        if let PeerMessage::UnknownVersion(version) = message {
            self.warn_about_version(version);
        }

        Ok(ParsedMessage {
            message,
            excess,
            reservation,
        })
    }

    /// Reserves the memory for `bytes` of messages whose peer has disconnected, which no other
    /// budget counts. `None` if that much is not free.
    pub(crate) fn try_reserve_abandoned(&self, bytes: usize) -> Option<OwnedSemaphorePermit> {
        let permits = u32::try_from(bytes.saturating_mul(PARSED_SIZE_FACTOR)).ok()?;
        let reservation = Arc::clone(&self.memory).try_acquire_many_owned(permits);
        if reservation.is_err() {
            self.count_limit_hit("parse_memory");
        }
        reservation.ok()
    }

    /// Runs `work` on the CPU pool. The pool's queue does not keep a cancelled call's message.
    async fn run_on_pool<T: Send + 'static>(
        &self,
        from: Submitter,
        bytes: &Bytes,
        work: fn(&[u8]) -> T,
    ) -> Option<T> {
        let message = Arc::new(bytes.clone());
        let queued = Arc::downgrade(&message);
        let job = move || queued.upgrade().map(|message| work(&message));
        let result = self.pool.run(from, estimate_micros(bytes.len()), job);
        result.await.flatten()
    }

    async fn reserve(
        &self,
        from: Submitter,
        bytes: usize,
    ) -> Result<Option<OwnedSemaphorePermit>, ParseError> {
        if bytes <= UNRESERVED_BYTES {
            return Ok(None);
        }
        if bytes > self.memory.available_permits() {
            self.count_limit_hit("parse_memory");
        }
        let permits = u32::try_from(bytes).ok();
        let permits = permits.filter(|_| bytes <= self.memory_limit);
        let permits = permits.ok_or(ParseError::TooLarge)?;
        let _queue_head = self.memory_queue.acquire(from, bytes).await;
        Ok(Arc::clone(&self.memory)
            .acquire_many_owned(permits)
            .await
            .ok())
    }

    fn warn_about_version(&self, version: u64) {
        let mut logged_at = self.version_logged_at.lock();
        if logged_at.is_none_or(|at| at.elapsed() >= VERSION_WARNING_INTERVAL) {
            *logged_at = Some(Instant::now());
            tracing::warn!(
                version,
                supported = Protocol::supported(),
                "a device uses another version of the sync protocol, so it cannot sync; upgrade \
                 Holdfast if that version is newer, or else the app"
            );
        }
    }

    fn count_limit_hit(&self, limit: &str) {
        self.limit_hits.with_label_values(&[limit]).inc();
    }
}

fn excess_memory(text: &[u8]) -> usize {
    let extra_values = count_values(text).saturating_sub(text.len() / BYTES_PER_VALUE);
    // Count each JSON value twice. The parser collects an array's elements on a stack and then
    // copies them into the finished array, so two copies exist for a moment.
    extra_values * 2 * size_of::<Value>()
}

/// Unwraps (04 §9) and checks (05 §4) a data message. Returns the message, and the name of the
/// protocol limit that it exceeds, if any.
fn parse_message(bytes: &[u8]) -> (PeerMessage, Option<&'static str>) {
    let envelope = match Envelope::parse(Frame::Binary(bytes)) {
        Ok(Some(envelope)) => envelope,
        Ok(None) => return (PeerMessage::Ignored, None),
        Err(_) => return (PeerMessage::Malformed, None),
    };
    let message = match envelope.kind {
        Kind::Sync => {
            let limit = exceeded_limit(&envelope.payload);
            return (parse_sync(envelope.payload), limit);
        }
        Kind::Who => PeerMessage::Who(envelope.payload),
        Kind::Live => PeerMessage::Live,
        Kind::Other(_) => PeerMessage::Ignored,
    };
    (message, None)
}

fn parse_sync(payload: Value) -> PeerMessage {
    match Message::from_json(payload) {
        Ok(Message::Versions(mut message)) => {
            // Dropping large invalid entries can be slow, so drop them here instead of on the
            // space's task.
            message.versions.retain(|entry| entry.as_object().is_some());
            PeerMessage::Sync(Message::Versions(message))
        }
        Ok(message) => PeerMessage::Sync(message),
        Err(MessageError::UnsupportedVersion(Some(version))) => {
            PeerMessage::UnknownVersion(version)
        }
        Err(_) => PeerMessage::Ignored,
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use minca_record::content_id::ContentId;

    #[test]
    fn another_sync_version_is_told_apart_from_other_ignored_messages() {
        let parse = |payload: &str| {
            parse_message(format!(r#"{{"type":"sync","payload":{payload}}}"#).as_bytes()).0
        };
        let newer = parse(r#"{"v":99,"type":"hello","sums":{}}"#);
        assert_matches!(newer, PeerMessage::UnknownVersion(99));
        for other in [r#"{"type":"hello"}"#, r#"{"v":8,"type":"new"}"#] {
            assert_matches!(parse(other), PeerMessage::Ignored);
        }
    }

    #[tokio::test]
    async fn only_large_messages_wait_for_a_thread_and_only_while_connected() {
        let metrics = WorkerMetrics::for_test();
        let config = WorkerConfig {
            verify_threads: 1,
            ..WorkerConfig::default()
        };
        let parser = Parser::new(
            Arc::new(CpuPool::start(1, Default::default(), &metrics).unwrap()),
            &config,
            &metrics,
        );
        let from = Submitter::host(ContentId::of(b"a"));
        let disconnected = CancellationToken::new();
        disconnected.cancel();
        let error = async |length| {
            let bytes = vec![b' '; length].into();
            parser.parse(from, bytes, &disconnected).await.err()
        };
        let thread = parser.large_parses.acquire(from, 1).await;
        assert_eq!(error(MAX_POOLED_BYTES).await, None);
        assert_eq!(
            error(MAX_POOLED_BYTES + 1).await,
            Some(ParseError::Disconnected)
        );
        drop(thread);
        assert_eq!(error(MAX_POOLED_BYTES + 1).await, None);
    }
}
