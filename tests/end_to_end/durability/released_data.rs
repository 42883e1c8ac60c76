//! Every fixture's data must still be served: a database, its bucket, an export, a member's folders
//! and hub folders. `tests/data/README.md` says how to add a fixture.
//!
//! The clients remember their host's URL and their own paths, so each database's test has a fixed
//! port and a fixed folder.

mod backups;
mod devices;
mod hub_state;
mod keys;
mod wallet;

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, SystemTime};

use testkit::postgres_server::Server;
use testkit::stored_formats;

use crate::support::{BINARY, LOG, Process, RunningHost, expect_failure, expect_success};

const SUSPENDED_ADDRESS: &str = "192.0.2.7";
const ADMITTED_ACCOUNT: &str = "did:key:zDnaehFyiTT3e8PesbbZ7fFQapqMZ58BALHck7LpHUEGyXtA9";
const PRIVATE_HOST: &str = "--hosting-approval=true";
/// This file exists if the host has closed its sign-ups.
const CLOSED_SIGN_UPS: &str = "closed-sign-ups";
/// A body whose members are not sorted.
const ORDERED_BODY: &str = r#"{"zebra":1,"apple":2}"#;
/// A file's modification time, since the Unix epoch.
const MODIFIED: Duration = Duration::from_secs(1_700_000_000);

/// A host and its users' devices, in one folder that is removed on drop.
struct Site {
    root: PathBuf,
    port: u16,
    postgres: Option<Server>,
}

impl Site {
    /// `name` begins with the kind of database.
    fn new(name: &str, port: u16) -> Site {
        let root = PathBuf::from(format!("/tmp/holdfast-released-data-{name}"));
        let _ = std::fs::remove_dir_all(&root);
        std::fs::create_dir(&root).unwrap();
        let postgres = name.starts_with("postgres").then(Server::start);
        Site {
            root,
            port,
            postgres,
        }
    }

    fn url(&self) -> String {
        format!("http://127.0.0.1:{}", self.port)
    }

    /// `line` starts with `holdfast` or `hub`. It runs with the folders of `device`.
    fn command(&self, device: &str, line: &str) -> Command {
        let mut words = line.split(' ');
        let mut command = Command::new(Path::new(BINARY).with_file_name(words.next().unwrap()));
        command.args(words).current_dir(&self.root);
        command.env("XDG_DATA_HOME", self.root.join(device).join("data"));
        command.env("XDG_STATE_HOME", self.root.join(device).join("state"));
        command.env("HOLDFAST_PASSPHRASE", "");
        if device == "host" {
            command
                .env("HOLDFAST_DATA", "host")
                .env("HOLDFAST_LEASE_TTL", "5s");
            command.envs(
                self.postgres
                    .iter()
                    .map(|server| ("HOLDFAST_STORE_URL", server.url())),
            );
        }
        command
    }

    fn run(&self, device: &str, line: &str) -> String {
        expect_success(&mut self.command(device, line))
    }

    fn serve(&self, flags: &[&str]) -> RunningHost {
        let listen = format!("--listen=127.0.0.1:{}", self.port);
        Process::spawn(
            self.command("host", "holdfast serve"),
            &self.root,
            &[&[listen.as_str()], flags].concat(),
        )
        .until_serving()
    }

    fn write(&self, name: &str, text: &str) {
        std::fs::write(self.root.join(name), text).unwrap();
    }

    fn read(&self, name: &str) -> String {
        std::fs::read_to_string(self.root.join(name)).unwrap()
    }

    fn migrate(&self) {
        if self.postgres.is_some() {
            self.run("host", "holdfast migrate");
        }
    }

    /// Restores an account on a new device, with the recovery code in the file `code`.
    fn recover(&self, device: &str, code: &str) {
        let line = format!("holdfast member recover {}", self.url());
        self.run_with_input(device, &line, code);
    }

    /// Like [`Site::run`], with the file `input` as the standard input.
    fn run_with_input(&self, device: &str, line: &str, input: &str) -> String {
        let input = File::open(self.root.join(input)).unwrap();
        expect_success(self.command(device, line).stdin(input))
    }

    /// `owner` invites `guest` to the hub folder `source`, and `guest` clones it to `target`.
    fn share(&self, owner: &str, source: &str, guest: &str, target: &str) {
        let mut invite = self.command(owner, &format!("hub -C {source} invite"));
        let output = invite.output().unwrap();
        assert!(output.status.success(), "{output:?}");
        let link = String::from_utf8(output.stdout).unwrap();
        self.run(guest, &format!("hub clone {} {target}", link.trim()));
    }

