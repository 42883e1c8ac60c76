//! Ten free accounts and twenty anonymous addresses attack a cluster that has the Helm chart's
//! memory limits, while fifty honest tenants sign up and write.
//!
//! `NOISY_SECONDS` selects the full run, with that duration and the default limit on sockets.

mod attacks;
mod peer;
mod resident_size;
mod slow_readers;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use billing::allowances::CEILING_FACTOR;
use futures::future::join_all;
use sqlx::{Connection, PgConnection};
use testkit::cluster::{Cluster, Node, Role};
use testkit::signer::{Draft, VersionSigner, version_id};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::cluster::until;
use crate::support::{BINARY, scrape_metrics};
use peer::{Origin, Outcome, Tenant};

const ABUSERS: u64 = 10;
const ADDRESSES: u64 = 20;
const HONEST: u64 = 50;

/// The size of the database's rows and of the bucket's objects for all spaces, in bytes.
const STORED: &str = "SELECT (
        (SELECT sum(bytes) FROM spaces) + (SELECT coalesce(sum(octet_length(version)), 0) FROM waiting)
    )::bigint, (
        (SELECT sum(file_bytes) FROM spaces) + (SELECT coalesce(sum(bytes), 0) FROM segments)
    )::bigint";

/// The most memory that the node's process has had resident, in MiB.
fn peak_memory(node: &Node) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{}/status", node.pid())).unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
    let kib = line.unwrap().trim_end_matches("kB").trim();
    kib.parse::<u64>().unwrap() / 1024
}

/// Signs up, then connects and writes every two seconds until `end`. Returns the writes' latencies.
async fn use_honestly(origin: Origin, delay: Duration, end: Instant) -> Outcome<Vec<Duration>> {
    sleep(delay).await;
    let tenant = Tenant::sign_up(origin, 1).await?;
    let mut signer = VersionSigner::new(tenant.key.clone(), &tenant.spaces[0]);
    let mut latencies = Vec::new();
    while latencies.is_empty() || Instant::now() < end {
        let mut peer = origin.dial(&tenant.spaces[0], &tenant.key, None).await?;
        let version = signer.write(&Draft::first(&format!("r{}", latencies.len()), "a note"));
        let started = Instant::now();
        peer.write(&version).await?;
        latencies.push(started.elapsed());
        sleep(Duration::from_secs(2)).await;
    }
    Ok(latencies)
}

