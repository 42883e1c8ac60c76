//! A buffer for versions that cannot be judged yet. Each waits for its predecessor, its record's
//! first version, an access change in its `seen`, or an access change that mentions its account
//! (02 §9.5, "later").
//!
//! Versions wait in their encoded form, because a parsed body can take 18 times as much memory.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::json::{MAX_MESSAGE_DEPTH, from_slice};
use minca_record::version::{MAX_VERSION_BYTES, VerifiedVersion, Version};

use super::gatekeeper::Dependency;

/// Memory limit for the versions of accounts that the access history names. It is large because
/// peers send newest first, so a whole history may be pending. A member keeps all its versions in
/// memory anyway.
const MAX_NAMED_BYTES: usize = 512 << 20;

/// Memory limit for the versions of all other accounts, which anyone can sign. The largest version
/// fits.
const MAX_UNNAMED_BYTES: usize = MAX_VERSION_BYTES + (1 << 20);

/// An upper estimate of the memory per version, without its encoding and its collection's name.
const ENTRY_BYTES: usize = 1_536;

/// A verified version that is waiting for a dependency.
#[derive(Debug)]
pub(super) struct PendingVersion {
    encoded: Box<[u8]>,
    author: Did,
    root: Did,
    collection: Box<str>,
    prev: Option<ContentId>,
    is_stub: bool,
    /// The peers that sent the version. Each gets an acknowledgement once it is stored.
    senders: BTreeSet<Did>,
    dependency: Dependency,
    /// The position in the order of arrival.
    arrival: u64,
}

impl PendingVersion {
    /// Parses the version again, and returns it with its senders.
    pub(super) fn decode(self) -> Option<(VerifiedVersion, BTreeSet<Did>)> {
        let value = from_slice(&self.encoded, MAX_MESSAGE_DEPTH).ok()?;
        let verified = VerifiedVersion {
            version: Version::from_json(value).ok()?,
            author: self.author,
            root: self.root,
        };
        Some((verified, self.senders))
    }

    fn memory(&self) -> usize {
        ENTRY_BYTES + self.encoded.len() + self.collection.len()
    }
}

/// The versions that count against one memory limit.
#[derive(Debug, Default)]
struct Share {
    by_arrival: BTreeMap<u64, ContentId>,
    bytes: usize,
}

impl Share {
    fn insert(&mut self, id: ContentId, pending: &PendingVersion) {
        self.by_arrival.insert(pending.arrival, id);
        self.bytes += pending.memory();
    }

    fn remove(&mut self, pending: &PendingVersion) {
        if self.by_arrival.remove(&pending.arrival).is_some() {
            self.bytes -= pending.memory();
        }
    }

    /// Returns the earliest arrival if the share is larger than `max_bytes`.
    fn excess(&self, max_bytes: usize) -> Option<ContentId> {
        let (_, id) = self.by_arrival.first_key_value()?;
        (self.bytes > max_bytes).then_some(*id)
    }
}

/// The pending versions of a space. When a share is full, its earliest arrival is evicted; a later
/// reconciliation finds it again.
#[derive(Debug, Default)]
pub(super) struct PendingBuffer {
    versions: HashMap<ContentId, Box<PendingVersion>>,
    /// The ids that wait for each dependency, by arrival.
    by_dependency: HashMap<Dependency, BTreeMap<u64, ContentId>>,
    /// Every version starts here.
    unnamed: Share,
    /// The versions that overflowed from `unnamed`, and whose accounts were named by then.
    named: Share,
    arrivals: u64,
}

impl PendingBuffer {
    /// Buffers a version until `dependency` arrives. `is_named` returns whether the access history
    /// names an account. Returns the senders of the versions that were evicted.
    pub(super) fn add(
        &mut self,
        verified: &VerifiedVersion,
        mut senders: BTreeSet<Did>,
        dependency: Dependency,
        is_named: impl Fn(&Did) -> bool,
    ) -> BTreeSet<Did> {
        let version = &verified.version;
        let id = version.id();
        if let Some(known) = self.versions.get_mut(&id)
            && (version.is_stub() || !known.is_stub)
        {
            known.senders.extend(senders);
            return BTreeSet::new();
        }
        if let Some(stub) = self.remove(id) {
            senders.extend(stub.senders);
        }
        self.arrivals += 1;
        let pending = PendingVersion {
            encoded: version.encode().into(),
            author: verified.author,
            root: verified.root,
            collection: version.collection().into(),
            prev: version.prev(),
            is_stub: version.is_stub(),
            senders,
            dependency,
            arrival: self.arrivals,
        };
        self.unnamed.insert(id, &pending);
        let dependents = self.by_dependency.entry(dependency).or_default();
        dependents.insert(pending.arrival, id);
        self.versions.insert(id, Box::new(pending));
        self.evict(is_named)
    }

    fn evict(&mut self, is_named: impl Fn(&Did) -> bool) -> BTreeSet<Did> {
        let mut senders = BTreeSet::new();
        while let Some(id) = self.unnamed.excess(MAX_UNNAMED_BYTES)
            && let Some(pending) = self.versions.get(&id)
        {
            if is_named(&pending.root) {
                self.unnamed.remove(pending);
                self.named.insert(id, pending);
            } else if let Some(evicted) = self.remove(id) {
                senders.extend(evicted.senders);
            }
        }
        while let Some(id) = self.named.excess(MAX_NAMED_BYTES)
            && let Some(evicted) = self.remove(id)
        {
            senders.extend(evicted.senders);
        }
        senders
    }

