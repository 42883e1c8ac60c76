//! Damaged rows: every read detects them, and returns the other rows.

use std::sync::atomic::{AtomicBool, Ordering};

use minca_record::content_id::ContentId;
use minca_sync::run::Span;
use minca_sync::shallow::Depth;
use rows::{RowQuery, StoredVersion, VersionRow};
use sqlx::{AssertSqlSafe, Connection, PgConnection};
use store::postgres::{PostgresOptions, migrate};
use store::{Lease, Store};
use tempfile::TempDir;
use testkit::postgres_server::Server;

use crate::conformance::export::export;
use crate::conformance::model::{commit, insert_batch, stored, version};
use crate::conformance::{AN_HOUR, host_space};

enum Database {
    Sqlite(TempDir),
    Postgres(Server),
}

struct Fixture {
    store: Store,
    database: Database,
    /// The number of spaces created so far.
    spaces: u32,
}

/// Version 2 has a collection, an account and a note of its own.
fn versions() -> [VersionRow; 3] {
    let own = VersionRow {
        collection: "own".to_owned(),
        proof: Some(b"{\"note\":\"of the second version\"}".to_vec()),
        ..version(2)
    };
    [version(1), own, version(3)]
}

impl Fixture {
    async fn sqlite() -> Fixture {
        let folder = tempfile::tempdir().unwrap();
        Fixture {
            store: Store::open_sqlite(folder.path()).await.unwrap(),
            database: Database::Sqlite(folder),
            spaces: 0,
        }
    }

    async fn postgres() -> Fixture {
        let server = Server::start();
        let options = PostgresOptions::new(&server.url(), 6, AN_HOUR).unwrap();
        migrate(&options, Some(1)).await.unwrap();
        Fixture {
            store: Store::open_postgres(&options).await.unwrap(),
            database: Database::Postgres(server),
            spaces: 0,
        }
    }

    /// Creates a space with [`versions`], and applies `assignment` to the row of `table` that
    /// belongs to version 2. An assignment that is just a column's name changes that column's
    /// second byte.
    async fn damaged_space(&mut self, table: &str, assignment: &str) -> (ContentId, Lease) {
        self.spaces += 1;
        let (space, lease) = host_space(&self.store, self.spaces).await;
        commit(&self.store, &lease, space, insert_batch(versions().into())).await;

        let assignment = match (&self.database, assignment) {
            (_, assignment) if assignment.contains('=') => assignment.to_owned(),
            (Database::Sqlite(_), column) => format!(
                "{column} = unhex(hex(substr({column}, 1, 1))
                    || iif(substr({column}, 2, 1) = x'41', '42', '41') || hex(substr({column}, 3)))"
            ),
            (Database::Postgres(_), column) => {
                format!("{column} = set_byte({column}, 1, get_byte({column}, 1) # 16)")
            }
        };
        let column = match table {
            "notes" => "note",
            "collections" => "collection",
            "accounts" => "account",
            _ => "key",
        };
        let sql = AssertSqlSafe(format!(
            "UPDATE {table} SET {assignment} WHERE (space, {column}) = (SELECT space, {column}
                FROM versions WHERE timestamp = 1700000002 ORDER BY space DESC LIMIT 1)"
        ));

        let changed = match &self.database {
            Database::Sqlite(folder) => {
                let database = testkit::sqlite::Database::open_unchecked(folder);
                database
                    .execute(format!("PRAGMA ignore_check_constraints = 1; {}", sql.0))
                    .await
            }
            Database::Postgres(server) => {
                let mut connection = PgConnection::connect(&server.url()).await.unwrap();
                let result = sqlx::raw_sql(sql).execute(&mut connection).await;
                result.unwrap().rows_affected()
            }
        };
        assert_eq!(changed, 1, "{assignment}");
        (space, lease)
    }

    /// Asserts that an export and a flush find the damage, and return exactly the other versions.
    async fn assert_scans_skip_damage(&self, space: &ContentId, lease: &Lease, case: &str) {
        let intact = [stored(&version(1)), stored(&version(3))];
        let mut exported = export(&self.store, space).await;
        assert!(exported.remove(1).is_damaged(), "{case}");
        assert_eq!(exported, intact, "{case}");
        for is_first_flush in [true, false] {
            let is_reported = AtomicBool::new(false);
            let report = || is_reported.store(true, Ordering::Relaxed);
            let flushed = self.store.versions_to_flush(lease, space, 1 << 20, &report);
            assert_eq!(flushed.await.unwrap(), intact, "{case}");
            assert_eq!(is_reported.into_inner(), is_first_flush, "{case}");
        }
    }
}

