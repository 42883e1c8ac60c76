//! The account's own mirror beside a folder, and a folder that moves to another host.

use std::fs;

use testkit::eventually;

use super::fixture::{Device, Host, failure};

/// Returns the file `note` of a device that has only the recovery code and the account's mirror.
fn restore_note(owner: &Device, name: &str) -> Option<String> {
    owner.shell(&format!(
        "hub member recovery-code > ../code; cp -r ../mirror ../{name}-mirror"
    ));
    let restored = Device::new(owner.home.join(name));
    restored.shell(&format!(
        "cd ..; hub member recover ../{name}-mirror --passphrase-file ../code; hub clone work work || true"
    ));
    restored.read("note")
}

#[test]
#[ignore = "slow: ./test core"]
fn sync_updates_the_accounts_mirror_and_keeps_it_private() {
    let mut host = Host::start(&[]);
    let alice = Device::new(host.path("alice"));
    alice.shell("cd ..; hub init other; hub member mirror add mirror");
    // The mirror is older than the folder.
    alice.run(&["init", "--host", &host.url()]);
    alice.write("note", "first");
    assert!(alice.shell("hub sync").starts_with("Synced"));

    alice.write("note", "text ".repeat(10_000));
    let report = alice.shell("mv ../mirror ../away; mkdir ../mirror; hub sync 2>&1");
    assert!(
        report.contains("Partly synced") && report.contains("account's mirror"),
        "{report}"
    );
    assert!(
        alice
            .shell("hub status")
            .contains("is not connected, and lacks")
    );
    let report = alice.shell("rmdir ../mirror; mv ../away ../mirror; hub sync");
    assert!(report.starts_with("Synced"), "{report}");
    assert_eq!(alice.shell("find ../mirror -perm /077"), "");

    host.kill();
    assert_eq!(restore_note(&alice, "restored"), alice.read("note"));
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn without_a_host_the_accounts_mirror_is_a_backup_and_no_way_to_share() {
    let directory = tempfile::tempdir().unwrap();
    let alice = Device::new(directory.path().join("alice"));
    alice.run(&["init"]);
    let watcher = alice.spawn_watch();
    watcher.wait_for("ready");
    alice.shell("cd ..; hub member mirror add mirror");
    alice.write("note", "text");
    eventually!(
        alice
            .shell("hub status")
            .contains("had every recorded change")
    );
    watcher.wait_for("synced");
    drop(watcher);
    alice.shell("hub sync; hub prune --yes");
    assert!(failure(&mut alice.command(&["invite"])).contains("needs a host or a mirror"));
    assert_eq!(restore_note(&alice, "restored").as_deref(), Some("text"));

    fs::rename(alice.home.join("mirror"), alice.home.join("away")).unwrap();
    assert!(alice.shell("hub sync").starts_with("Partly synced"));
}

#[test]
fn a_mirror_inside_a_folder_is_refused_and_never_synced() {
    let directory = tempfile::tempdir().unwrap();
    let alice = Device::new(directory.path().join("alice"));
    alice.run(&["init"]);
    alice.shell("cd ..; hub init other; ln -s work link");
    for path in ["work/mirror", "link/a/mirror", "other/mirror"] {
        let path = alice.home.join(path).display().to_string();
        let error = failure(&mut alice.member_command(&["mirror", "add", &path]));
        assert!(error.contains("would be synced"), "{error}");
    }
    let other = alice.home.join("other/drive").display().to_string();
    let error = failure(&mut alice.command(&["sync", "--mirror", &other]));
    assert!(error.contains("would be synced"), "{error}");

    alice.shell("cd ..; hub member mirror add mirror; mv mirror work");
    alice.run(&["record"]);
    let status = alice.run(&["status"]);
    assert_eq!(status["skipped"][0]["path"], "mirror", "{status}");
    assert!(!alice.shell("hub ls").contains(".holdfast-mirror"));
}

#[test]
fn a_data_folder_that_was_moved_into_the_folder_is_refused() {
    let directory = tempfile::tempdir().unwrap();
    let alice = Device::new(directory.path().join("alice"));
    alice.run(&["init"]);
    std::fs::rename(alice.data_folder(), alice.root.join("data")).unwrap();
    let error = failure(&mut alice.command(&["sync", "--folder", "data"]));
    assert!(error.contains("would be synced"), "{error}");
}

#[test]
#[ignore = "slow"]
fn a_guest_follows_a_folder_to_another_host() {
    let mut old = Host::start(&[]);
    let new = Host::start(&[]);
    let alice = old.init("alice");
    alice.write("before", "the move");
    let bob = old.join("bob", &alice);
    alice.sync();
    old.kill();
    bob.write("unsent", "text");
    bob.run(&["record"]);

    let old_url = old.url();
    let left = alice.shell(&format!(
        "hub member host use {} || true; hub member host leave {old_url} --force",
        new.url()
    ));
    assert!(left.contains("new invite"), "{left}");
    alice.shell("hub member invite view --json | cut -d '\"' -f 4 > ../invite; hub sync");
    let invite = alice.home.join("invite").display().to_string();
    bob.shell(&format!(
        "hub member join {invite}; ! hub member sync; hub member host leave {old_url}; hub sync"
    ));
    alice.sync();
    alice.assert_tree(&bob.tree());
    assert_eq!(alice.read("unsent").as_deref(), Some("text"));
}
