//! The data exchanged between the engine and the store.
//!
//! A version is stored in three pieces (`minca_record::version::Parts`): the envelope, the note,
//! which the store deduplicates per space, and the body, which is dropped when the version is
//! superseded.

use std::collections::{BTreeSet, HashMap};

use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::files::{CHUNK_SIZE, FileRef};
use minca_record::json::Text;
use minca_record::placement::{PlacedVersion, VersionForm};
use minca_record::requirement::is_access_collection;
use minca_record::version::join;
use minca_sync::item::Item;
use minca_sync::shallow::{Sums, is_always_shallow};

/// A version as a commit writes it (05 §10).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VersionRow {
    /// The version's id; its digest is the item id (05 §2).
    pub id: ContentId,
    /// Its collection, which never contains a lone surrogate (02 §4.6).
    pub collection: String,
    /// The item timestamp in seconds (02 §11).
    pub timestamp: u64,
    /// The record key (02 §4.1).
    pub key: String,
    /// Its position in the record's chain.
    pub seq: u64,
    /// The chain's first version; `None` exactly when `seq` is 0.
    pub genesis: Option<ContentId>,
    /// The account it was written for (01 §7.5): the note's issuer, or else its author.
    pub root: Did,
    /// Whether it stays whole after it is superseded.
    pub retain: bool,
    /// Whether the version deletes the record. A delete has no body and counts as whole.
    pub deleted: bool,
    /// Canonical JSON of the version without `body` and `proof`.
    pub envelope: Vec<u8>,
    /// Canonical JSON of the note in `proof`, if it has one.
    pub proof: Option<Vec<u8>>,
    /// JSON of the body, which is canonical except for the order of members (02 §3.1). `None` for a
    /// stub, or a delete without a body.
    pub body: Option<Vec<u8>>,
}

impl VersionRow {
    /// Whether it is a delete or has its body (02 Terms).
    pub fn is_whole(&self) -> bool {
        self.deleted || self.body.is_some()
    }

    /// The bytes counted as usage: envelope, note and body.
    pub fn stored_bytes(&self) -> u64 {
        let len = |piece: &Option<Vec<u8>>| piece.as_ref().map_or(0, Vec::len);
        (self.envelope.len() + len(&self.proof) + len(&self.body)) as u64
    }

    /// Whether it is in the shallow set even without a body (05 §5.1).
    pub fn is_always_shallow(&self) -> bool {
        is_always_shallow(&self.key, self.seq, self.retain, self.deleted)
    }

    /// Whether it is in an access collection (02 §6.4).
    pub fn is_access_change(&self) -> bool {
        is_access_collection(&Text::from(self.collection.as_str()))
    }

    /// Joins its pieces into the wire format.
    pub fn encode(&self) -> Vec<u8> {
        join(&self.envelope, self.proof.as_deref(), self.body.as_deref())
    }

    /// Its contribution to its collection's sums.
    pub fn sums(&self) -> Sums {
        Sums::for_version(
            self.id.digest(),
            self.body.is_some() || self.is_always_shallow(),
        )
    }

    /// Its reconciliation item (05 §2).
    pub fn item(&self) -> Item {
        Item {
            timestamp: self.timestamp,
            id: *self.id.digest(),
        }
    }

    /// The metadata needed to judge (02 §4.7) and place later versions.
    pub fn meta(&self) -> VersionMeta {
        VersionMeta {
            id: self.id,
            collection: self.collection.clone(),
            key: self.key.clone(),
            seq: self.seq,
            genesis: self.genesis,
            root: self.root,
            retain: self.retain,
            deleted: self.deleted,
            whole: self.is_whole(),
            always_shallow: self.is_always_shallow(),
        }
    }
}

/// The metadata of a stored version that judging and placing need.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VersionMeta {
    /// The version's id.
    pub id: ContentId,
    /// Its collection.
    pub collection: String,
    /// Its record key.
    pub key: String,
    /// Its position in the record's chain.
    pub seq: u64,
    /// The chain's first version; `None` exactly when `seq` is 0.
    pub genesis: Option<ContentId>,
    /// The account it was written for. In a first version, this is the creator that `byCreator`
    /// refers to (02 §4.1).
    pub root: Did,
    /// Whether it stays whole after it is superseded.
    pub retain: bool,
    /// Whether the version deletes the record.
    pub deleted: bool,
    /// Whether it is stored whole instead of as a stub. A delete is always whole.
    pub whole: bool,
    /// Whether it is in the shallow set even without a body (05 §5.1). The stored sums follow this
    /// value, which was decided when the version was stored. A later rule may differ.
    pub always_shallow: bool,
}