    /// Removes and returns the versions that were waiting for `dependency`.
    pub(super) fn take(&mut self, dependency: Dependency) -> Vec<PendingVersion> {
        let ids = self.by_dependency.remove(&dependency).unwrap_or_default();
        ids.into_values().filter_map(|id| self.remove(id)).collect()
    }

    pub(super) fn contains(&self, id: &ContentId) -> bool {
        self.versions.contains_key(id)
    }

    /// Returns whether a pending version names `id` as its `prev`.
    pub(super) fn has_successor_of(&self, id: ContentId) -> bool {
        let waiting = self.by_dependency.get(&Dependency::Version(id));
        let mut waiting = waiting
            .into_iter()
            .flat_map(BTreeMap::values)
            .filter_map(|id| self.versions.get(id));
        waiting.any(|pending| pending.prev == Some(id))
    }

    /// Returns the ids and collections of the pending versions that `peer` sent.
    pub(super) fn sent_by(&self, peer: Did) -> impl Iterator<Item = (ContentId, &str)> {
        let all = self.versions.iter();
        let sent = all.filter(move |(_, pending)| pending.senders.contains(&peer));
        sent.map(|(id, pending)| (*id, &*pending.collection))
    }

    pub(super) fn len(&self) -> usize {
        self.versions.len()
    }

    fn remove(&mut self, id: ContentId) -> Option<PendingVersion> {
        let pending = self.versions.remove(&id)?;
        self.unnamed.remove(&pending);
        self.named.remove(&pending);
        if let Some(others) = self.by_dependency.get_mut(&pending.dependency) {
            others.remove(&pending.arrival);
            if others.is_empty() {
                self.by_dependency.remove(&pending.dependency);
            }
        }
        Some(*pending)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::identity::Account;
    use crate::model::space::draft::{Draft, Position};
    use crate::storage::local_store::to_stub;
    use clock::UnixTime;
    use minca_record::version::{Chain, LogPosition};

    /// Returns a version whose predecessor's id is the hash of `after`.
    fn version(number: u64, after: &str, bytes: usize) -> VerifiedVersion {
        let prev = ContentId::of(after.as_bytes());
        let chain = Chain {
            prev,
            genesis: prev,
        };
        let position = Position {
            seq: 1,
            chain: Some(chain),
        };
        let log = LogPosition { n: 0, prev: None };
        let now = UnixTime::from_milliseconds(number);
        let space = ContentId::of(b"space");
        let draft = Draft::new(space, "app.note", "k", position, log, now);
        let object = draft.body("x".repeat(bytes).into());
        let account = Account::from_seed([8; 16]);
        let object = object.sign(account.root_key());
        VerifiedVersion {
            version: Version::from_json(object.into()).unwrap(),
            author: account.did(),
            root: account.did(),
        }
    }

    fn version_dependency(name: &[u8]) -> Dependency {
        Dependency::Version(ContentId::of(name))
    }

    fn senders(number: u8) -> BTreeSet<Did> {
        [Account::from_seed([number; 16]).did()].into()
    }

    #[test]
    fn take_returns_dependents_with_all_their_senders() {
        let mut buffer = PendingBuffer::default();
        let missing = version_dependency(b"a");
        for (number, sender) in [(1, 1), (2, 1), (1, 2)] {
            buffer.add(&version(number, "a", 1), senders(sender), missing, |_| true);
        }
        buffer.add(
            &version(3, "b", 1),
            senders(1),
            version_dependency(b"b"),
            |_| true,
        );
        assert_eq!(buffer.len(), 3);
        let unblocked = buffer.take(missing);
        let sender_counts: Vec<usize> = unblocked
            .iter()
            .map(|pending| pending.senders.len())
            .collect();
        assert_eq!(sender_counts, [2, 1]);
        assert_eq!(buffer.len(), 1);
        assert!(buffer.take(missing).is_empty());
    }

    #[test]
    fn body_that_replaces_a_stub_counts_toward_the_limit() {
        let mut buffer = PendingBuffer::default();
        let dependency = version_dependency(b"a");
        let whole = version(1, "a", 10_000);
        let mut stub = version(1, "a", 10_000);
        stub.version = to_stub(&stub.version);
        buffer.add(&stub, senders(1), dependency, |_| true);
        assert!(buffer.unnamed.bytes < 10_000);

        buffer.add(&whole, senders(2), dependency, |_| true);
        assert!(buffer.unnamed.bytes > 10_000);
        let (decoded, senders) = buffer.take(dependency).remove(0).decode().unwrap();
        assert_eq!(decoded.version.encode(), whole.version.encode());
        assert_eq!(senders.len(), 2);
        assert_eq!(buffer.unnamed.bytes, 0);
    }

    #[test]
    fn only_unnamed_accounts_are_held_to_the_small_limit() {
        let dependency_for = |number: u64| version_dependency(&number.to_be_bytes());
        let versions: Vec<VerifiedVersion> = (0..20)
            .map(|number| version(number, "a", 1_000_000))
            .collect();
        for (is_named, kept) in [(false, 16), (true, 20)] {
            let mut buffer = PendingBuffer::default();
            let mut losers = BTreeSet::new();
            for (number, version) in (0..).zip(&versions) {
                let dependency = dependency_for(number);
                losers.extend(buffer.add(version, senders(1), dependency, |_| is_named));
            }
            assert_eq!(buffer.len(), kept);
            assert_eq!(losers.is_empty(), is_named);
            assert_eq!(buffer.take(dependency_for(3)).is_empty(), !is_named);
            assert_eq!(buffer.take(dependency_for(4)).len(), 1);
        }
    }
}
