//! What an engine knows of one connected peer.

use std::collections::{BTreeSet, VecDeque};

use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_sync::message::{Hello, Holds, Message, RequestId};
use minca_sync::shallow::Depth;

use crate::answer::Answering;
use crate::config::EngineConfig;
use crate::confirmation::Unconfirmed;
use crate::event::{Millis, PeerMessage};
use crate::files::Serving;
use crate::hello::HelloSchedule;
use crate::intake::TakeId;
use crate::noted::Noted;
use crate::presence::Presence;
use crate::rate::{Over, Rate};
use crate::session::Session;
use crate::wants::WantQueue;

/// How often a peer may ask for what.
#[derive(Debug)]
pub(crate) struct Rates {
    pub(crate) hellos: Rate,
    sessions: Rate,
    wants: Rate,
    pub(crate) file_wants: Rate,
    pub(crate) whos: Rate,
    /// Sessions it began, newest last, with their rounds so far.
    served: VecDeque<(RequestId, usize)>,
    rounds_per_session: usize,
}

/// Sessions of a peer that are known as begun. It is served more all the same, each
/// further round counting as a session.
const SESSIONS_KNOWN: usize = 64;

impl Rates {
    fn new(config: &EngineConfig) -> Rates {
        Rates {
            hellos: Rate::per_minute(config.hellos_per_minute),
            sessions: Rate::per_minute(config.sessions_per_minute),
            wants: Rate::per_minute(config.wants_per_minute),
            file_wants: Rate::per_minute(config.file_wants_per_minute),
            whos: Rate::per_minute(config.whos_per_minute),
            served: VecDeque::new(),
            rounds_per_session: config.rounds_per_session,
        }
    }

