//! A fixture with one space, a host, and a folder for each member.

use std::path::PathBuf;

use minca_record::json::Object;
use tempfile::TempDir;

use crate::support::cli::{copy_folder, json_lines, open_folder, run_err, run_ok, str_field};
use crate::support::fake_host::{Behavior, FakeHost};

/// The members of one space and their host. Member 0 is the founder.
pub(crate) struct TestGroup {
    pub(crate) temp_dir: TempDir,
    pub(crate) host: FakeHost,
    pub(crate) folders: Vec<PathBuf>,
}

impl TestGroup {
    pub(crate) async fn found(arguments: &[&str]) -> TestGroup {
        let temp_dir = tempfile::tempdir().unwrap();
        let first = temp_dir.path().join("0");
        run_ok(&first, &["init"]).await;
        run_ok(&first, &[&["found", "Club"], arguments].concat()).await;
        let space = open_folder(&first).spaces().unwrap();
        let space = space[0].space.constitution_json();
        let host = FakeHost::start(space, Behavior::Normal).await;
        run_ok(&first, &["sync", "--node", &host.url()]).await;
        TestGroup {
            temp_dir,
            host,
            folders: vec![first],
        }
    }

    pub(crate) async fn run(&self, member: usize, arguments: &[&str]) -> String {
        run_ok(&self.folders[member], arguments).await
    }

    pub(crate) async fn run_err(&self, member: usize, arguments: &[&str]) -> String {
        run_err(&self.folders[member], arguments).await
    }

    pub(crate) async fn sync(&self, members: &[usize]) -> String {
        let mut output = String::new();
        for member in members {
            output += &self.run(*member, &["sync"]).await;
        }
        output
    }

    /// Opens an invite for a role and returns the invite and its key.
    pub(crate) async fn invite(&self, by: usize, role: &str) -> (String, String) {
        let opened = self.run(by, &["invite", "open", role, "--json"]).await;
        let opened = &json_lines(&opened)[0];
        let field = |name| str_field(opened, name).to_owned();
        (field("invite"), field("key"))
    }

    /// Adds a member with an invite and returns its index.
    pub(crate) async fn join(&mut self, invite: &str) -> usize {
        let folder = self.temp_dir.path().join(self.folders.len().to_string());
        run_ok(&folder, &["join", invite]).await;
        self.folders.push(folder);
        self.folders.len() - 1
    }

    /// Adds a member with a role and returns its index.
    pub(crate) async fn add_member(&mut self, role: &str) -> usize {
        let (invite, _) = self.invite(0, role).await;
        self.sync(&[0]).await;
        let member = self.join(&invite).await;
        assert!(
            self.sync(&[member])
                .await
                .contains(&format!("Joined as {role}"))
        );
        self.sync(&[0]).await;
        member
    }

    /// Adds a copy of a member's device, which takes its own key, and returns its index.
    pub(crate) async fn add_device(&mut self, member: usize) -> usize {
        let device = self.folders.len();
        let folder = self.temp_dir.path().join(device.to_string());
        copy_folder(&self.folders[member], &folder);
        self.folders.push(folder);
        self.sync(&[device]).await;
        assert_ne!(self.device(device), self.device(member));
        device
    }

    pub(crate) async fn access(&self, member: usize) -> Object {
        json_lines(&self.run(member, &["access", "--json"]).await).remove(0)
    }

    pub(crate) fn account(&self, member: usize) -> String {
        let folder = open_folder(&self.folders[member]);
        folder.account().did().to_string()
    }

    pub(crate) fn device(&self, member: usize) -> String {
        let folder = open_folder(&self.folders[member]);
        folder.device().did().to_string()
    }

    /// Returns the sorted texts of a member's notes, with `None` for unreadable ones.
    pub(crate) async fn notes(&self, member: usize) -> Vec<Option<String>> {
        let listed = self.run(member, &["list", "app.note", "--json"]).await;
        let listed = json_lines(&listed).into_iter();
        let body = |record: Object| Some(record.get("body")?.as_str()?.to_owned());
        let mut notes: Vec<Option<String>> = listed.map(body).collect();
        notes.sort();
        notes
    }

    /// Like [`notes`](TestGroup::notes), for notes that must all be readable.
    pub(crate) async fn texts(&self, member: usize) -> Vec<String> {
        let notes = self.notes(member).await.into_iter();
        notes.map(Option::unwrap).collect()
    }

    /// Returns the note's key.
    pub(crate) async fn write_note(&self, member: usize, text: &str) -> String {
        let body = format!("\"{text}\"");
        let written = self
            .run(member, &["write", "app.note", &body, "--json"])
            .await;
        str_field(&json_lines(&written)[0], "key").to_owned()
    }
}
