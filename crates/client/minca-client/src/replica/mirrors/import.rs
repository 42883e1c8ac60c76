//! Copies a space from a read-only blob store into a replica, and finds what is still missing.

use std::collections::HashSet;
use std::fmt;
use std::io;
use std::path::PathBuf;

use minca_access::BOXES;
use minca_record::files::FileId;
use units::plural;

use super::segments::{self, has_known_format};
use super::shortfall;
use crate::model::space::OpenedBody;
use crate::replica::Replica;
use crate::storage::StorageError;
use crate::storage::directory::Directory;
use crate::storage::files::{FileMirror, FileStore, chunk_indexes};
use crate::storage::local_store::mirror_index::Status;

/// A reason that a restored space is incomplete. Its `Display` form may quote untrusted names.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum RestoreProblem {
    /// The backup has no version of the space. In a host's bucket, a space that nobody has written
    /// to looks the same.
    MissingSpace,
    /// A directory or a segment could not be read, for this reason.
    Unreadable(String),
    /// The segment does not match its hash, or has an unknown format.
    DamagedSegment(PathBuf),
    /// The segment has versions that depend on missing ones.
    PendingVersions(PathBuf),
    /// The writers' lines have this many gaps (05 §9).
    Gaps(usize),
    /// The current versions of this many records are stubs.
    MissingBodies(usize),
    /// The account lacks the current key, or the key of some records.
    MissingKey {
        /// The number of records that cannot be decrypted.
        records: usize,
    },
    /// The backup has no intact copy of a file.
    MissingFile {
        /// The file.
        file: FileId,
        /// The key of a record that references the file.
        record: String,
    },
    /// The backup has this many files that no version lists. The copy was interrupted, or has lost
    /// those versions.
    UnlistedFiles(usize),
}

impl fmt::Display for RestoreProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::MissingSpace => f.write_str("the space is missing"),
            Self::Unreadable(reason) => write!(f, "cannot read {reason}"),
            Self::DamagedSegment(path) => {
                write!(f, "{} is damaged, or has an unknown format", path.display())
            }
            Self::PendingVersions(path) => {
                write!(
                    f,
                    "{} has versions that depend on missing ones",
                    path.display()
                )
            }
            Self::Gaps(count) => write!(f, "versions are missing in {}", plural(*count, "place")),
            Self::MissingBodies(count) => {
                write!(f, "the content of {} is missing", plural(*count, "record"))
            }
            Self::MissingKey { records: 0 } => f.write_str("the current key is missing"),
            Self::MissingKey { records } => {
                write!(f, "the key of {} is missing", plural(*records, "record"))
            }
            Self::UnlistedFiles(count) => write!(
                f,
                "the copy has {} without a record, so it may lack the newest writes of a device",
                plural(*count, "file")
            ),
            Self::MissingFile { file, record } => {
                write!(
                    f,
                    "the file {file} of the record {record} is missing or damaged"
                )
            }
        }
    }
}

/// What a restored space lacks.
#[derive(Debug, Default)]
pub(crate) struct Problems {
    /// What the backup has lost.
    pub(crate) lost: Vec<RestoreProblem>,
    /// What need not be a loss.
    pub(crate) expected: Vec<RestoreProblem>,
}

/// The import of one space. Its errors are failures of this device, never of the source.
pub(crate) struct Import<'a> {
    source: &'a Directory,
    replica: &'a mut Replica,
    problems: Vec<RestoreProblem>,
}

