//! How a device stores the versions that it receives, and requests those that they refer to
//! (05 §8, §9).

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use minca_record::content_id::ContentId;
use minca_record::json::Value;
use minca_record::protocol::Protocol;
use minca_record::requirement::ACCESS_COLLECTIONS;
use minca_record::version::Version;
use minca_sync::message::{Holds, MAX_STORED_IDS, Message, RequestId, Stored, is_system};
use minca_sync::shallow::Depth;

use super::SyncClient;

impl SyncClient {
    /// Handles a `versions` message or a push. `request` is the `want` that the message answers.
    pub(super) fn on_versions(&mut self, request: Option<RequestId>, versions: Vec<Value>) {
        let mut versions: Vec<_> = versions
            .into_iter()
            .map(|version| Version::from_json(version).unwrap())
            .collect();
        for version in &versions {
            let id = version.id();
            self.counters.versions_received += 1;
            self.counters.duplicates += usize::from(self.has_received(&id));
            self.counters.versions_unrequested += usize::from(!self.requested.contains(&id));
        }
        let Some(request) = request else {
            return self.ingest(versions);
        };
        self.counters.answers_received += 1;
        // The device ignores the answer to a request that it has given up on.
        let Some(requested) = self.socket().wants.requested_by(request) else {
            return;
        };
        versions.retain(|version| requested.contains(&version.id()));
        let last = versions.last().map(Version::id);
        self.ingest(versions);
        let wants = &mut self.socket().wants;
        let want = wants.close(request);
        // An answer may stop at 1 MiB, so the device asks again for the ids after its last version.
        if let Some(position) = want.ids.iter().position(|id| Some(*id) == last) {
            wants.push_front(&want.collection, &want.ids[position + 1..]);
        }
        self.send_wants();
        self.on_request_completed(&want.collection);
    }

    fn has_received(&self, id: &ContentId) -> bool {
        self.store.contains(id) || self.waiting.contains(id) || self.refused.contains(id)
    }

    fn accepts_key(&self, version: &Version) -> bool {
        let root = version.claimed_root().unwrap_or_default();
        let rule = Protocol::allowing(version.key(), root, version.collection());
        version.seq() > 0 || rule.is_none_or(|rule| rule == self.protocol)
    }

    fn ingest(&mut self, mut versions: Vec<Version>) {
        versions.retain(|version| self.holds.includes(version.collection()));
        // The sort is stable, so versions with equal `seq` stay in the host's order.
        versions.sort_by_key(|version| {
            (version.collection() != "sys.collection").then(|| version.seq())
        });
        let mut queue = VecDeque::from(versions);
        let mut stored = Vec::new();
        // The history takes in a message's access changes only after the whole message.
        let mut new_changes = BTreeSet::new();
        let mut ancestors: BTreeMap<Box<str>, BTreeSet<ContentId>> = BTreeMap::new();
        while let Some(version) = queue.pop_front() {
            if !self.accepts_key(&version) || self.refused.contains(&version.id()) {
                self.refused.insert(version.id());
                continue;
            }
            // A shallow copy trusts the host for the versions between the first and the current.
            let prev = version.prev().filter(|_| self.depth == Depth::Full);
            let chain = prev.into_iter().chain(version.genesis());
            // The space's id stands for the constitution, which every device has.
            let seen = version.seen().iter().copied();
            let seen = seen.filter(|id| Some(*id) != version.space());
            let is_absent = |id: &ContentId| !self.store.contains(id);
            let mut unknown = seen.filter(|id| is_absent(id) || new_changes.contains(id));
            if let Some(missing) = chain.clone().find(is_absent).or_else(|| unknown.next()) {
                ancestors
                    .entry(version.collection().into())
                    .or_default()
                    .extend(chain);
                self.waiting.insert(version, missing);
                continue;
            }
            self.check_line(&version);
            self.waiting.remove(&version.id());
            let is_change = ACCESS_COLLECTIONS.contains(&version.collection());
            if is_change && !self.store.contains(&version.id()) {
                new_changes.insert(version.id());
            }
            if !(version.is_stub() && self.store.contains(&version.id())) {
                self.store.insert(&version);
            }
            stored.push(version.id());
            // Waiting versions are tried again only in a message that stores something.
            for id in self.untried_changes.drain(..).chain([version.id()]) {
                queue.extend(self.waiting.release(&id));
            }
        }
        self.untried_changes.extend(new_changes);
        self.acknowledge(&stored);
        for (collection, ids) in ancestors {
            self.want_ancestors(&collection, ids);
        }
    }

    /// A partial copy requests a missing `log.prev` at once, even if the same message contains it.
    fn check_line(&mut self, version: &Version) {
        let collection = version.collection();
        if let Some(gaps) = self.gaps.get_mut(collection) {
            gaps.remove(&version.id());
        }
        if self.holds == Holds::All || self.depth == Depth::Shallow || is_system(collection) {
            return;
        }
        if let Some(prev) = version.log().prev
            && !self.store.contains(&prev)
            && self.gaps.entry(collection.into()).or_default().insert(prev)
        {
            self.want(collection, &[prev]);
        }
    }

    fn acknowledge(&mut self, stored: &[ContentId]) {
        if stored.is_empty() {
            return;
        }
        for ids in stored.chunks(MAX_STORED_IDS) {
            self.send(Message::Stored(Stored { ids: ids.to_vec() }));
        }
        self.is_synced = false;
        let collections = self.store.collection_count();
        let now = self.now;
        self.socket().hellos.on_versions_stored(collections, now);
    }

    /// Requests the ancestors of waiting versions, unless a running request will bring them.
    fn want_ancestors(&mut self, collection: &str, ids: BTreeSet<ContentId>) {
        if self.socket().sessions.contains_key(collection) {
            return;
        }
        let missing: Vec<_> = ids
            .into_iter()
            .filter(|id| !self.has_received(id) && !self.socket().wants.contains(id))
            .collect();
        self.want(collection, &missing);
    }
}
