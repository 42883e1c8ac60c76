//! Measures file transfers with a folder bucket: the host's CPU and memory use, and the effect on
//! push latency over the same socket.
//!
//! `cargo bench -p holdfast --bench files [MIB]`, where MIB is the size of each file. The host and
//! the devices share this machine. The devices generate their files on demand, so only the host
//! uses the disk.

#![allow(clippy::print_stdout, clippy::unwrap_used, clippy::expect_used)]

#[path = "../support/mod.rs"]
mod support;
mod synthetic_files;

use std::hint::black_box;
use std::path::Path;
use std::time::{Duration, Instant};

use clock::UnixTime;
use member::client::{Connection, Options};
use member::identity::Account;
use member::identity::randomness::SystemRandomness;
use member::replica::{Replica, Write};
use member::space::Space;
use minca_record::base64url;
use minca_record::constitution::Visibility;
use minca_record::files::{CHUNK_SIZE, FileRef};
use minca_record::hash::sha256;
use minca_record::json::{Object, Value};
use minca_record::url::NodeUrl;
use minca_sync::message::MAX_FILE_BYTES;
use testkit::wan_proxy::WanProxy;

use support::{HostProcess, against_target, argument, cpu_time, devices, serve, verdict};
use synthetic_files::{SyntheticFile, SyntheticFileStore};

const TRANSFER_TIMEOUT: Duration = Duration::from_secs(1_200);

/// Concurrent devices in the memory test. Half upload a file and half download one.
const DEVICES: u32 = 100;

/// Files transferred in each direction in the CPU test.
const ROUNDS: u64 = 7;

/// Pushes timed with and without a concurrent transfer. Enough that a few outliers do not determine
/// the p99.
const PUSHES: usize = 1_000;

/// Simulated links for the latency test: name, one-way delay and bytes per second.
///
/// On plain loopback, the host and the device also compete for CPU. The links' timers fire up to 1
/// ms late, with or without a transfer, which dominates the baseline latency of the first link.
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
    let mib: u64 = argument().unwrap_or(100);
    let folder = tempfile::tempdir().unwrap();
    let founder = Account::new(&mut SystemRandomness).unwrap();
    let space = devices::host_space(folder.path(), &founder, Visibility::Public);
    let host = start(folder.path());
    let mut bench = Bench {
        url: NodeUrl::parse(&host.url).unwrap(),
        host,
        founder,
        space,
        size: mib << 20,
    };
    bench.measure_cpu().await;
    let first = SyntheticFile::new(1, bench.size);
    let reference = first.reference();
    bench.device().await.upload(first).await;
    let first = reference;
    // Run before the pushes, which every new device would otherwise have to sync.
    bench.measure_memory(first).await;
    bench.measure_push_latency(first, 2, "loopback").await;
    let direct_url = bench.url.clone();
    for (number, (name, latency, bandwidth)) in (3..).zip(LINKS) {
        let link = WanProxy::start_with_bandwidth(devices::address(&direct_url), bandwidth).await;
        link.set_latency(latency);
        bench.url = link.url(&direct_url);
        bench.measure_push_latency(first, number, name).await;
    }
}

fn start(folder: &Path) -> HostProcess {
    // Raise the rate limits, which would otherwise throttle uploads.
    let flags = [
        "--metrics-listen=127.0.0.1:0",
        "--limits-read-bytes-per-second=4GB",
        "--limits-read-messages-per-second=1000000",
    ];
    serve(folder, &flags)
}

