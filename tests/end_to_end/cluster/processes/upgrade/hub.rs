//! This release's hub takes over the working directories of the previous one.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::{SingleHost, previous_release};
use crate::support::{BINARY, expect_failure};

/// A device with its own account and one working directory.
struct Device {
    program: PathBuf,
    home: PathBuf,
}

impl Device {
    fn new(program: PathBuf, home: PathBuf) -> Device {
        fs::create_dir_all(home.join("tree")).unwrap();
        Device { program, home }
    }

    fn tree(&self) -> PathBuf {
        self.home.join("tree")
    }

    fn command(&self, line: &str) -> Command {
        let mut command = Command::new(&self.program);
        command
            .args(line.split(' '))
            .current_dir(self.tree())
            .env("XDG_DATA_HOME", self.home.join("data"))
            .env("XDG_STATE_HOME", self.home.join("state"))
            .env("HOLDFAST_PASSPHRASE", "");
        command
    }

    /// Runs hub in the working directory, asserts that it succeeds, and returns its standard
    /// output.
    #[track_caller]
    fn run(&self, line: &str) -> String {
        let output = self.command(line).output().unwrap();
        assert!(output.status.success(), "hub {line}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    /// Syncs a directory in which paths may wait for `hub unignore`.
    #[track_caller]
    fn sync_partly(&self) {
        let output = self.command("sync").output().unwrap();
        let report = String::from_utf8_lossy(&output.stdout).to_lowercase();
        assert!(report.contains("synced at"), "{output:?}");
    }

    fn write(&self, name: &str, text: &str) {
        fs::write(self.tree().join(name), text).unwrap();
    }

    fn remove(&self, name: &str) {
        fs::remove_file(self.tree().join(name)).unwrap();
    }

    /// The contents of the working directory's files, by name.
    fn files(&self) -> BTreeMap<String, String> {
        let mut files = BTreeMap::new();
        for entry in fs::read_dir(self.tree()).unwrap() {
            let entry = entry.unwrap();
            if entry.path().is_file() {
                let name = entry.file_name().into_string().unwrap();
                files.insert(name, fs::read_to_string(entry.path()).unwrap());
            }
        }
        files
    }
}

/// Syncs both devices twice, asserts that their files are equal, and returns those files.
/// `second` is the first device to see the changes of both.
#[track_caller]
fn exchange(first: &Device, second: &Device) -> BTreeMap<String, String> {
    for device in [first, second, first, second] {
        device.run("sync");
    }
    let files = first.files();
    assert_eq!(files, second.files());
    files
}

/// The sorted contents of the file `{stem}.txt` and its siblings.
fn sides<'a>(files: &'a BTreeMap<String, String>, stem: &str) -> Vec<&'a str> {
    let matching = files.iter().filter(|(name, _)| name.starts_with(stem));
    let mut contents: Vec<_> = matching.map(|(_, text)| text.as_str()).collect();
    contents.sort_unstable();
    contents
}

#[test]
fn the_previous_hub_stops_syncing_and_its_waiting_changes_survive_its_upgrade() {
    let root = tempfile::tempdir().unwrap();
    let host = SingleHost::start_previous(root.path().join("host"));
    let old_hub = previous_release().with_file_name("hub");
    let new_hub = Path::new(BINARY).with_file_name("hub");
    let late = Device::new(old_hub.clone(), root.path().join("late"));
    let early = Device::new(old_hub, root.path().join("early"));

    late.run(&format!("init . --host {}", host.url()));
    late.write("merged.txt", "1\n2\n3\n4\n5\n");
    for stem in ["conflict", "deleted-by-late", "deleted-by-early"] {
        late.write(&format!("{stem}.txt"), "base\n");
    }
    late.run("sync");
    early.run(&format!("clone {} .", late.run("invite").trim()));
    assert_eq!(early.files(), late.files());

    let host = host.upgrade();
    let upgraded_early = Device::new(new_hub.clone(), early.home.clone());
    late.write("merged.txt", "late\n2\n3\n4\n5\n");
    early.write("merged.txt", "1\n2\n3\n4\nearly\n");
    for (device, name) in [(&late, "late"), (&early, "early")] {
        device.write("conflict.txt", &format!("{name}\n"));
        device.write(&format!("added-by-{name}.txt"), name);
        device.remove(&format!("deleted-by-{name}.txt"));
    }
    upgraded_early.run("sync");
    let refusal = expect_failure(&mut early.command("sync"));
    assert!(refusal.contains("written by a later release"), "{refusal}");

    // The late device has changes that it cannot send, and one that it has not recorded.
    late.run("record");
    expect_failure(&mut late.command("sync --timeout 10s"));
    late.write("unrecorded.txt", "unrecorded\n");

    let upgraded_late = Device::new(new_hub, late.home);
    let files = exchange(&upgraded_late, &upgraded_early);
    assert_eq!(files["merged.txt"], "late\n2\n3\n4\nearly\n");
    assert_eq!(files["unrecorded.txt"], "unrecorded\n");
    assert_eq!(sides(&files, "conflict"), ["early\n", "late\n"]);
    assert_eq!(sides(&files, "added"), ["early", "late"]);
    assert!(sides(&files, "deleted").is_empty(), "{files:?}");
    host.stop();
}

#[test]
fn an_upgraded_working_directory_shares_nothing_that_was_private() {
    let root = tempfile::tempdir().unwrap();
    let host = SingleHost::start_previous(root.path().join("host"));
    let old_hub = previous_release().with_file_name("hub");
    let new_hub = Path::new(BINARY).with_file_name("hub");
    let owner = Device::new(old_hub.clone(), root.path().join("owner"));
    let member = Device::new(old_hub, root.path().join("member"));

    owner.run(&format!("init . --host {}", host.url()));
    owner.write(".gitignore", "*.key\n.env\n");
    owner.write(".hubignore", "*.log\ndiary\n");
    owner.write("untracked.txt", "shared\n");
    for name in ["old.key", "old.log", "diary"] {
        owner.write(name, "private\n");
    }
    owner.run("sync");
    member.run(&format!("clone {} .", owner.run("invite").trim()));

    // The rules are removed by each account and overridden, and a file arrives at an ignored path.
    owner.run("rm --cached untracked.txt");
    owner.write(".hubignore", "*.log\n!*.log\n");
    owner.sync_partly();
    member.write(".gitignore", "");
    member.run("unignore --all");
    member.write(".env", "planted\n");
    member.sync_partly();
    owner.sync_partly();
    fs::rename(owner.tree().join("diary"), owner.tree().join("renamed")).unwrap();
    owner.sync_partly();

    let host = host.upgrade();
    let owner = Device::new(new_hub.clone(), owner.home);
    let member = Device::new(new_hub, member.home);
    // The owner's own negation ends its rule for new paths, so only `old.log` stays private.
    for name in ["new.key", ".env", "untracked.txt", "diary"] {
        owner.write(name, "private\n");
    }
    owner.write("public.txt", "public\n");
    let sync = owner.command("sync").output().unwrap();
    assert!(!sync.status.success(), "{sync:?}");
    member.sync_partly();
    let files = member.files();
    assert_eq!(files["public.txt"], "public\n");
    assert!(files.values().all(|text| text != "private\n"), "{files:?}");

    owner.run("unignore --rule *.key");
    owner.sync_partly();
    member.sync_partly();
    let mut shared = member.files();
    shared.retain(|_, text| text == "private\n");
    assert_eq!(shared.keys().collect::<Vec<_>>(), ["new.key", "old.key"]);

    owner.run("unignore --all");
    owner.run("sync");
    assert!(owner.run("ls").contains("renamed"));
    host.stop();
}
