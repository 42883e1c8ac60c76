//! What devices store: restorable mirrors, lost edits and ignore rules that stay in force.

use std::process::Command;

use minca_client::{Client, MemberFolder, Write};

use super::{Site, word_after};
use crate::support::{expect_success, files_below};

const COMPETING_EDITS: [(&str, &str); 2] = [("ivy", "from-desk"), ("ivy-phone", "from-phone")];

/// The file with the key of the record that has a replaced edit.
pub(super) const REPLACED_KEY: &str = "nia-file-key";

impl Site {
    pub(super) fn populate_devices(&self) {
        self.populate_account_mirror();
        self.populate_lost_edit();
        self.populate_hub_drive();
        self.populate_former_ignore_rule();
    }

    /// Reads the mirrors first, because a sync would repair them.
    pub(super) fn check_devices(&self) {
        self.check_account_mirror();
        self.check_hub_drive();
        self.check_lost_edit();
        self.check_former_ignore_rule();
    }

    fn populate_account_mirror(&self) {
        let ivy = |line: &str| self.run("ivy", &format!("holdfast member {line}"));
        self.write(
            "ivy-recovery-code",
            &word_after(&ivy("init"), "Recovery code:"),
        );
        ivy("found journal");
        ivy(&format!("host use {}", self.url()));
        ivy(r#"write app.note "mirrored""#);
        self.write(
            "ivy-file-key",
            &word_after(&ivy("file put attachment"), "Wrote"),
        );
        ivy("mirror add account-mirror");
    }

    fn check_account_mirror(&self) {
        let recover = "holdfast member recover account-mirror";
        self.run_with_input("ivy-laptop", recover, "ivy-recovery-code");
        let laptop = |line: &str| self.run("ivy-laptop", &format!("holdfast member {line}"));
        let records = laptop("list");
        assert!(records.contains("mirrored"), "{records}");
        laptop(&format!("file get {} restored", self.read("ivy-file-key")));
        assert_eq!(self.read("restored"), self.read("attachment"));
    }

    fn populate_lost_edit(&self) {
        let written = self.run("ivy", r#"holdfast member write app.draft "base""#);
        let key = word_after(&written, "Wrote");
        self.run("ivy", "holdfast member sync");
        self.recover("ivy-phone", "ivy-recovery-code");
        for (device, text) in COMPETING_EDITS {
            self.run(device, &format!(r#"holdfast member edit {key} "{text}""#));
        }
        for device in ["ivy", "ivy-phone", "ivy"] {
            self.run(device, "holdfast member sync");
        }
    }

    pub(super) fn client(&self, device: &str) -> Client {
        let home = self.root.join(device);
        let data = home.join("data/holdfast/member");
        let state = home.join("state/holdfast");
        Client::new(MemberFolder::open(&data, &state, None).unwrap())
    }

    fn check_lost_edit(&self) {
        let mut losers = 0;
        for (device, text) in COMPETING_EDITS {
            let client = self.client(device);
            let space = client.space(client.spaces().unwrap()[0].id()).unwrap();
            for lost in space
                .collection::<String>("app.draft")
                .lost_edits()
                .unwrap()
            {
                assert_eq!(lost.item().unwrap().unwrap().value, text);
                losers += 1;
            }
        }
        assert_eq!(losers, 1);
    }

    /// Deletes a record with a file, and imports it from an earlier copy as a lost edit.
    pub(super) fn populate_imported_edit(&self) {
        let max = |line: &str| self.run("max", &format!("holdfast member {line}"));
        max("init");
        max("found album");
        let key = word_after(&max("file put attachment"), "Wrote");
        self.write("max-file-key", &key);
        max("mirror add max-mirror");
        let mut copy = Command::new("cp");
        copy.args(["-R", "max-mirror", "max-copy"]);
        expect_success(copy.current_dir(&self.root));
        max(&format!("delete {key}"));
        max("lost import max-copy");
        std::fs::remove_dir_all(self.root.join("max-copy")).unwrap();
    }

    pub(super) fn check_imported_edit(&self) {
        let max = |line: &str| self.run("max", &format!("holdfast member {line}"));
        let key = self.read("max-file-key");
        max(&format!("lost restore {key}"));
        max(&format!("file get {key} imported"));
        assert_eq!(self.read("imported"), self.read("attachment"));
    }

    /// Another device replaces a record that has a file.
    pub(super) fn populate_replaced_edit(&self) {
        let nia = |line: &str| self.run("nia", &format!("holdfast member {line}"));
        self.write(
            "nia-recovery-code",
            &word_after(&nia("init"), "Recovery code:"),
        );
        nia("found album");
        nia(&format!("host use {}", self.url()));
        let key = word_after(&nia("file put attachment"), "Wrote");
        self.write(REPLACED_KEY, &key);
        self.recover("nia-phone", "nia-recovery-code");
        {
            // No command removes a file from a record.
            let client = self.client("nia-phone");
            let space = client.space(client.spaces().unwrap()[0].id()).unwrap();
            let record = space.record(&key).unwrap().unwrap();
            let write = Write::new(&record.collection, Some(key), Some("replaced".into()));
            space.write(write).unwrap();
        }
        self.run("nia-phone", "holdfast member sync");
        nia("sync");
    }

    /// The edit expires 30 days after the archive was written, so this first makes it recent.
    pub(super) fn check_replaced_edit(&self) {
        let files = files_below(&self.root.join("nia/state"));
        let database = files
            .iter()
            .find(|file| file.extension().is_some_and(|end| end == "sqlite"));
        let database = rusqlite::Connection::open(database.unwrap()).unwrap();
        for table in ["replaced_edits", "kept_files"] {
            let statement = format!("UPDATE {table} SET kept_at = unixepoch() * 1000");
            assert_eq!(database.execute(&statement, []).unwrap(), 1);
        }
        drop(database);

        let nia = |line: &str| self.run("nia", &format!("holdfast member {line}"));
        let key = self.read(REPLACED_KEY);
        nia(&format!("lost restore {key}"));
        nia(&format!("file get {key} replaced"));
        assert_eq!(self.read("replaced"), self.read("attachment"));
    }

    fn populate_hub_drive(&self) {
        self.run("jan", "hub init carried");
        self.write("carried/photo.txt", "carried\n");
        let drive = self.root.join("hub-drive");
        self.run(
            "jan",
            &format!("hub -C carried sync --mirror {}", drive.display()),
        );
        let code = self.run("jan", "hub member recovery-code");
        self.write("jan-recovery-code", &word_after(&code, "Recovery code:"));
    }

    fn check_hub_drive(&self) {
        let recover = "hub member recover hub-drive";
        self.run_with_input("jan-laptop", recover, "jan-recovery-code");
        self.run(
            "jan-laptop",
            "hub clone carried carried-copy --mirror hub-drive",
        );
        assert_eq!(self.read("carried-copy/photo.txt"), "carried\n");
    }

    fn populate_former_ignore_rule(&self) {
        self.run("kim", &format!("hub init guarded --host {}", self.url()));
        self.write("guarded/.hubignore", "*.key\n*.log\n");
        self.write("guarded/private.key", "private\n");
        self.run("kim", "hub -C guarded sync");
        self.share("kim", "guarded", "lee", "unguarded");
        self.write("unguarded/.hubignore", "*.log\n");
        self.run("lee", "hub -C unguarded sync");
        self.sync_guarded();
        assert_eq!(self.read("guarded/.hubignore"), "*.log\n");
    }

    /// This sync may exit with 1 while the former rule holds a file back.
    fn sync_guarded(&self) {
        let output = self.command("kim", "hub -C guarded sync").output().unwrap();
        let is_held_back = String::from_utf8_lossy(&output.stderr).contains("stay in force");
        assert!(output.status.success() || is_held_back, "{output:?}");
    }

    fn check_former_ignore_rule(&self) {
        let is_shared = || {
            self.sync_guarded();
            self.run("lee", "hub -C unguarded sync");
            self.root.join("unguarded/private.key").exists()
        };
        assert!(!is_shared());
        self.run("kim", "hub -C guarded unignore *.key");
        assert!(is_shared());
    }
}