async fn damaged_contents_cost_one_version(fixture: &mut Fixture) {
    let [first, damaged, last] = versions();
    let ids = [first.id, damaged.id, last.id];
    for (table, assignment) in [
        ("versions", "envelope"),
        ("versions", "body"),
        ("versions", "body = NULL"),
        ("versions", "key"),
        ("versions", "note = NULL"),
        ("versions", "collection = 99"),
        ("notes", "bytes"),
        ("collections", "name = 'owl'"),
    ] {
        let (space, lease) = fixture.damaged_space(table, assignment).await;
        let found = fixture.store.versions(&space, &ids, 1 << 20).await.unwrap();
        let placeholder = StoredVersion::damaged(damaged.id);
        assert_eq!(
            found,
            [stored(&first), placeholder, stored(&last)],
            "{assignment}"
        );
        let duplicates = RowQuery {
            versions: ids.into(),
            checked: ids.into(),
            ..RowQuery::default()
        };
        let rows = fixture.store.read(&space, &duplicates).await.unwrap();
        assert_eq!(rows.damaged, [damaged.id], "{assignment}");
        fixture
            .assert_scans_skip_damage(&space, &lease, assignment)
            .await;
    }
    let (space, lease) = fixture.damaged_space("versions", "id").await;
    fixture.assert_scans_skip_damage(&space, &lease, "id").await;
}

async fn damaged_inputs_of_a_judgement_are_reported(fixture: &mut Fixture) {
    let [first, damaged, _] = versions();
    let query = RowQuery {
        versions: vec![first.id, damaged.id],
        bodies: vec![first.id, damaged.id],
        ..RowQuery::default()
    };
    for (table, assignment) in [
        ("versions", "seq = 4"),
        ("versions", "retain = true"),
        ("versions", "deleted = true"),
        ("versions", "genesis = id"),
        ("versions", "account = 1"),
        ("accounts", "did = 'malformed'"),
        ("versions", "body"),
    ] {
        let (space, _) = fixture.damaged_space(table, assignment).await;
        let rows = fixture.store.read(&space, &query).await.unwrap();
        assert_eq!(rows.damaged, [damaged.id], "{assignment}");
        assert!(!rows.versions.contains_key(&damaged.id) || !rows.bodies.contains_key(&damaged.id));
        assert_eq!(rows.versions[&first.id], first.meta());
        assert_eq!(rows.bodies.get(&first.id), first.body.as_ref());
    }
    let (space, _) = fixture
        .damaged_space("records", "current = current + 1")
        .await;
    let query = RowQuery {
        records: vec![damaged.key],
        ..RowQuery::default()
    };
    let rows = fixture.store.read(&space, &query).await.unwrap();
    assert!(rows.records.is_empty() && !rows.damaged.is_empty());
}

async fn a_new_version_repairs_the_note_that_it_shares(fixture: &mut Fixture) {
    let (space, lease) = fixture.damaged_space("notes", "bytes").await;
    let [_, old, _] = versions();
    let new = VersionRow {
        proof: old.proof.clone(),
        ..version(4)
    };
    commit(
        &fixture.store,
        &lease,
        space,
        insert_batch(vec![new.clone()]),
    )
    .await;
    let found = fixture
        .store
        .versions(&space, &[old.id, new.id], 1 << 20)
        .await;
    assert_eq!(found.unwrap(), [stored(&old), stored(&new)]);
}

async fn check_all(mut fixture: Fixture) {
    a_new_version_repairs_the_note_that_it_shares(&mut fixture).await;
    damaged_contents_cost_one_version(&mut fixture).await;
    damaged_inputs_of_a_judgement_are_reported(&mut fixture).await;
}

#[tokio::test]
async fn sqlite_detects_damage() {
    check_all(Fixture::sqlite().await).await;
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn postgres_detects_damage() {
    check_all(Fixture::postgres().await).await;
}

#[tokio::test]
async fn a_row_that_cannot_be_decoded_fails_no_read() {
    let mut fixture = Fixture::sqlite().await;
    let not_utf8 = "name = CAST(x'6fff6e' AS TEXT)";
    let (space, lease) = fixture.damaged_space("collections", not_utf8).await;
    fixture
        .assert_scans_skip_damage(&space, &lease, not_utf8)
        .await;
    fixture.store.open_space(&space).await.unwrap().unwrap();

    let short_id = "id = substr(id, 2)";
    let (space, lease) = fixture.damaged_space("versions", short_id).await;
    fixture
        .assert_scans_skip_damage(&space, &lease, short_id)
        .await;
    let items = fixture
        .store
        .items(&space, "own", Depth::Full, &[Span::ALL])
        .await;
    assert_eq!(items.unwrap(), [[]]);
    assert!(fixture.store.lacks_rows(&space).await.unwrap());
}
