//! Exports files to an archive and imports them from one.
//!
//! In an archive, each chunk list precedes its file, so an import can verify the chunks while
//! streaming. An export verifies the chunks too, so that damage is noticed while the exporting host
//! still exists.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::ops::{Bound, Range};

use futures::{TryStreamExt, stream};
use minca_record::content_id::ContentId;
use minca_record::files::{CHUNK_SIZE, ChunkList, FileId, FileRef, chunk_len};
use store::{Store, StoreError};
use tar::Entry;

use super::ArchiveError;
use super::write::{ArchiveWriter, tar_header};
use crate::error::BucketError;
use crate::files::{ListedFile, SCAN_RANGE_BYTES, read_batch};
use crate::host_bucket::{HostBucket, READ_ATTEMPTS};
use crate::keys::{self, FileLocation, WriterId};

/// Tar entries are padded to a multiple of this size.
pub(super) const TAR_BLOCK_BYTES: u64 = 512;

/// The result of exporting one space's files.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FileExportStats {
    /// Files exported with every chunk intact.
    pub files: u64,
    /// Total size of the intact files, in bytes.
    pub bytes: u64,
    /// Files that are corrupt or partly missing in the bucket. The archive may contain their
    /// damaged content, which an import skips.
    pub corrupt: u64,
    /// Referenced files that are not in the bucket, and that may be lost.
    pub missing: u64,
    /// Referenced files that no device has uploaded. See [`ArchiveWriter::classify_missing`].
    pub not_uploaded: u64,
}

impl<W: Write> ArchiveWriter<W> {
    /// Whether any version of the most recently added space references a file.
    pub fn has_file_references(&self) -> bool {
        !self.referenced_files.is_empty()
    }

    /// Adds the files of `space`, which must be the space that was added to the archive last.
    /// `writer` must be the store writer under which its versions were added. A file is included
    /// only if those versions reference it and `bucket` contains it. The export holds one batch of
    /// small files, or one byte range of a large file, in memory at a time.
    ///
    /// # Errors
    /// [`ArchiveError`]. The partial archive must be discarded.
    pub async fn add_files(
        &mut self,
        bucket: &HostBucket,
        space: &ContentId,
        writer: WriterId,
    ) -> Result<FileExportStats, ArchiveError> {
        let referenced = std::mem::take(&mut self.referenced_files);
        // Track missing files by id, without their sizes. Several versions may reference one file
        // id with different sizes, of which only one is correct. The wrong sizes must not count as
        // missing files.
        let mut missing: BTreeSet<FileId> = referenced.iter().map(|file| file.id).collect();
        let mut corrupt = BTreeSet::new();
        let mut entries = 0;
        let mut stats = FileExportStats::default();
        let mut listed = bucket.list_files(space).await?;
        // A file that is being uploaded may have only its chunk list so far.
        listed.retain(|file| file.size > 0 && missing.contains(&file.location.file));

        let mut remaining = &listed[..];
        while !remaining.is_empty() {
            let read = |&file: &ListedFile| {
                let is_needed = missing.contains(&file.location.file);
                async move {
                    let head = if is_needed {
                        read_head(bucket, file).await?
                    } else {
                        None
                    };
                    Ok::<_, BucketError>((file, head))
                }
            };
            let batch = read_batch(&mut remaining, |file| file.size, read).await?;
            for (listed, head) in batch {
                let id = listed.location.file;
                let size = listed.size;
                // Another copy of the file may be in the archive already.
                if !missing.contains(&id) {
                    continue;
                }
                let Some(head) = head else {
                    corrupt.insert(id);
                    continue;
                };
                if !referenced.contains(&FileRef { id, size }) {
                    continue;
                }
                let location = FileLocation {
                    writer,
                    ..listed.location
                };
                self.append_entry(&keys::chunk_list(&location), head.list.as_bytes())?;
                entries += 1;
                let key = keys::file(&location);
                if self.copy_file(bucket, &listed.location, &key, head).await? {
                    missing.remove(&id);
                    corrupt.remove(&id);
                    stats.files += 1;
                    stats.bytes += size;
                } else {
                    corrupt.insert(id);
                }
            }
        }
        stats.corrupt = corrupt.len() as u64;
        self.missing_files = missing.difference(&corrupt).copied().collect();
        stats.missing = self.missing_files.len() as u64;
        self.set_file_count(entries);
        Ok(stats)
    }

    /// Moves the files that the host never had from `stats.missing` to `stats.not_uploaded`.
    /// `stats` is the result of the last call of [`ArchiveWriter::add_files`].
    ///
    /// # Errors
    /// The database failed.
    pub async fn classify_missing(
        &mut self,
        store: &Store,
        space: &ContentId,
        stats: &mut FileExportStats,
    ) -> Result<(), StoreError> {
        for id in std::mem::take(&mut self.missing_files) {
            let next = store.kept_files(space, Bound::Included(id), 1).await?;
            let was_stored = next.iter().any(|kept| kept.file.file_ref.id == id);
            if !was_stored && !store.may_file_reappear(space, &id).await? {
                stats.missing -= 1;
                stats.not_uploaded += 1;
            }
        }
        Ok(())
    }

