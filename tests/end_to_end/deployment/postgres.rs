//! Running, migrating and administering a host on Postgres.

use std::path::Path;
use std::process::Output;
use std::time::Duration;

use minca_record::constitution::Visibility;
use store::postgres::PostgresOptions;
use store::{AcquireOutcome, Holder, Shard, Store};
use testkit::postgres_server::Server;

use crate::support::{
    BINARY, Initiator, Kit, RunningHost, exchange_records_on, migrate_with_shards,
    new_account_with_space, output_text, responds_with, scrape_metrics,
};

/// An environment variable, because the URL may contain a password.
const STORE_URL_VAR: &str = "HOLDFAST_STORE_URL";

/// Runs the binary with the given data folder and database.
async fn holdfast(folder: &Path, server: &Server, command: &[&str]) -> Output {
    let mut program = tokio::process::Command::new(BINARY);
    program
        .args(command)
        .arg("--data")
        .arg(folder)
        .args(["--metrics-listen", "127.0.0.1:0"])
        .env(STORE_URL_VAR, server.url());
    program.output().await.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_devices_sync_through_a_host_on_postgres() {
    let server = Server::start();
    migrate_with_shards(&server, 1).await;
    let url = server.url();
    let mut kit = Kit::start_with(&["--store-url", &url]).await;
    kit.register_secret(url);
    assert!(!kit.config().data.join("holdfast.sqlite").exists());
    exchange_records_on(kit, Visibility::Private, Initiator::Device).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_operator_migrates_and_adds_spaces_on_postgres() {
    let server = Server::start();
    let folder = tempfile::tempdir().unwrap();
    let run = async |command: &[&str]| holdfast(folder.path(), &server, command).await;
    let migrations = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../migrations/postgres");
    let last = std::fs::read_dir(migrations).unwrap().count();
    let early = run(&["serve", "--listen", "127.0.0.1:0"]).await;
    assert!(!early.status.success());
    assert!(
        output_text(&early).contains(&format!(
            "the database schema is at version 0, but this release uses version {last}; \
             run `holdfast migrate` to upgrade it"
        )),
        "{}",
        output_text(&early)
    );
    for before in [0, last] {
        let migrated = run(&["migrate"]).await;
        let expected =
            format!("The schema is at version {last} (before: {before}).\nShards: 64.\n");
        assert_eq!(output_text(&migrated), expected);
    }

    let (_, space) = new_account_with_space(Visibility::Private);
    let id = space.id().to_string();
    let file = folder.path().join("space.json");
    std::fs::write(&file, space.constitution_json().canonical()).unwrap();
    let added = run(&["carry", "add", file.to_str().unwrap()]).await;
    assert!(added.status.success(), "{}", output_text(&added));
    let listed = run(&["carry", "list"]).await;
    assert!(
        output_text(&listed).contains(&id),
        "{}",
        output_text(&listed)
    );
    let removed = run(&["carry", "remove", &id]).await;
    assert!(removed.status.success(), "{}", output_text(&removed));
    let checked = run(&["config", "check"]).await;
    assert!(checked.status.success() && output_text(&checked).contains("not shown"));
    for output in [early, added, listed, removed, checked] {
        assert!(
            !output_text(&output).contains(&server.url()),
            "{}",
            output_text(&output)
        );
    }
    assert!(!folder.path().join("holdfast.sqlite").exists());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_shard_count_is_set_once_and_cannot_change() {
    let server = Server::start();
    let folder = tempfile::tempdir().unwrap();
    let run = async |command: &[&str]| holdfast(folder.path(), &server, command).await;
    let refused = run(&["migrate", "--shards", "0"]).await;
    assert!(!refused.status.success());
    assert!(output_text(&refused).contains("0 is not in 1..=1024"));
    let migrated = run(&["migrate", "--shards", "8"]).await;
    assert!(output_text(&migrated).ends_with("Shards: 8.\n"));
    let again = run(&["migrate"]).await;
    assert!(output_text(&again).ends_with("Shards: 8.\n"));
    let changed = run(&["migrate", "--shards", "64"]).await;
    assert!(!changed.status.success());
    assert!(
        output_text(&changed).contains("the database has 8 shards, but 64 were requested"),
        "{}",
        output_text(&changed)
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_host_is_ready_while_its_predecessor_holds_every_shard() {
    let server = Server::start();
    migrate_with_shards(&server, 1).await;
    let url = server.url();
    let mut kit = Kit::start_with(&["--store-url", &url]).await;
    let (account, space) = new_account_with_space(Visibility::Private);
    kit.host_space(&space).await;
    kit.stop().await;
    let hour = Duration::from_secs(3_600);
    let store = Store::open_postgres(&PostgresOptions::new(&url, 2, hour).unwrap())
        .await
        .unwrap();
    let taken = store.acquire_lease(Shard(0), Holder([1; 16]), hour).await;
    let Ok(AcquireOutcome::Acquired(lease)) = taken else {
        panic!("expected a lease, got {taken:?}");
    };
    kit.restart().await;
    assert!(responds_with(kit.host().metrics_address(), "/ready", 200, "").await);
    assert!(
        kit.metrics()
            .await
            .contains("\nminca_host_shards_owned 0\n")
    );
    store.release_lease(&lease).await.unwrap();
    let mut device = kit.device(&account, &space, Initiator::Device);
    kit.connect(&mut device).await;
    kit.finish().await;
}

#[tokio::test]
async fn pausing_from_another_data_folder_reaches_the_running_host() {
    let server = Server::start();
    migrate_with_shards(&server, 1).await;
    let [own, other] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let url = own.path().join("url");
    std::fs::write(&url, server.url()).unwrap();
    let flags = ["--lease-ttl=5s", "--store-url-file", url.to_str().unwrap()];
    let host = RunningHost::start(own.path(), &flags);
    let output = holdfast(other.path(), &server, &["bucket", "pause"]).await;
    assert!(output.status.success(), "{}", output_text(&output));
    let metrics = scrape_metrics(host.metrics_address).await;
    assert!(metrics.contains("\nminca_host_maintenance_paused 1"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_host_is_unready_while_its_pooler_is_in_transaction_mode() {
    let server = Server::start();
    migrate_with_shards(&server, 1).await;
    let pooler = testkit::postgres_server::PgBouncer::start(&server, "admin_users = holdfast");
    let url = format!(
        "--store-url-file={}",
        server.write_secret("url", &pooler.url()).display()
    );
    let kit = Kit::start_with(&[&url, "--lease-ttl=5s"]).await;
    let address = kit.host().metrics_address();
    pooler.set_mode(&server, "transaction");
    testkit::eventually!(responds_with(address, "/ready", 503, "pool").await);
    pooler.set_mode(&server, "session");
    testkit::eventually!(responds_with(address, "/ready", 200, "").await);
}
