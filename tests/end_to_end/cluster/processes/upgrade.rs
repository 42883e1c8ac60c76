//! Upgrades from the previous release, which must stop first, and a rolling upgrade to the next one.
//! The scripts in `tests/upgrade` build the other releases.

mod credits;
mod guards;
mod hub;
mod member;
mod wallet;

use std::path::{Path, PathBuf};
use std::process::Command;

use testkit::cluster::{Cluster, NodeId};
use testkit::port::{ReservedPort, reserve_port};

use self::credits::Credits;
use self::member::Member;
use super::{flush, restart_in_turn, start};
use crate::cluster::audit::Audit;
use crate::cluster::load::{Load, SPACES};
use crate::cluster::team::Team;
use crate::cluster::{log, until};
use crate::support::{BINARY, Process, RunningHost, output_text};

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
        None => built_binary("release-a4523d22/holdfast", "build-previous-release"),
    }
}

/// A host on SQLite that keeps its address when it is upgraded.
struct SingleHost {
    folder: PathBuf,
    port: ReservedPort,
    running: RunningHost,
}

impl SingleHost {
    fn start_previous(folder: PathBuf) -> SingleHost {
        SingleHost::start(&previous_release(), folder, reserve_port())
    }

    fn start(program: &Path, folder: PathBuf, port: ReservedPort) -> SingleHost {
        let mut serve = Command::new(program);
        serve.args(["serve", "--data"]).arg(&folder);
        let listen = format!("--listen={}", port.address());
        let running = Process::spawn(serve, &folder, &[&listen]).until_serving();
        SingleHost {
            folder,
            port,
            running,
        }
    }

    fn url(&self) -> String {
        format!("http://{}", self.port.address())
    }

    fn upgrade(self) -> SingleHost {
        assert!(self.running.stop());
        SingleHost::start(Path::new(BINARY), self.folder, self.port)
    }

    fn stop(self) {
        assert!(self.running.stop());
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
async fn the_previous_release_is_stopped_migrated_and_replaced_without_loss() {
    Box::pin(replace_previous_release()).await;
}

async fn replace_previous_release() {
    let flags = [
        // Ledgers need a price, and the devices subscribe without paying.
        "--hosting-free=false",
        "--billing-price-per-gb=1",
        "--free-tier-enabled=true",
        "--free-tier-account-size=10GB",
    ];
    let mut cluster = Cluster::new(previous_release(), &flags);
    let audit = Audit::install(&mut cluster);
    let (fronts, workers) = start(&mut cluster).await;
    let workers = &workers[..3];
    let credits = Credits::start(&cluster, [fronts[0], workers[0]]).await;
    let root = tempfile::tempdir().unwrap();
    let url = format!("http://{}", cluster[fronts[0]].address());
    let mut member = Member::subscribe(previous_release(), root.path().join("old"), &url);
    member.write();
    member.run("sync");

    log("the migration is refused, and the previous release serves on");
    cluster.set_binary(BINARY);
    let refusal = refused_migration(&cluster, workers[0]).await;
    assert_eq!(refusal.matches("the worker ").count(), 3, "{refusal}");
    assert_eq!(refusal.matches("the front-end ").count(), 2, "{refusal}");
    member.write();
    member.run("sync");

    log("an idle front-end is enough");
    cluster.stop_all(&[workers, &fronts[..1]].concat()).await;
    let refusal = refused_migration(&cluster, workers[0]).await;
    assert!(!refusal.contains("the worker "), "{refusal}");
    assert_eq!(refusal.matches("the front-end ").count(), 1, "{refusal}");

    log("a killed one is not, once its report has expired");
    cluster.kill(fronts[1]);
    until_migrated(&cluster, workers[0]).await;
    cluster.start_all(&[workers, &fronts].concat()).await;
    cluster.until_balanced().await;

    let recovered = member.recover(BINARY.into(), root.path().join("new"), &url);
    recovered.assert_complete();
    credits.finish(&cluster, workers[0]).await;

    let mut team = Team::create(&cluster, fronts).await;
    Box::pin(team.cycle()).await;
    audit.assert_durable(team.acknowledged()).await;
    Box::pin(team.assert_converges()).await;
    Box::pin(team.assert_served()).await;
    flush(&cluster, fronts[0]).await;
    verify(&cluster, workers[0]).await;
    audit.check_terms().await.unwrap();
    cluster.assert_healthy();
}

/// Asserts that `migrate` asks to stop every process, and returns its output.
async fn refused_migration(cluster: &Cluster, node: NodeId) -> String {
    let output = cluster.command(node, "migrate").output().await.unwrap();
    let refusal = output_text(&output);
    assert!(!output.status.success(), "{refusal}");
    assert!(refusal.contains("stop all holdfast processes"), "{refusal}");
    log(refusal.trim());
    refusal
}

async fn until_migrated(cluster: &Cluster, node: NodeId) {
    until("the migration runs", async || {
        let output = cluster.command(node, "migrate").output().await.unwrap();
        output.status.success()
    })
    .await;
}

/// Asserts that the database and the bucket agree.
async fn verify(cluster: &Cluster, node: NodeId) {
    let report = cluster.run(node, "verify").await;
    assert!(report.contains("No differences found."), "{report}");
    log(report.trim());
}
