//! Payments through the real handlers, on SQLite, an in-memory bucket and the Stripe stand-in.

mod backup;
mod checkout;
mod imported;
mod model;
mod schedules;
mod standby;
mod stripe_sdk;
mod webhooks;

use std::cell::Cell;
use std::path::Path;
use std::sync::Arc;

use ::backup::HostBucket;
use ::backup::restore_records;
use async_trait::async_trait;
use axum::Router;
use axum::body::{Body, to_bytes};
use axum::http::Request;
use billing::policy::Policy;
use billing::subscription::{JsonText, Subscription};
use control_plane::api::routes;
use control_plane::billing::SubscriptionService;
use control_plane::metrics::BillingMetrics;
use control_plane::providers::stripe::{Stripe, StripeSettings};
use control_plane::settings::Settings;
use instrumentation::Registry;
use limits::AddressKey;
use minca_hosting::billing::Money;
use minca_hosting::pass::pass_body;
use minca_hosting::policy::Pricing;
use minca_hosting::subscription::SubscriptionId;
use minca_record::content_id::ContentId;
use object_store::memory::InMemory;
use parking_lot::Mutex;
use serde_json::{Value, json};
use store::{
    Middleware, NewSpace, Next, Operation, Store, StoreError, StoreResult, SubscriptionChange,
};
use tempfile::TempDir;
use testkit::flaky_bucket::FlakyBucket;
use testkit::stripe_server::{
    Payment, SECRET_KEY, StripeServer, WEBHOOK_PATH, WEBHOOK_SECRET, signature,
};
use tower::ServiceExt;

use super::attach::{DAY, secret};
use super::{key, text};

/// In the past, because ledgers use the earlier of this clock and the database's.
const START: u64 = 1_700_000_000;

thread_local! {
    static CLOCK: Cell<u64> = const { Cell::new(START) };
}

fn now() -> u64 {
    CLOCK.get()
}

fn advance(seconds: u64) {
    CLOCK.set(now() + seconds);
}

/// A gigabyte costs a cent a day.
fn policy() -> Policy {
    let pricing = Pricing {
        per_gb: Money::from_cents(30),
        min_payment: Money::from_cents(500),
    };
    Policy {
        pricing: Some(pricing),
        quota: None,
        ..Policy::paid()
    }
}

fn account() -> SubscriptionId {
    SubscriptionId::Account(key("subscription").did())
}

/// Only space 1 has a constitution, and can therefore have a pass.
fn space(number: u64) -> SubscriptionId {
    SubscriptionId::Space(match number {
        1 => crate::space::space("public").id(),
        _ => ContentId::of(&number.to_be_bytes()),
    })
}

fn provider(api_url: String) -> Stripe {
    let settings = StripeSettings {
        api_url,
        secret_key: SECRET_KEY.to_owned(),
        webhook_secret: WEBHOOK_SECRET.to_owned(),
        manage_url: Some("https://billing.stripe.test/login".to_owned()),
        tax_code: None,
    };
    Stripe::new(settings).unwrap()
}

/// Allows a number of operations and fails all later ones. The first failure takes effect if the
/// flag is set.
#[derive(Default)]
struct StoreFault(Mutex<Option<(usize, bool)>>);

#[async_trait]
impl Middleware for StoreFault {
    async fn call(&self, _: Operation, next: Next<'_>) -> StoreResult<()> {
        let fault = *self.0.lock();
        *self.0.lock() = fault.map(|(allowed, takes_effect)| match allowed {
            0 => (0, false),
            _ => (allowed - 1, takes_effect),
        });
        match fault {
            Some((0, true)) => next.await?,
            Some((0, false)) => {}
            _ => return next.await,
        }
        Err(StoreError::Unavailable("injected".to_owned()))
    }
}

/// A host without a leader, so only requests write backups.
struct Host {
    stripe: StripeServer,
    objects: FlakyBucket<InMemory>,
    bucket: HostBucket,
    folder: TempDir,
    store: Arc<Store>,
    fault: Arc<StoreFault>,
    settings: Settings,
    takes_payments: bool,
    policy: Policy,
    registry: Registry,
    routes: Router,
}