struct Bench {
    host: HostProcess,
    /// The URL that devices connect to.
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
        let files = Box::<SyntheticFileStore>::default();
        replica.sync_mut().set_file_store(files);
        let connection = Connection::open(&self.url, &mut replica, Options::default());
        let mut connection = connection.await.unwrap();
        let synced = connection.sync_until_level(&mut replica, TRANSFER_TIMEOUT);
        synced.await.unwrap();
        Device {
            replica,
            connection,
        }
    }

    /// Compares the host's CPU time per byte with that of base64 and SHA-256 alone. Machine speed
    /// drifts, so the baseline is measured right after each file, and the median ratio is reported.
    async fn measure_cpu(&self) {
        let size = self.size * 2;
        let mut directions = [("upload", Vec::new()), ("download", Vec::new())];
        for round in 0..ROUNDS {
            let file = SyntheticFile::new(u64::MAX - round, size);
            let reference = file.reference();
            let mut device = self.device().await;
            let before = cpu_time(&self.host.process);
            device.upload(file).await;
            let elapsed = cpu_time(&self.host.process) - before;
            directions[0].1.push((elapsed, baseline_time(true, size)));
            let mut other = self.device().await;
            let before = cpu_time(&self.host.process);
            other.fetch(reference).await;
            let elapsed = cpu_time(&self.host.process) - before;
            directions[1].1.push((elapsed, baseline_time(false, size)));
        }
        for (direction, mut elapsed) in directions {
            let efficiency = |(elapsed, baseline): &(Duration, Duration)| {
                baseline.as_secs_f64() / elapsed.as_secs_f64()
            };
            elapsed.sort_by(|a, b| efficiency(a).total_cmp(&efficiency(b)));
            let median = &elapsed[elapsed.len() / 2];
            println!(
                "{direction}: {:.0} MB per host CPU second, {:.0} % of base64 and SHA-256 alone ({:.0} MB), range {:.0} to {:.0} %, target at least 35 %: {}",
                megabytes_per_second(size, median.0),
                efficiency(median) * 100.0,
                megabytes_per_second(size, median.1),
                efficiency(&elapsed[0]) * 100.0,
                efficiency(&elapsed[elapsed.len() - 1]) * 100.0,
                verdict(0.35 / efficiency(median)),
            );
        }
    }

    /// Measures push acknowledgement latency while a file is transferred over the same socket.
    async fn measure_push_latency(&self, stored: FileRef, number: u64, link: &str) {
        let mut device = self.device().await;
        let idle = device.time_pushes(|_| true).await;
        let short_timeout = Duration::from_millis(1);
        let fetching =
            device
                .connection
                .fetch_file(&mut device.replica, stored, None, short_timeout, |_| {});
        fetching
            .await
            .expect_err("the download should outlast the timeout");
        let node = self.node();
        let during_download = device
            .time_pushes(|replica| replica.sync().is_fetching(&node, &stored.id))
            .await;
        let file = SyntheticFile::new(number, self.size);
        let reference = file.reference();
        let mut device = self.device().await;
        device.write_file_record(file).await;
        let during_upload = device
            .time_pushes(|replica| !replica.sync().peer_has_file(&node, &reference.id))
            .await;
        for (direction, latency) in [("download", during_download), ("upload", during_upload)] {
            let ratio = latency.0.as_secs_f64() / idle.0.as_secs_f64();
            println!(
                "{link}, push latency during a file {direction}: p50 {:.1} ms, p99 {:.1} ms of {} pushes, {ratio:.2} times the idle p99 ({:.1} ms)",
                latency.1.as_secs_f64() * 1_000.0,
                latency.0.as_secs_f64() * 1_000.0,
                latency.2,
                idle.0.as_secs_f64() * 1_000.0,
            );
        }
    }

    /// Measures the host's peak memory while many devices each transfer a file.
    async fn measure_memory(&self, stored: FileRef) {
        let mut transfers = Vec::new();
        for number in 0..DEVICES {
            let mut device = self.device().await;
            let file = SyntheticFile::new(u64::from(number) + 4, self.size);
            transfers.push(async move {
                match number % 2 {
                    0 => device.upload(file).await,
                    _ => device.fetch(stored).await,
                }
            });
        }
        let started_at = Instant::now();
        let mut peak_mib = 0.0_f64;
        let all = futures::future::join_all(transfers);
        tokio::pin!(all);
        loop {
            tokio::select! {
                _ = &mut all => break,
                () = tokio::time::sleep(Duration::from_millis(100)) => {}
            }
            peak_mib = peak_mib.max(support::resident_kib(&self.host.process) / 1_024.0);
        }
        let peak_mb = peak_mib * 1.048_576;
        println!(
            "{DEVICES} devices with a file of {} MiB each in {:.0} s: peak host memory {peak_mb:.0} MB, {}",
            self.size >> 20,
            started_at.elapsed().as_secs_f64(),
            against_target(peak_mb / 300.0, 300),
        );
    }

    fn node(&self) -> minca_record::did::Did {
        self.url.pin().unwrap()
    }
}

