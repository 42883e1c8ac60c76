//! What `holdfast member` and hub do while a real host restores its database, or lacks data.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;

use minca_record::files::FileId;
use tempfile::TempDir;
use testkit::bucket_proxy::BucketProxy;
use testkit::garage_server::{BUCKET, OWNER, REGION, fresh_prefix, garage};
use testkit::port::{ReservedPort, reserve_port};

use crate::support::{BINARY, RunningHost, expect_failure, expect_success, files_below, holdfast};

/// A host and the folders of its devices.
struct Site {
    flags: Vec<String>,
    port: ReservedPort,
    root: TempDir,
}

impl Site {
    fn new() -> Site {
        let port = reserve_port();
        Site {
            flags: vec![format!("--listen={}", port.address())],
            port,
            root: tempfile::tempdir().unwrap(),
        }
    }

    /// The host's bucket is on Garage, behind the proxy.
    fn with_proxy() -> (Site, BucketProxy) {
        let mut site = Site::new();
        let proxy = BucketProxy::start(garage().address());
        let secret = site.path("secret");
        fs::write(&secret, OWNER.1).unwrap();
        site.flags.extend([
            format!("--bucket-url=s3://{BUCKET}/{}", fresh_prefix()),
            format!("--bucket-endpoint={}", proxy.endpoint()),
            format!("--bucket-region={REGION}"),
            format!("--bucket-key-id={}", OWNER.0),
            format!("--bucket-secret-file={}", secret.display()),
            "--bucket-allow-http=true".to_owned(),
        ]);
        (site, proxy)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.root.path().join(name)
    }

    fn url(&self) -> String {
        format!("http://{}", self.port.address())
    }

    fn start(&self) -> RunningHost {
        let flags: Vec<&str> = self.flags.iter().map(String::as_str).collect();
        RunningHost::start(&self.path("host"), &flags)
    }

    fn restore_database(&self) {
        fs::remove_file(self.path("host").join(store::DATABASE_FILE)).unwrap();
        expect_success(holdfast(&self.path("host"), "restore").args(&self.flags));
    }

    /// `line` starts with `holdfast` or `hub`. It runs with the folders of `device`.
    fn command(&self, device: &str, line: &str) -> Command {
        let mut words = line.split(' ');
        let mut command = Command::new(Path::new(BINARY).with_file_name(words.next().unwrap()));
        command.args(words).current_dir(&self.root);
        command.env("XDG_DATA_HOME", self.path(device).join("data"));
        command.env("XDG_STATE_HOME", self.path(device).join("state"));
        command.env("HOLDFAST_PASSPHRASE", "");
        command
    }

    #[track_caller]
    fn run(&self, device: &str, line: &str) -> String {
        expect_success(&mut self.command(device, line))
    }

    #[track_caller]
    fn member(&self, device: &str, line: &str) -> String {
        self.run(device, &format!("holdfast member {line}"))
    }

    /// Runs a `member` command, and returns one field of its JSON output.
    fn field(&self, device: &str, line: &str, name: &str) -> String {
        let output = self.member(device, &format!("{line} --json"));
        let json: serde_json::Value = serde_json::from_str(output.lines().next().unwrap()).unwrap();
        json[name].as_str().expect(&output).to_owned()
    }

    fn found(&self, device: &str) {
        for line in ["init", "found notes", &format!("host use {}", self.url())] {
            self.member(device, line);
        }
    }

    /// Makes `guest` an editor in Ann's space, and returns its account.
    fn add_editor(&self, guest: &str) -> String {
        let created = self.member(guest, "init");
        let invite = self.field("ann", "invite open editor", "invite");
        self.member("ann", "sync");
        self.member(guest, &format!("join {invite}"));
        for device in [guest, "ann", guest] {
            self.member(device, "sync");
        }
        let mut words = created.split_whitespace();
        words
            .find(|word| word.starts_with("did:"))
            .unwrap()
            .to_owned()
    }

    /// Creates a hub folder with one file that is too large for a record.
    fn init_folder(&self, device: &str) {
        self.run(
            device,
            &format!("hub init {device}-files --host {}", self.url()),
        );
        let photos = self.path(&format!("{device}-files/photos"));
        fs::create_dir(&photos).unwrap();
        let blocks = (0..20_000_u32)
            .map(|n| *minca_record::content_id::ContentId::of(&n.to_le_bytes()).digest());
        fs::write(photos.join("one"), blocks.flatten().collect::<Vec<u8>>()).unwrap();
        self.run(device, &format!("hub -C {device}-files sync"));
    }

    /// Runs a hub command in the folder of `device`, and returns one field of its JSON output.
    fn hub_field(&self, device: &str, line: &str, name: &str) -> String {
        let line = format!("hub -C {device}-files {line} --json");
        let output = self.command(device, &line).output().unwrap();
        let json: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
        json[name].as_str().unwrap().to_owned()
    }
}

