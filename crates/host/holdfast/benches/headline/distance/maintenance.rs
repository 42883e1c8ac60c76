//! How long recoveries and checks take with a distant bucket.

use std::time::Instant;

use futures::{StreamExt, stream};
use minca_client::json::Object;
use minca_client::{Client, HostInfo, SpaceHandle, Visibility};
use tempfile::TempDir;

use super::compare_with_baseline;
use super::setup::DistantBucket;
use crate::client::TIMEOUT;
use crate::host::{self, Backend, Host, Storage};
use crate::report::Report;
use crate::report::Target::AtMost;
use crate::{Run, scaled};

const ACCOUNTS: usize = 1_000;
/// The baseline's outage is linear and long, so it is extrapolated from this many accounts.
const MAX_BASELINE_ACCOUNTS: usize = 200;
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
    let current = outages_per_account(&host::binary(), accounts, "", report).await;

    let Ok(binary) = std::env::var("BASELINE") else {
        return eprintln!("  set BASELINE to check the targets");
    };
    let accounts = accounts.min(MAX_BASELINE_ACCOUNTS);
    let baseline = outages_per_account(&binary, accounts, "baseline, ", report).await;

    let ratio = current.rollback / baseline.rollback;
    report.add("rollback, ratio per further account", ratio, AtMost(0.1));
    let ratio = current.lost_database / baseline.lost_database;
    let measure = "lost database, ratio per further account";
    report.add(measure, ratio, AtMost(0.25));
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

/// Reports the outages of a host with `accounts`, and returns what each further account adds.
async fn outages_per_account(
    binary: &str,
    accounts: usize,
    label: &str,
    report: &mut Report,
) -> Outages {
    let smallest = measure_outages(binary, 1).await;
    let outages = measure_outages(binary, accounts).await;

    for (count, outages) in [(1, smallest), (accounts, outages)] {
        let measure = format!("{label}rollback, {count} accounts, s");
        report.add(&measure, outages.rollback, None);
        let measure = format!("{label}lost database, {count} accounts, s");
        report.add(&measure, outages.lost_database, None);
    }

    let further = (accounts - 1) as f64;
    Outages {
        rollback: (outages.rollback - smallest.rollback) / further,
        lost_database: (outages.lost_database - smallest.lost_database) / further,
    }
}

async fn measure_outages(binary: &str, accounts: usize) -> Outages {
    let provider = Provider::with_accounts(binary.to_owned(), Backend::Postgres, accounts);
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
