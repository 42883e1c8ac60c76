//! One host in several processes, over one database, one bucket and one key, and the accounts that
//! subscribe there.

mod processes;
mod subscriber;

use std::cell::Cell;
use std::time::Duration;

use holdfast::host_key::bucket_secret_in;
use hosting::document::{document_name, read};
use hosting::subscription::{Subscription, SubscriptionId};
use member::client::{Connection, Options};
use member::hosts::own_space;
use member::identity::Account;
use member::randomness::{SystemRandomness, random_bytes};
use member::raw::{HttpAnswer, http};
use member::replica::Replica;
use member::space::Space;
use minca_record::constitution::Visibility;
use minca_record::derive::identity_key;
use minca_record::did::Did;
use minca_record::file_name::encode_file_name;
use minca_record::version::Version;
use store::postgres::PostgresOptions;
use store::{
    ClusterStore, PostgresStore, Shard, Store, SubscriptionChange, Subscriptions, Written,
};
use tempfile::TempDir;

use crate::kit::{HEARD, WAIT, body, found_by, hold_none, metrics_at, now, replica};
use crate::postgres::divide;
use crate::served::{LOG, Process, Served};
use subscriber::Subscriber;
use testkit::eventually;
use testkit::postgres_server::Server;

/// One for each of two processes.
const SHARDS: u32 = 2;

const LEASE_SECONDS: u32 = 5;

/// How long it may take until another process does what one did that was killed.
const TAKEN_OVER_WITHIN: Duration = Duration::from_secs(90);

/// What the processes of a host have in common.
struct Site {
    store: PostgresStore,
    server: Server,
    folder: TempDir,
    first_shard: Cell<u32>,
}

impl Site {
    async fn prepare() -> Site {
        let server = Server::start();
        divide(&server, SHARDS).await;
        let lease = Duration::from_secs(LEASE_SECONDS.into());
        let options = PostgresOptions::new(&server.url(), 2, lease).unwrap();
        Site {
            store: PostgresStore::open(&options).await.unwrap(),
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
            format!("--log-filter={HEARD}"),
            "--hosting-enabled=true".to_owned(),
            // Tests poll by dialling.
            "--limits-new-sockets-per-second=1000".to_owned(),
        ];
        let flags = flags.each_ref().map(String::as_str);
        Process::start(&self.folder.path().join(name), &flags)
    }

