//! Finds a [`LocalStore`]'s versions by id, record key and collection.

use std::sync::Arc;

use clock::UnixTime;
use minca_record::content_id::ContentId;
use minca_record::placement::VersionForm;
use minca_record::version::Version;
use minca_sync::item::Item;
use minca_sync::negentropy::SortedItems;
use minca_sync::sum::Sum;
use rusqlite::params;

use super::LocalStore;
use crate::storage::database::sql::{checked_column, id_column};

impl LocalStore {
    /// Returns a stored version, which may be a stub.
    pub fn get(&self, id: &ContentId) -> Option<Arc<Version>> {
        self.database.version(id)
    }

    /// Returns a stored version's JSON, and whether it is a stub.
    pub(crate) fn get_encoded(&self, id: &ContentId) -> Option<(Vec<u8>, bool)> {
        let query = "SELECT json, checksum, is_stub FROM versions WHERE space = ?1 AND id = ?2";
        self.database.first(query, params![id.to_string()], |row| {
            Ok((checked_column(row, 0)?.to_vec(), row.get(2)?))
        })
    }

    /// Returns whether a version is stored, whole or as a stub.
    pub fn contains(&self, id: &ContentId) -> bool {
        let query = "SELECT 1 FROM versions WHERE space = ?1 AND id = ?2";
        self.database.exists(query, params![id.to_string()])
    }

    pub(super) fn form(&self, id: &ContentId) -> Option<VersionForm> {
        let query = "SELECT is_stub FROM versions WHERE space = ?1 AND id = ?2";
        let is_stub: bool = self
            .database
            .first(query, params![id.to_string()], |row| row.get(0))?;
        Some(if is_stub {
            VersionForm::Stub
        } else {
            VersionForm::Whole
        })
    }

    /// Returns whether this device wrote the version, with its current key or an earlier one.
    pub fn is_own(&self, id: &ContentId) -> bool {
        self.confirmations().has_version(id)
    }

    /// Returns the number of versions, including stubs.
    pub fn len(&self) -> usize {
        self.sums().map(|(_, sum)| sum.count() as usize).sum()
    }

    /// Returns whether the store has no versions.
    pub fn is_empty(&self) -> bool {
        self.collections.is_empty()
    }

    /// Returns the latest time at which a stored version was written, by its writer's clock.
    pub fn last_written_at(&self) -> Option<UnixTime> {
        let query =
            "SELECT max(timestamp) FROM versions INDEXED BY versions_by_time WHERE collection = ?1";
        let latest = self.collections.values().filter_map(|collection| {
            self.database.read(|sql, _| {
                sql.first(query, [collection.row], |row| row.get::<_, Option<u64>>(0))
            })?
        });
        let seconds: u64 = latest.max()?;
        Some(UnixTime::from_milliseconds(seconds.saturating_mul(1000)))
    }

    /// Adds up the lengths of the stored bodies, in bytes of JSON.
    pub fn body_bytes(&self) -> u64 {
        let query = "SELECT coalesce(sum(body_length), 0) FROM versions INDEXED BY versions_by_revision WHERE space = ?1";
        *self.body_bytes.get_or_init(|| {
            let total = self.database.first(query, params![], |row| row.get(0));
            total.unwrap_or(0)
        })
    }

