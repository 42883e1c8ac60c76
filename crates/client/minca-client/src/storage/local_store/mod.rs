//! The device's local store for one space. It tracks each record's current version (05 §10),
//! indexes versions by collection for sync, and tracks which peers acknowledged them.

mod journal;
mod rescue_log;

#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::path::Path;
use std::sync::Arc;

use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::files::{FileId, file_refs};
use minca_record::json::{Object, Value};
use minca_record::placement::{PlacedVersion, Placement, RecordRow, VersionForm, place};
use minca_record::version::{LogPosition, Version};
use minca_sync::item::Item;
use minca_sync::negentropy::SortedItems;
use minca_sync::sum::Sum;

use super::change_stamp::ChangeStamp;
pub use journal::JournalError;
use journal::{Entry, Journal};
use rescue_log::RescueLog;

/// The versions of one space, kept in memory and journaled to disk if created with
/// [`open`](LocalStore::open).
///
/// The store does not check permissions; see [`gatekeeper`](crate::sync::gatekeeper).
#[derive(Debug, Default)]
pub struct LocalStore {
    versions: HashMap<ContentId, Arc<Version>>,
    records: BTreeMap<Box<str>, RecordIndex>,
    collections: BTreeMap<Box<str>, Collection>,
    /// The highest stored line position and its version, by author and collection.
    line_ends: HashMap<(String, Box<str>), (u64, ContentId)>,
    stored_by: HashMap<ContentId, BTreeSet<Did>>,
    /// Versions that this device wrote.
    own: HashSet<ContentId>,
    /// For each file, the whole versions that reference it.
    files: HashMap<FileId, HashSet<ContentId>>,
    /// Files referenced by bodies dropped since the last `take_freed_files`.
    freed_files: Vec<FileId>,
    revision: u64,
    /// The versions stored since the last `take_changes`. `None` unless `track_changes` was called.
    changes: Option<Vec<ContentId>>,
    journal: Option<Journal>,
    /// Entries not yet written to the journal.
    staged: Vec<Entry>,
    rescue_log: RescueLog,
}

/// The versions at one record key.
#[derive(Debug, Default)]
struct RecordIndex {
    /// Sequence numbers and ids, sorted so that the current version is last (02 §4.3).
    versions: Vec<(u64, Reverse<ContentId>)>,
    /// The latest version that is not a stub.
    latest_whole: Option<ContentId>,
}

/// The sync index of one collection.
#[derive(Debug, Default)]
struct Collection {
    items: BTreeSet<Item>,
    sum: Sum,
    /// A lazily built snapshot of `items` for reconciliation.
    sorted: Option<Arc<SortedItems>>,
}

impl LocalStore {
    /// Creates an empty store without a journal.
    pub fn in_memory() -> LocalStore {
        LocalStore::default()
    }

    /// Loads the journal at `path`, creating it if necessary.
    ///
    /// The caller must ensure that nothing else has the file open.
    ///
    /// # Errors
    /// [`JournalError`] if the file cannot be read or contains an invalid line.
    pub fn open(path: &Path) -> Result<LocalStore, JournalError> {
        LocalStore::open_with_stamp(path, None)
    }

    /// Like [`open`](LocalStore::open), and keeps `stamp` up to date with the journal.
    pub(crate) fn open_with_stamp(
        path: &Path,
        stamp: Option<ChangeStamp>,
    ) -> Result<LocalStore, JournalError> {
        let (journal, entries) = Journal::open(path, stamp)?;
        let lines = entries.len();
        let mut store = LocalStore::default();
        let mut body_was_dropped = false;
        for entry in entries {
            match entry {
                Entry::Version { version, is_own } => {
                    if is_own {
                        store.own.insert(version.id());
                    }
                    let placement = store.placement(&version);
                    body_was_dropped |= placement.drop_body.is_some()
                        || (placement.store_as == Some(VersionForm::Stub) && !version.is_stub());
                    store.apply(Arc::unwrap_or_clone(version));
                }
                Entry::Stored { by, ids } => store.mark_stored(&ids, by),
                Entry::Reported(_) => {}
            }
        }
        store.journal = Some(journal);
        store.rescue_log = RescueLog::open(path.with_extension("rescue"))?;
        // Dropped bodies must also be removed from disk (02 §4.9).
        if body_was_dropped || lines > 2 * store.versions.len() + 64 {
            store.compact()?;
        }
        Ok(store)
    }

