//! File transfers of a distant device: many small files, one large file, and the CPU time that a
//! cluster spends on downloads.

use minca_client::{SpaceHandle, Visibility};
use testkit::cluster::{Cluster, Role};

use super::compare_with_baseline;
use super::setup::{Bucket, DistantHost, Link, Timing};
use crate::deployment::{DEFAULT_LEASE, host_spaces, row};
use crate::file::{FullDevice, STORED_FILES, Transfers, transfer};
use crate::host::Backend;
use crate::report::Report;
use crate::report::Target::AtMost;
use crate::tenant::{Tenant, enroll};
use crate::usage::cpu_seconds;
use crate::{Run, scaled};

pub(super) const SMALL_FILES: usize = 500;
pub(super) const SMALL_FILE_BYTES: usize = 20_000;
const LARGE_FILE_BYTES: usize = 128 << 20;
/// How often the large file is downloaded from a cluster.
const DOWNLOADS: usize = 4;

/// The time that the client library's `sync` takes to upload many small files.
pub(crate) async fn uploads(run: Run, report: &mut Report) {
    let count = scaled(SMALL_FILES, run.scale);

    let local = upload_small_files(run.backend, Bucket::Local, count).await;
    let target = (count == SMALL_FILES).then_some(AtMost(80.0));
    let measure = format!("{count} files, local bucket, round trips");
    report.add(&measure, local.round_trips(), target);
    report.add("elapsed time / round-trip time", local.elapsed_rtts(), None);

    let distant = upload_small_files(run.backend, Bucket::Distant, count).await;
    let measure = format!("{count} files, distant bucket, s");
    report.add(&measure, distant.elapsed.as_secs_f64(), None);
}

async fn upload_small_files(backend: Backend, bucket: Bucket, count: usize) -> Timing {
    let distant = DistantHost::start(backend, bucket);
    let directory = tempfile::tempdir().unwrap();
    let client = distant.subscribe(directory.path()).await;
    let space = client.found("Files", Visibility::Private).unwrap();
    sync(&space).await;

    let mut content = vec![0; SMALL_FILE_BYTES];
    for number in 0..count {
        rand::fill(&mut content[..]);
        let name = number.to_string();
        let written = space.write_file("app.file", &name, &mut &content[..]);
        written.unwrap();
    }

    let before = distant.host.metrics().await;
    let ((), timing) = distant.link.measure(sync(&space)).await;
    let after = distant.host.metrics().await;
    assert_eq!(after.since(&before, STORED_FILES) as usize, count);
    after.limit_hits(&before);
    timing
}

pub(super) async fn sync(space: &SpaceHandle) {
    for outcome in space.sync().await.unwrap() {
        outcome.result.unwrap();
    }
}

/// The throughput of one large file with the distant bucket.
pub(crate) async fn throughput(run: Run, report: &mut Report) {
    let distant = DistantHost::start(run.backend, Bucket::Distant);
    let tenant = enroll(&distant.host, 1).await.remove(0);
    let url = distant.link.url(&distant.host.url);

    let bytes = scaled(LARGE_FILE_BYTES, run.scale);
    let transfers = Box::pin(transfer(&distant.host, &url, &tenant, bytes));
    let (Transfers { upload, download }, _) = distant.link.measure(transfers).await;
    report.add("upload, MB/s", upload.megabytes_per_second, None);
    report.add("download, MB/s", download.megabytes_per_second, None);
}

/// The CPU time that a front-end and a worker together spend on downloads.
pub(crate) async fn downloads(run: Run, report: &mut Report) {
    assert!(run.backend == Backend::Postgres, "a cluster needs Postgres");
    let bytes = scaled(LARGE_FILE_BYTES, run.scale);
    let measure = async |binary| Box::pin(cpu_seconds_per_gb(binary, bytes)).await;
    compare_with_baseline(report, "CPU per downloaded GB, s", 0.75, measure).await;
}

async fn cpu_seconds_per_gb(binary: String, bytes: usize) -> f64 {
    let tenant = Tenant::new(0);
    let mut cluster = Cluster::direct(binary, &[DEFAULT_LEASE]);
    host_spaces(&mut cluster, &row(&tenant));
    let worker = cluster.add(Role::Worker).await;
    let front = cluster.add(Role::Front).await;
    cluster.until_balanced().await;

    let url = cluster[front].url();
    let mut writer = FullDevice::new(&tenant);
    let (file, record) = writer.add_file(bytes);
    writer.upload(&url, file, &record).await.unwrap();

    let link = Link::start(cluster[front].address());
    let url = link.url(&url);
    let sample = || [front, worker].map(|node| cpu_seconds(cluster[node].pid()));
    let before = sample();
    let downloads = async {
        for _ in 0..DOWNLOADS {
            FullDevice::new(&tenant).download(&url, file).await.unwrap();
        }
    };
    let ((), timing) = link.measure(downloads).await;
    let after = sample();
    cluster.assert_healthy();

    let gigabytes = file.size as f64 * DOWNLOADS as f64 / 1e9;
    let front_cost = (after[0] - before[0]) / gigabytes;
    let worker_cost = (after[1] - before[1]) / gigabytes;
    let speed = gigabytes * 1e3 / timing.elapsed.as_secs_f64();
    eprintln!("  s per GB: front-end {front_cost:.1}, worker {worker_cost:.1}; {speed:.1} MB/s");
    front_cost + worker_cost
}
