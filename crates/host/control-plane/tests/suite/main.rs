//! Tests of the hosting API over real sockets, using the test vectors of part 08.
#![allow(clippy::unwrap_used, clippy::expect_used, reason = "test code")]

mod attach;
mod cluster;
mod free_tier;
mod job_isolation;
mod life_cycles;
mod mail;
mod name_check;
mod payments;
mod records;
mod restore;
mod shared_space_limit;
mod space;
mod units;
mod web;

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use admin::explanation::SpaceLimits;
use admin::{AddressList, AdminContext};
use backup::HostBucket;
use billing::policy::Policy;
use billing::subscription::Subscription;
use bucket::FolderStore;
use control_plane::api::routes;
use control_plane::billing::SubscriptionService;
use control_plane::jobs::LeaderJobs;
use control_plane::providers::payments::PaymentProvider;
use control_plane::settings::Settings;
use front::{Front, FrontConfig, FrontHandle, FrontMetrics, HostIdentity};
use jobs::JobMetrics;
use minca_hosting::request::Request;
use minca_hosting::subscription::SubscriptionId;
use minca_record::base64url;
use minca_record::derive::identity_key;
use minca_record::signing::SigningKey;
use serde_json::{Value, json};
use store::{Control, Holder, LeaderLease, Shard, Store, SubscriptionChange, WriteOutcome};
use tempfile::TempDir;
use testkit::raw_client::{HttpResponse, http};
use tokio::net::TcpListener;
use tokio::sync::watch;

/// The time used by the test vectors, in seconds since 1970.
const NOW: u64 = 1_790_422_901;

/// Opens the bucket in `folder` under a new writer name, because handles must not share one.
async fn open_bucket(folder: &TempDir) -> HostBucket {
    let writer = format!("host-{}", getrandom::u64().unwrap());
    let objects = FolderStore::open(folder.path().join("bucket"), &writer).await;
    HostBucket::new(Arc::new(objects.unwrap()), "").unwrap()
}

fn vectors() -> Value {
    let path = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../../../tests/data/vectors/hosting.json"
    );
    serde_json::from_slice(&std::fs::read(path).unwrap()).unwrap()
}

fn key(name: &str) -> SigningKey {
    let seed = vectors()["keys"][name]["seed_base64url"].clone();
    identity_key(&base64url::decode(seed.as_str().unwrap()).unwrap())
}

fn settings() -> Settings {
    Settings {
        name: "Example \"hosting\"".to_owned(),
        price: "$4 a month".to_owned(),
        terms: "https://host.example/terms".to_owned(),
        contact: "help@host.example".to_owned(),
        privacy: "https://host.example/privacy".to_owned(),
        requests_per_minute: 60,
        failures_per_minute: 120,
        bad_signatures_per_minute: 20,
        carry_calls_per_hour: 30,
        new_subscriptions_per_day: 30,
        url: "https://host.example".into(),
    }
}

/// The state of an admin port on `store`.
async fn admin_context(
    store: &Arc<Store>,
    service: &Arc<SubscriptionService>,
    clock: fn() -> u64,
) -> AdminContext {
    AdminContext {
        control: Control::new(Arc::clone(store)),
        addresses: Arc::new(AddressList::load(Arc::clone(store), drop).await.unwrap()),
        service: Some(Arc::clone(service)),
        records: Arc::clone(service),
        check_status: Box::new(|| Box::pin(async { admin::HostStatus::default() })),
        space_limits: SpaceLimits {
            memory: usize::MAX,
            history: usize::MAX,
            files: None,
        },
        clock,
        store: Arc::clone(store),
        host_name: "Example".to_owned(),
        max_backup_lag: Duration::from_secs(90),
    }
}

async fn acquire_leadership(store: &Store) -> LeaderLease {
    let mut leases;
    testkit::eventually!({
        let acquire = store.acquire_leases(
            Holder([1; 16]),
            &[Shard::LEADER],
            Duration::from_secs(3_600),
        );
        leases = acquire.await.unwrap();
        !leases.is_empty()
    });
    LeaderLease::new(leases[0]).unwrap()
}

/// One API instance, without a worker.
struct Host {
    address: SocketAddr,
    store: Arc<Store>,
    jobs: LeaderJobs,
    leadership: watch::Sender<Option<LeaderLease>>,
    metrics: JobMetrics,
    service: Arc<SubscriptionService>,
    _front: FrontHandle,
    _link: Box<dyn std::any::Any>,
    folder: Arc<TempDir>,
}

impl Host {
    async fn start(settings: &Settings) -> Host {
        Host::start_with(settings, Policy::paid(), || NOW).await
    }

