//! Visitors without an account make a host hold memory. Each process has the Helm chart's memory
//! limit, and its resident size and its sockets' buffers must stay below 80% of that.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::future::{join_all, pending};
use futures::{StreamExt, stream};
use minca_record::constitution::Constitution;
use minca_record::content_id::ContentId;
use minca_record::json::Object;
use minca_sync::envelope::write_sync;
use minca_sync::message::{RequestId, write_push_update, write_want};
use testkit::cgroup::CpuLimit;
use testkit::cluster::{Cluster, NodeId, Role};
use testkit::signer::{Draft, VersionSigner, key, version_id};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::{Barrier, Semaphore};
use tokio::time::{sleep, timeout};

use super::peak_memory;
use super::peer::{Origin, Outcome, Peer, Tenant};
use crate::cluster::log;
use crate::support::BINARY;

const MIB: usize = 1 << 20;
const LARGE_MESSAGE: usize = 15 * MIB;

/// Only a failing test waits this long for an attack to end.
const ATTACK_TIMEOUT: Duration = Duration::from_secs(300);

/// The pause of a visitor that was refused, and of the slow device after each piece.
const PAUSE: Duration = Duration::from_millis(100);

/// The first byte of a binary frame that ends its message, and of one that does not.
const FINAL: u8 = 0x82;
const FRAGMENT: u8 = 0x02;

static FILLER: LazyLock<Vec<u8>> = LazyLock::new(|| vec![b' '; LARGE_MESSAGE]);

/// JSON that takes the most memory when it is parsed, without counting as dense.
static NUMBERS: LazyLock<Vec<u8>> = LazyLock::new(|| b"1234567,".repeat(LARGE_MESSAGE / 8));

static PONGS: LazyLock<Vec<u8>> = LazyLock::new(|| [0x8a, 0x80, 0, 0, 0, 0].repeat(30_000));

/// The resident size of the process `pid`, and what the kernel charges for the sockets that it has
/// accepted at `port`, in MiB.
async fn charged_memory(pid: u32, port: u16) -> u64 {
    let mut ss = tokio::process::Command::new("ss");
    let sockets = ss
        .args(["-tmnH", &format!("sport = :{port}")])
        .output()
        .await;
    let sockets = String::from_utf8(sockets.unwrap().stdout).unwrap();
    let charged = |field: &str| field.strip_prefix(['r', 'f', 'w'])?.parse::<u64>().ok();
    let buffers: u64 = sockets.split(['(', ',']).filter_map(charged).sum();

    let sizes = std::fs::read_to_string(format!("/proc/{pid}/statm")).unwrap();
    let pages: u64 = sizes.split(' ').nth(1).unwrap().parse().unwrap();
    (buffers + pages * 4_096) >> 20
}

/// The header of a frame whose mask is zero, so that its payload needs no masking.
fn header(first: u8, length: usize) -> Vec<u8> {
    [&[first, 0xff][..], &(length as u64).to_be_bytes(), &[0; 4]].concat()
}

#[derive(Clone, Copy, Debug)]
enum Attack {
    /// Lets a small unfinished message grow into the pages that a large one has just freed.
    ReusedPages,
    /// Stalls in unfinished messages of many sizes, until each is evicted.
    UnfinishedMessages,
    UnfinishedBodies,
    /// Requests a large version, and does not read it.
    UnreadOutput,
    /// Sends whole messages, and breaks the protocol before the worker has parsed them.
    AbandonedMessages,
    /// Sends empty pongs on many sockets, until the rate limit leaves them in the kernel.
    UnreadInput,
}

impl Attack {
    /// The number of addresses, and of concurrent visitors at each.
    fn visitors(self) -> (u64, u64) {
        match self {
            Attack::ReusedPages => (2, 1),
            Attack::UnfinishedBodies => (20, 12),
            Attack::UnreadInput => (4, 800),
            _ => (20, 3),
        }
    }

    /// The number of rounds that all visitors complete together.
    fn rounds(self) -> u64 {
        match self {
            Attack::ReusedPages => 70,
            Attack::UnfinishedBodies => 500,
            Attack::UnreadInput => 10_000,
            _ => 150,
        }
    }
}

/// What the visitors of one attack share.
struct Target<'a> {
    space: &'a Constitution,
    large_version: ContentId,
    sessions: AtomicU64,
    rounds: AtomicU64,
    dials: Semaphore,
    all_connected: Barrier,
}

