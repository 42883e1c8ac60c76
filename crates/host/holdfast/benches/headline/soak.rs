//! A 30-minute run at a moderate load, which checks that resource usage levels off.
//!
//! Devices connect and disconnect, create, edit and delete records, and upload and delete files.
//! Tenants leave and are replaced, so the data stays bounded although deleted records leave stubs.
//! The host's intervals are shortened, so that every background job runs many times.

use std::cell::Cell;
use std::collections::VecDeque;
use std::fmt::Write;
use std::process::Command;
use std::time::Duration;

use futures::future::join_all;
use testkit::raw_client::RawFrame;
use tokio::time::{Instant, sleep, sleep_until};

use crate::client::Request;
use crate::file::FullDevice;
use crate::host::{Host, Storage};
use crate::report::Report;
use crate::report::Target::{AtLeast, AtMost};
use crate::tenant::Tenant;
use crate::usage::{cpu_seconds, memory_kib};
use crate::{Run, scaled};

const DURATION: Duration = Duration::from_secs(30 * 60);
const SAMPLE_INTERVAL: Duration = Duration::from_secs(10);
const RECORD_TENANTS: usize = 200;
const FILE_TENANTS: usize = 4;
const LIVE_RECORDS: usize = 20;

/// The series that must level off, and by how much the maximum in the last third of the run may
/// exceed that in the middle third. Steady growth from zero would give 1.5.
const LEVEL_SERIES: [(&str, f64); 7] = [
    ("memory_mib", 1.1),
    ("descriptors", 1.25),
    ("dead_rows", 1.25),
    ("flush_lag_s", 1.25),
    ("compaction_lag_s", 1.25),
    ("database_mb", 1.25),
    ("bucket_mb", 1.25),
];

