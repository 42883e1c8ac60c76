//! A bucket that was copied name by name, as `rclone` does, is a complete backup on any storage.

use std::path::{Path, PathBuf};

use serde_json::Value;
use tempfile::TempDir;
use testkit::eventually;
use testkit::s3_server::{BUCKET, OWNER, S3Server};

use crate::support::{
    BINARY, Kit, Operator, delete_database, files_below, member, output_text, recover, sweep,
    try_member,
};

/// A bucket in a folder or on S3.
struct Storage {
    /// The directory in which the objects are files with their own names.
    root: PathBuf,
    flags: Vec<String>,
    _folder: TempDir,
    _server: Option<S3Server>,
}

impl Storage {
    fn folder() -> Storage {
        let folder = tempfile::tempdir().unwrap();
        Storage {
            root: folder.path().to_owned(),
            flags: vec![format!("--bucket-folder={}", folder.path().display())],
            _folder: folder,
            _server: None,
        }
    }

    async fn s3() -> Storage {
        let folder = tempfile::tempdir().unwrap();
        let secret = folder.path().join("secret");
        std::fs::write(&secret, OWNER.1).unwrap();
        let server = S3Server::start().await;
        Storage {
            root: server.bucket_folder(),
            flags: vec![
                "--bucket-allow-http=true".to_owned(),
                format!("--bucket-url=s3://{BUCKET}"),
                format!("--bucket-endpoint={}", server.endpoint()),
                format!("--bucket-key-id={}", OWNER.0),
                format!("--bucket-secret-file={}", secret.display()),
            ],
            _folder: folder,
            _server: Some(server),
        }
    }

    /// Copies the objects below `folder`, and deletes nothing in `target`.
    fn copy_to(&self, target: &Storage, folder: &str) {
        for file in self.objects(folder) {
            let copy = target.root.join(file.strip_prefix(&self.root).unwrap());
            std::fs::create_dir_all(copy.parent().unwrap()).unwrap();
            std::fs::copy(file, copy).unwrap();
        }
    }

    fn objects(&self, folder: &str) -> Vec<PathBuf> {
        files_below(&self.root.join(folder))
    }
}

/// A host with one subscriber, who has a balance and a note.
struct Fixture {
    kit: Kit,
    common_flags: Vec<String>,
    flags: Vec<String>,
    subscription: String,
    space: String,
    recovery_code: String,
    _device: TempDir,
    _port: testkit::port::ReservedPort,
}

impl Fixture {
    /// Returns with the host stopped.
    async fn populate(storage: &Storage) -> Fixture {
        let port = testkit::port::reserve_port();
        let common_flags = vec![
            format!("--listen={}", port.address()),
            "--billing-price-per-gb=1".to_owned(),
            "--lease-ttl=5s".to_owned(),
        ];
        let flags = [&common_flags[..], &storage.flags].concat();
        let borrowed: Vec<&str> = flags.iter().map(String::as_str).collect();
        let mut kit = Kit::start_with(&borrowed).await;

        let device = tempfile::tempdir().unwrap();
        let folder = device.path().join("device");
        let field = async |line: &[&str], name: &str| {
            let output: Value = serde_json::from_str(&member(&folder, line).await).unwrap();
            output[name].as_str().unwrap().to_owned()
        };

        let recovery_code = field(&["init", "--json"], "recoveryCode").await;
        let space = field(&["found", "notes", "--json"], "id").await;
        member(&folder, &["write", "app.note", "\"first note\""]).await;

        let url = kit.http_url();
        let unpaid = try_member(&folder, &["host", "use", &url]).await;
        let unpaid = format!("{:#}", unpaid.unwrap_err());
        let subscription = unpaid
            .split_whitespace()
            .find(|word| word.starts_with("did:key:"));
        let subscription = subscription.unwrap().to_owned();

        let credit = ["credit", &subscription, "25", "--key", "first-credit"];
        Operator::new(&kit).run(&credit).await.unwrap();
        member(&folder, &["host", "use", &url]).await;
        member(&folder, &["sync"]).await;

        kit.stop().await;
        Fixture {
            kit,
            common_flags,
            flags,
            subscription,
            space,
            recovery_code,
            _device: device,
            _port: port,
        }
    }

