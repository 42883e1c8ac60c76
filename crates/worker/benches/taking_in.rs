//! Taking versions in, from the wire's bytes to committed rows: what a version costs the
//! host's processor and the database's, against one bare verify in the same run.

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
use testkit::pen;

use host::{AN_HOUR, Host};
use minca_record::constitution::Constitution;
use minca_record::json::Object;
use minca_record::signature::PublicKey;
use minca_sync::envelope::write_sync;
use minca_sync::message::write_versions;
use rustix::time::{ClockId, clock_gettime};
use store::postgres::{PostgresOptions, migrate};
use store::{PostgresStore, SqliteStore, Store};
use testkit::pen::{Draft, Pen, id_of, key, space};
use testkit::postgres_server::Server;

const MESSAGES: usize = 100;
const PER_MESSAGE: usize = 200;
const MEMBERS: u64 = 50;
/// Messages before the clocks start, in which the database plans its statements.
const WARM_UP: usize = 10;
/// Text in a body, so that a version has 0.8 KB beside its note.
const WORDS: usize = 180;
const HOSTS_BAR: f64 = 1.7;
const DATABASES_BAR: f64 = 0.7;

fn main() {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    runtime.block_on(measure());
}

/// The messages of a device that uploads: its account's member, under a note.
fn messages(space: &Constitution, founder: &mut Pen) -> (Vec<Object>, Vec<Vec<u8>>, usize) {
    let mut changes = Vec::new();
    let mut seen = Vec::new();
    for number in 0..MEMBERS {
        let change = founder.assign(&key(100 + number).did(), "guest", true, &seen);
        seen = vec![id_of(&change)];
        changes.push(change);
    }
    let account = key(100);
    let mut device = Pen::new(key(90), space);
    let note = pen::note(&account, &device.did, "/");
    let words = "x".repeat(WORDS);
    let mut bytes = 0;
    let owner = minca_record::record_key::owner_of(&account.did().to_string());
    let messages = (0..WARM_UP + MESSAGES)
        .map(|message| {
            let versions: Vec<Vec<u8>> = (0..PER_MESSAGE)
                .map(|number| {
                    let draft = Draft {
                        second: (message * PER_MESSAGE + number) as u64 % 3_600,
                        ..Draft::first("", &words)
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
    let mut pen = Pen::new(founder, &space);
    let (changes, messages, bytes) = messages(&space, &mut pen);
    let changes: Vec<Vec<u8>> = changes.iter().map(Object::canonical).collect();
    let changes = write_sync(&pen.did, |out| {
        write_versions(out, None, changes.iter().map(Vec::as_slice));
    });
    println!(
        "{} versions of {} bytes in messages of {PER_MESSAGE}, a history of {MEMBERS} changes",
        MESSAGES * PER_MESSAGE,
        bytes / (messages.len() * PER_MESSAGE)
    );

    let folder = tempfile::tempdir().unwrap();
    let store = SqliteStore::open(folder.path()).await.unwrap();
    let took = take_in(&store, &space, &changes, &messages, || Duration::ZERO).await;
    println!(
        "SQLite: {:.1?} of processor each, {:.2} of a verify ({:.1?}), the database's with it; {:.0}/s",
        took.each,
        took.each.as_secs_f64() / took.verify.as_secs_f64(),
        took.verify,
        took.a_second
    );

    let server = Server::as_installed();
    let options = PostgresOptions::new(&server.url(), 4, AN_HOUR).unwrap();
    migrate(&options, Some(1)).await.unwrap();
    let store = PostgresStore::open(&options).await.unwrap();
    let of_server = || of_server(server.id());
    let took = take_in(&store, &space, &changes, &messages, of_server).await;
    println!(
        "Postgres: {:.0}/s; a verify takes {:.1?}",
        took.a_second, took.verify
    );
    compare("the host", took.each, took.verify, HOSTS_BAR);
    compare("Postgres", took.database, took.verify, DATABASES_BAR);
}

fn compare(who: &str, each: Duration, verify: Duration, bar: f64) {
    let ratio = each.as_secs_f64() / verify.as_secs_f64();
    let verdict = if ratio <= bar { "met" } else { "MISSED" };
    println!("  {who}: {each:.1?} of processor each, {ratio:.2} of a verify, bar {bar}: {verdict}");
}

struct Took {
    /// Of processor, for a version.
    each: Duration,
    /// Of processor, for a version, by the database's clock.
    database: Duration,
    /// Of processor, for a bare verify.
    verify: Duration,
    /// Versions that went in.
    a_second: f64,
}

async fn take_in(
    store: &dyn Store,
    space: &Constitution,
    changes: &[u8],
    messages: &[Vec<u8>],
    databases: impl Fn() -> Duration,
) -> Took {
    let lease = host::carry(store, space).await;
    let mut host = Host::open(store, &lease, space.id()).await;
    host.hear(changes).await;
    let (warm_up, messages) = messages.split_at(WARM_UP);
    for message in warm_up {
        host.hear(message).await;
    }
    let mut anchor = Anchor::new();
    let database = databases();
    let (mut took, mut wall) = (Duration::ZERO, Duration::ZERO);
    for message in messages {
        let (before, start) = (cpu(), Instant::now());
        host.hear(message).await;
        took += cpu() - before;
        wall += start.elapsed();
        anchor.verify_some();
    }
    let versions = MESSAGES * PER_MESSAGE;
    let before = WARM_UP * PER_MESSAGE + MEMBERS as usize;
    assert_eq!(host.stored, versions + before);
    Took {
        database: (databases() - database) / versions as u32,
        each: took / versions as u32,
        verify: anchor.each(),
        a_second: versions as f64 / wall.as_secs_f64(),
    }
}

/// What a Postgres server took of processors so far, in the kernel's hundredths of a second:
/// its first process with those of its processes that ended, and those that run.
fn of_server(first: u32) -> Duration {
    let processes = std::fs::read_dir("/proc").unwrap().flatten();
    let hundredths = processes.filter_map(|process| {
        let id: u32 = process.file_name().to_str()?.parse().ok()?;
        let statistics = std::fs::read_to_string(process.path().join("stat")).ok()?;
        // The name before it may hold anything.
        let (_, rest) = statistics.rsplit_once(')')?;
        let numbers: Vec<u64> = rest
            .split_whitespace()
            .map(|it| it.parse().unwrap_or_default())
            .collect();
        let [parent, own, ended] = [
            numbers[1],
            numbers[11] + numbers[12],
            numbers[13] + numbers[14],
        ];
        match id == first {
            true => Some(own + ended),
            false => (parent == u64::from(first)).then_some(own),
        }
    });
    Duration::from_millis(hundredths.sum::<u64>() * 10)
}

/// What the process took of processors so far, to the moment. (What `/proc` says is some
/// milliseconds behind.)
fn cpu() -> Duration {
    let time = clock_gettime(ClockId::ProcessCPUTime);
    Duration::try_from(time).unwrap()
}

/// Bare verifies, the anchor: of another signature each time, as a host's are (of one that
/// comes again, the processor has learnt every branch). A few are timed after each message, so
/// that whatever else runs on the machine slows both alike.
struct Anchor {
    key: PublicKey,
    signed: Vec<([u8; 600], [u8; 64])>,
    took: Duration,
    count: usize,
}

impl Anchor {
    const AT_ONCE: usize = 50;

    fn new() -> Anchor {
        let signer = key(7);
        let signed = (0..MESSAGES * Anchor::AT_ONCE).map(|number| {
            let mut message = [7; 600];
            message[..8].copy_from_slice(&number.to_be_bytes());
            (message, signer.sign(&message))
        });
        Anchor {
            key: PublicKey::parse(&signer.did().to_string()).unwrap(),
            signed: signed.collect(),
            took: Duration::ZERO,
            count: 0,
        }
    }

    fn verify_some(&mut self) {
        let before = cpu();
        for (message, signature) in &self.signed[self.count..][..Anchor::AT_ONCE] {
            assert!(black_box(&self.key).verify(message, signature));
        }
        self.took += cpu() - before;
        self.count += Anchor::AT_ONCE;
    }

    fn each(&self) -> Duration {
        self.took / self.count as u32
    }
}