    /// Takes from the rate of what a message asks for.
    ///
    /// # Errors
    /// That is used up.
    pub(crate) fn take(&mut self, message: &PeerMessage, now: Millis) -> Result<(), Over> {
        let rate = match message {
            PeerMessage::Sync(Message::Want(_)) => &mut self.wants,
            PeerMessage::Sync(Message::Reconcile(reconcile)) => {
                let most = self.rounds_per_session;
                let known = self.served.iter_mut().find(|(id, _)| *id == reconcile.id);
                if let Some((_, rounds)) = known.filter(|(_, rounds)| *rounds < most) {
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
            return Err(Over { limit, free_at });
        }
        rate.take(now);
        if let PeerMessage::Sync(Message::Reconcile(reconcile)) = message {
            self.served.retain(|(id, _)| *id != reconcile.id);
            self.served.push_back((reconcile.id, 1));
            if self.served.len() > SESSIONS_KNOWN {
                self.served.pop_front();
            }
        }
        Ok(())
    }
}

/// One connected peer. All of it is forgotten when its socket is gone (05 §6.1).
#[derive(Debug)]
pub(crate) struct Peer {
    pub(crate) did: Did,
    /// Stands for the address it comes from.
    pub(crate) address: u64,
    /// The account it showed, if it did (04 §6.4).
    pub(crate) shown: Option<Did>,
    /// Its last message that changed access.
    pub(crate) changed_access: Option<TakeId>,
    /// What decides what it may be sent; `None` in a public space, where that is everything.
    pub(crate) presence: Option<Presence>,
    /// Messages not handled yet, in order, with their lengths.
    pub(crate) inbox: VecDeque<(PeerMessage, usize)>,
    /// A message whose answer takes something from the store, or that is being checked; the
    /// next one waits.
    pub(crate) answering: bool,
    /// That message, where it is a `reconcile`.
    pub(crate) reconciling: Option<Box<Answering>>,
    /// Its next message waits for room in the intake.
    pub(crate) in_line: bool,
    pub(crate) rates: Rates,
    /// Its next message is over a rate until then.
    pub(crate) held_until: Option<Millis>,
    /// It waits until more work may be done for it.
    pub(crate) waits_for_work: bool,
    /// Its newest hello that was over the rate.
    pub(crate) late_hello: Option<Hello>,
    /// Bytes given to the socket that it has not taken yet.
    pub(crate) unsent: usize,
    /// Malformed messages so far (04 §7.2).
    pub(crate) malformed: u32,
    /// What it holds, by its last hello; `None` before its first.
    pub(crate) holds: Option<Holds>,
    /// The item sets that its last hello asked to compare (05 §5.1).
    pub(crate) depth: Depth,
    /// Collections that differed at its last hello and whose sessions have not begun.
    pub(crate) to_begin: BTreeSet<String>,
    /// What the names take that its hello left here, in `holds`, `late_hello` and `to_begin`.
    pub(crate) name_bytes: usize,
    /// Sessions with it in which this host initiates.
    pub(crate) sessions: Vec<Session>,
    /// A hello with `reply` is owed once nothing is in flight with it.
    pub(crate) owes_level_hello: bool,
    /// When it is said though something is in flight.
    pub(crate) level_hello_due: Millis,
    pub(crate) wants: WantQueue,
    /// It has sent a version that had to wait for a dependency.
    pub(crate) sent_waiting: bool,
    /// Versions it lacks, in the order they are to be sent.
    pub(crate) offers: Offers,
    /// What it asked for of files.
    pub(crate) serving: Serving,
    pub(crate) hellos: HelloSchedule,
    pub(crate) unconfirmed: Unconfirmed,
}

/// What is sent to a peer because it lacks it.
#[derive(Debug, Default)]
pub(crate) struct Offers {
    /// Everything that is to be sent, until it is.
    pub(crate) noted: Noted,
    /// Ids whose records are not known yet, newest first.
    pub(crate) to_group: VecDeque<ContentId>,
    /// Ids in the order they are to go out, each list of one record.
    grouped: VecDeque<Vec<ContentId>>,
    /// A read for them is under way.
    pub(crate) reading: bool,
    /// Bytes that the socket is to take until it has the last message of them.
    pub(crate) unsent: usize,
    /// No more is read of them until then: so much work was done for the peer.
    pub(crate) held_until: Option<Millis>,
}

impl Offers {
    pub(crate) fn is_empty(&self) -> bool {
        self.noted.is_empty()
    }

    /// Adds ids of a collection at the end, but those that are to be sent anyway.
    pub(crate) fn add(&mut self, ids: impl Iterator<Item = ContentId>, collection: &str) {
        let noted = &mut self.noted;
        let new = ids.filter(|id| noted.insert(*id, collection));
        self.to_group.extend(new);
    }

    /// Whether a message could be made of what is here.
    pub(crate) fn is_grouped(&self) -> bool {
        !self.grouped.is_empty()
    }

    /// Adds records' ids at the end.
    pub(crate) fn put(&mut self, records: Vec<Vec<ContentId>>) {
        self.grouped.extend(records);
    }

    /// Puts ids back that a message had no room for: they go first in the next.
    pub(crate) fn put_back(&mut self, ids: Vec<ContentId>) {
        self.grouped.push_front(ids);
    }

    /// The ids of the next message, at most `most`: whole records while they fit.
    /// A record with more than `most` goes over several.
    pub(crate) fn next_message(&mut self, most: usize) -> Vec<ContentId> {
        let mut ids = Vec::new();
        while let Some(mut record) = self.grouped.pop_front() {
            if ids.is_empty() && record.len() > most {
                self.grouped.push_front(record.split_off(most));
                ids = record;
                break;
            }
            if ids.len() + record.len() > most {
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
            shown: None,
            changed_access: None,
            presence,
            inbox: VecDeque::new(),
            answering: false,
            reconciling: None,
            in_line: false,
            rates: Rates::new(config),
            held_until: None,
            waits_for_work: false,
            late_hello: None,
            unsent: 0,
            malformed: 0,
            holds: None,
            depth: Depth::Full,
            to_begin: BTreeSet::new(),
            name_bytes: 0,
            sessions: Vec::new(),
            owes_level_hello: false,
            level_hello_due: 0,
            wants: WantQueue::new(want_size),
            sent_waiting: false,
            offers: Offers::default(),
            serving: Serving::default(),
            hellos: HelloSchedule::new(now),
            unconfirmed: Unconfirmed::default(),
        }
    }

    /// Whether the peer holds a collection, as far as it said. One that said no
    /// hello yet gets everything (05 §7).
    pub(crate) fn wants_pushed(&self, collection: &str) -> bool {
        self.holds
            .as_ref()
            .is_none_or(|holds| holds.includes(collection))
    }

    /// Whether its next message waits for an allowance of the peer or its party.
    pub(crate) fn is_held_up(&self) -> bool {
        self.waits_for_work || self.held_until.is_some()
    }

    /// Whether no session, ask or offer is under way with it (05 §6.5).
    pub(crate) fn is_quiet(&self) -> bool {
        self.sessions.is_empty()
            && self.to_begin.is_empty()
            && self.wants.is_empty()
            && self.offers.is_empty()
    }

    /// Ids noted of it: found in sessions, to be asked for, to be sent.
    pub(crate) fn ids_noted(&self) -> usize {
        let in_sessions: usize = self.sessions.iter().map(Session::ids_noted).sum();
        in_sessions + self.wants.noted().len() + self.offers.noted.len()
    }
}