    async fn start_with(settings: &Settings, policy: Policy, clock: fn() -> u64) -> Host {
        let folder = tempfile::tempdir().unwrap();
        let store = Store::open_sqlite(&folder.path().join("data")).await;
        let store = Arc::new(store.unwrap());
        let retention = store::RetentionClock::new(Arc::clone(&store), clock);
        retention.read().await.unwrap();
        let host = Host::start_follower(store, Arc::new(folder), settings, policy, clock).await;
        host.become_leader().await;
        // These jobs run at the start of a term, and would race with a test's own sweep or scan.
        for job in ["sweep", "quota"] {
            testkit::eventually!(host.metrics.runs(job, "ok") > 0);
        }
        host
    }

    async fn become_leader(&self) {
        self.leadership
            .send_replace(Some(acquire_leadership(&self.store).await));
    }

    async fn start_follower(
        store: Arc<Store>,
        folder: Arc<TempDir>,
        settings: &Settings,
        policy: Policy,
        clock: fn() -> u64,
    ) -> Host {
        Host::start_with_provider(store, folder, settings, (policy, None), clock).await
    }

    async fn start_with_provider(
        store: Arc<Store>,
        folder: Arc<TempDir>,
        settings: &Settings,
        (policy, provider): (Policy, Option<Arc<dyn PaymentProvider>>),
        clock: fn() -> u64,
    ) -> Host {
        let bucket = open_bucket(&folder).await;
        let service = Arc::new(
            SubscriptionService::new(Arc::clone(&store), bucket, attach::secret(), policy, clock)
                .with_payments(provider, key("host").did()),
        );

        let job_metrics = JobMetrics::register(&instrumentation::Registry::new()).unwrap();
        let (leadership, lease) = watch::channel(None);
        let jobs = LeaderJobs::start(Arc::clone(&service), lease, job_metrics.clone());

        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let config = FrontConfig {
            extra_routes: Some(routes(Arc::clone(&service), key("host"), settings)),
            ..FrontConfig::default()
        };
        let (front_end, worker_end) = link::pair();
        let metrics = FrontMetrics::register(&instrumentation::Registry::new()).unwrap();
        let identity = HostIdentity::new(key("host"));
        let listeners = vec![listener];

        Host {
            address,
            jobs,
            leadership,
            metrics: job_metrics,
            store,
            service,
            _front: Front::start(
                listeners,
                config,
                identity,
                Arc::new(front::SingleWorker::new(front_end)),
                metrics,
            ),
            _link: Box::new(worker_end),
            folder,
        }
    }

    async fn request(
        &self,
        method: &str,
        target: &str,
        authorization: Option<&str>,
        body: &[u8],
    ) -> HttpResponse {
        let authorization =
            authorization.map(|authorization| format!("Authorization: {authorization}\r\n"));
        let mut request = format!(
            "{method} {target} HTTP/1.1\r\nHost: host\r\nConnection: close\r\n{}Content-Length: {}\r\n\r\n",
            authorization.unwrap_or_default(),
            body.len(),
        )
        .into_bytes();
        request.extend(body);
        let response = http(self.address, &request, Duration::from_secs(20)).await;
        response.unwrap()
    }

    /// Requests the status of `subscriber`'s subscription, signed by `signer` at time `signed_at`.
    async fn status(
        &self,
        subscriber: &SigningKey,
        signer: &SigningKey,
        signed_at: u64,
    ) -> HttpResponse {
        let target = format!("/host/subscriptions/{}", subscriber.did());
        let request = Request {
            method: "GET",
            target: &target,
            body: b"",
        };
        let authorization = request.authorize(signer, signed_at);
        self.request("GET", &target, Some(&authorization), b"")
            .await
    }
}

fn body(response: &HttpResponse) -> Value {
    serde_json::from_slice(&response.body).unwrap()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap()
}

/// Asserts an uncacheable error response with a message and CORS headers.
fn assert_error(response: &HttpResponse, status: u16) {
    assert_eq!(response.status, status);
    assert!(!text(&body(response)["error"]).is_empty());
    assert_eq!(response.header("cache-control"), Some("no-store"));
    assert_eq!(response.header("access-control-allow-origin"), Some("*"));
    assert_eq!(
        response.header("access-control-expose-headers"),
        Some("retry-after")
    );
}

