//! Direct access to a host's SQLite file, for states that no API can bring about.

use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;
use rusqlite::types::FromSql;
use rusqlite::{Connection, OpenFlags, Params};

/// A connection that blocks no thread of the runtime, where the host may be amid a transaction.
pub struct Database(Arc<Mutex<Connection>>);

impl Database {
    /// Opens the database of a data folder. It checks foreign keys.
    pub fn open(folder: impl AsRef<Path>) -> Database {
        let file = folder.as_ref().join("holdfast.sqlite");
        let connection =
            Connection::open_with_flags(file, OpenFlags::SQLITE_OPEN_READ_WRITE).unwrap();
        connection.busy_timeout(crate::poll::TIMEOUT).unwrap();
        Database(Arc::new(Mutex::new(connection)))
    }

    /// Like [`Database::open`], but checks no foreign keys.
    pub fn open_unchecked(folder: impl AsRef<Path>) -> Database {
        let database = Database::open(folder);
        database
            .0
            .lock()
            .execute_batch("PRAGMA foreign_keys = 0")
            .unwrap();
        database
    }

    /// Runs `work`, which must succeed.
    pub async fn call<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Connection) -> rusqlite::Result<T> + Send + 'static,
    ) -> T {
        let connection = Arc::clone(&self.0);
        let result = tokio::task::spawn_blocking(move || work(&connection.lock()));
        result.await.unwrap().unwrap()
    }

    /// Runs any number of statements, and returns how many rows they changed.
    pub async fn execute(&self, sql: impl Into<String>) -> u64 {
        let sql = sql.into();
        self.call(move |connection| {
            let before = connection.total_changes();
            connection.execute_batch(&sql)?;
            Ok(connection.total_changes() - before)
        })
        .await
    }

    /// Runs one statement, and returns how many rows it changed.
    pub async fn change(
        &self,
        sql: impl Into<String>,
        params: impl Params + Send + 'static,
    ) -> usize {
        let sql = sql.into();
        self.call(move |connection| connection.execute(&sql, params))
            .await
    }

    /// The first column of each row.
    pub async fn column<T: FromSql + Send + 'static>(&self, sql: impl Into<String>) -> Vec<T> {
        let sql = sql.into();
        self.call(move |connection| {
            connection
                .prepare(&sql)?
                .query_map((), |row| row.get(0))?
                .collect()
        })
        .await
    }

    /// The first column of the first row.
    pub async fn value<T: FromSql + Send + 'static>(&self, sql: impl Into<String>) -> T {
        self.column(sql).await.remove(0)
    }
}
