//! Calibrates the cost model on SQLite: serving a `want`, and reading items for reconciliation.
//! The results are the defaults of `engine::CpuCosts`.

#![allow(
    clippy::print_stdout,
    clippy::expect_used,
    clippy::unwrap_used,
    unreachable_pub,
    dead_code
)]

mod host;

use std::time::Instant;

use host::Host;
use minca_record::content_id::ContentId;
use minca_record::json::Object;
use minca_sync::envelope::write_sync;
use minca_sync::message::{RequestId, write_versions, write_want};
use minca_sync::run::Span;
use minca_sync::shallow::Depth;
use store::{SqlStore, VersionStore};
use testkit::signer::{Draft, VersionSigner, key, space, version_id};

/// Versions per `want`.
const PER_WANT: usize = 200;
const ROUNDS: u32 = 200;

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let folder = tempfile::tempdir().unwrap();
    let store = SqlStore::open_sqlite(folder.path()).await.unwrap();
    let space = space(&[&key(1)], &[]);
    let lease = host::host_space(&store, &space).await;
    let mut signer = VersionSigner::new(key(1), &space);
    let mut host = Host::open(&store, &lease, space.id()).await;
    let mut measured = Vec::new();
    for length in [10, 20_000] {
        let body = "x".repeat(length);
        let versions: Vec<Object> = (0..PER_WANT)
            .map(|n| signer.write(&Draft::first(&format!("r{length}n{n}"), &body)))
            .collect();
        let written: Vec<Vec<u8>> = versions.iter().map(Object::canonical).collect();
        let message = write_sync(&signer.did, |out| {
            write_versions(out, None, written.iter().map(Vec::as_slice));
        });
        host.receive(&message).await;
        let ids: Vec<ContentId> = versions.iter().map(version_id).collect();
        let want = write_sync(&signer.did, |out| write_want(out, RequestId::from(1), &ids));
        host.outbox.clear();
        let started = Instant::now();
        for _ in 0..ROUNDS {
            host.receive(&want).await;
        }
        let micros = started.elapsed().as_secs_f64() * 1e6 / f64::from(ROUNDS);
        assert_eq!(host.outbox.len(), ROUNDS as usize);
        measured.push((micros, host.outbox[0].len() as f64));
    }
    let [(small_micros, small_bytes), (large_micros, large_bytes)] = measured[..] else {
        return;
    };
    let bytes_per_micro = (large_bytes - small_bytes) / (large_micros - small_micros);
    let per_version = (small_micros - small_bytes / bytes_per_micro) / PER_WANT as f64;
    println!(
        "serving: {per_version:.1} \u{b5}s per version, plus 1 \u{b5}s per {bytes_per_micro:.0} bytes"
    );

    for batch in 0..20 {
        let versions: Vec<Vec<u8>> = (0..PER_WANT)
            .map(|n| {
                signer
                    .write(&Draft::first(&format!("b{batch}n{n}"), "one"))
                    .canonical()
            })
            .collect();
        let message = write_sync(&signer.did, |out| {
            write_versions(out, None, versions.iter().map(Vec::as_slice));
        });
        host.receive(&message).await;
    }
    let mut read = 0;
    let started = Instant::now();
    for _ in 0..ROUNDS {
        let items = store
            .items(&space.id(), "app.note", Depth::Full, &[Span::ALL])
            .await;
        read += items.unwrap()[0].len();
    }
    let items_per_micro = read as f64 / (started.elapsed().as_secs_f64() * 1e6);
    println!("reading: {items_per_micro:.1} items per \u{b5}s");
}
