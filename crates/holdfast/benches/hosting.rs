//! Measures the cost of many subscriptions: the sweep, start-up time, status latency under sync
//! load, and writing one more pass.
//!
//! `cargo bench -p holdfast --bench hosting [sweep|start|status|passes]` runs one measurement, or
//! all by default. The host runs in a separate process on SQLite and shares this machine with its
//! clients.

#![allow(clippy::print_stdout, clippy::unwrap_used, clippy::expect_used)]

mod support;

use std::path::Path;
use std::time::{Duration, Instant};

use hosting::pass::pass_key;
use hosting::policy::Policy;
use hosting::subscription::{Carry, Subscription, SubscriptionId};
use hosting::sweep::OverdueFilter;
use member::hosts::api::HostClient;
use member::identity::Account;
use member::identity::randomness::SystemRandomness;
use minca_record::constitution::Visibility;
use minca_record::content_id::ContentId;
use minca_record::derive::identity_key;
use minca_record::did::Did;
use minca_record::signing::SigningKey;
use minca_record::url::NodeUrl;
use store::{
    AcquireOutcome, ChangedPass, ClusterStore, Holder, Lease, NewSpace, PassStore, PassTarget,
    Shard, SqlStore, Store, SubscriptionStore,
};

use support::{HostProcess, argument, devices, report_duration, run_load, serve, verdict};

const SWEPT_SUBSCRIPTIONS: u64 = 1_000_000;
const ACCOUNTS: u64 = 10_000;
const SPACES_PER_ACCOUNT: u64 = 10;
const REQUESTS_PER_SECOND: u32 = 200;
const SECONDS: u32 = 20;
/// Unix seconds.
const NOW: u64 = 1_790_000_000;

#[tokio::main]
async fn main() {
    let selected: Option<String> = argument();
    let is_selected = |part: &str| selected.as_deref().is_none_or(|name| name == part);
    if is_selected("passes") {
        passes().await;
    }
    if is_selected("start") {
        start().await;
    }
    if is_selected("status") {
        status().await;
    }
    if is_selected("sweep") {
        sweep().await;
    }
}

fn space_id(kind: &str, number: u64) -> ContentId {
    ContentId::of(format!("{kind} {number}").as_bytes())
}

fn new_space(space: ContentId) -> NewSpace {
    NewSpace {
        space,
        constitution: br#"{"name":"a space of some hundred bytes"}"#.to_vec(),
        read_key: None,
    }
}

/// Times the sweep's query when all but 100 subscriptions are paid.
async fn sweep() {
    let folder = tempfile::tempdir().unwrap();
    let store = SqlStore::open_sqlite(folder.path()).await.unwrap();
    let numbers: Vec<u64> = (0..SWEPT_SUBSCRIPTIONS).collect();
    for page in numbers.chunks(10_000) {
        let subscriptions = page.iter().map(|number| {
            let id = SubscriptionId::Space(space_id("payer", *number));
            let mut subscription = Subscription::new(id, NOW);
            subscription.paid_until = if number % 10_000 == 0 {
                1
            } else {
                NOW + number
            };
            (subscription, None)
        });
        let subscriptions: Vec<_> = subscriptions.collect();
        store.restore_subscriptions(&subscriptions).await.unwrap();
    }
    let cutoffs = OverdueFilter::at(&Policy::paid(), NOW).unwrap();
    let started_at = Instant::now();
    let overdue = store.overdue_subscriptions(&cutoffs, None, 500).await;
    let elapsed = started_at.elapsed();
    assert_eq!(overdue.unwrap().len(), 100);
    report_duration(
        "sweep query over 1,000,000 subscriptions",
        elapsed,
        Duration::from_secs(1),
    );
    store.close().await;
}

/// Creates subscriptions, each with a carry space that contains passes.
async fn subscribe(store: &SqlStore, account: Did, accounts: u64, spaces_per_account: u64) {
    let numbers: Vec<u64> = (0..accounts).collect();
    for page in numbers.chunks(500) {
        let subscriptions = page.iter().map(|number| {
            let space = space_id("carry", *number);
            let mut subscription = Subscription::new(SubscriptionId::Space(space), NOW);
            subscription.carry = Some(Carry {
                account,
                space,
                invite: "an invite".into(),
            });
            (subscription, Some(new_space(space)))
        });
        let subscriptions: Vec<_> = subscriptions.collect();
        store.restore_subscriptions(&subscriptions).await.unwrap();
    }
    let lease = acquire_lease(store).await;
    for number in 0..accounts * spaces_per_account {
        write_pass(store, &lease, number / spaces_per_account, number).await;
    }
    store.release_lease(&lease).await.unwrap();
}

async fn acquire_lease(store: &SqlStore) -> Lease {
    let outcome = store.acquire_lease(Shard(0), Holder([1; 16]), Duration::from_secs(3_600));
    match outcome.await.unwrap() {
        AcquireOutcome::Acquired(lease) => lease,
        AcquireOutcome::HeldByOther { .. } => panic!("the lease is held by another process"),
    }
}

/// Writes one pass and the space that it references.
async fn write_pass(store: &SqlStore, lease: &Lease, carry: u64, number: u64) {
    let space = space_id("passed", number);
    let changed = ChangedPass {
        carry_space: space_id("carry", carry),
        key: pass_key(&space),
        version: space,
    };
    let referenced = PassTarget {
        space: new_space(space),
        is_waiting: false,
    };
    let written = store.apply_pass(lease, &changed, Some(&referenced), NOW);
    written.await.unwrap();
}

