//! A wrong setting never makes a host serve another database or bucket.

use std::path::Path;

use minca_record::constitution::Visibility;
use minca_record::content_id::ContentId;
use server::roles::{Host, LinkKind};
use sqlx::{Connection, PgConnection};
use testkit::postgres_server::Server;

use crate::support::{
    Kit, config_from_flags, expect_failure, expect_success, holdfast, migrate_with_shards,
    new_account_with_space,
};

/// Starts and stops a host. Returns why it refused to start, or an empty string.
async fn refusal(data: &Path, flags: &[&str]) -> String {
    let common = [
        "--data",
        data.to_str().unwrap(),
        "--listen=127.0.0.1:0",
        "--metrics-listen=127.0.0.1:0",
    ];
    match Box::pin(Host::start(
        &config_from_flags(&[&common, flags].concat()),
        LinkKind::Channel,
    ))
    .await
    {
        Ok(host) => {
            host.stop().await;
            String::new()
        }
        Err(error) => error.to_string(),
    }
}

/// A stopped host with one space, and the flags that name its key and its bucket.
async fn used_host(flags: &[&str]) -> (Kit, String, String) {
    let mut kit = Kit::start_with(flags).await;
    kit.host_space(&new_account_with_space(Visibility::Public).1)
        .await;
    kit.stop().await;
    let key = format!("--host-key={}", kit.config().host_key_file().display());
    let bucket = format!("--bucket-folder={}", kit.bucket().display());
    (kit, key, bucket)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_host_on_postgres_never_falls_back_to_sqlite() {
    let server = Server::start();
    migrate_with_shards(&server, 1).await;
    let store = format!("--store-url={}", server.url());
    let (kit, key, bucket) = used_host(&[&store]).await;
    let data = kit.config().data;
    assert!(refusal(&data, &[]).await.contains("was used with Postgres"));
    assert!(!data.join("holdfast.sqlite").exists());

    // With a new data folder, only the bucket's owner record reveals the mistake.
    let pod = tempfile::tempdir().unwrap();
    let run = |command| expect_failure(holdfast(pod.path(), command).args([&key, &bucket]));
    for text in [
        refusal(pod.path(), &[&key, &bucket]).await,
        run("restore"),
        run("verify --repair"),
        run("doctor"),
    ] {
        assert!(
            text.contains("belongs to a Postgres database") && !text.contains("holdfast restore"),
            "{text}"
        );
    }
    assert_eq!(refusal(pod.path(), &[&key, &bucket, &store]).await, "");

    // A deliberate move, as documented. It retires the old database.
    let moved = tempfile::tempdir().unwrap();
    std::fs::remove_file(kit.bucket().join(backup::OWNER_KEY)).unwrap();
    expect_success(holdfast(moved.path(), "restore").args([&key, &bucket]));
    assert_eq!(refusal(moved.path(), &[&key, &bucket]).await, "");
    assert!(
        refusal(&data, &[&store])
            .await
            .contains("belongs to a SQLite database")
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_owner_record_is_rewritten_only_by_its_own_database() {
    let (kit, ..) = used_host(&[]).await;
    let (other, ..) = used_host(&[]).await;
    let record = kit.bucket().join(backup::OWNER_KEY);
    let intact = std::fs::read(&record).unwrap();
    std::fs::write(&record, "").unwrap();
    let bucket = format!("--bucket-folder={}", kit.bucket().display());
    assert!(
        refusal(&other.config().data, &[&bucket])
            .await
            .contains("is damaged")
    );
    assert_eq!(refusal(&kit.config().data, &[]).await, "");
    assert_eq!(std::fs::read(&record).unwrap(), intact);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wrong_bucket_or_key_is_refused() {
    let (kit, _, bucket) = used_host(&[]).await;
    let (_other, other_key, other_bucket) = used_host(&[]).await;
    let data = kit.config().data;
    assert!(
        refusal(&data, &[&other_bucket])
            .await
            .contains("belongs to")
    );

    let new = tempfile::tempdir().unwrap();
    let text = expect_failure(holdfast(new.path(), "restore").args([&other_key, &bucket]));
    assert!(text.contains("check `host-key`"), "{text}");

    // A space that is only retained needs its bucket too.
    let listed = expect_success(&mut holdfast(&data, "carry list"));
    let space = listed
        .split_whitespace()
        .find(|word| ContentId::parse(word).is_ok());
    expect_success(holdfast(&data, "carry remove").arg(space.unwrap()));
    let empty = format!("--bucket-folder={}/empty", new.path().display());
    assert!(
        refusal(&data, &[&empty])
            .await
            .contains("the bucket is empty")
    );
    expect_success(holdfast(&data, "verify --repair").arg(&empty));
    assert_eq!(refusal(&data, &[&empty]).await, "");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_interrupted_first_start_can_be_repeated_on_postgres() {
    let server = Server::start();
    migrate_with_shards(&server, 1).await;
    let store = format!("--store-url={}", server.url());
    let data = tempfile::tempdir().unwrap();
    let record = data.path().join("bucket").join(backup::OWNER_KEY);
    assert_eq!(refusal(data.path(), &[&store]).await, "");
    let complete = std::fs::read(&record).unwrap();
    let mut database = PgConnection::connect(&server.url()).await.unwrap();
    // The states that a crash leaves after and before the owner record is written.
    for has_record in [true, false] {
        std::fs::remove_file(data.path().join("store-kind")).unwrap();
        sqlx::query("DELETE FROM host_properties WHERE name = 'host-did'")
            .execute(&mut database)
            .await
            .unwrap();
        if !has_record {
            std::fs::remove_file(&record).unwrap();
        }
        assert_eq!(refusal(data.path(), &[&store]).await, "");
        assert_eq!(std::fs::read(&record).unwrap(), complete);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_refusal_of_a_copied_data_folder_says_what_differs() {
    let (mut kit, _, bucket) = used_host(&[]).await;
    let copy = tempfile::tempdir().unwrap();
    let mut command = std::process::Command::new("cp");
    expect_success(
        command
            .arg("-a")
            .arg(kit.config().data.join("."))
            .arg(copy.path()),
    );
    let text = refusal(copy.path(), &[&bucket]).await;
    assert!(
        text.contains("the data folder is not the recorded one"),
        "{text}"
    );
    assert!(
        text.contains("new path") && !text.contains("older than"),
        "{text}"
    );

    kit.restart().await;
    kit.host_space(&new_account_with_space(Visibility::Public).1)
        .await;
    kit.stop().await;
    let text = refusal(copy.path(), &[&bucket]).await;
    assert!(
        text.contains("the database is older than the bucket"),
        "{text}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_address_in_the_url_file_is_recorded_without_a_restart() {
    let mut server = Server::start();
    migrate_with_shards(&server, 1).await;
    let url_file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&url_file, server.url()).unwrap();
    let store = format!("--store-url-file={}", url_file.path().display());
    let mut kit = Kit::start_with(&[&store, "--lease-ttl=5s"]).await;
    let owner = || std::fs::read(kit.bucket().join(backup::OWNER_KEY)).unwrap();
    let before = owner();
    // The URL ends with the folder of the server's socket.
    let new_url = server.url() + "/.";
    std::fs::write(&url_file, &new_url).unwrap();
    testkit::eventually!(owner() != before);
    kit.stop().await;
    server.stop();
    server.start_again();

    // Like a new pod, this process has no data folder that the record knows.
    let key = format!("--host-key={}", kit.config().host_key_file().display());
    let bucket = format!("--bucket-folder={}", kit.bucket().display());
    let pod = tempfile::tempdir().unwrap();
    let flags = [&*key, &bucket, &store, "--lease-ttl=5s"];
    std::fs::write(&url_file, server.url() + "/./.").unwrap();
    let text = refusal(pod.path(), &flags).await;
    assert!(text.contains("the database's address"), "{text}");
    std::fs::write(&url_file, new_url).unwrap();
    assert_eq!(refusal(pod.path(), &flags).await, "");
}
