//! Which databases are opened and which are refused.

use minca_sync::shallow::Depth;
use store::postgres::{Migrated, OpenError, PostgresOptions, migrate};
use store::{PostgresReader, PostgresStore, StoreError};

use super::{Fresh, Meddler, fresh, opened, options};
use crate::conformance::model::{Model, commit, keeping, version};
use crate::conformance::{AN_HOUR, carry};
use testkit::postgres_server::Server;

/// The last migration.
const SCHEMA: i64 = 23;

async fn refused(server: &Server) -> OpenError {
    PostgresStore::open(&options(server)).await.err().unwrap()
}

#[tokio::test]
async fn a_store_opened_again_holds_the_same() {
    let Fresh { store, server } = fresh().await;
    let (held, lease) = carry(&*store, 1).await;
    let batch = keeping((0..3_000).map(version).collect());
    let mut model = Model::default();
    model.apply(&batch);
    commit(&*store, &lease, held, batch).await;
    let runs = store
        .runs(&held, &["notes".to_owned()], Depth::Full)
        .await
        .unwrap();
    store.close().await;
    let answer = store.host_fact("did").await.unwrap_err();
    assert_eq!(
        answer.to_string(),
        "the database is unavailable: the store is closed"
    );

    let store = opened(&options(&server)).await;
    assert_eq!(
        store
            .runs(&held, &["notes".to_owned()], Depth::Full)
            .await
            .unwrap(),
        runs
    );
    model.check(&*store, held).await;
    // What is open elsewhere is open here: leases outlive whoever opened the store.
    store.renew_lease(&lease, AN_HOUR).await.unwrap();
}

#[tokio::test]
async fn a_schema_older_or_newer_than_the_programs_is_refused_with_both_versions() {
    let server = Server::start();
    let empty = refused(&server).await;
    assert_eq!(
        empty.to_string(),
        format!("the database schema is at version 0, but this release uses version {SCHEMA}")
    );
    migrate(&options(&server), None).await.unwrap();
    opened(&options(&server)).await.close().await;

    let mut meddler = Meddler::at(&server).await;
    meddler
        .run(
            "INSERT INTO _sqlx_migrations (version, description, success, checksum, execution_time)
              VALUES (9999, 'newer', true, '', 0)",
        )
        .await;
    let newer = migrate(&options(&server), None).await.err().unwrap();
    for error in [refused(&server).await, newer] {
        assert!(
            matches!(
                error,
                OpenError::Store(StoreError::UnknownSchema {
                    found: 9999,
                    known: SCHEMA
                })
            ),
            "{error}"
        );
    }
    meddler
        .run(
            "DELETE FROM _sqlx_migrations WHERE version = 9999;
              UPDATE _sqlx_migrations SET checksum = 'another' WHERE version = 2",
        )
        .await;
    let error = refused(&server).await.to_string();
    assert!(
        error.contains("migration 2 was applied by an incompatible build"),
        "{error}"
    );
}

#[tokio::test]
async fn a_program_runs_and_restarts_after_an_expand_migration_but_not_after_a_contract() {
    let Fresh { store, server } = fresh().await;
    let apply = |number: i64, oldest_program: i64| {
        server.run_sql(&format!(
            "DO $$ DECLARE name text; BEGIN
                FOR name IN SELECT tablename FROM pg_tables WHERE schemaname = 'public' LOOP
                    EXECUTE format('ALTER TABLE %I ADD COLUMN added_{number} text', name);
                END LOOP;
            END $$;
            INSERT INTO schema_compatibility VALUES ({number}, {oldest_program});
            INSERT INTO _sqlx_migrations (version, description, success, checksum, execution_time)
            VALUES ({number}, 'later', true, '', 0)"
        ));
    };
    let work = async |store: &dyn store::Store, number| {
        let (space, lease) = carry(store, 1).await;
        commit(store, &lease, space, keeping(vec![version(number)])).await;
        store.read_clock().await.unwrap();
        store.cluster_snapshot().await.unwrap();
    };
    work(&*store, 1).await;
    apply(SCHEMA + 1, SCHEMA);
    work(&*store, 2).await;
    let migrated = migrate(&options(&server), None).await.unwrap();
    assert_eq!((migrated.from, migrated.to), (SCHEMA + 1, SCHEMA + 1));
    work(&*opened(&options(&server)).await, 3).await;

    // A later, compatible migration does not hide an incompatible one.
    apply(SCHEMA + 2, SCHEMA + 1);
    apply(SCHEMA + 3, SCHEMA);
    let error = refused(&server).await.to_string();
    assert!(error.contains("run a newer release"), "{error}");
    assert!(migrate(&options(&server), None).await.is_err());
}

#[tokio::test]
async fn migrating_at_once_and_again_is_migrating_once() {
    let server = Server::start();
    let options = options(&server);
    let (one, other) = tokio::join!(migrate(&options, Some(8)), migrate(&options, Some(8)));
    for migrated in [one.unwrap(), other.unwrap()] {
        assert_eq!((migrated.to, migrated.shards), (SCHEMA, 8));
    }
    let again = migrate(&options, None).await.unwrap();
    let as_it_is = Migrated {
        from: SCHEMA,
        to: SCHEMA,
        shards: 8,
    };
    assert_eq!(again, as_it_is);
    let another = migrate(&options, Some(9)).await.err().unwrap();
    assert_eq!(
        another.to_string(),
        "the database has 8 shards, but 9 were requested; the shard count cannot be changed after the first migration"
    );
    assert_eq!(opened(&options).await.shards(), 8);
}

