//! A host with subscriptions, and accounts that write in their carry spaces.

use std::sync::Arc;
use std::time::Duration;

use billing::document::BucketSecret;
use billing::policy::Policy;
use billing::subscription::Subscription;
use bucket::ObjectBackend;
use link::{ConnectionId, ToFront};
use minca_hosting::constants::PASSES;
use minca_hosting::pass::{pass_body, pass_key};
use minca_hosting::subscription::{Carry, SubscriptionId};
use minca_record::constitution::Constitution;
use minca_record::content_id::ContentId;
use minca_record::derive::SpaceKey;
use minca_record::did::Did;
use minca_record::json::Object;
use minca_record::signing::SigningKey;
use store::{Holder, NewSpace, Store, StoreMetrics, SubscriptionChange, WriteOutcome};
use testkit::sqlite::Database;
use tokio::time::timeout;
use worker::{Hosting, Stores, WorkerConfig};

use crate::support::{TestWorker, objects, open};
use testkit::accounts;
pub(crate) use testkit::poll::TIMEOUT;
use testkit::signer::{Draft, VersionSigner, key, text, version_id};

pub(crate) fn config() -> WorkerConfig {
    WorkerConfig {
        verify_threads: 1,
        flush_after: Duration::from_millis(10),
        compact_after: Duration::from_millis(100),
        ..WorkerConfig::default()
    }
}

/// A host with subscriptions.
pub(crate) struct Fixture {
    pub(crate) host: TestWorker,
    pub(crate) store: Arc<Store>,
    store_metrics: StoreMetrics,
}

impl Fixture {
    pub(crate) async fn start() -> Fixture {
        Fixture::start_in(tempfile::tempdir().unwrap(), true).await
    }

    /// Starts on an existing folder. Without `has_hosting`, passes are not applied.
    pub(crate) async fn start_in(folder: tempfile::TempDir, has_hosting: bool) -> Fixture {
        Fixture::start_with(folder, config(), has_hosting).await
    }

    pub(crate) async fn start_with(
        folder: tempfile::TempDir,
        config: WorkerConfig,
        has_hosting: bool,
    ) -> Fixture {
        let objects = objects(&folder).await;
        Fixture::start_with_bucket(folder, config, has_hosting, objects).await
    }

    pub(crate) async fn start_with_bucket(
        folder: tempfile::TempDir,
        config: WorkerConfig,
        has_hosting: bool,
        objects: Arc<dyn ObjectBackend>,
    ) -> Fixture {
        Fixture::launch(
            folder,
            config,
            has_hosting.then(|| Policy::free(None)),
            objects,
        )
        .await
    }

    /// Starts a host on which every account has a quota of `bytes`.
    pub(crate) async fn start_with_quota(
        folder: tempfile::TempDir,
        config: WorkerConfig,
        bytes: u64,
    ) -> Fixture {
        let policy = Policy {
            quota: Some(bytes),
            ..Policy::free(None)
        };
        let objects = objects(&folder).await;
        Fixture::launch(folder, config, Some(policy), objects).await
    }

    /// Starts with subscriptions under `policy`, if there is one.
    pub(crate) async fn launch(
        folder: tempfile::TempDir,
        config: WorkerConfig,
        policy: Option<Policy>,
        objects: Arc<dyn ObjectBackend>,
    ) -> Fixture {
        let store = Arc::new(open(&folder, "db").await);
        let store_metrics = StoreMetrics::register(&instrumentation::Registry::new()).unwrap();
        let instrumented = store.with_middleware(Arc::new(store_metrics.clone()));
        let hosting = policy.map(|policy| Hosting {
            store: Arc::clone(&instrumented) as Arc<Store>,
            policy: policy.into(),
            secret: Arc::new(BucketSecret::from_host_seed(&[0; 32])),
        });
        let stores = Stores {
            spaces: instrumented,
            hosting,
        };
        let holder = Holder([7; 16]);
        let host = TestWorker::start_with(folder, config, stores, holder, objects).await;
        Fixture {
            host,
            store,
            store_metrics,
        }
    }

