//! Disk usage, including indexes, per byte of canonical JSON: for batches in one space, and for
//! single pushes across many spaces with the database's automatic maintenance running.
//!
//! `cargo bench -p worker --bench disk [PUSHES]`. Write-ahead logs are excluded, because their size
//! is bounded independently of the data.

#![allow(
    clippy::print_stdout,
    clippy::expect_used,
    clippy::unwrap_used,
    unreachable_pub,
    dead_code
)]

mod host;

use std::path::Path;
use std::time::Instant;
use testkit::signer;

use engine::rows::{Batch, RecordRow, VersionRow};
use host::HOUR;
use minca_record::constitution::Constitution;
use minca_record::content_id::ContentId;
use minca_record::record_key::derive_owner_part;
use minca_record::version::{Version, VersionParts};
use sqlx::{Connection, PgConnection};
use store::postgres::{PostgresOptions, migrate};
use store::{Lease, NewSpace, SegmentRow, SpaceBatch, SqlStore, Store};
use testkit::postgres_server::Server;
use testkit::signer::{Draft, VersionSigner, key, space};

const WRITER: [u8; 16] = [7; 16];
/// Versions ingested in batches.
const BATCHED: usize = 100_000;
const PER_BATCH: usize = 200;
/// Each commit contains one push to each of these spaces.
const SPACES: usize = 64;
const PUSHES: usize = 1_000_000;
/// About one full segment.
const PER_SEGMENT: usize = 800;
const BODY_BYTES: usize = 300;
/// The maximum disk bytes per input byte for batches.
const TARGET_RATIO: f64 = 1.8;
/// The maximum disk usage of single pushes relative to batches.
const PUSHES_TARGET_RATIO: f64 = 1.3;

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let count = std::env::args().skip(1).find(|text| text != "--bench");
    let pushes: usize = count.map_or(PUSHES, |text| text.parse().unwrap());
    let template = Template::new();
    println!(
        "versions of {} bytes including their notes; {BATCHED} in batches of {PER_BATCH}, {pushes} single pushes",
        template.bytes
    );

    let mut ratios = Vec::new();
    for (name, single) in [("batches", false), ("single pushes", true)] {
        let folder = tempfile::tempdir().unwrap();
        let store = SqlStore::open_sqlite(folder.path()).await.unwrap();
        let empty = folder_bytes(folder.path());
        let count = ingest(&store, &template, single.then_some(pushes)).await;
        store.close().await;
        let used = folder_bytes(folder.path()) - empty;
        ratios.push(report("SQLite", name, used, count * template.bytes));
    }
    compare(&ratios);

    let mut ratios = Vec::new();
    for (name, single) in [("batches", false), ("single pushes", true)] {
        let server = Server::with_default_wal();
        let options = PostgresOptions::new(&server.url(), 4, HOUR).unwrap();
        migrate(&options, Some(1)).await.unwrap();
        let store = SqlStore::open_postgres(&options).await.unwrap();
        let empty = database_bytes(&server).await;
        let count = ingest(&store, &template, single.then_some(pushes)).await;
        store.close().await;
        let used = database_bytes(&server).await - empty;
        ratios.push(report("Postgres", name, used, count * template.bytes));
    }
    compare(&ratios);
}

fn report(store: &str, mode: &str, used: usize, input: usize) -> f64 {
    let ratio = used as f64 / input as f64;
    println!(
        "{store}, {mode}: {} MB for {} MB, {ratio:.2} disk bytes per input byte",
        used / 1_000_000,
        input / 1_000_000
    );
    ratio
}

fn compare(ratios: &[f64]) {
    for (label, ratio, target) in [
        (
            "disk bytes per input byte in batches",
            ratios[0],
            TARGET_RATIO,
        ),
        (
            "single pushes relative to batches",
            ratios[1] / ratios[0],
            PUSHES_TARGET_RATIO,
        ),
    ] {
        let verdict = if ratio <= target { "met" } else { "MISSED" };
        println!("  {label}: {ratio:.2}, target {target}: {verdict}");
    }
}

/// The template for all versions. They can share content, because neither database compresses rows
/// of this size.
struct Template {
    space: Constitution,
    row: VersionRow,
    owner: String,
    bytes: usize,
}

