//! Taking spaces out of an archive, which anybody may have made.
//!
//! It is gone through twice: nothing is written anywhere before all of it was looked at. What
//! goes into the bucket is packed anew of versions that are the space's and signed; whether
//! they count is for the gatekeeper, once the space is read back.

use std::collections::BTreeMap;
use std::io::{Read, Seek};

use engine::Vetter;
use minca_record::constitution::Constitution;
use minca_record::content_id::ContentId;
use minca_record::json::{self, Value};
use minca_record::segment::{SegmentName, SegmentWriter, read_segment};
use minca_record::version::Parts;
use store::NewSpace;
use tar::{Entry, EntryType};

use super::files::put_file;
use super::{ArchiveError, END_FORMAT, Place};
use crate::bucket::Bucket;
use crate::files::{FilePlace, MOST_LIST_BYTES};
use crate::keys::WriterId;

/// No segment of an archive is longer: ours are of 1 MiB, or hold one version.
const MOST_SEGMENT_BYTES: u64 = 32 << 20;

/// Nor is another of its files.
const MOST_DOCUMENT_BYTES: u64 = 1 << 20;

/// A space in an archive.
#[derive(Clone, Debug)]
pub struct ArchivedSpace {
    /// Its constitution.
    pub constitution: Constitution,
    /// Its segments.
    pub segments: u64,
}

impl ArchivedSpace {
    /// The space, to be held. Its later read keys are in its history.
    pub fn to_hold(&self) -> NewSpace {
        NewSpace {
            space: self.constitution.id(),
            constitution: self.constitution.canonical(),
            read_key: self.constitution.read_key().copied(),
        }
    }
}

/// What was taken out of an archive of one space.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Taken {
    /// Versions put into the bucket.
    pub versions: u64,
    /// Versions left out: damaged, not signed by whom they name, or another space's.
    pub refused: u64,
    /// Files put into the bucket.
    pub files: u64,
    /// Files left out: some of their bytes are not theirs.
    pub refused_files: u64,
}

/// What an archive has of a space.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Counts {
    segments: u64,
    files: u64,
}

/// An archive that was looked through and is whole.
#[derive(Debug)]
pub struct Archive<R> {
    file: R,
    spaces: BTreeMap<ContentId, ArchivedSpace>,
}

impl<R: Read + Seek> Archive<R> {
    /// Looks through an archive: what its entries are called, whether segments are what their
    /// names say, constitutions what their ids say, and whether all is there that there was.
    ///
    /// # Errors
    /// [`ArchiveError`]: what was expected.
    pub fn check(mut file: R) -> Result<Archive<R>, ArchiveError> {
        let mut constitutions = BTreeMap::new();
        let mut counts: BTreeMap<ContentId, Counts> = BTreeMap::new();
        let mut end = None;
        file.rewind()?;
        let mut tar = tar::Archive::new(&mut file);
        // Without a tar's extensions, which may have it read names of any length.
        for (entry, place) in tar.entries()?.raw(true).zip(1..) {
            let mut entry = entry?;
            match place_of(&entry, place)? {
                Some(Place::Space(space)) => {
                    let value = document(&mut entry, place)?;
                    let constitution = Constitution::check(value).ok();
                    let constitution = constitution.filter(|it| it.id() == space);
                    let expected = "a constitution that matches the space id in its path";
                    let constitution =
                        constitution.ok_or(ArchiveError::Entry { place, expected })?;
                    constitutions.insert(space, constitution);
                }
                Some(Place::Segment(space, name)) => {
                    segment(&mut entry, place, &name)?;
                    counts.entry(space).or_default().segments += 1;
                }
                Some(Place::File(space, _)) => counts.entry(space).or_default().files += 1,
                Some(Place::End) => end = Some(read_end(document(&mut entry, place)?, place)?),
                Some(Place::ChunkList(..) | Place::OfItsHost) | None => {}
            }
        }
        let end = end.ok_or(ArchiveError::NotWhole(
            "`export.json` is missing, so it is probably truncated",
        ))?;
        let found = constitutions.keys().map(|space| {
            let count = counts.get(space).copied();
            (*space, count.unwrap_or_default())
        });
        let is_all_named = counts.keys().all(|it| constitutions.contains_key(it));
        if !is_all_named || end != found.collect() {
            return Err(ArchiveError::NotWhole(
                "its contents do not match `export.json`",
            ));
        }
        let spaces = constitutions.into_iter().map(|(space, constitution)| {
            let counts = end.get(&space).copied().unwrap_or_default();
            let archived = ArchivedSpace {
                constitution,
                segments: counts.segments,
            };
            (space, archived)
        });
        let spaces = spaces.collect();
        Ok(Archive { file, spaces })
    }

    /// The spaces in it.
    pub fn spaces(&self) -> impl Iterator<Item = &ArchivedSpace> {
        self.spaces.values()
    }

