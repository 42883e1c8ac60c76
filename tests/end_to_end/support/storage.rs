//! Direct access to a host's database and bucket folder, to prepare or damage them.

use std::path::{Path, PathBuf};
use std::time::Duration;

use store::postgres::{PostgresOptions, migrate};
pub use testkit::files_below;
use testkit::postgres_server::Server;
use testkit::sqlite::Database;

use super::kit::Kit;

/// Migrates a new database with the given number of shards.
pub async fn migrate_with_shards(server: &Server, shards: u32) {
    let lease = Duration::from_secs(15);
    let options = PostgresOptions::new(&server.url(), 2, lease).unwrap();
    migrate(&options, Some(shards)).await.unwrap();
}

/// Deletes the SQLite files and nothing else.
pub fn delete_database(kit: &Kit) {
    let mut is_deleted = false;
    for entry in std::fs::read_dir(kit.config().data).unwrap() {
        let path = entry.unwrap().path();
        let name = path.file_name().unwrap().to_str().unwrap();
        if name.contains(".db") || name.contains(".sqlite") {
            std::fs::remove_file(&path).unwrap();
            is_deleted = true;
        }
    }
    assert!(is_deleted, "no database file was found");
}

/// Runs SQL directly on the SQLite file, with foreign keys disabled.
pub async fn tamper(folder: &Path, sql: &str) {
    let changed = Database::open_unchecked(folder).execute(sql).await;
    assert!(changed > 0, "nothing was changed by {sql}");
}

/// Stops the host, runs a statement on its database, and restarts it.
pub async fn restart_after_sql(kit: &mut Kit, statement: &'static str) {
    kit.stop().await;
    assert!(Database::open(&kit.config().data).execute(statement).await > 0);
    kit.restart().await;
}

/// Flips one bit in the middle of a file.
pub fn flip_bit(file: &Path) {
    let mut bytes = std::fs::read(file).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    std::fs::write(file, bytes).unwrap();
}

/// All segment files below `folder`, sorted.
pub fn segment_files(folder: &Path) -> Vec<PathBuf> {
    let mut files = files_below(folder);
    files.retain(|path| path.extension().is_some_and(|extension| extension == "seg"));
    files
}

/// Runs a statement on the database of a host that may be running.
pub async fn execute(kit: &Kit, statement: String) {
    Database::open(&kit.config().data).execute(statement).await;
}

/// Takes a hot backup.
pub async fn back_up(kit: &Kit) {
    kit.host().control().flush().await.unwrap();
    let file = kit.config().data.join("backup");
    execute(kit, format!("VACUUM INTO '{}'", file.display())).await;
}

/// Stops the host and replaces its database with the backup from [`back_up`].
pub async fn roll_back(kit: &mut Kit) {
    kit.stop().await;
    delete_database(kit);
    let data = kit.config().data;
    std::fs::copy(data.join("backup"), data.join("holdfast.sqlite")).unwrap();
}
