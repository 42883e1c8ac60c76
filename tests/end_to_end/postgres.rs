//! A host on Postgres.

use std::path::Path;
use std::process::Output;
use std::time::Duration;

use minca_record::constitution::Visibility;
use store::postgres::{PostgresOptions, migrate};
use store::{Holder, PostgresStore, Shard, Store, TakeLease};

use crate::kit::{Kit, found};
use crate::meeting::meet_at;
use crate::readiness::answers;
use testkit::postgres_server::Server;

/// The variable that may hold a password.
const URL: &str = "HOLDFAST_STORE_URL";

/// Runs the binary over a folder and a database.
async fn holdfast(folder: &Path, server: &Server, command: &[&str]) -> Output {
    let mut program = tokio::process::Command::new(env!("CARGO_BIN_EXE_holdfast"));
    program
        .args(command)
        .arg("--data")
        .arg(folder)
        .args(["--metrics-listen", "127.0.0.1:0"])
        .env(URL, server.url());
    program.output().await.unwrap()
}

fn said(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned() + &String::from_utf8_lossy(&output.stderr)
}

/// Divides a database into shards.
pub async fn divide(server: &Server, shards: u32) {
    let lease = Duration::from_secs(15);
    let options = PostgresOptions::new(&server.url(), 2, lease).unwrap();
    migrate(&options, Some(shards)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_devices_meet_at_a_host_on_postgres() {
    let server = Server::start();
    divide(&server, 1).await;
    let url = server.url();
    let mut kit = Kit::start_with(&["--store-url", &url]).await;
    kit.secret(url);
    assert!(!kit.config().data.join("holdfast.sqlite").exists());
    meet_at(kit, Visibility::Private, true).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_operator_migrates_and_has_spaces_held_on_postgres() {
    let server = Server::start();
    let folder = tempfile::tempdir().unwrap();
    let run = async |command: &[&str]| holdfast(folder.path(), &server, command).await;
    let migrations = concat!(env!("CARGO_MANIFEST_DIR"), "/../../migrations/postgres");
    let last = std::fs::read_dir(migrations).unwrap().count();
    let early = run(&["serve", "--listen", "127.0.0.1:0"]).await;
    assert!(!early.status.success());
    assert!(
        said(&early).contains(&format!(
            "the database schema is at version 0, but this release uses version {last}; \
             run `holdfast migrate` to upgrade it"
        )),
        "{}",
        said(&early)
    );
    for before in [0, last] {
        let migrated = run(&["migrate"]).await;
        let expected =
            format!("The schema is at version {last} (before: {before}).\nShards: 64.\n");
        assert_eq!(said(&migrated), expected);
    }

    let (_, space) = found(Visibility::Private);
    let id = space.id().to_string();
    let file = folder.path().join("space.json");
    std::fs::write(&file, space.as_handed_around().canonical()).unwrap();
    let added = run(&["carry", "add", file.to_str().unwrap()]).await;
    assert!(added.status.success(), "{}", said(&added));
    let listed = run(&["carry", "list"]).await;
    assert!(said(&listed).contains(&id), "{}", said(&listed));
    let removed = run(&["carry", "remove", &id]).await;
    assert!(removed.status.success(), "{}", said(&removed));
    let checked = run(&["config", "check"]).await;
    assert!(checked.status.success() && said(&checked).contains("not shown"));
    for output in [early, added, listed, removed, checked] {
        assert!(!said(&output).contains(&server.url()), "{}", said(&output));
    }
    assert!(!folder.path().join("holdfast.sqlite").exists());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_database_is_divided_as_asked_and_never_otherwise() {
    let server = Server::start();
    let folder = tempfile::tempdir().unwrap();
    let run = async |command: &[&str]| holdfast(folder.path(), &server, command).await;
    let refused = run(&["migrate", "--shards", "0"]).await;
    assert!(!refused.status.success());
    assert!(said(&refused).contains("0 is not in 1..=1024"));
    let migrated = run(&["migrate", "--shards", "8"]).await;
    assert!(said(&migrated).ends_with("Shards: 8.\n"));
    let again = run(&["migrate"]).await;
    assert!(said(&again).ends_with("Shards: 8.\n"));
    let otherwise = run(&["migrate", "--shards", "64"]).await;
    assert!(!otherwise.status.success());
    assert!(
        said(&otherwise).contains("the database has 8 shards, but 64 were requested"),
        "{}",
        said(&otherwise)
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_host_is_ready_while_its_predecessor_holds_every_shard() {
    let server = Server::start();
    divide(&server, 1).await;
    let url = server.url();
    let mut kit = Kit::start_with(&["--store-url", &url]).await;
    let (account, space) = found(Visibility::Private);
    kit.carry(&space).await;
    kit.stop().await;
    let hour = Duration::from_secs(3_600);
    let store = PostgresStore::open(&PostgresOptions::new(&url, 2, hour).unwrap())
        .await
        .unwrap();
    let taken = store.take_lease(Shard(0), Holder([1; 16]), hour).await;
    let Ok(TakeLease::Taken(lease)) = taken else {
        panic!("expected a lease, got {taken:?}");
    };
    kit.restart().await;
    assert!(answers(kit.host().metrics_listening(), "/ready", 200, "").await);
    assert!(
        kit.metrics()
            .await
            .contains("\nminca_host_shards_owned 0\n")
    );
    store.release_lease(&lease).await.unwrap();
    let mut device = kit.device(&account, &space, true);
    kit.connect(&mut device).await;
    kit.finish().await;
}

#[tokio::test]
async fn pausing_from_another_data_folder_reaches_the_running_host() {
    let server = Server::start();
    divide(&server, 1).await;
    let [own, other] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let url = own.path().join("url");
    std::fs::write(&url, server.url()).unwrap();
    let flags = ["--lease-ttl=5s", "--store-url-file", url.to_str().unwrap()];
    let host = crate::served::Served::start(own.path(), &flags);
    let output = holdfast(other.path(), &server, &["bucket", "pause"]).await;
    assert!(output.status.success(), "{}", said(&output));
    let metrics = crate::kit::metrics_at(host.metrics_listening).await;
    assert!(metrics.contains("\nminca_host_maintenance_paused 1"));
}
