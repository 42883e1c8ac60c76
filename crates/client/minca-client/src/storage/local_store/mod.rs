//! The device's local store for one space. It tracks each record's current version (05 §10),
//! indexes versions by collection for sync, and tracks which peers acknowledged them.

mod confirmations;
mod file_references;
mod gaps;
mod lines;
mod lost_edits;
pub(crate) mod mirror_index;
mod queries;
pub(crate) mod record_index;
mod replaced;
mod rows;
mod twins;
pub(crate) mod verified_files;
mod watermark;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use minca_access::BOXES;
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::files::{FileId, file_refs};
use minca_record::json::{Object, Value};
use minca_record::placement::{PlacedVersion, Placement, RecordRow, VersionForm, place};
use minca_record::requirement::ACCESS_COLLECTIONS;
use minca_record::version::{Version, supersedes};
use minca_sync::item::Item;
use minca_sync::negentropy::SortedItems;
use minca_sync::sum::Sum;

pub use super::database::DatabaseError;
use super::database::{Database, SpaceDatabase};
use crate::storage::work_done::STORED_VERSIONS;
pub use confirmations::Confirmations;
pub use file_references::FileReferences;
pub use gaps::Gap;
pub use lines::{Lines, Signer};
use lost_edits::LostEdits;
use mirror_index::MirrorIndex;
use record_index::RecordIndex;
pub(crate) use watermark::Watermark;

/// The versions of one space, in an SQLite database.
///
/// A query that fails returns nothing, and every later commit fails. A deletion that depends on a
/// query therefore takes a [`Checked`] argument.
///
/// The store does not check permissions; see `gatekeeper`.
#[derive(Debug)]
pub struct LocalStore {
    database: SpaceDatabase,
    collections: BTreeMap<Box<str>, Collection>,
    /// Files referenced by bodies dropped since the last `take_freed_files`.
    freed_files: Vec<FileId>,
    trim_schedule: replaced::TrimSchedule,
    revision: u64,
    /// The result of [`body_bytes`](LocalStore::body_bytes), which is kept current once it is
    /// known.
    body_bytes: OnceLock<u64>,
    /// The versions stored since the last `take_changes`. `None` unless `track_changes` was called.
    changes: Option<Vec<ContentId>>,
    /// The account whose withdrawn writes become lost edits. `None` unless a replica owns the
    /// store.
    account: Option<Did>,
}

/// A value that was computed from queries of which none has failed. Only [`LocalStore::checked`]
/// creates one.
#[derive(Debug)]
pub struct Checked<T>(T);

impl<T> Checked<T> {
    /// Returns the value.
    pub fn into_inner(self) -> T {
        self.0
    }
}

/// The state of one collection that stays in memory.
#[derive(Debug, Default)]
struct Collection {
    row: i64,
    sum: Sum,
    /// See [`LocalStore::revision_of`].
    revision: u64,
    /// The items at the last reconciliation, and those that were added since.
    snapshot: Option<(Arc<SortedItems>, Vec<Item>)>,
    /// The versions by their items, if the collection has access changes or key boxes.
    resident: BTreeMap<(u64, [u8; 32]), Arc<Version>>,
}

impl LocalStore {
    /// Creates an empty store that uses no disk.
    pub fn in_memory() -> LocalStore {
        LocalStore::load(&Database::in_memory(), ContentId::from_digest([0; 32]))
    }

    /// Opens or adds one of a database's spaces. The caller must ensure that it has no other open
    /// store.
    pub(crate) fn open_space(
        database: &Database,
        id: ContentId,
    ) -> Result<LocalStore, DatabaseError> {
        let mut store = LocalStore::load(database, id);
        store.commit()?;
        Ok(store)
    }

    fn load(database: &Database, id: ContentId) -> LocalStore {
        let database = SpaceDatabase::open(database, id);
        let mut store = LocalStore {
            collections: BTreeMap::new(),
            freed_files: Vec::new(),
            trim_schedule: replaced::TrimSchedule::default(),
            revision: database.read(rows::last_revision),
            body_bytes: OnceLock::new(),
            changes: None,
            account: None,
            database,
        };

        for (name, row, sum) in store.database.read(rows::collections) {
            let collection = Collection {
                row,
                sum,
                ..Collection::default()
            };
            store.collections.insert(name, collection);
        }

        let resident: Vec<Arc<Version>> = resident_collections()
            .flat_map(|name| store.versions_in(name))
            .collect();
        for version in resident {
            store.remember(version);
        }

        store
    }

