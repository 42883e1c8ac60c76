//! Errors of hub's `Store`, which decodes a folder's history, and warnings about the records of
//! other members.

use std::io;

use hub_core::{BlobId, LabelError, MissingOp};
use minca_client::advanced::connection::FetchError;
use minca_client::advanced::identity::randomness::RandomnessError;
use minca_client::advanced::storage::files::FileError;
use minca_client::error::WriteError;
use minca_record::files::FileId;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::format::RecordId;

/// A local failure. An invalid record of another member causes a [`Warning`] instead.
#[derive(Debug, Error)]
pub enum SpaceError {
    /// This device's database cannot be read.
    #[error(transparent)]
    Database(#[from] minca_client::error::DatabaseError),
    /// No applied change includes a file content with this hash.
    #[error("the content {0} is not in this repository")]
    UnknownBlob(BlobId),
    /// This device has not downloaded all of the file content.
    #[error("the content has not been downloaded, and no host or mirror that was reached has it")]
    NotDownloaded,
    /// A stored file content cannot be decoded or does not match its hash.
    #[error("stored content does not match its hash")]
    InvalidBlob,
    /// The local copy of a pack (a bundle of file contents) is unreadable. The copy has been
    /// removed, unless this device wrote the pack and no host has confirmed it yet.
    #[error("the local copy of the pack {0} is damaged; repeat the command to download it again")]
    DamagedPack(FileId),
    /// The folder version on which a new change builds includes an operation that the local history
    /// lacks.
    #[error(transparent)]
    UnknownBase(#[from] MissingOp),
    /// A checkpoint or a ref cannot be published.
    #[error(transparent)]
    Label(#[from] LabelError),
    /// The new batch of changes was not written, because other members would reject it as invalid.
    #[error("the change was not recorded because {0}")]
    InvalidBatch(#[from] Defect),
    /// The account has no role that allows writing, as after a view-only invite.
    #[error("nothing was recorded, because this account has read-only access")]
    ReadOnly,
    /// A record could not be written, for a reason other than read-only access.
    #[error(transparent)]
    Write(WriteError),
    /// A pack (a bundle of file contents) could not be stored on this device.
    #[error(transparent)]
    File(#[from] FileError),
    /// A pack (a bundle of file contents) could not be downloaded.
    #[error(transparent)]
    Fetch(#[from] FetchError),
    /// The random number generator failed.
    #[error(transparent)]
    Randomness(#[from] RandomnessError),
    /// Reading or writing content failed.
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl SpaceError {
    /// Returns whether the cause is a full disk, or a disk quota.
    pub fn is_disk_full(&self) -> bool {
        use io::ErrorKind::{QuotaExceeded, StorageFull};
        matches!(self, SpaceError::Io(error) | SpaceError::File(FileError::Io(error))
            if matches!(error.kind(), StorageFull | QuotaExceeded))
    }
}

impl From<WriteError> for SpaceError {
    fn from(error: WriteError) -> SpaceError {
        match error {
            WriteError::NotMember | WriteError::NotGranted { .. } => SpaceError::ReadOnly,
            error => SpaceError::Write(error),
        }
    }
}

/// The reason why a batch (a set of changes that were recorded together) is invalid. Every member
/// finds the same defect, and excludes the batch from the folder's history.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Defect {
    /// The record cannot be decoded.
    #[error("it is malformed")]
    Malformed,
    /// The record has an unknown format version, operation or field. Unlike the other defects, this
    /// one does not exclude the record's changes for good: they wait for an upgrade of hub.
    #[error("it has an unknown format, which may need a newer version of hub")]
    UnknownFormat,
    /// The record's first version lacks the `retain` flag. A later version of the record would
    /// therefore turn the first version into a stub, and erase the changes that it stores.
    #[error("its record is not retained")]
    NotRetained,
    /// The batch moves a published ref, but the id of that move (its *stamp*) has a replica id
    /// other than the batch's own.
    #[error("it uses a replica id that belongs to another change")]
    ForeignReplicaId,
    /// An operation's Lamport counter is not above the counters of the operations that it depends
    /// on (hub §4.5).
    #[error("its counter is not above those of its dependencies")]
    LamportViolation,
    /// An operation's Lamport counter is too far above the counters of the operations that it
    /// depends on.
    #[error("its counter is implausibly high")]
    CounterTooHigh,
    /// An operation, checkpoint or ref in the batch refers to an operation that is not in the
    /// batches which it declares as dependencies.
    #[error("it builds on an operation that it does not declare")]
    UndeclaredDependency,
    /// The batch depends on another batch that is invalid.
    #[error("it builds on a change that is ignored")]
    ExcludedDependency,
    /// The batch uses a pack (a bundle of file contents) that its records do not list in `files`,
    /// so no host would store the pack.
    #[error("its content is not attached")]
    UnattachedPack,
    /// The batch states an invalid location or size for a file content.
    #[error("its content is invalid")]
    InvalidBlob,
}

/// A problem that does not prevent the `Store` from decoding the rest of the folder's history. Each
/// `author` field is an account's DID.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, Error)]
#[serde(rename_all = "kebab-case")]
pub enum Warning {
    /// The cache of the decoded history (`.hub/snapshot`) was ignored, because it was damaged or
    /// did not match this device's records.
    #[error("the snapshot was damaged or out of date, and has been rebuilt")]
    SnapshotIgnored,
    /// A batch of changes is invalid, and is left out of the folder's history.
    #[error("ignoring the change {record} by {author}: {defect}")]
    Excluded {
        /// The batch's last record.
        record: RecordId,
        /// The author's account.
        author: String,
        /// The reason.
        defect: Defect,
    },
    /// A batch of changes cannot be applied because it lacks an input, such as a key or an earlier
    /// batch. Its author has lost access and so may never supply that input. A sync therefore does
    /// not wait for the batch.
    #[error("{0}, but its author has lost access, so syncs do not wait for it")]
    Abandoned(WaitingBatch),
    /// Batches of changes by an account are withdrawn, so the folder's latest version no longer
    /// includes them.
    #[error(
        "head no longer includes {batches} change(s) by {author}, because the account was \
         removed, its invite was closed, or its device was revoked or copied"
    )]
    Withdrawn {
        /// The account.
        author: String,
        /// The number of batches.
        batches: usize,
    },
}

/// A batch of changes that belongs in the folder's history but cannot be applied yet. Either the
/// batch itself stands, or a standing batch depends on it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, Error)]
#[error("the change {record} by {author} is waiting for {missing}")]
pub struct WaitingBatch {
    /// The batch's last record.
    pub record: RecordId,
    /// The author's account.
    pub author: String,
    /// The missing input.
    pub missing: MissingInput,
}

/// What this device lacks in order to apply a received batch of changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, Error)]
#[serde(rename_all = "kebab-case")]
pub enum MissingInput {
    /// The key that decrypts the record.
    #[error("its decryption key")]
    Key,
    /// Another record of the same batch. A large batch is split into several records.
    #[error("its remaining records")]
    Part,
    /// Another batch on which the waiting batch depends.
    #[error("an earlier change")]
    Dependency,
    /// A newer version of hub that can read the batch's format.
    #[error("an upgrade of hub, because it has an unknown format")]
    Upgrade,
}
