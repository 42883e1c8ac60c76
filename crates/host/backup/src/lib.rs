//! The host's backup and file storage (05 §16), on top of the `bucket` client.
//!
//! Each module depends only on those listed before it.
//!
//! - `keys` defines the key layout, and `error` the errors.
//! - `progress` has the phase and the count of a running restore ([`RestoreProgress`]).
//! - `history` loads a space's access history ([`load_history`]).
//! - `host_bucket` has the [`HostBucket`] handle, with its ownership checks and checkpoints.
//! - `records` backs up subscriptions, ledgers and reminder addresses ([`Records`]), and compares
//!   them with their backups ([`RecordPass`]).
//! - `metadata` stores the host's own documents, such as [`SpaceMetadata`].
//! - `strays` finds objects whose names are not part of the layout ([`Strays`]).
//! - `files` uploads, reads and garbage-collects files.
//! - `segments` backs up versions ([`flush_space`]) and compacts the backup ([`Compaction`]).
//! - `delete` removes a space ([`delete_space`]).
//! - `restore` rebuilds the database from the bucket ([`Restore`]), also from a reference host's.
//! - `scrub` compares the store with the bucket ([`Scrubber`]) and repairs both
//!   ([`Repair`]).
//! - `archive` exports spaces ([`ArchiveWriter`]) and imports them ([`ArchiveReader`]).

mod archive;
mod delete;
mod error;
mod files;
mod fingerprints;
mod history;
mod host_bucket;
mod keys;
mod metadata;
mod name_check;
mod progress;
mod records;
mod restore;
mod scrub;
mod segments;
mod strays;

pub use archive::{
    AccountScanner, ArchiveError, ArchiveReader, ArchiveWriter, ArchivedSpace, ExportGaps,
    ExportStats, FileExportStats, ImportStats,
};
pub use delete::delete_space;
pub use error::BackupError;
pub use files::{FILE_PART_BYTES, ListedFile, delete_dropped_files};
pub use fingerprints::{SCRUBS_PER_FULL_SCRUB, is_full_scrub};
pub use history::{
    HISTORY_PAGE_BYTES, HistoryError, HistoryStep, load_history, load_stored_history,
};
pub use host_bucket::{
    AddressReader, BucketGuard, BucketProbe, CheckpointStatus, DatabaseSharing, DeletionKind,
    DeletionLog, FailedObjects, FolderIdentity, HostBucket, Installation, LastRun, OwnerRecord,
    ReadAttempts, StorageLocation, failed_object,
};
pub use keys::{FileLocation, OWNER_KEY, WriterId};
pub use metadata::{
    ListedMetadata, MarkerTimes, SpaceMetadata, Writers, back_up_metadata, store_writer,
};
pub use name_check::{are_names_checked, check_names, record_bucket_location};
pub use progress::{RestorePhase, RestoreProgress, RestoreStatus};
pub use records::{
    Backup, FailedRecord, LedgerScope, Recipient, RecordCounts, RecordMode, RecordPass, Records,
    SentMail, encrypt_document,
};
pub use restore::{
    Comparison, CopyReport, Migration, MigrationReport, ReferenceBilling, ReferenceDatabase,
    ReferenceError, RehearsalReport, Restore, RestoreError, RestoreSummary, RestoredRecords,
    SecretError, UnknownSpaceOutcome, adopt_files, forget_missing_segments, listed_spaces,
    merge_deferred_space, resolve_unknown_space, restore_records,
};
pub use scrub::{
    CompletedChecks, Difference, FileFault, Findings, Inconsistency, InconsistencyKind, Repair,
    RepairOutcome, RepairSource, ScrubCursor, ScrubPosition, ScrubReport, ScrubResources,
    ScrubResult, ScrubThrottle, Scrubber, SegmentFault, Survey, scrub_space, survey_space,
};
pub use segments::{
    Compaction, CompactionStats, FlushBacklog, FlushPolicy, FlushStats, ListedSegment,
    MAX_SEGMENT_BYTES, PendingSegment, SegmentBudget, SegmentEntry, UnrecordedSegments,
    flush_space, parse_segment, unrecorded_segments,
};
pub use strays::{NameSample, StrayScope, Strays};

/// What the tests in `tests/suite/units` need beyond the public items.
#[doc(hidden)]
pub mod internals {
    pub use crate::archive::EntryPath;
    pub use crate::keys::probe_space;
    pub use crate::metadata::read_ahead;
    pub use crate::scrub::checker::join_check;
    pub use crate::segments::compact::{MERGE_THRESHOLD, select_for_rewrite, split_into_steps};
    pub use crate::strays::{Class, classify};
}