    pub(crate) async fn stop(self) -> tempfile::TempDir {
        let (_, faulty, folder) = self.host.stop().await;
        faulty.close().await;
        folder
    }

    /// Sets the carry space of the account's subscription.
    pub(crate) async fn subscribe(&self, account: &Account, carry: Option<Carry>, delete_at: u64) {
        let id = SubscriptionId::Account(account.did());
        let existing = self.store.subscription(&id).await.unwrap();
        let mut subscription = existing.clone().unwrap_or_else(|| Subscription::new(id, 1));
        subscription.revision += 1;
        subscription.carry = carry;
        let carry_space = NewSpace {
            space: account.carry.id(),
            constitution: account.carry.canonical(),
            read_key: account.carry.read_key().copied(),
        };
        let change = SubscriptionChange {
            space: subscription.carry.as_ref().map(|_| &carry_space),
            delete_at,
            ..SubscriptionChange::new(&subscription, existing.map(|existing| existing.revision))
        };
        let written = self.store.write_subscription(&change).await;
        assert_eq!(written.unwrap(), WriteOutcome::Written);
        self.host
            .control
            .wait_applied(store::Scope::Subscription(id))
            .await
            .unwrap();
    }

    pub(crate) async fn attach(&self, account: &Account) {
        self.subscribe(account, Some(account.carry()), 0).await;
    }

    /// Sets the account's own quota, without notifying the worker.
    pub(crate) async fn set_quota(&self, account: &Account, quota: Option<u64>) {
        let id = SubscriptionId::Account(account.did());
        let mut subscription = self.store.subscription(&id).await.unwrap().unwrap();
        let revision = subscription.revision;
        subscription.quota = quota;
        subscription.revision = revision + 1;
        let change = SubscriptionChange::new(&subscription, Some(revision));
        let written = self.store.write_subscription(&change).await;
        assert_eq!(written.unwrap(), WriteOutcome::Written);
    }

    /// Hosts a space for an account and returns the pass.
    pub(crate) async fn host_space(
        &mut self,
        account: &mut Account,
        space: &Constitution,
    ) -> Object {
        self.attach(account).await;
        let pass = account.pass(space, None);
        self.write(1, account, &pass).await;
        assert!(self.is_hosted(space).await);
        pass
    }

    /// Writes a version to the account's carry space and waits for `stored`.
    pub(crate) async fn write(&mut self, connection: u64, account: &Account, version: &Object) {
        self.push(connection, account, version).await;
        let front = &mut self.host.front;
        assert_eq!(front.next_stored(connection).await, [version_id(version)]);
        front.disconnect(connection).await;
    }

    /// Connects to the account's carry space and pushes a version.
    pub(crate) async fn push(&mut self, connection: u64, account: &Account, version: &Object) {
        let front = &mut self.host.front;
        let read_key = *account.carry.read_key().unwrap();
        let id = account.carry.id();
        front
            .admit_with_key(connection, id, account.did(), read_key)
            .await;
        let admitted = ToFront::Admitted {
            connection: ConnectionId(connection),
        };
        assert_eq!(front.next(connection).await, admitted);
        front.push(connection, version).await;
    }