    /// Adds a version that the gatekeeper accepted. Returns `false` if nothing changed.
    ///
    /// The version is not durable until [`commit`](LocalStore::commit), and must not be
    /// acknowledged or sent to a peer before then.
    pub fn stage(&mut self, version: Version) -> bool {
        self.stage_as(version, false)
    }

    /// Like [`stage`](LocalStore::stage), for a version that this device wrote.
    pub fn stage_own(&mut self, version: Version) -> bool {
        self.stage_as(version, true)
    }

    fn stage_as(&mut self, version: Version, is_own: bool) -> bool {
        let stored = match self.placement(&version).store_as {
            Some(VersionForm::Stub) => Some(to_stub(&version)),
            Some(VersionForm::Whole) => Some(version.clone()),
            None => None,
        };
        if let Some(stored) = stored.filter(|_| self.journal.is_some()) {
            let version = Arc::new(stored);
            self.staged.push(Entry::Version { version, is_own });
        }
        if is_own {
            self.own.insert(version.id());
        }
        self.apply(version)
    }

    /// Writes all staged entries and syncs them to disk.
    ///
    /// # Errors
    /// [`JournalError`]. Memory is then ahead of the disk and every later commit fails, so the
    /// store must be reopened.
    pub fn commit(&mut self) -> Result<(), JournalError> {
        // A kept body must be durable before the version that displaces it.
        self.rescue_log.commit().inspect_err(|_| self.poison())?;
        let Some(journal) = &mut self.journal else {
            return Ok(());
        };
        if self.staged.is_empty() {
            return journal.check_not_poisoned();
        }
        journal.append(&std::mem::take(&mut self.staged))
    }

    /// Fails if the store is closed, or a commit has failed.
    pub(crate) fn check_usable(&self) -> Result<(), JournalError> {
        self.journal
            .as_ref()
            .map_or(Ok(()), Journal::check_not_poisoned)
    }

    /// Makes every later commit fail, so that another store may open the journal.
    pub(crate) fn close(&mut self) {
        if let Some(journal) = &mut self.journal {
            journal.poison();
        }
    }

    /// Records and commits that the peer `by` acknowledged these versions or files. Unknown ids are
    /// ignored.
    ///
    /// # Errors
    /// The errors of [`commit`](LocalStore::commit).
    pub fn confirm(&mut self, ids: &[ContentId], by: Did) -> Result<(), JournalError> {
        let is_known = |id: &ContentId| {
            self.versions.contains_key(id)
                || self.references_file(&FileId::from_bytes(*id.digest()))
        };
        let ids: Vec<ContentId> = ids
            .iter()
            .filter(|id| is_known(id) && !self.is_stored_by(id, &by))
            .copied()
            .collect();
        if ids.is_empty() {
            return Ok(());
        }
        self.mark_stored(&ids, by);
        if self.journal.is_some() {
            self.staged.push(Entry::Stored { by, ids });
        }
        self.commit()
    }

    /// Returns whether the peer `by` acknowledged this version.
    pub fn is_stored_by(&self, id: &ContentId, by: &Did) -> bool {
        self.stored_by
            .get(id)
            .is_some_and(|peers| peers.contains(by))
    }

    /// Returns the peers that acknowledged this version.
    pub fn stored_by(&self, id: &ContentId) -> impl Iterator<Item = &Did> {
        self.stored_by.get(id).into_iter().flatten()
    }

    /// Returns the versions signed by `author` that no peer has acknowledged.
    pub fn unconfirmed(&self, author: &Did) -> Vec<ContentId> {
        let author = author.to_string();
        let mut ids: Vec<ContentId> = self
            .versions
            .values()
            .filter(|version| version.author().as_str() == Some(&author))
            .map(|version| version.id())
            .filter(|id| self.stored_by.get(id).is_none_or(BTreeSet::is_empty))
            .collect();
        ids.sort_unstable();
        ids
    }

