//! The host's backup and file storage (05 §16), built on `object_store`.
//!
//! - Access: [`Bucket`] reads and writes segments, files and documents. Its backend is a
//!   [`FolderStore`] or a [`RemoteBucket`], and [`Bucket::check`] tests a backend's conformance.
//! - Backup: [`flush_space`] writes pending versions as segments, which [`Segmenter`] packs.
//!   [`FlushBacklog`] determines when a flush is due.
//! - Maintenance: [`Compaction`] rewrites segments, and [`delete_space`] removes a space.
//! - Integrity: [`scrub_space`] compares the store with the bucket, and [`repair_space`] fixes the
//!   inconsistencies.
//! - Migration: [`ArchiveWriter`] exports spaces and [`ArchiveReader`] imports them.

mod archive;
mod backend;
mod bucket;
mod checkpoint;
mod compact;
mod conformance;
mod delete;
mod deletion_log;
mod diagnosis;
mod error;
mod files;
mod flush;
mod flush_policy;
mod folder;
mod keys;
mod metrics;
mod multipart;
mod owner;
mod probe;
mod reconciliation;
pub mod remote;
mod scrub;
mod segment_entry;
mod segmenter;
mod space_metadata;
mod subscriptions;

pub use archive::{
    ArchiveError, ArchiveReader, ArchiveWriter, ArchivedSpace, ExportStats, FileExportStats,
    ImportStats,
};
pub use backend::ObjectBackend;
pub use bucket::{Bucket, ListedSegment, MAX_SEGMENT_BYTES};
pub use checkpoint::CheckpointStatus;
pub use compact::{Compaction, CompactionStats};
pub use conformance::{Check, CheckError};
pub use delete::delete_space;
pub use deletion_log::{DeletionKind, DeletionLog};
pub use error::BucketError;
pub use files::{FILE_PART_BYTES, FileLocation, ListedFile, adopt_files, delete_dropped_files};
pub use flush::{FlushError, FlushStats, flush_space, own_writers, store_writer};
pub use flush_policy::{FlushBacklog, FlushPolicy};
pub use folder::{FolderStore, KeyError, OpenFolderError};
pub use metrics::BucketMetrics;
pub use owner::OWNER_KEY;
pub use probe::{ProbeError, ProbeStep};
pub use reconciliation::{
    UnrecordedSegments, forget_missing_segments, schedule_restore, unrecorded_segments,
};
pub use remote::RemoteBucket;
pub use scrub::{
    FileFault, Inconsistency, InconsistencyKind, RepairReport, RepairSource, ScrubProgress,
    ScrubReport, ScrubThrottle, SegmentFault, repair_files, repair_space, scrub_files_only,
    scrub_space,
};
pub use segment_entry::SegmentEntry;
pub use segment_entry::parse_segment;
pub use segmenter::{DEFAULT_SEGMENT_BYTES, PackedSegment, Segmenter};
pub use space_metadata::{SpaceMetadata, back_up_metadata};
pub use subscriptions::{SubscriptionBackup, back_up_subscription, delete_subscription_backup};
