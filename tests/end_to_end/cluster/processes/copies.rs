//! A copy of the database never gets the bucket by itself, and the original is never locked out.

use testkit::cluster::{Cluster, Role};
use testkit::{eventually, eventually_eq};

use super::self_healing::is_unready;
use crate::support::{BINARY, Tenant, output_text};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_second_installation_or_bucket_is_refused_until_it_takes_over() {
    let mut cluster = Cluster::new(BINARY, &[]);
    let [node, other] = [Role::All; 2].map(|role| cluster.define(role));
    cluster.start(node).await;
    let tenant = Tenant::add(cluster.command(node, "carry add").into_std());
    tenant.write(&cluster[node].url(), "kept").await;
    cluster.stop(node).await;
    cluster.run_sql("CREATE DATABASE empty");
    cluster.run_sql("CREATE DATABASE copy TEMPLATE postgres");
    cluster.start(node).await;
    let run = async |cluster: &Cluster, arguments: &str, database: &str| {
        let url = cluster
            .database_url()
            .replace("/postgres?", &format!("/{database}?"));
        let mut command = cluster.command(other, arguments);
        let output = command
            .env("HOLDFAST_STORE_URL", url)
            .output()
            .await
            .unwrap();
        (output.status.success(), output_text(&output))
    };
    let assert_copies_are_refused = async |cluster: &Cluster| {
        for (command, database) in [
            ("restore", "empty"),
            ("verify --repair", "copy"),
            ("serve", "copy"),
        ] {
            let (succeeded, text) = run(cluster, command, database).await;
            assert!(
                !succeeded && text.contains("`holdfast bucket take-over`"),
                "{text}"
            );
        }
    };

    assert!(run(&cluster, "migrate", "empty").await.0);
    assert_copies_are_refused(&cluster).await;
    let (succeeded, text) = run(&cluster, "restore --dry-run", "missing").await;
    assert!(
        succeeded && text.contains("1 space with 1 version"),
        "{text}"
    );
    let (succeeded, text) = run(&cluster, "serve --bucket-url=s3://backup/copy", "postgres").await;
    assert!(!succeeded && text.contains("use another bucket"), "{text}");

    // The copies are also refused while the host restarts, and the host is unaffected.
    let url = cluster.database_url().replace("/postgres?", "/empty?");
    cluster.stop(node).await;
    assert_copies_are_refused(&cluster).await;
    cluster.start(node).await;
    assert_eq!(tenant.read(&cluster[node].url()).await, "kept");
    cluster.assert_healthy();

    // After a disaster, the command that the refusal names lets the restore work.
    cluster.kill(node);
    assert!(run(&cluster, "bucket take-over", "empty").await.0);
    assert!(
        run(&cluster, "serve", "empty")
            .await
            .1
            .contains("run `holdfast restore`")
    );
    assert!(run(&cluster, "restore", "empty").await.0);
    cluster.set_flags(other, &[&format!("--store-url={url}")]);
    cluster.start(other).await;
    eventually_eq!(tenant.read(&cluster[other].url()).await, "kept");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_host_that_was_replaced_while_it_was_frozen_stops_using_the_bucket() {
    let mut cluster = Cluster::new(BINARY, &[]);
    let [old, new] = [Role::All; 2].map(|role| cluster.define(role));
    cluster.start(old).await;
    let tenant = Tenant::add(cluster.command(old, "carry add").into_std());
    cluster.stop(old).await;
    cluster.run_sql("CREATE DATABASE copy TEMPLATE postgres");
    cluster.start(old).await;
    cluster.pause(old);
    let url = cluster.database_url().replace("/postgres?", "/copy?");
    cluster
        .run(new, &format!("bucket take-over --store-url={url}"))
        .await;
    cluster.set_flags(new, &[&format!("--store-url={url}")]);
    cluster.start(new).await;

    cluster.resume(old);
    eventually!(is_unready(&cluster, old, "another running installation").await);
    tenant.write(&cluster[new].url(), "served").await;
    assert!(!cluster[new].log().contains("taken over"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_host_needs_no_operator_after_a_failover_that_it_did_not_see() {
    let mut cluster = Cluster::new(BINARY, &[]);
    let node = cluster.add(Role::All).await;
    let tenant = Tenant::add(cluster.command(node, "carry add").into_std());
    cluster.postgres().base_backup();
    tenant.write(&cluster[node].url(), "kept").await;
    cluster.stop(node).await;
    cluster.postgres().crash();
    cluster.postgres().start_again();
    cluster.start(node).await;
    cluster.stop(node).await;

    // The new data folder stands for another machine. An outdated copy on the same timeline is
    // refused there.
    let folder = tempfile::tempdir().unwrap();
    cluster.set_flags(node, &[&format!("--data={}", folder.path().display())]);
    cluster.postgres().revert_to_snapshot();
    cluster.spawn(node);
    assert!(!cluster.until_exited(node).await.success());
    assert_eq!(cluster[node].log().matches("bucket take-over").count(), 1);

    cluster.postgres().fail_over();
    cluster.start(node).await;
    eventually_eq!(tenant.read(&cluster[node].url()).await, "kept");
    let log = cluster[node].log();
    assert!(
        log.contains("rollback detected") && !log.contains("taken over the bucket"),
        "{log}"
    );
}