    /// Puts all spaces' versions and files into a host's bucket, as a store writer of its own: `writer` is
    /// 16 random bytes, `now` in seconds since 1970. What is put is nobody's yet:
    /// [`store::Control::import`] has the host take it in. Cut short, it is done again from the start.
    ///
    /// # Errors
    /// [`ArchiveError`].
    pub async fn put(
        &mut self,
        bucket: &Bucket,
        writer: WriterId,
        now: u64,
    ) -> Result<BTreeMap<ContentId, Taken>, ArchiveError> {
        let mut taken: BTreeMap<ContentId, Taken> = BTreeMap::new();
        for space in self.spaces.keys() {
            bucket.put_writer_record(space, &writer, now).await?;
            taken.insert(*space, Taken::default());
        }
        let mut counter = 0;
        let mut list = Vec::new();
        let mut vetter = Vetter::default();
        self.file.rewind()?;
        let mut tar = tar::Archive::new(&mut self.file);
        for (entry, place) in tar.entries()?.raw(true).zip(1..) {
            let mut entry = entry?;
            let (id, name) = match place_of(&entry, place)? {
                Some(Place::Segment(id, name)) => (id, name),
                Some(Place::ChunkList(..)) => {
                    let expected = "a chunk list of at most 256 KiB";
                    list = bytes_of(&mut entry, place, MOST_LIST_BYTES, expected)?;
                    continue;
                }
                Some(Place::File(space, file)) => {
                    let to = FilePlace {
                        space,
                        writer,
                        file,
                    };
                    let Some(taken) = taken.get_mut(&space) else {
                        return Err(ArchiveError::NotWhole("it changed during the import"));
                    };
                    match put_file(bucket, &to, &std::mem::take(&mut list), &mut entry).await? {
                        true => taken.files += 1,
                        false => taken.refused_files += 1,
                    }
                    continue;
                }
                _ => continue,
            };
            if !self.spaces.contains_key(&id) {
                // The file changed since it was looked through.
                return Err(ArchiveError::NotWhole("it changed during the import"));
            }
            let read = segment(&mut entry, place, &name)?;
            let taken = taken.entry(id).or_default();
            let packed = pack_good(&read, id, &mut vetter, taken);
            if !packed.is_empty() {
                counter += 1;
                let put = bucket.put_segment(&id, &writer, counter, packed.finish());
                put.await?;
            }
        }
        Ok(taken)
    }
}

/// What an entry is; `None` for a folder.
fn place_of(entry: &Entry<'_, impl Read>, place: u64) -> Result<Option<Place>, ArchiveError> {
    let expected = match entry.header().entry_type() {
        EntryType::Directory => return Ok(None),
        EntryType::Regular => match Place::of(&entry.path_bytes()) {
            Some(found) => return Ok(Some(found)),
            None => "a path that follows the bucket layout",
        },
        _ => "a regular file or directory without tar extensions (`tar --format=ustar`)",
    };
    Err(ArchiveError::Entry { place, expected })
}

/// The bytes of an entry, which is to have at most so many.
fn bytes_of(
    entry: &mut Entry<'_, impl Read>,
    place: u64,
    most: u64,
    expected: &'static str,
) -> Result<Vec<u8>, ArchiveError> {
    let size = entry.size();
    if size > most {
        return Err(ArchiveError::Entry { place, expected });
    }
    // What it says of its size is not believed: room is made as bytes come.
    let mut bytes = Vec::new();
    entry.take(most).read_to_end(&mut bytes)?;
    match bytes.len() as u64 == size {
        true => Ok(bytes),
        false => Err(ArchiveError::NotWhole("an entry is truncated")),
    }
}

fn segment(
    entry: &mut Entry<'_, impl Read>,
    place: u64,
    name: &SegmentName,
) -> Result<Vec<u8>, ArchiveError> {
    let expected = "a segment of at most 32 MiB";
    let bytes = bytes_of(entry, place, MOST_SEGMENT_BYTES, expected)?;
    if name.is_of(&bytes) {
        return Ok(bytes);
    }
    let expected = "a segment that matches the hash in its name";
    Err(ArchiveError::Entry { place, expected })
}

fn document(entry: &mut Entry<'_, impl Read>, place: u64) -> Result<Value, ArchiveError> {
    let expected = "at most 1 MiB of JSON";
    let bytes = bytes_of(entry, place, MOST_DOCUMENT_BYTES, expected)?;
    let read = json::read(&bytes, json::MESSAGE_DEPTH);
    read.map_err(|_| ArchiveError::Entry { place, expected })
}

/// How many segments and files each space is to have.
fn read_end(end: Value, place: u64) -> Result<BTreeMap<ContentId, Counts>, ArchiveError> {
    let read = || {
        let mut end = end.into_object()?;
        if end.get("v")?.whole_number()? != END_FORMAT {
            return None;
        }
        let Value::Array(spaces) = end.remove("spaces")? else {
            return None;
        };
        let spaces = spaces.iter().map(|space| {
            let space = space.as_object()?;
            let id = ContentId::parse(space.get("id")?.as_str()?).ok()?;
            let segments = space.get("segments")?.whole_number()?;
            // Where there are none, nothing is said of them.
            let files = space.get("files").map_or(Some(0), Value::whole_number)?;
            Some((id, Counts { segments, files }))
        });
        spaces.collect()
    };
    let expected = "a list of the archive's spaces in format 1";
    read().ok_or(ArchiveError::Entry { place, expected })
}

/// Packs those of a segment's versions that are the space's and signed.
fn pack_good(
    segment: &[u8],
    space: ContentId,
    vetter: &mut Vetter,
    taken: &mut Taken,
) -> SegmentWriter {
    let mut packed = SegmentWriter::new();
    for version in read_segment(segment) {
        match vetter.vet(version, space) {
            // As the host writes it itself.
            Ok(vetted) => packed.push(&Parts::split(&vetted.checked.version).join()),
            Err(_) => taken.refused += 1,
        }
    }
    taken.versions += packed.count() as u64;
    packed
}
