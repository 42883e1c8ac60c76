//! Imports spaces from an untrusted archive.
//!
//! The first pass validates the whole archive and writes nothing. The second repacks the segments,
//! keeping only correctly signed versions that belong to the space. The gatekeeper judges them
//! later, when the space is restored.

use std::collections::BTreeMap;
use std::io::{Read, Seek};

use engine::Validator;
use minca_record::constitution::Constitution;
use minca_record::content_id::ContentId;
use minca_record::json::{self, Value};
use minca_record::segment::{SegmentName, SegmentWriter, segment_versions};
use minca_record::version::VersionParts;
use store::NewSpace;
use tar::{Entry, EntryType};

use super::files::import_file;
use super::{ArchiveError, EntryPath, MANIFEST_FORMAT};
use crate::files::MAX_CHUNK_LIST_BYTES;
use crate::host_bucket::HostBucket;
use crate::keys::{FileLocation, WriterId};

/// The size limit of a segment in an archive. Exported segments are at most 1 MiB, unless they
/// contain a single larger version.
const MAX_ARCHIVED_SEGMENT_BYTES: u64 = 32 << 20;

const MAX_DOCUMENT_BYTES: u64 = 1 << 20;

/// A space in an archive.
#[derive(Clone, Debug)]
pub struct ArchivedSpace {
    /// The space's constitution.
    pub constitution: Constitution,
    /// The number of segments.
    pub segments: u64,
}

impl ArchivedSpace {
    /// Returns the database row that is needed to host this space. The row has the constitution's
    /// initial read key. The host learns any later read key from the access history.
    pub fn to_new_space(&self) -> NewSpace {
        NewSpace::from(&self.constitution)
    }
}

/// The result of importing one space.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ImportStats {
    /// Versions written to the bucket.
    pub versions: u64,
    /// Versions skipped because they are corrupt, incorrectly signed or from another space.
    pub refused: u64,
    /// Files written to the bucket.
    pub files: u64,
    /// Files skipped because their content does not match their id.
    pub refused_files: u64,
}

/// The number of entries that an archive has for one space.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct EntryCounts {
    segments: u64,
    files: u64,
}

/// A validated, complete archive that is ready to import.
#[derive(Debug)]
pub struct ArchiveReader<R> {
    file: R,
    spaces: BTreeMap<ContentId, ArchivedSpace>,
}

impl<R: Read + Seek> ArchiveReader<R> {
    /// Opens and validates an archive. Checks entry paths, segment hashes, constitution ids and
    /// that the contents match the manifest.
    ///
    /// # Errors
    /// [`ArchiveError`] if the archive is unreadable, invalid or incomplete.
    pub fn open(mut file: R) -> Result<ArchiveReader<R>, ArchiveError> {
        let mut constitutions = BTreeMap::new();
        let mut counts: BTreeMap<ContentId, EntryCounts> = BTreeMap::new();
        let mut manifest = None;

        file.rewind()?;
        let mut tar = tar::Archive::new(&mut file);
        // Raw mode disables tar extensions, which allow names of unbounded length.
        for (entry, index) in tar.entries()?.raw(true).zip(1..) {
            let mut entry = entry?;
            match parse_entry_path(&entry, index)? {
                Some(EntryPath::Constitution(space)) => {
                    let value = read_json_entry(&mut entry, index)?;
                    let constitution = Constitution::check(value).ok();
                    let constitution =
                        constitution.filter(|constitution| constitution.id() == space);
                    let expected = "a constitution that matches the space id in its path";
                    let constitution =
                        constitution.ok_or(ArchiveError::InvalidEntry { index, expected })?;
                    constitutions.insert(space, constitution);
                }
                Some(EntryPath::Segment(space, name)) => {
                    read_segment_entry(&mut entry, index, &name)?;
                    counts.entry(space).or_default().segments += 1;
                }
                Some(EntryPath::File(space, _)) => counts.entry(space).or_default().files += 1,
                Some(EntryPath::Manifest) => {
                    manifest = Some(parse_manifest(read_json_entry(&mut entry, index)?, index)?)
                }
                Some(EntryPath::ChunkList(..)) => {
                    read_chunk_list_entry(&mut entry, index)?;
                }
                Some(EntryPath::HostDocument) | None => {}
            }
        }

        let manifest = manifest.ok_or(ArchiveError::Incomplete(
            "`export.json` is missing, so it is probably truncated",
        ))?;
        let found = constitutions.keys().map(|space| {
            let count = counts.get(space).copied();
            (*space, count.unwrap_or_default())
        });
        let all_have_constitutions = counts.keys().all(|space| constitutions.contains_key(space));
        if !all_have_constitutions || manifest != found.collect() {
            return Err(ArchiveError::Incomplete(
                "its contents do not match `export.json`",
            ));
        }

        let spaces = constitutions.into_iter().map(|(space, constitution)| {
            let counts = manifest.get(&space).copied().unwrap_or_default();
            let archived = ArchivedSpace {
                constitution,
                segments: counts.segments,
            };
            (space, archived)
        });
        let spaces = spaces.collect();
        Ok(ArchiveReader { file, spaces })
    }

