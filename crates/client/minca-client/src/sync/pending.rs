//! A buffer for versions that cannot be judged yet. Each waits for its predecessor, its record's
//! first version, an access change in its `seen`, or an access change that mentions its account
//! (02 §9.5, "later").

use std::collections::{BTreeSet, HashMap, VecDeque};

use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::version::{VerifiedVersion, Version};

use super::gatekeeper::Dependency;

/// Limit on the canonical size of all pending versions. It is large because peers send newest
/// first, so a whole history may be pending. A member keeps all its versions in memory anyway.
const MAX_PENDING_BYTES: usize = 512 << 20;

/// A verified version that is waiting for a dependency.
#[derive(Debug)]
pub(super) struct PendingVersion {
    pub(super) verified: VerifiedVersion,
    /// The peers that sent the version. Each gets an acknowledgement once it is stored.
    pub(super) senders: BTreeSet<Did>,
    dependency: Dependency,
    bytes: usize,
}

/// The pending versions of a space. When the buffer is full, the oldest version is evicted; a later
/// reconciliation finds it again.
#[derive(Debug, Default)]
pub(super) struct PendingBuffer {
    versions: HashMap<ContentId, PendingVersion>,
    /// Ids in arrival order. May include versions that were already removed.
    order: VecDeque<ContentId>,
    by_dependency: HashMap<Dependency, Vec<ContentId>>,
    bytes: usize,
}

impl PendingBuffer {
    /// Buffers a version until `dependency` arrives.
    pub(super) fn add(
        &mut self,
        verified: VerifiedVersion,
        senders: BTreeSet<Did>,
        dependency: Dependency,
    ) {
        let id = verified.version.id();
        if let Some(pending) = self.versions.get_mut(&id) {
            pending.senders.extend(senders);
            if pending.verified.version.is_stub() && !verified.version.is_stub() {
                let bytes = verified.version.encode().len();
                self.bytes = self.bytes - pending.bytes + bytes;
                pending.bytes = bytes;
                pending.verified = verified;
                self.evict_to(MAX_PENDING_BYTES);
            }
            return;
        }
        let bytes = verified.version.encode().len();
        self.bytes += bytes;
        self.versions.insert(
            id,
            PendingVersion {
                verified,
                senders,
                dependency,
                bytes,
            },
        );
        self.order.push_back(id);
        self.by_dependency.entry(dependency).or_default().push(id);
        self.evict_to(MAX_PENDING_BYTES);
    }

    fn evict_to(&mut self, max_bytes: usize) {
        while self.bytes > max_bytes {
            let Some(oldest) = self.order.pop_front() else {
                break;
            };
            self.remove(oldest);
        }
        if self.order.len() > 2 * self.versions.len() {
            self.order.retain(|id| self.versions.contains_key(id));
        }
    }

    /// Removes and returns the versions that were waiting for `dependency`.
    pub(super) fn take(&mut self, dependency: Dependency) -> Vec<PendingVersion> {
        let ids = self.by_dependency.remove(&dependency).unwrap_or_default();
        ids.into_iter().filter_map(|id| self.remove(id)).collect()
    }

    pub(super) fn contains(&self, id: &ContentId) -> bool {
        self.versions.contains_key(id)
    }

    /// Returns whether a pending version names `id` as its `prev`.
    pub(super) fn has_successor_of(&self, id: ContentId) -> bool {
        let waiting = self.by_dependency.get(&Dependency::Version(id));
        let mut waiting = waiting
            .into_iter()
            .flatten()
            .filter_map(|id| self.versions.get(id));
        waiting.any(|pending| pending.verified.version.prev() == Some(id))
    }

    /// Returns the pending versions that `peer` sent.
    pub(super) fn sent_by(&self, peer: Did) -> impl Iterator<Item = &Version> {
        let all = self.versions.values();
        let sent = all.filter(move |pending| pending.senders.contains(&peer));
        sent.map(|pending| &pending.verified.version)
    }

    pub(super) fn len(&self) -> usize {
        self.versions.len()
    }

    fn remove(&mut self, id: ContentId) -> Option<PendingVersion> {
        let pending = self.versions.remove(&id)?;
        self.bytes -= pending.bytes;
        if let Some(others) = self.by_dependency.get_mut(&pending.dependency) {
            others.retain(|other| *other != id);
            if others.is_empty() {
                self.by_dependency.remove(&pending.dependency);
            }
        }
        Some(pending)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::Account;
    use crate::space::draft::{Draft, Position};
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
            buffer.add(version(number, "a", 1), senders(sender), missing);
        }
        buffer.add(version(3, "b", 1), senders(1), version_dependency(b"b"));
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
        let whole_bytes = whole.version.encode().len();
        let mut stub = version(1, "a", 10_000);
        stub.version = to_stub(&stub.version);
        buffer.add(stub, senders(1), dependency);
        assert!(buffer.bytes < 10_000);

        buffer.add(whole, senders(1), dependency);
        assert_eq!((buffer.len(), buffer.bytes), (1, whole_bytes));
        buffer.evict_to(whole_bytes - 1);
        assert_eq!((buffer.len(), buffer.bytes), (0, 0));
    }

    #[test]
    fn oldest_version_is_evicted_when_full() {
        let mut buffer = PendingBuffer::default();
        let dependency_for = |number: u64| version_dependency(&number.to_be_bytes());
        for number in 0..20 {
            buffer.add(
                version(number, "a", 1_000_000),
                senders(1),
                dependency_for(number),
            );
        }
        buffer.evict_to(16 << 20);
        assert_eq!(buffer.len(), 16);
        assert!(buffer.take(dependency_for(3)).is_empty());
        assert_eq!(buffer.take(dependency_for(4)).len(), 1);
    }
}
