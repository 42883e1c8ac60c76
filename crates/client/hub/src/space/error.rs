//! Errors of the store, and warnings about the records of other members.

use std::{fmt, io};

use hub_core::{BlobId, LabelError, MissingOp};
use minca_client::client::FetchError;
use minca_client::identity::randomness::RandomnessError;
use minca_client::replica::WriteError;
use minca_client::storage::files::FileError;
use minca_record::files::FileId;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::format::RecordId;

/// A local failure. An invalid record of another member causes a [`Warning`] instead.
#[derive(Debug, Error)]
pub enum SpaceError {
    /// No applied batch has the blob.
    #[error("the content {0} is not in this repository")]
    UnknownBlob(BlobId),
    /// This device lacks a part of the blob.
    #[error("the content has not been downloaded, and no host that was reached has it")]
    NotDownloaded,
    /// A blob cannot be decoded or does not match its id.
    #[error("stored content does not match its hash")]
    InvalidBlob,
    /// The local copy of a pack is unreadable. The copy has been removed, unless no host may have the pack
    /// yet.
    #[error("the local copy of the pack {0} is damaged; repeat the command to download it again")]
    DamagedPack(FileId),
    /// The base of a new batch has an op that the history lacks.
    #[error(transparent)]
    UnknownBase(#[from] MissingOp),
    /// A label cannot be published.
    #[error(transparent)]
    Label(#[from] LabelError),
    /// Other members would exclude the new batch, so it was not written.
    #[error("the change was not recorded because {0}")]
    InvalidBatch(#[from] Defect),
    /// The account has no role that allows writing, as after a view-only invite.
    #[error("nothing was recorded, because this account has read-only access")]
    ReadOnly,
    /// A record could not be written for another reason.
    #[error(transparent)]
    Write(WriteError),
    /// A pack could not be stored.
    #[error(transparent)]
    File(#[from] FileError),
    /// A pack could not be downloaded.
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

/// The reason that every member excludes a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Defect {
    /// The record cannot be decoded.
    #[error("it is malformed")]
    Malformed,
    /// The record has an unknown format version, op or field. Its batch is not excluded, but waits for an
    /// upgrade of hub.
    #[error("it has an unknown format, which may need a newer version of hub")]
    UnknownFormat,
    /// The record lacks `retain`, so an edit could erase it.
    #[error("its record is not retained")]
    NotRetained,
    /// A ref move's stamp does not have the replica id of its batch.
    #[error("it uses a replica id that belongs to another change")]
    ForeignReplicaId,
    /// A counter is not above those of its dependencies (hub §4.5).
    #[error("its counter is not above those of its dependencies")]
    LamportViolation,
    /// A counter is too far above those of its dependencies.
    #[error("its counter is implausibly high")]
    CounterTooHigh,
    /// An op or a label refers to an op outside the batch's declared dependencies.
    #[error("it builds on an operation that it does not declare")]
    UndeclaredDependency,
    /// A dependency is excluded.
    #[error("it builds on a change that is ignored")]
    ExcludedDependency,
    /// A pack is not in the `files` of the batch's records, so no host would store it.
    #[error("its content is not attached")]
    UnattachedPack,
    /// A blob has an invalid location or size.
    #[error("its content is invalid")]
    InvalidBlob,
}

/// A problem that does not stop the store. Accounts are DIDs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Warning {
    /// The snapshot was damaged or did not match the replica.
    SnapshotIgnored,
    /// A batch is invalid.
    Excluded {
        /// The batch's last record.
        record: RecordId,
        /// The author's account.
        author: String,
        /// The reason.
        defect: Defect,
    },
    /// A batch cannot be applied, and its author has lost access. The missing input may never arrive, so a
    /// sync does not wait for the batch.
    Abandoned(WaitingBatch),
    /// An account's batches are withdrawn, and head no longer includes them.
    Withdrawn {
        /// The account.
        author: String,
        /// The number of batches.
        batches: usize,
    },
}

impl fmt::Display for Warning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Warning::SnapshotIgnored => {
                f.write_str("the snapshot was damaged or out of date, and has been rebuilt")
            }
            Warning::Excluded {
                record,
                author,
                defect,
            } => write!(f, "ignoring the change {record} by {author}: {defect}"),
            Warning::Abandoned(waiting) => {
                write!(
                    f,
                    "{waiting}, but its author has lost access, so syncs do not wait for it"
                )
            }
            Warning::Withdrawn { author, batches } => write!(
                f,
                "head no longer includes {batches} change(s) by {author}, because the account was \
                 removed or its device was revoked or copied"
            ),
        }
    }
}

/// A standing batch, or a dependency of one, that cannot be applied yet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WaitingBatch {
    /// The batch's last record.
    pub record: RecordId,
    /// The author's account.
    pub author: String,
    /// The missing input.
    pub missing: MissingInput,
}

/// An input that a batch waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum MissingInput {
    /// The key that decrypts the record.
    Key,
    /// Another record of a split batch.
    Part,
    /// Another batch on which the waiting batch depends.
    Dependency,
    /// A newer version of hub that can read the batch's format.
    Upgrade,
}

impl fmt::Display for WaitingBatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let missing = match self.missing {
            MissingInput::Key => "its decryption key",
            MissingInput::Part => "its remaining records",
            MissingInput::Dependency => "an earlier change",
            MissingInput::Upgrade => "an upgrade of hub, because it has an unknown format",
        };
        let WaitingBatch { record, author, .. } = self;
        write!(
            f,
            "the change {record} by {author} is waiting for {missing}"
        )
    }
}
