//! Putting files in the bucket, a part at a time, as an engine has them put together.
//!
//! What is noted in the store is in the bucket. So whoever goes on with a file, after a restart
//! or on another worker, fetches no part again that was noted. And the store knows of a file
//! before anything of it is put, under the store writer that it stays with: so nothing is left
//! in the bucket that nobody deletes, wherever a worker is killed.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use backon::Retryable;
use bucket::{Bucket, BucketError, FILE_PART, FilePlace, FlushError, store_writer};
use bytes::Bytes;
use engine::{FileKept, StoreFailure};
use minca_record::content_id::ContentId;
use minca_record::files::{ChunkList, NamedFile};
use store::{FileUpload, Lease, Store, StoreError};
use tokio::sync::Mutex;
use tokio::time::Duration;

use crate::committer::failure_of;
use crate::files::SmallFiles;
use crate::shared::Shared;
use crate::system::{fresh_id, seconds_since_1970};

/// The uploads of a space that are under way here, each begun once for all of its parts.
#[derive(Debug, Default)]
pub(crate) struct Uploads(HashMap<NamedFile, Arc<Mutex<Option<Upload>>>>);

/// Where the parts of a file go.
#[derive(Clone, Debug)]
pub(crate) struct Upload {
    writer: [u8; 16],
    name: String,
}

impl Uploads {
    /// The upload of a file, to be begun by whoever comes first.
    pub(crate) fn of(&mut self, file: NamedFile) -> Arc<Mutex<Option<Upload>>> {
        // Those nobody goes on with are forgotten: the store knows them. It would have to read every
        // part's row for each part, so the last one stays.
        self.0
            .retain(|named, upload| *named == file || Arc::strong_count(upload) > 1);
        Arc::clone(self.0.entry(file).or_default())
    }
}

/// Why something of a file could not be kept.
#[derive(Debug, thiserror::Error)]
enum KeepError {
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Bucket(#[from] BucketError),
    #[error("there are no random bytes")]
    NoRandomness,
}

impl From<FlushError> for KeepError {
    fn from(error: FlushError) -> KeepError {
        match error {
            FlushError::Store(error) => KeepError::Store(error),
            FlushError::Bucket(error) => KeepError::Bucket(error),
        }
    }
}

/// What is put in the bucket at once.
enum Put {
    /// A file of one part.
    Whole(Vec<Bytes>),
    /// One of several.
    Part(u32, Vec<Bytes>),
    /// The file, of its parts.
    Together,
}

/// A file on its way to the bucket.
pub(crate) struct Keeping {
    pub(crate) shared: Arc<Shared>,
    pub(crate) lease: Lease,
    pub(crate) space: ContentId,
    pub(crate) file: NamedFile,
    pub(crate) list: Arc<ChunkList>,
    pub(crate) upload: Arc<Mutex<Option<Upload>>>,
}

impl Keeping {
    /// Puts a part, which is the whole of a file that has no other.
    pub(crate) async fn part(
        &self,
        index: u32,
        pieces: Vec<Vec<u8>>,
    ) -> Result<FileKept, StoreFailure> {
        let pieces: Vec<Bytes> = pieces.into_iter().map(Bytes::from).collect();
        let bytes = pieces.iter().map(|piece| piece.len() as u64).sum();
        let put = match bytes == self.file.size {
            true => Put::Whole(pieces),
            false => Put::Part(index, pieces),
        };
        let kept = self.insist(&put).await;
        if kept == Ok(FileKept::Yes) {
            let kept = self.shared.metrics.file_bytes.with_label_values(&["kept"]);
            kept.inc_by(bytes);
        }
        kept
    }

    /// Makes a file whole of its parts.
    pub(crate) async fn complete(&self) -> Result<FileKept, StoreFailure> {
        self.insist(&Put::Together).await
    }

    /// Uploads with a few retries, since giving up means fetching the bytes from the peer again.
    async fn insist(&self, what: &Put) -> Result<FileKept, StoreFailure> {
        let put = || async move {
            match what {
                Put::Whole(pieces) => self.put_whole(pieces).await,
                Put::Part(index, pieces) => self.put_part(*index, pieces).await,
                Put::Together => self.put_together().await,
            }
        };
        let backoff = jobs::backoff(Duration::from_secs(1), Duration::from_secs(8));
        let put = put.retry(backoff.with_max_times(4));
        match put
            .when(|error| !matches!(error, KeepError::Store(_)))
            .await
        {
            Ok(kept) => Ok(kept),
            Err(KeepError::Store(error)) => Err(failure_of(&error)),
            Err(error) => {
                tracing::warn!(%error, "file upload to the bucket failed; it will be fetched again");
                Err(StoreFailure::Unavailable)
            }
        }
    }

    async fn put_whole(&self, pieces: &[Bytes]) -> Result<FileKept, KeepError> {
        let Some(FileUpload { writer, .. }) = self.noted().await? else {
            return Ok(FileKept::NotWanted);
        };
        let place = self.place(writer);
        self.bucket().put_file(&place, pieces.to_vec()).await?;
        self.bucket().put_chunk_list(&place, &self.list).await?;
        let kept = self.keep(writer).await?;
        // Whoever hears of the version that names it asks for it next.
        if kept == FileKept::Yes && SmallFiles::takes(self.file.size) {
            let bytes = pieces.concat().into();
            self.shared.small_files.put(self.space, self.file.id, bytes);
        }
        Ok(kept)
    }