impl<'a> Import<'a> {
    pub(crate) fn new(source: &'a Directory, replica: &'a mut Replica) -> Import<'a> {
        Import {
            source,
            replica,
            problems: Vec::new(),
        }
    }

    pub(crate) fn replica(&self) -> &Replica {
        self.replica
    }

    /// Passes all segments through the gatekeeper, and repeats the unsettled ones while that stores
    /// more.
    pub(crate) fn copy_versions(&mut self) -> Result<(), StorageError> {
        let writers = self.source.join(self.replica.space().id());
        let listed = segments::list(&writers, |error| self.note_unreadable(error));
        let listed = listed.inspect_err(|error| self.note_unreadable(error));
        let mut unsettled: Vec<_> = listed.unwrap_or_default().into_keys().collect();
        loop {
            let revision = self.replica.store.revision();
            let mut pending = Vec::new();
            for key in std::mem::take(&mut unsettled) {
                let path = segments::path(&writers, &key);
                let read = segments::read_existing(&writers, &key);
                let Ok(bytes) = read.inspect_err(|error| self.note_unreadable(error)) else {
                    continue;
                };
                let (_, status) = segments::ingest(&key, &bytes, self.replica, &mut Vec::new())?;
                match status {
                    Status::Stored => {}
                    Status::Pending(_) => {
                        pending.push(RestoreProblem::PendingVersions(path));
                        unsettled.push(key);
                    }
                    // A refused version does not belong to the space, unless a later access change
                    // admits it.
                    Status::PartlyRefused(_) if has_known_format(&bytes) => unsettled.push(key),
                    Status::PartlyRefused(_) | Status::Damaged => {
                        self.problems.push(RestoreProblem::DamagedSegment(path));
                    }
                }
            }
            if self.replica.store.revision() == revision {
                self.problems.extend(pending);
                return Ok(());
            }
        }
    }

    fn note_unreadable(&mut self, error: &StorageError) {
        self.problems
            .push(RestoreProblem::Unreadable(error.to_string()));
    }

    /// Copies the files of the standing versions. Returns how many of them are now intact on this
    /// device.
    pub(crate) fn copy_files(&mut self) -> Result<usize, StorageError> {
        let space = self.replica.space().id();
        let source = FileMirror::new(self.source, space);
        let files = self.replica.files();
        let mut intact = 0;
        for reference in [files.complete_files(), files.absent_files()].concat() {
            let file = reference.id;
            let is_intact =
                copy_file(&source, self.replica.sync.files_mut(), &file).map_err(|error| {
                    let cause = format!("cannot copy {file} to this device: {error}");
                    StorageError::at(&FileMirror::space_path(self.source, space))(io::Error::new(
                        error.kind(),
                        cause,
                    ))
                })?;
            if is_intact {
                intact += 1;
                continue;
            }
            let store = &self.replica.store;
            let referrers = store.file_references().referrers(&file);
            let version = referrers.into_iter().find_map(|(id, _)| store.get(&id));
            let record = version
                .map(|version| version.key().to_owned())
                .unwrap_or_default();
            self.problems
                .push(RestoreProblem::MissingFile { file, record });
        }
        Ok(intact)
    }

    /// Saves the space in the data folder, and returns all problems.
    pub(crate) fn finish(mut self) -> Result<Problems, StorageError> {
        self.replica.sync_mirrors()?;
        self.problems.extend(find_problems(self.replica));
        let writers = self.source.join(self.replica.space().id());
        let mut expected = shortfall::take_expected(&writers, &mut self.problems);
        // A crash between a file and its segment leaves the same traces, so this is no error.
        let store = &self.replica.store;
        let copies = FileMirror::new(self.source, self.replica.space().id()).copies();
        let mut unlisted: HashSet<FileId> = copies.into_iter().map(|(file, _)| file).collect();
        unlisted.retain(|file| {
            !store.references_file(file) && !store.file_references().is_listed_by_superseded(file)
        });
        if !unlisted.is_empty() {
            expected.push(RestoreProblem::UnlistedFiles(unlisted.len()));
        }
        Ok(Problems {
            expected,
            lost: self.problems,
        })
    }
}

/// Decrypts every record, and returns the versions, bodies and keys that the replica lacks.
pub(super) fn find_problems(replica: &Replica) -> Vec<RestoreProblem> {
    let store = &replica.store;
    let space = replica.space();
    let mut stubs = 0;
    let mut unreadable = 0;
    for version in store.current_versions() {
        match space.open(&version) {
            OpenedBody::Stub if replica.stands(&version) => stubs += 1,
            // A key box has the fields of an encrypted body.
            OpenedBody::Unreadable if version.collection() == BOXES => {}
            OpenedBody::Unreadable if replica.stands(&version) => unreadable += 1,
            _ => {}
        }
    }
    let mut problems = Vec::new();
    if store.is_empty() {
        problems.push(RestoreProblem::MissingSpace);
    } else if unreadable > 0 || (space.is_private() && space.current_key().is_none()) {
        problems.push(RestoreProblem::MissingKey {
            records: unreadable,
        });
    }
    if stubs > 0 {
        problems.push(RestoreProblem::MissingBodies(stubs));
    }
    if let gaps @ 1.. = store.lines().missing_predecessors() {
        problems.push(RestoreProblem::Gaps(gaps));
    }
    problems
}

/// Returns whether the file is now complete. Intact chunks stay, so that another source can supply
/// the rest.
fn copy_file(source: &FileMirror, files: &mut dyn FileStore, id: &FileId) -> io::Result<bool> {
    if files.ensure_local(id)? {
        return Ok(true);
    }
    let Some(list) = source.chunk_list(id) else {
        return Ok(false);
    };
    files.begin(&list)?;
    for index in chunk_indexes(&list) {
        if !files.has_chunk(id, index)?
            && let Some(chunk) = source.chunk(&list, index)
        {
            files.put_chunk(id, index, &chunk)?;
        }
    }
    Ok(files.is_complete(id))
}