impl VersionMeta {
    /// The input for checking that a later version follows this one (02 §4.7).
    pub fn chain_position(&self) -> minca_record::version::ChainEntry {
        minca_record::version::ChainEntry {
            id: self.id,
            key: self.key.as_str().into(),
            collection: self.collection.as_str().into(),
            seq: self.seq,
            genesis: self.genesis,
        }
    }

    /// The input for placement (05 §10.1).
    pub fn placed(&self) -> PlacedVersion {
        PlacedVersion {
            id: self.id,
            seq: self.seq,
            retain: self.retain,
            deleted: self.deleted,
            form: if self.whole {
                VersionForm::Whole
            } else {
                VersionForm::Stub
            },
        }
    }
}

/// The heads of one record: the `r/` and `g/` entries of 05 §10.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordRow {
    /// The record key.
    pub key: String,
    /// The current version, possibly a delete (`r/`).
    pub current: ContentId,
    /// The first version, once the record has been edited (`g/`).
    pub first: Option<ContentId>,
}

/// The rows to fetch in one read.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RowQuery {
    /// Versions by id.
    pub versions: Vec<ContentId>,
    /// Those of `versions` whose envelopes, notes and bodies must be checked for damage.
    pub checked: Vec<ContentId>,
    /// Records by key. The result also includes their current versions.
    pub records: Vec<String>,
    /// Versions whose bodies are needed.
    pub bodies: Vec<ContentId>,
    /// Versions for which only the id of the chain's first version is needed.
    pub chains: Vec<ContentId>,
    /// Waiting versions to read.
    pub waiting: Vec<ContentId>,
}

impl RowQuery {
    /// Whether the query requests nothing.
    pub fn is_empty(&self) -> bool {
        self.versions.is_empty()
            && self.records.is_empty()
            && self.bodies.is_empty()
            && self.chains.is_empty()
            && self.waiting.is_empty()
    }
}

/// The result of a [`RowQuery`]. Rows that do not exist are absent.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RowSet {
    /// Version metadata by id.
    pub versions: HashMap<ContentId, VersionMeta>,
    /// Records by key.
    pub records: HashMap<String, RecordRow>,
    /// JSON of the requested bodies.
    pub bodies: HashMap<ContentId, Vec<u8>>,
    /// The first version of the chain of each version in [`RowQuery::chains`]. A first version maps
    /// to itself. The values are not checked for damage, so use them only to order versions.
    pub chains: HashMap<ContentId, ContentId>,
    /// JSON of the requested waiting versions.
    pub waiting: HashMap<ContentId, Vec<u8>>,
    /// Versions whose rows are damaged. The other fields omit the damaged values, so an absent row
    /// may exist if this is not empty.
    pub damaged: Vec<ContentId>,
}

/// The files that a whole version names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VersionFiles {
    /// The version.
    pub version: ContentId,
    /// At most 16, with distinct ids.
    pub files: Vec<FileRef>,
}

/// A file that is named by a whole version and is not completely stored yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PendingFile {
    /// Its id and its size, as the versions name it.
    pub file_ref: FileRef,
    /// When it became pending, in Unix seconds by the database's clock.
    pub wanted_since: u64,
    /// The indices of its parts that are in the bucket, ascending.
    pub stored_parts: Vec<u32>,
}

/// The size of every upload part but the last: 20 chunks, or 5 MiB, the minimum that all providers
/// accept.
pub const FILE_PART_BYTES: u64 = 20 * CHUNK_SIZE;

/// The size in bytes of the part with index `part`.
pub fn part_bytes(file: &FileRef, part: u32) -> u64 {
    let start = u64::from(part) * FILE_PART_BYTES;
    file.size.saturating_sub(start).min(FILE_PART_BYTES)
}

impl PendingFile {
    /// The bytes that it will add to [`PendingFiles::stored_bytes`].
    pub fn remaining_bytes(&self) -> u64 {
        let parts = self.stored_parts.iter();
        let parts: u64 = parts.map(|part| part_bytes(&self.file_ref, *part)).sum();
        self.file_ref.size_with_list().saturating_sub(parts)
    }
}

/// A page of a space's pending files.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PendingFiles {
    /// Most recently wanted first.
    pub files: Vec<PendingFile>,
    /// The space's file usage: complete files with their chunk lists, and uploaded parts of others.
    pub stored_bytes: u64,
}

