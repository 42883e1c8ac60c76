//! A prune destroys no last copy, leaves no confirmed change behind, and frees a full drive or
//! refuses.

use std::io::{BufRead, BufReader};
use std::process::Stdio;

use testkit::small_disk::SmallDisk;

use super::fixture::{Device, Host, failure, noise, output, text};

#[track_caller]
fn assert_contains(text: &str, part: &str) {
    assert!(text.contains(part), "no {part:?} in {text}");
}

/// Returns Alice and Bob, who sync through a directory.
fn pair_on_a_drive(directory: &std::path::Path) -> (Device, Device) {
    let base = directory.canonicalize().unwrap();
    let drive = base.join("drive").display().to_string();
    let alice = Device::new(base.join("alice"));
    alice.run(&["init", "--mirror", &drive]);
    alice.shell("echo kept > kept; echo notes > notes");
    let bob = Device::new(base.join("bob"));
    bob.run(&["clone", &alice.invite(), "--mirror", &drive]);
    (alice, bob)
}

#[test]
#[ignore = "slow: ./test core"]
fn a_move_lists_and_keeps_the_files_that_it_deletes_or_replaces() {
    let directory = tempfile::tempdir().unwrap();
    let (alice, bob) = pair_on_a_drive(directory.path());
    bob.shell("mkdir thesis; echo one > thesis/c1; hub sync; echo mine > unsynced");
    alice.shell("hub sync; rm -r thesis; : > notes; hub prune --yes");

    let plan = failure(&mut bob.command(&["prune"]));
    assert_contains(&plan, "deletes 1 file in this directory");
    assert_contains(&plan, "  thesis/c1\nThe move replaces 1 file");
    assert_contains(&plan, "  notes\n");
    assert!(
        !plan.contains("  unsynced") && !plan.contains("  kept"),
        "{plan}"
    );
    assert_contains(&bob.shell("hub prune --yes 2>&1"), "Kept 2 files");
    assert_eq!(bob.shell("ls"), "kept\nnotes\nunsynced\n");
    assert_eq!(
        bob.shell("cd .hub/set-aside/prune-* && grep -r . * | sort"),
        "notes:notes\nthesis/c1:one\n"
    );
    assert_contains(&bob.shell("hub status"), "set-aside");
}

#[test]
#[ignore = "slow: ./test core"]
fn the_founder_keeps_the_files_whose_deletion_arrives_with_the_prune() {
    let directory = tempfile::tempdir().unwrap();
    let (alice, bob) = pair_on_a_drive(directory.path());
    bob.shell("rm notes; hub sync");
    let report = alice.shell("hub prune --yes 2>&1");
    assert_contains(&report, "deletes 1 file in this directory");
    assert_eq!(alice.shell("cat .hub/set-aside/*/notes"), "notes\n");
}

#[test]
#[ignore = "slow: ./test core"]
fn a_move_keeps_the_members_own_files_whose_deletion_has_already_arrived() {
    let directory = tempfile::tempdir().unwrap();
    let (alice, bob) = pair_on_a_drive(directory.path());
    bob.shell("mkdir thesis; echo one > thesis/c1; echo own > scrap; hub sync; rm scrap; hub sync");
    alice.shell("hub sync; rm -r thesis notes; hub sync");
    bob.sync();
    alice.run(&["prune", "--yes"]);
    assert_contains(&bob.shell("hub prune --yes 2>&1"), "  thesis/c1");
    assert_eq!(
        bob.shell("cd .hub/set-aside/prune-* && grep -r . *"),
        "thesis/c1:one\n"
    );
}

#[test]
#[ignore = "slow: ./test core"]
fn the_founder_is_told_of_a_drive_that_is_not_connected() {
    let directory = tempfile::tempdir().unwrap();
    let (alice, _) = pair_on_a_drive(directory.path());
    alice.shell("echo edit >> notes; mv ../../drive ../../pocket");
    let plan = failure(&mut alice.command(&["prune"]));
    assert_contains(&plan, "is not connected. The changes that only it has");
}

