//! Host and database CPU time per ingested version, from wire bytes to committed rows, relative to
//! one signature verification in the same run.

#![allow(
    clippy::print_stdout,
    clippy::expect_used,
    clippy::unwrap_used,
    unreachable_pub,
    dead_code
)]

mod host;

use std::hint::black_box;
use std::time::{Duration, Instant};
use testkit::signer;

use host::{HOUR, Host, cpu_time};
use minca_record::constitution::Constitution;
use minca_record::json::Object;
use minca_record::signature::PublicKey;
use minca_sync::envelope::write_sync;
use minca_sync::message::write_versions;
use store::postgres::{PostgresOptions, migrate};
use store::{SqlStore, Store};
use testkit::postgres_server::Server;
use testkit::signer::{Draft, VersionSigner, key, space, version_id};

const MESSAGES: usize = 100;
const PER_MESSAGE: usize = 200;
const MEMBERS: u64 = 50;
/// Untimed messages, during which the database plans its statements.
const WARM_UP: usize = 10;
/// Makes a version 0.8 KB, excluding its note.
const BODY_BYTES: usize = 180;
const HOST_TARGET_RATIO: f64 = 1.7;
const DATABASE_TARGET_RATIO: f64 = 0.7;

fn main() {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    runtime.block_on(measure());
}

/// Builds the access changes, the messages of a member's device that writes under a note, and the
/// total bytes of their versions.
fn messages(
    space: &Constitution,
    founder: &mut VersionSigner,
) -> (Vec<Object>, Vec<Vec<u8>>, usize) {
    let mut changes = Vec::new();
    let mut seen = Vec::new();
    for number in 0..MEMBERS {
        let change = founder.assign(&key(100 + number).did(), "guest", true, &seen);
        seen = vec![version_id(&change)];
        changes.push(change);
    }
    let account = key(100);
    let mut device = VersionSigner::new(key(90), space);
    let note = signer::note(&account, &device.did, "/");
    let body = "x".repeat(BODY_BYTES);
    let mut bytes = 0;
    let owner = minca_record::record_key::derive_owner_part(&account.did().to_string());
    let messages = (0..WARM_UP + MESSAGES)
        .map(|message| {
            let versions: Vec<Vec<u8>> = (0..PER_MESSAGE)
                .map(|number| {
                    let draft = Draft {
                        second: (message * PER_MESSAGE + number) as u64 % 3_600,
                        ..Draft::first("", &body)
                    };
                    let name = format!("{owner}.{message}x{number}");
                    let version = device.write_with(&draft, |version| {
                        version.insert("key", name);
                        version.insert("seen", vec![seen[0].to_string().into()]);
                        version.insert("proof", note.clone());
                    });
                    version.canonical()
                })
                .collect();
            bytes += versions.iter().map(Vec::len).sum::<usize>();
            write_sync(&device.did, |out| {
                write_versions(out, None, versions.iter().map(Vec::as_slice));
            })
        })
        .collect();
    (changes, messages, bytes)
}

async fn measure() {
    let founder = key(1);
    let space = space(&[&founder], &[]);
    let mut signer = VersionSigner::new(founder, &space);
    let (changes, messages, bytes) = messages(&space, &mut signer);
    let changes: Vec<Vec<u8>> = changes.iter().map(Object::canonical).collect();
    let changes = write_sync(&signer.did, |out| {
        write_versions(out, None, changes.iter().map(Vec::as_slice));
    });
    println!(
        "{} versions of {} bytes in messages of {PER_MESSAGE}, a history of {MEMBERS} changes",
        MESSAGES * PER_MESSAGE,
        bytes / (messages.len() * PER_MESSAGE)
    );

    let folder = tempfile::tempdir().unwrap();
    let store = SqlStore::open_sqlite(folder.path()).await.unwrap();
    let measured = ingest(&store, &space, &changes, &messages, || Duration::ZERO).await;
    println!(
        "SQLite: {:.1?} CPU per version including the database, {:.2}x a signature check ({:.1?}); {:.0} versions/s",
        measured.host,
        measured.host.as_secs_f64() / measured.verify.as_secs_f64(),
        measured.verify,
        measured.per_second
    );

    let server = Server::with_default_wal();
    let options = PostgresOptions::new(&server.url(), 4, HOUR).unwrap();
    migrate(&options, Some(1)).await.unwrap();
    let store = SqlStore::open_postgres(&options).await.unwrap();
    let server_cpu = || server_cpu(server.pid());
    let measured = ingest(&store, &space, &changes, &messages, server_cpu).await;
    println!(
        "Postgres: {:.0} versions/s; a signature check takes {:.1?}",
        measured.per_second, measured.verify
    );
    compare("host", measured.host, measured.verify, HOST_TARGET_RATIO);
    compare(
        "Postgres",
        measured.database,
        measured.verify,
        DATABASE_TARGET_RATIO,
    );
}

