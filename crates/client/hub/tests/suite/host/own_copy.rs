//! The account's own mirror beside a folder, and a folder that moves to another host.

use super::fixture::{Device, Host, failure};

const NOTE: &str = "does not cover the account's mirror";

#[test]
#[ignore = "slow: ./test core"]
fn hub_names_the_accounts_mirror_that_it_does_not_update() {
    let mut host = Host::start(&[]);
    let alice = host.init("alice");
    assert!(!alice.shell("hub sync 2>&1").contains(NOTE));
    alice.shell("cd ..; hub member mirror add mirror");
    alice.write("note", "text");
    for command in [
        "sync",
        "status",
        "member verify --all",
        "member mirror list",
    ] {
        let output = alice.shell(&format!("hub {command} 2>&1"));
        let has_remedy = output.contains("run: hub member sync");
        assert!(output.contains(NOTE) && has_remedy, "{command}: {output}");
    }

    alice.shell("hub member sync; hub member recovery-code > ../code");
    host.kill();
    let restored = Device::new(alice.home.join("restored"));
    restored.shell(
        "cd ..; hub member recover ../mirror --passphrase-file ../code; hub clone work work || true",
    );
    assert_eq!(restored.read("note").as_deref(), Some("text"));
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
