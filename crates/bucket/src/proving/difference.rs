//! What can differ between what a space is and what it should be.

use minca_record::content_id::ContentId;
use store::{KeptFile, SegmentKey};

/// One thing that isn't as it should be, and what can mend it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Difference {
    /// What is wrong, and where.
    pub what: What,
    /// By what it can be mended.
    pub mend: Mend,
}

/// What is wrong with a space.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum What {
    /// The constitution in the store is none, or another space's.
    Constitution,
    /// A version in the store fails what it passed when it came (02 §9 steps 1–6), by the
    /// protocol's word, or `no-json`.
    Damaged {
        version: ContentId,
        reason: &'static str,
    },
    /// The store notes beside a version what the version doesn't say.
    Row { version: ContentId },
    /// The space's history, replayed, doesn't let in a version that is stored (02 §9.4).
    Disowned {
        version: ContentId,
        reason: &'static str,
    },
    /// The store has another version as its record's current one than this, which is later.
    Head { version: ContentId },
    /// A segment is to hold the version, and the store hasn't got it.
    NotInStore { version: ContentId },
    /// No segment has the version as the store has it, and it waits for none.
    NotInBucket { version: ContentId },
    /// Count and sum of a collection, or of one of its runs, are not those of its versions.
    Sum { collection: String },
    /// The space's bytes or versions are not as many as there are.
    Totals,
    /// The bucket has no good record of the space, so that a restore wouldn't know of it.
    NotListed,
    /// A segment that the store knows of isn't in the bucket as it was written.
    Segment {
        writer: [u8; 16],
        name: String,
        fault: SegmentFault,
    },
    /// One of the host's own segments is unrecorded and holds versions that the store lacks.
    SegmentNotInStore { segment: SegmentKey },
    /// A file that the store has as kept isn't in the bucket as it should be.
    File { file: KeptFile, fault: FileFault },
    /// A file is in the bucket that the store would have fetched.
    FileNotInStore { file: KeptFile },
}

/// What is wrong with a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum FileFault {
    /// There is none, or only some of it.
    Gone,
    /// Its bytes are not those its id is of.
    Damaged,
    /// It is good, and its chunk list is not beside it.
    List,
}

/// What is wrong with a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum SegmentFault {
    /// There is none by its name.
    Gone,
    /// Its bytes are not those it was named by.
    Damaged,
    /// Its length is not the one noted.
    Length,
    /// It doesn't hold the versions it is noted for.
    Versions,
}

/// What can mend a difference.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Mend {
    /// The store has what the bucket lacks.
    FromStore,
    /// The bucket has what the store lacks: the space is to be read back from it.
    FromBucket,
    /// Neither has it: only a device that still does.
    ByDevices,
    /// Nothing that is known of.
    Nothing,
}

impl What {
    pub(super) fn hides_versions(&self) -> bool {
        matches!(
            self,
            What::Damaged { .. }
                | What::NotInStore { .. }
                | What::Segment { .. }
                | What::SegmentNotInStore { .. }
        )
    }

    pub(super) fn is_about_file(&self) -> bool {
        matches!(self, What::File { .. } | What::FileNotInStore { .. })
    }

    /// The kind of difference, in a word for programs.
    pub fn word(&self) -> &'static str {
        match self {
            What::Constitution => "constitution",
            What::Damaged { .. } => "damaged",
            What::Row { .. } => "row",
            What::Disowned { .. } => "refused",
            What::Head { .. } => "head",
            What::NotInStore { .. } => "not-in-store",
            What::NotInBucket { .. } => "not-in-bucket",
            What::Sum { .. } => "sum",
            What::Totals => "totals",
            What::NotListed => "not-listed",
            What::Segment { .. } => "segment",
            What::SegmentNotInStore { .. } => "segment-not-in-store",
            What::File { .. } => "file",
            What::FileNotInStore { .. } => "file-not-in-store",
        }
    }

    /// The version it is about, if it is about one.
    pub fn version(&self) -> Option<ContentId> {
        match self {
            What::Damaged { version, .. }
            | What::Row { version }
            | What::Disowned { version, .. }
            | What::Head { version }
            | What::NotInStore { version }
            | What::NotInBucket { version } => Some(*version),
            What::Constitution
            | What::Sum { .. }
            | What::Totals
            | What::NotListed
            | What::Segment { .. }
            | What::SegmentNotInStore { .. }
            | What::File { .. }
            | What::FileNotInStore { .. } => None,
        }
    }
}

impl SegmentFault {
    /// In a word for programs.
    pub fn word(self) -> &'static str {
        match self {
            SegmentFault::Gone => "missing",
            SegmentFault::Damaged => "damaged",
            SegmentFault::Length => "length",
            SegmentFault::Versions => "versions",
        }
    }
}

impl FileFault {
    /// In a word for programs.
    pub fn word(self) -> &'static str {
        match self {
            FileFault::Gone => "missing",
            FileFault::Damaged => "damaged",
            FileFault::List => "list",
        }
    }
}

impl Mend {
    /// In a word for programs.
    pub fn word(self) -> &'static str {
        match self {
            Mend::FromStore => "store",
            Mend::FromBucket => "bucket",
            Mend::ByDevices => "devices",
            Mend::Nothing => "nothing",
        }
    }
}
