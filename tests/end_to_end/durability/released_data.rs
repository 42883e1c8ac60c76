//! Every release's data must still be served: a database, its bucket, a member's folders and a hub folder.
//!
//! `tests/upgrade/fixtures` has one archive per release and database. With `WRITE_FIXTURES=1`, these tests
//! add those of the current version. The clients remember their host's URL and their own paths, so each
//! database's test has a fixed port and a fixed folder.

use std::path::{Path, PathBuf};
use std::process::Command;

use testkit::postgres_server::Server;

use crate::support::{BINARY, LOG, Process, RunningHost, expect_success};

const FIXTURES: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/../../../tests/upgrade/fixtures"
);
const SUSPENDED_ADDRESS: &str = "192.0.2.7";

/// A host and its users' devices, in one folder that is removed on drop.
struct Site {
    root: PathBuf,
    port: u16,
    postgres: Option<Server>,
}

impl Site {
    fn new(database: &str, port: u16) -> Site {
        let root = PathBuf::from(format!("/tmp/holdfast-released-data-{database}"));
        let _ = std::fs::remove_dir_all(&root);
        std::fs::create_dir(&root).unwrap();
        let postgres = (database == "postgres").then(Server::start);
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

    /// Uses every kind of stored data. A change here must keep [`Site::check`] true for the old archives.
    fn populate(&self, archive: &Path) {
        self.migrate();
        let prices = ["--billing-price-per-gb=0.10", "--free-tier-enabled=true"];
        let host = self.serve(&prices);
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

        self.run("bob", &format!("hub init tree --host {url}"));
        for text in ["first\n", "second\n"] {
            self.write("tree/todo.txt", text);
            self.run("bob", "hub -C tree sync");
        }
        self.write("tree/recorded.txt", "not yet sent\n");
        self.run("bob", "hub -C tree record");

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
        std::fs::remove_file(self.root.join(LOG)).unwrap();
        if let Some(server) = &self.postgres {
            server.dump_to(&self.root.join("dump.sql"));
        }
        let mut tar = Command::new("tar");
        tar.args(["--numeric-owner", "--exclude=*.sock", "-czf"])
            .arg(archive);
        expect_success(tar.arg(".").current_dir(&self.root));
    }

    /// Serves an archive from its database, or else from its bucket alone.
    fn check(&self, archive: &Path, keeps_database: bool) {
        expect_success(
            Command::new("tar")
                .args(["--no-same-owner", "-xzf"])
                .arg(archive)
                .current_dir(&self.root),
        );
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
        let url = self.url();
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

        // A new device can get the records and the file only from the host.
        let mut recover = self.command("laptop", &format!("holdfast member recover {url}"));
        expect_success(
            recover.stdin(std::fs::File::open(self.root.join("recovery-code")).unwrap()),
        );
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
        let invite = self
            .command("bob", "hub -C tree invite")
            .output()
            .unwrap()
            .stdout;
        self.run(
            "carol",
            &format!(
                "hub clone {} copy",
                String::from_utf8(invite).unwrap().trim()
            ),
        );
        let files =
            ["todo", "recorded", "later"].map(|name| self.read(&format!("copy/{name}.txt")));
        assert_eq!(files, ["second\n", "not yet sent\n", "later\n"]);
        assert!(host.stop());
        self.run("host", "holdfast verify");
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

fn check_releases(database: &str, port: u16) {
    let suffix = format!("-{database}.tar.gz");
    let current = Path::new(FIXTURES).join(format!("{}{suffix}", env!("CARGO_PKG_VERSION")));
    if std::env::var_os("WRITE_FIXTURES").is_some() && !current.exists() {
        Site::new(database, port).populate(&current);
    }
    let files = std::fs::read_dir(FIXTURES)
        .unwrap()
        .map(|entry| entry.unwrap().path());
    let archives: Vec<_> = files
        .filter(|path| path.to_string_lossy().ends_with(&suffix))
        .collect();
    assert!(!archives.is_empty());
    for archive in archives {
        for keeps_database in [true, false] {
            Site::new(database, port).check(&archive, keeps_database);
        }
    }
}

#[test]
fn the_data_of_every_release_is_served_on_sqlite() {
    check_releases("sqlite", 24_440);
}

#[test]
fn the_data_of_every_release_is_served_on_postgres() {
    check_releases("postgres", 24_441);
}