    /// Copies a file from the bucket to the archive, and returns whether the file matches its chunk
    /// list. A corrupt file is copied too. Its tar header, which states its size, is already
    /// written when the damage is found, so omitting the content would make the archive invalid.
    async fn copy_file(
        &mut self,
        bucket: &HostBucket,
        source: &FileLocation,
        key: &str,
        head: FileHead,
    ) -> Result<bool, ArchiveError> {
        let FileHead {
            list,
            bytes,
            mut is_intact,
        } = head;
        let size = list.size();
        let mut header = tar_header(size, self.now);
        header.set_path(key)?;
        header.set_cksum();
        self.tar.get_mut().write_all(header.as_bytes())?;
        self.tar.get_mut().write_all(&bytes)?;
        drop(bytes);
        for start in (SCAN_RANGE_BYTES..size).step_by(SCAN_RANGE_BYTES as usize) {
            let range = start..size.min(start + SCAN_RANGE_BYTES);
            let (bytes, is_valid) = read_verified_range(bucket, source, &list, range).await?;
            is_intact &= is_valid;
            self.tar.get_mut().write_all(&bytes)?;
        }
        let padding = size.next_multiple_of(TAR_BLOCK_BYTES) - size;
        std::io::copy(&mut std::io::repeat(0).take(padding), self.tar.get_mut())?;
        Ok(is_intact)
    }
}

/// A file's chunk list and its first range. For a small file, that range is the whole content.
struct FileHead {
    list: ChunkList,
    bytes: Vec<u8>,
    /// Whether `bytes` matches the chunk list.
    is_intact: bool,
}

/// Reads the head of a file. Returns `None` if the chunk list can be neither read nor computed.
async fn read_head(bucket: &HostBucket, file: ListedFile) -> Result<Option<FileHead>, BucketError> {
    let ListedFile { location, size, .. } = file;
    let list = match bucket.chunk_list(&location, size).await? {
        Some(list) => Some(list),
        // The chunk list is missing or damaged, but the file itself may still be intact.
        None => bucket.compute_chunk_list(&location, size).await?,
    };
    let Some(list) = list else {
        return Ok(None);
    };
    let range = 0..size.min(SCAN_RANGE_BYTES);
    let (bytes, is_intact) = read_verified_range(bucket, &location, &list, range).await?;
    Ok(Some(FileHead {
        list,
        bytes,
        is_intact,
    }))
}

/// Reads a chunk-aligned range of a file, retrying on a mismatch, and returns whether it matches
/// the chunk list. Missing bytes are zero-filled.
async fn read_verified_range(
    bucket: &HostBucket,
    location: &FileLocation,
    list: &ChunkList,
    range: Range<u64>,
) -> Result<(Vec<u8>, bool), BucketError> {
    let length = (range.end - range.start) as usize;
    let mut bytes = Vec::new();
    for _ in 0..READ_ATTEMPTS {
        let Some(mut pieces) = bucket.read_file(location, range.clone()).await? else {
            break;
        };
        bytes = Vec::with_capacity(length);
        while let Some(piece) = pieces.try_next().await? {
            bytes.extend_from_slice(&piece);
        }
        let mut chunks = (range.start / CHUNK_SIZE..).zip(bytes.chunks(CHUNK_SIZE as usize));
        if bytes.len() == length && chunks.all(|(index, chunk)| list.matches_chunk(index, chunk)) {
            return Ok((bytes, true));
        }
    }
    bytes.resize(length, 0);
    Ok((bytes, false))
}

/// Uploads a file from an archive to the bucket, together with its chunk list. Returns `true` on
/// success. Returns `false`, and stores nothing, if the file does not match the chunk list.
pub(super) async fn import_file(
    bucket: &HostBucket,
    location: &FileLocation,
    list: &[u8],
    entry: &mut Entry<'_, impl Read>,
) -> Result<bool, ArchiveError> {
    let Ok(list) = ChunkList::parse(&location.file, entry.size(), list) else {
        return Ok(false);
    };
    let size = list.size();
    let read_chunk = |index| {
        let mut chunk = Vec::new();
        let length = chunk_len(size, index).unwrap_or(0);
        entry.by_ref().take(length).read_to_end(&mut chunk)?;
        Ok(chunk)
    };
    let chunks = stream::iter((0..list.chunk_count()).map(read_chunk));
    bucket.put_checked_file(location, &list, chunks).await
}
