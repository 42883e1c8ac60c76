//! Opens the configured bucket, either for the host or for a command that runs alongside it.

use std::path::PathBuf;
use std::sync::Arc;

use backup::HostBucket;
use bucket::remote::OpenError;
use bucket::{Bucket, BucketError, FolderStore, OpenFolderError};
use futures::future::BoxFuture;
use minca_record::hex;

use super::bucket_writer::{self, BUCKET_WRITER_FILE};
use super::data_folder::{AccessError, check_writable};
use crate::config::{BucketConfigError, Config, bucket_descriptors};
use crate::random::random;

/// Why the bucket cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenBucketError {
    /// The bucket settings are invalid.
    #[error(transparent)]
    Config(#[from] BucketConfigError),
    /// The object storage client cannot be created.
    #[error(transparent)]
    Remote(#[from] OpenError),
    /// The folder is not writable.
    #[error(transparent)]
    Access(#[from] AccessError),
    /// The folder cannot be opened.
    #[error(transparent)]
    Folder(#[from] OpenFolderError),
    /// The folder cannot be used as a bucket.
    #[error(transparent)]
    Bucket(#[from] BucketError),
    /// The data folder's writer name cannot be read or stored.
    #[error("cannot read or write {}: {source}", path.display())]
    Writer {
        /// The file that stores the name.
        path: PathBuf,
        /// The cause.
        #[source]
        source: std::io::Error,
    },
    /// The system random number generator failed.
    #[error("the system random number generator failed: {0}")]
    Randomness(#[from] getrandom::Error),
}

/// Opens the bucket under the data folder's writer name. The caller must hold the data folder's
/// lock, because two processes must not write to a folder bucket under the same name.
pub fn open_bucket(config: &Config) -> BoxFuture<'_, Result<HostBucket, OpenBucketError>> {
    Box::pin(async move {
        if let Some(remote) = config.remote_bucket()? {
            return Ok(host_bucket(remote.open()?));
        }
        check_writable(&config.bucket_folder())?;
        let writer = bucket_writer::open_or_create(&config.data, &random()?).map_err(|source| {
            let path = config.data.join(BUCKET_WRITER_FILE);
            OpenBucketError::Writer { path, source }
        })?;
        let folder = FolderStore::open(config.bucket_folder(), &writer).await?;
        Ok(host_bucket(Bucket::in_folder(Arc::new(folder))?))
    })
}

fn host_bucket(objects: Bucket) -> HostBucket {
    HostBucket::from(objects).with_descriptors(bucket_descriptors())
}

/// The bucket, opened for a command. Safe to use while the host is running.
pub struct CommandBucket {
    /// The bucket.
    pub bucket: HostBucket,
    /// For a folder bucket, the store opened under a temporary writer name.
    folder: Option<FolderStore>,
}

impl CommandBucket {
    /// Opens the configured bucket.
    pub async fn open(config: &Config) -> Result<CommandBucket, OpenBucketError> {
        if let Some(remote) = config.remote_bucket()? {
            return Ok(CommandBucket {
                bucket: host_bucket(remote.open()?),
                folder: None,
            });
        }
        let writer = format!("command-{}", hex::encode(&random::<8>()?));
        let folder = FolderStore::open(config.bucket_folder(), &writer).await?;
        Ok(CommandBucket {
            bucket: host_bucket(Bucket::new(Arc::new(folder.clone()), "")?),
            folder: Some(folder),
        })
    }

    /// Removes the command's temporary files from a folder bucket.
    pub async fn close(self) {
        if let Some(folder) = self.folder {
            folder.retire().await;
        }
    }
}
