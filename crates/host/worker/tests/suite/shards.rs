//! Workers that share the shards of one Postgres database.

mod groups;
mod interrupted;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use backup::HostBucket;
use bucket::ObjectBackend;
use link::{ConnectionId, ReadPolicy, ToFront};
use minca_record::constitution::Constitution;
use minca_record::content_id::ContentId;
use minca_record::signing::SigningKey;
use minca_sync::message::{Message, RequestId, write_want};
use store::postgres::{PostgresOptions, migrate};
use store::{ClusterSnapshot, Holder, Lease, Shard, Store, WorkerInfo, WorkerLoad};
use testkit::flaky_bucket::{FlakyBucket, PutFault};
use testkit::postgres_server::Server;
use testkit::postgres_server::proxy::Proxy;
use testkit::signer::{Draft, VersionSigner, key, space, version_id};
use testkit::{eventually, eventually_eq};
use worker::{Worker, WorkerConfig, WorkerMetrics};

use crate::support::{Front, TestWorker, decode_sync, objects};

const HOUR: Duration = Duration::from_secs(3_600);
const SHORT_LEASE: Duration = Duration::from_secs(3);
/// How long a test watches for something that must not happen.
const QUIET: Duration = Duration::from_millis(200);
const SHARDS: u32 = 8;
/// When worker 2 joins worker 1, this shard stays and [`MOVING`] moves.
const STAYING: u32 = 0;
const MOVING: u32 = 2;

fn id(number: u8) -> Holder {
    Holder([number; 16])
}

fn config(lease: Duration) -> WorkerConfig {
    WorkerConfig {
        verify_threads: 1,
        lease,
        max_request_delay: Duration::from_secs(2),
        ..WorkerConfig::default()
    }
}

fn options(url: &str) -> PostgresOptions {
    PostgresOptions::new(url, 8, HOUR).unwrap()
}

async fn open(url: &str) -> Arc<Store> {
    Arc::new(Store::open_postgres(&options(url)).await.unwrap())
}

/// One database and one bucket.
struct Cluster {
    store: Arc<Store>,
    objects: Arc<dyn ObjectBackend>,
    lease: Duration,
    server: Server,
    _folder: tempfile::TempDir,
}

impl Cluster {
    async fn new(lease: Duration) -> Cluster {
        let server = Server::start();
        let folder = tempfile::tempdir().unwrap();
        migrate(&options(&server.url()), Some(SHARDS))
            .await
            .unwrap();
        Cluster {
            store: open(&server.url()).await,
            objects: objects(&folder).await,
            lease,
            server,
            _folder: folder,
        }
    }

    async fn start(&self, number: u8) -> TestWorker {
        self.start_with(number, &self.server.url(), self.objects.clone())
            .await
    }

    async fn start_with(
        &self,
        number: u8,
        url: &str,
        objects: Arc<dyn ObjectBackend>,
    ) -> TestWorker {
        let folder = tempfile::tempdir().unwrap();
        let store = open(url).await;
        TestWorker::start_in(folder, config(self.lease), store, id(number), objects).await
    }

    /// Starts a worker with its own fault injector in front of the bucket.
    async fn start_faulty(&self, number: u8) -> (TestWorker, FlakyBucket<dyn ObjectBackend>) {
        let faults = FlakyBucket::without_faults(self.objects.clone());
        let host = self
            .start_with(number, &self.server.url(), Arc::new(faults.clone()))
            .await;
        (host, faults)
    }

    async fn snapshot(&self) -> ClusterSnapshot {
        self.store.cluster_snapshot().await.unwrap()
    }

    async fn leases(&self) -> Vec<Lease> {
        let shards = self.snapshot().await.shards;
        shards.iter().flatten().map(|status| status.lease).collect()
    }

    /// Registers a healthy worker that never acquires a lease, like one that has just crashed.
    async fn register_crashed(&self, number: u8) {
        let worker = WorkerInfo {
            id: id(number),
            name: "crashed".to_owned(),
            address: None,
            version: "0".to_owned(),
        };
        let load = WorkerLoad::default();
        self.store
            .heartbeat(&worker, load, &[], HOUR)
            .await
            .unwrap();
        let rank = store::Rank::Healthy;
        self.store.set_rank(worker.id, rank).await.unwrap();
    }

    async fn drain(&self, number: u8) {
        assert!(self.store.set_draining(id(number), true).await.unwrap());
    }

    async fn is_flushed(&self, device: &Device) -> bool {
        self.store
            .flush_backlog(&device.space.id())
            .await
            .unwrap()
            .is_none()
    }
}

