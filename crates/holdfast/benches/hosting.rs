//! What many subscriptions cost a host: sweeping them, starting with them, saying how one stands
//! beside a sync load, and one more pass.
//!
//! `cargo bench -p holdfast --bench hosting [sweep|start|status|passes]`, all where none is named. The
//! host is the binary in a process of its own, over SQLite in a folder; it shares this machine with
//! whoever asks it.

#![allow(clippy::print_stdout, clippy::unwrap_used, clippy::expect_used)]

mod support;

use std::path::Path;
use std::time::{Duration, Instant};

use hosting::pass::pass_key;
use hosting::policy::Policy;
use hosting::subscription::{Carry, Subscription, SubscriptionId};
use hosting::sweep::Overdue;
use member::hosts::call::HostClient;
use member::identity::Account;
use member::randomness::SystemRandomness;
use minca_record::constitution::Visibility;
use minca_record::content_id::ContentId;
use minca_record::derive::identity_key;
use minca_record::did::Did;
use minca_record::signing::SigningKey;
use minca_record::url::NodeUrl;
use store::{
    AskedSpace, ChangedPass, Holder, Lease, NewSpace, Reasons, Shard, SqliteStore, Store,
    Subscriptions, TakeLease,
};
use support::{Served, devices, load_command, serve, verdict};

const SWEPT: u64 = 1_000_000;
const ACCOUNTS: u64 = 10_000;
const SPACES_EACH: u64 = 10;
const ASKED_PER_SECOND: u32 = 200;
const SECONDS: u32 = 20;
/// In seconds since 1970.
const NOW: u64 = 1_790_000_000;

#[tokio::main]
async fn main() {
    let given = std::env::args().skip(1).find(|text| text != "--bench");
    let is_asked = |part: &str| given.as_deref().is_none_or(|given| given == part);
    if is_asked("passes") {
        passes().await;
    }
    if is_asked("start") {
        start().await;
    }
    if is_asked("status") {
        status().await;
    }
    if is_asked("sweep") {
        sweep().await;
    }
}

fn tell(what: &str, took: Duration, bar: Duration) {
    let ratio = took.as_secs_f64() / bar.as_secs_f64();
    let verdict = verdict(ratio);
    println!("{what}: {took:.1?}, {ratio:.2} of the bar, {bar:?}: {verdict}");
}

fn some_space(kind: &str, number: u64) -> ContentId {
    ContentId::of(format!("{kind} {number}").as_bytes())
}

fn new_space(space: ContentId) -> NewSpace {
    NewSpace {
        space,
        constitution: br#"{"name":"a space of some hundred bytes"}"#.to_vec(),
        read_key: None,
    }
}

/// All of them paid, but for a hundred that lapsed.
async fn sweep() {
    let folder = tempfile::tempdir().unwrap();
    let store = SqliteStore::open(folder.path()).await.unwrap();
    let numbers: Vec<u64> = (0..SWEPT).collect();
    for page in numbers.chunks(10_000) {
        let made = page.iter().map(|number| {
            let id = SubscriptionId::Space(some_space("payer", *number));
            let mut made = Subscription::new(id, NOW);
            made.paid_until = if number % 10_000 == 0 {
                1
            } else {
                NOW + number
            };
            (made, None)
        });
        let made: Vec<_> = made.collect();
        store.restore_subscriptions(&made).await.unwrap();
    }
    let times = Overdue::at(&Policy::paid(), NOW).unwrap();
    let began = Instant::now();
    let overdue = store.overdue_subscriptions(&times, None, 500).await;
    let took = began.elapsed();
    assert_eq!(overdue.unwrap().len(), 100);
    tell(
        "a sweep finds what lapsed of 1,000,000",
        took,
        Duration::from_secs(1),
    );
    store.close().await;
}

/// Subscriptions with a carry space each, and passes in it.
async fn subscribe(store: &SqliteStore, account: Did, accounts: u64, each: u64) {
    let numbers: Vec<u64> = (0..accounts).collect();
    for page in numbers.chunks(500) {
        let made = page.iter().map(|number| {
            let space = some_space("carry", *number);
            let mut made = Subscription::new(SubscriptionId::Space(space), NOW);
            made.carry = Some(Carry {
                account,
                space,
                invite: "an invite".into(),
            });
            (made, Some(new_space(space)))
        });
        let made: Vec<_> = made.collect();
        store.restore_subscriptions(&made).await.unwrap();
    }
    let lease = lease(store).await;
    for number in 0..accounts * each {
        pass(store, &lease, number / each, number).await;
    }
    store.release_lease(&lease).await.unwrap();
}

async fn lease(store: &SqliteStore) -> Lease {
    let taken = store.take_lease(Shard(0), Holder([1; 16]), Duration::from_secs(3_600));
    match taken.await.unwrap() {
        TakeLease::Taken(lease) => lease,
        TakeLease::HeldByOther { .. } => panic!("somebody holds the lease"),
    }
}

