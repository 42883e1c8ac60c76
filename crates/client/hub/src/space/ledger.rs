//! The *ledger* of a pruned folder. It lists which changes of the earlier spaces this space
//! includes, and which of its files continue which earlier files. Each member's move compares its
//! own history with the ledger.
//!
//! Every transfer of changes adds entries, in records of their own. A record's body is a base64url
//! string: a format version, then a [`LedgerRecord`] in postcard. The records precede the
//! transfer's batch and count only together with it, so an interrupted transfer leaves no trace in
//! the ledger.

use std::collections::{BTreeMap, HashSet};

use clock::UnixTime;
use hub_core::{BlobId, NodeId, ReplicaId};
use minca_client::advanced::replica::Replica;
use minca_client::advanced::sync::gatekeeper::author_account;
use minca_record::did::Did;
use serde::{Deserialize, Serialize};

use super::format::{encode, open_body, retained_write};
use super::receive::is_standing;
use super::{Batch, SealedBatch, SpaceError, Store};

const COLLECTION: &str = "hub.ledger";

/// An entry takes at most 76 bytes, so this many fit into a record.
const ENTRIES_PER_RECORD: usize = 5000;

/// The first 8 bytes of an id's hash. A ledger lists every earlier batch and file, so full ids
/// would make it large.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ShortId([u8; 8]);

impl ShortId {
    /// Abbreviates the replica id of a batch.
    pub fn of_batch(batch: ReplicaId) -> ShortId {
        ShortId::of(batch.as_bytes())
    }

    /// Abbreviates the id of a file or directory.
    pub fn of_node(node: NodeId) -> ShortId {
        ShortId::of(&[&node.counter.to_be_bytes()[..], node.replica.as_bytes()].concat())
    }

    fn of(bytes: &[u8]) -> ShortId {
        let hash = BlobId::of(bytes);
        ShortId(std::array::from_fn(|index| hash.as_bytes()[index]))
    }
}

/// One statement of a ledger. A file's *origin* is its id in the space where it was created, so the
/// origin stays the same through any number of prunes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum LedgerEntry {
    /// This space includes the changes of an earlier space's batch.
    Batch(ShortId),
    /// `node` continues the file or directory with this origin.
    Node { origin: ShortId, node: NodeId },
    /// The path with this origin is no longer synced, but devices keep their copies.
    Untracked { origin: ShortId },
    /// The transfer left out the content `blob`, because its device could not obtain it. A device
    /// that has the content applies it as an edit of `base`, or creates the file if `base` is
    /// `None`.
    Omitted {
        origin: ShortId,
        blob: BlobId,
        base: Option<BlobId>,
    },
    /// A later transfer has applied an omitted content.
    Supplied { origin: ShortId, blob: BlobId },
}

#[derive(Serialize, Deserialize)]
struct LedgerRecord {
    /// The hash of all entries of the transfer, which links its records.
    transfer: ShortId,
    position: usize,
    count: usize,
    /// The replica id of the transfer's batch, or `None` if the transfer changed no file.
    batch: Option<ReplicaId>,
    entries: Vec<LedgerEntry>,
}

/// The entries of all complete transfers into one space. An editor can write false entries, but
/// gains nothing that an edit would not allow: it cannot name a batch that it has not received.
#[derive(Default)]
pub struct Ledger {
    /// The batches of this space that hold transferred changes.
    transfers: HashSet<ReplicaId>,
    entries: HashSet<LedgerEntry>,
    is_founded: bool,
}

impl Ledger {
    /// Whether `batch` repeats the changes of an earlier space, whoever made them there.
    pub fn is_transfer(&self, batch: ReplicaId) -> bool {
        self.transfers.contains(&batch)
    }

    /// Returns whether a founder's transfer is complete, so that the space has the folder's files.
    pub fn is_founded(&self) -> bool {
        self.is_founded
    }

    /// Returns whether the ledger has this entry.
    pub fn contains(&self, entry: &LedgerEntry) -> bool {
        self.entries.contains(entry)
    }

    /// Returns the entries, sorted.
    pub fn entries(&self) -> Vec<LedgerEntry> {
        let mut entries: Vec<_> = self.entries.iter().copied().collect();
        entries.sort_unstable();
        entries
    }
}

impl Store {
    /// Reads the space's ledger, which is empty unless the space is the result of a prune.
    pub fn ledger(&self, replica: &Replica) -> Ledger {
        let mut transfers: BTreeMap<(Did, ShortId, Option<ReplicaId>), Vec<LedgerRecord>> =
            BTreeMap::new();
        for version in replica.store().versions_in(COLLECTION) {
            if version.seq() == 0
                && is_standing(replica, version.id().into())
                && let Some(author) = author_account(&version)
                && let Ok(Some(record)) = open_body::<LedgerRecord>(replica, &version)
            {
                let key = (author, record.transfer, record.batch);
                transfers.entry(key).or_default().push(record);
            }
        }
        let mut ledger = Ledger::default();
        for ((author, _, batch), records) in transfers {
            let positions: HashSet<usize> = records.iter().map(|record| record.position).collect();
            let is_complete = records.iter().all(|record| record.count == positions.len());
            let is_applied =
                batch.is_none_or(|batch| self.batch(batch).is_some_and(Batch::is_in_head));
            if is_complete && is_applied {
                ledger.transfers.extend(batch);
                ledger.is_founded |= replica.is_founder(&author);
                let entries = records.into_iter().flat_map(|record| record.entries);
                ledger.entries.extend(entries);
            }
        }
        ledger
    }

    /// Adds `entries` to the ledger and commits `batch`. After a crash, either both have an effect
    /// or neither has.
    ///
    /// # Errors
    /// The errors of [`commit`](Store::commit).
    pub fn commit_transfer(
        &mut self,
        replica: &mut Replica,
        batch: Option<SealedBatch>,
        entries: &[LedgerEntry],
        now: UnixTime,
    ) -> Result<(), SpaceError> {
        let transfer = ShortId::of(&encode(&entries)?);
        // The transfer of an empty folder has no entries, but still needs a record.
        let count = entries.len().div_ceil(ENTRIES_PER_RECORD).max(1);
        let mut chunks = entries.chunks(ENTRIES_PER_RECORD);
        for position in 0..count {
            let record = LedgerRecord {
                transfer,
                position,
                count,
                batch: batch.as_ref().map(SealedBatch::replica_id),
                entries: chunks.next().unwrap_or_default().to_vec(),
            };
            replica.write(retained_write(COLLECTION, &record)?, now)?;
        }
        if let Some(batch) = batch {
            self.commit(replica, batch, now)?;
        }
        Ok(())
    }
}

#[test]
fn stored_bytes_are_unchanged() {
    use crate::fs::stored_samples::assert_unchanged;
    assert_unchanged::<LedgerRecord>("LedgerRecord");
}
