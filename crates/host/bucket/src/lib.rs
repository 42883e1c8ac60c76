//! The host's backup and file storage (05 §16), built on `object_store`.
//!
//! Each module depends only on those listed before it.
//!
//! - `keys` defines the key layout, and `error` the errors.
//! - `backend` has the object stores, [`FolderStore`] and [`RemoteBucket`].
//! - `client` has the [`Bucket`] handle.
//! - `metadata` stores the host's own documents, such as [`SpaceMetadata`].
//! - `files` uploads, reads and garbage-collects files.
//! - `segments` backs up versions ([`flush_space`]) and compacts the backup ([`Compaction`]).
//! - `delete` removes a space ([`delete_space`]).
//! - `scrub` compares the store with the bucket ([`scrub_space`]) and repairs both
//!   ([`repair_space`]).
//! - `archive` exports spaces ([`ArchiveWriter`]) and imports them ([`ArchiveReader`]).
//! - `migration` converts a reference host's bucket ([`Migration`]).
//! - `checks` tests a provider ([`Bucket::probe`], [`Bucket::check`]).

mod archive;
mod backend;
mod checks;
mod client;
mod delete;
mod error;
mod files;
mod keys;
mod metadata;
mod migration;
mod scrub;
mod segments;

pub use archive::{
    ArchiveError, ArchiveReader, ArchiveWriter, ArchivedSpace, ExportStats, FileExportStats,
    ImportStats,
};
pub use backend::remote::{self, RemoteBucket};
pub use backend::{BucketMetrics, FolderStore, KeyError, ObjectBackend, OpenFolderError};
pub use checks::{Check, CheckError, ProbeError, ProbeStep};
pub use client::{Bucket, CheckpointStatus, DeletionKind, DeletionLog};
pub use delete::delete_space;
pub use error::{BackupError, BucketError};
pub use files::{FILE_PART_BYTES, ListedFile, adopt_files, delete_dropped_files};
pub use keys::{FileLocation, OWNER_KEY, WriterId};
pub use metadata::{
    LedgerBackup, RecipientBackup, SpaceMetadata, SubscriptionBackup, back_up_metadata,
    back_up_subscription, delete_subscription_backup, own_writers, store_writer,
};
pub use migration::{Migration, MigrationReport, ReferenceBilling};
pub use scrub::{
    FileFault, Inconsistency, InconsistencyKind, RepairReport, RepairSource, ScrubProgress,
    ScrubReport, ScrubThrottle, SegmentFault, repair_files, repair_space, scrub_files_only,
    scrub_space,
};
pub use segments::{
    Compaction, CompactionStats, FlushBacklog, FlushPolicy, FlushStats, ListedSegment,
    MAX_SEGMENT_BYTES, SegmentEntry, UnrecordedSegments, flush_space, forget_missing_segments,
    parse_segment, schedule_restore, unrecorded_segments,
};