    /// Runs a command with the host's settings. Returns its output, as an error if it failed.
    async fn run(&self, command: &[&str]) -> Result<String, String> {
        let mut program = tokio::process::Command::new(BINARY);
        program
            .args(command)
            .arg("--data")
            .arg(self.kit.config().data);
        let output = program.args(&self.flags).output().await.unwrap();
        let text = output_text(&output);
        if output.status.success() {
            Ok(text)
        } else {
            Err(text)
        }
    }

    async fn admin(&self, command: &[&str]) -> String {
        Operator::new(&self.kit).run(command).await.unwrap()
    }

    /// Loses the database, and points the host at `storage`.
    async fn lose_database(&mut self, storage: &Storage) {
        self.kit.stop().await;
        delete_database(&self.kit);
        self.flags = [&self.common_flags[..], &storage.flags].concat();
        self.kit.set_flags(self.flags.clone());
    }

    /// Restores the host from `storage`, and starts it. Returns the output of the dry run.
    async fn restore(&mut self, storage: &Storage) -> String {
        self.lose_database(storage).await;
        let dry_run = self.run(&["restore", "--dry-run"]).await.unwrap();
        self.run(&["restore"]).await.unwrap();
        self.kit.restart().await;
        let report = sweep(&self.kit).await;
        assert!(report.ran && !report.held_back, "{report:?}");
        dry_run
    }

    async fn verify(&mut self) {
        self.kit.stop().await;
        let text = self.run(&["verify"]).await.unwrap();
        assert!(!text.contains("Warning"), "{text}");
    }

    async fn assert_serves(&self, credits: &[&str]) {
        let ledger = self.admin(&["ledger", &self.subscription]).await;
        for credit in credits {
            assert_eq!(ledger.matches(credit).count(), 1, "{ledger}");
        }
        let folder = tempfile::tempdir().unwrap();
        let device = folder.path().join("device");
        recover(&device, &self.kit.http_url(), &self.recovery_code)
            .await
            .unwrap();
        let notes = member(&device, &["list", "--space", &self.space]).await;
        assert!(notes.contains("first note"), "{notes}");
    }
}

