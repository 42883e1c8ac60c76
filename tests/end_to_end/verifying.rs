//! `holdfast verify`: what is whole differs in nothing, and each kind of damage is found,
//! named and mended.

use std::path::{Path, PathBuf};
use std::process::Command;

use holdfast::config::Config;
use holdfast::roles::{Host, LinkKind};
use holdfast::verify::{self, Report, VerifyArgs};
use member::access;
use member::client::{Connection, Options};
use member::identity::Account;
use member::randomness::SystemRandomness;
use member::replica::{Replica, Write};
use member::space::Space;
use minca_record::constitution::Visibility;
use minca_record::json::{self, Object};
use minca_record::url::NodeUrl;
use sqlx::sqlite::SqliteConnectOptions;
use sqlx::{AssertSqlSafe, ConnectOptions, Connection as _, PgConnection};
use store::postgres::{PostgresOptions, migrate};
use tempfile::TempDir;

use crate::kit::{Kit, WAIT, body, config_of, found, now, replica, texts};
use testkit::postgres_server::Server;

/// A host with a space of every kind of version.
pub struct Stopped {
    pub kit: Kit,
    pub account: Account,
    pub space: Space,
    pub device: Replica,
}

/// Brings a device and the host level.
pub async fn sync(kit: &Kit, device: &mut Replica) {
    let mut connection = kit.connect(device).await;
    connection.sync_until_level(device, WAIT).await.unwrap();
    connection.close(device).await;
}

/// Notes, some edited, retained or deleted, before and after they were in the bucket; a
/// member that comes, writes and is removed; a collection that is defined.
async fn fill(visibility: Visibility, notes: usize) -> Stopped {
    let mut filled = fill_at(Kit::start().await, visibility, notes).await;
    filled.kit.stop().await;
    filled
}

/// The same at a host that goes on running.
pub async fn fill_at(mut kit: Kit, visibility: Visibility, notes: usize) -> Stopped {
    let (account, space) = found(visibility);
    kit.carry(&space).await;
    let bob = Account::new(&mut SystemRandomness).unwrap();
    let mut device = kit.device(&account, &space, true);
    let mut guest = kit.device(&bob, &space, false);

    let define = Object::from([("name", "app.note")]);
    device
        .write(access::define_collection(define), now())
        .unwrap();
    let assign = access::assign(&bob.did().to_string(), "editor");
    device.write(assign, now()).unwrap();
    let mut keys = Vec::new();
    for number in 0..notes {
        let text = format!("note {number}");
        let write = Write {
            collection: "app.note".to_owned(),
            key: None,
            body: Some(body(&text)),
            links: Vec::new(),
            files: Vec::new(),
            retain: number % 5 == 0,
            seen: None,
        };
        let note = device.write(write, now()).unwrap();
        keys.push(note.key().to_owned());
    }
    sync(&kit, &mut device).await;
    sync(&kit, &mut guest).await;
    for number in 0..10 {
        let text = format!("guest's {number}");
        guest.create("app.note", body(&text), now()).unwrap();
    }
    sync(&kit, &mut guest).await;
    kit.host().control().flush().await.unwrap();

    for (number, key) in keys.iter().enumerate() {
        match number % 4 {
            0 => drop(device.edit(key, body("edited"), now()).unwrap()),
            1 => drop(device.delete(key, now()).unwrap()),
            _ => {}
        }
    }
    // With no cutoff, what the member wrote is withdrawn.
    let remove = access::remove(&bob.did().to_string(), Object::new());
    device.write(remove, now()).unwrap();
    sync(&kit, &mut device).await;
    Stopped {
        kit,
        account,
        space,
        device,
    }
}

