//! Files through a host on a folder: what they cost its processor and memory, and what they do
//! to whoever syncs on the same socket.
//!
//! `cargo bench -p holdfast --bench files [MIB]`, MIB being the size of each file. Host and
//! devices share this machine. The devices' files are made as they are asked for, so that their
//! disk is the host's alone.

#![allow(clippy::print_stdout, clippy::unwrap_used, clippy::expect_used)]

mod made_files;
mod support;

use std::hint::black_box;
use std::path::Path;
use std::time::{Duration, Instant};

use made_files::{MadeFile, MadeFiles};
use member::client::{Connection, Options};
use member::clock::UnixTime;
use member::identity::Account;
use member::randomness::SystemRandomness;
use member::replica::{Replica, Write};
use member::space::Space;
use minca_record::base64url;
use minca_record::constitution::Visibility;
use minca_record::files::{CHUNK, NamedFile};
use minca_record::hash::sha256;
use minca_record::json::{Object, Value};
use minca_record::url::NodeUrl;
use minca_sync::message::MAX_FILE_BYTES;
use support::{Served, devices, processor_time, serve};
use testkit::far_link::FarLink;

const LONG: Duration = Duration::from_secs(1_200);

/// Devices that move a file each, half of them either way.
const DEVICES: u32 = 100;

/// Files whose costs are measured, either way.
const ROUNDS: u64 = 7;

/// Pushes timed beside a file, and without one: enough that a few which meet with something else
/// don't decide.
const PUSHES: usize = 1_000;

/// Links that pushes are timed on beside a file: half of a round trip, and bytes a second. On this
/// machine alone, host and device also take the processors from each other. The links' timers ring up
/// to a millisecond late, beside a file and without one: on the first that is most of a quiet push.
const LINKS: [(&str, Duration, u32); 2] = [
    (
        "over 1 ms and 1 Gbit/s",
        Duration::from_micros(500),
        125_000_000,
    ),
    (
        "over 20 ms and 100 Mbit/s",
        Duration::from_millis(10),
        12_500_000,
    ),
];

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let given = std::env::args().skip(1).find(|text| text != "--bench");
    let mib: u64 = given.map_or(100, |text| text.parse().unwrap());
    let folder = tempfile::tempdir().unwrap();
    let founder = Account::new(&mut SystemRandomness).unwrap();
    let space = devices::hold(folder.path(), &founder, Visibility::Public);
    let host = start(folder.path());
    let mut bench = Bench {
        url: NodeUrl::parse(&host.url).unwrap(),
        host,
        founder,
        space,
        size: mib << 20,
    };
    bench.costs().await;
    let first = MadeFile::new(1, bench.size);
    let named = first.named();
    bench.device().await.add(first).await;
    let first = named;
    // Before the pushes, which each device that comes is to take in.
    bench.many(first).await;
    bench.beside(first, 2, "here").await;
    let near = bench.url.clone();
    for (number, (name, latency, width)) in (3..).zip(LINKS) {
        let link = FarLink::start_narrow(devices::address(&near), width).await;
        link.delay(latency);
        bench.url = link.url(&near);
        bench.beside(first, number, name).await;
    }
}

fn start(folder: &Path) -> Served {
    // A device uploads faster than a host would read from one.
    let flags = [
        "--metrics-listen=127.0.0.1:0",
        "--limits-read-bytes-per-second=4GB",
        "--limits-read-messages-per-second=1000000",
    ];
    serve(folder, &flags)
}

struct Bench {
    host: Served,
    /// By which devices reach it.
    url: NodeUrl,
    founder: Account,
    space: Space,
    size: u64,
}

struct Device {
    replica: Replica,
    connection: Connection,
}

impl Bench {
    async fn device(&self) -> Device {
        let mut replica = devices::replica(&self.url, &self.founder, &self.space, true);
        let files = Box::<MadeFiles>::default();
        replica.sync_mut().keep_files_in(files);
        let connection = Connection::open(&self.url, &mut replica, Options::default());
        let mut connection = connection.await.unwrap();
        let level = connection.sync_until_level(&mut replica, LONG);
        level.await.unwrap();
        Device {
            replica,
            connection,
        }
    }