/// Compares the cost of writing a pass in an empty carry space and in one with 200 passes.
async fn passes() {
    let folder = tempfile::tempdir().unwrap();
    let store = SqlStore::open_sqlite(folder.path()).await.unwrap();
    subscribe(&store, key(0).did(), 2, 0).await;
    let lease = acquire_lease(&store).await;
    for number in 0..200 {
        write_pass(&store, &lease, 1, number).await;
    }
    let mut samples = [Vec::new(), Vec::new()];
    for round in 0..100 {
        for carry in [0, 1] {
            let started_at = Instant::now();
            // Add and remove the pass, so that the number of passes stays constant.
            write_pass(&store, &lease, carry, 1_000 + round).await;
            let space = space_id("passed", 1_000 + round);
            let removed = ChangedPass {
                carry_space: space_id("carry", carry),
                key: pass_key(&space),
                version: space,
            };
            store.apply_pass(&lease, &removed, None, NOW).await.unwrap();
            samples[carry as usize].push(started_at.elapsed());
        }
    }
    let [few, many] = samples.map(|mut samples| {
        samples.sort();
        samples[samples.len() / 2]
    });
    let ratio = many.as_secs_f64() / few.as_secs_f64();
    let verdict = verdict(ratio / 1.5);
    println!(
        "pass write with 200 existing passes: {many:.1?}, {ratio:.2} times that with none (target 1.5): {verdict}"
    );
    store.close().await;
}

fn key(number: u64) -> SigningKey {
    identity_key(&number.to_be_bytes())
}

fn serve_with_hosting(folder: &Path) -> HostProcess {
    let flags = [
        "--hosting-enabled=true",
        "--hosting-free=true",
        "--hosting-requests-per-minute=1000000",
        "--hosting-failures-per-minute=1000000",
        "--limits-read-bytes-per-second=100MB",
        "--metrics-listen=127.0.0.1:0",
    ];
    serve(folder, &flags)
}

/// Returns a client for the host's hosting API, and the host's DID.
fn client(host: &HostProcess) -> (HostClient, Did) {
    let url = NodeUrl::parse(&host.url).unwrap();
    let client = HostClient::new(&format!("http://{}", devices::address(&url)));
    (client, url.pin().unwrap())
}

/// Times process start-up until the first status response and the first admitted device.
async fn start() {
    let folder = tempfile::tempdir().unwrap();
    let founder = Account::new(&mut SystemRandomness).unwrap();
    let space = devices::host_space(folder.path(), &founder, Visibility::Public);
    let store = SqlStore::open_sqlite(folder.path()).await.unwrap();
    subscribe(&store, key(0).did(), ACCOUNTS, SPACES_PER_ACCOUNT).await;
    store.close().await;
    drop(store);
    let started_at = Instant::now();
    let host = serve_with_hosting(folder.path());
    let (client, did) = client(&host);
    client.subscription(did, key(1)).status().await.unwrap();
    let device = founder.new_device(&mut SystemRandomness).unwrap();
    let address = devices::address(&NodeUrl::parse(&host.url).unwrap());
    devices::admit(address, &device, &space.id().to_string()).await;
    let label = format!(
        "{ACCOUNTS} accounts with {SPACES_PER_ACCOUNT} spaces each: first status and hello"
    );
    report_duration(&label, started_at.elapsed(), Duration::from_secs(2));
}

/// Measures status latency while the host ingests at half its maximum rate.
async fn status() {
    let folder = tempfile::tempdir().unwrap();
    let host = serve_with_hosting(folder.path());
    let (client, did) = client(&host);
    let max_rate = load_at(&host.url, 20_000, 5).await;
    let loading = tokio::spawn({
        let url = host.url.clone();
        async move { load_at(&url, (max_rate * 0.5) as u32, SECONDS).await }
    });
    let started_at = Instant::now();
    let mut requests = tokio::task::JoinSet::new();
    for number in 0..REQUESTS_PER_SECOND * SECONDS {
        let due = started_at + Duration::from_secs(1) * number / REQUESTS_PER_SECOND;
        tokio::time::sleep_until(due.into()).await;
        let client = client.clone();
        requests.spawn(async move {
            let subscriber = client.subscription(did, key((number % 50).into()));
            subscriber.status().await.unwrap();
            due.elapsed()
        });
    }
    let mut latencies = requests.join_all().await;
    loading.await.unwrap();
    latencies.sort();
    println!(
        "status latency at {:.0} versions/s: p50 {:.1?}",
        max_rate * 0.5,
        latencies[latencies.len() / 2]
    );
    let label = format!("{REQUESTS_PER_SECOND} status requests/s, p99");
    report_duration(
        &label,
        latencies[latencies.len() * 99 / 100],
        Duration::from_millis(10),
    );
}

/// Runs `holdfast load` and returns the versions stored per second.
async fn load_at(url: &str, rate: u32, seconds: u32) -> f64 {
    let url = url.to_owned();
    let flags = format!("--grace=60s --bulk-rate={rate} --duration={seconds}s");
    let total = tokio::task::spawn_blocking(move || run_load(&url, &flags));
    total.await.unwrap()["bulk"]["stored_per_second"]
        .as_f64()
        .unwrap()
}