    /// Injects a database failure at `step`, runs `action`, and waits for the failure.
    pub(crate) async fn failing_at(&mut self, step: &str, action: impl AsyncFnOnce(&mut Fixture)) {
        let operations = self.store_metrics.operations.clone();
        let failed =
            || ["subscriptions", "maintenance"].map(|kind| operations.count(kind, "error"));
        let before = failed();
        self.fail_at(step).await;
        action(self).await;
        let wait = async {
            while failed() == before {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        timeout(TIMEOUT, wait)
            .await
            .expect("the injected failure occurs");
    }

    /// How many operations on subscriptions and passes have succeeded.
    pub(crate) fn subscription_operations(&self) -> u64 {
        self.store_metrics.operations.count("subscriptions", "ok")
    }

    /// How many operations have succeeded in the groups that handshakes and opening spaces use.
    pub(crate) fn space_operations(&self) -> u64 {
        let count = |group| self.store_metrics.operations.count(group, "ok");
        let groups = ["lookup", "open_space", "read", "subscriptions"];
        groups.into_iter().map(count).sum()
    }

    /// Makes the database fail at a step until [`Fixture::clear_fault`].
    pub(crate) async fn fail_at(&self, step: &str) {
        self.change_schema(format!(
            "CREATE TRIGGER fails BEFORE {step} BEGIN SELECT RAISE(ABORT, 'injected'); END"
        ))
        .await;
    }

    pub(crate) async fn clear_fault(&self) {
        self.change_schema("DROP TRIGGER fails".to_owned()).await;
    }

    pub(crate) async fn change_schema(&self, statement: String) {
        Database::open(self.host.folder.path().join("db"))
            .execute(statement)
            .await;
    }

    pub(crate) async fn is_hosted(&self, space: &Constitution) -> bool {
        self.store.read_policy(&space.id()).await.unwrap().is_some()
    }

    pub(crate) async fn wait_until_hosted(&self, space: &Constitution, is_hosted: bool) {
        wait_until(async || self.is_hosted(space).await == is_hosted).await;
    }

    /// How many passes were read with this result. A pass is counted before it is acknowledged.
    pub(crate) fn passes_read(&self, result: &str) -> u64 {
        let passes = &self.host.metrics.passes;
        passes.with_label_values(&[result]).get()
    }
}

/// An account with its carry space.
pub(crate) struct Account {
    pub(crate) key: SigningKey,
    pub(crate) carry: Constitution,
    pub(crate) space_key: SpaceKey,
    pub(crate) signer: VersionSigner,
}

impl Account {
    pub(crate) fn new(number: u8) -> Account {
        let key = key(u64::from(number));
        let space_key = SpaceKey::new([number; 32]);
        let carry = accounts::private_space(&[key.did()], &space_key);
        Account {
            signer: VersionSigner::new(key.clone(), &carry),
            key,
            carry,
            space_key,
        }
    }

    pub(crate) fn did(&self) -> Did {
        self.key.did()
    }

    pub(crate) fn carry(&self) -> Carry {
        let invite = accounts::invite(&self.carry, Some(&self.space_key), None, &self.key, None);
        Carry {
            account: self.did(),
            space: self.carry.id(),
            invite: invite.into(),
        }
    }

    /// A sealed record in the carry space's passes collection.
    pub(crate) fn record(&mut self, record_key: &str, body: Object) -> Object {
        self.record_in(PASSES, record_key, body)
    }

    /// As [`Account::record`], in any collection.
    pub(crate) fn record_in(&mut self, collection: &str, record_key: &str, body: Object) -> Object {
        let draft = Draft {
            collection,
            ..Draft::first("", "")
        };
        let carry = self.carry.id();
        seal(
            &mut self.signer,
            &draft,
            (&self.space_key, carry, record_key),
            body,
            |_| {},
        )
    }

    pub(crate) fn pass(&mut self, space: &Constitution, space_key: Option<&SpaceKey>) -> Object {
        self.record(&pass_key(&space.id()), pass_body(space, space_key))
    }
}

pub(crate) fn seal(
    signer: &mut VersionSigner,
    draft: &Draft<'_>,
    (space_key, carry, record_key): (&SpaceKey, ContentId, &str),
    body: Object,
    change: impl FnOnce(&mut Object),
) -> Object {
    let collection = draft
        .prev
        .map_or(draft.collection, |prev| text(prev, "collection"));
    let sealed = accounts::sealed(space_key, carry, collection, record_key, body);
    let hash = ContentId::of(&sealed.canonical()).to_string();
    let mut version = signer.write_with(draft, |version| {
        version.insert("key", record_key);
        version.insert("bodyHash", hash);
        change(version);
    });
    version.insert("body", sealed);
    version
}

/// The first version of a record in a public space.
pub(crate) fn new_record(signer: &mut VersionSigner, name: &str) -> Object {
    signer.write(&Draft::first(name, "words"))
}

/// Polls `condition` for at most [`TIMEOUT`].
pub(crate) async fn wait_until(condition: impl AsyncFn() -> bool) {
    let wait = async {
        while !condition().await {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(TIMEOUT, wait)
        .await
        .expect("the condition holds in time");
}