/// What `holdfast verify` finds with these flags.
pub async fn verify(config: &Config, flags: &[&str]) -> Report {
    #[derive(clap::Parser)]
    struct Flags {
        #[command(flatten)]
        verify: VerifyArgs,
    }
    let flags = ["verify"].iter().chain(flags);
    let args = <Flags as clap::Parser>::parse_from(flags).verify;
    verify::run(&args, config, &mut Vec::new()).await.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_differs_in_what_a_host_stored_of_a_living_space() {
    for visibility in [Visibility::Private, Visibility::Public] {
        let stopped = fill(visibility, 300).await;
        let report = verify(&stopped.kit.config(), &[]).await;
        let told = report.told(false).unwrap();
        assert!(
            report.is_good() && report.inconsistent_spaces.is_empty(),
            "{told}"
        );
        assert!(report.versions > 450 && report.segments > 1, "{told}");
        assert_eq!(report.orphaned_segments, 0);
        let id = stopped.space.id().to_string();
        let one = verify(&stopped.kit.config(), &[&id]).await;
        assert_eq!(one.versions, report.versions);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_command_says_by_its_exit_code_whether_anything_differs() {
    let mut stopped = fill(Visibility::Public, 10).await;
    let data = stopped.kit.config().data;
    let run = async || {
        let mut program = tokio::process::Command::new(env!("CARGO_BIN_EXE_holdfast"));
        program.args(["verify", "--json", "--data"]).arg(&data);
        program.output().await.unwrap()
    };
    let good = run().await;
    assert!(good.status.success());
    let told = json::read(&good.stdout, json::MESSAGE_DEPTH).unwrap();
    let told = told.into_object().unwrap();
    assert_eq!(told.get("spaces"), Some(&1_u32.into()));
    assert_eq!(told.get("inconsistent_spaces"), Some(&Vec::new().into()));

    flip(&segments(&data)[0]);
    let bad = run().await;
    assert!(!bad.status.success() && bad.stderr.is_empty());
    let told = String::from_utf8(bad.stdout).unwrap();
    assert!(told.contains("\"segment\""), "{told}");

    stopped.kit.restart().await;
    let running = run().await;
    assert!(!running.status.success() && running.stdout.is_empty());
    let told = String::from_utf8(running.stderr).unwrap();
    assert!(told.contains("stop the host first"), "{told}");
    stopped.kit.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_host_on_postgres_is_verified_beside_it_and_mended_once_it_is_stopped() {
    let server = Server::start();
    let url = server.url();
    let options = PostgresOptions::new(&url, 2, WAIT).unwrap();
    migrate(&options, Some(4)).await.unwrap();
    let kit = Kit::start_with(&["--store-url", &url]).await;
    let mut filled = fill_at(kit, Visibility::Private, 40).await;
    let folder = tempfile::tempdir().unwrap();
    let bucket = filled.kit.bucket();
    let config = config_of(&[
        "--data",
        folder.path().to_str().unwrap(),
        "--store-url",
        &url,
        "--bucket-folder",
        bucket.to_str().unwrap(),
    ]);
    let beside = verify(&config, &[]).await;
    let told = beside.told(false).unwrap();
    assert!(beside.is_good() && beside.versions > 70, "{told}");

    filled.kit.stop().await;
    let mut meddler = PgConnection::connect(&url).await.unwrap();
    let sql = "UPDATE versions SET envelope = decode('7b7d', 'hex') WHERE body IS NOT NULL";
    sqlx::query(sql).execute(&mut meddler).await.unwrap();
    let mended = verify(&config, &["--repair"]).await;
    found_is(&mended, &[("damaged", "bucket"), ("totals", "bucket")]);
    assert!(mended.is_good(), "{}", mended.told(false).unwrap());
    serves_all(&filled, &filled.kit.config()).await;
    assert!(verify(&config, &[]).await.inconsistent_spaces.is_empty());
}

/// A copy of all a host stored, with a configuration for it.
fn copy(stopped: &Stopped) -> (TempDir, Config) {
    let folder = tempfile::tempdir().unwrap();
    let from = stopped.kit.config().data.join(".");
    let mut copying = Command::new("cp");
    copying.arg("-a").arg(from).arg(folder.path());
    assert!(copying.status().unwrap().success());
    let data = folder.path().to_str().unwrap();
    let ports = ["--listen", "127.0.0.1:0", "--metrics-listen", "127.0.0.1:0"];
    let config = config_of(&[&["--data", data], &ports[..]].concat());
    (folder, config)
}

/// Changes a database past everything that looks after it.
pub async fn meddle(folder: &Path, sql: &str) {
    let options = SqliteConnectOptions::new()
        .filename(folder.join("holdfast.sqlite"))
        .foreign_keys(false);
    let mut connection = options.connect().await.unwrap();
    let done = sqlx::raw_sql(AssertSqlSafe(sql.to_owned()));
    let done = done.execute(&mut connection).await.unwrap();
    assert!(done.rows_affected() > 0, "nothing was changed by {sql}");
    connection.close().await.unwrap();
}

fn segments(folder: &Path) -> Vec<PathBuf> {
    let (mut folders, mut found) = (vec![folder.join("bucket")], Vec::new());
    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(folder).unwrap() {
            let path = entry.unwrap().path();
            match path.is_dir() {
                true => folders.push(path),
                false if path.extension().is_some_and(|it| it == "seg") => found.push(path),
                false => {}
            }
        }
    }
    found.sort();
    found
}

/// Changes a byte of a file.
pub fn flip(file: &Path) {
    let mut bytes = std::fs::read(file).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    std::fs::write(file, bytes).unwrap();
}

/// Whether a host that starts on the folder serves all that the device knows.
async fn serves_all(stopped: &Stopped, config: &Config) {
    let host = Host::start(config, LinkKind::Channel).await.unwrap();
    let url = format!("ws://{}/peer#{}", host.listening(), host.did());
    let url = NodeUrl::parse(&url).unwrap();
    let other = stopped.account.new_device(&mut SystemRandomness).unwrap();
    let mut other = replica(&stopped.space, other);
    let connection = Connection::open(&url, &mut other, Options::default()).await;
    let mut connection = connection.unwrap();
    connection.sync_until_level(&mut other, WAIT).await.unwrap();
    // A device may be admitted before the restore has finished.
    let expected = (texts(&stopped.device), stopped.device.holdings().len());
    let has_all = |other: &Replica| (texts(other), other.holdings().len()) == expected;
    connection.drive(&mut other, WAIT, has_all).await.unwrap();
    connection.close(&mut other).await;
    assert!(host.stop().await);
}

/// What was found of each kind and can be mended so, and nothing else.
fn found_is(report: &Report, expected: &[(&str, &str)]) {
    let told = report.told(false).unwrap();
    assert_eq!(report.inconsistent_spaces.len(), 1, "{told}");
    let counts = &report.inconsistent_spaces[0].counts;
    let found = counts
        .iter()
        .flat_map(|(what, by)| by.keys().map(|mend| (*what, *mend)));
    assert_eq!(found.collect::<Vec<_>>(), expected, "{told}");
    assert!(!report.is_good() || report.inconsistent_spaces[0].repair.is_some());
}

/// Finds the damage, mends it, and finds nothing more once a host has run.
async fn is_found_and_mended(stopped: &Stopped, config: &Config, expected: &[(&str, &str)]) {
    found_is(&verify(config, &[]).await, expected);
    let mended = verify(config, &["--repair"]).await;
    found_is(&mended, expected);
    assert!(mended.is_good(), "{}", mended.told(false).unwrap());
    serves_all(stopped, config).await;
    let after = verify(config, &[]).await;
    let told = after.told(true).unwrap();
    assert!(
        after.is_good() && after.inconsistent_spaces.is_empty(),
        "{told}"
    );
}

/// A current note that is whole in the database and in the bucket.
const A_NOTE: &str = "(SELECT min(no) FROM versions JOIN collections c USING (space, collection)
    WHERE c.name = 'app.note' AND seq = 0 AND body IS NOT NULL AND retain = 0)";

/// Sets a column to something else of the same length.
fn flipped(column: &str) -> String {
    format!("{column} = CAST(replace(CAST({column} AS TEXT), 'a', 'b') AS BLOB)")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_is_damaged_in_the_database_is_found_and_comes_back_from_the_bucket() {
    let stopped = fill(Visibility::Private, 40).await;
    let damaged = ("damaged", "bucket");
    let sum = ("sum", "bucket");
    let cases: [(String, &[(&str, &str)]); 12] = [
        (
            format!(
                "UPDATE versions SET {} WHERE no = {A_NOTE}",
                flipped("envelope")
            ),
            &[damaged],
        ),
        (
            format!(
                "UPDATE versions SET {} WHERE no = {A_NOTE}",
                flipped("body")
            ),
            &[damaged],
        ),
        (format!("UPDATE notes SET {}", flipped("bytes")), &[damaged]),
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
            &[sum],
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
        let (folder, config) = copy(&stopped);
        meddle(folder.path(), &sql).await;
        is_found_and_mended(&stopped, &config, expected).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_is_damaged_in_the_bucket_is_found_and_written_anew_from_the_database() {
    let stopped = fill(Visibility::Private, 40).await;
    let segment = [("not-in-bucket", "store"), ("segment", "store")];
    for gone in [false, true] {
        let (folder, config) = copy(&stopped);
        let all = segments(folder.path());
        match gone {
            true => std::fs::remove_file(&all[0]).unwrap(),
            false => flip(&all[0]),
        }
        is_found_and_mended(&stopped, &config, &segment).await;
    }
    let (folder, config) = copy(&stopped);
    meddle(folder.path(), "DELETE FROM segments WHERE counter = 1").await;
    is_found_and_mended(&stopped, &config, &segment[..1]).await;

    let (folder, config) = copy(&stopped);
    std::fs::remove_dir_all(folder.path().join("bucket/host/carried")).unwrap();
    is_found_and_mended(&stopped, &config, &[("not-listed", "store")]).await;

    // All of it, as where a bucket is lost and an empty one takes its place.
    let (folder, config) = copy(&stopped);
    std::fs::remove_dir_all(folder.path().join("bucket")).unwrap();
    std::fs::create_dir(folder.path().join("bucket")).unwrap();
    let lost = [segment[0], ("not-listed", "store"), segment[1]];
    is_found_and_mended(&stopped, &config, &lost).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_neither_has_whole_is_said_and_nothing_around_it_is_touched() {
    let stopped = fill(Visibility::Private, 40).await;
    let (folder, config) = copy(&stopped);
    let sql = format!(
        "UPDATE versions SET {} WHERE no = {A_NOTE}",
        flipped("body")
    );
    meddle(folder.path(), &sql).await;
    for segment in segments(folder.path()) {
        flip(&segment);
    }
    let expected = [
        ("damaged", "devices"),
        ("not-in-bucket", "store"),
        ("segment", "devices"),
        ("segment", "store"),
    ];
    found_is(&verify(&config, &[]).await, &expected);
    let mended = verify(&config, &["--repair"]).await;
    assert!(!mended.is_good());
    // What the database has whole is in the bucket again; the rest is as it was.
    let left = verify(&config, &[]).await;
    found_is(&left, &[("damaged", "devices"), ("segment", "devices")]);
    let view = &left.inconsistent_spaces[0];
    assert_eq!(view.counts["damaged"]["devices"], 1);
    let damaged = view.differences.iter().find(|it| it.kind == "damaged");
    assert_eq!(damaged.unwrap().reason, Some("body-mismatch"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn repairing_a_lost_bucket_backs_up_subscriptions_too() {
    let mut kit = Kit::start().await;
    let folder = tempfile::tempdir().unwrap();
    let device = folder.path().join("device");
    let url = format!("http://{}", kit.host().listening());
    for command in [&["init"][..], &["found", "Notes"], &["host", "use", &url]] {
        crate::carried::member(&device, command).await;
    }
    kit.stop().await;
    let config = kit.config();
    assert!(verify(&config, &[]).await.is_good());

    std::fs::remove_dir_all(kit.bucket()).unwrap();
    assert_eq!(verify(&config, &[]).await.missing_subscription_backups, 1);
    let repaired = verify(&config, &["--repair"]).await;
    assert_eq!(repaired.repaired_subscription_backups, 1);
    assert!(verify(&config, &[]).await.is_good());

    for suffix in ["", "-wal", "-shm"] {
        let _ = std::fs::remove_file(config.data.join(format!("holdfast.sqlite{suffix}")));
    }
    let restored = holdfast::restore::run(&config, false).await.unwrap();
    assert_eq!(restored.subscriptions, 1);
}
