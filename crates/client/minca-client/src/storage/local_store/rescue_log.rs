//! The persistent state of the [rescue](crate::replica::MaintenanceEvent::Rescued) in one space.
//!
//! It has its own file, because earlier releases would drop its entries from the space's journal.

use std::collections::{HashMap, HashSet};
use std::path::PathBuf;
use std::sync::Arc;

use minca_record::content_id::ContentId;
use minca_record::files::{FileId, file_refs};
use minca_record::version::Version;

use super::journal::{Entry, Journal, JournalError};

/// The displaced bodies that await a rescue, and the failures that were reported. Peers receive neither.
#[derive(Debug, Default)]
pub(crate) struct RescueLog {
    kept: HashMap<ContentId, Arc<Version>>,
    /// The files that `kept` references.
    files: HashSet<FileId>,
    reported: HashSet<ContentId>,
    /// `None` in a store without a journal.
    path: Option<PathBuf>,
    /// `None` until the file exists. Most spaces never need it.
    journal: Option<Journal>,
    staged: Vec<Entry>,
}

impl RescueLog {
    pub(super) fn open(path: PathBuf) -> Result<RescueLog, JournalError> {
        let mut log = RescueLog::default();
        if !matches!(path.try_exists(), Ok(false)) {
            let (journal, entries) = Journal::open(&path, None)?;
            for entry in entries {
                match entry {
                    Entry::Version { version, .. } => log.keep(version),
                    Entry::Reported(id) => _ = log.mark_reported(id),
                    Entry::Stored { .. } => {}
                }
            }
            log.staged.clear();
            log.journal = Some(journal);
        }
        log.path = Some(path);
        Ok(log)
    }

    /// Keeps a whole version and its files. The store's next commit makes this durable.
    pub(crate) fn keep(&mut self, version: Arc<Version>) {
        let files = file_refs(&version).into_iter().map(|file| file.id);
        self.files.extend(files);
        self.staged.push(kept_entry(&version));
        self.kept.insert(version.id(), version);
    }

    pub(crate) fn get(&self, id: &ContentId) -> Option<&Arc<Version>> {
        self.kept.get(id)
    }

    pub(crate) fn kept(&self) -> impl Iterator<Item = &Arc<Version>> {
        self.kept.values()
    }

    /// Returns `false` if the version was already marked. The store's next commit makes the mark durable.
    pub(crate) fn mark_reported(&mut self, id: ContentId) -> bool {
        let is_new = self.reported.insert(id);
        if is_new {
            self.staged.push(Entry::Reported(id));
        }
        is_new
    }

    pub(super) fn references_file(&self, file: &FileId) -> bool {
        self.files.contains(file)
    }

    pub(super) fn commit(&mut self) -> Result<(), JournalError> {
        let staged = std::mem::take(&mut self.staged);
        let Some(path) = self.path.as_ref().filter(|_| !staged.is_empty()) else {
            return Ok(());
        };
        let journal = match &mut self.journal {
            Some(journal) => journal,
            missing => missing.insert(Journal::open(path, None)?.0),
        };
        journal.append(&staged)
    }

    /// Erases these kept versions. Returns the files that no other kept version references.
    pub(super) fn erase(&mut self, ids: &[ContentId]) -> Result<Vec<FileId>, JournalError> {
        for id in ids {
            self.kept.remove(id);
        }
        if let Some(journal) = &mut self.journal {
            let reported = self.reported.iter().copied().map(Entry::Reported);
            let entries: Vec<Entry> = self.kept.values().map(kept_entry).chain(reported).collect();
            journal.rewrite(&entries)?;
        }
        let files = self.kept().flat_map(|version| file_refs(version));
        let files: HashSet<FileId> = files.map(|file| file.id).collect();
        let freed = self.files.difference(&files).copied().collect();
        self.files = files;
        Ok(freed)
    }
}

fn kept_entry(version: &Arc<Version>) -> Entry {
    Entry::Version {
        version: Arc::clone(version),
        is_own: false,
    }
}