impl Device {
    /// Writes a record that names a file.
    async fn write_file_record(&mut self, file: SyntheticFile) -> FileRef {
        let reference = file.reference();
        let files = SyntheticFileStore::with(file);
        self.replica.sync_mut().set_file_store(Box::new(files));
        let body = Value::from(Object::from([("text", "a file")]));
        let write = Write {
            collection: "app.file".to_owned(),
            body: Some(body),
            files: vec![member::storage::files::files_entry(&reference)],
            ..Write::default()
        };
        let version = self.replica.write(write, UnixTime::now()).unwrap();
        let pushed = self.connection.push(&mut self.replica, &version);
        pushed.await.unwrap();
        reference
    }

    async fn upload(&mut self, file: SyntheticFile) {
        let reference = self.write_file_record(file).await;
        let upload_done = self.connection.serve_until_stored(
            &mut self.replica,
            reference,
            TRANSFER_TIMEOUT,
            |_| {},
        );
        upload_done.await.unwrap();
    }

    async fn fetch(&mut self, reference: FileRef) {
        let fetched = self.connection.fetch_file(
            &mut self.replica,
            reference,
            None,
            TRANSFER_TIMEOUT,
            |_| {},
        );
        fetched.await.unwrap();
    }

    /// Pushes versions sequentially while `should_continue` is true. Returns the p99 and median
    /// acknowledgement latency, and the number of pushes.
    async fn time_pushes(
        &mut self,
        should_continue: impl Fn(&Replica) -> bool,
    ) -> (Duration, Duration, usize) {
        let node = self.connection.node();
        let mut latencies = Vec::new();
        while latencies.len() < PUSHES && should_continue(&self.replica) {
            let body = Value::from(Object::from([("text", "a note")]));
            let note = self
                .replica
                .create("app.note", body, UnixTime::now())
                .unwrap();
            let started_at = Instant::now();
            let pushed = self.connection.push(&mut self.replica, &note);
            pushed.await.unwrap();
            let is_stored = |replica: &Replica| replica.store().is_stored_by(&note.id(), &node);
            let stored = self
                .connection
                .drive(&mut self.replica, TRANSFER_TIMEOUT, is_stored);
            stored.await.unwrap();
            latencies.push(started_at.elapsed());
        }
        latencies.sort_unstable();
        let rank = |percent: usize| (latencies.len() * percent).div_ceil(100).saturating_sub(1);
        let [p99, median] = [99, 50].map(|percent| latencies[rank(percent)]);
        (p99, median, latencies.len())
    }
}

/// The time that base64 and SHA-256 alone need for `size` bytes in message-sized pieces. The
/// working set exceeds the CPU caches.
fn baseline_time(is_upload: bool, size: u64) -> Duration {
    let chunks: Vec<Vec<u8>> = (0..256_u32)
        .map(|number| vec![number as u8; CHUNK_SIZE as usize])
        .collect();
    let pieces = |chunk: &Vec<u8>| -> Vec<String> {
        let pieces = chunk.chunks(MAX_FILE_BYTES);
        pieces.map(base64url::encode).collect()
    };
    let texts: Vec<Vec<String>> = chunks.iter().map(pieces).collect();
    let started_at = Instant::now();
    let pairs = chunks.iter().zip(&texts).cycle();
    for (chunk, texts) in pairs.take(size.div_ceil(CHUNK_SIZE) as usize) {
        for (text, piece) in texts.iter().zip(chunk.chunks(MAX_FILE_BYTES)) {
            match is_upload {
                true => drop(black_box(base64url::decode(black_box(text)).unwrap())),
                false => drop(black_box(base64url::encode(black_box(piece)))),
            }
        }
        black_box(sha256(black_box(chunk)));
    }
    started_at.elapsed()
}

fn megabytes_per_second(bytes: u64, elapsed: Duration) -> f64 {
    bytes as f64 / 1_000_000.0 / elapsed.as_secs_f64()
}