#[tokio::test]
async fn responses_match_the_test_vectors() {
    let host = Host::start(&settings()).await;
    let vectors = vectors();
    let mut status_reads = 0;
    for case in vectors["signed_requests"].as_array().unwrap() {
        let method = text(&case["method"]);
        let path = text(&case["path"]);
        let authorization = text(&case["authorization"]);
        let request_body = text(&case["body"]);
        let response = host
            .request(method, path, Some(authorization), request_body.as_bytes())
            .await;
        if method == "GET" {
            assert_eq!(response.status, 200, "{}", case["name"]);
            assert_eq!(response.header("cache-control"), Some("no-store"));
            // The key and the timestamp match the vector's, so the response is byte-identical.
            let expected = &vectors["signed_statuses"]["unknown subscription"];
            assert_eq!(&body(&response), expected, "{}", case["name"]);
            status_reads += 1;
        } else {
            // This host has no payment provider or mailer, and the subscription is unpaid.
            let expected = match (method, path.ends_with("/carry")) {
                ("PUT", _) => 402,
                ("DELETE", _) => 200,
                _ => 404,
            };
            match expected {
                200 => assert_eq!(response.status, 200),
                error_status => assert_error(&response, error_status),
            }
        }
    }
    assert_eq!(status_reads, 3);
}

#[tokio::test]
async fn subscription_states_match_the_test_vectors() {
    static CLOCK: AtomicU64 = AtomicU64::new(0);
    let vectors = vectors();
    let cases = vectors["lifecycle"].as_array().unwrap();
    assert!(!cases.is_empty());
    let subscriber = key("other");
    for case in cases {
        let number = |name: &str| case[name].as_u64().unwrap();
        let policy = Policy {
            is_free: case["free"] == true,
            grace_seconds: number("graceSeconds"),
            ..Policy::paid()
        };
        CLOCK.store(number("now"), Ordering::Relaxed);
        let host = Host::start_with(&settings(), policy, || CLOCK.load(Ordering::Relaxed)).await;
        let subscription = Subscription {
            paid_until: number("paidUntil"),
            ..Subscription::new(SubscriptionId::Account(subscriber.did()), 0)
        };
        let created = host
            .store
            .write_subscription(&SubscriptionChange::new(&subscription, None))
            .await;
        assert_eq!(created.unwrap(), WriteOutcome::Written);
        let response = host.status(&subscriber, &subscriber, number("now")).await;
        let payload: Value = serde_json::from_str(text(&body(&response)["payload"])).unwrap();
        assert_eq!(payload["state"], case["state"], "{}", case["name"]);
        assert_eq!(payload["paidUntil"], case["paidUntil"]);
    }
}

#[tokio::test]
async fn the_description_is_public_and_lists_only_supported_features() {
    let host = Host::start(&settings()).await;
    let path = "/.well-known/minca-host";
    let response = host.request("GET", path, None, b"").await;
    assert_eq!(response.status, 200);
    assert_eq!(response.header("access-control-allow-origin"), Some("*"));
    assert_eq!(
        response.header("cache-control"),
        Some("public, max-age=300")
    );
    let expected = json!({
        "minca": "host/1", "did": key("host").did().to_string(), "name": "Example \"hosting\"",
        "free": false, "price": "$4 a month", "terms": "https://host.example/terms",
        "peer": "/peer",
    });
    assert_eq!(body(&response), expected);
    assert_error(&host.request("POST", path, None, b"").await, 405);
    for path in [path, "/host/subscriptions/any", "/host"] {
        let response = host.request("OPTIONS", path, None, b"").await;
        assert_eq!(response.status, 204);
        for (name, value) in [
            ("access-control-allow-origin", "*"),
            ("access-control-allow-methods", "GET, PUT, POST, DELETE"),
            (
                "access-control-allow-headers",
                "authorization, content-type",
            ),
            ("access-control-max-age", "600"),
        ] {
            assert_eq!(response.header(name), Some(value), "{path}");
        }
    }
}

