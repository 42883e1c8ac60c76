//! Control changes that a third process makes to two workers on one Postgres database.

use std::assert_matches;
use std::sync::Arc;
use std::time::Duration;

use backup::DeletionKind;
use billing::document::BucketSecret;
use billing::policy::Policy;
use billing::subscription::Subscription;
use bucket::ObjectBackend;
use minca_hosting::subscription::SubscriptionId;
use minca_record::constitution::Constitution;
use store::postgres::{PostgresOptions, migrate};
use store::{
    Control, ControlError, Holder, NewSpace, Scope, Shard, Store, SubscriptionChange,
    SuspensionTarget,
};
use testkit::flaky_bucket::{FlakyBucket, PutFault};
use testkit::postgres_server::Server;
use testkit::signer::{VersionSigner, key, space};
use testkit::{eventually, eventually_eq};
use worker::{Hosting, Stores, WorkerConfig};

use super::fixture::{Account, new_record};
use crate::support::{TestWorker, objects};

const HOUR: Duration = Duration::from_secs(3_600);
const SHARDS: u32 = 4;

struct Cluster {
    store: Arc<Store>,
    control: Control,
    bucket: FlakyBucket<dyn ObjectBackend>,
    options: PostgresOptions,
    server: Server,
    _folder: tempfile::TempDir,
}

impl Cluster {
    async fn new() -> Cluster {
        let server = Server::start();
        let folder = tempfile::tempdir().unwrap();
        let options = PostgresOptions::new(&server.url(), 8, HOUR).unwrap();
        migrate(&options, Some(SHARDS)).await.unwrap();
        let store = Arc::new(Store::open_postgres(&options).await.unwrap());
        Cluster {
            control: Control::new(store.clone()).with_timeout(testkit::poll::TIMEOUT),
            store,
            bucket: FlakyBucket::without_faults(objects(&folder).await),
            options,
            server,
            _folder: folder,
        }
    }

    async fn worker(&self, id: u8) -> TestWorker {
        let store = Arc::new(Store::open_postgres(&self.options).await.unwrap());
        let stores = Stores {
            spaces: store.clone(),
            hosting: Some(Hosting {
                store,
                policy: Policy::free(None).into(),
                secret: Arc::new(BucketSecret::from_host_seed(&[0; 32])),
            }),
        };
        let config = WorkerConfig {
            verify_threads: 1,
            ..WorkerConfig::default()
        };
        let folder = tempfile::tempdir().unwrap();
        let bucket = Arc::new(self.bucket.clone());
        TestWorker::start_with(folder, config, stores, Holder([id; 16]), bucket).await
    }

    async fn two_workers(&self) -> [TestWorker; 2] {
        let workers = [self.worker(1).await, self.worker(2).await];
        eventually!(
            workers
                .iter()
                .all(|worker| worker.metrics.owned_shards.get() == 2)
        );
        workers
    }

