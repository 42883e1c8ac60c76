//! Time from opening a closed space to answering its first hello. This reads sums and access
//! versions, but no records.

#![allow(
    clippy::print_stdout,
    clippy::expect_used,
    clippy::unwrap_used,
    unreachable_pub,
    dead_code
)]

mod host;

use std::time::{Duration, Instant};

use host::{HOUR, Host};
use minca_record::constitution::Constitution;
use minca_record::json::Object;
use minca_sync::envelope::write_sync;
use minca_sync::message::{Holds, write_hello, write_versions};
use store::postgres::{PostgresOptions, migrate};
use store::{Lease, SqlStore, Store};
use testkit::postgres_server::Server;
use testkit::signer::{Draft, VersionSigner, key, space, version_id};

const ROUNDS: usize = 25;
const PER_MESSAGE: usize = 200;

/// The contents of a closed space.
struct Case {
    name: &'static str,
    members: u64,
    records: usize,
    target: Duration,
}

const CASES: [Case; 3] = [
    Case {
        name: "20 versions",
        members: 0,
        records: 20,
        target: Duration::from_millis(5),
    },
    Case {
        name: "10,000 versions",
        members: 0,
        records: 10_000,
        target: Duration::from_millis(20),
    },
    Case {
        name: "1,600 access events",
        members: 1_600,
        records: 0,
        target: Duration::from_millis(50),
    },
];

#[tokio::main(flavor = "current_thread")]
async fn main() {
    for case in CASES {
        let folder = tempfile::tempdir().unwrap();
        let sqlite = SqlStore::open_sqlite(folder.path()).await.unwrap();
        let server = Server::start();
        let options = PostgresOptions::new(&server.url(), 2, HOUR).unwrap();
        migrate(&options, Some(1)).await.unwrap();
        let postgres = SqlStore::open_postgres(&options).await.unwrap();

        let space = space(&[&key(1)], &[]);
        let messages = messages(&case, &space);
        println!("opening a space of {}, median of {ROUNDS}:", case.name);
        let stores: [(&str, &dyn Store); 2] = [("SQLite", &sqlite), ("Postgres", &postgres)];
        for (name, store) in stores {
            let lease = host::host_space(store, &space).await;
            let mut host = Host::open(store, &lease, space.id()).await;
            for message in &messages {
                host.receive(message).await;
            }
            assert_eq!(host.stored, case.members as usize + case.records);
            drop(host);
            let mut times = Vec::new();
            for _ in 0..ROUNDS {
                times.push(open(store, &lease, &space).await);
            }
            times.sort_unstable();
            let median = times[ROUNDS / 2];
            let ratio = median.as_secs_f64() / case.target.as_secs_f64();
            let verdict = if ratio <= 1.0 { "met" } else { "MISSED" };
            println!(
                "  {name}: {median:.2?}, {ratio:.2} of the {:?} target: {verdict}",
                case.target
            );
        }
    }
}

/// Times a cold open up to the reply to an empty device's hello.
async fn open(store: &dyn Store, lease: &Lease, space: &Constitution) -> Duration {
    let hello = write_sync(&key(90).did(), |out| {
        write_hello(out, &Holds::All, [], false);
    });
    let start = Instant::now();
    let mut host = Host::open(store, lease, space.id()).await;
    let before = host.outbox.len();
    host.receive(&hello).await;
    let elapsed = start.elapsed();
    assert_eq!(host.outbox.len(), before + 1, "exactly one reply");
    elapsed
}

/// The messages that populate the space.
fn messages(case: &Case, space: &Constitution) -> Vec<Vec<u8>> {
    let mut signer = VersionSigner::new(key(1), space);
    let mut seen = Vec::new();
    let mut versions = Vec::with_capacity(case.records + case.members as usize);
    for number in 0..case.members {
        let change = signer.assign(&key(100 + number).did(), "guest", true, &seen);
        seen = vec![version_id(&change)];
        versions.push(change);
    }
    for number in 0..case.records {
        let name = format!("n{number}");
        let draft = Draft {
            second: number as u64 % 3_600,
            ..Draft::first(&name, "some words")
        };
        versions.push(signer.write(&draft));
    }
    let written: Vec<Vec<u8>> = versions.iter().map(Object::canonical).collect();
    written
        .chunks(PER_MESSAGE)
        .map(|chunk| {
            write_sync(&signer.did, |out| {
                write_versions(out, None, chunk.iter().map(Vec::as_slice));
            })
        })
        .collect()
}
