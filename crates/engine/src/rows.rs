//! What goes between an engine and the store: whole steps, never SQL.
//!
//! A version is kept in three pieces (`minca_record::version::Parts`): the
//! envelope without its note, the note (kept once per space by the store), and
//! the body, which goes when the version is superseded.

use std::collections::{BTreeSet, HashMap};

use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::files::{CHUNK, NamedFile};
use minca_record::placement::{Form, Placed};
use minca_sync::item::Item;
use minca_sync::shallow::{Sums, is_always_shallow};

pub use crate::waiting::{WaitingRow, WaitingWrites};

/// A version as a commit writes it (05 §10).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VersionRow {
    /// The version's id; its digest is the item id (05 §2).
    pub id: ContentId,
    /// The collection it is in (02 §4.6: never with a lone surrogate).
    pub collection: String,
    /// The item timestamp in seconds (02 §11).
    pub timestamp: u64,
    /// The record key (02 §4.1).
    pub key: String,
    /// Its place in the record's chain.
    pub seq: u64,
    /// The chain's first version; `None` exactly when `seq` is 0.
    pub genesis: Option<ContentId>,
    /// The account it speaks for (01 §7.5): the note's issuer, or its author.
    pub root: Did,
    /// Its writer asked for it to be kept whole once superseded.
    pub retain: bool,
    /// It deletes the record. A delete has no body and counts as whole.
    pub deleted: bool,
    /// Canonical JSON of the version without `body` and `proof`.
    pub envelope: Vec<u8>,
    /// Canonical JSON of the note in `proof`, if it has one.
    pub proof: Option<Vec<u8>>,
    /// Canonical JSON of the body; `None` for a stub, or a delete without one.
    pub body: Option<Vec<u8>>,
}

impl VersionRow {
    /// Whether this is no stub: a delete, or a version with its body (02 Terms).
    pub fn is_whole(&self) -> bool {
        self.deleted || self.body.is_some()
    }

    /// What the version counts for in a space's bytes: envelope, note and body.
    pub fn stored_bytes(&self) -> u64 {
        let length = |piece: &Option<Vec<u8>>| piece.as_ref().map_or(0, Vec::len);
        (self.envelope.len() + length(&self.proof) + length(&self.body)) as u64
    }

    /// Whether it is in the shallow set even without a body (05 §5.1).
    pub fn is_always_shallow(&self) -> bool {
        is_always_shallow(&self.key, self.seq, self.retain, self.deleted)
    }

    /// Its contribution to its collection's sums.
    pub fn sums(&self) -> Sums {
        Sums::of_version(
            self.id.digest(),
            self.body.is_some() || self.is_always_shallow(),
        )
    }

    /// The version's place in sync's order (05 §2).
    pub fn item(&self) -> Item {
        Item {
            timestamp: self.timestamp,
            id: *self.id.digest(),
        }
    }

    /// What later versions are checked against (02 §4.7) and placed by.
    pub fn held(&self) -> HeldVersion {
        HeldVersion {
            id: self.id,
            collection: self.collection.clone(),
            key: self.key.clone(),
            seq: self.seq,
            genesis: self.genesis,
            root: self.root,
            retain: self.retain,
            deleted: self.deleted,
            whole: self.is_whole(),
        }
    }
}

/// What judging and placing need to know of a held version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HeldVersion {
    /// The version's id.
    pub id: ContentId,
    /// The collection it is in.
    pub collection: String,
    /// Its record key.
    pub key: String,
    /// Its place in the record's chain.
    pub seq: u64,
    /// The chain's first version; `None` exactly when `seq` is 0.
    pub genesis: Option<ContentId>,
    /// The account it speaks for; of a chain's first version, the record's creator
    /// as `byCreator` asks for it (02 §4.1).
    pub root: Did,
    /// It is kept whole once superseded.
    pub retain: bool,
    /// It deletes the record.
    pub deleted: bool,
    /// Kept whole, not as a stub. A delete always counts as whole.
    pub whole: bool,
}

impl HeldVersion {
    /// Whether it is in the shallow set even without a body (05 §5.1).
    pub fn is_always_shallow(&self) -> bool {
        is_always_shallow(&self.key, self.seq, self.retain, self.deleted)
    }