    /// Spaces in the matching shards, each with its founder's signer.
    fn spaces<const N: usize>(
        &self,
        matches: impl Fn(Shard) -> bool,
    ) -> [(Constitution, VersionSigner); N] {
        let mut spaces = (1..).filter_map(|number| {
            let space = space(&[&key(number)], &[]);
            let signer = VersionSigner::new(key(number), &space);
            matches(self.store.shard_of(&space.id())).then_some((space, signer))
        });
        std::array::from_fn(|_| spaces.next().unwrap())
    }
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn passes_suspension_and_detach_reach_another_workers_peers() {
    let cluster = Cluster::new().await;
    let store = &cluster.store;
    let control = &cluster.control;
    let mut workers = cluster.two_workers().await;
    let mut account = Account::new(1);
    let carry = NewSpace::from(&account.carry);
    workers.sort_by_key(|worker| worker.worker.owns_shard(store.shard_of(&carry.space)));
    let [mut owner, mut carry_owner] = workers;
    let [(club, _)] = cluster.spaces(|shard| owner.worker.owns_shard(shard));
    let mut subscription = Subscription::new(SubscriptionId::Account(account.did()), 1);
    subscription.carry = Some(account.carry());
    let change = SubscriptionChange {
        space: Some(&carry),
        ..SubscriptionChange::new(&subscription, None)
    };
    store.write_subscription(&change).await.unwrap();
    carry_owner
        .front
        .admit_with_key(1, carry.space, account.did(), carry.read_key.unwrap())
        .await;
    carry_owner.front.next(1).await;
    carry_owner.front.push(1, &account.pass(&club, None)).await;
    carry_owner.front.next_stored(1).await;
    owner.front.join(2, club.id(), account.did()).await;

    // The handler crashes after its commit, so no notification is sent.
    let target = SuspensionTarget::Account(account.did());
    store.set_suspended(&target, true).await.unwrap();
    assert_eq!(carry_owner.front.next_code(1).await, 4003);
    assert_eq!(owner.front.next_code(2).await, 4003);
    store.set_suspended(&target, false).await.unwrap();
    control
        .wait_applied(Scope::Account(account.did()))
        .await
        .unwrap();
    owner.front.join(3, club.id(), account.did()).await;

    // The suspension wrote new revisions.
    subscription = store.subscription(&subscription.id).await.unwrap().unwrap();
    let replaces = Some(subscription.revision);
    subscription.detach();
    let change = SubscriptionChange::new(&subscription, replaces);
    store.write_subscription(&change).await.unwrap();
    control
        .wait_applied(Scope::Subscription(subscription.id))
        .await
        .unwrap();
    assert_eq!(owner.metrics.open_spaces.get(), 0);
    assert_eq!(owner.front.next_code(3).await, 4003);
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn a_dead_owner_delays_only_its_own_shard_and_its_successor_finishes_the_work() {
    let cluster = Cluster::new().await;
    let store = &cluster.store;
    let control = &cluster.control;
    let dead = store
        .acquire_leases(Holder([9; 16]), &[Shard(0)], HOUR)
        .await
        .unwrap();
    let worker = cluster.worker(1).await;
    let [(healthy, _)] = cluster.spaces(|shard| shard != Shard(0));
    let [(stranded, _)] = cluster.spaces(|shard| shard == Shard(0));
    let short_timeout = control.clone().with_timeout(Duration::from_millis(100));
    let result = short_timeout.host_space(&NewSpace::from(&stranded)).await;
    assert_matches!(result, Err(ControlError::Pending));
    control.host_space(&NewSpace::from(&healthy)).await.unwrap();
    assert!(control.delete(healthy.id()).await.unwrap());
    eventually_eq!(worker.metrics.deletions.count(DeletionKind::Space), 1);

    let flush = tokio::spawn(async move { short_timeout.flush().await });
    eventually_eq!(store.flush_status().await.unwrap().len(), 1);
    assert!(!flush.is_finished());
    store.release_leases(&dead).await.unwrap();
    flush.await.unwrap().unwrap();
    assert_eq!(
        store.pending_metadata_backup(&stranded.id()).await.unwrap(),
        None
    );
    control
        .wait_applied(Scope::Space(stranded.id()))
        .await
        .unwrap();
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn flush_and_pause_cover_all_workers_and_a_hung_flush_delays_no_other_change() {
    let cluster = Cluster::new().await;
    let store = &cluster.store;
    let control = &cluster.control;
    let mut workers = cluster.two_workers().await;
    for host in &mut workers {
        let [(space, mut signer)] = cluster.spaces(|shard| host.worker.owns_shard(shard));
        control.host_space(&NewSpace::from(&space)).await.unwrap();
        host.front.join(1, space.id(), key(1).did()).await;
        host.front.push(1, &new_record(&mut signer, "a")).await;
        host.front.next_stored(1).await;
    }
    control.flush().await.unwrap();
    assert!(
        workers
            .iter()
            .all(|worker| worker.metrics.segments_written.get() == 1)
    );

    let [first, mut second] = workers;
    let [(deleted, _), (hung, _)] = cluster.spaces(|shard| second.worker.owns_shard(shard));
    cluster
        .bucket
        .break_puts(&hung.id().to_string(), PutFault::Hang);
    control.host_space(&NewSpace::from(&hung)).await.unwrap();
    let flusher = control.clone();
    let pauser = control.clone();
    let flush = tokio::spawn(async move { flusher.flush().await });
    eventually!(cluster.bucket.broken_puts() > 0);

    let step = second.control.maintenance_permit().await.unwrap().unwrap();
    let pause = tokio::spawn(async move { pauser.pause().await });
    eventually!(first.worker.is_paused() && second.worker.is_paused());
    assert!(control.delete(deleted.id()).await.unwrap());
    assert_eq!(second.front.next_code(1).await, 4003);
    eventually_eq!(
        store.workers_pending_pause_ack(1).await.unwrap(),
        [Holder([2; 16])]
    );
    assert!(!pause.is_finished() && !flush.is_finished());
    drop(step);
    pause.await.unwrap().unwrap();

    // A failover loses the pause.
    cluster
        .server
        .run_sql("UPDATE bucket_pause SET is_paused = false, version = 0");
    eventually!(store.pause_state().await.unwrap().is_paused);

    let third = cluster.worker(3).await;
    assert!(third.worker.is_paused());
    let deletions = || {
        [&first, &second, &third].map(|worker| worker.metrics.deletions.count(DeletionKind::Space))
    };
    assert_eq!(deletions(), [0; 3]);
    control.resume().await.unwrap();
    eventually_eq!(store.references(&deleted.id()).await.unwrap(), None);
}