    /// Uses every kind of stored data. A change here must keep [`Site::check`] true for the old
    /// archives.
    fn populate(&self, archive: &Path) {
        self.migrate();
        let flags = [
            "--billing-price-per-gb=0.10",
            "--free-tier-enabled=true",
            "--hosting-new-subscriptions-per-day=100",
        ];
        // Only a private host admits accounts.
        let host = self.serve(&[&flags[..], &[PRIVATE_HOST]].concat());
        self.run(
            "host",
            &format!("holdfast admin allow {ADMITTED_ACCOUNT} --note neighbour"),
        );
        assert!(host.stop());

        let host = self.serve(&flags);
        let url = self.url();
        let member = |line: &str| self.run("alice", &format!("holdfast member {line}"));
        let created = member("init");
        self.write("recovery-code", &word_after(&created, "Recovery code:"));
        member("found notes");
        member(&format!("host use {url}"));
        let listed = self.run("host", "holdfast admin subscriptions");
        let mut words = listed.split_whitespace();
        let subscription = words.find(|word| word.starts_with("did:")).expect(&listed);
        self.write("subscription", subscription);
        let [edited, deleted] =
            [(); 2].map(|()| word_after(&member(r#"write app.note "obsolete""#), "Wrote"));
        member("sync");
        member(&format!(r#"edit {edited} "edited""#));
        member(&format!("delete {deleted}"));
        self.write("attachment", "the contents of a file");
        self.write(
            "file-key",
            &word_after(&member("file put attachment"), "Wrote"),
        );
        member("sync");
        member(r#"write app.note "unsent""#);
        self.populate_keys();

        self.run("bob", &format!("hub init tree --host {url}"));
        for text in ["first\n", "second\n"] {
            self.write("tree/todo.txt", text);
            self.run("bob", "hub -C tree sync");
        }
        self.write("tree/recorded.txt", "not yet sent\n");
        self.run("bob", "hub -C tree record");
        self.populate_accounts();
        self.populate_pruned_folder();
        self.populate_devices();
        self.populate_imported_edit();
        self.populate_replaced_edit();
        self.populate_hub_state();
        self.populate_git_rules();
        self.populate_kept_rule();
        self.populate_links();
        self.populate_left_over();
        self.populate_replaced_mode();

        self.run(
            "host",
            &format!("holdfast admin credit {subscription} 12.34"),
        );
        self.run(
            "host",
            &format!("holdfast admin suspend {SUSPENDED_ADDRESS}"),
        );
        self.run(
            "host",
            "holdfast admin operator add sam support --days 3650",
        );
        assert!(host.stop());
        self.populate_wallet(&flags);
        self.populate_backups(&flags);
        self.pack(archive);
    }

    fn pack(&self, archive: &Path) {
        std::fs::remove_file(self.root.join(LOG)).unwrap();
        if let Some(server) = &self.postgres {
            server.dump_to(&self.root.join("dump.sql"));
        }
        let mut tar = Command::new("tar");
        tar.args(["--numeric-owner", "--exclude=*.sock", "-czf"])
            .arg(archive);
        expect_success(tar.arg(".").current_dir(&self.root));
    }

    fn unpack(&self, archive: &Path) {
        let mut tar = Command::new("tar");
        tar.args(["--no-same-owner", "-xzf"]).arg(archive);
        expect_success(tar.current_dir(&self.root));
    }

    /// A public body in member order, a subscription with two addresses, and the
    /// former spaces of an account that has left the host and returned.
    fn populate_accounts(&self) {
        let url = self.url();
        let dana = |line: &str| self.run("dana", &format!("holdfast member {line}"));
        let code = word_after(&dana("init"), "Recovery code:");
        self.write("dana-recovery-code", &code);
        dana("found board --public");
        dana(&format!("write app.note {ORDERED_BODY}"));
        dana(&format!("host use {url}"));
        dana(&format!("host move {url} http://localhost:{}", self.port));

        let gina = |line: &str| self.run("gina", &format!("holdfast member {line}"));
        gina("init");
        gina("found diary");
        gina(&format!("host use {url}"));
        gina("leave --force");
        gina("sync");
        gina(&format!("host leave {url}"));
        gina(&format!("host use {url}"));
    }

    /// No command shows the former spaces, so only `restore` and `verify` read them.
    fn check_accounts(&self) {
        self.recover("tablet", "dana-recovery-code");
        let records = self.run("tablet", "holdfast member list");
        assert!(records.contains(ORDERED_BODY), "{records}");
        let status = self.run("tablet", "holdfast member host status");
        assert!(status.contains("with the same subscription"), "{status}");
    }

    /// A pruned hub folder with its ledger, a modification time, a sibling, a mirror,
    /// and a device that has not moved yet.
    fn populate_pruned_folder(&self) {
        self.run("erin", &format!("hub init pruned --host {}", self.url()));
        self.write("pruned/edited.txt", "base\n");
        self.write("pruned/dated.txt", "dated\n");
        let dated = File::open(self.root.join("pruned/dated.txt")).unwrap();
        dated
            .set_modified(SystemTime::UNIX_EPOCH + MODIFIED)
            .unwrap();
        self.run("erin", "hub -C pruned sync");
        self.share("erin", "pruned", "fred", "unmoved");
        self.run("erin", "hub -C pruned prune --yes");

        // The device learns of the prune now, so that it does not depend on the old space's
        // retention.
        let refusal = expect_failure(&mut self.command("fred", "hub -C unmoved sync"));
        assert!(refusal.contains("hub prune"), "{refusal}");
        self.write("unmoved/late.txt", "late\n");
        self.run("fred", "hub -C unmoved record");

        self.share("erin", "pruned", "erin", "second");
        self.write("pruned/edited.txt", "one\n");
        self.write("second/edited.txt", "two\n");
        self.run("erin", "hub -C pruned sync");
        self.run("erin", "hub -C second sync");
        let mirror = self.root.join("drive");
        self.run(
            "erin",
            &format!("hub -C pruned sync --mirror {}", mirror.display()),
        );
    }

    fn check_pruned_folder(&self) {
        self.run("fred", "hub -C unmoved prune --yes");
        let synced = self.run("erin", "hub -C pruned sync");
        assert!(synced.contains("drive\" is up to date"), "{synced}");
        assert!(synced.contains("The other side is in edited~"), "{synced}");

        self.share("erin", "pruned", "hana", "pruned-copy");
        let copy = self.root.join("pruned-copy");
        let mut contents: Vec<_> = std::fs::read_dir(&copy)
            .unwrap()
            .map(|entry| entry.unwrap().path())
            .filter(|path| path.is_file())
            .map(|path| std::fs::read_to_string(path).unwrap())
            .collect();
        contents.sort();
        assert_eq!(contents, ["dated\n", "late\n", "one\n", "two\n"]);
        let dated = std::fs::metadata(copy.join("dated.txt")).unwrap();
        assert_eq!(dated.modified().unwrap(), SystemTime::UNIX_EPOCH + MODIFIED);
    }

    /// The note on an admission.
    fn check_admission(&self) {
        let host = self.serve(&[PRIVATE_HOST]);
        let accounts = self.run("host", "holdfast admin accounts");
        assert!(accounts.contains("(neighbour)"), "{accounts}");
        assert!(host.stop());
    }

    /// This release refuses journals. Without them, a device reads its data folder, which their
    /// conversion leaves unchanged.
    fn check_refusal_and_delete_journals(&self) {
        for (device, line) in [
            ("alice", "holdfast member list"),
            ("bob", "hub -C tree sync"),
        ] {
            let refusal = expect_failure(&mut self.command(device, line));
            assert!(refusal.contains("release 0.3.0"), "{refusal}");
        }
        let delete = ["-name", "versions.jsonl", "-delete"];
        expect_success(Command::new("find").arg(&self.root).args(delete));
    }

    /// Serves an archive from its database, or else from its bucket alone.
    fn check(&self, archive: &Path, keeps_database: bool) {
        self.unpack(archive);
        let name = archive.file_name().unwrap().to_string_lossy();
        let is_after_first_release = !name.starts_with("0.1.0-");
        let has_journals = !is_after_first_release || name.starts_with("0.2.0-");
        let has_export = self.root.join(backups::EXPORT).exists();
        let has_keys = self.root.join(keys::RECOVERY_CODE).exists();
        if has_journals {
            self.check_refusal_and_delete_journals();
        }
        match (&self.postgres, keeps_database) {
            (Some(server), true) => server.load_from(&self.root.join("dump.sql")),
            (None, false) => {
                std::fs::remove_file(self.root.join("host").join(store::DATABASE_FILE)).unwrap()
            }
            _ => {}
        }
        self.migrate();
        self.run("host", "holdfast bucket take-over");
        self.run(
            "host",
            if keeps_database {
                "holdfast verify"
            } else {
                "holdfast restore"
            },
        );
        // Hosting is free here, so that the archive's subscriptions do not lapse as it ages.
        let host = self.serve(&[]);
        let ledger = self.run(
            "host",
            &format!("holdfast admin ledger {}", self.read("subscription")),
        );
        assert!(ledger.contains("12.34"), "{ledger}");
        assert!(
            self.run("host", "holdfast admin suspended")
                .contains(SUSPENDED_ADDRESS)
        );
        assert!(
            self.run("host", "holdfast admin operator list")
                .contains("sam")
        );

        if self.root.join(CLOSED_SIGN_UPS).exists() {
            let sign_ups = self.run("host", "holdfast admin sign-ups");
            assert!(sign_ups.contains("Sign-ups are closed"), "{sign_ups}");
            self.run("host", "holdfast admin sign-ups open");
        }

        // A new device can get the records and the file only from the host.
        self.recover("laptop", "recovery-code");
        let records = self.run("laptop", "holdfast member list");
        assert!(
            records.contains("edited") && !records.contains("obsolete"),
            "{records}"
        );
        self.run(
            "laptop",
            &format!("holdfast member file get {} fetched", self.read("file-key")),
        );
        assert_eq!(self.read("fetched"), "the contents of a file");

        // The old devices send what they had not sent, and go on writing.
        self.run("alice", r#"holdfast member write app.note "later""#);
        for device in ["alice", "laptop"] {
            self.run(device, "holdfast member sync");
        }
        let records = self.run("laptop", "holdfast member list");
        assert!(
            records.contains("unsent") && records.contains("later"),
            "{records}"
        );
        self.write("tree/later.txt", "later\n");
        self.share("bob", "tree", "carol", "copy");
        let files =
            ["todo", "recorded", "later"].map(|name| self.read(&format!("copy/{name}.txt")));
        assert_eq!(files, ["second\n", "not yet sent\n", "later\n"]);

        if !has_journals {
            self.check_devices();
            self.check_wallet();
        }
        if has_export {
            self.check_imported_edit();
            self.check_hub_state();
        }
        if self.root.join("project").exists() {
            self.check_git_rules();
        }
        if self.root.join("kept").exists() {
            self.check_kept_rule();
        }
        if self.root.join("shop").exists() {
            self.check_left_over();
        }
        if self.root.join("team").exists() {
            self.check_replaced_mode();
        }
        if self.root.join("linked").exists() {
            self.check_links();
        }
        if self.root.join(devices::REPLACED_KEY).exists() {
            self.check_replaced_edit();
        }
        if has_keys {
            self.check_keys();
        }
        if self.root.join(keys::MIRROR_WITH_UNREAD_SEGMENT).exists() {
            self.check_unread_segment();
        }
        if is_after_first_release {
            self.check_accounts();
            self.check_pruned_folder();
        }
        assert!(host.stop());
        self.run("host", "holdfast verify");
        if is_after_first_release {
            self.check_admission();
        }
        if has_export && keeps_database {
            self.check_backups();
        }
        if has_keys && keeps_database {
            self.check_exported_keys();
        }
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.root);
    }
}

/// The first word after `label`, which starts a line of `output`.
fn word_after(output: &str, label: &str) -> String {
    let rest = output.lines().find_map(|line| line.strip_prefix(label));
    rest.expect(output)
        .split_whitespace()
        .next()
        .unwrap()
        .to_owned()
}

/// The gate checks only the recent releases.
enum Releases {
    LastTwo,
    Earlier,
}

fn check_releases(releases: Releases, database: &str, port: u16) {
    let suffix = format!("-{database}.tar.gz");
    let folder = stored_formats::fixtures();
    if let Ok(name) = std::env::var("WRITE_FIXTURES")
        && let archive = folder.join(format!("{name}{suffix}"))
        && !archive.exists()
    {
        let site = Site::new(database, port);
        site.populate(&archive);
        stored_formats::record(&name, &site.root);
    }

    let files = std::fs::read_dir(folder)
        .unwrap()
        .map(|entry| entry.unwrap().path());
    let mut archives: Vec<_> = files
        .filter(|path| path.to_string_lossy().ends_with(&suffix))
        .collect();
    archives.sort();
    let (earlier, last_two) = archives.split_at(archives.len() - 2);
    let selected = match releases {
        Releases::LastTwo => last_two,
        Releases::Earlier => earlier,
    };
    assert!(!selected.is_empty());
    for archive in selected {
        for keeps_database in [true, false] {
            Site::new(database, port).check(archive, keeps_database);
        }
    }
}

#[test]
fn the_data_of_the_last_two_releases_is_served_on_sqlite() {
    check_releases(Releases::LastTwo, "sqlite", 24_440);
}

#[test]
fn the_data_of_the_last_two_releases_is_served_on_postgres() {
    check_releases(Releases::LastTwo, "postgres", 24_441);
}

#[test]
fn the_data_of_earlier_releases_is_served_on_sqlite() {
    check_releases(Releases::Earlier, "sqlite", 24_440);
}

#[test]
fn the_data_of_earlier_releases_is_served_on_postgres() {
    check_releases(Releases::Earlier, "postgres", 24_441);
}