impl Target<'_> {
    async fn visit(&self, attack: Attack, origin: Origin) {
        let mut kept = Vec::new();
        if let Attack::UnreadInput = attack {
            let turn = self.dials.acquire().await;
            kept.push(self.dial(origin).await);
            drop(turn);
            self.all_connected.wait().await;
        }
        loop {
            // A visitor gives up a round that the host neither ends nor serves.
            let round = timeout(50 * PAUSE, self.round(attack, origin, &mut kept));
            let _ = round.await;
            self.rounds.fetch_add(1, Ordering::Relaxed);
        }
    }

    async fn dial(&self, origin: Origin) -> Peer {
        loop {
            let session = key(100_000 + self.sessions.fetch_add(1, Ordering::Relaxed));
            match origin.dial(self.space, &session, None).await {
                Ok(peer) => return peer,
                Err(_) => sleep(PAUSE).await,
            }
        }
    }

    async fn round(&self, attack: Attack, origin: Origin, kept: &mut Vec<Peer>) -> Outcome {
        let number = self.sessions.load(Ordering::Relaxed) as usize;
        let size = [MIB / 2, MIB, 3 * MIB, 6 * MIB, LARGE_MESSAGE][number % 5];
        match attack {
            Attack::ReusedPages => {
                let mut small = self.dial(origin).await;
                let mut large = self.dial(origin).await;
                small.send_raw(&header(FINAL, LARGE_MESSAGE)).await?;
                small.send_raw(&FILLER[..1_000_000]).await?;
                large.send_raw(&header(FINAL, LARGE_MESSAGE)).await?;
                large.send_raw(&FILLER[1..]).await?;
                drop(large);
                sleep(PAUSE).await;
                small.send_raw(&FILLER[..150_000]).await?;
                kept.push(small);
            }
            Attack::UnfinishedMessages => {
                let mut peer = self.dial(origin).await;
                peer.send_raw(&header(FRAGMENT, size)).await?;
                peer.send_raw(&FILLER[..size]).await?;
                while peer.receive(ATTACK_TIMEOUT).await.is_ok() {}
            }
            Attack::UnfinishedBodies => {
                let head = origin.head("POST", "/host/billing/webhook", "none", MIB);
                let mut stream = TcpStream::connect(origin.front).await.unwrap();
                let _ = stream.write_all(head.as_bytes()).await;
                let _ = stream.write_all(&FILLER[1..MIB]).await;
                let _ = stream.read(&mut [0]).await;
                sleep(PAUSE).await;
            }
            Attack::UnreadOutput => {
                let mut peer = self.dial(origin).await;
                let ids = [self.large_version];
                peer.send(|out| write_want(out, RequestId::from(1), &ids))
                    .await?;
                pending::<()>().await;
            }
            Attack::UnreadInput => {
                let _ = kept[0].send_raw(&PONGS).await;
                sleep(20 * PAUSE).await;
            }
            Attack::AbandonedMessages => {
                let mut peer = self.dial(origin).await;
                peer.send_raw(&header(FINAL, size + 3)).await?;
                // An unmasked frame follows the message.
                for part in [b"[", &NUMBERS[..size], b"0]", &[FINAL, 0]] {
                    peer.send_raw(part).await?;
                }
                while peer.receive(ATTACK_TIMEOUT).await.is_ok() {}
            }
        }
        Ok(())
    }
}

/// A version that nearly fills a large message.
fn large_version(signer: &mut VersionSigner, name: &str) -> Object {
    signer.write(&Draft::first(name, &"x".repeat(LARGE_MESSAGE - 10_000)))
}

/// Sends `version` in small pieces over one socket, and waits for its acknowledgement.
async fn write_slowly(tenant: &Tenant, version: &Object) -> Outcome {
    let origin = tenant.origin;
    let mut peer = origin.dial(&tenant.spaces[0], &tenant.key, None).await?;
    let message = write_sync(&tenant.key.did(), |out| {
        write_push_update(out, &version.canonical());
    });

    peer.send_raw(&header(FINAL, message.len())).await?;
    for piece in message.chunks(128 << 10) {
        peer.send_raw(piece).await?;
        sleep(PAUSE).await;
    }
    peer.until_stored(version).await
}

/// Starts `roles`, each with its memory limit in MiB.
async fn start(roles: &[(Role, u64)], more_flags: &[&str]) -> (Cluster, Vec<NodeId>) {
    server::config::raise_descriptor_limit();
    let flags = [
        "--hosting-free=false",
        "--billing-price-per-gb=0.10",
        "--free-tier-enabled=true",
        "--free-tier-account-size=100GB",
        "--proxy-addresses=127.0.0.1",
        // A visitor answers no ping while it waits for the others to connect.
        "--limits-ping-interval=5m",
        // No lease may expire on a busy machine.
        "--lease-ttl=120s",
    ];
    let mut cluster = Cluster::direct(BINARY, &[&flags, more_flags].concat());
    let mut nodes: Vec<NodeId> = Vec::new();
    for &(role, limit) in roles {
        let node = cluster.define(role);
        cluster.limit_memory(node, limit << 20);
        nodes.push(node);
    }
    cluster.start_all(&nodes).await;
    cluster.until_balanced().await;
    (cluster, nodes)
}

