//! Proving a space that is whole: how many versions a second, read from the database and the bucket,
//! against how many signatures as many threads verify that do nothing else, in the same run.

#![allow(
    clippy::print_stdout,
    clippy::expect_used,
    clippy::unwrap_used,
    unreachable_pub,
    dead_code
)]

mod host;

use std::hint::black_box;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bucket::{Bucket, Carried, FolderStore, Pace, Progress, flush_space, prove_space};
use host::Host;
use minca_record::constitution::Constitution;
use minca_record::signature::PublicKey;
use minca_sync::envelope::write_sync;
use minca_sync::message::write_versions;
use rustix::time::{ClockId, clock_gettime};
use store::{SqliteStore, Store};
use testkit::pen::{Draft, Pen, key, space};

const MESSAGES: usize = 50;
const PER_MESSAGE: usize = 200;
const THREADS: usize = 2;
const PACE: Pace = Pace {
    threads: THREADS,
    rests: 0,
};
const ROUNDS: usize = 5;
const VERIFIES: usize = 2_000;
/// Text in a body, so that a version has about 0.8 KB.
const WORDS: usize = 180;
/// The least share of the rate of bare verifies.
const BAR: f64 = 0.5;

#[tokio::main(worker_threads = 2)]
async fn main() {
    let founder = key(1);
    let space = space(&[&founder], &[]);
    let folder = tempfile::tempdir().unwrap();
    let store = SqliteStore::open(&folder.path().join("data"))
        .await
        .unwrap();
    let objects = FolderStore::open(folder.path().join("bucket"), "host").await;
    let bucket = Bucket::new(Arc::new(objects.unwrap()), "").unwrap();
    fill(&store, &bucket, &space, &mut Pen::new(founder, &space)).await;

    let (mut took, mut wall, mut verifying) = (Duration::ZERO, Duration::ZERO, Duration::ZERO);
    for _ in 0..ROUNDS {
        let (before, start) = (cpu(), Instant::now());
        let progress = Progress::default();
        let proof = prove_space(&store, &bucket, &space.id(), PACE, &progress).await;
        took += cpu() - before;
        wall += start.elapsed();
        let proof = proof.unwrap().unwrap();
        assert_eq!(proof.versions, (MESSAGES * PER_MESSAGE) as u64);
        assert_eq!(proof.differences, []);
        verifying += verify();
    }
    let versions = (ROUNDS * MESSAGES * PER_MESSAGE) as f64;
    let proven = versions / wall.as_secs_f64();
    let verified = (ROUNDS * THREADS * VERIFIES) as f64 / verifying.as_secs_f64();
    let share = proven / verified;
    let verdict = if share >= BAR { "met" } else { "MISSED" };
    println!(
        "proving {} versions on SQLite and a folder, on {THREADS} threads: {proven:.0}/s, {:.1?} of processor each",
        MESSAGES * PER_MESSAGE,
        took.div_f64(versions),
    );
    println!("  {share:.2} of bare verifies ({verified:.0}/s), bar {BAR}: {verdict}");
}

/// Has the store take versions in, and the bucket get them.
async fn fill(store: &dyn Store, bucket: &Bucket, space: &Constitution, pen: &mut Pen) {
    let lease = host::carry(store, space).await;
    let mut host = Host::open(store, &lease, space.id()).await;
    let words = "x".repeat(WORDS);
    for message in 0..MESSAGES {
        let versions = (0..PER_MESSAGE).map(|number| {
            let name = format!("{message}x{number}");
            pen.write(&Draft::first(&name, &words)).canonical()
        });
        let versions: Vec<Vec<u8>> = versions.collect();
        let message = write_sync(&key(90).did(), |out| {
            write_versions(out, None, versions.iter().map(Vec::as_slice));
        });
        host.hear(&message).await;
    }
    assert_eq!(host.stored, MESSAGES * PER_MESSAGE);
    let id = space.id();
    let flush = || flush_space(store, bucket, &lease, &id, [1; 16], 1, 1 << 20);
    while flush().await.unwrap().more {}
    let carried = store.carried(None, 1).await.unwrap();
    let record = Carried::from(&carried[0]);
    bucket.put_carried(&record).await.unwrap();
}

/// How long each of so many threads takes at once to verify so many signatures, all different.
fn verify() -> Duration {
    let signer = key(7);
    let public = PublicKey::parse(&signer.did().to_string()).unwrap();
    let signed = (0..VERIFIES).map(|number| {
        let mut message = [7; 600];
        message[..8].copy_from_slice(&number.to_be_bytes());
        (message, signer.sign(&message))
    });
    let signed: Vec<_> = signed.collect();
    let all = || {
        for (message, signature) in &signed {
            assert!(black_box(&public).verify(message, signature));
        }
    };
    let start = Instant::now();
    std::thread::scope(|scope| {
        (0..THREADS).for_each(|_| drop(scope.spawn(all)));
    });
    start.elapsed()
}

/// What the process took of processors so far.
fn cpu() -> Duration {
    let time = clock_gettime(ClockId::ProcessCPUTime);
    Duration::try_from(time).unwrap()
}
