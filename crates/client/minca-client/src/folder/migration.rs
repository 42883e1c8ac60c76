//! Moves a space from the journal of 0.1.0 and 0.2.0 into the database.
//!
//! Every step can be repeated, and the journal is deleted last. If one of those releases opens the state
//! directory again, it builds a new journal from the data folder, which is then imported in the same way.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader};
use std::path::Path;

use durable_fs::{create_folder_if_missing, ignore_not_found, rename_durably, sync_parent};
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::json::{MAX_MESSAGE_DEPTH, from_slice};
use minca_record::version::Version;

use crate::storage::local_store::LocalStore;
use crate::storage::{StorageError, Warnings};

const JOURNAL: &str = "versions.jsonl";
const OLD_FILE_CACHE: &str = "files";

/// Bounds the size of the write-ahead log.
const LINES_PER_COMMIT: usize = 5_000;

/// Returns whether a space's directory has a journal.
pub(super) fn has_journal(directory: &Path) -> bool {
    directory.join(JOURNAL).exists()
}

/// Imports the journal in a space's `directory`, and moves its cached files to `cache`.
pub(super) fn migrate(
    directory: &Path,
    cache: &Path,
    store: &mut LocalStore,
    warnings: &Warnings,
) -> Result<(), StorageError> {
    let journal = directory.join(JOURNAL);
    let is_intact = import(&journal, store)?;
    move_files(&directory.join(OLD_FILE_CACHE), cache)
        .and_then(|()| remove_indexes(directory))
        .map_err(StorageError::at(directory))?;
    let removed = if is_intact {
        fs::remove_file(&journal).and_then(|()| sync_parent(&journal))
    } else {
        let kept = journal.with_extension("damaged");
        let context =
            "damaged lines were skipped, and the next sync fetches their versions if a copy exists";
        warnings.report(context, &kept.display());
        rename_durably(&journal, &kept)
    };
    removed.map_err(StorageError::at(&journal))
}

/// Returns `false` if a complete line was invalid. A crash may have torn the last line, on which nothing depends.
fn import(journal: &Path, store: &mut LocalStore) -> Result<bool, StorageError> {
    let mut reader = BufReader::new(File::open(journal).map_err(StorageError::at(journal))?);
    let mut is_intact = true;
    let mut line = Vec::new();
    for number in 1.. {
        line.clear();
        reader
            .read_until(b'\n', &mut line)
            .map_err(StorageError::at(journal))?;
        let Some(entry) = line.strip_suffix(b"\n") else {
            break;
        };
        is_intact &= entry.is_empty() || import_entry(entry, store).is_some();
        if number % LINES_PER_COMMIT == 0 {
            store.commit()?;
        }
    }
    store.commit()?;
    Ok(is_intact)
}

/// Stages `{"own": true, "version": …}` or `{"stored": {"by": …, "ids": […]}}`. Returns `None` for anything else.
fn import_entry(line: &[u8], store: &mut LocalStore) -> Option<()> {
    let mut entry = from_slice(line, MAX_MESSAGE_DEPTH).ok()?.into_object()?;
    if let Some(version) = entry.remove("version") {
        store.stage_as(Version::from_json(version).ok()?, entry.contains("own"));
        return Some(());
    }
    let stored = entry.get("stored")?.as_object()?;
    let peer = Did::parse(stored.str_member("by")?).ok()?;
    let ids = stored.get("ids")?.as_array()?;
    let ids: Vec<ContentId> = ids
        .iter()
        .map(ContentId::from_json)
        .collect::<Option<_>>()?;
    store.confirmations().stage(&ids, peer);
    Some(())
}

/// The cache has a new name, because 0.2.0 deletes the files in its own that its journal does not reference.
fn move_files(from: &Path, to: &Path) -> io::Result<()> {
    let Some(entries) = ignore_not_found(fs::read_dir(from))? else {
        return Ok(());
    };
    create_folder_if_missing(to)?;
    for entry in entries.collect::<io::Result<Vec<_>>>()? {
        let target = to.join(entry.file_name());
        if !target.exists() {
            fs::rename(entry.path(), target)?;
        }
    }
    sync_parent(&to.join(OLD_FILE_CACHE))?;
    fs::remove_dir_all(from)
}

fn remove_indexes(directory: &Path) -> io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        if path
            .extension()
            .is_some_and(|extension| extension == "index")
        {
            fs::remove_file(path)?;
        }
    }
    Ok(())
}