#[tokio::test]
async fn a_database_writes_on_soon_unless_somebody_set_that() {
    let server = Server::start();
    migrate(&options(&server), None).await.unwrap();
    let set = async || {
        let sql = "SELECT current_setting('backend_flush_after')";
        let mut meddler = Meddler::at(&server).await;
        let set: String = sqlx::query_scalar(sql)
            .fetch_one(&mut meddler.0)
            .await
            .unwrap();
        set
    };
    assert_eq!(set().await, "256kB");
    let mut meddler = Meddler::at(&server).await;
    // As where a process died before it came to that, or another database took over the tables.
    meddler.run("ALTER DATABASE postgres RESET ALL").await;
    migrate(&options(&server), None).await.unwrap();
    assert_eq!(set().await, "256kB");
    meddler
        .run("ALTER DATABASE postgres SET backend_flush_after = 0")
        .await;
    migrate(&options(&server), None).await.unwrap();
    assert_eq!(set().await, "0");
}

#[tokio::test]
async fn a_login_that_does_not_own_the_database_migrates_it() {
    let server = Server::start();
    let mut meddler = Meddler::at(&server).await;
    meddler
        .run("CREATE ROLE guest LOGIN; GRANT CREATE ON SCHEMA public TO guest")
        .await;
    let url = server.url().replacen("holdfast@", "guest@", 1);
    let guest = PostgresOptions::new(&url, 1, AN_HOUR).unwrap();
    assert_eq!(migrate(&guest, None).await.unwrap().to, SCHEMA);
}

#[tokio::test]
async fn a_server_that_risks_what_it_acknowledged_is_refused() {
    let Fresh { store, server } = fresh().await;
    drop(store);
    let mut meddler = Meddler::at(&server).await;
    for (set, setting) in [
        (
            "ALTER ROLE holdfast SET synchronous_commit = off",
            "synchronous_commit",
        ),
        (
            "ALTER ROLE holdfast SET synchronous_commit = local",
            "synchronous_commit",
        ),
    ] {
        meddler.run(set).await;
        let error = refused(&server).await;
        assert!(
            matches!(error, OpenError::Setting { setting: found, .. } if found == setting),
            "{error}"
        );
        meddler.run("ALTER ROLE holdfast RESET ALL").await;
    }
    opened(&options(&server)).await.close().await;

    let careless = Server::with(&["fsync=off"]);
    assert_eq!(
        refused(&careless).await.to_string(),
        "the Postgres setting fsync must be on, but is off; change it for the server, database or role"
    );
}

#[tokio::test]
async fn a_setting_that_changes_while_the_store_is_open_makes_it_unavailable() {
    let Fresh { store, server } = fresh().await;
    let mut meddler = Meddler::at(&server).await;
    meddler
        .run(
            "ALTER ROLE holdfast SET synchronous_commit = off;
              SELECT pg_terminate_backend(pid) FROM pg_stat_activity
              WHERE application_name = 'holdfast'",
        )
        .await;
    // The connections there were fail once each; those made since are refused.
    for _ in 0..=super::CONNECTIONS {
        let answer = store.host_fact("any").await;
        assert!(
            matches!(answer, Err(StoreError::Unavailable(_))),
            "{answer:?}"
        );
    }
}

#[tokio::test]
async fn a_server_that_is_not_there_is_unavailable_and_its_address_is_not_said() {
    let url = "postgres://somebody:secret@localhost/there?host=/nonexistent";
    let options = PostgresOptions::new(url, 1, AN_HOUR).unwrap();
    let error = PostgresStore::open(&options).await.err().unwrap();
    assert!(error.is_transient(), "{error}");
    let said = format!("{error} {error:?}");
    for secret in ["somebody", "secret", "nonexistent"] {
        assert!(!said.contains(secret), "{said}");
    }
}

#[tokio::test]
async fn a_reader_gives_all_of_a_space_as_it_was_at_one_moment() {
    let Fresh { store, server } = fresh().await;
    crate::conformance::readers::all_of_a_space_is_read_as_it_was(&*store, async || {
        PostgresReader::open(&options(&server)).await.unwrap()
    })
    .await;
    store.close().await;
}

#[tokio::test]
async fn migrating_to_the_cluster_schema_requires_a_stop_and_keeps_the_write_counts() {
    let server = Server::start();
    let mut meddler = Meddler::at(&server).await;
    let migrations = sqlx::migrate!("../../migrations/postgres");
    migrations.run_to(20, &mut meddler.0).await.unwrap();
    server.run_sql("INSERT INTO leases (shard, term, runs_out, writes) VALUES (0, 1, now(), 7)");
    server.run_sql("UPDATE leases SET holder = 'a running worker', runs_out = 'infinity'");
    let refused = migrate(&options(&server), Some(1)).await.unwrap_err();
    assert!(refused.to_string().contains("stop all"), "{refused}");
    server.run_sql("UPDATE leases SET holder = NULL");
    assert_eq!(migrate(&options(&server), Some(1)).await.unwrap().from, 20);
    assert!(meddler.is_true("SELECT writes = 7 FROM shard_writes").await);
}