async fn survives_copies(first: Storage, second: Storage) {
    let mut host = Fixture::populate(&first).await;
    let original = host.run(&["restore", "--dry-run"]).await.unwrap();
    assert!(original.contains("1 subscription,"), "{original}");
    first.copy_to(&second, "");
    assert_eq!(host.restore(&second).await, original);
    host.assert_serves(&["first-credit"]).await;

    // The host changes the copy, which then goes back over the original. That leaves an outdated
    // head in the native spelling, and the current one in the foreign spelling.
    host.admin(&["credit", &host.subscription, "7", "--key", "second-credit"])
        .await;
    host.admin(&["quota", &host.subscription, "123456789"])
        .await;
    host.verify().await;
    assert_eq!(second.objects("host/subscriptions").len(), 1);
    assert_eq!(second.objects("host/revisions").len(), 1);
    second.copy_to(&first, "");
    assert_eq!(first.objects("host/subscriptions").len(), 2);
    host.restore(&first).await;
    host.assert_serves(&["first-credit", "second-credit"]).await;
    let details = host
        .admin(&["subscription", &host.subscription, "--json"])
        .await;
    assert!(details.contains("123456789"), "{details}");
    host.verify().await;

    // An erasure removes both spellings, and an old copy does not bring the subscription back.
    host.kit.restart().await;
    host.admin(&["erase", &host.subscription, "--yes"]).await;
    let is_tombstone = |file: &PathBuf| file.extension().unwrap() == "deleted";
    let is_erased = || {
        first.objects("host/subscriptions").is_empty()
            && first.objects("host/revisions").iter().all(is_tombstone)
    };
    eventually!(is_erased());
    host.kit.stop().await;
    for folder in ["host/subscriptions", "host/revisions"] {
        second.copy_to(&first, folder);
    }
    let text = host.run(&["restore", "--dry-run"]).await.unwrap();
    assert!(text.contains("0 subscriptions"), "{text}");
    host.run(&["verify", "--repair"]).await.unwrap();
    assert!(is_erased());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_folder_is_copied_to_s3_and_back() {
    Box::pin(survives_copies(Storage::folder(), Storage::s3().await)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_s3_bucket_is_copied_to_a_folder_and_back() {
    Box::pin(survives_copies(Storage::s3().await, Storage::folder())).await;
}

fn file_name(path: &Path) -> &str {
    path.file_name().unwrap().to_str().unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_misnamed_record_fails_the_commands_and_stops_the_sweep() {
    let storage = Storage::folder();
    let mut host = Fixture::populate(&storage).await;
    std::fs::write(storage.root.join("host/revisions/.DS_Store"), "x").unwrap();
    for command in [&["restore", "--dry-run"][..], &["verify"], &["restore"]] {
        let text = host.run(command).await.unwrap();
        assert!(
            text.contains("Warning") && text.contains(".DS_Store"),
            "{text}"
        );
    }

    // A tool has changed the case of the subscription's names.
    let head = storage.objects("host/subscriptions").remove(0);
    let revisions = storage
        .root
        .join("host/revisions")
        .join(head.file_stem().unwrap());
    // An encoded name can lack capital letters, but always has small ones.
    let renamed = |path: &Path| path.with_file_name(file_name(path).to_uppercase());
    for path in [&head, &revisions] {
        std::fs::rename(path, renamed(path)).unwrap();
    }
    host.lose_database(&storage).await;
    for command in [
        &["restore", "--dry-run"][..],
        &["restore"],
        &["verify"],
        &["verify", "--repair"],
    ] {
        let text = host.run(command).await.unwrap_err();
        assert!(
            text.contains(file_name(&renamed(&head))),
            "{command:?}: {text}"
        );
    }
    host.kit.restart().await;
    let report = sweep(&host.kit).await;
    assert!(
        report.held_back && report.released_spaces == 0,
        "{report:?}"
    );
    let error = Operator::new(&host.kit).run(&["sweep"]).await.unwrap_err();
    assert!(error.contains("misnamed"), "{error}");
    // The host's own sweep raises `HoldfastJobFailing`. After a restart it need not wait for the
    // restore.
    host.kit.restart().await;
    let failing = "minca_host_job_failing_items{name=\"sweep\"} 1\n";
    eventually!(host.kit.metrics().await.contains(failing));

    host.kit.stop().await;
    for path in [&head, &revisions] {
        std::fs::rename(renamed(path), path).unwrap();
    }
    host.run(&["restore"]).await.unwrap();
    host.kit.restart().await;
    assert!(!sweep(&host.kit).await.held_back);
    host.assert_serves(&["first-credit"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_linked_ledger_fails_the_commands() {
    let storage = Storage::folder();
    let host = Fixture::populate(&storage).await;
    let elsewhere = tempfile::tempdir().unwrap();
    let ledger = storage.root.join("host/ledger");
    let moved = elsewhere.path().join("ledger");
    std::fs::rename(&ledger, &moved).unwrap();
    std::os::unix::fs::symlink(&moved, &ledger).unwrap();
    for command in [&["restore", "--dry-run"][..], &["verify"]] {
        let text = host.run(command).await.unwrap_err();
        assert!(
            text.contains("host/ledger (a symbolic link"),
            "{command:?}: {text}"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_newer_copy_inside_an_older_one_fails_the_restore() {
    let storage = Storage::folder();
    let mut host = Fixture::populate(&storage).await;
    let inside = |outer: &Storage, name: &str| Storage {
        root: outer.root.join(name),
        ..Storage::folder()
    };
    let backup = Storage::folder();
    storage.copy_to(&backup, "");
    host.kit.restart().await;
    host.admin(&["credit", &host.subscription, "7", "--key", "second-credit"])
        .await;
    host.kit.stop().await;
    let current = Storage::folder();
    storage.copy_to(&current, "");

    // An older snapshot in the bucket is harmless.
    backup.copy_to(&inside(&storage, "Snapshot"), "");
    let text = host.run(&["restore", "--dry-run"]).await.unwrap();
    assert!(text.contains("Warning"), "{text}");

    // This is the result of running `cp -r Bucket backup` twice.
    current.copy_to(&inside(&backup, "Bucket"), "");
    host.lose_database(&backup).await;
    for command in [&["restore", "--dry-run"][..], &["restore"]] {
        let text = host.run(command).await.unwrap_err();
        assert!(
            text.contains("newer copy") && text.contains("  Bucket/\n"),
            "{command:?}: {text}"
        );
    }
}
