//! How long recoveries and checks take with a distant bucket.

use std::time::Instant;

use futures::{StreamExt, stream};
use minca_client::json::Object;
use minca_client::{Client, HostInfo, SpaceHandle, Visibility};
use tempfile::TempDir;

use super::compare_with_baseline;
use super::setup::{BUCKET_RATE, DistantBucket};
use crate::client::TIMEOUT;
use crate::host::{self, Backend, Host, Storage};
use crate::report::Report;
use crate::report::Target::AtMost;
use crate::{Run, scaled};

const ACCOUNTS: usize = 1_000;
const MERGED_SPACES: usize = 10_000;
const VERIFIED_ACCOUNTS: usize = 40;
const SCRUBBED_FILES: usize = 1_000;

/// With its account space and its carry space, an account has five.
const USER_SPACES: usize = 3;
const CONCURRENT_SIGN_UPS: usize = 8;

/// All accounts sign up from one address.
const SERVE_FLAGS: [&str; 2] = [
    "--hosting-new-subscriptions-per-day=1000000",
    "--hosting-requests-per-minute=1000000",
];

/// The time without service, in seconds.
#[derive(Clone, Copy)]
struct Outages {
    rollback: f64,
    lost_database: f64,
}

/// The outages after a failover that loses one sign-up, and after the loss of the database.
pub(crate) async fn outages(run: Run, report: &mut Report) {
    let accounts = scaled(ACCOUNTS, run.scale).max(2);
    let smallest = measure_outages(1).await;
    let outages = measure_outages(accounts).await;

    for (count, outages) in [(1, smallest), (accounts, outages)] {
        let measure = format!("rollback, {count} accounts, s");
        report.add(&measure, outages.rollback, None);
        let measure = format!("lost database, {count} accounts, s");
        report.add(&measure, outages.lost_database, None);
    }
}

/// The time in which `holdfast restore` merges many spaces into an empty database, with and without
/// the bucket's rate limit.
pub(crate) async fn merge(run: Run, report: &mut Report) {
    let spaces = scaled(MERGED_SPACES, run.scale);
    let restore = |storage: &Storage| storage.run_until("restore", "Start the host");
    let prepare = async |binary| {
        let mut provider = Provider::with_accounts(binary, run.backend, 1).await;
        provider.bucket.add_spaces(spaces).await;
        provider.storage.replace_database();
        provider.bucket.take_counts();
        provider
    };

    let provider = prepare(host::binary()).await;
    let seconds = provider.seconds(restore);
    let counts = provider.bucket.take_counts();
    let necessary = counts.forwarded as f64 / BUCKET_RATE as f64;
    report.add(&format!("merge of {spaces} spaces, s"), seconds, None);
    report.add("throttled requests", counts.throttled as f64, None);
    report.add(
        "ratio to its necessary requests",
        seconds / necessary,
        AtMost(1.5),
    );

    let measure = "the same without a rate limit, s";
    compare_with_baseline(report, measure, 1.1, async |binary| {
        let provider = prepare(binary).await;
        provider.seconds(|storage| {
            provider.bucket.lift_rate_limit();
            restore(storage);
        })
    })
    .await;
}

/// The time of `holdfast verify`.
pub(crate) async fn verify(run: Run, report: &mut Report) {
    let accounts = scaled(VERIFIED_ACCOUNTS, run.scale);
    let measure = format!("verify of {accounts} accounts, s");
    compare_with_baseline(report, &measure, 0.2, async |binary| {
        let provider = Provider::with_accounts(binary, run.backend, accounts).await;
        provider.seconds(|storage| storage.run("verify"))
    })
    .await;
}

/// The time in which a running host scrubs a space of small files.
pub(crate) async fn scrub(run: Run, report: &mut Report) {
    let files = scaled(SCRUBBED_FILES, run.scale);
    let measure = format!("scrub of {files} files of 20 kB, s");
    compare_with_baseline(report, &measure, 0.2, async |binary| {
        let provider = Provider::new(binary, run.backend);
        let host = provider.storage.serve(&SERVE_FLAGS);
        let device = Device::subscribe(&host).await;
        let space = device.found();
        for number in 0..files {
            let mut content = vec![0; 20_000];
            rand::fill(&mut content[..]);
            let written = space.write_file("app.file", &number.to_string(), &mut &content[..]);
            written.unwrap();
        }
        device.client.sync().await.unwrap();
        host.flush().await;

        provider.seconds(|storage| storage.run(&format!("verify --repair {}", space.id())))
    })
    .await;
}

async fn measure_outages(accounts: usize) -> Outages {
    let provider = Provider::with_accounts(host::binary(), Backend::Postgres, accounts);
    let mut provider = provider.await;
    let subscriptions = |provider: &Provider| provider.storage.count_rows("subscriptions");

    provider.storage.postgres.as_ref().unwrap().base_backup();
    provider.add_accounts(1).await;
    provider.storage.postgres.as_mut().unwrap().fail_over();
    assert_eq!(subscriptions(&provider), accounts);
    let rollback = provider.seconds(|storage| drop(storage.serve(&[])));
    assert_eq!(subscriptions(&provider), accounts + 1);

    provider.storage.replace_database();
    let lost_database = provider.seconds(|storage| storage.run_until("restore", "Start the host"));
    assert_eq!(subscriptions(&provider), accounts + 1);

    Outages {
        rollback,
        lost_database,
    }
}

/// A host's database and its bucket, which has latency only during a measurement.
struct Provider {
    storage: Storage,
    bucket: DistantBucket,
}

impl Provider {
    fn new(binary: String, backend: Backend) -> Provider {
        let bucket = DistantBucket::start();
        bucket.set_distant(false);
        let mut storage = Storage::with_binary(binary, backend);
        storage.set_variables(bucket.variables());
        Provider { storage, bucket }
    }

    async fn with_accounts(binary: String, backend: Backend, accounts: usize) -> Provider {
        let provider = Provider::new(binary, backend);
        provider.add_accounts(accounts).await;
        provider
    }

    /// Runs the host until `count` further accounts have synced and are backed up.
    async fn add_accounts(&self, count: usize) {
        let host = self.storage.serve(&SERVE_FLAGS);
        let sign_ups =
            stream::iter(0..count).for_each_concurrent(CONCURRENT_SIGN_UPS, async |_| {
                let device = Device::subscribe(&host).await;
                for _ in 0..USER_SPACES {
                    let body = Object::from([("text", "A note")]);
                    device.found().create("app.note", body.into()).unwrap();
                }
                device.client.sync().await.unwrap();
            });
        sign_ups.await;

        host.flush().await;
        host.stop();
    }

    /// Returns how long `work` takes with the bucket's latency.
    fn seconds(&self, work: impl FnOnce(&Storage)) -> f64 {
        self.bucket.set_distant(true);
        let started = Instant::now();
        work(&self.storage);
        let seconds = started.elapsed().as_secs_f64();

        self.bucket.set_distant(false);
        seconds
    }
}

/// A device of a new account.
struct Device {
    client: Client,
    _directory: TempDir,
}

impl Device {
    async fn subscribe(host: &Host) -> Device {
        let directory = tempfile::tempdir().unwrap();
        let client = Client::open_or_create(directory.path(), None).unwrap();
        client.set_timeout(TIMEOUT);

        let origin = format!("http://{}", host.address);
        let info = HostInfo::fetch(&origin).await.unwrap();
        Box::pin(client.hosts().subscribe(&info)).await.unwrap();
        Device {
            client,
            _directory: directory,
        }
    }

    fn found(&self) -> SpaceHandle {
        self.client.found("Notes", Visibility::Private).unwrap()
    }
}
