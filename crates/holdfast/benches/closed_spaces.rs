//! What 100,000 spaces cost a host that are carried and closed: resident memory, and the time
//! from its start until it serves, on both stores.
//!
//! `cargo bench -p holdfast --bench closed_spaces [SPACES]`.

#![allow(clippy::print_stdout, clippy::unwrap_used, clippy::expect_used)]

mod support;

use std::path::Path;
use std::time::{Duration, Instant};

use member::clock::UnixTime;
use member::randomness::SystemRandomness;
use member::space::Space;
use minca_record::constitution::Visibility;
use sqlx::sqlite::SqliteConnectOptions;
use sqlx::{Connection, PgConnection, SqliteConnection};
use store::postgres::{PostgresOptions, migrate};
use support::{Served, resident_kib, serve};
use testkit::postgres_server::Server;

const SPACES: u32 = 100_000;
const MEMORY_BAR_KIB: f64 = 1.0;
const START_BAR: Duration = Duration::from_secs(2);

/// Rows as carrying a space writes them; nothing is read of a space until somebody comes.
const IN_SQLITE: &str = "INSERT INTO spaces (id, shard, carried, constitution, read_key, revision)
    VALUES (?1, 0, 1, ?2, NULL, 1)";
const IN_POSTGRES: &str = "WITH given AS MATERIALIZED (
        SELECT * FROM unnest($1::bytea[], $2::bytea[]) WITH ORDINALITY AS given (id, bytes, place)
    ), added AS (
        INSERT INTO spaces (id, shard, carried, revision)
        SELECT id, place % 64, true, 1 FROM given RETURNING space, id
    )
    INSERT INTO constitutions (space, bytes) SELECT space, bytes FROM added JOIN given USING (id)";

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let given = std::env::args().skip(1).find(|text| text != "--bench");
    let spaces: u32 = given.map_or(SPACES, |text| text.parse().unwrap());

    let founded: Vec<(Vec<u8>, Vec<u8>)> = (0..spaces).map(|_| found()).collect();

    let folder = tempfile::tempdir().unwrap();
    // The first start makes the host's key.
    start(folder.path(), &[]).await;
    let empty = start(folder.path(), &[]).await.kib;
    let file = folder.path().join("holdfast.sqlite");
    let options = SqliteConnectOptions::new().filename(file);
    let mut connection = SqliteConnection::connect_with(&options).await.unwrap();
    let mut transaction = connection.begin().await.unwrap();
    for (id, constitution) in &founded {
        let row = sqlx::query(IN_SQLITE).bind(id).bind(constitution);
        row.execute(&mut *transaction).await.unwrap();
    }
    transaction.commit().await.unwrap();
    connection.close().await.unwrap();
    compare("SQLite", spaces, empty, start(folder.path(), &[]).await);

    let folder = tempfile::tempdir().unwrap();
    let server = Server::start();
    let options = PostgresOptions::new(&server.url(), 2, Duration::from_secs(15)).unwrap();
    migrate(&options, None).await.unwrap();
    let url = server.url();
    let flags = ["--store-url", url.as_str()];
    start(folder.path(), &flags).await;
    let empty = start(folder.path(), &flags).await.kib;
    let mut connection = PgConnection::connect(&url).await.unwrap();
    let (ids, constitutions): (Vec<_>, Vec<_>) = founded.into_iter().unzip();
    sqlx::query(IN_POSTGRES)
        .bind(ids)
        .bind(constitutions)
        .execute(&mut connection)
        .await
        .unwrap();
    connection.close().await.unwrap();
    compare(
        "Postgres",
        spaces,
        empty,
        start(folder.path(), &flags).await,
    );
}

/// A space's id and its constitution.
fn found() -> (Vec<u8>, Vec<u8>) {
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

struct Started {
    took: Duration,
    kib: f64,
    host: Served,
}

/// Starts a host and lets it settle.
async fn start(folder: &Path, flags: &[&str]) -> Started {
    let begun = Instant::now();
    let host = serve(
        folder,
        &[flags, &["--metrics-listen", "127.0.0.1:0"]].concat(),
    );
    let took = begun.elapsed();
    tokio::time::sleep(Duration::from_secs(3)).await;
    let kib = resident_kib(&host.process);
    Started { took, kib, host }
}

/// The host with the spaces is killed: to stop in order it would first write every space's
/// record to the bucket, as it does in the background meanwhile.
fn compare(store: &str, spaces: u32, empty: f64, mut full: Started) {
    full.host.kill();
    let each = (full.kib - empty) / f64::from(spaces);
    let verdict = |is_met| if is_met { "met" } else { "MISSED" };
    println!(
        "{store}, {spaces} spaces: {each:.3} KiB each, bar {MEMORY_BAR_KIB}: {}; serves after {:.2?}, bar {START_BAR:?}: {}",
        verdict(each <= MEMORY_BAR_KIB),
        full.took,
        verdict(full.took <= START_BAR),
    );
}