#[tokio::test]
async fn unsigned_stale_or_altered_requests_are_rejected() {
    let host = Host::start(&settings()).await;
    let subscriber = key("subscription");
    let other = key("other");

    for signed_at in [NOW - 300, NOW + 300] {
        assert_eq!(
            host.status(&subscriber, &subscriber, signed_at)
                .await
                .status,
            200
        );
    }
    for signed_at in [NOW - 301, NOW + 301] {
        assert_error(&host.status(&subscriber, &subscriber, signed_at).await, 401);
    }

    assert_error(&host.status(&subscriber, &other, NOW).await, 401);
    let target = format!("/host/subscriptions/{}", subscriber.did());
    assert_error(&host.request("GET", &target, None, b"").await, 401);

    let request = Request {
        method: "GET",
        target: &target,
        body: b"{}",
    };
    let authorization = request.authorize(&subscriber, NOW);
    let request = async |target: &str, request_body| {
        host.request("GET", target, Some(&authorization), request_body)
            .await
    };
    assert_eq!(request(&target, b"{}".as_slice()).await.status, 200);
    assert_error(&request(&target, b"{ }").await, 401);
    assert_error(&request(&target, b"").await, 401);
    // A different encoding of the same subscription id.
    let percent_encoded = target.replace(':', "%3A");
    assert_error(&request(&percent_encoded, b"{}").await, 401);
    assert_error(&request(&format!("{target}?"), b"{}").await, 401);

    assert_error(
        &request("/host/subscriptions/did:key:zDn", b"{}").await,
        404,
    );
    assert_error(
        &host
            .request("DELETE", &target, Some(&authorization), b"{}")
            .await,
        405,
    );
}

#[tokio::test]
async fn a_path_that_a_proxy_decoded_is_rejected_with_the_cause() {
    let host = Host::start(&settings()).await;
    let subscriber = key("subscription");
    let decoded = format!("/host/subscriptions/{}", subscriber.did());
    let request = Request {
        method: "GET",
        target: &decoded.replace(':', "%3A"),
        body: b"",
    };
    let authorization = request.authorize(&subscriber, NOW);
    let send = async |request_body: &[u8]| {
        let response = host
            .request("GET", &decoded, Some(&authorization), request_body)
            .await;
        assert_error(&response, 401);
        text(&body(&response)["error"]).to_owned()
    };
    // The limit on bad signatures must not replace the explanation.
    for _ in 0..settings().bad_signatures_per_minute + 2 {
        assert!(send(b"").await.contains("a proxy decoded"));
    }
    assert_eq!(send(b"altered").await, "invalid signature");
}

#[tokio::test]
async fn the_body_size_is_limited() {
    let host = Host::start(&settings()).await;
    let subscriber = key("subscription");
    let target = format!("/host/subscriptions/{}", subscriber.did());
    for (length, status) in [(64 << 10, 200), ((64 << 10) + 1, 413)] {
        let request_body = vec![b' '; length];
        let request = Request {
            method: "GET",
            target: &target,
            body: &request_body,
        };
        let authorization = request.authorize(&subscriber, NOW);
        let response = host
            .request("GET", &target, Some(&authorization), &request_body)
            .await;
        assert_eq!(response.status, status, "{length}");
    }
}

#[tokio::test]
async fn only_the_overall_rate_limit_applies_to_valid_status_reads() {
    let settings = Settings {
        requests_per_minute: 20,
        failures_per_minute: 3,
        bad_signatures_per_minute: 2,
        ..settings()
    };
    let assert_throttled = |response: &HttpResponse| {
        assert_error(response, 429);
        let seconds: u64 = response.header("retry-after").unwrap().parse().unwrap();
        assert!((1..=60).contains(&seconds), "{seconds}");
    };
    let subscriber = key("subscription");
    let other = key("other");
    let host = Host::start(&settings).await;
    let get = async |host: &Host, path: &str| host.request("GET", path, None, b"").await;
    let space = format!(
        "/host/spaces/{}",
        text(&vectors()["spaces"]["public"]["id"])
    );
    let submit_pass = async |host: &Host| {
        host.request("PUT", &format!("{space}/pass"), None, b"")
            .await
    };
    for _ in 0..5 {
        assert_eq!(get(&host, &space).await.status, 200);
        assert_error(&host.status(&subscriber, &subscriber, NOW - 301).await, 401);
    }
    for _ in 0..2 {
        assert_error(&host.status(&other, &subscriber, NOW).await, 401);
    }
    assert_throttled(&host.status(&other, &subscriber, NOW).await);
    assert_throttled(&submit_pass(&host).await);
    // Fourteen of the twenty allowed requests have been used.
    for _ in 0..6 {
        assert_eq!(host.status(&subscriber, &subscriber, NOW).await.status, 200);
    }
    // The rate limit refills while the test runs.
    let mut response = host.status(&subscriber, &subscriber, NOW).await;
    for _ in 0..20 {
        if response.status == 200 {
            response = host.status(&subscriber, &subscriber, NOW).await;
        }
    }
    assert_throttled(&response);
    assert_eq!(get(&host, "/.well-known/minca-host").await.status, 200);

    let host = Host::start(&settings).await;
    for _ in 0..3 {
        assert_error(&get(&host, "/host/nothing").await, 404);
    }
    assert_throttled(&submit_pass(&host).await);
    assert_eq!(get(&host, &space).await.status, 200);
}