/// The writes of one atomic commit to one space.
///
/// The store updates the collection sums, run sums and usage in the same transaction. A version
/// appears in at most one of `inserts`, `add_bodies` and `drop_bodies`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Batch {
    /// New versions, whole or as stubs.
    pub inserts: Vec<VersionRow>,
    /// The inserts that a restore read from the bucket, which need no backup. Their segment has yet
    /// to be recorded, and may also hold a body that is not kept here.
    pub in_bucket: BTreeSet<ContentId>,
    /// Bodies for versions stored as stubs.
    pub add_bodies: Vec<(ContentId, Vec<u8>)>,
    /// Whole versions to demote to stubs (05 §10.1).
    pub drop_bodies: Vec<ContentId>,
    /// The new heads of every record the batch touches.
    pub records: Vec<RecordRow>,
    /// Changes to the waiting versions, which count toward no sum.
    pub waiting: WaitingWrites,
    /// The files to fetch for versions that become whole (05 §16.6). The store drops a version's
    /// file references with its body.
    pub files: Vec<VersionFiles>,
    /// Versions that become whole and name files, but do not stand. The store lists them for
    /// judging again as long as they have their bodies.
    pub embargoed: Vec<ContentId>,
    /// The files to fetch for previously `embargoed` versions that now stand. Versions that are no
    /// longer embargoed are ignored.
    pub released: Vec<VersionFiles>,
    /// The new read key of a private space, if the batch's access changes replace it (04 §6.3).
    pub read_key: Option<Did>,
    /// Read keys to add to the space's list, which lets a handshake recognize an earlier key
    /// without opening the space. They accompany the inserts of key changes, and may be listed
    /// already.
    pub listed_read_keys: Vec<Did>,
    /// The space's totals after this batch. `None` keeps the stored ones.
    pub unbilled: Option<UnbilledBytes>,
}

/// The parts of a space's data that are not billed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct UnbilledBytes {
    /// Members' waiting versions, which count toward the payer's ceiling.
    pub waiting: u64,
    /// Stored versions of non-members that do not stand, which count toward nothing.
    pub outsiders: u64,
}

/// How much there is to load when a space opens.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LoadSize {
    /// The access versions.
    pub access: Extent,
    /// The collections, by the length of their names.
    pub collections: Extent,
    /// The waiting versions, by the length of their metadata.
    pub waiting: Extent,
    /// Whether rows are known to be missing or corrupt, so that the space must not be opened.
    pub is_damaged: bool,
    /// Whether a restore has yet to merge the space's metadata backup. The read key may be outdated
    /// until then, so the space must not be opened.
    pub is_deferred: bool,
}

/// A number of rows and their total size.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Extent {
    /// The number of rows.
    pub count: u64,
    /// Their size.
    pub bytes: u64,
}

impl Batch {
    /// The stored versions that gain (`true`) or lose (`false`) their body.
    pub fn body_changes(&self) -> impl Iterator<Item = (&ContentId, bool)> {
        let filled = self.add_bodies.iter().map(|(id, _)| (id, true));
        filled.chain(self.drop_bodies.iter().map(|id| (id, false)))
    }

    /// The size of the versions and bodies to write, including waiting versions.
    pub fn bytes(&self) -> u64 {
        let inserted: u64 = self.inserts.iter().map(VersionRow::stored_bytes).sum();
        let filled = self.add_bodies.iter().map(|(_, body)| body);
        let waiting = self.waiting.put.iter().flat_map(|(_, version)| version);
        inserted + filled.chain(waiting).map(Vec::len).sum::<usize>() as u64
    }

    /// Whether every new version deletes a record and frees a body.
    pub fn only_deletes(&self) -> bool {
        let is_paired = self.inserts.len() <= self.drop_bodies.len();
        is_paired && !self.inserts.is_empty() && self.inserts.iter().all(|row| row.deleted)
    }

    /// Whether there is nothing to write.
    pub fn is_empty(&self) -> bool {
        self.inserts.is_empty()
            && self.add_bodies.is_empty()
            && self.waiting.is_empty()
            && self.drop_bodies.is_empty()
            && self.records.is_empty()
            && self.files.is_empty()
            && self.embargoed.is_empty()
            && self.released.is_empty()
            && self.read_key.is_none()
    }
}

/// Metadata of a validly signed version that cannot be judged yet (02 §9.5).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WaitingRow {
    /// The version's id.
    pub id: ContentId,
    /// The account it was written for.
    pub root: Did,
    /// For the join of a new account, the key of the invite it uses.
    pub invite: Option<Did>,
    /// Its `seq`; `None` for an access change.
    pub record_seq: Option<u64>,
    /// Approximate size of its canonical JSON, in bytes.
    pub bytes: usize,
    /// Ids in its `prev`, `genesis` and `seen` that were not stored when it was last judged.
    /// Empty if it only waits for the access history to name `root` or `invite`.
    pub missing: Vec<ContentId>,
    /// One of `missing` of which a copy was refused, and the reason.
    pub refused: Option<(ContentId, Box<str>)>,
}