/// Deletes the contents of all files below `directory`, but not their chunk lists.
fn delete_file_contents(directory: &Path) {
    let mut files = files_below(directory);
    files.retain(|file| FileId::parse(file.file_name().unwrap().to_str().unwrap()).is_some());
    assert!(!files.is_empty());
    for file in files {
        fs::remove_file(file).unwrap();
    }
}

#[test]
fn a_host_that_is_loading_versions_never_counts_as_complete() {
    let (site, proxy) = Site::with_proxy();
    let host = site.start();
    site.found("ann");
    let [bob, thief] = ["bob", "thief"].map(|guest| site.add_editor(guest));
    let code = site.field("ann", "recovery-code", "recoveryCode");
    fs::write(site.path("code"), code).unwrap();
    site.init_folder("carol");
    let invite = site.hub_field("carol", "member invite open editor", "invite");
    site.run("carol", "hub -C carol-files sync");
    let notes: serde_json::Value = serde_json::from_str(&site.member("ann", "space")).unwrap();
    let spaces = [
        notes["id"].as_str().unwrap().to_owned(),
        site.hub_field("carol", "status", "space"),
    ];
    site.member("bob", r#"write app.note "confirmed""#);
    site.member("bob", "sync");
    assert!(host.stop());

    site.restore_database();
    for space in &spaces {
        proxy.hold_repeated_reads(space);
    }
    let _host = site.start();
    let removed = site.member("ann", &format!("remove {thief} --no-sync"));
    assert!(!removed.contains("not reached"), "{removed}");

    // Each of these waits for its timeout.
    let recover = format!(
        "holdfast member recover {} --passphrase-file code",
        site.url()
    );
    let commands = [
        ("ann", format!("holdfast member remove {bob}")),
        ("bob", "holdfast member verify --timeout 5s".to_owned()),
        ("laptop", recover),
        ("dave", format!("hub clone {invite} copy")),
        ("carol", "hub -C carol-files prune --yes".to_owned()),
    ];
    let errors = thread::scope(|scope| {
        let running = commands.map(|(device, line)| {
            let mut command = site.command(device, &line);
            scope.spawn(move || expect_failure(&mut command))
        });
        running.map(|command| command.join().unwrap())
    });
    for error in &errors {
        assert!(error.contains("still restoring"), "{errors:#?}");
    }
    assert!(errors[0].contains("--force") && errors[0].contains("--no-sync"));

    proxy.heal();
    site.member("ann", &format!("remove {bob}"));
    assert!(site.member("ann", "list").contains("confirmed"));
    site.run("dave", &format!("hub clone {invite} copy"));
    assert!(site.path("copy/photos/one").exists());
}

#[test]
fn a_host_that_lacks_only_files_counts_as_complete() {
    let (site, proxy) = Site::with_proxy();
    let host = site.start();
    site.found("ann");
    let bob = site.add_editor("bob");
    fs::write(site.path("film"), vec![7; 600_000]).unwrap();
    site.member("bob", "file put film");
    assert!(host.stop());

    site.restore_database();
    proxy.fail_reads("files", 403);
    let _host = site.start();
    site.member("ann", &format!("remove {bob}"));
    assert!(site.member("ann", "list").contains("film"));
}

#[test]
fn a_file_that_the_bucket_lacks_fails_verify_and_is_not_excluded() {
    let site = Site::new();
    let host = site.start();
    site.init_folder("ann");
    site.run("ann", "hub -C ann-files member verify");
    assert!(host.stop());

    delete_file_contents(&site.path("host"));
    delete_file_contents(&site.path("ann/data"));
    let _host = site.start();
    let error = expect_failure(&mut site.command("ann", "hub -C ann-files exclude photos"));
    assert!(error.contains("last copies"), "{error}");
    assert!(site.path("ann-files/photos/one").exists());
    let error = expect_failure(&mut site.command("ann", "hub -C ann-files member verify"));
    assert!(error.contains("damaged"), "{error}");
}

#[test]
fn a_host_that_has_lost_its_key_is_not_taken_for_a_removal() {
    let site = Site::new();
    let host = site.start();
    site.found("ann");
    site.init_folder("bob");
    assert!(host.stop());

    fs::remove_dir_all(site.path("host")).unwrap();
    let _host = site.start();
    for (device, line) in [
        ("ann", "holdfast member sync"),
        ("bob", "hub -C bob-files sync"),
    ] {
        let error = expect_failure(&mut site.command(device, line));
        assert!(error.contains("Another key answers"), "{error}");
        assert!(!error.contains("removed"), "{error}");
    }
    site.member("ann", r#"write app.note "later""#);
}