/// Writes what one pass asks for.
async fn pass(store: &SqliteStore, lease: &Lease, carry: u64, number: u64) {
    let space = some_space("passed", number);
    let read = ChangedPass {
        carry_space: some_space("carry", carry),
        key: pass_key(&space),
        version: space,
    };
    let asked = AskedSpace {
        space: new_space(space),
        waits: false,
    };
    let written = store.write_pass(lease, &read, Some(&asked), NOW);
    written.await.unwrap();
}

/// One more pass where there are none, and where there are two hundred.
async fn passes() {
    let folder = tempfile::tempdir().unwrap();
    let store = SqliteStore::open(folder.path()).await.unwrap();
    subscribe(&store, key(0).did(), 2, 0).await;
    let lease = lease(&store).await;
    for number in 0..200 {
        pass(&store, &lease, 1, number).await;
    }
    let mut took = [Vec::new(), Vec::new()];
    for round in 0..100 {
        for carry in [0, 1] {
            let began = Instant::now();
            // Written and taken back, so that there are as many as before.
            pass(&store, &lease, carry, 1_000 + round).await;
            let space = some_space("passed", 1_000 + round);
            let gone = ChangedPass {
                carry_space: some_space("carry", carry),
                key: pass_key(&space),
                version: space,
            };
            store.write_pass(&lease, &gone, None, NOW).await.unwrap();
            took[carry as usize].push(began.elapsed());
        }
    }
    let [few, many] = took.map(|mut took| {
        took.sort();
        took[took.len() / 2]
    });
    let ratio = many.as_secs_f64() / few.as_secs_f64();
    let verdict = verdict(ratio / 1.5);
    println!(
        "a pass beside 200 others: {many:.1?}, {ratio:.2} of one alone (1.5 counts as the same work): {verdict}"
    );
    store.close().await;
}

fn key(number: u64) -> SigningKey {
    identity_key(&number.to_be_bytes())
}

fn serve_accounts(folder: &Path) -> Served {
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

/// Where a host is asked about subscriptions, and its DID.
fn client(host: &Served) -> (HostClient, Did) {
    let url = NodeUrl::parse(&host.url).unwrap();
    let client = HostClient::new(&format!("http://{}", devices::address(&url)));
    (client, url.pin().unwrap())
}

/// From the start of the process until it answers the first status and lets a device in.
async fn start() {
    let folder = tempfile::tempdir().unwrap();
    let founder = Account::new(&mut SystemRandomness).unwrap();
    let space = devices::hold(folder.path(), &founder, Visibility::Public);
    let store = SqliteStore::open(folder.path()).await.unwrap();
    subscribe(&store, key(0).did(), ACCOUNTS, SPACES_EACH).await;
    store.close().await;
    drop(store);
    let began = Instant::now();
    let host = serve_accounts(folder.path());
    let (client, did) = client(&host);
    client.subscriber(did, key(1)).status().await.unwrap();
    let device = founder.new_device(&mut SystemRandomness).unwrap();
    let address = devices::address(&NodeUrl::parse(&host.url).unwrap());
    devices::admit(address, &device, &space.id().to_string()).await;
    let what =
        format!("{ACCOUNTS} accounts with {SPACES_EACH} spaces each: first status and hello");
    tell(&what, began.elapsed(), Duration::from_secs(2));
}

/// How long a status takes, beside half the versions that the host takes in.
async fn status() {
    let folder = tempfile::tempdir().unwrap();
    let host = serve_accounts(folder.path());
    let (client, did) = client(&host);
    let highest = load_at(&host.url, 20_000, 5).await;
    let loading = tokio::spawn({
        let url = host.url.clone();
        async move { load_at(&url, (highest * 0.5) as u32, SECONDS).await }
    });
    let began = Instant::now();
    let mut asking = tokio::task::JoinSet::new();
    for number in 0..ASKED_PER_SECOND * SECONDS {
        let due = began + Duration::from_secs(1) * number / ASKED_PER_SECOND;
        tokio::time::sleep_until(due.into()).await;
        let client = client.clone();
        asking.spawn(async move {
            let subscriber = client.subscriber(did, key((number % 50).into()));
            subscriber.status().await.unwrap();
            due.elapsed()
        });
    }
    let mut took = asking.join_all().await;
    loading.await.unwrap();
    took.sort();
    println!(
        "beside {:.0} versions a second, p50 {:.1?}",
        highest * 0.5,
        took[took.len() / 2]
    );
    let what = format!("{ASKED_PER_SECOND} statuses a second, p99");
    tell(
        &what,
        took[took.len() * 99 / 100],
        Duration::from_millis(10),
    );
}

/// Has `holdfast load` push, and says how many versions a second were stored.
async fn load_at(url: &str, rate: u32, seconds: u32) -> f64 {
    let mut command = load_command(url);
    command
        .args(["--grace", "60s", "--connections", "1", "--rate", "0"])
        .args(["--bulk-rate", &rate.to_string()])
        .args(["--duration", &format!("{seconds}s")]);
    let output = tokio::task::spawn_blocking(move || command.output().unwrap());
    let output = output.await.unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    let last = text.lines().last().unwrap_or_else(|| panic!("{said}"));
    let last: serde_json::Value = serde_json::from_str(last).unwrap();
    last["total"]["bulk"]["stored_per_second"].as_f64().unwrap()
}