/// The median latency of all honest tenants, who arrive during the first half of `duration`.
async fn run_honest_tenants(first: Origin, duration: Duration) -> Outcome<Duration> {
    let end = Instant::now() + duration;
    let tenants = (0..HONEST).map(|index| {
        let origin = Origin {
            number: first.number + index,
            ..first
        };
        tokio::spawn(use_honestly(
            origin,
            duration / 2 * index as u32 / HONEST as u32,
            end,
        ))
    });
    let outcomes = join_all(tenants).await.into_iter().map(Result::unwrap);
    let mut latencies = Vec::new();
    let mut failures = BTreeMap::<_, usize>::new();
    for outcome in outcomes {
        match outcome {
            Ok(served) => latencies.extend(served),
            Err(error) => *failures.entry(format!("{error:.80}")).or_default() += 1,
        }
    }
    if !failures.is_empty() {
        return Err(format!("{failures:?}"));
    }
    latencies.sort_unstable();
    Ok(latencies[latencies.len() / 2])
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root"]
async fn honest_tenants_are_served_during_every_attack_at_once_as_root() {
    let full = std::env::var("NOISY_SECONDS")
        .ok()
        .map(|text| text.parse().unwrap());
    let (seconds, quota, sockets) =
        full.map_or((30, 2_000_000, 30), |seconds| (seconds, 25_000_000, 350));
    let quota_flag = format!("--free-tier-account-size={quota}B");
    let mut flags = vec![
        "--hosting-free=false",
        "--billing-price-per-gb=0.10",
        "--free-tier-enabled=true",
        "--proxy-addresses=127.0.0.1",
        "--bucket-flush-interval=20s",
        "--lease-ttl=15s",
        &quota_flag,
    ];
    if full.is_none() {
        flags.extend(["--limits-sockets=400", "--space-memory=16MiB"]);
    }
    server::config::raise_descriptor_limit();
    let mut cluster = Cluster::direct(BINARY, &flags);
    let nodes @ [front, worker] = [Role::Front, Role::Worker].map(|role| cluster.define(role));
    cluster.limit_memory(front, 512 << 20);
    cluster.limit_memory(worker, 1 << 30);
    cluster.start_all(&nodes).await;
    cluster.until_balanced().await;
    let address = cluster[front].address();
    let origin = |number| Origin {
        front: address,
        number,
    };
    let quiet = run_honest_tenants(origin(100), Duration::from_secs(seconds / 6)).await;

    let mut abusers = Vec::new();
    let mut baits = Vec::new();
    let mut attacks = JoinSet::new();
    for number in 1..=ABUSERS {
        let tenant = Tenant::sign_up(origin(number), attacks::SPACES)
            .await
            .unwrap();
        let space = tenant.spaces[0].clone();
        let bait = VersionSigner::new(tenant.key.clone(), &space)
            .write(&Draft::first("bait", &"x".repeat(500_000)));
        let mut peer = origin(number)
            .dial(&space, &tenant.key, None)
            .await
            .unwrap();
        peer.write(&bait).await.unwrap();
        baits.push((space, version_id(&bait)));
        abusers.push(tenant);
    }
    let baits: Arc<[_]> = baits.into();
    for tenant in abusers {
        attacks.spawn(attacks::abuse_account(tenant));
    }
    for number in 0..ADDRESSES {
        attacks.spawn(attacks::abuse_address(
            origin(20 + number),
            Arc::clone(&baits),
            sockets,
        ));
    }
    let noisy = run_honest_tenants(origin(200), Duration::from_secs(seconds)).await;
    // On a slow machine the attacks need longer to reach the limits.
    for (node, metric) in [
        (
            worker,
            r#"minca_host_sync_limit_hits_total{limit="ceiling"}"#,
        ),
        (
            front,
            r#"minca_host_connection_limit_hits_total{limit="message_memory"}"#,
        ),
        (
            front,
            r#"minca_host_connection_limit_hits_total{limit="sockets"}"#,
        ),
    ] {
        until(metric, async || cluster[node].metric(metric).await > 0.0).await;
    }
    assert!(attacks.try_join_next().is_none(), "an attack has ended");
    attacks.shutdown().await;
    cluster.assert_healthy();
    for node in nodes {
        let metrics = scrape_metrics(cluster[node].metrics_address()).await;
        let is_relevant = |line: &&str| {
            ["limit_hits", "reclaims", "space_opens", "handshakes_total"]
                .iter()
                .any(|name| line.contains(name))
        };
        let lines = metrics
            .lines()
            .filter(|line| !line.starts_with('#') && !line.ends_with(" 0"));
        lines
            .filter(is_relevant)
            .for_each(|line| eprintln!("{line}"));
    }
    let quiet = quiet.unwrap();
    let noisy = noisy.unwrap();

    let mut database = PgConnection::connect(&cluster.postgres().url())
        .await
        .unwrap();
    let (rows, objects): (i64, i64) = sqlx::query_as(STORED)
        .fetch_one(&mut database)
        .await
        .unwrap();
    let ceilings = (ABUSERS * CEILING_FACTOR * quota).cast_signed();
    let ratio = noisy.as_secs_f64() / quiet.as_secs_f64();
    eprintln!("median write: {noisy:?} under attack, {ratio:.1} times the {quiet:?} without");
    eprintln!("ceilings: {ceilings} bytes, database: {rows}, bucket: {objects}");
    let top = cluster.run(front, "admin top").await;
    eprintln!("{top}");
    assert!(rows <= ceilings && objects <= ceilings);
    let heaviest = top.lines().nth(1).unwrap();
    let is_abuser =
        |number| heaviest.ends_with(&testkit::signer::key(10_000 + number).did().to_string());
    assert!((1..=ABUSERS).any(is_abuser), "{top}");
}
