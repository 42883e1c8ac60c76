//! One open space's access to the database.
//!
//! A failure is sticky. A failed query returns an empty result, and every later check and commit
//! returns the error. A result leaves a shared replica, or causes a deletion, only as a
//! [`Checked`](crate::storage::local_store::Checked) value.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use clock::UnixTime;
use minca_record::content_id::ContentId;
use minca_record::version::Version;
use rusqlite::{Params, Row, ToSql, params, params_from_iter};

use super::sql::{Sql, checked_column, version_column};
use super::{Database, DatabaseError, Failure};

/// The rows of one space. Queries receive the space's row number. Clones share all state.
#[derive(Clone, Debug)]
pub(crate) struct SpaceDatabase {
    database: Database,
    space: i64,
    failure: Failure,
    /// Whether a [write](SpaceDatabase::write) is not yet durable.
    has_staged: Arc<AtomicBool>,
}

impl SpaceDatabase {
    /// Opens a space, and stages its row if it is new.
    pub(crate) fn open(database: &Database, id: ContentId) -> SpaceDatabase {
        let mut opened = SpaceDatabase {
            database: database.clone(),
            space: 0,
            failure: Failure::default(),
            has_staged: Arc::default(),
        };
        let id = id.to_string();
        let known = opened.read(|sql, _| {
            sql.first("SELECT space FROM spaces WHERE id = ?1", [&id], |row| {
                row.get(0)
            })
        });
        opened.space = known.unwrap_or_else(|| {
            opened.write(|sql, _| sql.insert("INSERT INTO spaces (id) VALUES (?1)", [&id]))
        });
        opened
    }

    /// Runs queries, which also see the staged writes.
    pub(crate) fn read<T: Default>(
        &self,
        queries: impl FnOnce(Sql<'_>, i64) -> rusqlite::Result<T>,
    ) -> T {
        let result = self.database.0.lock().run(|sql| queries(sql, self.space));
        self.note(result).unwrap_or_default()
    }

    /// Returns the rows of one query. `?1` is the space's row number, so `params` begin at `?2`.
    pub(crate) fn all<T>(
        &self,
        query: &str,
        params: &[&dyn ToSql],
        convert: impl FnMut(&Row<'_>) -> rusqlite::Result<T>,
    ) -> Vec<T> {
        self.read(|sql, _| sql.all(query, self.bind(params), convert))
    }

    /// Like [`all`](SpaceDatabase::all), for the first row.
    pub(crate) fn first<T>(
        &self,
        query: &str,
        params: &[&dyn ToSql],
        convert: impl FnOnce(&Row<'_>) -> rusqlite::Result<T>,
    ) -> Option<T> {
        self.read(|sql, _| sql.first(query, self.bind(params), convert))
    }

    pub(crate) fn exists(&self, query: &str, params: &[&dyn ToSql]) -> bool {
        self.first(query, params, |_| Ok(())).is_some()
    }

    /// Like [`write_cache`](SpaceDatabase::write_cache), for one statement with the parameters of
    /// [`all`](SpaceDatabase::all).
    pub(crate) fn update_cache(&self, statement: &str, params: &[&dyn ToSql]) {
        self.write_cache(|sql, _| sql.execute(statement, self.bind(params)));
    }

    fn bind<'a>(&'a self, params: &'a [&'a dyn ToSql]) -> impl Params + 'a {
        let space: &dyn ToSql = &self.space;
        params_from_iter([space].into_iter().chain(params.iter().copied()))
    }

