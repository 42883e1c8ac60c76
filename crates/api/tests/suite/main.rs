//! What devices ask about their subscriptions, over a socket, with the vectors of part 08.
#![allow(clippy::unwrap_used, clippy::expect_used, reason = "test code")]

mod attach;
mod job_isolation;
mod space;

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use api::hosting::Settings;
use api::hosting::{Hosting, ServiceParts, SubscriptionService, routes};
use bucket::{Bucket, FolderStore};
use front::{Front, FrontConfig, FrontHandle, FrontMetrics, HostIdentity};
use hosting::document::BucketSecret;
use hosting::policy::Policy;
use hosting::request::Request;
use hosting::subscription::{Subscription, SubscriptionId};
use member::raw::{HttpAnswer, http};
use minca_record::base64url;
use minca_record::derive::identity_key;
use minca_record::signing::SigningKey;
use serde_json::{Value, json};
use store::{HostingStore, SqliteStore, SubscriptionChange, Subscriptions, Written};
use tempfile::TempDir;
use tokio::net::TcpListener;

/// The vectors' own time, in seconds since 1970.
const NOW: u64 = 1_790_422_901;

fn vectors() -> Value {
    let path = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../../tests/vectors/hosting.json"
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
        requests_per_minute: 60,
        failures_per_minute: 120,
        bad_signatures_per_minute: 20,
        carry_calls_per_hour: 30,
        new_subscriptions_per_day: 30,
    }
}

struct Host {
    address: SocketAddr,
    store: Arc<SqliteStore>,
    service: Arc<SubscriptionService>,
    _front: FrontHandle,
    _link: Box<dyn std::any::Any>,
    folder: TempDir,
}

impl Host {
    async fn start(settings: &Settings) -> Host {
        Host::with(settings, Policy::paid(), || NOW).await
    }

