//! A dumb store and bucket of files: bytes in maps.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use engine::rows::{Batch, FileToFetch, FilesToFetch, part_bytes};
use engine::{Event, FileEffect, FileEvent, FileKept, FileRead, JobId, StoreFailure, file_frames};
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::files::{CHUNK, ChunkList, FileId, NamedFile};
use minca_record::json::{Object, Value};
use minca_sync::message::{Part, WantFile};

use super::host::Host;
use testkit::pen::{Draft, Pen};

/// Bytes of a part that goes to the bucket at once.
const PART: usize = 20 * CHUNK as usize;

/// What a space names of files, and what is in the bucket.
#[derive(Debug, Default)]
pub struct Files {
    named: BTreeMap<NamedFile, BTreeSet<ContentId>>,
    /// Since when they have been: in commits.
    since: HashMap<NamedFile, u64>,
    commits: u64,
    parts: HashMap<NamedFile, BTreeMap<u32, Vec<u8>>>,
    pub kept: BTreeMap<FileId, Vec<u8>>,
    lists: HashMap<FileId, ChunkList>,
    /// Room in memory that was found and not left, in bytes, and the most at once.
    rooms: HashMap<JobId, usize>,
    pub most_room: usize,
    /// Whether it is to be said when others need room.
    pub watches_room: bool,
    /// Being read for a peer: what is asked for, and the next of its parts.
    reading: HashMap<JobId, (WantFile, usize)>,
    /// Reads started, each of which is one request to a real bucket.
    pub opened: usize,
    /// How many bytes there is room for beyond what is kept.
    pub room: Option<u64>,
    /// The next parts that can't be put.
    pub failing: usize,
    /// Versions whose files are withheld, and all that ever were in the order they were written.
    withheld: BTreeSet<ContentId>,
    once_withheld: Vec<ContentId>,
}

impl Files {
    /// Holds a file, as if a peer had brought it.
    pub fn hold(&mut self, stored: &[u8]) -> NamedFile {
        let list = ChunkList::of_file(stored).expect("a file");
        let named = NamedFile {
            id: list.id(),
            size: list.size(),
        };
        self.kept.insert(named.id, stored.to_vec());
        self.lists.insert(named.id, list);
        named
    }

    /// Parts in the bucket of a file that isn't whole there.
    pub fn parts_of(&self, file: &NamedFile) -> usize {
        self.parts.get(file).map_or(0, BTreeMap::len)
    }

    /// Whether any room is taken, or anything being read.
    pub fn is_quiet(&self) -> bool {
        self.rooms.is_empty() && self.reading.is_empty()
    }

    pub fn commit(&mut self, batch: &Batch) {
        self.commits += 1;
        self.withheld.extend(&batch.withheld);
        self.once_withheld.extend(&batch.withheld);
        for dropped in &batch.drop_bodies {
            self.withheld.remove(dropped);
            self.named.retain(|_, versions| {
                versions.remove(dropped);
                !versions.is_empty()
            });
        }
        let withheld = &mut self.withheld;
        let released = batch.released.iter();
        let released = released.filter(|named| withheld.remove(&named.version));
        for named in batch.files.iter().chain(released) {
            for file in &named.files {
                let versions = self.named.entry(*file).or_default();
                if versions.is_empty() {
                    self.since.insert(*file, self.commits);
                }
                versions.insert(named.version);
            }
        }
        let named = &self.named;
        self.kept
            .retain(|id, _| named.keys().any(|file| file.id == *id));
    }

    /// The next versions whose files are withheld.
    pub fn withheld(&self, after: Option<ContentId>, most: usize) -> Vec<ContentId> {
        let mut all = self.once_withheld.iter().copied();
        if let Some(after) = after {
            all.find(|id| *id == after);
        }
        all.filter(|id| self.withheld.contains(id))
            .take(most)
            .collect()
    }

    /// Room that is left, and readings that are over, take no answer; nor does watching, at once.
    pub fn end(&mut self, effect: &FileEffect) -> bool {
        match effect {
            FileEffect::LeaveRoom { job } => {
                assert!(self.rooms.remove(job).is_some(), "leaves room it hasn't");
            }
            FileEffect::Close { job } => {
                self.reading.remove(job);
            }
            // A test says it itself.
            FileEffect::WatchRoom => {
                assert!(!self.watches_room, "it does already");
                self.watches_room = true;
            }
            _ => return false,
        }
        true
    }