    async fn put_part(&self, index: u32, pieces: &[Bytes]) -> Result<FileKept, KeepError> {
        let Some(upload) = self.begun().await? else {
            return Ok(FileKept::NotWanted);
        };
        let Upload { writer, name } = &upload;
        let (bucket, place) = (self.bucket(), self.place(*writer));
        let put = bucket.put_file_part(&place, name, index, pieces.to_vec());
        let tag = match put.await {
            Err(BucketError::NoUpload) => return self.begin_anew(&upload).await,
            tag => tag?,
        };
        let store = self.store();
        let noted = store.note_file_part(&self.lease, &self.space, &self.file, name, index, &tag);
        if noted.await? {
            return Ok(FileKept::Yes);
        }
        // Nobody wants the file any more, or it was begun anew meanwhile: the store knows.
        *self.upload.lock().await = None;
        Ok(FileKept::Gone)
    }

    async fn put_together(&self) -> Result<FileKept, KeepError> {
        let noted = self.store().file_upload(&self.space, &self.file).await?;
        let Some(FileUpload {
            writer,
            upload,
            parts,
        }) = noted
        else {
            return Ok(FileKept::NotWanted);
        };
        // Vendors make an object of whatever parts they are told of.
        let count = self.file.size.div_ceil(FILE_PART);
        let Some(name) = upload.filter(|_| parts.len() as u64 == count) else {
            return Ok(FileKept::Gone);
        };
        let (bucket, place) = (self.bucket(), self.place(writer));
        let tags = parts.into_values().collect();
        match bucket.complete_file(&place, &name, tags).await {
            Err(BucketError::NoUpload) => self.begin_anew(&Upload { writer, name }).await,
            completed => {
                completed?;
                *self.upload.lock().await = None;
                self.keep(writer).await
            }
        }
    }

    /// The bucket knows nothing of an upload any more, so the parts noted of it are gone.
    async fn begin_anew(&self, gone: &Upload) -> Result<FileKept, KeepError> {
        let mut upload = self.upload.lock().await;
        *upload = None;
        let store = self.store();
        let noted = store.file_upload(&self.space, &self.file).await?;
        // Whoever else found that out may have begun another.
        if noted.is_some_and(|noted| noted.upload.as_ref() == Some(&gone.name)) {
            let begun = store.begin_file(&self.lease, &self.space, &self.file, gone.writer, None);
            begun.await?;
        }
        Ok(FileKept::Gone)
    }

    async fn keep(&self, writer: [u8; 16]) -> Result<FileKept, KeepError> {
        let kept = self
            .store()
            .keep_file(&self.lease, &self.space, &self.file, writer);
        Ok(wanted(kept.await?))
    }

    /// The upload that the parts go to: the one that was begun before, or a new one. `None`
    /// where nobody wants the file any more.
    async fn begun(&self) -> Result<Option<Upload>, KeepError> {
        let mut upload = self.upload.lock().await;
        if let Some(upload) = &*upload {
            return Ok(Some(upload.clone()));
        }
        let Some(noted) = self.noted().await? else {
            return Ok(None);
        };
        let writer = noted.writer;
        if let Some(name) = noted.upload {
            *upload = Some(Upload { writer, name });
            return Ok(upload.clone());
        }
        let place = self.place(writer);
        // Before the first part already: by it a restart knows the others.
        self.bucket().put_chunk_list(&place, &self.list).await?;
        let name = self.bucket().begin_file(&place).await?;
        let store = self.store();
        let begun = store.begin_file(&self.lease, &self.space, &self.file, writer, Some(&name));
        if !begun.await? {
            self.bucket().give_up_file(&place, &name).await?;
            return Ok(None);
        }
        *upload = Some(Upload { writer, name });
        Ok(upload.clone())
    }

    /// Where the file is put, which is noted before anything of it is. It stays there whoever goes
    /// on with it. `None` where nobody wants it any more.
    async fn noted(&self) -> Result<Option<FileUpload>, KeepError> {
        let store = self.store();
        if let Some(noted) = store.file_upload(&self.space, &self.file).await? {
            return Ok(Some(noted));
        }
        let writer = self.writer().await?;
        // Without the version that names it, the file would look orphaned after a database rollback.
        self.shared.queues.flush.expedite(self.space);
        let noted = store.begin_file(&self.lease, &self.space, &self.file, writer, None);
        Ok(noted.await?.then(|| FileUpload {
            writer,
            upload: None,
            parts: BTreeMap::new(),
        }))
    }

    async fn writer(&self) -> Result<[u8; 16], KeepError> {
        let fresh = fresh_id().map_err(|_| KeepError::NoRandomness)?;
        let (store, bucket) = (self.store(), self.bucket());
        let now = seconds_since_1970();
        Ok(store_writer(store, bucket, &self.lease, &self.space, fresh, now).await?)
    }

    fn place(&self, writer: [u8; 16]) -> FilePlace {
        FilePlace {
            space: self.space,
            writer,
            file: self.file.id,
        }
    }

    fn store(&self) -> &dyn Store {
        &*self.shared.store
    }

    fn bucket(&self) -> &Bucket {
        &self.shared.bucket
    }
}

fn wanted(is_wanted: bool) -> FileKept {
    match is_wanted {
        true => FileKept::Yes,
        false => FileKept::NotWanted,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use minca_record::files::FileId;

    #[tokio::test]
    async fn an_upload_is_known_from_part_to_part_until_another_file_comes() {
        let [file, other] = [1, 2].map(|number| NamedFile {
            id: FileId::from_bytes([number; 32]),
            size: 20 << 20,
        });
        let mut uploads = Uploads::default();
        *uploads.of(file).lock().await = Some(Upload {
            writer: [1; 16],
            name: "begun".to_owned(),
        });
        assert!(uploads.of(file).lock().await.is_some());
        let under_way = uploads.of(file);
        assert!(uploads.of(other).lock().await.is_none());
        assert!(uploads.of(file).lock().await.is_some());
        drop(under_way);
        uploads.of(other);
        assert!(uploads.of(file).lock().await.is_none());
    }
}
