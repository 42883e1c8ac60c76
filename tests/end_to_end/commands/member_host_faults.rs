//! What `holdfast member` and hub do while a real host restores its database, or lacks data.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;
use std::time::Duration;

use minca_record::files::FileId;
use tempfile::TempDir;
use testkit::bucket_proxy::BucketProxy;
use testkit::garage_server::{BUCKET, OWNER, REGION, fresh_prefix, garage};
use testkit::port::{ReservedPort, reserve_port};
use testkit::tcp_proxy::TcpProxy;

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
fn a_removal_waits_for_a_host_that_recovers_from_a_rollback() {
    let (site, proxy) = Site::with_proxy();
    let database = site.path("host").join(store::DATABASE_FILE);
    let host = site.start();
    site.found("ann");
    let bob = site.add_editor("bob");
    site.add_editor("carol");
    let notes: serde_json::Value = serde_json::from_str(&site.member("ann", "space")).unwrap();
    assert!(host.stop());
    fs::copy(&database, site.path("snapshot")).unwrap();

    let host = site.start();
    site.member("bob", r#"write app.note "confirmed""#);
    site.member("bob", "sync");
    assert!(host.stop());

    fs::copy(site.path("snapshot"), &database).unwrap();
    proxy.hold_repeated_reads(notes["id"].as_str().unwrap());
    let _host = site.start();
    thread::scope(|scope| {
        scope.spawn(|| site.member("ann", &format!("remove {bob}")));
        let error = expect_failure(&mut site.command("carol", "holdfast member sync --timeout 3s"));
        assert!(error.contains("still restoring"), "{error}");
        proxy.heal();
    });
    assert!(site.member("ann", "list").contains("confirmed"));
}

#[test]
fn a_recovery_and_a_link_wait_for_a_deferred_account() {
    let (site, proxy) = Site::with_proxy();
    let host = site.start();
    site.found("ann");
    site.member("ann", r#"write app.note "deferred""#);
    let link = site.field("ann", "invite open editor --link", "invite");
    site.member("ann", "sync");
    let code = site.field("ann", "recovery-code", "recoveryCode");
    fs::write(site.path("code"), code).unwrap();
    assert!(host.stop());

    proxy.fail_reads("carried/", 403);
    fs::remove_file(site.path("host").join(store::DATABASE_FILE)).unwrap();
    let error = expect_failure(holdfast(&site.path("host"), "restore").args(&site.flags));
    assert!(error.contains("the restore is incomplete"), "{error}");
    let _host = site.start();
    thread::scope(|scope| {
        let recover = format!("recover {} --passphrase-file code", site.url());
        let join = format!("join {link}");
        for (device, line) in [("laptop", recover), ("bob", join)] {
            let site = &site;
            scope.spawn(move || site.member(device, &line));
        }

        // `script` gives the command a terminal, on which it shows that it is waiting.
        let sync = site.command("ann", "holdfast");
        let mut script = Command::new("script");
        script.envs(sync.get_envs().map(|(name, value)| (name, value.unwrap())));
        let line = format!("'{BINARY}' member sync --timeout 3s");
        script
            .env("TERM", "xterm")
            .args(["-qec", &line, "/dev/null"]);
        let screen = expect_failure(&mut script);
        assert!(screen.contains("admits no device yet"), "{screen}");
        assert!(screen.contains("Working"), "{screen}");

        let piped = expect_failure(&mut site.command("ann", "holdfast member sync --timeout 2s"));
        assert!(!piped.contains("Working"), "{piped}");
        proxy.heal();
    });
    assert!(site.member("laptop", "list").contains("deferred"));
    site.member("bob", "sync");
    assert!(site.member("bob", "list").contains("deferred"));
}

#[test]
fn a_removal_needs_force_after_a_restore_from_a_damaged_segment() {
    let site = Site::new();
    let host = site.start();
    site.found("ann");
    let bob = site.add_editor("bob");
    assert!(host.stop());
    let bucket = site.path("host/bucket");
    let earlier_objects = files_below(&bucket);

    let host = site.start();
    let key = site.field("bob", r#"write app.note "confirmed""#, "key");
    site.member("bob", "sync");
    assert!(host.stop());
    let mut segments = files_below(&bucket);
    segments
        .retain(|file| !earlier_objects.contains(file) && !file.starts_with(bucket.join("host")));
    assert_eq!(segments.len(), 1, "{segments:?}");
    fs::write(&segments[0], "damaged").unwrap();

    site.restore_database();
    let _host = site.start();
    site.member("ann", "sync");
    let error = expect_failure(&mut site.command("ann", &format!("holdfast member remove {bob}")));
    assert!(
        error.contains("damaged backup") && error.contains("--force"),
        "{error}"
    );
    site.member("ann", &format!("remove {bob} --force"));
    assert!(!site.member("ann", "list").contains("confirmed"));

    // The host tells Bob's device nothing more, so it learns of the withdrawal with a new invite.
    assert!(
        site.member("bob", "sync")
            .contains("is closed to this device")
    );
    assert!(site.member("bob", "list").contains("confirmed"));
    let invite = site.field("ann", "invite open editor", "invite");
    site.member("ann", "sync");
    site.member("bob", &format!("join {invite}"));
    let synced = site.member("bob", "sync");
    assert!(synced.contains("lost list"), "{synced}");
    site.member("bob", &format!("lost restore {key}"));
    for device in ["bob", "ann"] {
        site.member(device, "sync");
    }
    assert!(site.member("ann", "list").contains("confirmed"));
}

#[test]
fn a_viewer_is_told_to_get_a_new_link_after_an_invite_is_closed() {
    let site = Site::new();
    let _host = site.start();
    site.found("ann");
    let invite = site.field("ann", "invite open editor", "invite");
    let admit_viewer = || {
        let view = site.field("ann", "invite view", "invite");
        site.member("ann", "sync");
        site.member("viewer", &format!("join {view}"));
        site.member("viewer", "sync");
    };
    admit_viewer();
    site.member("viewer", "mirror add mirror");

    site.member("ann", &format!("invite close {invite}"));
    site.member("ann", r#"write app.note "later""#);
    site.member("ann", "sync");
    for line in ["holdfast member sync", "holdfast member verify"] {
        let error = expect_failure(&mut site.command("viewer", line));
        assert!(
            error.contains("key has changed") && error.contains("new link"),
            "{error}"
        );
    }
    let listed = site.member("viewer", "mirror list");
    assert!(listed.contains("gets no new records"), "{listed}");

    admit_viewer();
    assert!(site.member("viewer", "list").contains("later"));
    site.member("viewer", "verify");
    let listed = site.member("viewer", "mirror list");
    assert_eq!(listed.lines().count(), 1, "{listed}");

    site.member("ann", "key change");
    site.member("ann", "sync");
    expect_failure(&mut site.command("viewer", "holdfast member sync"));
    site.member("viewer", "leave --force");
    site.member("viewer", "sync");
}

#[test]
fn a_full_access_history_is_named_as_the_cause_of_a_timeout() {
    let mut site = Site::new();
    site.flags.push("--space-memory=16MiB".to_owned());
    let _host = site.start();
    for line in [
        "init",
        "found notes --public",
        &format!("host use {}", site.url()),
    ] {
        site.member("ann", line);
    }
    for number in 0..5 {
        // Changes that arrive out of order wait, and may then exceed the limit.
        site.member("ann", "sync");
        let schema = serde_json::json!({"type": "object", "description": "x".repeat(4_000_000)});
        let definition =
            serde_json::json!({"name": format!("app.c{number}"), "version": 1, "schema": schema});
        fs::write(site.path("definition"), definition.to_string()).unwrap();
        let mut define = site.command("ann", "holdfast member define -");
        expect_success(define.stdin(fs::File::open(site.path("definition")).unwrap()));
    }

    let error = expect_failure(&mut site.command("ann", "holdfast member sync --timeout 5s"));
    assert!(
        error.contains("size limit") && error.contains("space-memory"),
        "{error}"
    );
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

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_file_transfer_continues_after_a_restart_of_the_host() {
    let site = Site::new();
    let host = site.start();
    let link = TcpProxy::start_with_bandwidth(site.port.address(), 200_000);
    let host_use = format!("host use http://{}", link.address());
    for line in ["init", "found notes", &host_use, "card card --with-account"] {
        site.member("ann", line);
    }
    site.member("laptop", "join card");
    let content = crate::support::content(700_000);
    fs::write(site.path("film"), &content).unwrap();

    let across_restart = async |host: RunningHost, device: &str, line: &str| {
        let mut command = site.command(device, &format!("holdfast member file {line}"));
        let before = link.traffic().bytes();
        let transfer = thread::spawn(move || expect_success(&mut command));
        while link.traffic().bytes() < before + 100_000 && !transfer.is_finished() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        assert!(!transfer.is_finished(), "{:?}", transfer.join());
        assert!(host.stop());
        // Several attempts to connect fail meanwhile.
        tokio::time::sleep(Duration::from_secs(3)).await;
        let host = site.start();
        (host, transfer.join().unwrap())
    };
    let (host, stored) = across_restart(host, "ann", "put film --json").await;
    let stored: serde_json::Value = serde_json::from_str(&stored).unwrap();
    site.member("laptop", "sync");
    let get = format!("get {} copy", stored["key"].as_str().unwrap());
    let _restarted = across_restart(host, "laptop", &get).await;
    assert!(fs::read(site.path("copy")).unwrap() == content);
}