#[test]
#[ignore = "slow: ./test core"]
fn a_repeated_prune_names_the_changes_on_a_drive_that_was_away() {
    let directory = tempfile::tempdir().unwrap();
    let (alice, bob) = pair_on_a_drive(directory.path());
    alice.sync();
    bob.shell("echo report > report; hub sync");
    alice.shell("echo edit >> notes; mv ../../drive ../../pocket");
    let error = failure(&mut alice.command(&["prune", "--yes"]));
    assert_contains(&error, "the prune is unfinished");

    let report = alice.shell("mv ../../pocket ../../drive; hub prune --yes 2>&1");
    assert_contains(&report, "when their devices move: report\n");
    bob.run(&["prune", "--yes"]);
    alice.sync();
    assert_eq!(alice.read("report").unwrap(), "report\n");
}

#[test]
#[ignore = "slow: ./test core"]
fn a_prune_names_the_directories_that_keep_old_contents() {
    let directory = tempfile::tempdir().unwrap();
    let (alice, _) = pair_on_a_drive(directory.path());
    alice.write("film", noise("film", 300_000));
    alice.sync();
    let old = alice.space();
    alice.shell(&format!(
        "rm -r .hub; hub clone {old} . --mirror ../../drive"
    ));

    let report = alice.shell("hub prune --yes 2>&1");
    assert_contains(&report, &format!("/stores/spaces/files/{old}\" still has "));
    assert_contains(&report, &format!("/drive/files/{old}\" still has "));
    for command in report.split('`').filter(|part| part.starts_with("rm -r ")) {
        alice.shell(command);
    }
    assert_eq!(
        alice.shell("hub sync > /dev/null; hub cat notes"),
        "notes\n"
    );
}

#[test]
#[ignore = "slow"]
fn a_change_that_is_synced_during_the_founders_prune_is_taken_along() {
    let host = Host::start(&[]);
    let alice = host.init("alice");
    alice.write("notes", "1\n2\n3\n");
    let bob = host.join("bob", &alice);
    alice.write("film", noise("film", 20_000_000));
    alice.sync();
    let old = alice.space();

    let mut command = alice.command(&["prune", "--yes"]);
    let mut prune = command.stderr(Stdio::piped()).spawn().unwrap();
    // The plan is printed after the first exchange, and copying the film then takes a while.
    let mut messages = BufReader::new(prune.stderr.take().unwrap()).lines();
    messages.next().unwrap().unwrap();
    alice.shell(&format!("kill -STOP {}", prune.id()));
    bob.shell("echo report > report; sed -i s/3/three/ notes");
    assert_eq!(bob.run(&["sync"])["synced"], true);
    alice.shell(&format!("kill -CONT {}", prune.id()));
    let messages: Vec<String> = messages.map(Result::unwrap).collect();
    assert!(prune.wait().unwrap().success(), "{messages:?}");

    assert_ne!(alice.space(), old);
    let carol = host.join("carol", &alice);
    for device in [&alice, &carol] {
        assert_eq!(device.shell("cat report notes"), "report\n1\n2\nthree\n");
    }
    bob.run(&["prune", "--yes"]);
    bob.assert_tree(&alice.tree());
}