/// Prefers memory, because syncing to disk would dominate the running time.
fn new_folder() -> TempDir {
    let folder = tempfile::tempdir_in("/dev/shm");
    folder.or_else(|_| tempfile::tempdir()).unwrap()
}

async fn open_store(folder: &Path, fault: &Arc<StoreFault>) -> Arc<Store> {
    let store = Store::open_sqlite(folder).await.unwrap();
    store.with_middleware(Arc::clone(fault) as _)
}

impl Host {
    async fn start() -> Host {
        CLOCK.set(START);
        let stripe = StripeServer::start().await;
        let folder = new_folder();
        let fault = Arc::default();
        let objects = FlakyBucket::without_faults(Arc::new(InMemory::new()));
        let mut host = Host {
            settings: Settings {
                requests_per_minute: u32::MAX,
                ..super::settings()
            },
            bucket: HostBucket::new(Arc::new(objects.clone()), "").unwrap(),
            store: open_store(folder.path(), &fault).await,
            takes_payments: true,
            policy: policy(),
            registry: Registry::new(),
            routes: Router::new(),
            stripe,
            objects,
            folder,
            fault,
        };
        host.restart();
        host
    }

    fn service(&self) -> SubscriptionService {
        let store = Arc::clone(&self.store);
        let bucket = self.bucket.clone();
        let policy = self.policy.clone();
        let provider = self
            .takes_payments
            .then(|| Arc::new(provider(self.stripe.url())) as _);
        SubscriptionService::new(store, bucket, secret(), policy, now)
            .with_payments(provider, key("host").did())
    }

    /// Applies the current settings, and resets the metrics and the per-minute limits.
    fn restart(&mut self) {
        self.registry = Registry::new();
        let metrics = BillingMetrics::register(&self.registry).unwrap();
        let service = Arc::new(self.service().with_metrics(metrics));
        self.routes = routes(service, key("host"), &self.settings);
    }

    /// Copies the database, which must be idle.
    fn snapshot(&self) -> TempDir {
        let copy = new_folder();
        for suffix in ["", "-wal"] {
            let name = format!("{}{suffix}", store::DATABASE_FILE);
            std::fs::copy(self.folder.path().join(&name), copy.path().join(name)).unwrap();
        }
        copy
    }

    /// Replaces the database with the one in `folder`, if any, and restores from the bucket.
    async fn recover(&mut self, folder: TempDir) -> ::backup::RestoredRecords {
        self.store.close().await;
        self.store = open_store(folder.path(), &self.fault).await;
        self.folder = folder;
        self.restart();
        let restored =
            restore_records(&self.store, &self.bucket, &secret(), &self.policy, now()).await;
        restored.unwrap()
    }

    async fn request(
        &self,
        method: &str,
        path: &str,
        header: (&str, &str),
        body: String,
    ) -> (u16, Value) {
        let request = Request::builder().method(method).uri(path);
        let request = request
            .header(header.0, header.1)
            .extension(AddressKey::of([192, 0, 2, 1].into()));
        let request = request.body(Body::from(body)).unwrap();
        let response = self.routes.clone().oneshot(request).await.unwrap();
        let status = response.status().as_u16();
        let body = to_bytes(response.into_body(), usize::MAX).await.unwrap();
        (status, serde_json::from_slice(&body).unwrap())
    }

    /// Calls a resource of a subscription, which is [`account`] or a space.
    async fn call(
        &self,
        method: &str,
        id: SubscriptionId,
        resource: &str,
        body: String,
    ) -> (u16, Value) {
        let (target, authorization) = match id {
            SubscriptionId::Space(space) => (format!("/host/spaces/{space}{resource}"), None),
            SubscriptionId::Account(did) => {
                let target = format!("/host/subscriptions/{did}{resource}");
                let request = minca_hosting::request::Request {
                    method,
                    target: &target,
                    body: body.as_bytes(),
                };
                let authorization = request.authorize(&key("subscription"), now());
                (target, Some(authorization))
            }
        };
        let header = ("authorization", &*authorization.unwrap_or_default());
        self.request(method, &target, header, body).await
    }

