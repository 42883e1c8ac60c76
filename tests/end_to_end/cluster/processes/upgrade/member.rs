//! `holdfast member` of this release takes over a device of the previous one.

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::Command;

use minca_record::segment::SEGMENT_FORMAT;

use super::{SingleHost, previous_release};
use crate::support::{BINARY, expect_success, files_below};

/// A device with one space, and what it should have.
#[derive(Clone)]
pub(super) struct Member {
    pub(super) program: PathBuf,
    home: PathBuf,
    /// The file with the account's recovery code.
    code: PathBuf,
    /// The key of each file that [`Member::write`] has stored.
    file_keys: Vec<String>,
}

impl Member {
    /// Creates an account and a space, and subscribes to the host at `url`.
    pub(super) fn subscribe(program: PathBuf, home: PathBuf, url: &str) -> Member {
        let member = Member {
            program,
            code: home.join("code"),
            home,
            file_keys: Vec::new(),
        };
        let code = word_after(&member.run("init"), "Recovery code:");
        fs::write(&member.code, code).unwrap();
        member.run("found notes");
        member.run(&format!("host use {url}"));
        member
    }

    /// Returns a new device of the account, which can have its data only from the host.
    pub(super) fn recover(&self, program: PathBuf, home: PathBuf, url: &str) -> Member {
        let device = Member {
            program,
            home,
            ..self.clone()
        };
        let code = File::open(&self.code).unwrap();
        expect_success(device.command(&format!("recover {url}")).stdin(code));
        device
    }

    pub(super) fn command(&self, line: &str) -> Command {
        fs::create_dir_all(&self.home).unwrap();
        let mut command = Command::new(&self.program);
        command
            .arg("member")
            .args(line.split(' '))
            .current_dir(&self.home)
            .env("XDG_DATA_HOME", self.home.join("data"))
            .env("XDG_STATE_HOME", self.home.join("state"))
            .env("HOLDFAST_PASSPHRASE", "");
        command
    }

    #[track_caller]
    pub(super) fn run(&self, line: &str) -> String {
        expect_success(&mut self.command(line))
    }

    /// Stores a record and a file.
    pub(super) fn write(&mut self) {
        let turn = self.file_keys.len();
        self.run(&format!("write app.note \"note-{turn}\""));
        fs::write(self.home.join("attachment"), format!("file-{turn}")).unwrap();
        let key = word_after(&self.run("file put attachment"), "Wrote");
        self.file_keys.push(key);
    }

    /// Asserts that the device has every record once, and every file.
    pub(super) fn assert_complete(&self) {
        assert!(!self.file_keys.is_empty());
        let records = self.run("list");
        let fetched = self.home.join("fetched");
        for (turn, key) in self.file_keys.iter().enumerate() {
            let copies = records.matches(&format!("note-{turn}")).count();
            assert_eq!(copies, 1, "{records}");
            self.run(&format!("file get {key} fetched"));
            assert_eq!(
                fs::read_to_string(&fetched).unwrap(),
                format!("file-{turn}")
            );
            fs::remove_file(&fetched).unwrap();
        }
    }
}

fn word_after(output: &str, label: &str) -> String {
    let (_, rest) = output.split_once(label).expect(output);
    rest.split_whitespace().next().unwrap().to_owned()
}

#[test]
fn an_upgraded_device_keeps_its_unsent_records_and_files() {
    let root = tempfile::tempdir().unwrap();
    let host = SingleHost::start_previous(root.path().join("host"));
    let mut member = Member::subscribe(previous_release(), root.path().join("old"), &host.url());
    member.write();
    member.run("sync");
    member.write();

    let host = host.upgrade();
    member.program = BINARY.into();
    member.write();
    member.run("sync");
    member.assert_complete();

    // Today's apps skip the segments of the previous release, so the device has rewritten its own.
    let header = format!(r#"{{"v":{SEGMENT_FORMAT},"#);
    let mut segments = files_below(&member.home.join("data"));
    segments.retain(|file| file.extension().is_some_and(|end| end == "seg"));
    assert!(!segments.is_empty());
    for file in segments {
        assert!(
            fs::read_to_string(&file).unwrap().starts_with(&header),
            "{file:?}"
        );
    }

    let laptop = member.recover(BINARY.into(), root.path().join("laptop"), &host.url());
    laptop.assert_complete();
    host.stop();
}
