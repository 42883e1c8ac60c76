//! What goes between an engine and its driver about files.

use std::sync::Arc;

use minca_record::content_id::ContentId;
use minca_record::files::{ChunkList, NamedFile};
use minca_sync::message::{Part, WantFile};

use super::serving::FileFrame;
use crate::event::{JobId, PeerId, StoreFailure};
use crate::party::Party;
use crate::rows::{FileToFetch, FilesToFetch, StoredVersion};

/// What the driver is to do.
#[derive(Debug)]
pub enum FileEffect {
    /// Read which files are to be fetched, at most so many, wanted last first.
    Wanted {
        job: JobId,
        after: Option<FileToFetch>,
        most: usize,
    },
    /// Read versions whose files are withheld (`Batch::withheld`), in the order they were written:
    /// the next after this one, at most so many, of at most so many bytes but at least one.
    Withheld {
        job: JobId,
        after: Option<ContentId>,
        most: usize,
        max_bytes: usize,
    },
    /// Read the chunk list that is in the bucket beside a file's parts.
    ReadList { job: JobId, file: NamedFile },
    /// Find room in memory for so many bytes of a file, and answer once there is. It is this
    /// space's until it is left, or the part that was put together in it is kept.
    FindRoom { job: JobId, bytes: usize },
    /// Answer as soon as others wait for room: the space has some that it can do without. Asked
    /// once at a time.
    WatchRoom,
    /// The room isn't needed, or not any more.
    LeaveRoom { job: JobId },
    /// Put a part of a file in the bucket: up to 20 chunks, which were checked, in pieces as they
    /// came. `job` is that of its room. The part of a file that has no other makes it whole.
    KeepPart {
        job: JobId,
        file: NamedFile,
        list: Arc<ChunkList>,
        part: u32,
        pieces: Vec<Vec<u8>>,
    },
    /// All parts of a file are in the bucket: make it whole there, and note it as kept.
    Complete {
        file: NamedFile,
        list: Arc<ChunkList>,
    },
    /// Look up what a peer asks for of a file, and read the first of it. `party` is who takes turns
    /// for this and for all that is read of it later.
    Open {
        party: Party,
        peer: PeerId,
        job: JobId,
        want: WantFile,
    },
    /// Read on.
    Read { peer: PeerId, job: JobId },
    /// No more is needed.
    Close { job: JobId },
}

/// What came of it.
#[derive(Debug)]
pub enum FileEvent {
    /// The answer to [`FileEffect::Wanted`].
    Wanted {
        job: JobId,
        files: Result<FilesToFetch, StoreFailure>,
        /// How many bytes the space may take beyond those it had then, if there is a limit: what is
        /// over it isn't fetched.
        room: Option<u64>,
    },
    /// The answer to [`FileEffect::Withheld`]; empty once there are no more.
    Withheld {
        job: JobId,
        versions: Result<Vec<StoredVersion>, StoreFailure>,
    },
    /// The answer to [`FileEffect::ReadList`]; `None` where it isn't there or isn't the file's.
    List { job: JobId, list: Option<ChunkList> },
    /// The answer to [`FileEffect::FindRoom`].
    Room { job: JobId },
    /// The answer to [`FileEffect::WatchRoom`].
    RoomWanted,
    /// The answer to [`FileEffect::KeepPart`].
    PartKept {
        job: JobId,
        outcome: Result<FileKept, StoreFailure>,
    },
    /// The answer to [`FileEffect::Complete`].
    Completed {
        file: NamedFile,
        outcome: Result<FileKept, StoreFailure>,
    },
    /// The answer to [`FileEffect::Open`] and to each [`FileEffect::Read`].
    Read {
        peer: PeerId,
        job: JobId,
        read: FileRead,
    },
}

/// Whether something of a file is in the bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileKept {
    /// It is, for good.
    Yes,
    /// No version kept whole names the file any more.
    NotWanted,
    /// What was put of it before is gone: it is to be begun anew.
    Gone,
}

/// Some of what a peer asked for of a file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FileRead {
    /// Data messages, ready to be sent, in order.
    pub messages: Vec<FileFrame>,
    /// Once all that is held was read: what is missing of what was asked for.
    pub missing: Option<Vec<Part>>,
}
