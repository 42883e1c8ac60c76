//! Exports spaces to an archive.

use std::collections::BTreeSet;
use std::io::Write;

use futures::{Stream, StreamExt};
use minca_record::files::{FileId, FileRef, file_refs};
use minca_record::json::{self, Object, Value};
use minca_record::segment::SegmentName;
use minca_record::version::Version;
use rows::StoredVersion;
use store::{ExportError, HostedSpace};
use tar::{Builder, Header};

use super::{ArchiveError, MANIFEST_FORMAT};
use crate::keys::{self, WriterId};
use crate::metadata::{SpaceMetadata, encode_writer_marker};
use crate::segments::{PackedSegment, Segmenter};

/// The size limit of an exported segment.
const SEGMENT_BYTES: usize = 1024 * 1024;

/// Permissions of unpacked files.
const FILE_MODE: u32 = 0o644;

/// The result of exporting one space's versions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ExportStats {
    /// Versions written, including stubs.
    pub versions: u64,
    /// Versions left out because their rows are damaged.
    pub damaged: u64,
    /// Segments written.
    pub segments: u64,
    /// Total size of the segments.
    pub bytes: u64,
}

/// Writes spaces to an archive in sequence, buffering one segment at a time. Until
/// [`finish`](ArchiveWriter::finish) writes the manifest, readers reject the archive as incomplete.
pub struct ArchiveWriter<W: Write> {
    pub(super) tar: Builder<W>,
    /// The time of the export in Unix seconds, used for the entries' modification times and the
    /// writer markers.
    pub(super) now: u64,
    /// The files referenced by the most recently added space.
    pub(super) referenced_files: BTreeSet<FileRef>,
    /// The files that the last call of `add_files` did not find in the bucket.
    pub(super) missing_files: Vec<FileId>,
    spaces: Vec<Object>,
}

impl<W: Write> ArchiveWriter<W> {
    /// Starts an empty archive. `now` is in Unix seconds.
    pub fn new(out: W, now: u64) -> ArchiveWriter<W> {
        ArchiveWriter {
            tar: Builder::new(out),
            now,
            referenced_files: BTreeSet::new(),
            missing_files: Vec::new(),
            spaces: Vec::new(),
        }
    }

    /// Adds a space with all its versions to the archive. The segments are filed under `writer`, a
    /// new store writer id of 16 random bytes.
    ///
    /// # Errors
    /// [`ArchiveError`]. The partial archive must be discarded.
    pub async fn add_space(
        &mut self,
        row: &HostedSpace,
        writer: WriterId,
        mut versions: impl Stream<Item = Result<StoredVersion, ExportError>> + Unpin,
    ) -> Result<ExportStats, ArchiveError> {
        let space = &row.space;
        let metadata = SpaceMetadata::from(row);
        let constitution = Value::Object(metadata.constitution_with_id()?).canonical();
        self.append_entry(&keys::archive_constitution(space), &constitution)?;
        self.append_entry(&keys::space_metadata(space), &metadata.encode()?)?;
        let marker_key = keys::writer_marker(space, &writer);
        self.append_entry(&marker_key, &encode_writer_marker(self.now, None))?;

        let mut stats = ExportStats::default();
        self.referenced_files.clear();
        let mut segmenter = Segmenter::new(SEGMENT_BYTES);
        while let Some(version) = versions.next().await {
            let version = version?;
            if version.is_damaged() {
                stats.damaged += 1;
                continue;
            }
            self.referenced_files.extend(referenced_files(&version));
            if let Some(full) = segmenter.push(&version) {
                self.append_segment(row, &writer, full, &mut stats)?;
            }
        }
        if let Some(last) = segmenter.finish() {
            self.append_segment(row, &writer, last, &mut stats)?;
        }
        let mut manifest_entry = Object::new();
        manifest_entry.insert("id", space.to_string());
        manifest_entry.insert("segments", stats.segments);
        manifest_entry.insert("versions", stats.versions);
        self.spaces.push(manifest_entry);
        Ok(stats)
    }

    /// Adds `host/account.json`, which describes the account that the archive's spaces belong to.
    /// An import ignores this entry.
    ///
    /// # Errors
    /// [`ArchiveError::Io`].
    pub fn add_account(&mut self, json: &[u8]) -> Result<(), ArchiveError> {
        self.append_entry(keys::ARCHIVE_ACCOUNT, json)
    }

    /// Writes the manifest and returns the flushed output.
    ///
    /// # Errors
    /// [`ArchiveError::Io`].
    pub fn finish(mut self) -> Result<W, ArchiveError> {
        let mut manifest = Object::new();
        manifest.insert("v", MANIFEST_FORMAT);
        let spaces = std::mem::take(&mut self.spaces).into_iter();
        manifest.insert("spaces", spaces.map(Value::from).collect::<Vec<_>>());
        self.append_entry(keys::ARCHIVE_MANIFEST, &manifest.canonical())?;
        let mut out = self.tar.into_inner()?;
        out.flush()?;
        Ok(out)
    }

    fn append_segment(
        &mut self,
        row: &HostedSpace,
        writer: &WriterId,
        segment: PackedSegment,
        stats: &mut ExportStats,
    ) -> Result<(), ArchiveError> {
        stats.segments += 1;
        stats.versions += segment.versions.len() as u64;
        stats.bytes += segment.bytes.len() as u64;
        let name = SegmentName::new(stats.segments, &segment.bytes).to_string();
        self.append_entry(&keys::segment(&row.space, writer, &name), &segment.bytes)
    }

    /// Records the file count of the most recently added space in the manifest.
    pub(super) fn set_file_count(&mut self, files: u64) {
        if let Some(manifest_entry) = self.spaces.last_mut() {
            manifest_entry.insert("files", files);
        }
    }

    pub fn append_entry(&mut self, key: &str, bytes: &[u8]) -> Result<(), ArchiveError> {
        let mut header = tar_header(bytes.len() as u64, self.now);
        Ok(self.tar.append_data(&mut header, key, bytes)?)
    }
}

/// A tar header without a path. `now` is the modification time in Unix seconds.
pub(super) fn tar_header(size: u64, now: u64) -> Header {
    // Our paths fit in ustar headers, so readers need no tar extensions.
    let mut header = Header::new_ustar();
    header.set_size(size);
    header.set_mode(FILE_MODE);
    header.set_mtime(now);
    header
}

/// The files that a version references. A stub has none.
fn referenced_files(stored: &StoredVersion) -> Vec<FileRef> {
    // Fast path: most versions reference no files and need not be parsed.
    if stored.body.is_none() || memchr::memmem::find(&stored.envelope, b"\"files\"").is_none() {
        return Vec::new();
    }
    let parsed = json::from_slice(&stored.envelope, json::MAX_MESSAGE_DEPTH).ok();
    let version = parsed.and_then(|value| Version::from_json(value).ok());
    version.as_ref().map(file_refs).unwrap_or_default()
}
