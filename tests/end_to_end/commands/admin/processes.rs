//! `admin cluster` and `admin drain` against real processes.

use admin::{ClusterView, WorkerView};
use testkit::cluster::{Cluster, Role, SHARDS};
use testkit::eventually;

use crate::support::BINARY;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_drains_its_leader_and_returns_it_to_service_through_a_front_end() {
    let mut cluster = Cluster::new(BINARY, &[]);
    let nodes = [Role::Front, Role::Worker, Role::Worker].map(|role| cluster.define(role));
    cluster.start_all(&nodes).await;
    cluster.until_balanced().await;
    let admin = async |command: &str| cluster.run(nodes[0], &format!("admin {command}")).await;
    let view =
        async || serde_json::from_str::<ClusterView>(&admin("cluster --json").await).unwrap();
    let mut before;
    eventually!({
        before = view().await;
        before.leader.is_some()
    });
    before
        .workers
        .sort_by_key(|worker| before.leader.as_ref() != Some(&worker.id));
    let [leader, other]: [WorkerView; 2] = before.workers.try_into().unwrap();

    let drained = admin(&format!("drain {:.8} --json", leader.id)).await;
    let drained: WorkerView = serde_json::from_str(&drained).unwrap();
    assert!(drained.id == leader.id && drained.draining && drained.shards.is_empty());
    let summary = format!(
        "Leader: {:.8}\nShards: {SHARDS} of {SHARDS} owned by workers\n",
        other.id
    );
    eventually!(admin("cluster").await.contains(&summary));
    let table = admin("cluster").await;
    for (worker, state) in [(&leader, "drained"), (&other, "active")] {
        let row = table.lines().find(|row| row.starts_with(&worker.id[..8]));
        let cells: Vec<_> = row.unwrap().split_whitespace().collect();
        assert_eq!(cells[3..5], [env!("CARGO_PKG_VERSION"), state], "{table}");
    }

    for (worker, cause) in [
        (other.id.as_str(), "no other worker could take over"),
        // Both workers run on this machine and have the same name.
        (&other.name, "several workers match"),
        ("missing", "no live worker"),
    ] {
        let mut command = cluster.command(nodes[0], &format!("admin drain {worker}"));
        let output = command.output().await.unwrap();
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && error.contains(cause), "{error}");
    }

    admin(&format!("drain --undo {}", leader.address.unwrap())).await;
    cluster.until_balanced().await;
    assert_eq!(admin("audit --json").await.matches(&leader.id).count(), 2);
    cluster.assert_healthy();
}