    /// Adds a version that the gatekeeper accepted, or that this device wrote. Returns `false` if
    /// nothing changed.
    ///
    /// The version is not durable until [`commit`](LocalStore::commit), and must not be
    /// acknowledged or sent to a peer before then.
    pub fn stage(&mut self, version: Version, is_own: bool) -> bool {
        let stored_form = self.form(&version.id());
        let placement = self.placement(&version, stored_form);
        let version = match placement.store_as {
            None => return false,
            Some(VersionForm::Stub) => to_stub(&version),
            Some(VersionForm::Whole) => version,
        };

        let displaced = placement.drop_body.and_then(|id| self.get(&id));
        if let Some(total) = self.body_bytes.get_mut() {
            let length = |version: &Version| version.body_json().unwrap_or_default().len() as u64;
            let dropped = displaced.as_deref().map_or(0, length);
            *total = (*total + length(&version)).saturating_sub(dropped);
        }
        let displaced = displaced.map(|version| to_stub(&version));

        STORED_VERSIONS.add(1);
        self.revision += 1;
        let revision = self.revision;
        let collection = self
            .collections
            .entry(version.collection().into())
            .or_default();

        self.database.write(|sql, space| {
            if stored_form.is_some() {
                rows::replace(sql, space, &version, Some(revision))?;
            } else {
                collection.sum.add(version.id().digest());
                if let Some((_, added)) = &mut collection.snapshot {
                    let (timestamp, id) = version.item();
                    added.push(Item { timestamp, id });
                }
                collection.row =
                    rows::save_collection(sql, space, version.collection(), &collection.sum)?;
                rows::insert(sql, space, collection.row, &version, revision, is_own)?;
            }
            displaced
                .as_ref()
                .map_or(Ok(()), |stub| rows::replace(sql, space, stub, None))
        });

        if let Some(changes) = &mut self.changes {
            changes.push(version.id());
        }
        self.remember(Arc::new(version));
        if let Some(stub) = displaced {
            self.freed_files
                .extend(file_refs(&stub).iter().map(|file| file.id));
            self.remember(Arc::new(stub));
            self.database.request_erasure();
        }
        true
    }

    /// Updates the copies of a version in memory.
    fn remember(&mut self, version: Arc<Version>) {
        if let Some(collection) = self.collections.get_mut(version.collection()) {
            collection.revision = self.revision;
            if resident_collections().any(|name| name == version.collection()) {
                collection
                    .resident
                    .insert(version.item(), Arc::clone(&version));
            }
        }
        self.database.cache_version(version);
    }

    /// Makes all staged changes durable.
    ///
    /// # Errors
    /// [`DatabaseError`], also for an earlier query. Every later commit then fails, so the store
    /// must be reopened.
    pub fn commit(&mut self) -> Result<(), DatabaseError> {
        self.database.commit()
    }

    /// Confirms that all results so far, and thus `value`, were complete.
    ///
    /// # Errors
    /// [`DatabaseError`] if the store is closed, or a query or a commit has failed.
    pub fn checked<T>(&self, value: T) -> Result<Checked<T>, DatabaseError> {
        self.database.check().map(|()| Checked(value))
    }

    /// Commits the changes to the indexes and watermarks, if the disk allows it.
    pub(crate) fn save_caches(&self) {
        self.database.save_caches();
    }

    /// Removes the dropped bodies from the disk (02 §4.9). Closing the database also does.
    pub(crate) fn erase_dropped_bodies(&self) {
        self.database.erase_deleted();
    }

    /// Makes every later commit fail, so that another store may open the space.
    pub(crate) fn close(&mut self) {
        self.database.close();
    }

    /// Deletes the space from the database.
    pub(crate) fn delete(self) -> Result<(), DatabaseError> {
        self.database.delete()
    }