    pub fn carry_out(&mut self, node: &Did, effect: FileEffect) -> FileEvent {
        match effect {
            FileEffect::Wanted { job, after, most } => {
                let files = Ok(self.to_fetch(after.as_ref(), most));
                FileEvent::Wanted {
                    job,
                    files,
                    room: self.room,
                }
            }
            FileEffect::ReadList { job, file } => {
                let list = self.lists.get(&file.id).cloned();
                FileEvent::List { job, list }
            }
            FileEffect::FindRoom { job, bytes } => {
                self.rooms.insert(job, bytes);
                self.most_room = self.most_room.max(self.rooms.values().sum());
                FileEvent::Room { job }
            }
            FileEffect::KeepPart {
                job,
                file,
                list,
                part,
                pieces,
            } => {
                let room = self.rooms.remove(&job).expect("room for the part");
                let bytes = pieces.concat();
                assert!(bytes.len() <= room);
                for (index, chunk) in (u64::from(part) * 20..).zip(bytes.chunks(262_144)) {
                    assert!(list.is_chunk(index, chunk), "a chunk that isn't the file's");
                }
                let outcome = self.keep_part(file, &list, part, bytes);
                FileEvent::PartKept { job, outcome }
            }
            FileEffect::Complete { file, list } => {
                let parts = self.parts.remove(&file).unwrap_or_default();
                let stored = parts.into_values().collect::<Vec<_>>().concat();
                let outcome = match self.named.contains_key(&file) {
                    true => {
                        assert_eq!(ChunkList::of_file(&stored).as_ref(), Some(&*list));
                        self.hold(&stored);
                        Ok(FileKept::Yes)
                    }
                    false => Ok(FileKept::NotWanted),
                };
                FileEvent::Completed { file, outcome }
            }
            FileEffect::Open {
                peer, job, want, ..
            } => {
                self.opened += 1;
                self.reading.insert(job, (want, 0));
                let read = self.read_on(node, job);
                FileEvent::Read { peer, job, read }
            }
            FileEffect::Read { peer, job } => {
                let read = self.read_on(node, job);
                FileEvent::Read { peer, job, read }
            }
            FileEffect::Withheld { .. } => panic!("the rows have the versions"),
            FileEffect::LeaveRoom { .. } | FileEffect::Close { .. } | FileEffect::WatchRoom => {
                panic!("it takes no answer")
            }
        }
    }

    fn to_fetch(&self, after: Option<&FileToFetch>, most: usize) -> FilesToFetch {
        let names = self.named.keys();
        let wanted = names.filter(|file| !self.kept.contains_key(&file.id));
        let mut wanted: Vec<_> = wanted.map(|file| (self.since[file], *file)).collect();
        wanted.sort_unstable_by(|one, other| other.cmp(one));
        if let Some(after) = after {
            wanted.retain(|place| *place < (after.since, after.named));
        }
        let files = wanted
            .into_iter()
            .take(most)
            .map(|(since, file)| FileToFetch {
                named: file,
                since,
                parts: self
                    .parts
                    .get(&file)
                    .into_iter()
                    .flatten()
                    .map(|(part, _)| *part)
                    .collect(),
            });
        let named = self.named.keys();
        let kept = named.filter(|file| self.kept.contains_key(&file.id));
        let kept = kept.map(NamedFile::with_list);
        let begun = self.parts.iter().flat_map(|(file, parts)| {
            let parts = parts.iter();
            parts.map(|(part, _)| part_bytes(file, *part))
        });
        FilesToFetch {
            files: files.collect(),
            kept_bytes: kept.chain(begun).sum(),
        }
    }

    fn keep_part(
        &mut self,
        file: NamedFile,
        list: &ChunkList,
        part: u32,
        bytes: Vec<u8>,
    ) -> Result<FileKept, StoreFailure> {
        if self.failing > 0 {
            self.failing -= 1;
            return Err(StoreFailure::Unavailable);
        }
        if !self.named.contains_key(&file) {
            return Ok(FileKept::NotWanted);
        }
        self.lists.insert(file.id, list.clone());
        if file.size as usize <= PART {
            self.hold(&bytes);
        } else {
            self.parts.entry(file).or_default().insert(part, bytes);
        }
        Ok(FileKept::Yes)
    }

    /// A part at a time.
    fn read_on(&mut self, node: &Did, job: JobId) -> FileRead {
        let Some((want, next)) = self.reading.get_mut(&job) else {
            return FileRead::default();
        };
        let parts: Vec<Part> = want.asked.parts().collect();
        let stored = self.kept.get(&want.file);
        let list = self.lists.get(&want.file).filter(|_| stored.is_some());
        let bytes_of = |part: Part| match part {
            Part::List => list.map(|list| list.as_bytes().to_vec()),
            Part::Chunk(index) => {
                let chunk = stored?.chunks(CHUNK as usize).nth(index as usize);
                chunk.map(<[u8]>::to_vec)
            }
        };
        let held = parts
            .get(*next)
            .and_then(|part| Some((*part, bytes_of(*part)?)));
        let Some((part, bytes)) = held else {
            let missing = parts.into_iter().skip(*next).collect();
            self.reading.remove(&job);
            return FileRead {
                messages: Vec::new(),
                missing: Some(missing),
            };
        };
        *next += 1;
        FileRead {
            messages: file_frames(node, want, part, 0, &bytes),
            missing: None,
        }
    }
}

/// A file's stored bytes: any will do, nobody here can open them.
pub fn stored(size: usize, seed: u8) -> Vec<u8> {
    let bytes = (0..size).map(|at| (at / 7 + at) as u8 ^ seed);
    bytes.collect()
}

pub fn named(stored: &[u8]) -> NamedFile {
    let list = ChunkList::of_file(stored).expect("a file");
    NamedFile {
        id: list.id(),
        size: list.size(),
    }
}

/// A version that names files.
pub fn write(pen: &mut Pen, draft: &Draft<'_>, files: &[NamedFile]) -> Object {
    pen.write_with(draft, |version| {
        let entry = |file: &NamedFile| {
            Value::from(Object::from([
                ("hash", Value::from(file.id.to_string())),
                ("size", Value::from(file.size)),
            ]))
        };
        let files: Vec<Value> = files.iter().map(entry).collect();
        version.insert("files", files);
    })
}

/// Does all that can be done without time going by.
pub fn run(host: &mut Host) {
    while host.step() || host.engine.next_wake() == Some(0) {
        if host.engine.next_wake() == Some(0) {
            host.event(Event::Tick);
        }
    }
}
