//! Fixture for subscriptions on a host of several processes that share a database, bucket and key.

mod processes;
mod subscriber;

use std::cell::Cell;
use std::time::Duration;

use billing::document::{decode, document_name};
use billing::subscription::Subscription;
use minca_client::advanced::connection::{Connection, Options};
use minca_client::advanced::hosts::account_spaces;
use minca_client::advanced::identity::randomness::random_bytes;
use minca_client::advanced::replica::Replica;
use minca_client::{Account, Space, SystemRandomness};
use minca_hosting::subscription::SubscriptionId;
use minca_record::constitution::Visibility;
use minca_record::derive::identity_key;
use minca_record::did::Did;
use minca_record::file_name::encode_file_name;
use minca_record::version::Version;
use server::storage::host_key::read_bucket_secret;
use store::postgres::PostgresOptions;
use store::{Shard, Store, SubscriptionChange, WriteOutcome};
use tempfile::TempDir;
use testkit::eventually;
use testkit::postgres_server::Server;
use testkit::raw_client::{HttpResponse, http};

use crate::support::{
    LOG, LOG_FILTER, Process, RunningHost, WAIT, assert_no_secrets, body, migrate_with_shards,
    new_device, new_space_for, now, scrape_metrics,
};
use subscriber::Subscriber;

/// One shard for each of the two processes.
const SHARDS: u32 = 2;

const LEASE_SECONDS: u32 = 5;

/// The time allowed for a process to take over from one that was killed.
const TAKEOVER_TIMEOUT: Duration = Duration::from_secs(90);

/// The state shared by the host's processes.
struct Deployment {
    store: Store,
    server: Server,
    folder: TempDir,
    first_shard: Cell<u32>,
}

impl Deployment {
    async fn prepare() -> Deployment {
        let server = Server::start();
        migrate_with_shards(&server, SHARDS).await;
        let lease = Duration::from_secs(LEASE_SECONDS.into());
        let options = PostgresOptions::new(&server.url(), 2, lease).unwrap();
        Deployment {
            store: Store::open_postgres(&options).await.unwrap(),
            server,
            first_shard: Cell::new(0),
            folder: tempfile::tempdir().unwrap(),
        }
    }

    /// Starts a process of the host.
    fn start(&self, name: &str, lease_seconds: u32) -> Process {
        let path = |name: &str| self.folder.path().join(name).display().to_string();
        let flags = [
            format!("--store-url={}", self.server.url()),
            format!("--bucket-folder={}", path("bucket")),
            format!("--host-key={}", path("host.key")),
            format!("--lease-ttl={lease_seconds}s"),
            format!("--log-filter={LOG_FILTER}"),
            "--hosting-enabled=true".to_owned(),
        ];
        let flags = flags.each_ref().map(String::as_str);
        Process::start(&self.folder.path().join(name), &flags)
    }

    /// Starts two processes with one shard each. The first is the leader.
    async fn start_two(&self) -> [RunningHost; 2] {
        let snapshot = async || self.store.cluster_snapshot().await.unwrap();
        let first = self.start("first", LEASE_SECONDS).until_serving();
        let id = snapshot().await.workers[0].info.id;
        let second = self.start("second", LEASE_SECONDS).until_serving();
        for process in [&first, &second] {
            eventually!(metric(process, "minca_host_shards_owned").await == 1);
        }
        let snapshot = snapshot().await;
        assert_eq!(snapshot.leader.unwrap().lease.holder, id);
        self.first_shard
            .set(snapshot.shards_of(id).next().unwrap().0);
        [first, second]
    }

    /// The shard of the first (0) or second (1) process.
    fn shard(&self, process: u32) -> Shard {
        Shard((self.first_shard.get() + process) % SHARDS)
    }

    /// Asserts that no log, and no metric of a `serving` process, contains a subscription, account
    /// or space id.
    async fn assert_no_leaks(&self, serving: &[&RunningHost]) {
        let mut secrets = vec![self.server.url()];
        for space in self.store.hosted_spaces(None, 1_000).await.unwrap() {
            secrets.push(space.space.to_string());
            secrets.extend(space.read_key.map(|key| key.to_string()));
        }
        for subscription in self.store.subscriptions(None, 1_000).await.unwrap() {
            secrets.push(subscription.id.to_string());
            secrets.extend(subscription.carry.map(|carry| carry.account.to_string()));
        }
        let mut logged = String::new();
        for entry in std::fs::read_dir(self.folder.path()).unwrap() {
            let log = entry.unwrap().path().join(LOG);
            logged += &std::fs::read_to_string(log).unwrap_or_default();
        }
        assert!(!logged.is_empty(), "no logs were captured");
        for process in serving {
            secrets.push(host_did(process).to_string());
            let metrics = scrape_metrics(process.metrics_address).await;
            assert_no_secrets(&secrets, &logged, &metrics);
        }
    }