    /// Returns the peers' acknowledgements of this device's versions and of files.
    pub fn confirmations(&self) -> Confirmations<'_> {
        Confirmations::new(&self.database)
    }

    pub(crate) fn gaps(&self) -> gaps::Gaps<'_> {
        gaps::Gaps::new(&self.database)
    }

    /// Returns the writers' lines (02 §4.10).
    pub fn lines(&self) -> Lines<'_> {
        Lines::new(&self.database)
    }

    /// Returns the index from files to the versions that list them.
    pub fn file_references(&self) -> FileReferences<'_> {
        FileReferences::new(&self.database)
    }

    pub(crate) fn record_index(&self) -> RecordIndex<'_> {
        RecordIndex::new(&self.database)
    }

    pub(crate) fn mirror_index(&self, mirror: String) -> MirrorIndex {
        MirrorIndex::open(self.database.clone(), mirror)
    }

    /// Returns the progress of a task that processes each version once, and all again if
    /// `conditions` change.
    pub(crate) fn watermark(&self, task: &str, conditions: String) -> Watermark {
        Watermark::new(self.database.clone(), task, conditions)
    }

    /// Returns whether a task whose name starts with `prefix` has a watermark above 0.
    pub(crate) fn has_watermark_starting_with(&self, prefix: &str) -> bool {
        let query =
            "SELECT 1 FROM watermarks WHERE space = ?1 AND instr(task, ?2) = 1 AND revision > 0";
        self.database.exists(query, rusqlite::params![prefix])
    }

    pub(crate) fn with_account(mut self, account: Did) -> LocalStore {
        self.account = Some(account);
        self
    }

    pub(crate) fn account(&self) -> Option<Did> {
        self.account
    }

    pub(crate) fn lost_edits(&self) -> LostEdits<'_> {
        LostEdits::new(&self.database)
    }

    /// Stages the erasure of a lost edit, if it is kept, and frees its files.
    pub(crate) fn erase_lost_edit(&mut self, id: &ContentId) {
        if let Some(version) = self.get(id) {
            self.lost_edits().erase(&version);
            self.freed_files
                .extend(file_refs(&version).iter().map(|file| file.id));
        }
    }

    /// Returns whether a whole version or a lost edit references this file. After a failure
    /// every file counts as referenced, so that none is deleted.
    pub(crate) fn references_file(&self, file: &FileId) -> bool {
        self.file_references().contains(file)
            || self.lost_edits().references_file(file)
            || self.database.check().is_err()
    }

    /// Takes the files referenced by bodies dropped since the last call. Other versions may still
    /// reference them.
    pub(crate) fn take_freed_files(&mut self) -> Vec<FileId> {
        std::mem::take(&mut self.freed_files)
    }

    /// Returns a number that grows whenever the stored versions change. It is stored with them.
    pub(crate) fn revision(&self) -> u64 {
        self.revision
    }

    /// Returns a number that grows whenever a collection gains a version, or gains or loses a body.
    /// It is not stored, so compare it only while the store stays open.
    pub(crate) fn revision_of(&self, collection: &str) -> u64 {
        let collection = self.collections.get(collection);
        collection.map_or(0, |collection| collection.revision)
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
        match self.form(&version.id()) {
            None => true,
            Some(VersionForm::Whole) => false,
            stub => self.placement(version, stub).store_as.is_some(),
        }
    }

    /// Compares `incoming` with its record's latest whole version, and returns the earlier and the
    /// later of the two. Returns `None` if staging `incoming` would hide no body.
    pub(crate) fn displacement(&self, incoming: &Version) -> Option<(Arc<Version>, Arc<Version>)> {
        let latest = self.whole_versions_at(incoming.key()).next()?;
        if incoming.is_stub() || incoming.id() == latest.id() {
            None
        } else if supersedes(incoming.seq(), incoming.id(), latest.seq(), latest.id()) {
            Some((latest, Arc::new(incoming.clone())))
        } else {
            (!self.contains(&incoming.id())).then(|| (Arc::new(incoming.clone()), latest))
        }
    }

    /// Places a version among its record's whole versions. A stub never displaces a body, because
    /// its content is unchecked and its successor may be refused.
    fn placement(&self, version: &Version, stored: Option<VersionForm>) -> Placement {
        if version.is_stub() {
            return Placement {
                store_as: stored.is_none().then_some(VersionForm::Stub),
                ..Placement::default()
            };
        }
        let latest = self.whole_versions_at(version.key()).next();
        let row = latest.map(|latest| RecordRow {
            current: PlacedVersion::from(&*latest),
            first: None,
        });
        place(row.as_ref(), &PlacedVersion::from(version), stored)
    }
}

/// Returns the collections that a member's upkeep reads in full after each access change.
fn resident_collections() -> impl Iterator<Item = &'static str> {
    ACCESS_COLLECTIONS.into_iter().chain([BOXES])
}

/// Returns the version without its body (02, terms).
pub fn to_stub(version: &Version) -> Version {
    if version.deleted() || version.is_stub() {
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