    /// Stages statements as a unit. The next [`commit`](SpaceDatabase::commit) makes them durable.
    pub(crate) fn write<T: Default>(
        &self,
        statements: impl FnOnce(Sql<'_>, i64) -> rusqlite::Result<T>,
    ) -> T {
        self.has_staged.store(true, Ordering::Relaxed);
        self.write_cache(statements)
    }

    /// Like [`write`](SpaceDatabase::write), for rows that can be computed again.
    pub(crate) fn write_cache<T: Default>(
        &self,
        statements: impl FnOnce(Sql<'_>, i64) -> rusqlite::Result<T>,
    ) -> T {
        let mut shared = self.database.0.lock();
        let result = self
            .check()
            .and_then(|()| shared.join_transaction(&self.failure))
            .and_then(|()| shared.run(|sql| statements(sql, self.space)));
        self.note(result).unwrap_or_default()
    }

    /// Makes the staged writes durable.
    pub(crate) fn commit(&self) -> Result<(), DatabaseError> {
        if !self.has_staged.load(Ordering::Relaxed) {
            return self.check();
        }
        let now = UnixTime::now().milliseconds();
        self.write_cache(|sql, space| {
            sql.execute(
                "UPDATE spaces SET changed_at = ?2 WHERE space = ?1",
                params![space, now],
            )
        });
        let mut shared = self.database.0.lock();
        self.check()?;
        self.note(shared.commit().and_then(|()| shared.sync()))?;
        self.has_staged.store(false, Ordering::Relaxed);
        Ok(())
    }

    /// Commits the writes to caches, without a sync. If that fails they are lost, and the space
    /// stays usable, so that a device with a full disk can still read.
    pub(crate) fn save_caches(&self) {
        if self.has_staged.load(Ordering::Relaxed) {
            return;
        }
        let mut shared = self.database.0.lock();
        let mut participants = shared.participants.iter();
        if let Some(index) = participants.position(|space| Arc::ptr_eq(space, &self.failure)) {
            shared.participants.swap_remove(index);
            if shared.commit().is_err() {
                tracing::warn!("could not save a cache in the database");
            }
        }
    }

    /// Records that a staged write has deleted a body.
    pub(crate) fn request_erasure(&self) {
        self.database.0.lock().needs_erasure = true;
    }

    /// Removes the deleted bodies from the database's files. After a failure, the next call tries
    /// again.
    pub(crate) fn erase_deleted(&self) {
        if self.database.0.lock().erase_deleted().is_err() {
            tracing::warn!("could not erase superseded bodies from the database");
        }
    }

    /// Deletes all of the space's rows.
    pub(crate) fn delete(self) -> Result<(), DatabaseError> {
        self.write(|sql, space| {
            let tables: Vec<String> = sql.all(
                "SELECT t.name FROM sqlite_schema t, pragma_table_info(t.name) c WHERE t.type = 'table' AND c.name = 'space'",
                [],
                |row| row.get(0),
            )?;
            for table in tables {
                sql.execute(&format!("DELETE FROM {table} WHERE space = ?1"), [space])?;
            }
            Ok(())
        });
        self.commit()?;
        self.request_erasure();
        self.erase_deleted();
        Ok(())
    }

    /// Returns a stored version, from the cache if possible.
    pub(crate) fn version(&self, id: &ContentId) -> Option<Arc<Version>> {
        let mut shared = self.database.0.lock();
        if let Some(version) = shared.cache.get(self.space, *id) {
            return Some(version);
        }
        let loaded = shared.run(|sql| {
            sql.first(
                "SELECT json, checksum FROM versions WHERE space = ?1 AND id = ?2",
                params![self.space, id.to_string()],
                |row| checked_column(row, 0).and_then(|_| version_column(row, 0)),
            )
        });
        let version = Arc::new(self.note(loaded).ok()??);
        shared.cache.insert(self.space, Arc::clone(&version));
        Some(version)
    }

    /// Must follow each write of a version's row.
    pub(crate) fn cache_version(&self, version: Arc<Version>) {
        let mut shared = self.database.0.lock();
        if self.check().is_ok() {
            shared.cache.insert(self.space, version);
        }
    }

    /// Returns the space's first failure, if it had one.
    pub(crate) fn check(&self) -> Result<(), DatabaseError> {
        self.failure.get().cloned().map_or(Ok(()), Err)
    }

    /// Makes every later write fail.
    pub(crate) fn close(&self) {
        self.save_caches();
        // The space's next store sees any staged rows that remain, and takes them for durable.
        if self.has_staged.swap(false, Ordering::Relaxed) {
            let mut shared = self.database.0.lock();
            let _ = shared.commit();
            let _ = shared.sync();
        }
        self.failure.get_or_init(|| DatabaseError::Closed);
    }

    fn note<T>(&self, result: Result<T, DatabaseError>) -> Result<T, DatabaseError> {
        result.inspect_err(|error| _ = self.failure.get_or_init(|| error.clone()))
    }
}
