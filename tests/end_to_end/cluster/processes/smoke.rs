//! The gate's cluster test: writes, files, a killed worker and a restore, on Postgres and Garage.

use testkit::cluster::{Cluster, Role};

use super::{flush, until_restored};
use crate::cluster::audit::Audit;
use crate::cluster::log;
use crate::cluster::team::Team;
use crate::support::BINARY;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_and_files_survive_a_killed_worker_and_a_lost_database() {
    // No timer flushes during the test, so the second worker must back up what the first one
    // stored.
    let mut cluster = Cluster::new(BINARY, &["--bucket-flush-interval=1h"]);
    let audit = Audit::install(&mut cluster);
    let nodes =
        [Role::Front, Role::Front, Role::Worker, Role::Worker].map(|role| cluster.define(role));
    let [front, other_front, first, second] = nodes;

    log("the first worker owns every shard, and stores a team's writes and a file");
    cluster.start_all(&[front, other_front, first]).await;
    cluster.until_balanced().await;
    let mut team = Team::create(&cluster, [front, other_front]).await;
    Box::pin(team.cycle()).await;
    Box::pin(team.assert_converges()).await;

    log("the first worker is killed, and the team keeps writing");
    cluster.kill(first);
    cluster.start(second).await;
    Box::pin(team.cycle()).await;
    cluster.until_balanced().await;
    audit.assert_durable(team.acknowledged()).await;
    Box::pin(team.assert_converges()).await;
    Box::pin(team.assert_served()).await;
    flush(&cluster, front).await;
    audit.check_terms().await.unwrap();

    log("the database is lost, and a new device reads everything after the restore");
    // SIGKILL, so that the restore depends on the flush above and not on a clean shutdown.
    for node in nodes {
        cluster.kill(node);
    }
    cluster.erase_database();
    log(cluster.run(first, "restore").await);
    cluster.start_all(&nodes).await;
    until_restored(&audit).await;
    Box::pin(team.assert_served()).await;
    cluster.assert_healthy();
}
