//! Runs the conformance suite against SQLite, and tests SQLite-specific behaviour.

mod moved;
mod processes;

use std::assert_matches;

use crate::conformance;
use minca_sync::shallow::Depth;
use std::path::Path;
use std::sync::Arc;

use store::{OpenError, Store};
use tempfile::TempDir;
use testkit::sqlite::Database;

/// A store in a temporary folder, which is removed on drop.
struct Fixture {
    store: Arc<Store>,
    folder: TempDir,
}

async fn setup() -> Fixture {
    let folder = tempfile::tempdir().unwrap();
    let store = open(folder.path()).await;
    Fixture { store, folder }
}

async fn open(folder: &Path) -> Arc<Store> {
    Arc::new(Store::open_sqlite(folder).await.unwrap())
}

crate::conformance_tests!(setup, #[cfg(test)], #[ignore = "slow: ./test core"]);

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_reopened_store_has_the_same_data() {
    use crate::conformance::model::{Model, commit, insert_batch, version};

    let Fixture { store, folder } = setup().await;
    let (space_id, lease) = conformance::host_space(&store, 1).await;
    let batch = insert_batch((0..3_000).map(version).collect());
    let mut model = Model::default();
    model.apply(&batch);
    commit(&store, &lease, space_id, batch).await;
    let hosted = store.hosted_spaces(None, 10).await.unwrap();
    let runs = store
        .runs(&space_id, &["notes".to_owned()], Depth::Full)
        .await
        .unwrap();
    store.close().await;
    drop(store);

    let store = open(folder.path()).await;
    assert_eq!(store.hosted_spaces(None, 10).await.unwrap(), hosted);
    assert_eq!(
        store
            .runs(&space_id, &["notes".to_owned()], Depth::Full)
            .await
            .unwrap(),
        runs
    );
    model.check(&store, space_id).await;
}

#[tokio::test]
async fn opening_a_folder_revokes_the_previous_lease_immediately() {
    use store::{AcquireOutcome, Holder, StoreError};

    let Fixture { store, folder } = setup().await;
    let (_, before) = conformance::host_space(&store, 1).await;
    store.close().await;
    drop(store);

    let store = open(folder.path()).await;
    let hour = std::time::Duration::from_secs(3_600);
    let renewed = store.renew_lease(&before, hour).await;
    assert_matches!(renewed, Err(StoreError::Fenced));
    let outcome = store
        .acquire_lease(before.shard, Holder([99; 16]), hour)
        .await
        .unwrap();
    let AcquireOutcome::Acquired(lease) = outcome else {
        panic!("expected to acquire the lease immediately, got {outcome:?}");
    };
    assert!(lease.term > before.term);
}

#[tokio::test]
async fn a_closed_store_returns_an_error() {
    let Fixture { store, folder } = setup().await;
    store.close().await;
    let error = store.host_property("did").await.unwrap_err();
    assert_eq!(
        error.to_string(),
        "the database is unavailable: the store is closed"
    );
    drop(folder);
}

#[tokio::test]
async fn a_folder_cannot_be_opened_twice() {
    let Fixture { store, folder } = setup().await;
    let second = Store::open_sqlite(folder.path()).await.err().unwrap();
    assert_matches!(second, OpenError::InUse);
    assert_eq!(
        second.to_string(),
        "the data folder is already in use; stop the other process or choose another folder"
    );
    store.close().await;
    drop(store);
    open(folder.path()).await.close().await;
}

#[tokio::test]
async fn a_folder_creation_error_omits_the_path() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("a file");
    std::fs::write(&file, b"").unwrap();
    let error = Store::open_sqlite(&file).await.err().unwrap();
    assert_matches!(error, OpenError::Folder(_));
    assert!(!error.to_string().contains("a file"), "{error}");
}