/// The workers' shard counts, in ascending order.
fn counts<const N: usize>(hosts: [&TestWorker; N]) -> [i64; N] {
    let mut counts = hosts.map(|host| host.metrics.owned_shards.get());
    counts.sort_unstable();
    counts
}

fn is_leader(host: &TestWorker) -> bool {
    host.worker.leadership().borrow().is_some()
}

fn fail_heartbeats(host: &TestWorker, fails: bool) {
    host.store
        .middleware
        .fails_heartbeats
        .store(fails, Ordering::SeqCst);
}

/// A space in `shard`, and its founder.
fn space_in(store: &Store, shard: Shard) -> (SigningKey, Constitution) {
    (1..)
        .map(|number| (key(number), space(&[&key(number)], &[])))
        .find(|(_, space)| store.shard_of(&space.id()) == shard)
        .unwrap()
}

fn unique() -> u64 {
    static NEXT: AtomicU64 = AtomicU64::new(1_000);
    NEXT.fetch_add(1, Ordering::SeqCst)
}

/// The founder's device in a space of its own.
struct Device {
    space: Constitution,
    signer: VersionSigner,
    connection: u64,
}

impl Device {
    async fn join(host: &mut TestWorker, shard: u32) -> Device {
        let (founder, space) = space_in(&host.store.handle, Shard(shard));
        host.host_space(&space).await;
        let signer = VersionSigner::new(founder, &space);
        let mut device = Device {
            space,
            signer,
            connection: 0,
        };
        eventually!(device.dial(host).await);
        device
    }

    /// False after `NotOwner`. A refusal fails the test.
    async fn dial(&mut self, host: &mut TestWorker) -> bool {
        let connection = unique();
        host.front
            .admit(connection, self.space.id(), key(1).did())
            .await;
        match host.front.next(connection).await {
            ToFront::Admitted { .. } => self.connection = connection,
            ToFront::NotOwner { .. } => host.front.disconnect(connection).await,
            other => panic!("unexpected reply: {other:?}"),
        }
        self.connection == connection
    }

    async fn push(&mut self, host: &mut TestWorker) -> ContentId {
        let version = self
            .signer
            .write(&Draft::first(&unique().to_string(), "text"));
        host.front.push(self.connection, &version).await;
        version_id(&version)
    }

    async fn write(&mut self, host: &mut TestWorker) -> ContentId {
        let version = self.push(host).await;
        assert_eq!(host.front.next_stored(self.connection).await, [version]);
        version
    }

