//! Opening the bucket that the settings name.

use std::path::PathBuf;
use std::sync::Arc;

use bucket::remote::OpenError;
use bucket::{Bucket, BucketError, FolderStore, OpenFolderError};
use minca_record::hex;

use crate::bucket_writer::{self, BUCKET_WRITER_FILE};
use crate::config::{BucketConfigError, Config};
use crate::data_folder::{AccessError, check_writable};

/// Why there is no bucket to use.
#[derive(Debug, thiserror::Error)]
pub enum OpenBucketError {
    /// The settings name none.
    #[error(transparent)]
    Config(#[from] BucketConfigError),
    /// The one they name can't be asked.
    #[error(transparent)]
    Remote(#[from] OpenError),
    /// The folder is not writable.
    #[error(transparent)]
    Access(#[from] AccessError),
    /// The folder can't be used.
    #[error(transparent)]
    Folder(#[from] OpenFolderError),
    /// The folder can't be a bucket.
    #[error(transparent)]
    Bucket(#[from] BucketError),
    /// The data folder's name as a writer of the bucket can't be kept.
    #[error("cannot read or write {}: {source}", path.display())]
    Writer {
        /// The name's file.
        path: PathBuf,
        /// What the system said.
        #[source]
        source: std::io::Error,
    },
    /// The system gave no random bytes.
    #[error("the system random number generator failed: {0}")]
    Randomness(#[from] getrandom::Error),
}

/// The bucket, for whoever has the data folder: two programs must not write a bucket's
/// folder under one name.
///
/// # Errors
/// [`OpenBucketError`].
pub async fn open_bucket(config: &Config) -> Result<Bucket, OpenBucketError> {
    if let Some(remote) = config.remote_bucket()? {
        return Ok(remote.open()?);
    }
    check_writable(&config.bucket_folder())?;
    let writer = bucket_writer::open_or_make(&config.data, &random()?).map_err(|source| {
        let path = config.data.join(BUCKET_WRITER_FILE);
        OpenBucketError::Writer { path, source }
    })?;
    let folder = FolderStore::open(config.bucket_folder(), &writer).await?;
    Ok(Bucket::in_folder(Arc::new(folder))?)
}

/// The bucket, for a command that runs beside the host, or without one.
pub struct BesideHost {
    /// The bucket.
    pub bucket: Bucket,
    /// Where it is a folder, that, open under a name of the command's own.
    folder: Option<FolderStore>,
}

impl BesideHost {
    /// Opens it.
    ///
    /// # Errors
    /// [`OpenBucketError`].
    pub async fn open(config: &Config) -> Result<BesideHost, OpenBucketError> {
        if let Some(remote) = config.remote_bucket()? {
            return Ok(BesideHost {
                bucket: remote.open()?,
                folder: None,
            });
        }
        let writer = format!("command-{}", hex::encode(&random()?));
        let folder = FolderStore::open(config.bucket_folder(), &writer).await?;
        Ok(BesideHost {
            bucket: Bucket::new(Arc::new(folder.clone()), "")?,
            folder: Some(folder),
        })
    }

    /// Leaves nothing of the command's own behind.
    pub async fn close(self) {
        if let Some(folder) = self.folder {
            folder.retire().await;
        }
    }
}

fn random() -> Result<[u8; 8], getrandom::Error> {
    let mut bytes = [0; 8];
    getrandom::fill(&mut bytes)?;
    Ok(bytes)
}
