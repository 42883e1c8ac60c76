//! `holdfast verify` passes on intact data, and detects, reports and repairs each kind of damage.

use std::process::Command;

use holdfast::commands::verify::Report;
use minca_client::SystemRandomness;
use minca_client::advanced::connection::{Connection, Options};
use minca_client::advanced::replica::Replica;
use minca_record::constitution::Visibility;
use minca_record::json;
use minca_record::url::NodeUrl;
use server::config::Config;
use server::roles::{Host, LinkKind};
use sqlx::{Connection as _, PgConnection};
use store::postgres::{PostgresOptions, migrate};
use tempfile::TempDir;
use testkit::postgres_server::Server;

use crate::support::{
    Kit, PopulatedHost, WAIT, config_from_flags, flip_bit, member, output_text, populate, replica,
    run_holdfast, segment_files, tamper, texts, verify,
};

/// Starts a host, populates it with [`populate`], and stops it.
async fn populate_and_stop(visibility: Visibility, notes: usize) -> PopulatedHost {
    let mut populated = populate(Kit::start().await, visibility, notes).await;
    populated.kit.stop().await;
    populated
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_intact_space_has_no_differences() {
    for visibility in [Visibility::Private, Visibility::Public] {
        let populated = populate_and_stop(visibility, 300).await;
        let report = verify(&populated.kit.config(), &[]).await;
        let text = report.render(false).unwrap();
        assert!(
            report.is_consistent() && report.inconsistent_spaces.is_empty(),
            "{text}"
        );
        assert!(report.versions > 450 && report.segments > 1, "{text}");
        assert_eq!(report.orphaned_segments, 0);
        let id = populated.space.id().to_string();
        let one = verify(&populated.kit.config(), &[&id]).await;
        assert_eq!(one.versions, report.versions);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_exit_code_reports_whether_there_are_differences() {
    let mut populated = populate_and_stop(Visibility::Public, 10).await;
    let data = populated.kit.config().data;
    let run = async || run_holdfast(&data, &["verify", "--json"]).await;
    let good = run().await;
    assert!(good.status.success());
    let text = json::from_slice(&good.stdout, json::MAX_MESSAGE_DEPTH).unwrap();
    let text = text.into_object().unwrap();
    assert_eq!(text.get("spaces"), Some(&1_u32.into()));
    assert_eq!(text.get("inconsistent_spaces"), Some(&Vec::new().into()));

    flip_bit(&segment_files(&data)[0]);
    let bad = run().await;
    assert!(!bad.status.success() && bad.stderr.is_empty());
    let text = String::from_utf8(bad.stdout).unwrap();
    assert!(text.contains("\"segment\""), "{text}");

    populated.kit.restart().await;
    let running = run().await;
    assert!(!running.status.success() && running.stderr.is_empty());
    let text = String::from_utf8(running.stdout).unwrap();
    assert!(text.contains("\"segment\""), "{text}");

    // The running host repairs one space, or everything.
    let id = populated.space.id().to_string();
    let repaired = run_holdfast(&data, &["verify", "--repair", &id]).await;
    let text = String::from_utf8(repaired.stdout).unwrap();
    assert!(
        repaired.status.success() && text.contains("  Repaired."),
        "{text}"
    );
    let repaired = run_holdfast(&data, &["verify", "--repair"]).await;
    let text = String::from_utf8(repaired.stdout).unwrap();
    assert!(
        repaired.status.success() && text.contains("No differences found"),
        "{text}"
    );
    let other = minca_record::content_id::ContentId::of(b"other").to_string();
    for (arguments, message) in [
        (&["verify", "--repair", &other][..], "not hosted here"),
        (&["verify", "--repair"], "paused"),
    ] {
        let refused = run_holdfast(&data, arguments).await;
        let text = String::from_utf8(refused.stderr).unwrap();
        assert!(
            !refused.status.success() && text.contains(message),
            "{text}"
        );
        populated.kit.host().control().pause().await.unwrap();
    }
    let warnings = populated.kit.finish_with_warnings().await;
    assert_eq!(warnings.len(), 2, "{warnings:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_host_on_postgres_is_verified_online_and_repaired_offline() {
    let server = Server::start();
    let url = server.url();
    let options = PostgresOptions::new(&url, 2, WAIT).unwrap();
    migrate(&options, Some(4)).await.unwrap();
    let kit = Kit::start_with(&["--store-url", &url]).await;
    let mut populated = populate(kit, Visibility::Private, 40).await;
    let folder = tempfile::tempdir().unwrap();
    let bucket = populated.kit.bucket();
    let config = config_from_flags(&[
        "--data",
        folder.path().to_str().unwrap(),
        "--store-url",
        &url,
        "--bucket-folder",
        bucket.to_str().unwrap(),
    ]);
    let online = verify(&config, &[]).await;
    let text = online.render(false).unwrap();
    assert!(online.is_consistent() && online.versions > 70, "{text}");

    populated.kit.stop().await;
    let mut database = PgConnection::connect(&url).await.unwrap();
    let sql = "UPDATE versions SET envelope = decode('7b7d', 'hex') WHERE body IS NOT NULL";
    sqlx::query(sql).execute(&mut database).await.unwrap();
    // A repair needs the host key.
    let repaired = verify(&populated.kit.config(), &["--repair"]).await;
    assert_findings(&repaired, &[("damaged", "bucket")]);
    assert!(
        repaired.is_consistent(),
        "{}",
        repaired.render(false).unwrap()
    );
    assert_serves_all(&populated, &populated.kit.config()).await;
    assert!(verify(&config, &[]).await.inconsistent_spaces.is_empty());
}

/// Copies the host's data folder, and returns the copy with a configuration for it.
fn copy_data(populated: &PopulatedHost) -> (TempDir, Config) {
    let folder = tempfile::tempdir().unwrap();
    let from = populated.kit.config().data.join(".");
    let mut command = Command::new("cp");
    command.arg("-a").arg(from).arg(folder.path());
    assert!(command.status().unwrap().success());
    let data = folder.path().to_str().unwrap();
    let ports = ["--listen", "127.0.0.1:0", "--metrics-listen", "127.0.0.1:0"];
    let config = config_from_flags(&[&["--data", data], &ports[..]].concat());
    (folder, config)
}

/// Starts a host with `config` and asserts that it serves everything that the device has.
async fn assert_serves_all(populated: &PopulatedHost, config: &Config) {
    let host = Host::start(config, LinkKind::Channel).await.unwrap();
    let url = format!("ws://{}/peer#{}", host.address(), host.did());
    let url = NodeUrl::parse(&url).unwrap();
    let other = populated.account.new_device(&mut SystemRandomness).unwrap();
    let mut other = replica(&populated.space, other);
    let connection = Connection::open(&url, &mut other, Options::default()).await;
    let mut connection = connection.unwrap();
    connection.sync_until_level(&mut other, WAIT).await.unwrap();
    // A device may be admitted before the restore has finished.
    let expected = (texts(&populated.device), populated.device.store().len());
    let has_all = |other: &Replica| (texts(other), other.store().len()) == expected;
    connection.drive(&mut other, WAIT, has_all).await.unwrap();
    connection.close(&mut other).await;
    assert!(host.stop().await);
}

/// Asserts that the report contains exactly the `expected` pairs of damage kind and repair source.
fn assert_findings(report: &Report, expected: &[(&str, &str)]) {
    let text = report.render(false).unwrap();
    assert_eq!(report.inconsistent_spaces.len(), 1, "{text}");
    let counts = &report.inconsistent_spaces[0].findings.counts;
    let found = counts
        .iter()
        .flat_map(|(kind, sources)| sources.keys().map(|source| (&**kind, &**source)));
    assert_eq!(found.collect::<Vec<_>>(), expected, "{text}");
    assert!(!report.is_consistent() || report.inconsistent_spaces[0].repair.is_some());
}

/// Asserts that the damage is detected and repaired, and that none remains after the host has run.
async fn assert_detected_and_repaired(
    populated: &PopulatedHost,
    config: &Config,
    expected: &[(&str, &str)],
) {
    assert_findings(&verify(config, &[]).await, expected);
    let repaired = verify(config, &["--repair"]).await;
    assert_findings(&repaired, expected);
    assert!(
        repaired.is_consistent(),
        "{}",
        repaired.render(false).unwrap()
    );
    assert_serves_all(populated, config).await;
    let after = verify(config, &[]).await;
    let text = after.render(true).unwrap();
    assert!(
        after.is_consistent() && after.inconsistent_spaces.is_empty(),
        "{text}"
    );
}

/// Selects a current note that is whole in both the database and the bucket.
const A_NOTE: &str = "(SELECT min(no) FROM versions JOIN collections c USING (space, collection)
    WHERE c.name = 'app.note' AND seq = 0 AND body IS NOT NULL AND retain = 0)";

/// An SQL assignment that changes the 20th byte from the end of a column. That byte is in a packed
/// signature or ciphertext, so the unpacked length stays the same.
fn corrupt_column(column: &str) -> String {
    let before = format!("substr({column}, 1, length({column}) - 20)");
    let byte = format!("iif(substr({column}, -20, 1) = x'41', x'42', x'41')");
    format!("{column} = CAST({before} || {byte} || substr({column}, -19) AS BLOB)")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn database_damage_is_detected_and_repaired_from_the_bucket() {
    let populated = populate_and_stop(Visibility::Private, 40).await;

    let damaged = ("damaged", "bucket");
    let sum = ("sum", "bucket");
    let cases: [(String, &[(&str, &str)]); 12] = [
        (
            format!(
                "UPDATE versions SET {} WHERE no = {A_NOTE}",
                corrupt_column("envelope")
            ),
            &[damaged],
        ),
        (
            format!(
                "UPDATE versions SET {} WHERE no = {A_NOTE}",
                corrupt_column("body")
            ),
            &[damaged],
        ),
        (
            format!("UPDATE notes SET {}", corrupt_column("bytes")),
            &[damaged],
        ),
        (
            format!("UPDATE versions SET seq = 7 WHERE no = {A_NOTE}"),
            &[("row", "bucket")],
        ),
        (
            format!(
                "DELETE FROM records WHERE current = {A_NOTE};
                 DELETE FROM versions WHERE no = {A_NOTE}"
            ),
            &[("not-in-store", "bucket"), sum, ("totals", "bucket")],
        ),
        (
            "UPDATE records SET current = first WHERE first IS NOT NULL".to_owned(),
            &[("head", "bucket")],
        ),
        (
            "UPDATE collections SET items = items + 1".to_owned(),
            &[sum, ("totals", "bucket")],
        ),
        (
            "UPDATE collections SET shallow = zeroblob(40)".to_owned(),
            &[sum],
        ),
        ("UPDATE runs SET shallow = zeroblob(40)".to_owned(), &[sum]),
        ("UPDATE runs SET sum = zeroblob(32)".to_owned(), &[sum]),
        (
            "UPDATE spaces SET bytes = bytes + 1".to_owned(),
            &[("totals", "bucket")],
        ),
        (
            "UPDATE spaces SET versions = versions - 1".to_owned(),
            &[("totals", "bucket")],
        ),
    ];

    for (sql, expected) in cases {
        let (folder, config) = copy_data(&populated);
        tamper(folder.path(), &sql).await;
        assert_detected_and_repaired(&populated, &config, expected).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bucket_damage_is_detected_and_repaired_from_the_database() {
    let populated = populate_and_stop(Visibility::Private, 40).await;
    let segment = [("not-in-bucket", "store"), ("segment", "store")];
    for is_deleted in [false, true] {
        let (folder, config) = copy_data(&populated);
        let all = segment_files(folder.path());
        if is_deleted {
            std::fs::remove_file(&all[0]).unwrap()
        } else {
            flip_bit(&all[0])
        }
        assert_detected_and_repaired(&populated, &config, &segment).await;
    }
    let (folder, config) = copy_data(&populated);
    tamper(folder.path(), "DELETE FROM segments WHERE counter = 1").await;
    assert_detected_and_repaired(&populated, &config, &segment[..1]).await;

    let (folder, config) = copy_data(&populated);
    std::fs::remove_dir_all(folder.path().join("bucket/host/carried")).unwrap();
    assert_detected_and_repaired(&populated, &config, &[("missing-metadata", "store")]).await;

    // The whole bucket is lost and replaced by an empty one.
    let (folder, config) = copy_data(&populated);
    std::fs::remove_dir_all(folder.path().join("bucket")).unwrap();
    std::fs::create_dir(folder.path().join("bucket")).unwrap();
    let lost = [
        ("missing-marker", "store"),
        ("missing-metadata", "store"),
        segment[0],
        segment[1],
    ];
    assert_detected_and_repaired(&populated, &config, &lost).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damage_to_both_copies_is_reported_and_the_rest_is_restored() {
    let mut populated = populate_and_stop(Visibility::Private, 40).await;
    let (folder, config) = copy_data(&populated);
    let sql = format!(
        "UPDATE versions SET {} WHERE no = {A_NOTE}",
        corrupt_column("body")
    );
    tamper(folder.path(), &sql).await;
    for segment in segment_files(folder.path()) {
        flip_bit(&segment);
    }
    let expected = [
        ("damaged", "devices"),
        ("not-in-bucket", "store"),
        ("segment", "devices"),
        ("segment", "store"),
    ];
    let found = verify(&config, &[]).await;
    assert_findings(&found, &expected);
    let view = &found.inconsistent_spaces[0].findings;
    assert_eq!(view.counts["damaged"]["devices"], 1);
    let damaged = view
        .differences
        .iter()
        .find(|difference| difference.kind == "damaged");
    assert_eq!(damaged.unwrap().reason.as_deref(), Some("checksum"));
    let repaired = verify(&config, &["--repair"]).await;
    assert!(!repaired.is_consistent());

    // The space no longer claims the lost version, so its device sends it again.
    let host = Host::start(&config, LinkKind::Channel).await.unwrap();
    let url = NodeUrl::parse(&format!("ws://{}/peer#{}", host.address(), host.did())).unwrap();
    testkit::eventually!(crate::support::try_sync(&url, &mut populated.device).await);
    assert!(host.stop().await);
    assert_serves_all(&populated, &config).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn repairing_a_lost_bucket_backs_up_subscriptions_too() {
    let mut kit = Kit::start().await;
    let folder = tempfile::tempdir().unwrap();
    let device = folder.path().join("device");
    let url = kit.http_url();
    for command in [&["init"][..], &["found", "Notes"], &["host", "use", &url]] {
        member(&device, command).await;
    }
    kit.stop().await;
    let config = kit.config();
    assert!(verify(&config, &[]).await.is_consistent());

    std::fs::remove_dir_all(kit.bucket()).unwrap();
    assert_eq!(
        verify(&config, &[]).await.records.kinds["subscription"].wrong_in_bucket,
        1
    );
    assert!(verify(&config, &["--repair"]).await.is_consistent());
    assert!(verify(&config, &[]).await.is_consistent());

    for suffix in ["", "-wal", "-shm"] {
        let _ = std::fs::remove_file(config.data.join(format!("holdfast.sqlite{suffix}")));
    }
    let restored = server::storage::recovery::restore(&config, false)
        .await
        .unwrap();
    assert_eq!(restored.subscriptions, 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_command_that_checks_the_database_reports_a_corrupt_sqlite_file() {
    let populated = populate_and_stop(Visibility::Private, 400).await;
    let data = populated.kit.config().data;
    let file = data.join(store::DATABASE_FILE);
    let mut bytes = std::fs::read(&file).unwrap();
    let start = bytes.len() / 4 * 3;
    bytes[start..start + (32 << 10)].fill(0);
    std::fs::write(&file, bytes).unwrap();
    for command in [
        &["verify"][..],
        &["verify", "--repair"],
        &["doctor"],
        &["restore"],
    ] {
        let output = run_holdfast(&data, command).await;
        let text = output_text(&output);
        assert!(
            !output.status.success() && text.contains("the SQLite file is corrupt"),
            "{command:?}: {text}"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_repair_that_cannot_continue_ends_with_its_workers_error() {
    let populated = populate_and_stop(Visibility::Public, 10).await;
    let data = populated.kit.config().data;
    // The file is sound, but the scrub's statements fail.
    let sql = "UPDATE spaces SET is_hosted = is_hosted; ALTER TABLE versions RENAME COLUMN envelope TO lost";
    tamper(&data, sql).await;
    let output = run_holdfast(&data, &["verify", "--repair"]).await;
    let text = output_text(&output);
    assert!(!output.status.success(), "{text}");
    assert!(
        text.contains("the repair stopped") && text.contains("the schema does not match"),
        "{text}"
    );
}