#[tokio::test]
async fn a_reader_sees_the_latest_commit_and_does_not_block_a_running_host() {
    use crate::conformance::model::{commit, insert_batch, stored, version};

    let Fixture { store, folder } = setup().await;
    let (space_id, lease) = conformance::host_space(&store, 1).await;
    let first = version(1);
    let second = version(2);
    let ids = [first.id, second.id];
    commit(&store, &lease, space_id, insert_batch(vec![first.clone()])).await;

    let reader = Store::observe_sqlite(folder.path()).await.unwrap();
    let opened = reader.open_space(&space_id).await.unwrap();
    assert_eq!(opened, store.open_space(&space_id).await.unwrap());
    assert!(opened.is_some());
    commit(&store, &lease, space_id, insert_batch(vec![second.clone()])).await;
    let after = reader.versions(&space_id, &ids, usize::MAX).await.unwrap();
    assert_eq!(after, [stored(&first), stored(&second)]);
    let unknown = minca_record::content_id::ContentId::of(b"another space");
    assert_eq!(reader.open_space(&unknown).await.unwrap(), None);
    reader.close().await;
    let an_hour = conformance::AN_HOUR;
    store.renew_lease(&lease, an_hour).await.unwrap();
    store.close().await;
}

#[tokio::test]
async fn a_reader_neither_modifies_a_stopped_hosts_folder_nor_blocks_a_start() {
    use crate::conformance::model::{commit, insert_batch, stored, version};

    let Fixture { store, folder } = setup().await;
    let (space_id, lease) = conformance::host_space(&store, 1).await;
    let first = version(1);
    commit(&store, &lease, space_id, insert_batch(vec![first.clone()])).await;
    store.close().await;
    drop(store);
    let database = folder.path().join("holdfast.sqlite");
    let before = std::fs::read(&database).unwrap();

    let reader = Store::observe_sqlite(folder.path()).await.unwrap();
    let read = reader
        .versions(&space_id, &[first.id], usize::MAX)
        .await
        .unwrap();
    assert_eq!(read, [stored(&first)]);
    let host = open(folder.path()).await;
    let lease = conformance::lease_for(&host, space_id).await;
    commit(&host, &lease, space_id, insert_batch(vec![version(2)])).await;
    let read = reader
        .versions(&space_id, &[version(2).id], usize::MAX)
        .await
        .unwrap();
    assert_eq!(read, [stored(&version(2))]);
    reader.close().await;
    host.close().await;
    drop(host);
    assert_ne!(std::fs::read(&database).unwrap(), before, "the host wrote");

    let before = std::fs::read(&database).unwrap();
    let reader = Store::observe_sqlite(folder.path()).await.unwrap();
    assert!(reader.open_space(&space_id).await.unwrap().is_some());
    reader.close().await;
    assert_eq!(std::fs::read(&database).unwrap(), before);
}

#[tokio::test]
async fn a_reader_creates_no_folder_and_no_database() {
    let folder = tempfile::tempdir().unwrap();
    let error = Store::observe_sqlite(folder.path()).await.err();
    assert_matches!(error, Some(OpenError::Folder(std::io::ErrorKind::NotFound)));
    assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 0);
}

#[tokio::test]
async fn a_reader_sees_commits_left_in_the_wal_by_a_killed_host() {
    use crate::conformance::model::{commit, insert_batch, stored, version};

    let Fixture { store, folder } = setup().await;
    let (space_id, lease) = conformance::host_space(&store, 1).await;
    let first = version(1);
    commit(&store, &lease, space_id, insert_batch(vec![first.clone()])).await;
    let crashed = tempfile::tempdir().unwrap();
    for name in ["holdfast.sqlite", "holdfast.sqlite-wal"] {
        std::fs::copy(folder.path().join(name), crashed.path().join(name)).unwrap();
    }
    let log = crashed.path().join("holdfast.sqlite-wal");
    assert!(log.metadata().unwrap().len() > 0);
    store.close().await;

    let reader = Store::observe_sqlite(crashed.path()).await.unwrap();
    let read = reader
        .versions(&space_id, &[first.id], usize::MAX)
        .await
        .unwrap();
    assert_eq!(read, [stored(&first)]);
    reader.close().await;
}