    /// Returns the stored versions that precede `version` in its record's chain, latest first.
    pub(crate) fn ancestors(
        &self,
        version: &Version,
    ) -> impl Iterator<Item = Arc<Version>> + use<'_> {
        let mut next = version.prev();
        std::iter::from_fn(move || {
            let ancestor = self.get(&next?)?;
            next = ancestor.prev();
            Some(ancestor)
        })
    }

    /// Returns the current version of a record, which may be a delete.
    pub fn current(&self, key: &str) -> Option<Arc<Version>> {
        self.versions_at(key).next()
    }

    /// Returns the versions at a record key, including stubs, from the current one to the oldest.
    pub(crate) fn versions_at(&self, key: &str) -> impl Iterator<Item = Arc<Version>> + use<'_> {
        self.walk_record(
            "SELECT rank, id FROM versions INDEXED BY versions_by_key
             WHERE space = ?1 AND key = ?2 AND (rank, id) > (?3, ?4) ORDER BY rank, id",
            key,
        )
    }

    /// Like [`versions_at`](LocalStore::versions_at), without the stubs.
    pub(crate) fn whole_versions_at(
        &self,
        key: &str,
    ) -> impl Iterator<Item = Arc<Version>> + use<'_> {
        self.walk_record(
            "SELECT rank, id FROM versions INDEXED BY whole_versions_by_key
             WHERE space = ?1 AND key = ?2 AND NOT is_stub AND (rank, id) > (?3, ?4) ORDER BY rank, id",
            key,
        )
    }

    /// Returns the versions of the same record as `version` that have its sync timestamp, including
    /// itself.
    pub(crate) fn versions_in_same_second(
        &self,
        version: &Version,
    ) -> impl Iterator<Item = Arc<Version>> + use<'_> {
        let collection = self.collections.get(version.collection());
        let row = collection.map(|collection| collection.row);
        // An import has many records in one second, and a long history many seconds in one record.
        let has_long_history = self.database.exists(
            "SELECT 1 FROM versions INDEXED BY versions_by_key WHERE space = ?1 AND key = ?2 LIMIT 1 OFFSET 64",
            params![version.key()],
        );
        let query = if has_long_history {
            "SELECT id FROM versions INDEXED BY versions_by_time
             WHERE space = ?1 AND collection = ?2 AND timestamp = ?3 AND key = ?4 ORDER BY id"
        } else {
            "SELECT id FROM versions INDEXED BY versions_by_key
             WHERE space = ?1 AND collection = ?2 AND timestamp = ?3 AND key = ?4 ORDER BY id"
        };
        let parameters = params![row, version.item().0, version.key()];
        let ids: Vec<_> = self
            .database
            .all(query, parameters, |row| id_column(row, 0));
        ids.into_iter().filter_map(|id| self.get(&id))
    }

    /// Loads one version at a time, because most callers need only the first of a long history.
    fn walk_record(
        &self,
        query: &'static str,
        key: &str,
    ) -> impl Iterator<Item = Arc<Version>> + use<'_> {
        let key = key.to_owned();
        let mut after = (i64::MIN, String::new());
        std::iter::from_fn(move || {
            let (rank, id) = self
                .database
                .first(query, params![key, after.0, after.1], |row| {
                    Ok((row.get(0)?, id_column(row, 1)?))
                })?;
            after = (rank, id.to_string());
            self.get(&id)
        })
    }

    /// Returns the keys that have a version in a collection, sorted. They include those of deleted
    /// records.
    pub(crate) fn keys_in(&self, collection: &str) -> Vec<String> {
        let Some(collection) = self.collections.get(collection) else {
            return Vec::new();
        };
        let query = "SELECT DISTINCT key FROM versions INDEXED BY versions_by_time WHERE collection = ?1 ORDER BY key";
        self.database
            .read(|sql, _| sql.all(query, [collection.row], |row| row.get(0)))
    }

    /// Returns the keys that have gained a version or a body after a
    /// [revision](LocalStore::revision), sorted. `is_wanted` selects that version's collection.
    pub(crate) fn keys_changed_after(
        &self,
        revision: u64,
        is_wanted: impl Fn(&str) -> bool,
    ) -> Vec<String> {
        let query = "SELECT v.key, c.name FROM versions v INDEXED BY versions_by_revision
                     CROSS JOIN collections c USING (collection) WHERE v.space = ?1 AND v.revision > ?2";
        let keys: Vec<Option<String>> = self.database.all(query, params![revision], |row| {
            is_wanted(row.get_ref(1)?.as_str()?)
                .then(|| row.get(0))
                .transpose()
        });
        let mut keys: Vec<String> = keys.into_iter().flatten().collect();
        keys.sort_unstable();
        keys.dedup();
        keys
    }

    /// Loads the current version of every record, including deletes, ordered by record key.
    pub fn current_versions(&self) -> impl Iterator<Item = Arc<Version>> {
        let keys = self.keys_changed_after(0, |_| true);
        keys.into_iter().filter_map(|key| self.current(&key))
    }

    /// Loads all versions, including stubs, in arbitrary order.
    pub fn versions(&self) -> impl Iterator<Item = Arc<Version>> {
        self.collections
            .keys()
            .flat_map(|name| self.versions_in(name))
    }

    /// Loads a collection's versions, including stubs, ordered by their writers' timestamps.
    pub fn versions_in(&self, collection: &str) -> impl Iterator<Item = Arc<Version>> + use<'_> {
        self.ids_in(collection)
            .into_iter()
            .filter_map(|id| self.get(&id))
    }

    /// Returns the ids of [`versions_in`](LocalStore::versions_in), without loading the versions.
    pub fn ids_in(&self, collection: &str) -> Vec<ContentId> {
        let items = self.load_items(collection).into_iter();
        items.map(|item| ContentId::from_digest(item.id)).collect()
    }

    /// Like [`versions_in`](LocalStore::versions_in), for the access collections and the key boxes,
    /// which stay in memory.
    pub(crate) fn resident_in(
        &self,
        collection: &str,
    ) -> impl Iterator<Item = &Arc<Version>> + use<'_> {
        let collection = self.collections.get(collection);
        collection
            .into_iter()
            .flat_map(|collection| collection.resident.values())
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
    pub fn items(&mut self, name: &str) -> Arc<SortedItems> {
        let collection = self.collections.get_mut(name);
        let items = match collection.and_then(|collection| collection.snapshot.take()) {
            Some((items, added)) if added.is_empty() => items,
            Some((mut items, added)) => {
                Arc::make_mut(&mut items).insert_all(added);
                items
            }
            None => Arc::new(self.load_items(name).into_iter().collect()),
        };
        if let Some(collection) = self.collections.get_mut(name) {
            collection.snapshot = Some((Arc::clone(&items), Vec::new()));
        }
        items
    }

    fn load_items(&self, collection: &str) -> Vec<Item> {
        let Some(collection) = self.collections.get(collection) else {
            return Vec::new();
        };
        let query =
            "SELECT timestamp, id FROM versions INDEXED BY versions_by_time WHERE collection = ?1";
        let mut items = self.database.read(|sql, _| {
            sql.all(query, [collection.row], |row| {
                Ok(Item {
                    timestamp: row.get(0)?,
                    id: *id_column(row, 1)?.digest(),
                })
            })
        });
        // Digests do not sort like the ids' text.
        items.sort();
        items
    }
}
