//! Saves the segments that a device has read in a mirror, and the files that it has verified there
//! (05 §14.5).
//!
//! The index is only a cache. An entry is used while its file has the same stamp and the journal has
//! its versions, so a missing, stale or restored index only causes files to be read again.
//!
//! The file is a sequence of length-prefixed fields: [`CLIENT_VERSION`], the files, and then six
//! fields for each segment.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;

use minca_record::content_id::ContentId;
use minca_record::files::FileId;
use minca_record::hash::sha256;

use super::segments::{Segment, Segments, Status};
use crate::storage::StorageError;
use crate::storage::directory::Stamp;
use crate::storage::local_store::LocalStore;
use durable_fs::write_atomic;

/// Another release may accept versions that this one refused, so it starts with an empty index.
const CLIENT_VERSION: &[u8] = env!("CARGO_PKG_VERSION").as_bytes();

type Files = BTreeMap<FileId, Stamp>;

/// The index file of one space in one mirror.
pub(super) struct IndexFile {
    path: PathBuf,
    /// The hash of the file's content.
    saved: [u8; 32],
}

impl IndexFile {
    /// Loads the segments whose versions are in `store`, and the verified files.
    pub(super) fn load(path: PathBuf, store: &LocalStore) -> (IndexFile, Segments, Files) {
        let bytes = fs::read(&path).unwrap_or_default();
        let (mut segments, files) = decode(&bytes).unwrap_or_default();
        segments.retain(|_, segment| segment.versions.iter().all(|(id, _)| store.contains(id)));
        let saved = sha256(&bytes);
        (IndexFile { path, saved }, segments, files)
    }

    /// Writes the index, unless it is unchanged.
    pub(super) fn save(&mut self, segments: &Segments, files: &Files) -> Result<(), StorageError> {
        let bytes = encode(segments, files);
        let hash = sha256(&bytes);
        if hash != self.saved {
            write_atomic(&self.path, &bytes, 0o600).map_err(StorageError::at(&self.path))?;
            self.saved = hash;
        }
        Ok(())
    }
}

fn encode(segments: &Segments, files: &Files) -> Vec<u8> {
    let mut out = Vec::new();
    let mut put = |field: &[u8]| {
        out.extend_from_slice(&(field.len() as u64).to_le_bytes());
        out.extend_from_slice(field);
    };
    put(CLIENT_VERSION);
    let mut entries = Vec::new();
    for (id, stamp) in files {
        entries.extend_from_slice(id.as_bytes());
        entries.extend_from_slice(&stamp.to_le_bytes());
    }
    put(&entries);
    for ((writer, name), segment) in segments {
        let refused_at = match segment.status {
            Status::Stored => Vec::new(),
            Status::PartlyRefused(history_len) => history_len.to_le_bytes().to_vec(),
            Status::Pending(_) | Status::Damaged => continue,
        };
        put(writer.as_bytes());
        put(name.as_bytes());
        put(&segment.stamp.to_le_bytes());
        put(&[u8::from(segment.is_small)]);
        put(&refused_at);
        entries.clear();
        for (id, is_stub) in &segment.versions {
            entries.extend_from_slice(id.digest());
            entries.push(u8::from(*is_stub));
        }
        put(&entries);
    }
    out
}

fn decode(mut bytes: &[u8]) -> Option<(Segments, Files)> {
    let mut take = || {
        let (length, rest) = bytes.split_first_chunk()?;
        let (field, rest) = rest.split_at_checked(u64::from_le_bytes(*length).try_into().ok()?)?;
        bytes = rest;
        Some(field)
    };
    if take()? != CLIENT_VERSION {
        return None;
    }
    let files = take()?.chunks(40).map(|entry| {
        let (id, stamp) = entry.split_first_chunk()?;
        Some((
            FileId::from_bytes(*id),
            Stamp::from_le_bytes(stamp.try_into().ok()?),
        ))
    });
    let files = files.collect::<Option<_>>()?;
    let mut segments = Segments::new();
    let text = |field: &[u8]| String::from_utf8(field.to_vec()).ok();
    while let Some(writer) = take() {
        let key = (text(writer)?, text(take()?)?);
        let stamp = Stamp::from_le_bytes(take()?.try_into().ok()?);
        let is_small = take()? == [1];
        let status = match take()? {
            [] => Status::Stored,
            length => Status::PartlyRefused(usize::from_le_bytes(length.try_into().ok()?)),
        };
        let versions = take()?.chunks(33).map(|entry| {
            let (id, is_stub) = entry.split_first_chunk()?;
            Some((ContentId::from_digest(*id), is_stub == [1]))
        });
        let segment = Segment {
            stamp,
            versions: versions.collect::<Option<_>>()?,
            is_small,
            status,
        };
        segments.insert(key, segment);
    }
    Some((segments, files))
}