    /// The spaces in the archive.
    pub fn spaces(&self) -> impl Iterator<Item = &ArchivedSpace> {
        self.spaces.values()
    }

    /// Uploads the versions and files of every space to `bucket` under a new store writer. `writer`
    /// is 16 random bytes and `now` is in Unix seconds.
    ///
    /// The spaces are not hosted until [`store::Control::import`] is called. An interrupted import
    /// must be restarted from the beginning.
    pub async fn import(
        &mut self,
        bucket: &HostBucket,
        writer: WriterId,
        now: u64,
    ) -> Result<BTreeMap<ContentId, ImportStats>, ArchiveError> {
        let mut stats: BTreeMap<ContentId, ImportStats> = BTreeMap::new();
        for space in self.spaces.keys() {
            bucket.put_writer_marker(space, &writer, now, None).await?;
            stats.insert(*space, ImportStats::default());
        }

        let mut counter = 0;
        let mut list = Vec::new();
        let mut validator = Validator::default();

        self.file.rewind()?;
        let mut tar = tar::Archive::new(&mut self.file);
        for (entry, index) in tar.entries()?.raw(true).zip(1..) {
            let mut entry = entry?;
            let changed = ArchiveError::Incomplete("it changed during the import");
            match parse_entry_path(&entry, index)? {
                Some(EntryPath::Segment(space, name)) => {
                    let stats = stats.get_mut(&space).ok_or(changed)?;
                    let bytes = read_segment_entry(&mut entry, index, &name)?;
                    let packed = repack_valid_versions(&bytes, space, &mut validator, stats);
                    if !packed.is_empty() {
                        counter += 1;
                        let put = bucket.put_segment(&space, &writer, counter, packed.finish());
                        put.await?;
                    }
                }
                Some(EntryPath::ChunkList(..)) => list = read_chunk_list_entry(&mut entry, index)?,
                Some(EntryPath::File(space, file)) => {
                    let stats = stats.get_mut(&space).ok_or(changed)?;
                    let location = FileLocation {
                        space,
                        writer,
                        file,
                    };
                    let list = std::mem::take(&mut list);
                    if import_file(bucket, &location, &list, &mut entry).await? {
                        stats.files += 1
                    } else {
                        stats.refused_files += 1
                    }
                }
                _ => {}
            }
        }

        Ok(stats)
    }
}

/// Parses an entry's path. Returns `None` for a directory.
fn parse_entry_path(
    entry: &Entry<'_, impl Read>,
    index: u64,
) -> Result<Option<EntryPath>, ArchiveError> {
    let expected = match entry.header().entry_type() {
        EntryType::Directory => return Ok(None),
        EntryType::Regular => match EntryPath::parse(&entry.path_bytes()) {
            Some(found) => return Ok(Some(found)),
            None => "a path that follows the bucket layout",
        },
        _ => "a regular file or directory without tar extensions (`tar --format=ustar`)",
    };
    Err(ArchiveError::InvalidEntry { index, expected })
}

