//! No part of the previous release gets to records of sync version 9, which it would lose.

use std::path::Path;
use std::process::Command;

use minca_record::constitution::Visibility;
use testkit::cluster::{Cluster, Role};
use testkit::eventually;

use super::member::Member;
use super::{SingleHost, previous_release, refused_migration, until_migrated};
use crate::cluster::team::subscribe;
use crate::support::{
    BINARY, RunningHost, add_space, body, expect_failure, expect_success, holdfast,
    new_account_with_space, new_device, now, try_sync,
};

/// How the previous release refuses a database that this one has migrated.
const NEWER_SCHEMA: &str = "they are incompatible: run a newer release";

fn previous(folder: &Path, line: &str) -> Command {
    let mut command = Command::new(previous_release());
    command.args(line.split(' ')).arg("--data").arg(folder);
    command
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_previous_worker_blocks_the_migration_and_cannot_start_after_it() {
    let mut cluster = Cluster::new(previous_release(), &[]);
    let worker = cluster.add(Role::Worker).await;
    cluster.set_binary(BINARY);
    refused_migration(&cluster, worker).await;
    cluster.stop(worker).await;
    cluster.run(worker, "migrate").await;

    cluster.set_binary(previous_release());
    cluster.spawn(worker);
    assert!(!cluster.until_exited(worker).await.success());
    assert!(cluster[worker].log().contains(NEWER_SCHEMA));
    for line in ["migrate", "verify --repair"] {
        let refusal = expect_failure(cluster.command(worker, line).as_std_mut());
        assert!(refusal.contains(NEWER_SCHEMA), "{refusal}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_frozen_process_blocks_the_migration_after_its_report_has_expired() {
    let mut cluster = Cluster::new(previous_release(), &[]);
    let worker = cluster.add(Role::Worker).await;
    cluster.pause(worker);

    cluster.set_binary(BINARY);
    let mut migrate = cluster.command(worker, "migrate");
    // A test cluster gives each process its own name. An installation has one name for all.
    migrate.env("PGAPPNAME", cluster[worker].process_name());
    eventually!(expect_failure(migrate.as_std_mut()).contains("frozen"));
    cluster.kill(worker);
    eventually!(migrate.output().await.unwrap().status.success());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_previous_worker_that_was_cut_off_during_the_migration_gets_no_shard() {
    let mut cluster = Cluster::new(previous_release(), &[]);
    let worker = cluster.add(Role::Worker).await;
    cluster.pause(worker);
    let name = cluster[worker].process_name();
    cluster.run_sql(&format!(
        "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE application_name = '{name}'"
    ));
    cluster.set_binary(BINARY);
    until_migrated(&cluster, worker).await;

    cluster.resume(worker);
    // Several of the worker's attempts to register again.
    tokio::time::sleep(std::time::Duration::from_secs(10)).await;
    cluster.run_sql(
        "DO $$ BEGIN
            ASSERT NOT EXISTS (SELECT FROM leases WHERE holder IS NOT NULL AND expires_at > now());
        END $$",
    );
}

#[test]
fn a_previous_host_on_sqlite_blocks_the_migration_and_cannot_start_after_it() {
    let root = tempfile::tempdir().unwrap();
    let folder = root.path().join("host");
    let host = SingleHost::start_previous(folder.clone());
    let serve = "serve --listen=127.0.0.1:0 --metrics-listen=127.0.0.1:0";
    let refusal = expect_failure(&mut holdfast(&folder, serve));
    assert!(refusal.contains("already in use"), "{refusal}");
    host.stop();
    // The schema is still one that the previous release reads.
    expect_success(&mut previous(&folder, "verify"));

    assert!(RunningHost::start(&folder, &[]).stop());
    for line in [serve, "verify --repair"] {
        let refusal = expect_failure(&mut previous(&folder, line));
        assert!(refusal.contains(NEWER_SCHEMA), "{refusal}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_previous_front_end_that_missed_the_migration_reaches_no_worker() {
    let mut cluster = Cluster::new(previous_release(), &[]);
    let worker = cluster.add(Role::Worker).await;
    let old_front = cluster.add(Role::Front).await;
    // Its sessions have a name of their own, so it is as invisible as if it were cut off.
    cluster.pause(old_front);
    cluster.stop(worker).await;
    cluster.set_binary(BINARY);
    until_migrated(&cluster, worker).await;
    cluster.start(worker).await;
    let front = cluster.add(Role::Front).await;
    let (account, space) = Box::pin(subscribe(&cluster[front])).await;

    cluster.resume(old_front);
    let refusal = "link versions 2..=2 and 3..=3 do not overlap";
    eventually!(cluster[old_front].log().contains(refusal));
    let mut device = new_device(&account, &space);
    assert!(!Box::pin(try_sync(&cluster[old_front].url(), &mut device)).await);
    assert!(Box::pin(try_sync(&cluster[front].url(), &mut device)).await);
}

#[tokio::test]
async fn the_previous_import_refuses_this_releases_archive_but_not_the_reverse() {
    let root = tempfile::tempdir().unwrap();
    let path = |name: &str| root.path().join(name);
    let (account, space) = new_account_with_space(Visibility::Private);
    let export = format!("export {} --to", space.id());
    let export = |name: &str| format!("{export} {}", path(name).display());
    let import = |name: &str| format!("import {}", path(name).display());

    add_space(previous(&path("old"), "carry add"), &space);
    expect_success(&mut previous(&path("old"), &export("old.tar")));
    expect_success(&mut holdfast(&path("new"), &import("old.tar")));
    let host = RunningHost::start(&path("new"), &[]);
    let mut device = new_device(&account, &space);
    device.create("app.note", body("new"), now()).unwrap();
    eventually!(Box::pin(try_sync(&host.url, &mut device)).await);
    assert!(host.stop());
    let summary = expect_success(&mut holdfast(&path("new"), &export("new.tar")));
    assert!(!summary.contains(" 0 versions"), "{summary}");

    let refusal = expect_failure(&mut previous(&path("target"), &import("new.tar")));
    assert!(refusal.contains("in format 1"), "{refusal}");
}

#[test]
fn the_previous_client_neither_syncs_with_this_host_nor_opens_an_upgraded_device() {
    let root = tempfile::tempdir().unwrap();
    let host = SingleHost::start_previous(root.path().join("host"));
    let mut old = Member::subscribe(previous_release(), root.path().join("old"), &host.url());
    old.write();
    old.run("sync");

    let host = host.upgrade();
    expect_failure(&mut old.command("sync --timeout 10s"));

    let mut new = old.clone();
    new.program = BINARY.into();
    new.run("sync");
    for line in ["list", "sync"] {
        let refusal = expect_failure(&mut old.command(line));
        assert!(refusal.contains("written by a later release"), "{refusal}");
    }
    new.assert_complete();
    host.stop();
}
