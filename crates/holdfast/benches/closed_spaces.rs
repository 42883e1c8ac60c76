//! Measures resident memory and start-up time with 100,000 hosted but closed spaces, on both
//! stores.
//!
//! `cargo bench -p holdfast --bench closed_spaces [SPACES]`.

#![allow(clippy::print_stdout, clippy::unwrap_used, clippy::expect_used)]

mod support;

use std::path::Path;
use std::time::{Duration, Instant};

use clock::UnixTime;
use member::identity::randomness::SystemRandomness;
use member::space::Space;
use minca_record::constitution::Visibility;
use sqlx::sqlite::SqliteConnectOptions;
use sqlx::{Connection, PgConnection, SqliteConnection};
use store::postgres::{PostgresOptions, migrate};
use testkit::postgres_server::Server;

use support::{HostProcess, against_target, argument, report_duration, resident_kib, serve};

const SPACES: u32 = 100_000;
const MEMORY_TARGET_KIB: f64 = 1.0;
const START_TARGET: Duration = Duration::from_secs(2);

/// Inserts the rows of a hosted space. The host reads none of them until a peer connects.
const SQLITE_INSERT: &str =
    "INSERT INTO spaces (id, shard, is_hosted, constitution, read_key, revision)
    VALUES (?1, 0, 1, ?2, NULL, 1)";
const POSTGRES_INSERT: &str = "WITH given AS MATERIALIZED (
        SELECT * FROM unnest($1::bytea[], $2::bytea[]) WITH ORDINALITY AS given (id, bytes, place)
    ), added AS (
        INSERT INTO spaces (id, shard, is_hosted, revision)
        SELECT id, place % 64, true, 1 FROM given RETURNING space, id
    )
    INSERT INTO constitutions (space, constitution) SELECT space, bytes FROM added JOIN given USING (id)";

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let spaces: u32 = argument().unwrap_or(SPACES);

    let rows: Vec<(Vec<u8>, Vec<u8>)> = (0..spaces).map(|_| new_space_row()).collect();

    let folder = tempfile::tempdir().unwrap();
    // The first start creates the host key.
    start(folder.path(), &[]).await;
    let baseline_kib = start(folder.path(), &[]).await.kib;
    let file = folder.path().join("holdfast.sqlite");
    let options = SqliteConnectOptions::new().filename(file);
    let mut connection = SqliteConnection::connect_with(&options).await.unwrap();
    let mut transaction = connection.begin().await.unwrap();
    for (id, constitution) in &rows {
        let row = sqlx::query(SQLITE_INSERT).bind(id).bind(constitution);
        row.execute(&mut *transaction).await.unwrap();
    }
    transaction.commit().await.unwrap();
    connection.close().await.unwrap();
    print_results(
        "SQLite",
        spaces,
        baseline_kib,
        start(folder.path(), &[]).await,
    );

    let folder = tempfile::tempdir().unwrap();
    let server = Server::start();
    let options = PostgresOptions::new(&server.url(), 2, Duration::from_secs(15)).unwrap();
    migrate(&options, None).await.unwrap();
    let url = server.url();
    let flags = ["--store-url", url.as_str()];
    start(folder.path(), &flags).await;
    let baseline_kib = start(folder.path(), &flags).await.kib;
    let mut connection = PgConnection::connect(&url).await.unwrap();
    let (ids, constitutions): (Vec<_>, Vec<_>) = rows.into_iter().unzip();
    sqlx::query(POSTGRES_INSERT)
        .bind(ids)
        .bind(constitutions)
        .execute(&mut connection)
        .await
        .unwrap();
    connection.close().await.unwrap();
    print_results(
        "Postgres",
        spaces,
        baseline_kib,
        start(folder.path(), &flags).await,
    );
}

/// Creates a space and returns its id and constitution.
fn new_space_row() -> (Vec<u8>, Vec<u8>) {
    let founder = "did:key:zDnaed8DYZ8Hx21hjLc7fE9TXMkDUV65S3ys8HtLrnPC1piwd";
    let now = UnixTime::now();
    let space = Space::found(
        "Club",
        Visibility::Public,
        founder,
        now,
        &mut SystemRandomness,
    );
    let space = space.unwrap();
    (
        space.id().digest().to_vec(),
        space.constitution().canonical(),
    )
}

struct StartedHost {
    elapsed: Duration,
    kib: f64,
    host: HostProcess,
}

/// Starts a host and lets it settle.
async fn start(folder: &Path, flags: &[&str]) -> StartedHost {
    let started_at = Instant::now();
    let host = serve(
        folder,
        &[flags, &["--metrics-listen", "127.0.0.1:0"]].concat(),
    );
    let elapsed = started_at.elapsed();
    tokio::time::sleep(Duration::from_secs(3)).await;
    let kib = resident_kib(&host.process);
    StartedHost { elapsed, kib, host }
}

/// Kills the host and prints the results. A graceful stop would first wait for the metadata backup
/// of every space.
fn print_results(store: &str, spaces: u32, baseline_kib: f64, mut full: StartedHost) {
    full.host.kill();
    let kib_per_space = (full.kib - baseline_kib) / f64::from(spaces);
    println!(
        "{store}, {spaces} spaces: {kib_per_space:.3} KiB each, {}",
        against_target(kib_per_space / MEMORY_TARGET_KIB, MEMORY_TARGET_KIB)
    );
    report_duration("  start-up", full.elapsed, START_TARGET);
}