    async fn status(&self, id: SubscriptionId) -> Value {
        let (status, body) = self.call("GET", id, "", String::new()).await;
        assert_eq!(status, 200, "{body}");
        serde_json::from_str(text(&body["payload"])).unwrap()
    }

    /// Creates the subscription of space 1 with a pass, without which it is not charged.
    async fn submit_pass(&self) {
        let constitution = crate::space::space("public");
        let pass = String::from_utf8(pass_body(&constitution, None).canonical()).unwrap();
        let subscription = Subscription {
            pass: JsonText::parse(&pass),
            ..Subscription::new(space(1), now())
        };
        let space = NewSpace::from(&constitution);
        let change = SubscriptionChange {
            space: Some(&space),
            ..SubscriptionChange::new(&subscription, None)
        };
        self.store.write_subscription(&change).await.unwrap();
    }

    /// Requests a checkout page for ten dollars.
    async fn pay(&self, id: SubscriptionId, is_monthly: bool) -> (u16, Value) {
        let body = json!({ "amount": "10", "method": "checkout", "monthly": is_monthly });
        self.call("POST", id, "/pay", body.to_string()).await
    }

    /// Like [`Host::pay`], but expects success and returns the page's URL.
    async fn checkout(&self, id: SubscriptionId, is_monthly: bool) -> String {
        let (status, body) = self.pay(id, is_monthly).await;
        assert_eq!(status, 200, "{body}");
        text(&body["checkout"]).to_owned()
    }

    /// Pays on a page that the reference host created. The events are not delivered.
    fn charge(&self, id: SubscriptionId, cents: i64, is_monthly: bool) -> Payment {
        let metadata = ("minca_fund", &*id.to_string());
        let checkout = self.stripe.create_session(cents, is_monthly, metadata);
        self.stripe.complete(&checkout)
    }

    async fn deliver(&self, event: &Value) -> u16 {
        let body = event.to_string();
        self.deliver_signed(&signature(&body, WEBHOOK_SECRET, now()), body)
            .await
    }

    async fn deliver_signed(&self, signature: &str, body: String) -> u16 {
        let header = ("stripe-signature", signature);
        let (status, body) = self.request("POST", WEBHOOK_PATH, header, body).await;
        assert_eq!(status == 200, body == json!({ "received": true }));
        status
    }

    async fn deliver_all(&self, events: &[Value]) {
        for event in events {
            assert_eq!(self.deliver(event).await, 200, "{event}");
        }
    }

    /// The balance; `None` if the subscription does not exist.
    async fn cents(&self, id: SubscriptionId) -> Option<i64> {
        let subscription = self.store.subscription(&id).await.unwrap()?;
        Some(subscription.ledger.balance().amount(now()).cents())
    }

    /// The value of the counter `minca_host_<name>_total` for an outcome.
    fn count(&self, name: &str, outcome: &str) -> u64 {
        let families = self.registry.gather();
        let name = format!("minca_host_{name}_total");
        let family = families.iter().find(|family| family.name() == name);
        let mut counters = family.unwrap().get_metric().iter();
        let counter = counters.find(|counter| counter.get_label()[0].value() == outcome);
        counter.unwrap().get_counter().get_value() as u64
    }
}

/// Upstream's published examples of one kind.
fn upstream_cases(kind: &str) -> Vec<Value> {
    let vectors = include_str!("../../../../../../tests/data/vectors/upstream/06-08.json");
    let vectors: Value = serde_json::from_str(vectors).unwrap();
    let cases = vectors["cases"].as_array().unwrap().iter();
    cases.filter(|case| case["kind"] == kind).cloned().collect()
}