fn compare(label: &str, per_version: Duration, verify: Duration, target: f64) {
    let ratio = per_version.as_secs_f64() / verify.as_secs_f64();
    let verdict = if ratio <= target { "met" } else { "MISSED" };
    println!(
        "  {label}: {per_version:.1?} CPU per version, {ratio:.2}x a signature check, target {target}: {verdict}"
    );
}

struct Measurement {
    /// Host CPU time per version.
    host: Duration,
    /// Database CPU time per version.
    database: Duration,
    /// CPU time per plain signature verification.
    verify: Duration,
    /// Versions ingested per second.
    per_second: f64,
}

async fn ingest(
    store: &dyn Store,
    space: &Constitution,
    changes: &[u8],
    messages: &[Vec<u8>],
    database_cpu: impl Fn() -> Duration,
) -> Measurement {
    let lease = host::host_space(store, space).await;
    let mut host = Host::open(store, &lease, space.id()).await;
    host.receive(changes).await;
    let (warm_up, messages) = messages.split_at(WARM_UP);
    for message in warm_up {
        host.receive(message).await;
    }
    let mut baseline = Baseline::new();
    let database = database_cpu();
    let (mut elapsed, mut wall) = (Duration::ZERO, Duration::ZERO);
    for message in messages {
        let (before, start) = (cpu_time(), Instant::now());
        host.receive(message).await;
        elapsed += cpu_time() - before;
        wall += start.elapsed();
        baseline.verify_batch();
    }
    let versions = MESSAGES * PER_MESSAGE;
    let before = WARM_UP * PER_MESSAGE + MEMBERS as usize;
    assert_eq!(host.stored, versions + before);
    Measurement {
        database: (database_cpu() - database) / versions as u32,
        host: elapsed / versions as u32,
        verify: baseline.time_per_verify(),
        per_second: versions as f64 / wall.as_secs_f64(),
    }
}

/// The CPU time of a Postgres server and its live and exited children, at 10 ms resolution.
fn server_cpu(server_pid: u32) -> Duration {
    let processes = std::fs::read_dir("/proc").unwrap().flatten();
    let hundredths = processes.filter_map(|process| {
        let id: u32 = process.file_name().to_str()?.parse().ok()?;
        let statistics = std::fs::read_to_string(process.path().join("stat")).ok()?;
        // The process name may contain any character.
        let (_, rest) = statistics.rsplit_once(')')?;
        let numbers: Vec<u64> = rest
            .split_whitespace()
            .map(|field| field.parse().unwrap_or_default())
            .collect();
        let [parent, own, exited_children] = [
            numbers[1],
            numbers[11] + numbers[12],
            numbers[13] + numbers[14],
        ];
        match id == server_pid {
            true => Some(own + exited_children),
            false => (parent == u64::from(server_pid)).then_some(own),
        }
    });
    Duration::from_millis(hundredths.sum::<u64>() * 10)
}

/// Plain signature verification. Signatures are distinct, because repeating one trains the branch
/// predictor. A few are timed after each message, so that noise affects both measurements equally.
struct Baseline {
    key: PublicKey,
    signed: Vec<([u8; 600], [u8; 64])>,
    elapsed: Duration,
    count: usize,
}

impl Baseline {
    const BATCH_SIZE: usize = 50;

    fn new() -> Baseline {
        let signer = key(7);
        let signed = (0..MESSAGES * Baseline::BATCH_SIZE).map(|number| {
            let mut message = [7; 600];
            message[..8].copy_from_slice(&number.to_be_bytes());
            (message, signer.sign(&message))
        });
        Baseline {
            key: PublicKey::parse(&signer.did().to_string()).unwrap(),
            signed: signed.collect(),
            elapsed: Duration::ZERO,
            count: 0,
        }
    }

    fn verify_batch(&mut self) {
        let before = cpu_time();
        for (message, signature) in &self.signed[self.count..][..Baseline::BATCH_SIZE] {
            assert!(black_box(&self.key).verify(message, signature));
        }
        self.elapsed += cpu_time() - before;
        self.count += Baseline::BATCH_SIZE;
    }

    fn time_per_verify(&self) -> Duration {
        self.elapsed / self.count as u32
    }
}