/// Counters that show that the background jobs ran.
const JOB_COUNTERS: [(&str, &str); 5] = [
    ("segments written", "segments_written_total"),
    ("compactions", r#"compactions_total{result="ok"}"#),
    ("files deleted", r#"deletions_total{kind="file"}"#),
    ("spaces deleted", r#"deletions_total{kind="space"}"#),
    ("spaces opened", r#"space_opens_total{result="ok"}"#),
];

type Sample = Vec<(&'static str, f64)>;

struct Soak<'a> {
    storage: &'a Storage,
    host: &'a Host,
    /// A thirtieth of the run, by default a minute.
    unit: Duration,
    end: Instant,
    acknowledged: Cell<u32>,
    errors: Cell<u32>,
}

pub(crate) async fn soak(run: Run, report: &mut Report) {
    let duration = DURATION.mul_f64(run.scale);
    let unit = (duration / 30).as_secs().max(1);
    let storage = Storage::new(run.backend);
    let host = storage.serve(&[
        &format!("--bucket-flush-interval={unit}s"),
        &format!("--bucket-compaction-delay={}s", 2 * unit),
        &format!("--space-idle-timeout={unit}s"),
    ]);
    eprintln!(
        "  measuring: pid {}, {}",
        host.pid(),
        report.path("-series").display()
    );
    let soak = Soak {
        storage: &storage,
        host: &host,
        unit: Duration::from_secs(unit),
        end: Instant::now() + duration,
        acknowledged: Cell::new(0),
        errors: Cell::new(0),
    };
    // A shorter run has shorter sessions, so it needs fewer tenants for the same rate of churn.
    let tenants = |count| 0..scaled(count, run.scale.min(1.0));
    let records = tenants(RECORD_TENANTS).map(|number| soak.write_records(number));
    let files = tenants(FILE_TENANTS).map(|number| soak.write_files(RECORD_TENANTS + number));
    let sampling = soak.record_samples(report);
    let (tenants, _, samples) = tokio::join!(join_all(records), join_all(files), sampling);

    for (name, limit) in LEVEL_SERIES {
        let thirds = samples.rchunks_exact(samples.len() / 3);
        let peaks: Option<Vec<_>> = thirds.map(|third| peak(third, name)).collect();
        if let Some([late, earlier, ..]) = peaks.as_deref() {
            report.add(&format!("{name}: late peak"), *late, None);
            let label = format!("{name}: relative to the earlier peak");
            report.add(&label, late / earlier, AtMost(limit));
        }
    }
    let metrics = host.metrics().await;
    for (label, counter) in JOB_COUNTERS {
        report.add(label, metrics.sum(counter), AtLeast(1.0));
    }
    report.add("failed background jobs", metrics.failed_jobs(), AtMost(0.0));
    report.add("writes acknowledged", soak.acknowledged.get().into(), None);
    report.add("device errors", soak.errors.get().into(), AtMost(0.0));

    // `verify` compares each space's rows with its sums and the bucket, and a new host's hellos
    // compare the sums with the acknowledged versions.
    host.stop();
    storage.run("verify");
    let host = storage.serve(&[]);
    let mut differing = 0.0;
    for tenant in tenants {
        differing += f64::from(tenant.connect(host.address).await.is_err());
    }
    report.add(
        "spaces that lack acknowledged versions",
        differing,
        AtMost(0.0),
    );
}

/// The maximum of a series, or `None` if this database has no such series.
fn peak(samples: &[Sample], series: &str) -> Option<f64> {
    let values = samples.iter().flatten().filter(|(name, _)| *name == series);
    values.map(|(_, value)| *value).reduce(f64::max)
}

impl Soak<'_> {
    /// A random time that is on average `mean` from now, but not after the end.
    fn random_deadline(&self, mean: Duration) -> Instant {
        (Instant::now() + mean.mul_f64(rand::random_range(0.0..2.0))).min(self.end)
    }

    fn count_error(&self, result: Result<(), impl std::fmt::Display>) {
        if let Err(error) = result {
            eprintln!("  device error: {error}");
            self.errors.update(|errors| errors + 1);
        }
    }

    /// Runs one tenant after another, each online about half of the time. Returns the last one.
    async fn write_records(&self, number: usize) -> Tenant {
        loop {
            let mut tenant = Tenant::new(number);
            self.host.add(&tenant.space).await;
            let departure = self.random_deadline(4 * self.unit);
            let mut in_flight = None;
            while Instant::now() < departure {
                sleep_until(self.random_deadline(self.unit * 3 / 4)).await;
                self.count_error(self.session(&mut tenant, &mut in_flight).await);
            }
            if Instant::now() >= self.end {
                return tenant;
            }
            self.count_error(tenant.connect(self.host.address).await.map(drop));
            self.host.delete(&tenant.space).await;
        }
    }

    /// Connects, checks that the host has every version, and writes about once a second.
    async fn session(
        &self,
        tenant: &mut Tenant,
        in_flight: &mut Option<Request>,
    ) -> Result<(), String> {
        let mut socket = tenant.dial(self.host.address).await?;
        let end = self.random_deadline(self.unit * 3 / 4);
        loop {
            if let Some(push) = in_flight {
                push.call(&mut socket).await?;
                self.acknowledged.update(|count| count + 1);
                *in_flight = None;
            }
            tenant.hello().call(&mut socket).await?;
            let pause = Duration::from_secs_f64(rand::random_range(0.0..2.0));
            if let Some(event) = socket.recv_close(pause).await {
                return Err(format!("{event:?}"));
            }
            if Instant::now() >= end {
                break;
            }
            *in_flight = Some(if tenant.records.len() > LIVE_RECORDS {
                tenant.push_delete()
            } else {
                tenant.push(1)
            });
        }
        // The other sessions end without a close frame.
        if rand::random() {
            let closed = socket.send(&RawFrame::close(1000, "")).await;
            closed.map_err(|error| error.to_string())?;
        }
        Ok(())
    }

    /// Repeatedly uploads a file of up to 6 MiB, downloads it, and deletes an older one.
    async fn write_files(&self, number: usize) {
        let tenant = Tenant::new(number);
        self.host.add(&tenant.space).await;
        let mut writer = FullDevice::new(&tenant);
        let mut reader = FullDevice::new(&tenant);
        let mut records = VecDeque::new();
        while Instant::now() < self.end {
            let (file, record) = writer.add_file(rand::random_range(1..6 << 20));
            self.count_error(writer.upload(&self.host.url, file, &record).await);
            self.count_error(reader.download(&self.host.url, file).await);
            records.push_back(record);
            if records.len() > 2 {
                writer.delete(&records.pop_front().unwrap());
            }
            sleep_until(self.random_deadline(self.unit / 6)).await;
        }
    }

    async fn record_samples(&self, report: &Report) -> Vec<Sample> {
        let mut samples = Vec::new();
        let mut csv = String::new();
        let started = Instant::now();
        while Instant::now() + SAMPLE_INTERVAL < self.end {
            sleep(SAMPLE_INTERVAL).await;
            let sample = self.sample().await;
            let (names, values): (Vec<_>, Vec<_>) = sample
                .iter()
                .map(|(name, value)| (*name, value.to_string()))
                .unzip();
            if csv.is_empty() {
                writeln!(csv, "seconds,{}", names.join(",")).unwrap();
            }
            writeln!(csv, "{},{}", started.elapsed().as_secs(), values.join(",")).unwrap();
            std::fs::write(report.path("-series"), &csv).unwrap();
            samples.push(sample);
        }
        samples
    }

    async fn sample(&self) -> Sample {
        let pid = self.host.pid();
        let metrics = self.host.metrics().await;
        let descriptors = std::fs::read_dir(format!("/proc/{pid}/fd")).unwrap();
        let lag = |job| metrics.sum(&format!("backup_lag_seconds{{operation=\"{job}\""));
        let mut sample = vec![
            ("memory_mib", memory_kib(pid, "VmRSS") / 1024.0),
            ("descriptors", descriptors.count() as f64),
            ("sockets", metrics.sum("sockets{")),
            ("open_spaces", metrics.sum("open_spaces")),
            ("flush_lag_s", lag("flush")),
            ("compaction_lag_s", lag("compaction")),
            ("database_mb", self.storage.database_bytes() / 1e6),
            ("bucket_mb", self.bucket_bytes() / 1e6),
            ("host_cpu_s", cpu_seconds(pid)),
            ("acknowledged", self.acknowledged.get().into()),
            ("errors", self.errors.get().into()),
        ];
        for (name, query) in [
            ("dead_rows", "sum(n_dead_tup) FROM pg_stat_user_tables"),
            ("live_rows", "sum(n_live_tup) FROM pg_stat_user_tables"),
            ("unflushed_spaces", "count(unflushed_since) FROM spaces"),
        ] {
            let value = self.storage.query(&format!("SELECT {query}"));
            sample.extend(value.map(|value| (name, value)));
        }
        sample
    }

    fn bucket_bytes(&self) -> f64 {
        let bucket = self.storage.folder().join("bucket");
        // Ignores the exit status, because objects vanish during the scan.
        let output = Command::new("du").arg("-sb").arg(bucket).output().unwrap();
        let output = String::from_utf8(output.stdout).unwrap();
        output.split('\t').next().unwrap().parse().unwrap()
    }
}