impl Template {
    fn new() -> Template {
        let space = space(&[&key(1)], &[]);
        let account = key(100);
        let mut device = VersionSigner::new(key(90), &space);
        let owner = derive_owner_part(&account.did().to_string());
        let note = signer::note(&account, &device.did, "/");
        let body = "x".repeat(BODY_BYTES);
        let version = device.write_with(&Draft::first("", &body), |version| {
            version.insert("key", format!("{owner}.{:09}", 0));
            version.insert("proof", note);
        });
        let version = Version::from_json(version.into()).unwrap();
        let parts = VersionParts::split(&version);
        let row = VersionRow {
            id: version.id(),
            collection: version.collection().to_owned(),
            timestamp: version.item().0,
            key: version.key().to_owned(),
            seq: 0,
            genesis: None,
            root: account.did(),
            retain: false,
            deleted: false,
            envelope: parts.envelope.clone(),
            proof: parts.proof.clone(),
            body: parts.body.clone(),
        };
        Template {
            space,
            row,
            owner,
            bytes: parts.join().len(),
        }
    }

    /// A batch of `count` versions numbered from `from`, each the first of its record.
    fn batch(&self, from: usize, count: usize) -> Batch {
        let inserts: Vec<VersionRow> = (from..from + count)
            .map(|number| VersionRow {
                id: ContentId::of(&number.to_be_bytes()),
                key: format!("{}:{number:09}", self.owner),
                timestamp: self.row.timestamp + number as u64,
                ..self.row.clone()
            })
            .collect();
        Batch {
            records: inserts
                .iter()
                .map(|row| RecordRow {
                    key: row.key.clone(),
                    current: row.id,
                    first: None,
                })
                .collect(),
            inserts,
            ..Batch::default()
        }
    }
}

/// Commits versions and records their segments, singly if `pushes` is set and otherwise in batches.
/// Returns the number of versions.
async fn ingest(store: &dyn Store, template: &Template, pushes: Option<usize>) -> usize {
    let lease = host::acquire_lease(store).await;
    let (spaces, batch_size) = match pushes {
        Some(_) => (SPACES, 1),
        None => (1, PER_BATCH),
    };
    let ids: Vec<ContentId> = (0..spaces)
        .map(|number| ContentId::of(format!("space {number}").as_bytes()))
        .collect();
    for id in &ids {
        let new = NewSpace {
            space: *id,
            constitution: template.space.canonical(),
            read_key: None,
        };
        store.host_space(&lease, &new).await.unwrap();
        store.store_writer(&lease, id, WRITER).await.unwrap();
    }
    let start = Instant::now();
    let rounds = pushes.map_or(BATCHED / PER_BATCH, |pushes| pushes / SPACES);
    let mut counter = 0;
    for round in 0..rounds {
        let batches: Vec<SpaceBatch> = ids
            .iter()
            .map(|space| SpaceBatch {
                space: *space,
                batch: template.batch(round * batch_size, batch_size).into(),
            })
            .collect();
        let results = store.commit(&lease, &batches).await.unwrap();
        assert!(results.iter().all(Result::is_ok));
        let done = (round + 1) * batch_size;
        if done.is_multiple_of(PER_SEGMENT) || round + 1 == rounds {
            counter += 1;
            let first = (done - 1) / PER_SEGMENT * PER_SEGMENT;
            for id in &ids {
                record_segment(store, &lease, id, counter, first..done).await;
            }
        }
    }
    let count = rounds * batch_size * spaces;
    println!(
        "  {:.0} versions/s",
        count as f64 / start.elapsed().as_secs_f64()
    );
    count
}

async fn record_segment(
    store: &dyn Store,
    lease: &Lease,
    space: &ContentId,
    counter: u64,
    numbers: std::ops::Range<usize>,
) {
    let segment = SegmentRow {
        writer: WRITER,
        counter,
        name: format!("{counter:06}-0000000000000000.seg"),
        bytes: 1,
        versions: numbers
            .map(|number| ContentId::of(&number.to_be_bytes()))
            .collect(),
    };
    store.record_segment(lease, space, &segment).await.unwrap();
}

fn folder_bytes(folder: &Path) -> usize {
    let files = std::fs::read_dir(folder).unwrap().flatten();
    let sizes = files
        .filter(|file| !file.file_name().to_string_lossy().ends_with("-wal"))
        .map(|file| file.metadata().unwrap().len() as usize);
    sizes.sum()
}

async fn database_bytes(server: &Server) -> usize {
    let mut connection = PgConnection::connect(&server.url()).await.unwrap();
    let size: i64 = sqlx::query_scalar("SELECT pg_database_size(current_database())")
        .fetch_one(&mut connection)
        .await
        .unwrap();
    connection.close().await.unwrap();
    usize::try_from(size).unwrap()
}