    /// What a later version is checked against (02 §4.7).
    pub fn chain_place(&self) -> minca_record::version::Held {
        minca_record::version::Held {
            id: self.id,
            key: self.key.as_str().into(),
            collection: self.collection.as_str().into(),
            seq: self.seq,
            genesis: self.genesis,
        }
    }

    /// What placing needs to know of it (05 §10.1).
    pub fn placed(&self) -> Placed {
        Placed {
            id: self.id,
            seq: self.seq,
            retain: self.retain,
            deleted: self.deleted,
            form: if self.whole { Form::Whole } else { Form::Stub },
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
    /// The first version kept apart once the record was edited (`g/`).
    pub first: Option<ContentId>,
}

/// What a batch of versions names, asked for in one read.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Wanted {
    /// Versions by id.
    pub versions: Vec<ContentId>,
    /// Record keys; their current version comes back among the versions too.
    pub records: Vec<String>,
    /// Versions whose body is wanted, where it is held.
    pub bodies: Vec<ContentId>,
    /// Waiting versions to read.
    pub waiting: Vec<ContentId>,
}

impl Wanted {
    pub fn is_empty(&self) -> bool {
        self.versions.is_empty()
            && self.records.is_empty()
            && self.bodies.is_empty()
            && self.waiting.is_empty()
    }
}

/// The answer to [`Wanted`]: what is there; what isn't is absent.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Found {
    pub versions: HashMap<ContentId, HeldVersion>,
    pub records: HashMap<String, RecordRow>,
    /// Canonical JSON of the bodies asked for.
    pub bodies: HashMap<ContentId, Vec<u8>>,
    /// Canonical JSON of the requested waiting versions.
    pub waiting: HashMap<ContentId, Vec<u8>>,
}

/// The files that a version kept whole names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VersionFiles {
    /// The version.
    pub version: ContentId,
    /// At most 16, no id twice.
    pub files: Vec<NamedFile>,
}

/// A file that versions kept whole name, and that isn't held whole yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileToFetch {
    /// Its id and its size, as the versions name it.
    pub named: NamedFile,
    /// Since when it has been wanted, in seconds since 1970 by the database's clock.
    pub since: u64,
    /// Which of its parts of 20 chunks are in the bucket, in order.
    pub parts: Vec<u32>,
}

/// Bytes of each part of a file but its last, by which it is put in the bucket: 20 chunks, 5 MiB, the
/// least that every vendor takes.
pub const FILE_PART: u64 = 20 * CHUNK;

/// Bytes of one part of a file, by its index.
pub fn part_bytes(file: &NamedFile, part: u32) -> u64 {
    let start = u64::from(part) * FILE_PART;
    file.size.saturating_sub(start).min(FILE_PART)
}

impl FileToFetch {
    /// Bytes that it takes beyond those which [count](FilesToFetch::kept_bytes) already.
    pub fn lacks_room_for(&self) -> u64 {
        let parts = self.parts.iter();
        let parts: u64 = parts.map(|part| part_bytes(&self.named, *part)).sum();
        self.named.with_list().saturating_sub(parts)
    }
}

/// Files of a space to be fetched, wanted last first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FilesToFetch {
    /// Some of them.
    pub files: Vec<FileToFetch>,
    /// Bytes of the files that the space has already, with their chunk lists, and of the parts that
    /// are in the bucket of others.
    pub kept_bytes: u64,
}