impl WaitingRow {
    /// The ids that `rows` wait for and that are not among `rows`, sorted. Some may have been
    /// stored since.
    pub fn outside_dependencies(rows: &[WaitingRow]) -> Vec<ContentId> {
        let mut ids: BTreeSet<_> = rows.iter().flat_map(|row| &row.missing).collect();
        for row in rows {
            ids.remove(&row.id);
        }
        ids.into_iter().copied().collect()
    }
}

/// One commit's changes to the waiting versions. Each id occurs at most once.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WaitingWrites {
    /// Rows to insert or replace, with the version's JSON. `None` keeps the stored JSON.
    pub put: Vec<(WaitingRow, Option<Vec<u8>>)>,
    /// Rows to delete if they exist.
    pub delete: Vec<ContentId>,
}

impl WaitingWrites {
    /// Whether there is nothing to write.
    pub fn is_empty(&self) -> bool {
        self.put.is_empty() && self.delete.is_empty()
    }
}

/// A version as the store returns it, in the pieces described at [`VersionRow`]. Check
/// [`StoredVersion::is_damaged`] before using the pieces.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredVersion {
    pub id: ContentId,
    pub collection: String,
    pub key: String,
    pub envelope: Vec<u8>,
    pub proof: Option<Vec<u8>>,
    pub body: Option<Vec<u8>>,
}

impl StoredVersion {
    /// The placeholder for a row that fails its checksum or cannot be decoded. It has none of the
    /// row's contents, so it fails validation.
    pub fn damaged(id: ContentId) -> StoredVersion {
        StoredVersion {
            id,
            collection: String::new(),
            key: String::new(),
            envelope: Vec::new(),
            proof: None,
            body: None,
        }
    }

    /// Whether it may follow another version of its record, judged without parsing the envelope.
    /// This is true for every such version, and for a first version with a nested `genesis` member.
    pub fn may_have_predecessor(&self) -> bool {
        std::str::from_utf8(&self.envelope).is_ok_and(|json| json.contains(r#""genesis":""#))
    }

    /// Whether it is the placeholder for a damaged row.
    pub fn is_damaged(&self) -> bool {
        self.envelope.is_empty()
    }

    /// Joins its pieces into the wire format.
    pub fn encode(&self) -> Vec<u8> {
        join(&self.envelope, self.proof.as_deref(), self.body.as_deref())
    }

    /// Its size, as [`VersionRow::stored_bytes`] counts it.
    pub fn stored_bytes(&self) -> usize {
        let len = |piece: &Option<Vec<u8>>| piece.as_ref().map_or(0, Vec::len);
        self.envelope.len() + len(&self.proof) + len(&self.body)
    }
}

/// The state needed to open a space, read in one round trip.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OpenedSpace {
    /// The key that readers must prove, unless the space is public.
    pub read_key: Option<Did>,
    /// Canonical JSON of the constitution (03 §1.1).
    pub constitution: Vec<u8>,
    /// Whether the space must be restored from the bucket. The stored data may be incomplete.
    pub needs_restore: bool,
    /// False for a retained or suspended space, which is opened only to restore it.
    pub is_hosted: bool,
    /// Whether the space has files to fetch.
    pub has_pending_files: bool,
    /// Count and sum of every collection with at least one version.
    pub sums: Vec<(String, Sums)>,
    /// The versions of the twelve access collections (02 §6.4), whole.
    pub access: Vec<StoredVersion>,
    /// The versions that wait for a dependency, in no particular order.
    pub waiting: Vec<WaitingRow>,
    /// See [`UnbilledBytes::outsiders`].
    pub outsider_bytes: u64,
    /// Which versions and files the host accepts.
    pub policy: IngestPolicy,
}

/// Which data a host accepts for a space. It follows from the space's references.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct IngestPolicy {
    /// Whether a subscription has attached it as a carry space (08 §10.1).
    pub is_carry_space: bool,
    /// Which versions and files are accepted.
    pub mode: IngestMode,
}

/// Which versions and files a host accepts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum IngestMode {
    /// Everything.
    #[default]
    All,
    /// Only `sys.*` collections, which is also all that hellos advertise. Used for a carry space
    /// with no other reference (08 §10.1).
    SystemOnly,
}
