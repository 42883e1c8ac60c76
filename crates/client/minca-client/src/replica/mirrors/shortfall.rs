//! Notes in a mirror about what its writers lack themselves, so that a restore can tell that from a
//! loss.
//!
//! ```text
//! <space id>/<store writer id>/empty    the writer has no version of the space
//! <space id>/<store writer id>/lacks    the writer's other problems at its last verification, counted by kind
//! ```
//!
//! Other readers ignore these files (05 §16.3). A restore still names each problem, so a false note
//! hides none.

use std::collections::BTreeMap;
use std::path::Path;

use minca_record::json::{Object, Value};

use super::blob_store;
use super::import::{RestoreProblem, find_problems};
use crate::replica::Replica;
use crate::storage::StorageError;
use crate::storage::directory::Directory;
use crate::storage::registry::parse_object;

const EMPTY: &str = "empty";
const LACKS: &str = "lacks";
const MAX_NOTE_BYTES: u64 = 1024;

const FILES: &str = "files";

/// Returns the kind and the extent of a problem that a writer can have too.
fn measure(problem: &RestoreProblem) -> Option<(&'static str, usize)> {
    match problem {
        RestoreProblem::Gaps(count) => Some(("gaps", *count)),
        RestoreProblem::MissingBodies(count) => Some(("bodies", *count)),
        RestoreProblem::MissingKey { records } => Some(("keys", records + 1)),
        RestoreProblem::MissingFile { .. } => Some((FILES, 1)),
        _ => None,
    }
}

fn count_by_kind(problems: &[RestoreProblem]) -> BTreeMap<&'static str, u64> {
    let mut counts = BTreeMap::new();
    for (kind, extent) in problems.iter().filter_map(measure) {
        *counts.entry(kind).or_default() += extent as u64;
    }
    counts
}

/// Gives the file `name` this content, or deletes it for `None`. Writes nothing if that changes
/// nothing.
fn save(own: &Directory, name: &str, content: Option<&[u8]>) -> Result<(), StorageError> {
    match content {
        _ if own.read(name, MAX_NOTE_BYTES).ok().flatten().as_deref() == content => Ok(()),
        Some(content) => own.write(name, content),
        None => own.remove([name.to_owned()]),
    }
}

/// Notes in a writer's directory whether that writer has no version of the space.
pub(super) fn save_emptiness(own: &Directory, is_empty: bool) -> Result<(), StorageError> {
    save(own, EMPTY, is_empty.then_some(b""))
}

/// Removes those of `problems` that one of the space's `writers` has too, and returns them.
pub(super) fn take_expected(
    writers: &Directory,
    problems: &mut Vec<RestoreProblem>,
) -> Vec<RestoreProblem> {
    let read_all = |name: &str| -> Vec<Vec<u8>> {
        let names = writers.subdirectories().unwrap_or_default().into_iter();
        let notes =
            names.filter_map(|writer| writers.join(writer).read(name, MAX_NOTE_BYTES).ok()?);
        notes.collect()
    };
    if !read_all(EMPTY).is_empty() {
        problems.retain(|problem| *problem != RestoreProblem::MissingSpace);
    }
    let notes = read_all(LACKS);
    let notes: Vec<Object> = notes.iter().filter_map(|note| parse_object(note)).collect();
    let found = count_by_kind(problems);
    let is_expected = |problem: &mut RestoreProblem| {
        measure(problem).is_some_and(|(kind, _)| {
            let mut noted = notes.iter().filter_map(|note| note.get(kind)?.as_u64());
            noted.any(|count| count >= found[kind])
        })
    };
    problems.extract_if(.., is_expected).collect()
}

impl Replica {
    /// Notes what this device lacks in the extra mirror at `path`, which must have everything else.
    pub(crate) fn save_shortfall(&mut self, path: &Path) -> Result<(), StorageError> {
        let mut counts = count_by_kind(&find_problems(self));
        if let absent @ 1.. = self.files().absent_files().len() {
            counts.insert(FILES, absent as u64);
        }
        let counts = self.store.checked(counts)?.into_inner();
        let note = (!counts.is_empty()).then(|| {
            let fields = counts.into_iter();
            let fields = fields.map(|(kind, count)| (kind, Value::from(count)));
            fields.collect::<Object>().canonical()
        });
        let space = self.space().id();
        let Some(mirrors) = &mut self.mirrors else {
            return Ok(());
        };
        let writer = mirrors.config.writer.ensure_id()?;
        save(
            &blob_store(path).join(space).join(writer),
            LACKS,
            note.as_deref(),
        )
    }
}
