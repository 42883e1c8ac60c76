//! Opening and migrating a database: schema versions and required server settings.

use std::assert_matches;

use minca_sync::shallow::Depth;
use store::postgres::{MigrationOutcome, OpenError, PostgresOptions, migrate};
use store::{Store, StoreError};

use super::{Fixture, SqlSession, open_store, options, setup};
use crate::conformance::model::{Model, commit, insert_batch, version};
use crate::conformance::{AN_HOUR, host_space};
use testkit::postgres_server::Server;

/// The latest migration.
const SCHEMA: i64 = 6;

async fn open_error(server: &Server) -> OpenError {
    Store::open_postgres(&options(server)).await.err().unwrap()
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn a_reopened_store_has_the_same_data() {
    let Fixture { store, server } = setup().await;
    let (space_id, lease) = host_space(&store, 1).await;
    let batch = insert_batch((0..3_000).map(version).collect());
    let mut model = Model::default();
    model.apply(&batch);
    commit(&store, &lease, space_id, batch).await;
    let runs = store
        .runs(&space_id, &["notes".to_owned()], Depth::Full)
        .await
        .unwrap();
    store.close().await;
    let error = store.host_property("did").await.unwrap_err();
    assert_eq!(
        error.to_string(),
        "the database is unavailable: the store is closed"
    );

    let store = open_store(&options(&server)).await;
    assert_eq!(
        store
            .runs(&space_id, &["notes".to_owned()], Depth::Full)
            .await
            .unwrap(),
        runs
    );
    model.check(&store, space_id).await;
    // Leases outlive the store instance that acquired them.
    store.renew_lease(&lease, AN_HOUR).await.unwrap();
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn a_schema_older_or_newer_than_the_programs_is_refused_with_both_versions() {
    let server = Server::start();
    let empty = open_error(&server).await;
    assert_eq!(
        empty.to_string(),
        format!("the database schema is at version 0, but this release uses version {SCHEMA}")
    );
    migrate(&options(&server), None).await.unwrap();
    open_store(&options(&server)).await.close().await;

    let mut session = SqlSession::connect(&server).await;
    session
        .run(
            "INSERT INTO _sqlx_migrations (version, description, success, checksum, execution_time)
              VALUES (9999, 'newer', true, '', 0)",
        )
        .await;
    let newer = migrate(&options(&server), None).await.err().unwrap();
    for error in [open_error(&server).await, newer] {
        assert_matches!(
            error,
            OpenError::Store(StoreError::UnknownSchema {
                found: 9999,
                known: SCHEMA
            }),
            "{error}"
        );
    }
    session
        .run(
            "DELETE FROM _sqlx_migrations WHERE version = 9999;
              UPDATE _sqlx_migrations SET checksum = 'another' WHERE version = 1",
        )
        .await;
    let error = open_error(&server).await.to_string();
    assert!(
        error.contains("migration 1 was applied by an incompatible build"),
        "{error}"
    );
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn a_program_runs_and_restarts_after_an_expand_migration_but_not_after_a_contract() {
    let Fixture { store, server } = setup().await;
    let apply = |number: i64, oldest_program: i64| {
        server.run_sql(&format!(
            "DO $$ DECLARE name text; BEGIN
                FOR name IN SELECT relname FROM pg_class WHERE relnamespace = 'public'::regnamespace
                    AND relkind IN ('r', 'p') AND NOT relispartition LOOP
                    EXECUTE format('ALTER TABLE %I ADD COLUMN added_{number} text', name);
                END LOOP;
            END $$;
            INSERT INTO schema_compatibility VALUES ({number}, {oldest_program});
            INSERT INTO _sqlx_migrations (version, description, success, checksum, execution_time)
            VALUES ({number}, 'later', true, '', 0)"
        ));
    };
    let work = async |store: &store::Store, number| {
        let (space, lease) = host_space(store, 1).await;
        commit(store, &lease, space, insert_batch(vec![version(number)])).await;
        store.read_clock().await.unwrap();
        store.cluster_snapshot().await.unwrap();
    };
    work(&*store, 1).await;
    apply(SCHEMA + 1, SCHEMA);
    work(&*store, 2).await;
    let migrated = migrate(&options(&server), None).await.unwrap();
    assert_eq!((migrated.from, migrated.to), (SCHEMA + 1, SCHEMA + 1));
    work(&*open_store(&options(&server)).await, 3).await;

    // A later, compatible migration does not hide an incompatible one.
    apply(SCHEMA + 2, SCHEMA + 1);
    apply(SCHEMA + 3, SCHEMA);
    let error = open_error(&server).await.to_string();
    assert!(error.contains("run a newer release"), "{error}");
    assert!(migrate(&options(&server), None).await.is_err());
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn concurrent_and_repeated_migrations_are_idempotent() {
    let server = Server::start();
    let options = options(&server);
    let (one, other) = tokio::join!(migrate(&options, Some(8)), migrate(&options, Some(8)));
    for migrated in [one.unwrap(), other.unwrap()] {
        assert_eq!((migrated.to, migrated.shards), (SCHEMA, 8));
    }
    let again = migrate(&options, None).await.unwrap();
    let unchanged = MigrationOutcome {
        from: SCHEMA,
        to: SCHEMA,
        shards: 8,
    };
    assert_eq!(again, unchanged);
    let error = migrate(&options, Some(9)).await.err().unwrap();
    assert_eq!(
        error.to_string(),
        "the database has 8 shards, but 9 were requested; the shard count cannot be changed after the first migration"
    );
    assert_eq!(open_store(&options).await.shards(), 8);
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn migration_sets_backend_flush_after_unless_it_is_configured() {
    let server = Server::start();
    migrate(&options(&server), None).await.unwrap();
    let current_value = async || {
        let sql = "SELECT current_setting('backend_flush_after')";
        let mut session = SqlSession::connect(&server).await;
        let value: String = sqlx::query_scalar(sql)
            .fetch_one(&mut session.0)
            .await
            .unwrap();
        value
    };
    assert_eq!(current_value().await, "256kB");
    let mut session = SqlSession::connect(&server).await;
    // As if a process died before applying the setting, or the tables were moved to another
    // database.
    session.run("ALTER DATABASE postgres RESET ALL").await;
    migrate(&options(&server), None).await.unwrap();
    assert_eq!(current_value().await, "256kB");
    session
        .run("ALTER DATABASE postgres SET backend_flush_after = 0")
        .await;
    migrate(&options(&server), None).await.unwrap();
    assert_eq!(current_value().await, "0");
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn a_role_that_does_not_own_the_database_can_migrate_it() {
    let server = Server::start();
    let mut session = SqlSession::connect(&server).await;
    session
        .run("CREATE ROLE guest LOGIN; GRANT CREATE ON SCHEMA public TO guest")
        .await;
    let url = server.url().replacen("holdfast@", "guest@", 1);
    let guest = PostgresOptions::new(&url, 1, AN_HOUR).unwrap();
    assert_eq!(migrate(&guest, None).await.unwrap().to, SCHEMA);
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn a_database_that_is_not_in_utf8_is_refused_by_name() {
    let server = Server::start();
    for encoding in ["WIN1252", "LATIN1", "SQL_ASCII"] {
        server.run_sql(&format!(
            "CREATE DATABASE \"{encoding}\" ENCODING '{encoding}' LOCALE 'C' TEMPLATE template0"
        ));
        let url = server.url().replace("/postgres?", &format!("/{encoding}?"));
        let options = PostgresOptions::new(&url, 4, AN_HOUR).unwrap();
        let migrated = migrate(&options, None).await.unwrap_err();
        for error in [
            migrated,
            Store::open_postgres(&options).await.err().unwrap(),
        ] {
            let expected = format!("encoding is {encoding}, but must be UTF8");
            assert!(error.to_string().contains(&expected), "{error}");
        }
    }
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn logical_replication_through_the_partition_roots_applies_updates() {
    let primary = Server::with_settings(&["wal_level=logical"]);
    let replica = Server::start();
    for server in [&primary, &replica] {
        migrate(&options(server), Some(1)).await.unwrap();
    }
    primary.run_sql(
        "CREATE PUBLICATION everything FOR ALL TABLES WITH (publish_via_partition_root = true)",
    );
    replica.run_sql(&format!(
        "CREATE SUBSCRIPTION everything CONNECTION '{}' PUBLICATION everything WITH (copy_data = false)",
        primary.url()
    ));
    let store = open_store(&options(&primary)).await;
    let (space_id, lease) = host_space(&store, 1).await;
    commit(
        &store,
        &lease,
        space_id,
        insert_batch((0..3).map(version).collect()),
    )
    .await;
    primary.run_sql(
        "INSERT INTO notes (space, note, sha256, bytes) VALUES (0, 0, sha256(''), '');
        INSERT INTO records (space, key, current) VALUES (0, '', 0)",
    );
    primary.run_sql(
        "UPDATE versions SET seq = 7; UPDATE records SET first = 7; UPDATE notes SET bytes = '7'",
    );
    let is_applied = "SELECT EXISTS (SELECT FROM versions WHERE seq = 7)
        AND EXISTS (SELECT FROM records WHERE first = 7) AND EXISTS (SELECT FROM notes WHERE bytes = '7')";
    SqlSession::connect(&replica)
        .await
        .wait_until(is_applied)
        .await;
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn a_server_with_unsafe_durability_settings_is_refused() {
    let Fixture { store, server } = setup().await;
    drop(store);
    let mut session = SqlSession::connect(&server).await;
    for (sql, setting) in [
        (
            "ALTER ROLE holdfast SET synchronous_commit = off",
            "synchronous_commit",
        ),
        (
            "ALTER ROLE holdfast SET synchronous_commit = local",
            "synchronous_commit",
        ),
    ] {
        session.run(sql).await;
        let error = open_error(&server).await;
        assert_matches!(error, OpenError::Setting { setting: found, .. } if found == setting,
            "{error}");
        session.run("ALTER ROLE holdfast RESET ALL").await;
    }
    open_store(&options(&server)).await.close().await;

    let unsafe_server = Server::with_settings(&["fsync=off"]);
    assert_eq!(
        open_error(&unsafe_server).await.to_string(),
        "the Postgres setting fsync must be on, but is off; change it for the server, database or role"
    );
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn a_setting_that_changes_while_the_store_is_open_makes_it_unavailable() {
    let Fixture { store, server } = setup().await;
    let mut session = SqlSession::connect(&server).await;
    session
        .run(
            "ALTER ROLE holdfast SET synchronous_commit = off;
              SELECT pg_terminate_backend(pid) FROM pg_stat_activity
              WHERE application_name = 'holdfast'",
        )
        .await;
    // Each old connection fails once, and new ones are rejected.
    for _ in 0..=super::CONNECTIONS {
        let result = store.host_property("any").await;
        assert_matches!(result, Err(StoreError::Unavailable(_)));
    }
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn an_unreachable_server_is_a_transient_error_that_hides_the_url() {
    let url = "postgres://somebody:secret@localhost/there?host=/nonexistent";
    let options = PostgresOptions::new(url, 1, AN_HOUR).unwrap();
    let error = Store::open_postgres(&options).await.err().unwrap();
    assert!(error.is_transient(), "{error}");
    let output = format!("{error} {error:?}");
    for secret in ["somebody", "secret", "nonexistent"] {
        assert!(!output.contains(secret), "{output}");
    }
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn the_size_names_the_partition_that_has_grown() {
    let fixture = setup().await;
    let store = &fixture.store;
    let before = store.database_size().await.unwrap();
    let (space_id, lease) = host_space(store, 1).await;
    let batch = insert_batch((0..3_000).map(version).collect());
    commit(store, &lease, space_id, batch).await;

    let after = store.database_size().await.unwrap();
    let largest = after.largest_partition.unwrap();
    assert!(largest.name.starts_with("versions_"), "{largest:?}");
    assert!(largest.bytes > before.largest_partition.unwrap().bytes);
    assert!(after.bytes > before.bytes.max(largest.bytes));
}