/// Runs every attack against `roles`. The first serves devices.
async fn attack(roles: &[(Role, u64)]) {
    let (mut cluster, nodes) = start(roles, &[]).await;
    let front = cluster[nodes[0]].address();
    let origin = |number| Origin { front, number };

    let publisher = Tenant::sign_up(origin(1), 1).await.unwrap();
    let space = &publisher.spaces[0];
    let bait = large_version(
        &mut VersionSigner::new(publisher.key.clone(), space),
        "bait",
    );
    let mut peer = origin(1).dial(space, &publisher.key, None).await.unwrap();
    peer.write(&bait).await.unwrap();
    drop(peer);
    let honest = Tenant::sign_up(origin(2), 1).await.unwrap();
    let mut signer = VersionSigner::new(honest.key.clone(), &honest.spaces[0]);
    let (addresses, each) = Attack::UnreadInput.visitors();
    let target = Target {
        space,
        large_version: version_id(&bait),
        sessions: AtomicU64::new(0),
        rounds: AtomicU64::new(0),
        dials: Semaphore::new(50),
        all_connected: Barrier::new((addresses * each) as usize),
    };

    for (attack, has_slow_device) in [
        (Attack::UnreadInput, true),
        (Attack::ReusedPages, true),
        (Attack::UnfinishedMessages, true),
        (Attack::UnfinishedBodies, true),
        (Attack::UnreadOutput, false),
        (Attack::AbandonedMessages, false),
    ] {
        let name = format!("r{}", attack as u8);
        let version = has_slow_device.then(|| large_version(&mut signer, &name));
        let (addresses, each) = attack.visitors();
        let visitors = (0..addresses * each)
            .map(|visitor| target.visit(attack, origin(100 + visitor % addresses)));
        target.rounds.store(0, Ordering::Relaxed);
        let end = async {
            if let Some(version) = &version {
                write_slowly(&honest, version).await?;
            }
            while target.rounds.load(Ordering::Relaxed) < attack.rounds() {
                sleep(PAUSE).await;
            }
            Outcome::Ok(())
        };
        let mut charged = 0;
        let sample = async {
            loop {
                charged = charged.max(charged_memory(cluster[nodes[0]].pid(), front.port()).await);
                sleep(3 * PAUSE).await;
            }
        };
        let outcome = tokio::select! {
            () = sample => unreachable!(),
            _ = join_all(visitors) => unreachable!(),
            outcome = timeout(ATTACK_TIMEOUT, end) => outcome,
        };

        cluster.assert_healthy();
        log(format_args!("{attack:?}: {charged} MiB with the sockets"));
        assert!(charged < roles[0].1 * 4 / 5, "{attack:?}: {charged} MiB");
        for (node, (role, limit)) in nodes.iter().zip(roles) {
            let peak = peak_memory(&cluster[*node]);
            log(format_args!("{attack:?}: {role:?} peaked at {peak} MiB"));
            assert!(peak < limit * 4 / 5, "{attack:?}: {role:?}: {peak} MiB");
        }
        assert_eq!(outcome, Ok(Ok(())), "{attack:?}");
    }

    for limit in ["message_memory", "socket_memory"] {
        let evictions = format!(r#"minca_host_connection_limit_hits_total{{limit="{limit}"}}"#);
        assert!(cluster[nodes[0]].metric(&evictions).await > 0.0, "{limit}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root"]
async fn a_front_end_and_a_worker_stay_within_their_memory_as_root() {
    Box::pin(attack(&[(Role::Front, 512), (Role::Worker, 1_024)])).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root"]
async fn a_single_process_stays_within_its_memory_as_root() {
    Box::pin(attack(&[(Role::All, 1_024)])).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root"]
async fn a_front_end_that_is_short_of_cpu_time_limits_its_sockets_buffers_as_root() {
    let roles = [(Role::Front, 512), (Role::Worker, 1_024)];
    let (mut cluster, nodes) = start(&roles, &["--sync-peers-per-space=6000"]).await;
    let pid = cluster[nodes[0]].pid();
    let front = cluster[nodes[0]].address();
    let origin = |number| Origin { front, number };
    let publisher = Tenant::sign_up(origin(1), 1).await.unwrap();
    let space = &publisher.spaces[0];
    let dials = stream::iter(0..5_000).map(async |number| {
        let session = key(100_000 + number);
        loop {
            match origin(100 + number % 20).dial(space, &session, None).await {
                Ok(peer) => return peer,
                Err(_) => sleep(PAUSE).await,
            }
        }
    });
    let dials = dials.buffer_unordered(50).collect();
    let mut peers: Vec<Peer> = timeout(ATTACK_TIMEOUT, dials).await.unwrap();
    log("connected");

    let limit = CpuLimit::apply(pid, 0.05).unwrap();
    let flood = async {
        for _ in 0..20 {
            for peer in &mut peers {
                // The host has reset some of them.
                let _ = timeout(Duration::ZERO, peer.send_raw(&PONGS[..18_000])).await;
            }
            sleep(10 * PAUSE).await;
        }
    };
    let mut charged = 0;
    let sample = async {
        loop {
            charged = charged.max(charged_memory(pid, front.port()).await);
            sleep(3 * PAUSE).await;
        }
    };
    tokio::select! {
        () = sample => unreachable!(),
        () = flood => {}
    }
    drop(limit);

    cluster.assert_healthy();
    let resets = r#"minca_host_connection_limit_hits_total{limit="socket_memory"}"#;
    let resets = cluster[nodes[0]].metric(resets).await;
    log(format_args!(
        "{charged} MiB with the sockets, {resets} resets"
    ));
    assert!(resets > 0.0);
    assert!(charged < 512 * 4 / 5, "{charged} MiB");
}
