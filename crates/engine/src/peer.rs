//! The state of one connected peer.

use std::collections::{BTreeSet, VecDeque};

use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_sync::message::{Hello, Holds, Message, RequestId};
use minca_sync::shallow::Depth;

use crate::config::EngineConfig;
use crate::confirmation::Unconfirmed;
use crate::cpu_limiter::Throttled;
use crate::event::{Millis, PeerMessage};
use crate::files::Downloads;
use crate::hello::HelloSchedule;
use crate::id_set::IdSet;
use crate::pipeline::BatchId;
use crate::presence::Presence;
use crate::responder::PendingReconcile;
use crate::session::Session;
use crate::wants::WantQueue;
use limits::RateLimiter;

/// A peer's request rate limits.
#[derive(Debug)]
pub(crate) struct Rates {
    pub(crate) hellos: RateLimiter,
    sessions: RateLimiter,
    wants: RateLimiter,
    pub(crate) file_wants: RateLimiter,
    pub(crate) whos: RateLimiter,
    /// Sessions that the peer started, oldest first, with their round counts.
    served: VecDeque<(RequestId, usize)>,
    rounds_per_session: usize,
}

/// Sessions tracked per peer. Each round of an untracked session counts as a new session.
const MAX_TRACKED_SESSIONS: usize = 64;

impl Rates {
    fn new(config: &EngineConfig) -> Rates {
        Rates {
            hellos: RateLimiter::per_minute(config.hellos_per_minute),
            sessions: RateLimiter::per_minute(config.sessions_per_minute),
            wants: RateLimiter::per_minute(config.wants_per_minute),
            file_wants: RateLimiter::per_minute(config.file_wants_per_minute),
            whos: RateLimiter::per_minute(config.whos_per_minute),
            served: VecDeque::new(),
            rounds_per_session: config.rounds_per_session,
        }
    }

    /// Counts a request against its rate limit.
    ///
    /// # Errors
    /// The limit is exhausted.
    pub(crate) fn take(&mut self, message: &PeerMessage, now: Millis) -> Result<(), Throttled> {
        let rate = match message {
            PeerMessage::Sync(Message::Want(_)) => &mut self.wants,
            PeerMessage::Sync(Message::Reconcile(reconcile)) => {
                let max = self.rounds_per_session;
                let known = self.served.iter_mut().find(|(id, _)| *id == reconcile.id);
                if let Some((_, rounds)) = known.filter(|(_, rounds)| *rounds < max) {
                    *rounds += 1;
                    return Ok(());
                }
                &mut self.sessions
            }
            _ => return Ok(()),
        };
        let free_at = rate.free_at();
        if free_at > now {
            let limit = "request_rate";
            return Err(Throttled { limit, free_at });
        }
        rate.charge(1, now);
        if let PeerMessage::Sync(Message::Reconcile(reconcile)) = message {
            self.served.retain(|(id, _)| *id != reconcile.id);
            self.served.push_back((reconcile.id, 1));
            if self.served.len() > MAX_TRACKED_SESSIONS {
                self.served.pop_front();
            }
        }
        Ok(())
    }
}

/// A connected peer. Its state is dropped on disconnect (05 §6.1).
#[derive(Debug)]
pub(crate) struct Peer {
    pub(crate) did: Did,
    /// Opaque id of the client address.
    pub(crate) address: u64,
    /// The account that its `who` proved (04 §6.4).
    pub(crate) account: Option<Did>,
    /// Its last message that changed access.
    pub(crate) changed_access: Option<BatchId>,
    /// `None` in a public space, which every peer may read.
    pub(crate) presence: Option<Presence>,
    /// Messages not handled yet, in order, with their lengths.
    pub(crate) inbox: VecDeque<(PeerMessage, usize)>,
    /// A response or `who` check is pending, which blocks the inbox.
    pub(crate) answering: bool,
    /// The pending request, if it is a `reconcile`.
    pub(crate) reconciling: Option<Box<PendingReconcile>>,
    /// Its next message waits for ingest capacity.
    pub(crate) in_line: bool,
    pub(crate) rates: Rates,
    /// Its next message waits for a rate limit until then.
    pub(crate) throttled_until: Option<Millis>,
    /// Its next message waits for CPU budget.
    pub(crate) awaits_budget: bool,
    /// Its newest hello that exceeded the rate limit.
    pub(crate) late_hello: Option<Hello>,
    /// Bytes sent that the socket has not accepted yet.
    pub(crate) backlog: usize,
    /// Malformed messages so far (04 §7.2).
    pub(crate) malformed: u32,
    /// From its last hello; `None` before the first.
    pub(crate) holds: Option<Holds>,
    /// The item sets that its last hello asked to compare (05 §5.1).
    pub(crate) depth: Depth,
    /// Differing collections whose sessions have not started.
    pub(crate) queued_sessions: BTreeSet<String>,
    /// Memory used by the names in `holds`, `late_hello` and `queued_sessions`.
    pub(crate) name_bytes: usize,
    /// Sessions that the host initiated.
    pub(crate) sessions: Vec<Session>,
    /// A hello with `reply` is owed once nothing is in flight with it.
    pub(crate) owes_level_hello: bool,
    /// When that hello is sent even with transfers in flight.
    pub(crate) level_hello_due: Millis,
    pub(crate) wants: WantQueue,
    /// It has sent a version that had to wait for a dependency.
    pub(crate) sent_waiting: bool,
    pub(crate) offers: Offers,
    pub(crate) serving: Downloads,
    pub(crate) hellos: HelloSchedule,
    pub(crate) unconfirmed: Unconfirmed,
}