    async fn want(&self, host: &mut TestWorker, version: ContentId) {
        let write = |out: &mut Vec<u8>| write_want(out, RequestId::from(1), &[version]);
        host.front.send_sync(self.connection, write).await;
    }
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn shards_and_leadership_follow_joins_drains_and_stops() {
    let cluster = Cluster::new(HOUR).await;
    // An offline command holds one shard.
    let command = cluster
        .store
        .acquire_leases(id(9), &[Shard(5)], HOUR)
        .await
        .unwrap();
    let first = cluster.start(3).await;
    assert_eq!(counts([&first]), [7]);
    cluster.store.release_leases(&command).await.unwrap();
    eventually_eq!(counts([&first]), [8]);

    let second = cluster.start(2).await;
    let third = cluster.start(1).await;
    eventually_eq!(counts([&first, &second, &third]), [2, 3, 3]);
    assert_eq!(
        [&first, &second, &third].map(is_leader),
        [true, false, false]
    );

    cluster.drain(3).await;
    eventually_eq!(counts([&second, &third]), [4, 4]);
    eventually!(is_leader(&second) != is_leader(&third));
    assert!(first.worker.is_ready() && !is_leader(&first));

    // A drained worker serves again when no other is left.
    let stopped = tokio::join!(second.worker.stop(), third.worker.stop());
    assert_eq!(stopped, (true, true));
    eventually!(counts([&first]) == [8] && is_leader(&first));
    assert_eq!(cluster.snapshot().await.workers.len(), 1);
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn a_handover_acknowledges_commits_in_flight_and_the_new_owner_flushes_them() {
    let cluster = Cluster::new(HOUR).await;
    let mut first = cluster.start(1).await;
    let mut device = Device::join(&mut first, MOVING).await;
    let permits = first.store.middleware.block_commits().await;
    let version = device.push(&mut first).await;
    first.store.middleware.wait_for_blocked_commit().await;

    let mut second = cluster.start(2).await;
    eventually_eq!(counts([&first]), [5]);
    assert!(!device.dial(&mut first).await && !device.dial(&mut second).await);
    first.store.middleware.commits.add_permits(permits);
    assert_eq!(first.front.next_stored(device.connection).await, [version]);
    assert_eq!(first.front.next_code(device.connection).await, 1001);
    eventually!(cluster.is_flushed(&device).await);
    assert_eq!(first.metrics.segments_written.get(), 0);
    assert_eq!(first.metrics.handover_duration.get_sample_count(), 4);
    assert_eq!(
        first.front.read_policy(1, device.space.id()).await,
        ReadPolicy::Public
    );

    // The shard returns, with the writes of its other owner.
    assert!(device.dial(&mut second).await);
    device.write(&mut second).await;
    assert!(device.dial(&mut second).await);
    let sums = second.front.next_hello(device.connection).await.sums;
    assert!(second.worker.stop().await);
    eventually!(device.dial(&mut first).await);
    assert_eq!(first.front.next_hello(device.connection).await.sums, sums);
    eventually!(cluster.is_flushed(&device).await);
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn a_stop_hands_over_although_a_commit_and_the_bucket_hang() {
    let cluster = Cluster::new(HOUR).await;
    let (mut first, faults) = cluster.start_faulty(1).await;
    faults.break_puts("", PutFault::Hang);
    let mut device = Device::join(&mut first, STAYING).await;
    device.write(&mut first).await;
    let mut second = cluster.start(2).await;
    eventually_eq!(counts([&first, &second]), [4, 4]);
    // Another space of the shard hangs while it opens.
    let hangs_at_open = &first.store.middleware.hangs_at_open;
    hangs_at_open.store(true, Ordering::SeqCst);
    let mut spaces = (100..).map(|number| space(&[&key(number)], &[]));
    let opening = spaces
        .find(|space| cluster.store.shard_of(&space.id()) == Shard(STAYING))
        .unwrap();
    first.host_space(&opening).await;
    first.store.middleware.block_commits().await;
    device.push(&mut first).await;
    first.store.middleware.wait_for_blocked_commit().await;
    first.front.admit(1, opening.id(), key(1).did()).await;
    assert_eq!(first.front.next_within(1, QUIET).await, None);

    assert!(first.worker.stop().await);
    let connection = ConnectionId(1);
    assert_eq!(first.front.next(1).await, ToFront::NotOwner { connection });
    assert_eq!(first.front.next_code(device.connection).await, 1001);
    eventually!(cluster.is_flushed(&device).await);
    assert!(device.dial(&mut second).await);
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn a_crashed_worker_that_is_still_registered_is_handed_only_four_leases() {
    let cluster = Cluster::new(HOUR).await;
    let host = cluster.start(1).await;
    cluster.drain(1).await;
    cluster.register_crashed(2).await;
    // One of the four leases is the leader's.
    eventually_eq!(host.metrics.unowned_shards.get(), 3);
    tokio::time::sleep(QUIET).await;
    assert_eq!(counts([&host]), [5]);

    cluster.store.deregister(id(2)).await.unwrap();
    eventually!(counts([&host]) == [8] && is_leader(&host));
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn shards_released_to_a_worker_that_stops_too_are_flushed() {
    let cluster = Cluster::new(HOUR).await;
    let mut host = cluster.start(1).await;
    let mut device = Device::join(&mut host, MOVING).await;
    device.write(&mut host).await;
    cluster.register_crashed(2).await;
    eventually_eq!(host.metrics.unowned_shards.get(), 4);
    let stop_successor = async {
        eventually!(cluster.snapshot().await.workers[0].is_draining);
        tokio::time::sleep(QUIET).await;
        assert_eq!(
            counts([&host]),
            [4],
            "an unresponsive successor gets no more shards"
        );
        cluster.drain(2).await;
    };
    assert!(tokio::join!(host.worker.stop(), stop_successor).0);
    assert!(cluster.is_flushed(&device).await);
    assert_eq!(cluster.leases().await, []);
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn an_expired_owner_serves_nothing_leaves_the_bucket_intact_and_rejoins() {
    let cluster = Cluster::new(SHORT_LEASE).await;
    let bucket = HostBucket::new(cluster.objects.clone(), "").unwrap();
    let (mut first, faults) = cluster.start_faulty(1).await;
    faults.break_puts("host/carried", PutFault::Hang);
    let mut device = Device::join(&mut first, STAYING).await;
    let space = device.space.id();
    let stale = device.connection;
    eventually!(faults.broken_puts() > 0);
    let revision = cluster
        .store
        .pending_metadata_backup(&space)
        .await
        .unwrap()
        .unwrap()
        .row
        .revision;
    let mut second = cluster.start(2).await;

    fail_heartbeats(&first, true);
    eventually!(device.dial(&mut second).await);
    let version = device.write(&mut second).await;
    assert!(!device.dial(&mut first).await && !first.worker.is_ready());
    device.connection = stale;
    device.want(&mut first, version).await;
    while let Some(reply) = first.front.next_within(stale, QUIET).await {
        assert!(!matches!(decode_sync(reply), Some(Message::Versions(_))));
    }
    eventually!(is_leader(&second) && !is_leader(&first));

    // The first worker's pending PUT must not replace the newer metadata backup.
    second
        .host_space_with_key(&device.space, Some(key(5).did()))
        .await;
    eventually!(
        bucket
            .get_metadata(&space)
            .await
            .is_ok_and(|metadata| metadata.read_key.is_some())
    );
    faults.release();
    tokio::time::sleep(QUIET).await;
    assert!(bucket.get_metadata(&space).await.unwrap().revision > revision);
    assert!(first.metrics.jobs.runs("metadata_repair", "ok") > 0);

    fail_heartbeats(&first, false);
    assert_eq!(first.front.next_code(stale).await, 1001);
    eventually_eq!(counts([&first, &second]), [4, 4]);
    eventually!(first.worker.is_ready() && !first.worker.has_failed());
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn a_database_outage_longer_than_the_lease_moves_no_shard() {
    let cluster = Cluster::new(SHORT_LEASE).await;
    let proxies = [(); 2].map(|()| Proxy::start(&cluster.server));
    let mut first = cluster
        .start_with(1, &proxies[0].url(), cluster.objects.clone())
        .await;
    let mut device = Device::join(&mut first, STAYING).await;
    let version = device.write(&mut first).await;
    let second = cluster
        .start_with(2, &proxies[1].url(), cluster.objects.clone())
        .await;
    eventually_eq!(counts([&first, &second]), [4, 4]);
    let leases = cluster.leases().await;

    proxies.iter().for_each(Proxy::refuse);
    eventually!(cluster.leases().await.is_empty());
    device.want(&mut first, version).await;
    proxies[1].stop_refusing();
    eventually!(counts([&second]) >= [4]);
    tokio::time::sleep(QUIET).await;
    proxies[0].stop_refusing();
    while !matches!(
        first.front.next_sync(device.connection).await,
        Message::Versions(_)
    ) {}
    assert_eq!(cluster.leases().await, leases);
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn a_failing_store_refuses_no_handshake() {
    let mut host = TestWorker::start(config(HOUR)).await;
    let (_, space) = space_in(&host.store.handle, Shard(0));
    host.host_space(&space).await;
    host.store
        .middleware
        .fails_lookups
        .store(true, Ordering::SeqCst);
    assert_eq!(
        host.front.read_policy(1, space.id()).await,
        ReadPolicy::Unavailable
    );
    host.front.admit(2, space.id(), key(1).did()).await;
    let connection = ConnectionId(2);
    assert_eq!(host.front.next(2).await, ToFront::NotOwner { connection });
    host.store
        .middleware
        .fails_lookups
        .store(false, Ordering::SeqCst);
    host.front.join(3, space.id(), key(1).did()).await;
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn a_socket_is_replaced_across_front_ends() {
    let host = TestWorker::start(config(HOUR)).await;
    let (_, space) = space_in(&host.store.handle, Shard(0));
    host.host_space(&space).await;
    let (_, store, folder) = host.stop().await;
    let stores = Arc::clone(&store.handle).into();
    let bucket = HostBucket::new(objects(&folder).await, "").unwrap();
    let metrics = WorkerMetrics::register(&instrumentation::Registry::new()).unwrap();
    let (multiplexer, end) = link::Multiplexer::new();
    let node = key(900).did();
    let worker = Worker::start(config(HOUR), node, id(1), stores, bucket, end, metrics);
    let _worker = worker.await.unwrap();

    // Both front-ends use the same connection id.
    let [mut first, mut second] = [(); 2].map(|()| Front::new(multiplexer.connect_local()));
    first.join(1, space.id(), key(1).did()).await;
    second.join(1, space.id(), key(1).did()).await;
    assert_eq!(first.next_code(1).await, 4009);
    first.disconnect(1).await;
    first.join(2, space.id(), key(1).did()).await;
    assert_eq!(second.next_code(1).await, 4009);
}