    async fn with(settings: &Settings, policy: Policy, clock: fn() -> u64) -> Host {
        let folder = tempfile::tempdir().unwrap();
        let store = SqliteStore::open(&folder.path().join("data")).await;
        let store = Arc::new(store.unwrap());
        let objects = FolderStore::open(folder.path().join("bucket"), "host").await;
        let seed = vectors()["keys"]["host"]["seed_base64url"].clone();
        let seed = base64url::decode_exact(seed.as_str().unwrap()).unwrap();
        let service = ServiceParts {
            store: Arc::clone(&store) as Arc<dyn HostingStore>,
            bucket: Bucket::new(Arc::new(objects.unwrap()), "").unwrap(),
            secret: BucketSecret::of_host(&seed),
            policy,
            clock,
            due: jobs::Queue::default(),
            metrics: jobs::JobMetrics::register(&prometheus::Registry::new()).unwrap(),
            is_in_charge: Box::new(|| true),
            retention: Arc::new(store::RetentionClock::new(Arc::clone(&store) as _, clock)),
            has_others: false,
            spaces_changed: Box::new(|| Box::pin(async {})),
        };
        service.retention.read().await.unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let hosting = Hosting::start(service, key("host"));
        let service = Arc::clone(&hosting.service);
        let config = FrontConfig {
            extra_routes: Some(routes(hosting, settings)),
            ..FrontConfig::default()
        };
        let (front_end, worker_end) = link::pair();
        let metrics = FrontMetrics::register(&prometheus::Registry::new()).unwrap();
        let identity = HostIdentity::of(key("host"));
        let listeners = vec![front::tcp(listener)];
        Host {
            address,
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

    async fn ask(
        &self,
        method: &str,
        target: &str,
        signed: Option<&str>,
        body: &[u8],
    ) -> HttpAnswer {
        let signed = signed.map(|signed| format!("Authorization: {signed}\r\n"));
        let mut request = format!(
            "{method} {target} HTTP/1.1\r\nHost: host\r\nConnection: close\r\n{}Content-Length: {}\r\n\r\n",
            signed.unwrap_or_default(),
            body.len(),
        )
        .into_bytes();
        request.extend(body);
        let answer = http(self.address, &request, Duration::from_secs(20)).await;
        answer.unwrap()
    }

    /// Asks how the subscription of `about` stands, signed by `by` at `at`.
    async fn status(&self, about: &SigningKey, by: &SigningKey, at: u64) -> HttpAnswer {
        let target = format!("/host/subscriptions/{}", about.did());
        let request = Request {
            method: "GET",
            target: &target,
            body: b"",
        };
        let signed = request.authorize(by, at);
        self.ask("GET", &target, Some(&signed), b"").await
    }
}

fn body(answer: &HttpAnswer) -> Value {
    serde_json::from_slice(&answer.body).unwrap()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap()
}

/// Whether it is an error that says something, for every page and for now alone.
fn is_refused(answer: &HttpAnswer, status: u16) {
    assert_eq!(answer.status, status);
    assert!(!text(&body(answer)["error"]).is_empty());
    assert_eq!(answer.header("cache-control"), Some("no-store"));
    assert_eq!(answer.header("access-control-allow-origin"), Some("*"));
    assert_eq!(
        answer.header("access-control-expose-headers"),
        Some("retry-after")
    );
}

#[tokio::test]
async fn the_vectors_requests_are_answered_and_those_for_what_isnt_there_are_not() {
    let host = Host::start(&settings()).await;
    let vectors = vectors();
    let mut answered = 0;
    for case in vectors["signed_requests"].as_array().unwrap() {
        let (method, path) = (text(&case["method"]), text(&case["path"]));
        let (signed, sent) = (text(&case["authorization"]), text(&case["body"]));
        let answer = host.ask(method, path, Some(signed), sent.as_bytes()).await;
        if method == "GET" {
            assert_eq!(answer.status, 200, "{}", case["name"]);
            assert_eq!(answer.header("cache-control"), Some("no-store"));
            // Signed by the host at the same time, so the same byte for byte.
            let expected = &vectors["signed_statuses"]["unknown subscription"];
            assert_eq!(&body(&answer), expected, "{}", case["name"]);
            answered += 1;
        } else {
            // Paying and reminding isn't offered; the vectors' invite is none.
            let expected = match (method, path.ends_with("/carry")) {
                ("PUT", _) => 402,
                ("DELETE", _) => 200,
                _ => 404,
            };
            match expected {
                200 => assert_eq!(answer.status, 200),
                refused => is_refused(&answer, refused),
            }
        }
    }
    assert_eq!(answered, 3);
}

#[tokio::test]
async fn a_subscriptions_state_is_that_of_the_vectors() {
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
        let host = Host::with(&settings(), policy, || CLOCK.load(Ordering::Relaxed)).await;
        let subscription = Subscription {
            paid_until: number("paidUntil"),
            ..Subscription::new(SubscriptionId::Account(subscriber.did()), 0)
        };
        let made = host
            .store
            .write_subscription(&SubscriptionChange::new(&subscription, None))
            .await;
        assert_eq!(made.unwrap(), Written::Now);
        let answer = host.status(&subscriber, &subscriber, number("now")).await;
        let payload: Value = serde_json::from_str(text(&body(&answer)["payload"])).unwrap();
        assert_eq!(payload["state"], case["state"], "{}", case["name"]);
        assert_eq!(payload["paidUntil"], case["paidUntil"]);
    }
}

#[tokio::test]
async fn a_host_describes_itself_to_any_page_and_promises_no_more_than_there_is() {
    let host = Host::start(&settings()).await;
    let path = "/.well-known/minca-host";
    let answer = host.ask("GET", path, None, b"").await;
    assert_eq!(answer.status, 200);
    assert_eq!(answer.header("access-control-allow-origin"), Some("*"));
    assert_eq!(answer.header("cache-control"), Some("public, max-age=300"));
    let expected = json!({
        "minca": "host/1", "did": key("host").did().to_string(), "name": "Example \"hosting\"",
        "free": false, "price": "$4 a month", "terms": "https://host.example/terms",
        "peer": "/peer",
    });
    assert_eq!(body(&answer), expected);
    is_refused(&host.ask("POST", path, None, b"").await, 405);
    for path in [path, "/host/subscriptions/any", "/host"] {
        let answer = host.ask("OPTIONS", path, None, b"").await;
        assert_eq!(answer.status, 204);
        for (name, value) in [
            ("access-control-allow-origin", "*"),
            ("access-control-allow-methods", "GET, PUT, POST, DELETE"),
            (
                "access-control-allow-headers",
                "authorization, content-type",
            ),
            ("access-control-max-age", "600"),
        ] {
            assert_eq!(answer.header(name), Some(value), "{path}");
        }
    }
}

#[tokio::test]
async fn what_the_subscription_didnt_sign_as_it_came_is_refused() {
    let host = Host::start(&settings()).await;
    let (own, other) = (key("subscription"), key("other"));
    for at in [NOW - 300, NOW + 300] {
        assert_eq!(host.status(&own, &own, at).await.status, 200);
    }
    for at in [NOW - 301, NOW + 301] {
        is_refused(&host.status(&own, &own, at).await, 401);
    }
    is_refused(&host.status(&own, &other, NOW).await, 401);
    let target = format!("/host/subscriptions/{}", own.did());
    is_refused(&host.ask("GET", &target, None, b"").await, 401);
    let request = Request {
        method: "GET",
        target: &target,
        body: b"{}",
    };
    let signed = request.authorize(&own, NOW);
    let ask = async |target: &str, sent| host.ask("GET", target, Some(&signed), sent).await;
    assert_eq!(ask(&target, b"{}".as_slice()).await.status, 200);
    is_refused(&ask(&target, b"{ }").await, 401);
    is_refused(&ask(&target, b"").await, 401);
    // The same subscription, in other bytes.
    let spelled = target.replace(':', "%3A");
    is_refused(&ask(&spelled, b"{}").await, 401);
    is_refused(&ask(&format!("{target}?"), b"{}").await, 401);
    is_refused(&ask("/host/subscriptions/did:key:zDn", b"{}").await, 404);
    is_refused(
        &host.ask("DELETE", &target, Some(&signed), b"{}").await,
        405,
    );
}

#[tokio::test]
async fn a_body_has_an_end() {
    let host = Host::start(&settings()).await;
    let own = key("subscription");
    let target = format!("/host/subscriptions/{}", own.did());
    for (length, status) in [(64 << 10, 200), ((64 << 10) + 1, 413)] {
        let sent = vec![b' '; length];
        let request = Request {
            method: "GET",
            target: &target,
            body: &sent,
        };
        let signed = request.authorize(&own, NOW);
        let answer = host.ask("GET", &target, Some(&signed), &sent).await;
        assert_eq!(answer.status, status, "{length}");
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
    let has_to_wait = |answer: &HttpAnswer| {
        is_refused(answer, 429);
        let seconds: u64 = answer.header("retry-after").unwrap().parse().unwrap();
        assert!((1..=60).contains(&seconds), "{seconds}");
    };
    let (own, other) = (key("subscription"), key("other"));
    let host = Host::start(&settings).await;
    let get = async |host: &Host, path: &str| host.ask("GET", path, None, b"").await;
    let space = format!(
        "/host/spaces/{}",
        text(&vectors()["spaces"]["public"]["id"])
    );
    let hand_pass = async |host: &Host| host.ask("PUT", &format!("{space}/pass"), None, b"").await;
    for _ in 0..5 {
        assert_eq!(get(&host, &space).await.status, 200);
        is_refused(&host.status(&own, &own, NOW - 301).await, 401);
    }
    for _ in 0..2 {
        is_refused(&host.status(&other, &own, NOW).await, 401);
    }
    has_to_wait(&host.status(&other, &own, NOW).await);
    has_to_wait(&hand_pass(&host).await);
    // Fourteen of the twenty calls are used.
    for _ in 0..6 {
        assert_eq!(host.status(&own, &own, NOW).await.status, 200);
    }
    // The quota refills while the test runs.
    let mut answer = host.status(&own, &own, NOW).await;
    for _ in 0..20 {
        if answer.status == 200 {
            answer = host.status(&own, &own, NOW).await;
        }
    }
    has_to_wait(&answer);
    assert_eq!(get(&host, "/.well-known/minca-host").await.status, 200);

    let host = Host::start(&settings).await;
    for _ in 0..3 {
        is_refused(&get(&host, "/host/nothing").await, 404);
    }
    has_to_wait(&hand_pass(&host).await);
    assert_eq!(get(&host, &space).await.status, 200);
}