#[test]
#[ignore = "needs root"]
fn a_prune_frees_a_full_drive_or_refuses_if_the_files_cannot_fit_as_root() {
    let directory = tempfile::tempdir().unwrap();
    let base = directory.path().canonicalize().unwrap();
    let disk = SmallDisk::mount(base.join("stick"), 10);
    let drive = disk.folder().display().to_string();
    let alice = Device::new(base.join("alice"));
    let bob = Device::new(base.join("bob"));
    let on = |device: &Device, arguments: &[&str]| {
        let mut command = disk.in_namespace(&device.command(arguments));
        command.current_dir(&device.root);
        command
    };
    output(&mut on(&alice, &["init", "--mirror", &drive]));
    let invite = String::from_utf8(output(&mut on(&alice, &["invite"]))).unwrap();
    output(&mut on(&bob, &["clone", invite.trim(), "--mirror", &drive]));
    for round in 0..3 {
        alice.write("slides", noise(&round.to_string(), 3_000_000));
        output(&mut on(&alice, &["sync"]));
        output(&mut on(&bob, &["sync"]));
    }
    let old = alice.space();
    alice.write("slides", noise("too large", 12_000_000));
    assert_contains(&failure(&mut on(&alice, &["sync"])), "`hub prune`");
    let error = failure(&mut on(&alice, &["prune", "--yes"]));
    assert_contains(&error, "nothing was pruned");
    assert_contains(&error, "do not fit on the mirror");
    assert_eq!(alice.space(), old);

    alice.write("slides", noise("last", 3_000_000));
    bob.write("notes", "unsynced");
    output(&mut on(&alice, &["prune", "--yes"]));
    assert_contains(&failure(&mut on(&bob, &["sync"])), "run `hub prune`");
    output(&mut on(&bob, &["prune", "--yes"]));
    alice.write("more", noise("more", 5_000_000));
    for device in [&alice, &bob] {
        output(&mut on(device, &["sync"]));
    }
    bob.assert_tree(&alice.tree());
    assert_eq!(alice.read("notes").unwrap(), "unsynced");
}

#[test]
#[ignore = "needs root"]
fn a_prune_that_does_not_fit_on_the_disk_changes_nothing_as_root() {
    let directory = tempfile::tempdir().unwrap();
    let disk = SmallDisk::mount(directory.path().join("disk"), 16);
    let inside = Device::new(disk.folder().to_owned());
    let alice = Device::new(disk.outside_path());
    let command = |arguments: &[&str]| disk.in_namespace(&inside.command(arguments));
    output(&mut command(&["init"]));
    for round in 0..2 {
        alice.write("slides", noise(&round.to_string(), 2_000_000));
        output(&mut command(&["record"]));
    }
    std::fs::write(alice.home.join("other data"), noise("other", 7_000_000)).unwrap();
    let before = output(&mut command(&["folders"]));
    let error = failure(&mut command(&["prune", "--yes"]));
    assert_contains(&error, "nothing was pruned");
    assert_contains(&error, "Delete or move");
    assert_eq!(output(&mut command(&["folders"])), before);

    std::fs::remove_file(alice.home.join("other data")).unwrap();
    output(&mut command(&["prune", "--yes"]));
}

#[test]
#[ignore = "slow"]
fn a_bucket_outage_does_not_retire_the_old_space() {
    let host = Host::start(&["--hosting-review-interval=1s"]);
    let alice = host.init("alice");
    for seed in ["first", "second"] {
        alice.write("photo", noise(seed, 600_000));
        alice.sync();
    }
    let old = alice.space();
    let admin = |arguments: &[&str]| -> serde_json::Value {
        let printed = output(
            host.command(&[&["admin"], arguments].concat())
                .arg("--json"),
        );
        serde_json::from_slice(&printed).unwrap()
    };
    let subscription = text(&admin(&["subscriptions"])["id"]);
    let old_state = || {
        let details = admin(&["subscription", &subscription]);
        let mut spaces = details["usage"]["spaces"].as_array().unwrap().iter();
        text(&spaces.find(|space| space["space"] == old).unwrap()["state"])
    };
    assert_eq!(old_state(), "hosted");
    let files = host.data().join("bucket/files").display().to_string();
    alice.shell(&format!("mv {files} ../files; touch {files}"));
    let error = failure(&mut alice.command(&["prune", "--yes"]));
    assert_contains(&error, "the prune is unfinished");
    assert_eq!(old_state(), "hosted", "{error}");

    alice.shell(&format!("rm {files}; mv ../files {files}"));
    alice.run(&["prune", "--yes"]);
    host.recover("laptop", &alice).assert_tree(&alice.tree());
}
