//! A running host completes its bucket from its database, and its database from its bucket.

use std::path::Path;
use std::process::Command;

use minca_client::Space;
use minca_client::advanced::replica::Replica;
use minca_record::constitution::Visibility;
use server::roles::{Host, LinkKind};
use testkit::postgres_server::Server;
use testkit::{eventually, eventually_eq};

use crate::support::{
    FREE_HOSTING, FileFixture, Initiator, Kit, PopulatedHost, WAIT, body, content, delete_database,
    expect_failure, expect_success, files_below, flip_bit, holdfast, member, migrate_with_shards,
    new_device, now, populate, segment_files, tamper, texts, try_sync, verify,
};

const REPAIRED: &str = r#"minca_host_scrubs_total{result="repaired"} 1"#;

/// The texts that a new device of the account receives in one connection.
async fn read(kit: &Kit, account: &minca_client::Account, space: &Space) -> Vec<String> {
    let mut device = new_device(account, space);
    eventually!(try_sync(&kit.url(), &mut device).await);
    texts(&device)
}

fn copy_folder(from: &Path, to: &Path) {
    assert!(
        Command::new("cp")
            .arg("-aT")
            .args([from, to])
            .status()
            .unwrap()
            .success()
    );
}

/// Loses the database, restores it, and asserts that a new device gets what `device` has.
async fn assert_restorable(mut host: PopulatedHost) {
    let kit = &mut host.kit;
    kit.stop().await;
    let report = verify(&kit.config(), &[]).await;
    assert!(report.is_consistent(), "{report:?}");
    delete_database(kit);
    expect_success(&mut holdfast(&kit.config().data, "restore"));
    kit.restart().await;
    kit.until_restored(1).await;
    assert_eq!(
        read(kit, &host.account, &host.space).await,
        texts(&host.device)
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_scrub_rewrites_deleted_segments_markers_and_metadata() {
    let kit = Kit::start_with(&["--bucket-scrub-interval=2s"]).await;
    let host = populate(kit, Visibility::Public, 10).await;
    host.kit.host().control().flush().await.unwrap();
    let bucket = host.kit.bucket();
    let [writers, carried] =
        ["host/writers", "host/carried"].map(|prefix| files_below(&bucket.join(prefix)));
    let documents = [writers, carried].concat();
    for file in segment_files(&bucket).iter().chain(&documents) {
        std::fs::remove_file(file).unwrap();
    }
    eventually!(host.kit.metrics().await.contains(REPAIRED));
    let intact = async || {
        let metrics = host.kit.metrics().await;
        metrics
            .lines()
            .find(|line| line.contains(r#"scrubs_total{result="ok"}"#))
            .map(str::to_owned)
    };
    let before = intact().await;
    eventually!(intact().await != before);
    Box::pin(assert_restorable(host)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_outdated_copy_of_the_bucket_is_noticed_and_completed() {
    let mut host = populate(Kit::start().await, Visibility::Public, 10).await;
    let copy = tempfile::tempdir().unwrap();
    host.kit.stop().await;
    copy_folder(&host.kit.bucket(), copy.path());
    host.kit.restart().await;
    host.device
        .create("app.note", body("after the copy"), now())
        .unwrap();
    host.kit.sync(&mut host.device).await;
    host.kit.stop().await;
    std::fs::remove_dir_all(host.kit.bucket()).unwrap();
    copy_folder(copy.path(), &host.kit.bucket());

    host.kit.restart().await;
    assert!(
        !host
            .kit
            .metrics()
            .await
            .contains("minca_host_bucket_outdated_total 0")
    );
    eventually!(host.kit.metrics().await.contains(REPAIRED));
    Box::pin(assert_restorable(host)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_file_that_a_download_finds_lost_is_requested_from_a_connected_device() {
    let remove: fn(&Path) = |file| std::fs::remove_file(file).unwrap();
    for (length, damage) in [(2_000_000, remove), (1_000, flip_bit)] {
        let mut fixture = FileFixture::start(&[]).await;
        let file = fixture.upload(&content(length)).await;
        // Empties the cache.
        fixture.kit.restart().await;
        damage(&fixture.bucket_files()[0]);
        fixture.connection = fixture.kit.connect(&mut fixture.device).await;

        let mut reader = fixture
            .kit
            .device(&fixture.account, &fixture.space, Initiator::Host);
        let mut connection = fixture.kit.connect(&mut reader).await;
        connection
            .sync_until_level(&mut reader, WAIT)
            .await
            .unwrap();
        let fetch = connection.fetch_file(&mut reader, file.reference, None, WAIT, |_| {});
        let is_fetched = async || {
            fixture
                .kit
                .metrics()
                .await
                .contains(r#"file_fetches_total{result="stored"} 1"#)
        };
        tokio::select! {
            () = async { eventually!(is_fetched().await) } => {}
            () = async { drop(fetch.await); std::future::pending().await } => {}
            ended = fixture.connection.drive(&mut fixture.device, WAIT, |_: &Replica| false) => panic!("{ended:?}"),
        }
        assert!(fixture.download(&file).await == content(length));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_space_is_rebuilt_before_it_is_served_if_one_of_its_tables_was_not_loaded() {
    let server = Server::start();
    migrate_with_shards(&server, 1).await;
    let flags = ["--store-url", &server.url()];
    let mut host = populate(Kit::start_with(&flags).await, Visibility::Public, 10).await;
    for table in [
        "versions",
        "records",
        "notes",
        "accounts",
        "collections",
        "runs",
    ] {
        host.kit.stop().await;
        server.run_sql("UPDATE spaces SET quarantine_of = NULL");
        server.run_sql(&format!("DELETE FROM {table}"));
        host.kit.restart().await;
        host.kit
            .sync(&mut new_device(&host.account, &host.space))
            .await;
        host.kit.until_restored(1).await;
        eventually!(host.kit.metrics().await.contains(REPAIRED));
        assert_eq!(
            read(&host.kit, &host.account, &host.space).await,
            texts(&host.device),
            "{table}"
        );
    }

    host.kit.stop().await;
    server.run_sql("DELETE FROM spaces");
    let started = Box::pin(Host::start(&host.kit.config(), LinkKind::Channel)).await;
    assert!(
        started
            .err()
            .unwrap()
            .to_string()
            .contains("the table `spaces` is empty")
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_version_that_is_lost_on_both_sides_is_no_longer_counted_and_comes_back_from_its_device()
{
    let mut host = populate(Kit::start().await, Visibility::Public, 10).await;
    for text in ["lost", "kept"] {
        host.device.create("app.note", body(text), now()).unwrap();
        host.kit.sync(&mut host.device).await;
    }
    // Neither is flushed, and opening the space looks only at the newest version.
    let data = host.kit.config().data;
    tamper(
        &data,
        "DELETE FROM versions WHERE no = (SELECT max(no) - 1 FROM versions)",
    )
    .await;
    eventually!({
        try_sync(&host.kit.url(), &mut new_device(&host.account, &host.space)).await;
        host.kit
            .metrics()
            .await
            .contains("minca_host_spaces_restored_total 1")
    });
    let received = read(&host.kit, &host.account, &host.space).await;
    assert!(received.contains(&"kept".to_owned()) && !received.contains(&"lost".to_owned()));

    host.kit.sync(&mut host.device).await;
    eventually_eq!(
        read(&host.kit, &host.account, &host.space).await,
        texts(&host.device)
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rehearsal_changes_nothing_and_reports_damage() {
    let mut fixture = FileFixture::start(&[]).await;
    fixture.upload(&content(1_000)).await;
    fixture.kit.stop().await;
    let data = fixture.kit.config().data;
    let bucket = fixture.kit.bucket();
    let contents = || {
        files_below(&bucket)
            .into_iter()
            .map(|path| (std::fs::read(&path).unwrap(), path))
            .collect::<Vec<_>>()
    };
    let before = contents();
    let text = expect_success(&mut holdfast(&data, "restore --dry-run"));
    assert!(text.contains("1 space with 1 version and 1 file"), "{text}");
    assert!(contents() == before);

    std::fs::remove_dir_all(bucket.join("files")).unwrap();
    let text = expect_success(&mut holdfast(&data, "restore --dry-run"));
    assert!(text.contains("Warning: 1 file referenced"), "{text}");
    flip_bit(&segment_files(&bucket)[0]);
    let text = expect_failure(&mut holdfast(&data, "restore --dry-run"));
    assert!(
        text.contains("0 documents, 1 segment and 0 files"),
        "{text}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deleted_space_that_an_old_copy_of_the_bucket_has_is_deleted_again() {
    let mut host = populate(Kit::start().await, Visibility::Public, 1).await;
    let copy = tempfile::tempdir().unwrap();
    let bucket = host.kit.bucket();
    host.kit.stop().await;
    copy_folder(&bucket, copy.path());
    let data = host.kit.config().data;
    let remove = format!("carry remove --delete {}", host.space.id());
    expect_success(&mut holdfast(&data, &remove));
    for has_copy in [false, true] {
        host.kit.restart().await;
        eventually!(
            host.kit
                .metrics()
                .await
                .contains(r#"deletions_total{kind="space"} 1"#)
        );
        assert!(segment_files(&bucket).is_empty() && host.kit.hosted_spaces().await.is_empty());
        host.kit.stop().await;
        if !has_copy {
            copy_folder(copy.path(), &bucket);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_space_whose_row_is_missing_or_incomplete_is_restored() {
    let server = Server::start();
    migrate_with_shards(&server, 1).await;
    let flags = ["--store-url", &server.url(), "--bucket-scrub-interval=1s"];
    let mut host = populate(Kit::start_with(&flags).await, Visibility::Public, 1).await;
    host.kit.host().control().flush().await.unwrap();
    for table in ["constitutions", "spaces"] {
        server.run_sql(&format!("DELETE FROM {table}"));
        eventually!(host.kit.hosted_spaces().await.len() == 1);
        host.kit.restart().await;
        eventually_eq!(
            read(&host.kit, &host.account, &host.space).await,
            texts(&host.device)
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_process_on_a_copy_of_the_running_hosts_folder_is_refused() {
    let server = Server::start();
    migrate_with_shards(&server, 1).await;
    let kit = Kit::start_with(&["--store-url", &server.url(), "--lease-ttl=5s"]).await;
    let copy = tempfile::tempdir().unwrap();
    let mut config = kit.config();
    copy_folder(&config.data, copy.path());
    config.data = copy.path().to_owned();
    let started = Box::pin(Host::start(&config, LinkKind::Channel)).await;
    assert!(
        started
            .err()
            .unwrap()
            .to_string()
            .contains("use another bucket")
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_subscription_or_pass_whose_row_is_missing_comes_back() {
    let server = Server::start();
    migrate_with_shards(&server, 1).await;
    let flags = ["--store-url", &server.url(), "--bucket-scrub-interval=1s"];
    let mut kit = Kit::start_with(&[FREE_HOSTING, &flags].concat()).await;
    let folder = tempfile::tempdir().unwrap();
    member(folder.path(), &["init"]).await;
    member(folder.path(), &["found", "Notes"]).await;
    member(folder.path(), &["host", "use", &kit.http_url()]).await;
    let status = async || member(folder.path(), &["host", "status"]).await;
    eventually!(status().await.contains("spaces   2"));
    for table in ["passes", "subscriptions"] {
        kit.host().control().flush().await.unwrap();
        eventually!(!files_below(&kit.bucket().join("host/subscriptions")).is_empty());
        let row = format!("ctid = (SELECT min(ctid) FROM {table})");
        server.run_sql(&format!("DELETE FROM {table} WHERE {row}"));
        eventually!(status().await.contains("spaces   2"));
    }
    kit.stop().await;
}