    /// Starts two processes with one shard each. The first is the leader.
    async fn start_two(&self) -> [Served; 2] {
        let snapshot = async || self.store.cluster_snapshot().await.unwrap();
        let first = self.start("first", LEASE_SECONDS).serves();
        let id = snapshot().await.workers[0].info.id;
        let second = self.start("second", LEASE_SECONDS).serves();
        for served in [&first, &second] {
            eventually!(metric(served, "minca_host_shards_owned").await == 1);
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

    /// Looks at all that the processes logged, and at the metrics of those that serve: nothing there
    /// names a subscription, an account or a space.
    async fn look_back(&self, serving: &[&Served]) {
        let mut secrets = vec![self.server.url()];
        for space in self.store.carried(None, 1_000).await.unwrap() {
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
        assert!(!logged.is_empty(), "nothing was logged to look at");
        for served in serving {
            secrets.push(host(served).to_string());
            let metrics = metrics_at(served.metrics_listening).await;
            hold_none(&secrets, &logged, &metrics);
        }
    }

    /// A subscription as the bucket has it.
    fn documented(&self, id: &SubscriptionId) -> Option<Subscription> {
        let name = document_name(id);
        let parts = name.split('/').map(encode_file_name);
        let bucket = self.folder.path().join("bucket");
        let document = std::fs::read(parts.fold(bucket, |at, part| at.join(part))).ok()?;
        let secret = bucket_secret_in(&self.folder.path().join("host.key")).unwrap();
        Some(read(&name, &document, &secret).unwrap())
    }

    /// A subscription as database and bucket both have it.
    async fn kept(&self, id: &SubscriptionId) -> Option<Subscription> {
        let kept = self.store.subscription(id).await.unwrap();
        assert_eq!(self.documented(id), kept);
        kept
    }

    /// Notes that a subscription is paid, as whatever takes payments does.
    async fn pay(&self, id: SubscriptionId, until: u64) {
        let mut subscription = Subscription::new(id, now().seconds());
        subscription.pay_until(until);
        let change = SubscriptionChange::new(&subscription, None);
        let written = self.store.write_subscription(&change).await;
        assert_eq!(written.unwrap(), Written::Now);
    }

    /// An account with a subscription that is paid, and whose carry space is in a shard.
    async fn subscriber(&self, host: Did, shard: Shard) -> Subscriber {
        let account = Account::new(&mut SystemRandomness).unwrap();
        let key = identity_key(&random_bytes::<32>(&mut SystemRandomness).unwrap());
        let mut spaces =
            (0..).map(|generation| own_space::carry_space(&account, &host, generation).unwrap());
        let space = spaces
            .find(|it| self.store.shard_of(&it.id()) == shard)
            .unwrap();
        let id = SubscriptionId::Account(key.did());
        self.pay(id, now().seconds() + 24 * 60 * 60).await;
        Subscriber {
            id,
            key,
            carry: device(&account, &space),
            account,
        }
    }

    /// One more space of an account, in a shard.
    fn found_in(&self, shard: Shard, account: &Account) -> Space {
        loop {
            let space = found_by(account, Visibility::Private);
            if self.store.shard_of(&space.id()) == shard {
                return space;
            }
        }
    }
}

/// The host's DID.
fn host(served: &Served) -> Did {
    served.url.pin().unwrap()
}

/// A new device of an account.
fn device(account: &Account, space: &Space) -> Replica {
    replica(space, account.new_device(&mut SystemRandomness).unwrap())
}

async fn send(served: &Served, call: &[u8]) -> HttpAnswer {
    http(served.listening, call, WAIT).await.unwrap()
}

/// Connects a device once it is let in: a pass may be yet to be read, or a lease to run out.
async fn connect(served: &Served, device: &mut Replica) -> Connection {
    let mut connection = None;
    until("a device is let in", async || {
        match Connection::open(&served.url, device, Options::default()).await {
            Ok(opened) => connection = Some(opened),
            Err(error) if error.is_not_let_in() => {}
            Err(error) => assert!(error.to_string().contains("1013"), "{error}"),
        }
        connection.is_some()
    })
    .await;
    connection.unwrap()
}

/// Waits until something is so.
async fn until(what: &str, mut is_so: impl AsyncFnMut() -> bool) {
    let wait = async {
        eventually!(is_so().await);
    };
    let came = tokio::time::timeout(TAKEN_OVER_WITHIN, wait).await;
    came.unwrap_or_else(|_| panic!("waited for long until {what}"));
}

/// What a new device of an account finds at a process.
async fn found_at(served: &Served, account: &Account, space: &Space) -> Replica {
    let mut device = device(account, space);
    let mut connection = connect(served, &mut device).await;
    let level = connection.sync_until_level(&mut device, WAIT).await;
    level.unwrap();
    connection.close(&mut device).await;
    device
}

/// Has a version stored that a device wrote, and returns as soon as that is said.
async fn store(connection: &mut Connection, device: &mut Replica, version: &Version) {
    connection.push(device, version).await.unwrap();
    let (id, node) = (version.id(), connection.node());
    let is_stored = |device: &Replica| device.holdings().is_stored_by(&id, &node);
    connection.drive(device, WAIT, is_stored).await.unwrap();
}

/// Writes a note, and has it stored.
async fn write(connection: &mut Connection, device: &mut Replica, text: &str) -> Version {
    let version = device.create("app.note", body(text), now()).unwrap();
    store(connection, device, &version).await;
    version
}

/// What a process counted under a name; 0 where it counted nothing.
async fn metric(served: &Served, name: &str) -> u64 {
    let metrics = metrics_at(served.metrics_listening).await;
    let mut counted = metrics.lines().filter_map(|line| line.strip_prefix(name));
    let counted = counted.find_map(|rest| rest.strip_prefix(' '));
    counted.map_or(0, |count| count.parse().unwrap())
}