/// Reads an entry, rejecting it if it exceeds `max_bytes`.
fn read_entry(
    entry: &mut Entry<'_, impl Read>,
    index: u64,
    max_bytes: u64,
    expected: &'static str,
) -> Result<Vec<u8>, ArchiveError> {
    let size = entry.size();
    if size > max_bytes {
        return Err(ArchiveError::InvalidEntry { index, expected });
    }
    // The declared size is untrusted, so do not preallocate.
    let mut bytes = Vec::new();
    entry.take(max_bytes).read_to_end(&mut bytes)?;
    if bytes.len() as u64 == size {
        Ok(bytes)
    } else {
        Err(ArchiveError::Incomplete("an entry is truncated"))
    }
}

fn read_segment_entry(
    entry: &mut Entry<'_, impl Read>,
    index: u64,
    name: &SegmentName,
) -> Result<Vec<u8>, ArchiveError> {
    let expected = "a segment of at most 32 MiB";
    let bytes = read_entry(entry, index, MAX_ARCHIVED_SEGMENT_BYTES, expected)?;
    if name.matches(&bytes) {
        return Ok(bytes);
    }
    let expected = "a segment that matches the hash in its name";
    Err(ArchiveError::InvalidEntry { index, expected })
}

fn read_chunk_list_entry(
    entry: &mut Entry<'_, impl Read>,
    index: u64,
) -> Result<Vec<u8>, ArchiveError> {
    let expected = "a chunk list of at most 256 KiB";
    read_entry(entry, index, MAX_CHUNK_LIST_BYTES, expected)
}

fn read_json_entry(entry: &mut Entry<'_, impl Read>, index: u64) -> Result<Value, ArchiveError> {
    let expected = "at most 1 MiB of JSON";
    let bytes = read_entry(entry, index, MAX_DOCUMENT_BYTES, expected)?;
    let parsed = json::from_slice(&bytes, json::MAX_MESSAGE_DEPTH);
    parsed.map_err(|_| ArchiveError::InvalidEntry { index, expected })
}

/// Parses the expected entry counts of each space from `export.json`.
fn parse_manifest(
    manifest: Value,
    index: u64,
) -> Result<BTreeMap<ContentId, EntryCounts>, ArchiveError> {
    let format = manifest
        .as_object()
        .and_then(|manifest| manifest.get("v")?.as_u64());
    if let Some(found) = format.filter(|format| *format > MANIFEST_FORMAT) {
        return Err(ArchiveError::NewerFormat(found));
    }

    let parse = || {
        format.filter(|format| *format > 0)?;
        let mut manifest = manifest.into_object()?;
        let Value::Array(spaces) = manifest.remove("spaces")? else {
            return None;
        };
        let spaces = spaces.iter().map(|space| {
            let space = space.as_object()?;
            let id = ContentId::parse(space.get("id")?.as_str()?).ok()?;
            let segments = space.get("segments")?.as_u64()?;
            // `files` may be omitted if there are none.
            let files = space.get("files").map_or(Some(0), Value::as_u64)?;
            Some((id, EntryCounts { segments, files }))
        });
        spaces.collect()
    };

    let expected = "a list of the archive's spaces";
    parse().ok_or(ArchiveError::InvalidEntry { index, expected })
}

/// Repacks a segment with only the correctly signed versions that belong to `space`.
fn repack_valid_versions(
    segment: &[u8],
    space: ContentId,
    validator: &mut Validator,
    stats: &mut ImportStats,
) -> SegmentWriter {
    let mut packed = SegmentWriter::new();
    for version in segment_versions(segment) {
        match validator.validate(version, space) {
            // Re-encode in the form that the host itself writes.
            Ok(validated) => packed.push(&VersionParts::split(&validated.checked.version).join()),
            Err(_) => stats.refused += 1,
        }
    }
    stats.versions += packed.count() as u64;
    packed
}