/// Versions that a peer lacks and is to be sent.
#[derive(Debug, Default)]
pub(crate) struct Offers {
    /// All ids that have not been sent yet.
    pub(crate) ids: IdSet,
    /// Ids whose records are not known yet, newest first.
    pub(crate) to_group: VecDeque<ContentId>,
    /// Ids in sending order, one list per record.
    grouped: VecDeque<Vec<ContentId>>,
    /// A read is in flight.
    pub(crate) reading: bool,
    /// Backlog bytes up to the end of the last offer.
    pub(crate) backlog: usize,
    /// Reads are paused until then by the CPU limit.
    pub(crate) throttled_until: Option<Millis>,
}

impl Offers {
    pub(crate) fn is_empty(&self) -> bool {
        self.ids.is_empty()
    }

    /// Appends ids, skipping those already queued.
    pub(crate) fn add(&mut self, ids: impl Iterator<Item = ContentId>, collection: &str) {
        let noted = &mut self.ids;
        let new = ids.filter(|id| noted.insert(*id, collection));
        self.to_group.extend(new);
    }

    /// Whether ids are ready to be sent.
    pub(crate) fn is_grouped(&self) -> bool {
        !self.grouped.is_empty()
    }

    pub(crate) fn put(&mut self, records: Vec<Vec<ContentId>>) {
        self.grouped.extend(records);
    }

    /// Requeues ids that did not fit in a message, at the front.
    pub(crate) fn put_back(&mut self, ids: Vec<ContentId>) {
        self.grouped.push_front(ids);
    }

    /// Takes up to `max` ids. A record is split only if it has more than `max` versions.
    pub(crate) fn next_message(&mut self, max: usize) -> Vec<ContentId> {
        let mut ids = Vec::new();
        while let Some(mut record) = self.grouped.pop_front() {
            if ids.is_empty() && record.len() > max {
                self.grouped.push_front(record.split_off(max));
                ids = record;
                break;
            }
            if ids.len() + record.len() > max {
                self.grouped.push_front(record);
                break;
            }
            ids.extend(record);
        }
        ids
    }
}

impl Peer {
    pub(crate) fn new(
        did: Did,
        address: u64,
        presence: Option<Presence>,
        want_size: usize,
        config: &EngineConfig,
        now: Millis,
    ) -> Peer {
        Peer {
            did,
            address,
            account: None,
            changed_access: None,
            presence,
            inbox: VecDeque::new(),
            answering: false,
            reconciling: None,
            in_line: false,
            rates: Rates::new(config),
            throttled_until: None,
            awaits_budget: false,
            late_hello: None,
            backlog: 0,
            malformed: 0,
            holds: None,
            depth: Depth::Full,
            queued_sessions: BTreeSet::new(),
            name_bytes: 0,
            sessions: Vec::new(),
            owes_level_hello: false,
            level_hello_due: 0,
            wants: WantQueue::new(want_size),
            sent_waiting: false,
            offers: Offers::default(),
            serving: Downloads::default(),
            hellos: HelloSchedule::new(now),
            unconfirmed: Unconfirmed::default(),
        }
    }

    /// Whether the peer holds a collection. Before its first hello it is sent everything (05 §7).
    pub(crate) fn wants_pushed(&self, collection: &str) -> bool {
        self.holds
            .as_ref()
            .is_none_or(|holds| holds.includes(collection))
    }

    pub(crate) fn is_throttled(&self) -> bool {
        self.awaits_budget || self.throttled_until.is_some()
    }

    /// Whether no session, want or offer is pending (05 §6.5).
    pub(crate) fn is_quiet(&self) -> bool {
        self.sessions.is_empty()
            && self.queued_sessions.is_empty()
            && self.wants.is_empty()
            && self.offers.is_empty()
    }

    /// The number of ids in its sessions, wants and offers.
    pub(crate) fn tracked_ids(&self) -> usize {
        let in_sessions: usize = self.sessions.iter().map(Session::tracked_ids).sum();
        in_sessions + self.wants.ids().len() + self.offers.ids.len()
    }
}