/// What one commit writes for one space: whole, or not at all.
///
/// The store adds to and takes from the collection's sum, the run's sum and the
/// space's bytes in the same transaction. A batch names a version in at most one
/// of `keep`, `fill` and `drop_bodies`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Batch {
    /// Versions not held before, whole or as stubs.
    pub keep: Vec<VersionRow>,
    /// Those of them that came from the bucket while the space is read back: they are there as
    /// they are here, or with a body that isn't kept, in a segment that is yet to be noted.
    pub in_bucket: BTreeSet<ContentId>,
    /// Bodies of versions held as stubs until now.
    pub fill: Vec<(ContentId, Vec<u8>)>,
    /// Versions held whole until now whose body goes (05 §10.1 "demote").
    pub drop_bodies: Vec<ContentId>,
    /// The new heads of every record the batch touches.
    pub records: Vec<RecordRow>,
    /// Changes to the waiting versions, which count toward no sum or usage counter.
    pub waiting: WaitingWrites,
    /// The files to be kept for versions that the batch keeps whole or fills (05 §16.6).
    /// With a version's body goes what it names: the store knows what that was.
    pub files: Vec<VersionFiles>,
    /// Versions that the batch keeps whole or fills and that name files which aren't to be kept,
    /// since they don't stand. The store gives them to be judged again, for as long as they have
    /// their bodies.
    pub withheld: Vec<ContentId>,
    /// The files to be kept for versions that stand now and were `withheld` by a batch before. One
    /// that isn't withheld any more is passed over.
    pub released: Vec<VersionFiles>,
    /// The key readers of the private space prove from now on (04 §6.3), where the
    /// batch's access changes make it another.
    pub read_key: Option<Did>,
}

impl Batch {
    /// The stored versions that gain (`true`) or lose (`false`) their body.
    pub fn body_changes(&self) -> impl Iterator<Item = (&ContentId, bool)> {
        let filled = self.fill.iter().map(|(id, _)| (id, true));
        filled.chain(self.drop_bodies.iter().map(|id| (id, false)))
    }

    pub fn is_empty(&self) -> bool {
        self.keep.is_empty()
            && self.fill.is_empty()
            && self.waiting.is_empty()
            && self.drop_bodies.is_empty()
            && self.records.is_empty()
            && self.files.is_empty()
            && self.withheld.is_empty()
            && self.released.is_empty()
            && self.read_key.is_none()
    }
}

/// A version as the store gives it back, its pieces still apart.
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
    /// The bytes of its pieces, as [`VersionRow::stored_bytes`] counts them.
    pub fn stored_bytes(&self) -> usize {
        let length = |piece: &Option<Vec<u8>>| piece.as_ref().map_or(0, Vec::len);
        self.envelope.len() + length(&self.proof) + length(&self.body)
    }
}

/// What a space in use needs at first touch, read in one round trip.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OpenedSpace {
    /// Canonical JSON of the constitution (03 §1.1).
    pub constitution: Vec<u8>,
    /// Whether it is yet to be read back from the bucket: what is here may be a part of it.
    pub is_lost: bool,
    /// Whether any file of the space is to be fetched.
    pub wants_files: bool,
    /// Count and sum of every collection with at least one version.
    pub sums: Vec<(String, Sums)>,
    /// The versions of the twelve access collections (02 §6.4), whole.
    pub access: Vec<StoredVersion>,
    /// The versions that wait for a dependency, in no particular order.
    pub waiting: Vec<WaitingRow>,
    /// What the host takes in of it.
    pub terms: Terms,
}

/// What a host takes in of a space, for whom it holds it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Terms {
    /// It is an account's own carry space: who writes there must be let write about the account
    /// itself (08 §10.1).
    pub is_carry_space: bool,
    /// Which versions it takes in.
    pub takes: Takes,
}

impl Terms {
    /// Whether a space on other terms is held alike, however much there is of it.
    pub fn are_like(&self, other: &Terms) -> bool {
        let is_alike = std::mem::discriminant(&self.takes) == std::mem::discriminant(&other.takes);
        self.is_carry_space == other.is_carry_space && is_alike
    }
}

/// Which versions a host takes in of a space.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Takes {
    /// All.
    #[default]
    All,
    /// All, but of the files they name only those are fetched that were begun: whoever has it carried
    /// takes all they may (08 §17.1).
    AllButFiles,
    /// Those of `sys.*` collections, and it tells peers that it holds no others: of a carry space held
    /// for nothing else no more is needed (08 §10.1).
    System {
        /// No more than access changes and deletes once it has so many bytes of versions.
        most_bytes: u64,
        /// How many it has.
        bytes: u64,
    },
    /// Those of `sys.*` collections, deletes and stubs. Others are passed over without a word, and served
    /// as ever: whoever has it carried takes far more room than they may (08 §17.1).
    Frozen,
}