    /// Reads a subscription's backup from the bucket.
    fn subscription_backup(&self, id: &SubscriptionId) -> Option<Subscription> {
        let name = document_name(id);
        let parts = name.split('/').map(encode_file_name);
        let bucket = self.folder.path().join("bucket");
        let document = std::fs::read(parts.fold(bucket, |at, part| at.join(part))).ok()?;
        let secret = read_bucket_secret(&self.folder.path().join("host.key")).unwrap();
        Some(decode(&name, &document, &secret).unwrap())
    }

    /// Returns a subscription, asserting that the database and the bucket agree on it.
    async fn stored_subscription(&self, id: &SubscriptionId) -> Option<Subscription> {
        let stored = self.store.subscription(id).await.unwrap();
        assert_eq!(self.subscription_backup(id), stored);
        stored
    }

    /// Records a payment, as a billing integration would.
    async fn pay(&self, id: SubscriptionId, until: u64) {
        let mut subscription = Subscription::new(id, now().seconds());
        subscription.extend_paid_until(until);
        let change = SubscriptionChange::new(&subscription, None);
        let written = self.store.write_subscription(&change).await;
        assert_eq!(written.unwrap(), WriteOutcome::Written);
    }

    /// Creates an account with a paid subscription whose carry space is in `shard`.
    async fn subscriber(&self, host: Did, shard: Shard) -> Subscriber {
        let account = Account::new(&mut SystemRandomness).unwrap();
        let key = identity_key(&random_bytes::<32>(&mut SystemRandomness).unwrap());
        let mut spaces = (0..)
            .map(|generation| account_spaces::carry_space(&account, &host, generation).unwrap());
        let space = spaces
            .find(|space| self.store.shard_of(&space.id()) == shard)
            .unwrap();
        let id = SubscriptionId::Account(key.did());
        self.pay(id, now().seconds() + 24 * 60 * 60).await;
        Subscriber {
            id,
            key,
            carry: new_device(&account, &space),
            account,
        }
    }

    /// Creates a space for `account` whose id falls in `shard`.
    fn new_space_in(&self, shard: Shard, account: &Account) -> Space {
        loop {
            let space = new_space_for(account, Visibility::Private);
            if self.store.shard_of(&space.id()) == shard {
                return space;
            }
        }
    }
}

fn host_did(process: &RunningHost) -> Did {
    process.url.pin().unwrap()
}

async fn send(process: &RunningHost, request: &[u8]) -> HttpResponse {
    http(process.address, request, WAIT).await.unwrap()
}

/// Retries until the device is admitted. A pass may still be unprocessed, or a lease not yet
/// expired.
async fn connect(process: &RunningHost, device: &mut Replica) -> Connection {
    let mut connection = None;
    until("a device is admitted", async || {
        match Connection::open(&process.url, device, Options::default()).await {
            Ok(opened) => connection = Some(opened),
            Err(error) if error.is_admission_denied() => {}
            Err(error) => assert!(error.to_string().contains("1013"), "{error}"),
        }
        connection.is_some()
    })
    .await;
    connection.unwrap()
}

/// Polls until `condition` is true.
async fn until(description: &str, mut condition: impl AsyncFnMut() -> bool) {
    let wait = async {
        eventually!(condition().await);
    };
    let result = tokio::time::timeout(TAKEOVER_TIMEOUT, wait).await;
    result.unwrap_or_else(|_| panic!("timed out waiting until {description}"));
}

/// Syncs a new device of `account` from one process.
async fn sync_new_device(process: &RunningHost, account: &Account, space: &Space) -> Replica {
    let mut device = new_device(account, space);
    let mut connection = connect(process, &mut device).await;
    let synced = connection.sync_until_level(&mut device, WAIT).await;
    synced.unwrap();
    connection.close(&mut device).await;
    device
}

/// Pushes a version and returns as soon as it is acknowledged.
async fn push_until_stored(connection: &mut Connection, device: &mut Replica, version: &Version) {
    connection.push(device, version).await.unwrap();
    let id = version.id();
    let node = connection.node();
    let is_stored = |device: &Replica| device.store().confirmations().is_stored_by(&id, &node);
    connection.drive(device, WAIT, is_stored).await.unwrap();
}

/// Writes a note and waits for its acknowledgement.
async fn write(connection: &mut Connection, device: &mut Replica, text: &str) -> Version {
    let version = device.create("app.note", body(text), now()).unwrap();
    push_until_stored(connection, device, &version).await;
    version
}

/// The value of a metric, or 0 if it is absent.
async fn metric(process: &RunningHost, name: &str) -> u64 {
    let metrics = scrape_metrics(process.metrics_address).await;
    let mut values = metrics.lines().filter_map(|line| line.strip_prefix(name));
    let values = values.find_map(|rest| rest.strip_prefix(' '));
    values.map_or(0, |count| count.parse().unwrap())
}
