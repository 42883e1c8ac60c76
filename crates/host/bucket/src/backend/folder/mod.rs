//! An object store backed by a local folder, with the layout of 05 §14.
//!
//! The last `/`-separated part of a key is the file and the others are directories. Names are
//! encoded as in §14.2, so other implementations of part 05 can share the folder. A key cannot be
//! both an object and a prefix of another key.

mod listing;
mod location;
mod names;
mod read;
mod resumable_upload;
mod staging;
mod stat;
mod upload;
mod write;

use std::fs::File;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use async_trait::async_trait;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use object_store::path::Path;
use object_store::{
    CopyMode, CopyOptions, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta,
    ObjectStore, PutMode, PutMultipartOptions, PutOptions, PutPayload, PutResult, Result,
};

use listing::Walk;
use location::{Location, file_names};
pub use names::KeyError;
use names::Naming;
use staging::{Folder, PublishMode, StagedFile};
use upload::FolderUpload;

/// The store name in `object_store` errors.
const STORE_NAME: &str = "folder";

/// Objects listed per blocking task.
const LIST_PAGE_SIZE: usize = 1_000;

/// Concurrency limit of one [`ObjectStore::delete_stream`] call.
const CONCURRENT_DELETES: usize = 8;

/// A failure to open a folder.
#[derive(Debug, thiserror::Error)]
pub enum OpenFolderError {
    /// The writer name is not usable as a file name.
    #[error("expected a writer name of 1 to 64 characters of a-z, 0-9 and -")]
    WriterName,
    /// The folder or this writer's staging directory is inaccessible.
    #[error("cannot open the folder: {cause}: {0}", cause = crate::error::diagnose_folder(.0))]
    Io(#[from] io::Error),
}

/// An [`ObjectStore`] over a folder (05 §14).
///
/// Each object is written to a `.tmp` file, synced and renamed into place, and then its directory
/// is synced. A completed write therefore survives a crash, and a partial one is never visible.
/// Symbolic links are neither followed nor listed. Listings are in key order. Deleting a missing
/// object succeeds, as in S3.
///
/// Conditional updates and attributes are not supported.
#[derive(Clone, Debug)]
pub struct FolderStore {
    folder: Arc<Folder>,
    naming: Naming,
}

impl FolderStore {
    /// Opens a folder, creating it if necessary, and removes the temporary files that `writer` left
    /// behind. Resumable uploads ([`MultipartStore`](object_store::multipart::MultipartStore)) are
    /// kept, because any writer can continue them.
    ///
    /// Only one store at a time, across all processes, may open the folder with a given writer
    /// name.
    pub async fn open(
        path: impl Into<PathBuf>,
        writer: &str,
    ) -> std::result::Result<Self, OpenFolderError> {
        let is_valid = matches!(writer.len(), 1..=64)
            && writer
                .bytes()
                .all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'));
        if !is_valid {
            return Err(OpenFolderError::WriterName);
        }
        let path = path.into();
        let writer = writer.to_owned();
        let opened = tokio::task::spawn_blocking(move || Folder::open(&path, &writer)).await;
        let folder = opened.map_err(io::Error::other)??;
        Ok(Self {
            folder: Arc::new(folder),
            naming: Naming::Encoded,
        })
    }

    /// A view of the same folder whose keys are the file names as they are on disk. Its listings
    /// include [placeholders](crate::placeholder).
    pub(crate) fn verbatim(&self) -> FolderStore {
        FolderStore {
            folder: Arc::clone(&self.folder),
            naming: Naming::Verbatim,
        }
    }

    fn locate(&self, key: &Path) -> Result<Location> {
        Location::from_key(key, self.naming).map_err(invalid_key)
    }

    /// Removes this writer's staging directory and keeps its objects. Use it if the writer name
    /// will not be reused. Later writes fail.
    pub async fn retire(self) {
        // Fails only if the runtime shuts down, which leaves the directory behind.
        let _ = tokio::task::spawn_blocking(move || self.folder.retire()).await;
    }
}

impl std::fmt::Display for FolderStore {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str(STORE_NAME)
    }
}

#[async_trait]
impl ObjectStore for FolderStore {
    async fn put_opts(
        &self,
        key: &Path,
        payload: PutPayload,
        options: PutOptions,
    ) -> Result<PutResult> {
        let publish = match options.mode {
            PutMode::Overwrite => PublishMode::Replace,
            PutMode::Create => PublishMode::CreateNew,
            PutMode::Update(_) => return Err(unsupported("a conditional update")),
        };
        if !options.attributes.is_empty() {
            return Err(unsupported("attributes"));
        }
        let location = self.locate(key)?;
        let folder = Arc::clone(&self.folder);
        blocking(key, move || {
            let staged = StagedFile::create(folder)?;
            staged.write_at(&payload, 0)?;
            publish_staged(&staged, &location, publish)
        })
        .await
    }

