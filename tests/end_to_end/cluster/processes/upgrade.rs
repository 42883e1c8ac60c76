//! A cluster under load moves to another release and back. The scripts in `tests/upgrade` build the
//! other releases.

mod credits;
mod hub;
mod member;
mod wallet;

use std::path::{Path, PathBuf};

use testkit::cluster::{Cluster, NodeId};

use self::credits::Credits;
use super::{flush, reattachments, restart_in_turn, start};
use crate::cluster::audit::Audit;
use crate::cluster::device::{Device, assert_never_disconnected, idle_during, settle};
use crate::cluster::load::{Load, SPACES, disconnects};
use crate::cluster::log;
use crate::cluster::members::{add_member, assert_cut_off, remove_member};
use crate::cluster::team::{Team, subscribe};
use crate::support::BINARY;

/// The version of the stand-in for the next release.
const NEXT_VERSION: &str = "99.0.0";

/// The binary at `path` in Cargo's target folder, which `script` builds.
fn built_binary(path: &str, script: &str) -> PathBuf {
    let target = Path::new(BINARY).ancestors().nth(2).unwrap();
    let binary = target.join(path);
    assert!(binary.is_file(), "run tests/upgrade/{script} first");
    binary
}

fn next_release() -> PathBuf {
    built_binary("next-release/debug/holdfast", "build-next-release")
}

fn previous_release() -> PathBuf {
    match std::env::var_os("PREVIOUS_RELEASE_BINARY") {
        Some(path) => PathBuf::from(path),
        None => built_binary("release-70c4a677/holdfast", "build-previous-release"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rolling_upgrade_and_its_rollback_refuse_no_handshake_and_lose_no_write() {
    // No lease can expire during the test, so every shard must be handed over.
    let mut cluster = Cluster::new(BINARY, &["--lease-ttl=120s"]);
    let (fronts, workers) = start(&mut cluster).await;
    let nodes = [&workers[..3], &fronts].concat();
    let mut load = Load::start(&cluster, &fronts, 400).await;
    load.until_progress(SPACES).await;
    let upgraded = async |cluster: &Cluster| {
        let workers = cluster.run(fronts[0], "admin cluster").await;
        workers.matches(NEXT_VERSION).count()
    };

    cluster.set_binary(next_release());
    log(cluster.run(workers[0], "migrate").await);
    load.until_progress(SPACES).await;
    restart_in_turn(&mut cluster, &mut load, &nodes).await;
    assert!(upgraded(&cluster).await >= 3);
    cluster.run_sql("DO $$ BEGIN ASSERT (SELECT sum(commits) FROM spaces) > 0; END $$");

    // In the same order, so that old workers also serve new front-ends.
    cluster.set_binary(BINARY);
    log(cluster.run(workers[0], "migrate").await);
    restart_in_turn(&mut cluster, &mut load, &nodes).await;
    assert_eq!(upgraded(&cluster).await, 0);

    let (total, _) = load.finish().await;
    assert_eq!(total.connections.refused_handshakes, 0, "{total}");
    assert_eq!(total.connections.failed_connects, 0, "{total}");
    cluster.run(workers[0], "verify").await;
    cluster.assert_healthy();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_previous_release_is_upgraded_in_either_order_and_rolled_back() {
    Box::pin(mix_with_previous_release()).await;
}

async fn mix_with_previous_release() {
    let flags = [
        // No lease can expire during the test, so every shard must be handed over.
        "--lease-ttl=120s",
        // Ledgers need a price, and the load subscribes without paying.
        "--hosting-free=false",
        "--billing-price-per-gb=1",
        "--free-tier-enabled=true",
        "--free-tier-account-size=10GB",
    ];
    let mut cluster = Cluster::new(previous_release(), &flags);
    let audit = Audit::install(&mut cluster);
    let (fronts, workers) = start(&mut cluster).await;
    let workers = &workers[..3];
    let mut team = Team::create(&cluster, fronts).await;
    let mut load = Load::start(&cluster, &fronts, 900).await;
    load.until_progress(SPACES).await;
    let credits = Credits::start(&cluster, [fronts[0], workers[0]]).await;

    log("upgrade: the workers first, so that new workers serve old front-ends");
    cluster.set_binary(BINARY);
    log(cluster.run(workers[0], "migrate").await);
    restart_in_turn(&mut cluster, &mut load, workers).await;
    assert!(reattachments(&cluster, &fronts, "attached").await > 0);
    Box::pin(team.cycle()).await;
    restart_in_turn(&mut cluster, &mut load, &fronts).await;
    verify(&cluster, workers[0]).await;

    log("rollback: the workers first, so that sockets with tickets meet old workers");
    let (account, space) = Box::pin(subscribe(&cluster[fronts[0]])).await;
    let urls = fronts.map(|front| cluster[front].url());
    let mut founder = Box::new(Device::new(&account, &space, &urls, 0));
    let mut members = Vec::new();
    for _ in 0..2 {
        members.push(Box::pin(add_member(&mut founder, &urls)).await);
    }
    Box::pin(settle(&mut members)).await;
    cluster.set_binary(previous_release());
    for worker in workers.chunks(1) {
        let restart = Box::pin(restart_in_turn(&mut cluster, &mut load, worker));
        idle_during(&mut members, restart).await;
    }

    // The old workers know the members only from this release's tickets. A worker that misread a
    // ticket would treat the member as an anonymous holder of the key, and a removal would not
    // affect that member.
    Box::pin(settle(&mut members)).await;
    assert_never_disconnected(&members);
    let mut leaver = Box::new(members.pop().unwrap());
    let secret = Box::pin(remove_member(&mut founder, &leaver)).await;
    members[0]
        .idle_until("the remaining member has the note", |member| {
            member.has(&secret)
        })
        .await;
    assert_cut_off(&mut leaver, secret).await;
    restart_in_turn(&mut cluster, &mut load, &fronts).await;

    cluster.set_binary(BINARY);
    verify(&cluster, workers[0]).await;
    cluster.set_binary(previous_release());
    verify(&cluster, workers[0]).await;

    log("upgrade: the front-ends first, so that old workers serve new front-ends");
    cluster.set_binary(BINARY);
    restart_in_turn(&mut cluster, &mut load, &fronts).await;
    Box::pin(team.cycle()).await;
    restart_in_turn(&mut cluster, &mut load, workers).await;

    credits.finish(&cluster, workers[0]).await;
    let (total, _) = load.finish().await;
    log(format_args!("{} disconnects", disconnects(&total)));
    assert_eq!(total.connections.refused_handshakes, 0, "{total}");
    assert_eq!(total.connections.failed_connects, 0, "{total}");
    audit.assert_durable(team.acknowledged()).await;
    Box::pin(team.assert_converges()).await;
    Box::pin(team.assert_served()).await;
    flush(&cluster, fronts[0]).await;
    verify(&cluster, workers[0]).await;
    audit.check_terms().await.unwrap();
    cluster.assert_healthy();
}

/// Asserts that the database and the bucket agree.
async fn verify(cluster: &Cluster, node: NodeId) {
    let report = cluster.run(node, "verify").await;
    assert!(report.contains("No differences found."), "{report}");
    log(report.trim());
}