    /// What a byte costs the host, against decoding, encoding and hashing it. How fast a machine is
    /// changes while it runs, so each file has its anchor right after it, and the middle one counts.
    async fn costs(&self) {
        let size = self.size * 2;
        let mut ways = [("in", Vec::new()), ("out", Vec::new())];
        for round in 0..ROUNDS {
            let file = MadeFile::new(u64::MAX - round, size);
            let named = file.named();
            let mut device = self.device().await;
            let before = processor_time(&self.host.process);
            device.add(file).await;
            let took = processor_time(&self.host.process) - before;
            ways[0].1.push((took, alone(true, size)));
            let mut other = self.device().await;
            let before = processor_time(&self.host.process);
            other.fetch(named).await;
            let took = processor_time(&self.host.process) - before;
            ways[1].1.push((took, alone(false, size)));
        }
        for (way, mut took) in ways {
            let share =
                |(took, anchor): &(Duration, Duration)| anchor.as_secs_f64() / took.as_secs_f64();
            took.sort_by(|a, b| share(a).total_cmp(&share(b)));
            let middle = &took[took.len() / 2];
            println!(
                "{way}: {:.0} MB for a second of the host's processor, {:.0} % of base64 and SHA-256 alone ({:.0} MB), of {:.0} to {:.0} %, bar 35: {}",
                rate(size, middle.0),
                share(middle) * 100.0,
                rate(size, middle.1),
                share(&took[0]) * 100.0,
                share(&took[took.len() - 1]) * 100.0,
                verdict(share(middle) >= 0.35),
            );
        }
    }

    /// How long a push waits for its `stored` while a file moves on the same socket.
    async fn beside(&self, held: NamedFile, number: u64, link: &str) {
        let mut device = self.device().await;
        let quiet = device.pushes(|_| true).await;
        let moment = Duration::from_millis(1);
        let fetching =
            device
                .connection
                .fetch_file(&mut device.replica, held, None, moment, |_| {});
        fetching.await.expect_err("it takes longer");
        let node = self.node();
        let out = device
            .pushes(|replica| replica.sync().is_fetching(&node, &held.id))
            .await;
        let file = MadeFile::new(number, self.size);
        let named = file.named();
        let mut device = self.device().await;
        device.name(file).await;
        let into = device
            .pushes(|replica| !replica.sync().has_file(&node, &named.id))
            .await;
        for (way, took) in [("out", out), ("in", into)] {
            let ratio = took.0.as_secs_f64() / quiet.0.as_secs_f64();
            println!(
                "{link}, a push while a file goes {way}: p50 {:.1} ms, p99 {:.1} ms of {} pushes, {ratio:.2} of quiet ({:.1} ms)",
                took.1.as_secs_f64() * 1_000.0,
                took.0.as_secs_f64() * 1_000.0,
                took.2,
                quiet.0.as_secs_f64() * 1_000.0,
            );
        }
    }

    /// The host's memory while many devices move a file each.
    async fn many(&self, held: NamedFile) {
        let mut moving = Vec::new();
        for number in 0..DEVICES {
            let mut device = self.device().await;
            let file = MadeFile::new(u64::from(number) + 4, self.size);
            moving.push(async move {
                match number % 2 {
                    0 => device.add(file).await,
                    _ => device.fetch(held).await,
                }
            });
        }
        let began = Instant::now();
        let mut most = 0.0_f64;
        let all = futures::future::join_all(moving);
        tokio::pin!(all);
        loop {
            tokio::select! {
                _ = &mut all => break,
                () = tokio::time::sleep(Duration::from_millis(100)) => {}
            }
            most = most.max(support::resident_kib(&self.host.process) / 1_024.0);
        }
        println!(
            "{DEVICES} devices with a file of {} MiB each in {:.0} s: {most:.0} MiB of the host's memory, {:.2} of the bar, 300 MB: {}",
            self.size >> 20,
            began.elapsed().as_secs_f64(),
            most * 1.048_576 / 300.0,
            verdict(most * 1.048_576 <= 300.0),
        );
    }