#[tokio::test]
async fn a_paused_export_lets_the_wal_be_emptied() {
    use crate::conformance::model::{commit, insert_batch, version};
    use futures::TryStreamExt;

    let Fixture { store, folder } = setup().await;
    let (space_id, lease) = conformance::host_space(&store, 1).await;
    let batch = insert_batch((0..1_100).map(version).collect());
    commit(&store, &lease, space_id, batch).await;
    let reader = Store::observe_sqlite(folder.path()).await.unwrap();
    let export = store::SpaceExport::start(&reader, &space_id).await.unwrap();
    let mut versions = export.versions();
    versions.try_next().await.unwrap();

    commit(&store, &lease, space_id, insert_batch(vec![version(2_000)])).await;
    store.reclaim_disk().await.unwrap();
    let wal = folder.path().join("holdfast.sqlite-wal");
    assert_eq!(wal.metadata().unwrap().len(), 0);
    assert_eq!(versions.try_collect::<Vec<_>>().await.unwrap().len(), 1_099);
}

#[tokio::test]
async fn a_reader_of_an_unmigrated_database_asks_for_a_restart() {
    let Fixture { store, folder } = setup().await;
    store.close().await;
    let rewind = "DELETE FROM _sqlx_migrations WHERE version > 4";
    Database::open(&folder).execute(rewind).await;

    let error = Store::observe_sqlite(folder.path()).await.err().unwrap();
    assert_matches!(error, OpenError::Unmigrated { found: 4, .. });
    assert!(error.to_string().contains("restart the host"), "{error}");
    let is_intact = store::is_sqlite_intact(folder.path(), store::IntegrityCheck::Pages);
    assert!(is_intact.await.unwrap());
}

#[tokio::test]
async fn migration_5_forgets_the_segments_that_were_recorded_as_empty() {
    let Fixture { store, folder } = setup().await;
    let (space, _) = conformance::host_space(&store, 1).await;
    store.close().await;
    drop(store);
    let database = Database::open(&folder);
    let rewind = database.execute(
        "INSERT INTO segments (space, writer, counter, name, bytes, versions)
        SELECT space, zeroblob(16), column1, '', 1, zeroblob(column2) FROM spaces, (VALUES (1, 0), (2, 32));
        ALTER TABLE watermark RENAME COLUMN recoveries TO epoch;
        DELETE FROM _sqlx_migrations WHERE version = 5",
    );
    rewind.await;
    drop(database);

    let store = open(folder.path()).await;
    let kept = store.segment_keys(&space).await.unwrap();
    let counters: Vec<_> = kept.iter().map(|segment| segment.counter).collect();
    assert_eq!(counters, [2]);
}

#[tokio::test]
async fn deletion_covers_batches_within_one_writer_and_across_writers() {
    let Fixture { store, folder } = setup().await;
    let (deleted, lease) = conformance::host_space(&store, 1).await;
    conformance::host_space(&store, 2).await;
    let database = Database::open(&folder);
    let insert = database.execute(
        "WITH RECURSIVE numbers (n) AS (SELECT 0 UNION ALL SELECT n + 1 FROM numbers WHERE n < 23999)
        INSERT INTO segments (space, writer, counter, name, bytes, versions)
        SELECT space, unhex(printf('%032x', n / 12000)), n % 12000, '', 1, x'' FROM spaces, numbers",
    );
    insert.await;

    store.unhost_space(&lease, &deleted).await.unwrap();
    store.begin_deleting(&lease, &deleted).await.unwrap();
    store.delete_rows(&lease, &deleted).await.unwrap();

    let counts: Vec<i64> = database
        .column("SELECT count(*) FROM segments GROUP BY space")
        .await;
    assert_eq!(counts, [24_000]);
}

#[tokio::test]
async fn deletion_and_stripping_leave_no_dangling_foreign_keys() {
    use crate::conformance::{deletion, strip};
    // Deletion runs without foreign key checks.
    for is_stripped in [true, false] {
        let Fixture { store, folder } = setup().await;
        if is_stripped {
            strip::stripping_stops_when_the_space_is_referenced_again(&store).await
        } else {
            deletion::an_unhosted_space_is_deleted_and_others_are_not(&store).await
        }
        store.close().await;
        let database = Database::open(&folder);
        assert_eq!(
            database.column::<String>("PRAGMA foreign_key_check").await,
            [""; 0]
        );
    }
}
