//! A cluster under load moves to another release and back. `tests/upgrade/build-next-release` builds it.

use std::path::{Path, PathBuf};

use testkit::cluster::{Cluster, NodeId};

use super::start;
use crate::cluster::load::{Load, SPACES};
use crate::cluster::log;
use crate::support::BINARY;

/// The version of the other release.
const NEXT_VERSION: &str = "99.0.0";

fn next_release() -> PathBuf {
    let target = Path::new(BINARY).ancestors().nth(2).unwrap();
    let binary = target.join("next-release/debug/holdfast");
    assert!(
        binary.is_file(),
        "run tests/upgrade/build-next-release first"
    );
    binary
}

/// Restarts one node at a time, and waits for acknowledged writes in each mixture of releases.
async fn replace(cluster: &mut Cluster, load: &mut Load, nodes: &[NodeId]) {
    for &node in nodes {
        log(format_args!("replacing {}", cluster[node].process_name()));
        cluster.stop(node).await;
        cluster.start(node).await;
        cluster.until_balanced().await;
        load.until_progress(SPACES).await;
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
    replace(&mut cluster, &mut load, &nodes).await;
    assert!(upgraded(&cluster).await >= 3);
    cluster.run_sql("DO $$ BEGIN ASSERT (SELECT sum(commits) FROM spaces) > 0; END $$");

    // In the same order, so that old workers also serve new front-ends.
    cluster.set_binary(BINARY);
    log(cluster.run(workers[0], "migrate").await);
    replace(&mut cluster, &mut load, &nodes).await;
    assert_eq!(upgraded(&cluster).await, 0);

    let (total, _) = load.finish().await;
    assert_eq!(total.connections.refused_handshakes, 0, "{total}");
    assert_eq!(total.connections.failed_connects, 0, "{total}");
    cluster.run(workers[0], "verify").await;
    cluster.assert_healthy();
}