    fn node(&self) -> minca_record::did::Did {
        self.url.pin().unwrap()
    }
}

impl Device {
    /// Writes a record that names a file.
    async fn name(&mut self, file: MadeFile) -> NamedFile {
        let named = file.named();
        let made = MadeFiles::with(file);
        self.replica.sync_mut().keep_files_in(Box::new(made));
        let body = Value::from(Object::from([("text", "a file")]));
        let write = Write {
            collection: "app.file".to_owned(),
            body: Some(body),
            files: vec![member::files::entry(&named)],
            ..Write::default()
        };
        let version = self.replica.write(write, UnixTime::now()).unwrap();
        let pushed = self.connection.push(&mut self.replica, &version);
        pushed.await.unwrap();
        named
    }

    async fn add(&mut self, file: MadeFile) {
        let named = self.name(file).await;
        let kept = self
            .connection
            .serve_until_kept(&mut self.replica, named, LONG, |_| {});
        kept.await.unwrap();
    }

    async fn fetch(&mut self, named: NamedFile) {
        let fetched = self
            .connection
            .fetch_file(&mut self.replica, named, None, LONG, |_| {});
        fetched.await.unwrap();
    }

    /// Pushes one version after the other, while that holds; the 99th percentile until `stored`,
    /// the median, and how many there were.
    async fn pushes(&mut self, holds: impl Fn(&Replica) -> bool) -> (Duration, Duration, usize) {
        let node = self.connection.node();
        let mut took = Vec::new();
        while took.len() < PUSHES && holds(&self.replica) {
            let body = Value::from(Object::from([("text", "a note")]));
            let note = self
                .replica
                .create("app.note", body, UnixTime::now())
                .unwrap();
            let began = Instant::now();
            let pushed = self.connection.push(&mut self.replica, &note);
            pushed.await.unwrap();
            let is_stored = |replica: &Replica| replica.holdings().is_stored_by(&note.id(), &node);
            let stored = self.connection.drive(&mut self.replica, LONG, is_stored);
            stored.await.unwrap();
            took.push(began.elapsed());
        }
        took.sort_unstable();
        let at = |percent: usize| (took.len() * percent).div_ceil(100).saturating_sub(1);
        let [most, median] = [99, 50].map(|percent| took[at(percent)]);
        (most, median, took.len())
    }
}

/// Processor time that base64 and SHA-256 take alone for so many bytes, as they travel: of more than
/// a processor's caches hold.
fn alone(is_in: bool, size: u64) -> Duration {
    let chunks: Vec<Vec<u8>> = (0..256_u32)
        .map(|number| vec![number as u8; CHUNK as usize])
        .collect();
    let pieces = |chunk: &Vec<u8>| -> Vec<String> {
        let pieces = chunk.chunks(MAX_FILE_BYTES);
        pieces.map(base64url::encode).collect()
    };
    let texts: Vec<Vec<String>> = chunks.iter().map(pieces).collect();
    let began = Instant::now();
    let each = chunks.iter().zip(&texts).cycle();
    for (chunk, texts) in each.take(size.div_ceil(CHUNK) as usize) {
        for (text, piece) in texts.iter().zip(chunk.chunks(MAX_FILE_BYTES)) {
            match is_in {
                true => drop(black_box(base64url::decode(black_box(text)).unwrap())),
                false => drop(black_box(base64url::encode(black_box(piece)))),
            }
        }
        black_box(sha256(black_box(chunk)));
    }
    began.elapsed()
}

fn rate(bytes: u64, took: Duration) -> f64 {
    bytes as f64 / 1_000_000.0 / took.as_secs_f64()
}

fn verdict(is_met: bool) -> &'static str {
    if is_met { "met" } else { "MISSED" }
}