    /// Returns whether the store has a version signed by `author` that this device did not write.
    /// For the device's own key, that means a copy of the device exists and the next free position
    /// in each line is unknown.
    pub(crate) fn has_foreign_version_by(&self, author: &Did) -> bool {
        let author = author.to_string();
        self.versions.values().any(|version| {
            version.author().as_str() == Some(&author) && !self.own.contains(&version.id())
        })
    }

    /// Returns whether this device wrote the version, with its current key or an earlier one.
    pub fn is_own(&self, id: &ContentId) -> bool {
        self.own.contains(id)
    }

    /// Returns a stored version, which may be a stub.
    pub fn get(&self, id: &ContentId) -> Option<&Arc<Version>> {
        self.versions.get(id)
    }

    /// Returns whether a version is stored, whole or as a stub.
    pub fn contains(&self, id: &ContentId) -> bool {
        self.versions.contains_key(id)
    }

    /// Returns the number of versions, including stubs.
    pub fn len(&self) -> usize {
        self.versions.len()
    }

    /// Returns whether the store has no versions.
    pub fn is_empty(&self) -> bool {
        self.versions.is_empty()
    }

    /// Returns whether a whole version, or one that is kept for a rescue, references this file.
    pub(crate) fn references_file(&self, file: &FileId) -> bool {
        self.files.contains_key(file) || self.rescue_log.references_file(file)
    }

    /// Returns the files that whole versions reference, in arbitrary order.
    pub(crate) fn referenced_files(&self) -> impl Iterator<Item = &FileId> {
        self.files.keys()
    }

    /// Returns a number that grows whenever the stored versions change.
    pub(crate) fn revision(&self) -> u64 {
        self.revision
    }

    /// Starts to list the versions that are stored, for [`take_changes`](LocalStore::take_changes).
    pub(crate) fn track_changes(&mut self) {
        self.changes = Some(Vec::new());
    }

    /// Takes the ids of the versions that were stored since the last call, in order.
    pub(crate) fn take_changes(&mut self) -> Vec<ContentId> {
        self.changes
            .as_mut()
            .map(std::mem::take)
            .unwrap_or_default()
    }

    /// Returns whether staging `version` would change the store.
    pub(crate) fn lacks(&self, version: &Version) -> bool {
        self.placement(version).store_as.is_some()
    }

