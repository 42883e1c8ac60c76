//! Objects put in parts over several runs of a program, or by several programs: an upload is an
//! unfinished file that is found again by its name.

use std::fs::File;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use minca_record::hex;
use object_store::multipart::{MultipartStore, PartId};
use object_store::path::Path;
use object_store::{MultipartId, PutPayload, PutResult, Result};

use super::directory::Directory;
use super::names::UNFINISHED;
use super::staging::move_into_place;
use super::writing::write_all_at;
use super::{FolderStore, blocking, locate, put_result};
use crate::files::FILE_PART;

/// Where the unfinished files are, all writers' together. No writer has this name.
const UPLOADS: &str = "_uploads.tmp";

/// An upload that nothing was put of for so long is given up.
const KEPT_FOR: Duration = Duration::from_secs(7 * 24 * 3_600);

/// What goes to the disk in one go. Whoever waits for a commit there waits for that first, and for
/// a whole part it would be ten times as long as for the commit.
const SYNCED_AT_ONCE: usize = 1 << 20;

/// Parts but the last have [`FILE_PART`] bytes, so that each has its place whichever comes first.
#[async_trait]
impl MultipartStore for FolderStore {
    async fn create_multipart(&self, key: &Path) -> Result<MultipartId> {
        locate(key)?;
        let folder = Arc::clone(&self.folder);
        blocking(key, move || {
            let mut id = [0; 16];
            getrandom::fill(&mut id).map_err(io::Error::other)?;
            let id = hex::encode(&id);
            let uploads = folder.root.child_or_new(UPLOADS.as_bytes())?;
            uploads.create_file(&file_name(&id)?)?;
            uploads.sync()?;
            Ok(id)
        })
        .await
    }

    async fn put_part(
        &self,
        key: &Path,
        id: &MultipartId,
        index: usize,
        bytes: PutPayload,
    ) -> Result<PartId> {
        let (folder, id) = (Arc::clone(&self.folder), id.clone());
        blocking(key, move || {
            let length = bytes.content_length() as u64;
            if length > FILE_PART {
                return Err(io::Error::other("the part exceeds the maximum part size"));
            }
            let uploads = uploads(&folder.root)?;
            let file = uploads.open_file_to_write(&file_name(&id)?)?;
            let file = file.ok_or(io::ErrorKind::NotFound)?;
            let start = index as u64 * FILE_PART;
            let mut offset = start;
            let mut pieces: Vec<&Bytes> = Vec::new();
            let mut size = 0;
            for piece in &bytes {
                pieces.push(piece);
                size += piece.len();
                if size >= SYNCED_AT_ONCE {
                    offset = write_all_at(&file, &pieces, offset)?;
                    file.sync_data()?;
                    pieces.clear();
                    size = 0;
                }
            }
            if !pieces.is_empty() {
                write_all_at(&file, &pieces, offset)?;
                file.sync_data()?;
            }
            forget(&file, start, length);
            let content_id = length.to_string();
            Ok(PartId { content_id })
        })
        .await
    }

    async fn complete_multipart(
        &self,
        key: &Path,
        id: &MultipartId,
        parts: Vec<PartId>,
    ) -> Result<PutResult> {
        let location = locate(key)?;
        let (folder, id) = (Arc::clone(&self.folder), id.clone());
        blocking(key, move || {
            let name = file_name(&id)?;
            let uploads = uploads(&folder.root)?;
            let file = uploads.open_file_to_write(&name)?;
            let file = file.ok_or(io::ErrorKind::NotFound)?;
            let size = size_of(&parts)?;
            if file.metadata()?.len() < size {
                return Err(io::Error::other(
                    "a part of the upload has not been written",
                ));
            }
            // A last part that was put again may have been longer before.
            file.set_len(size)?;
            file.sync_all()?;
            move_into_place(&folder.root, &location, |directory| {
                uploads.rename(&name, directory, location.file_name())
            })?;
            put_result(&file)
        })
        .await
    }

    async fn abort_multipart(&self, key: &Path, id: &MultipartId) -> Result<()> {
        let (folder, id) = (Arc::clone(&self.folder), id.clone());
        blocking(key, move || {
            uploads(&folder.root)?.remove_file(&file_name(&id)?)
        })
        .await
    }
}

/// Has the system keep no copy in memory of what was written to the disk. Files would push out what
/// is read again and again, as the database is, and each part would take memory that wasn't in use,
/// which costs more than to write to what the part before gave back.
#[cfg(target_os = "linux")]
fn forget(file: &File, offset: u64, length: u64) {
    if let Some(length) = std::num::NonZeroU64::new(length) {
        // A disk that knows no such thing keeps them.
        let _ = rustix::fs::fadvise(file, offset, Some(length), rustix::fs::Advice::DontNeed);
    }
}

#[cfg(not(target_os = "linux"))]
fn forget(_: &File, _: u64, _: u64) {}

impl FolderStore {
    /// Removes the uploads that have been idle for a week at `now` (seconds since 1970). Returns how many.
    pub async fn expire_uploads(&self, now: u64) -> Result<usize> {
        let folder = Arc::clone(&self.folder);
        let oldest = now.saturating_sub(KEPT_FOR.as_secs());
        let remove = move || match folder.root.child(UPLOADS.as_bytes())? {
            Some(uploads) => remove_older(&uploads, oldest),
            None => Ok(0),
        };
        blocking(&Path::from(UPLOADS), remove).await
    }
}

fn remove_older(uploads: &Directory, oldest: u64) -> io::Result<usize> {
    let mut removed = 0;
    for entry in uploads.entries()? {
        let id = str::from_utf8(&entry.name)
            .ok()
            .and_then(|name| name.strip_suffix(UNFINISHED));
        if id.is_none_or(|id| file_name(id).is_err()) {
            continue;
        }
        let Some(stat) = uploads.file_stat(&entry.name)? else {
            continue;
        };
        let is_old = u64::try_from(stat.st_mtime).is_ok_and(|written| written < oldest);
        if !is_old {
            continue;
        }
        match uploads.remove_file(&entry.name) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            // Another program may do the same.
            _ => removed += 1,
        }
    }
    Ok(removed)
}

/// Where uploads are; without it there are none.
fn uploads(root: &Directory) -> io::Result<Directory> {
    let uploads = root.child(UPLOADS.as_bytes())?;
    Ok(uploads.ok_or(io::ErrorKind::NotFound)?)
}

/// The name of an upload's file. What isn't an upload's name, as it may come from anywhere,
/// names none.
fn file_name(id: &str) -> io::Result<Vec<u8>> {
    let _: [u8; 16] = hex::decode_exact(id).ok_or(io::ErrorKind::NotFound)?;
    Ok(format!("{id}{UNFINISHED}").into_bytes())
}

/// How long the object of these parts is.
fn size_of(parts: &[PartId]) -> io::Result<u64> {
    let mut size = 0;
    for (index, part) in parts.iter().enumerate() {
        let length: Option<u64> = part.content_id.parse().ok();
        let is_last = index + 1 == parts.len();
        let fits = |length: &u64| *length == FILE_PART || (is_last && *length < FILE_PART);
        let length = length.filter(fits);
        size +=
            length.ok_or_else(|| io::Error::other("a part other than the last is too short"))?;
    }
    Ok(size)
}
