//! The metrics that a cluster's processes export under load and during outages.

use testkit::cluster::{Cluster, NodeId, Role, Route};
use testkit::{eventually, eventually_eq};

use crate::support::{BINARY, Tenant, scrape_metrics, try_sync};

const REFERENCE: &str = "../../../docs/reference/metrics.md";

async fn metric(cluster: &Cluster, node: NodeId, name: &str) -> f64 {
    cluster[node].metric(&format!("minca_host_{name}")).await
}

/// Waits until each of the whitespace-separated series is above zero.
async fn until_positive(cluster: &Cluster, node: NodeId, names: &str) {
    for name in names.split_whitespace() {
        eventually_eq!(
            (name, metric(cluster, node, name).await > 0.0),
            (name, true)
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_and_outages_move_the_metrics_of_each_role_in_a_cluster() {
    let mut cluster = Cluster::new(BINARY, &["--bucket-flush-interval=1s"]);
    let worker = cluster.add(Role::Worker).await;
    let front = cluster.add(Role::Front).await;
    let tenant = Tenant::add(cluster.command(front, "carry add").into_std());
    tenant.write(&cluster[front].url(), "one").await;

    let common = r#"
        build_info
        database_operation_duration_seconds_count{operation="cluster"}
        database_operations_total{operation="subscriptions",result="ok"}
        database_pool_connections_limit{pool="general"}
        database_pool_wait_duration_seconds_count{pool="general"}
        bucket_operations_total{operation="put",result="ok"}
        bucket_operation_duration_seconds_count{operation="get"}
        bucket_bytes_total{direction="read"}
        job_runs_total{name="suspended_addresses",result="ok"}"#;
    let front_series = r#"
        handshakes_total{fault="none",result="admitted"}
        handshake_duration_seconds_count
        link_requests_total{operation="admit",result="ok"}
        link_request_duration_seconds_count{operation="lookup"}
        sockets_limit
        message_memory_limit_bytes"#;
    let worker_series = r#"
        write_ack_duration_seconds_count
        commits_total{result="ok"}
        commit_duration_seconds_count
        commit_group_size_sum
        database_operations_total{operation="commit",result="ok"}
        verifications_total{result="valid"}
        verification_duration_seconds_count
        cpu_pool_threads
        cpu_pool_busy_seconds_total
        space_opens_total{result="ok"}
        space_open_duration_seconds_count
        worker_connections_limit
        segments_written_total
        shards
        leader"#;
    let reference = std::fs::read_to_string(REFERENCE).unwrap();
    for (node, role, own) in [
        (front, "front", front_series),
        (worker, "worker", worker_series),
    ] {
        until_positive(&cluster, node, common).await;
        until_positive(&cluster, node, own).await;
        assert!(cluster[node].metric("process_resident_memory_bytes").await > 0.0);
        let text = scrape_metrics(cluster[node].metrics_address()).await;
        assert!(text.contains(&format!("build_info{{role=\"{role}\"")));
        assert!(text.contains("database_operations_total{operation=\"audit\",result=\"error\"} 0"));
        let declared = text.lines().filter_map(|line| line.strip_prefix("# TYPE "));
        for name in declared.filter_map(|line| line.split(' ').next()) {
            let is_documented = reference.contains(&format!("`{name}`"));
            assert!(is_documented || name.starts_with("process_"), "{name}");
        }
    }

    cluster[worker].proxy(Route::Bucket).reset();
    tenant.write(&cluster[front].url(), "two").await;
    // A flush reads the checkpoint before it writes, so no write is attempted during the outage.
    let failed = r#"bucket_operations_total{operation="get",result="error"}"#;
    until_positive(&cluster, worker, failed).await;

    for node in [front, worker] {
        cluster[node].proxy(Route::Postgres).reset();
    }
    let failed = r#"database_operations_total{operation="cluster",result="error"}"#;
    until_positive(&cluster, front, failed).await;
    let url = cluster[front].url();
    let mut device = tenant.device();
    let failed = r#"link_requests_total{operation="lookup",result="error"} handshakes_waiting"#;
    tokio::select! {
        _ = try_sync(&url, &mut device) => panic!("the handshake was not held"),
        () = until_positive(&cluster, front, failed) => {}
    }
    // The client has given up, which is the host's fault.
    let failed = r#"handshakes_total{fault="host",result="unavailable"}"#;
    until_positive(&cluster, front, failed).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_the_current_leader_of_a_cluster_exports_totals() {
    let mut cluster = Cluster::new(BINARY, &["--hosting-enabled=true"]);
    let first = cluster.add(Role::All).await;
    let tenant = Tenant::add(cluster.command(first, "carry add").into_std());
    tenant.write(&cluster[first].url(), "one").await;
    let second = cluster.add(Role::Worker).await;
    cluster.until_balanced().await;
    let exports_totals = async |node: NodeId| {
        let text = scrape_metrics(cluster[node].metrics_address()).await;
        ["subscriptions{", "stored_bytes{", "stored_spaces "]
            .map(|name| text.contains(&format!("minca_host_{name}")))
    };
    eventually!(exports_totals(first).await != exports_totals(second).await);
    let (old, new) = if metric(&cluster, first, "leader").await > 0.0 {
        (first, second)
    } else {
        (second, first)
    };
    eventually_eq!(exports_totals(old).await, [true; 3]);

    cluster[old].proxy(Route::Postgres).reset();
    eventually_eq!(exports_totals(old).await, [false; 3]);
    assert_eq!(metric(&cluster, old, "leader").await, 0.0);
    until_positive(&cluster, new, r#"leader stored_bytes{kind="records"}"#).await;
    eventually_eq!(metric(&cluster, new, "stored_spaces").await, 1.0);
}
