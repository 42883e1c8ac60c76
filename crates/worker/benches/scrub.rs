//! Scrub throughput for an intact space, relative to plain signature verification on the same
//! number of threads in the same run.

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

use bucket::{
    Bucket, FolderStore, ScrubProgress, ScrubThrottle, SpaceMetadata, flush_space, scrub_space,
};
use host::{Host, cpu_time};
use minca_record::constitution::Constitution;
use minca_record::signature::PublicKey;
use minca_sync::envelope::write_sync;
use minca_sync::message::write_versions;
use store::{SqlStore, Store};
use testkit::signer::{Draft, VersionSigner, key, space};

const MESSAGES: usize = 50;
const PER_MESSAGE: usize = 200;
const THREADS: usize = 2;
const THROTTLE: ScrubThrottle = ScrubThrottle {
    threads: THREADS,
    sleep_factor: 0,
};
const ROUNDS: usize = 5;
const VERIFIES: usize = 2_000;
/// Makes a version about 0.8 KB.
const BODY_BYTES: usize = 180;
/// The minimum throughput relative to plain verification.
const TARGET_RATIO: f64 = 0.5;

#[tokio::main(worker_threads = 2)]
async fn main() {
    let founder = key(1);
    let space = space(&[&founder], &[]);
    let folder = tempfile::tempdir().unwrap();
    let store = SqlStore::open_sqlite(&folder.path().join("data"))
        .await
        .unwrap();
    let objects = FolderStore::open(folder.path().join("bucket"), "host").await;
    let bucket = Bucket::new(Arc::new(objects.unwrap()), "").unwrap();
    fill(
        &store,
        &bucket,
        &space,
        &mut VersionSigner::new(founder, &space),
    )
    .await;

    let (mut elapsed, mut wall, mut verifying) = (Duration::ZERO, Duration::ZERO, Duration::ZERO);
    for _ in 0..ROUNDS {
        let (before, start) = (cpu_time(), Instant::now());
        let progress = ScrubProgress::default();
        let report = scrub_space(&store, &bucket, &space.id(), THROTTLE, &progress).await;
        elapsed += cpu_time() - before;
        wall += start.elapsed();
        let report = report.unwrap().unwrap();
        assert_eq!(report.versions, (MESSAGES * PER_MESSAGE) as u64);
        assert_eq!(report.inconsistencies, []);
        verifying += verify();
    }
    let versions = (ROUNDS * MESSAGES * PER_MESSAGE) as f64;
    let scrubbed = versions / wall.as_secs_f64();
    let verified = (ROUNDS * THREADS * VERIFIES) as f64 / verifying.as_secs_f64();
    let share = scrubbed / verified;
    let verdict = if share >= TARGET_RATIO {
        "met"
    } else {
        "MISSED"
    };
    println!(
        "scrubbing {} versions on SQLite and a folder, on {THREADS} threads: {scrubbed:.0}/s, {:.1?} CPU per version",
        MESSAGES * PER_MESSAGE,
        elapsed.div_f64(versions),
    );
    println!(
        "  {share:.2}x the rate of plain signature checks ({verified:.0}/s), target {TARGET_RATIO}: {verdict}"
    );
}

/// Ingests versions and flushes them to the bucket.
async fn fill(
    store: &dyn Store,
    bucket: &Bucket,
    space: &Constitution,
    signer: &mut VersionSigner,
) {
    let lease = host::host_space(store, space).await;
    let mut host = Host::open(store, &lease, space.id()).await;
    let body = "x".repeat(BODY_BYTES);
    for message in 0..MESSAGES {
        let versions = (0..PER_MESSAGE).map(|number| {
            let name = format!("{message}x{number}");
            signer.write(&Draft::first(&name, &body)).canonical()
        });
        let versions: Vec<Vec<u8>> = versions.collect();
        let message = write_sync(&key(90).did(), |out| {
            write_versions(out, None, versions.iter().map(Vec::as_slice));
        });
        host.receive(&message).await;
    }
    assert_eq!(host.stored, MESSAGES * PER_MESSAGE);
    let id = space.id();
    let flush = || flush_space(store, bucket, &lease, &id, [1; 16], 1, 1 << 20);
    while flush().await.unwrap().has_more {}
    let hosted = store.hosted_spaces(None, 1).await.unwrap();
    let metadata = SpaceMetadata::from(&hosted[0]);
    bucket.put_metadata(&metadata).await.unwrap();
}

/// Times `THREADS` threads that each verify `VERIFIES` distinct signatures.
fn verify() -> Duration {
    let signer = key(7);
    let public = PublicKey::parse(&signer.did().to_string()).unwrap();
    let signed = (0..VERIFIES).map(|number| {
        let mut message = [7; 600];
        message[..8].copy_from_slice(&number.to_be_bytes());
        (message, signer.sign(&message))
    });
    let signed: Vec<_> = signed.collect();
    let verify_all = || {
        for (message, signature) in &signed {
            assert!(black_box(&public).verify(message, signature));
        }
    };
    let start = Instant::now();
    std::thread::scope(|scope| {
        (0..THREADS).for_each(|_| drop(scope.spawn(verify_all)));
    });
    start.elapsed()
}
