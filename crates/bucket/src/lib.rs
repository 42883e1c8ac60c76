//! Part 05 §16 over object_store: segments and files out and in.
//!
//! [`Bucket`] knows keys and documents, [`FolderStore`] makes a folder a bucket,
//! [`RemoteBucket`] opens one at a vendor, [`Bucket::check`] tries one out,
//! [`Segmenter`] packs versions, [`flush_space`] brings what the store has and
//! the bucket hasn't into it, and [`Unflushed`] says when that is due. [`prove_space`] holds
//! the two against each other. [`ArchiveWriter`] and [`Archive`] take spaces elsewhere.

mod archive;
mod bucket;
mod came;
mod carried;
mod check;
mod checkpoint;
mod compact;
mod delete;
mod deletion_log;
mod diagnosis;
mod error;
mod files;
mod flush;
mod folder;
mod keys;
mod metrics;
mod multipart;
mod objects;
mod owner;
mod probe;
mod proving;
mod reconciliation;
pub mod remote;
mod segmenter;
mod subscriptions;
mod unflushed;

pub use archive::{
    Archive, ArchiveError, ArchiveWriter, Archived, ArchivedFiles, ArchivedSpace, Taken,
};
pub use bucket::{Bucket, ListedSegment, MAX_SEGMENT_BYTES};
pub use came::Came;
pub use came::parse_segment;
pub use carried::{Carried, list_space};
pub use check::{Check, CheckError};
pub use checkpoint::CheckpointStatus;
pub use compact::{Compacted, Compaction};
pub use delete::delete_space;
pub use deletion_log::{DeletionKind, DeletionLog};
pub use error::BucketError;
pub use files::{FILE_PART, FilePlace, ListedFile, adopt_files, delete_dropped_files};
pub use flush::{FlushError, Flushed, flush_space, own_writers, store_writer};
pub use folder::{FolderStore, KeyError, OpenFolderError};
pub use metrics::BucketMetrics;
pub use objects::Objects;
pub use owner::OWNER_KEY;
pub use probe::{ProbeError, ProbeStep};
pub use proving::{
    Difference, FileFault, Mend, Mended, Pace, Progress, Proof, SegmentFault, What, mend_files,
    mend_space, prove_only_files, prove_space,
};
pub use reconciliation::{
    UnrecordedSegments, forget_missing_segments, schedule_restore, unrecorded_segments,
};
pub use remote::RemoteBucket;
pub use segmenter::{DEFAULT_SEGMENT_BYTES, PackedSegment, Segmenter};
pub use subscriptions::{SubscriptionBackup, delete_document, document_subscription};
pub use unflushed::{FlushPolicy, Unflushed};