    /// Returns the version that would lose its body if `incoming` were staged, and the version that displaces it.
    /// One of the two is `incoming`.
    pub(crate) fn displacement<'a>(
        &'a self,
        incoming: &'a Version,
    ) -> Option<(&'a Version, &'a Version)> {
        let latest = self.get(&self.records.get(incoming.key())?.latest_whole?)?;
        let placement = self.placement(incoming);
        if placement.drop_body.is_some() {
            Some((latest, incoming))
        } else if placement.store_as == Some(VersionForm::Stub) && !incoming.is_stub() {
            Some((incoming, latest))
        } else {
            None
        }
    }

    pub(crate) fn rescue_log(&self) -> &RescueLog {
        &self.rescue_log
    }

    pub(crate) fn rescue_log_mut(&mut self) -> &mut RescueLog {
        &mut self.rescue_log
    }

    /// Erases these versions from the rescue log, and frees their files.
    pub(crate) fn erase_kept(&mut self, ids: &[ContentId]) -> Result<(), JournalError> {
        if !ids.is_empty() {
            self.commit()?;
            self.freed_files.extend(self.rescue_log.erase(ids)?);
        }
        Ok(())
    }

    /// Takes the files referenced by bodies dropped since the last call. Other versions may still
    /// reference them.
    pub(crate) fn take_freed_files(&mut self) -> Vec<FileId> {
        std::mem::take(&mut self.freed_files)
    }

    /// Returns the stored versions that precede `version` in its record's chain, latest first.
    pub(crate) fn ancestors<'a>(
        &'a self,
        version: &Version,
    ) -> impl Iterator<Item = &'a Arc<Version>> + use<'a> {
        let previous = move |version: &Version| self.get(&version.prev()?);
        std::iter::successors(previous(version), move |version| previous(version))
    }

    /// Returns the current version of a record, which may be a delete.
    pub fn current(&self, key: &str) -> Option<&Arc<Version>> {
        self.versions_at(key).next()
    }

    /// Returns the versions at a record key, including stubs, from the current one to the oldest.
    pub(crate) fn versions_at(&self, key: &str) -> impl Iterator<Item = &Arc<Version>> + use<'_> {
        let versions = self.records.get(key).map(|record| &record.versions);
        let versions = versions.into_iter().flatten().rev();
        versions.filter_map(|(_, Reverse(id))| self.versions.get(id))
    }

    /// Returns the current version of every record, including deletes, ordered by record key.
    pub fn current_versions(&self) -> impl Iterator<Item = &Arc<Version>> {
        self.records
            .values()
            .filter_map(|record| record.versions.last())
            .filter_map(|(_, Reverse(id))| self.versions.get(id))
    }

    /// Returns all versions, including stubs, in arbitrary order.
    pub fn versions(&self) -> impl Iterator<Item = &Arc<Version>> {
        self.versions.values()
    }

    /// Returns a collection's versions, including stubs, ordered by their writers' timestamps.
    pub fn versions_in(&self, collection: &str) -> impl Iterator<Item = &Arc<Version>> {
        let items = self.collections.get(collection);
        let items = items.into_iter().flat_map(|collection| &collection.items);
        items.filter_map(|item| self.versions.get(&ContentId::from_digest(item.id)))
    }

    /// Returns each non-empty collection and the sum of its items, ordered by name.
    pub fn sums(&self) -> impl Iterator<Item = (&str, &Sum)> {
        self.collections
            .iter()
            .map(|(name, collection)| (&**name, &collection.sum))
    }

    /// Returns the sum of a collection's items, or the empty sum for an unknown collection.
    pub fn sum(&self, collection: &str) -> Sum {
        self.collections
            .get(collection)
            .map_or(Sum::EMPTY, |collection| collection.sum)
    }

    /// Returns a snapshot of a collection's items for reconciliation.
    pub fn items(&mut self, collection: &str) -> Arc<SortedItems> {
        let Some(collection) = self.collections.get_mut(collection) else {
            return Arc::default();
        };
        let Collection { items, sorted, .. } = collection;
        let sorted = sorted.get_or_insert_with(|| Arc::new(items.iter().copied().collect()));
        Arc::clone(sorted)
    }

    /// Returns the next position in the line of `author` in a collection (02 §4.10). The result is
    /// correct only if all of that key's versions are stored.
    pub(crate) fn next_log_position(&self, author: &Did, collection: &str) -> LogPosition {
        match self.line_ends.get(&(author.to_string(), collection.into())) {
            None => LogPosition { n: 0, prev: None },
            Some((n, id)) => LogPosition {
                n: n + 1,
                prev: Some(*id),
            },
        }
    }

    /// Makes all later commits fail.
    pub(crate) fn poison(&mut self) {
        if let Some(journal) = &mut self.journal {
            journal.poison();
        }
    }

    fn form(&self, id: ContentId) -> Option<VersionForm> {
        self.versions
            .get(&id)
            .map(|version| VersionForm::of(version))
    }

    /// Places a version among its record's whole versions. A stub never displaces a body, because
    /// its content is unchecked and its successor may be refused.
    fn placement(&self, version: &Version) -> Placement {
        let stored = self.form(version.id());
        if version.is_stub() {
            return Placement {
                store_as: stored.is_none().then_some(VersionForm::Stub),
                ..Placement::default()
            };
        }
        let record = self.records.get(version.key());
        let latest = record.and_then(|record| self.versions.get(&record.latest_whole?));
        let row = latest.map(|latest| RecordRow {
            current: PlacedVersion::from(&**latest),
            first: None,
        });
        place(row.as_ref(), &PlacedVersion::from(version), stored)
    }

    /// Applies a version to the in-memory state. Returns `false` if nothing changed.
    fn apply(&mut self, version: Version) -> bool {
        let id = version.id();
        let placement = self.placement(&version);
        let Some(form) = placement.store_as else {
            return false;
        };
        self.revision += 1;
        if let Some(changes) = &mut self.changes {
            changes.push(id);
        }
        let freed_before = self.freed_files.len();
        if let Some(dropped) = placement.drop_body
            && let Some(existing) = self.versions.get_mut(&dropped)
        {
            for reference in file_refs(existing) {
                self.freed_files.push(reference.id);
                if let Some(referrers) = self.files.get_mut(&reference.id) {
                    referrers.remove(&dropped);
                    if referrers.is_empty() {
                        self.files.remove(&reference.id);
                    }
                }
            }
            *existing = Arc::new(to_stub(existing));
        }
        if !self.versions.contains_key(&id) {
            self.index_version(&version);
        }
        if placement.set_current
            && let Some(record) = self.records.get_mut(version.key())
        {
            record.latest_whole = Some(id);
        }
        let stored = if form == VersionForm::Stub {
            to_stub(&version)
        } else {
            for reference in file_refs(&version) {
                self.files.entry(reference.id).or_default().insert(id);
            }
            version
        };
        self.versions.insert(id, Arc::new(stored));
        // Peers delete an unreferenced file, so they must confirm it again if a later version references it.
        for file in &self.freed_files[freed_before..] {
            let id = ContentId::from_digest(*file.as_bytes());
            if !self.files.contains_key(file) && !self.versions.contains_key(&id) {
                self.stored_by.remove(&id);
            }
        }
        true
    }

    /// Adds a new version to the indexes of its record and collection, and to its author's line.
    fn index_version(&mut self, version: &Version) {
        let record = self.records.entry(version.key().into()).or_default();
        let rank = (version.seq(), Reverse(version.id()));
        let index = record.versions.partition_point(|other| *other < rank);
        record.versions.insert(index, rank);
        let (timestamp, id) = version.item();
        let collection = self
            .collections
            .entry(version.collection().into())
            .or_default();
        collection.items.insert(Item { timestamp, id });
        collection.sum.add(&id);
        collection.sorted = None;
        // An author that is not a valid string cannot be a signing key.
        let author = version.author().as_str().unwrap_or_default().to_owned();
        let position = (version.log().n, version.id());
        let end = self
            .line_ends
            .entry((author, version.collection().into()))
            .or_insert(position);
        *end = (*end).max(position);
    }

    fn mark_stored(&mut self, ids: &[ContentId], by: Did) {
        for id in ids {
            self.stored_by.entry(*id).or_default().insert(by);
        }
    }

    /// Rewrites the journal with only the current contents.
    fn compact(&mut self) -> Result<(), JournalError> {
        let entry = |version: &Arc<Version>| Entry::Version {
            version: Arc::clone(version),
            is_own: self.own.contains(&version.id()),
        };
        let mut entries: Vec<Entry> = self.versions.values().map(entry).collect();
        let mut by_peer: BTreeMap<Did, Vec<ContentId>> = BTreeMap::new();
        for (id, peers) in &self.stored_by {
            for peer in peers {
                by_peer.entry(*peer).or_default().push(*id);
            }
        }
        entries.extend(
            by_peer
                .into_iter()
                .map(|(by, ids)| Entry::Stored { by, ids }),
        );
        match &mut self.journal {
            Some(journal) => journal.rewrite(&entries),
            None => Ok(()),
        }
    }
}

/// Returns the version without its body (02, terms).
pub fn to_stub(version: &Version) -> Version {
    if version.deleted() {
        return version.clone();
    }
    // Removing the body cannot make a well-formed version malformed (02 §4.6).
    Version::from_json(Value::from(without_body(version))).unwrap_or_else(|_| version.clone())
}

/// Returns the version's JSON without the `body` field.
pub(crate) fn without_body(version: &Version) -> Object {
    let mut object = version.object().clone();
    object.remove("body");
    object
}
