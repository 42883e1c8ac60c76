//! How a device compares hellos, reconciles collections and uploads versions (05 §6).

use std::collections::{BTreeSet, HashMap, HashSet, VecDeque};
use std::sync::Arc;

use minca_record::content_id::ContentId;
use minca_record::json;
use minca_sync::message::{
    Hello, Holds, MAX_HELLO_COLLECTIONS, MAX_IDS, Message, Reconcile, ReconcileReply, Reconciled,
    RequestId, Versions, is_system,
};
use minca_sync::negentropy::{
    FrameLimit, IdDiff, Initiator, InitiatorStep, Responder, ResponderStep, SortedItems, initiate,
};
use minca_sync::shallow::Depth;

use super::{Millis, SyncClient, is_stale};

/// A reconciliation that the device initiated.
pub(super) struct Session {
    id: RequestId,
    depth: Depth,
    /// A snapshot from the start of the session.
    items: Arc<SortedItems>,
    found: IdDiff,
    last_round_at: Millis,
    /// Whether a hello differed meanwhile. The device then reconciles again at once.
    repeats: bool,
}

impl Session {
    pub(super) fn is_stale(&self, now: Millis) -> bool {
        is_stale(self.last_round_at, now)
    }

    /// Records the differences that an answer shows. Returns the next round's message, if any.
    fn compare(&mut self, answer: Vec<u8>) -> Option<Vec<u8>> {
        let mut initiator = Initiator::new(answer, FrameLimit::SYNC).unwrap();
        loop {
            match initiator.step(&*self.items) {
                InitiatorStep::NeedsItems(_) => unreachable!("all items are in memory"),
                InitiatorStep::Found(diff) => self.record(diff),
                InitiatorStep::Done { diff, next } => {
                    self.record(diff);
                    return next;
                }
            }
        }
    }

    fn record(&mut self, diff: IdDiff) {
        self.found.have.extend(diff.have);
        self.found.need.extend(diff.need);
    }
}

impl SyncClient {
    pub(super) fn on_hello(&mut self, hello: &Hello) {
        assert_eq!(
            hello.depth,
            Depth::Full,
            "the host never asks for shallow sets"
        );
        if hello.sums.len() > MAX_HELLO_COLLECTIONS {
            return;
        }
        let ours = self.fingerprints();
        let mut names: BTreeSet<_> = ours.keys().chain(hello.sums.keys()).cloned().collect();
        if let Holds::Only(held) = &self.holds {
            names.extend(held.iter().cloned());
        }
        let (level, mut differing): (Vec<_>, Vec<_>) = names
            .into_iter()
            .filter(|name| self.holds.includes(name) && hello.holds.includes(name))
            .partition(|name| ours.get(name) == hello.sums.get(name));
        self.socket().host_holds = hello.holds.clone();
        for collection in &level {
            self.on_level(collection);
        }
        if differing.is_empty() {
            self.socket().matched_at = Some(self.now);
            self.mark_synced_if_idle();
        } else if self.initiates {
            differing.sort_by_key(|name| !is_system(name));
            for collection in &differing {
                self.start_session(collection);
            }
        } else if !hello.reply {
            self.send_hello(true);
        }
    }

    pub(super) fn on_reconcile(&mut self, round: Reconcile) {
        let collection = round.collection.unwrap();
        let reply = if self.holds.includes(&collection) {
            let items = self.store.items(&collection, round.depth);
            let mut responder = Responder::new(round.message.unwrap(), FrameLimit::SYNC).unwrap();
            let ResponderStep::Done(answer) = responder.step(&*items) else {
                unreachable!("all items are in memory");
            };
            ReconcileReply::Message(answer)
        } else {
            ReconcileReply::NotHeld
        };
        self.send(Message::Reconciled(Reconciled {
            id: round.id,
            reply,
        }));
    }

    pub(super) fn on_reconciled(&mut self, answer: Reconciled) {
        let sessions = &mut self.socket().sessions;
        let answered = sessions
            .extract_if(|_, session| session.id == answer.id)
            .next();
        let Some((collection, mut session)) = answered else {
            return;
        };
        let ReconcileReply::Message(message) = answer.reply else {
            self.end_session(&collection, &session);
            return self.mark_synced_if_idle();
        };
        match session.compare(message) {
            Some(message) => self.send_round(&collection, session, message),
            None => {
                self.end_session(&collection, &session);
                self.on_request_completed(&collection);
            }
        }
    }

    fn start_session(&mut self, collection: &str) {
        let now = self.now;
        if let Some(running) = self.socket().sessions.get_mut(collection)
            && !running.is_stale(now)
        {
            running.repeats = true;
            return;
        }
        let session = Session {
            id: self.next_request_id(),
            depth: self.depth,
            items: self.store.items(collection, self.depth),
            found: IdDiff::default(),
            last_round_at: now,
            repeats: false,
        };
        let message = initiate(&*session.items).unwrap();
        self.send_round(collection, session, message);
    }

    fn send_round(&mut self, collection: &str, mut session: Session, message: Vec<u8>) {
        self.send(Message::Reconcile(Reconcile {
            id: session.id,
            collection: Some(collection.into()),
            message: Some(message),
            depth: session.depth,
        }));
        session.last_round_at = self.now;
        self.socket().sessions.insert(collection.into(), session);
    }

    /// Transfers what a session found, however it ended.
    fn end_session(&mut self, collection: &str, session: &Session) {
        let mut need = newest_first(&session.found.need);
        need.retain(|id| !self.refused.contains(id));
        if is_system(collection) {
            self.socket().wants.push_front(collection, &need);
        } else {
            self.socket().wants.push_back(collection, &need);
        }
        self.send_wants();
        let mut have = self.group_by_record(newest_first(&session.found.have));
        while !have.is_empty() {
            self.send_versions(None, &mut have);
        }
        if session.repeats {
            self.start_session(collection);
        }
    }

    fn group_by_record(&self, mut ids: Vec<ContentId>) -> VecDeque<ContentId> {
        let key = |id: &ContentId| &self.store.get(id).unwrap().key;
        let mut positions = HashMap::new();
        for (position, id) in ids.iter().enumerate() {
            positions.entry(key(id)).or_insert(position);
        }
        ids.sort_by_cached_key(|id| positions[key(id)]);
        ids.into()
    }

    /// Sends one message with versions from the front of `ids`.
    pub(super) fn send_versions(
        &mut self,
        request: Option<RequestId>,
        ids: &mut VecDeque<ContentId>,
    ) {
        let mut versions = Vec::new();
        let mut bytes = 0;
        while versions.len() < MAX_IDS
            && bytes < self.config.message_bytes
            && let Some(id) = ids.pop_front()
        {
            if let Some(version) = self.store.get(&id) {
                bytes += version.json.len();
                versions.push(json::from_slice(&version.json, json::MAX_MESSAGE_DEPTH).unwrap());
            }
        }
        self.counters.versions_uploaded += versions.len();
        self.counters.bytes_uploaded += bytes;
        self.send(Message::Versions(Versions {
            id: request,
            versions,
        }));
    }
}

/// Rounds find ids oldest first, and may find an id twice.
fn newest_first(digests: &[[u8; 32]]) -> Vec<ContentId> {
    let mut seen = HashSet::new();
    let ids = digests.iter().rev().copied().map(ContentId::from_digest);
    ids.filter(|id| seen.insert(*id)).collect()
}