    async fn put_multipart_opts(
        &self,
        key: &Path,
        options: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        if !options.attributes.is_empty() {
            return Err(unsupported("attributes"));
        }
        let location = self.locate(key)?;
        let folder = Arc::clone(&self.folder);
        let staged = blocking(key, move || StagedFile::create(folder)).await?;
        Ok(Box::new(FolderUpload::new(key.clone(), location, staged)))
    }

    async fn get_opts(&self, key: &Path, options: GetOptions) -> Result<GetResult> {
        read::get(self, key, options).await
    }

    fn delete_stream(
        &self,
        keys: BoxStream<'static, Result<Path>>,
    ) -> BoxStream<'static, Result<Path>> {
        let store = self.clone();
        keys.map(move |key| {
            let store = store.clone();
            async move {
                let key = key?;
                let location = store.locate(&key)?;
                blocking(&key, move || location.remove(&store.folder.root)).await?;
                Ok(key)
            }
        })
        .buffered(CONCURRENT_DELETES)
        .boxed()
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        let store = self.clone();
        let prefix = prefix.cloned().unwrap_or_default();
        let pages = stream::try_unfold(None, move |walk| {
            next_page(store.clone(), prefix.clone(), walk)
        });
        let pages = pages.map_ok(|page| stream::iter(page).map(Ok));
        pages.try_flatten().boxed()
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        let prefix = prefix.cloned().unwrap_or_default();
        let naming = self.naming;
        let names = file_names(&prefix, naming).map_err(invalid_key)?;
        let folder = Arc::clone(&self.folder);
        let key = prefix.clone();
        blocking(&key, move || {
            listing::list_one_level(&folder, &prefix, &names, naming)
        })
        .await
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
        let publish = match options.mode {
            CopyMode::Overwrite => PublishMode::Replace,
            CopyMode::Create => PublishMode::CreateNew,
        };
        let source = self.locate(from)?;
        let target = self.locate(to)?;
        let folder = Arc::clone(&self.folder);
        let opened = blocking(from, move || read::open(&folder, &source)).await?;
        let folder = Arc::clone(&self.folder);
        blocking(to, move || {
            let staged = StagedFile::create(folder)?;
            io::copy(&mut &opened, &mut staged.file())?;
            publish_staged(&staged, &target, publish)
        })
        .await?;
        Ok(())
    }
}

/// The next page of a listing and the walk that continues it. `walk` is `None` for the first page.
async fn next_page(
    store: FolderStore,
    prefix: Path,
    walk: Option<Walk>,
) -> Result<Option<(Vec<ObjectMeta>, Option<Walk>)>> {
    let names = file_names(&prefix, store.naming).map_err(invalid_key)?;
    let key = prefix.clone();
    blocking(&key, move || {
        let mut walk = match walk {
            None => Walk::new(&store.folder, &prefix, &names, store.naming)?,
            Some(walk) => walk,
        };
        let page = walk.next_page(LIST_PAGE_SIZE)?;
        Ok((!page.is_empty()).then_some((page, Some(walk))))
    })
    .await
}

fn publish_staged(
    staged: &StagedFile,
    location: &Location,
    publish: PublishMode,
) -> io::Result<PutResult> {
    staged.publish(location, publish)?;
    put_result(staged.file())
}

fn put_result(file: &File) -> io::Result<PutResult> {
    Ok(PutResult {
        e_tag: Some(stat::e_tag(&rustix::fs::fstat(file)?)),
        version: None,
        extensions: Default::default(),
    })
}

fn invalid_key(error: KeyError) -> object_store::Error {
    object_store::Error::Generic {
        store: STORE_NAME,
        source: error.into(),
    }
}

fn unsupported(operation: &str) -> object_store::Error {
    object_store::Error::NotImplemented {
        operation: operation.to_owned(),
        implementer: STORE_NAME.to_owned(),
    }
}

/// Runs file I/O on the blocking thread pool.
async fn blocking<T: Send + 'static>(
    key: &Path,
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T> {
    let joined = tokio::task::spawn_blocking(work).await;
    let result = joined.map_err(|error| map_io_error(key, io::Error::other(error)))?;
    result.map_err(|error| map_io_error(key, error))
}

fn map_io_error(key: &Path, error: io::Error) -> object_store::Error {
    let path = key.to_string();
    match error.kind() {
        io::ErrorKind::NotFound => object_store::Error::NotFound {
            path,
            source: error.into(),
        },
        io::ErrorKind::AlreadyExists => object_store::Error::AlreadyExists {
            path,
            source: error.into(),
        },
        io::ErrorKind::PermissionDenied => object_store::Error::PermissionDenied {
            path,
            source: error.into(),
        },
        _ => object_store::Error::Generic {
            store: STORE_NAME,
            source: error.into(),
        },
    }
}
