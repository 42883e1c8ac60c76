//! Joining with existing files, finding folders by name, and the limits of a guest's account.

use super::fixture::{Device, Host, failure, noise, packs, text};

#[test]
#[ignore = "slow"]
fn clone_adopts_equal_files_adds_new_ones_and_keeps_both_of_different_ones() {
    let host = Host::start(&[]);
    let alice = host.init("alice");
    let bob = Device::new(host.path("bob"));
    for (device, name) in [(&alice, "alice"), (&bob, "bob")] {
        device.write("d/equal", noise("equal", 2_000_000));
        device.write("d/different.txt", name);
        device.write(&format!("d/{name}"), name);
        device.write(".hubignore", format!("{name}.key"));
    }
    bob.shell("touch alice.key bob.key");
    let invite = alice.invite();
    assert!(failure(&mut bob.command(&["clone", &invite])).contains("is not empty"));
    let cloned = bob.run(&["clone", &invite, "--merge"]);
    assert_eq!(cloned["conflicts"].as_array().unwrap().len(), 1);
    assert!(
        packs(&bob.home)
            .iter()
            .all(|file| file.metadata().unwrap().len() < 1_000_000)
    );
    alice.sync();
    assert_eq!(
        alice.shell("ls; cat d/different*.txt | wc -c; ls d | wc -l"),
        "d\n8\n5\n"
    );
    bob.shell("rm *.key");
    bob.assert_tree(&alice.tree());
}

#[test]
#[ignore = "slow"]
fn an_adoption_downloads_the_ignore_rules_before_it_records() {
    let host = Host::start(&[]);
    let alice = host.init("alice");
    let early = host.join("early", &alice);
    alice.write(".hubignore", "*.key");
    // A larger batch stores its contents in a pack, which does not arrive with the records.
    alice.write("large", noise("large", 100_000));
    alice.sync();
    let late = Device::new(host.path("late"));
    for (device, name) in [(&early, "early"), (&late, "late")] {
        device.write(name, name);
        device.write(&format!("{name}.key"), "secret");
    }
    late.run(&["clone", &alice.invite(), ".", "--merge"]);
    early.sync();
    alice.sync();
    assert_eq!(alice.shell("ls"), "early\nlarge\nlate\n");
}

#[test]
#[ignore = "slow"]
fn a_new_device_recovers_with_the_saved_code_and_clones_by_name() {
    let host = Host::start(&[]);
    let alice = host.init("alice");
    alice.shell("mkdir ../Photos && cd ../Photos && hub init && echo 1 > f && hub sync");
    let code = host.path("code").display().to_string();
    alice.shell(&format!("hub member recovery-code > {code}"));
    let new = Device::new(host.path("new"));
    new.shell(&format!(
        "hub member recover {} --passphrase-file {code}",
        host.url()
    ));
    let listed = new.shell("hub folders | cut -d ' ' -f 3");
    assert_eq!(listed, "Photos\nwork\n");
    assert_eq!(new.shell("hub clone Photos > /dev/null && cat f"), "1\n");
    assert!(failure(&mut new.command(&["clone", "Films", "../films"])).contains("No folder"));
}

#[test]
#[ignore = "slow"]
fn a_guest_is_told_what_needs_a_subscription_and_is_removed_without_naming_the_space() {
    let host = Host::start(&[]);
    let alice = host.init("alice");
    let bob = Device::new(host.path("bob"));
    let cloned = bob.shell(&format!("hub clone '{}' 2>&1", alice.invite()));
    assert!(
        cloned.contains("its recovery code cannot") && !cloned.contains("restoring"),
        "{cloned}"
    );
    assert!(failure(&mut bob.command(&["invite", "--view"])).contains("hub sync --host"));
    bob.run(&["sync", "--host", &host.url()]);
    bob.run(&["invite", "--view"]);

    alice.shell("mkdir ../other && hub init ../other && hub sync");
    assert!(alice.shell("hub member access").contains(&bob.account()));
    alice.shell(&format!("hub member remove {} && hub sync", bob.account()));
    bob.write("late", "late");
    failure(&mut bob.command(&["sync"]));
    assert!(!bob.shell("hub status").contains("run `hub sync`"));
}

#[test]
fn access_marks_the_key_that_signs_the_working_directorys_changes() {
    let home = tempfile::tempdir().unwrap();
    let alice = Device::new(home.path().canonicalize().unwrap());
    alice.run(&["init"]);
    let key = text(&alice.run(&["reid", "--dry-run"])["device"]);
    let access = alice.shell("hub member access");
    let line = format!("{key}  (this working directory)");
    assert!(access.contains(&line), "{access}");
    assert!(!access.contains("(this device)"), "{access}");
}

#[test]
fn listings_and_access_changes_do_not_copy_the_history_to_the_accounts_device() {
    let home = tempfile::tempdir().unwrap();
    let alice = Device::new(home.path().canonicalize().unwrap());
    alice.run(&["init"]);
    let space = alice.space();

    alice.shell("hub member profile Alice && hub member role define guest");
    assert!(alice.shell("hub member access").contains("\"Alice\""));
    let folders = alice.run(&["folders"]);
    assert_eq!(text(&folders["folders"][0]["space"]), space);
    assert!(folders["folders"][0]["name"].is_string());

    let holders = alice.shell(&format!("find ~ -path '*/writers/{space}'"));
    assert_eq!(holders.lines().count(), 1, "{holders}");
    assert!(holders.contains("/.hub/"), "{holders}");
}

#[test]
#[ignore = "slow"]
fn a_clone_records_nothing_before_the_history_arrives() {
    let mut host = Host::start(&[]);
    let alice = host.init("alice");
    alice.shell("echo kept > kept; echo gone > gone; hub sync");
    let copy = Device {
        home: alice.home.clone(),
        root: alice.home.join("copy"),
    };
    // The data folder has only the part of the history that precedes these changes.
    let bob = host.join("bob", &alice);
    bob.shell("echo late > late; hub record; rm gone late; hub sync");
    alice.shell("mkdir ../copy; cp * ../copy; echo late > ../copy/late");
    host.stop();
    failure(&mut copy.command(&["clone", &alice.space(), ".", "--merge"]));
    for command in ["record", "checkout", "sync"] {
        let error = failure(&mut copy.command(&[command]));
        assert!(error.contains("has not received"), "{error}");
    }
    let watcher = copy.spawn_watch();
    host.start_again();
    watcher.wait_for("synced");
    bob.sync();
    assert_eq!(bob.shell("ls"), "kept\n");
    assert_eq!(copy.shell("cat .hub/set-aside/*/*"), "gone\nlate\n");
}

#[test]
#[ignore = "slow"]
fn a_clone_by_name_or_id_adds_files_only_with_merge() {
    let mut host = Host::start(&[]);
    let alice = host.init("alice");
    // This invite leaves no trace in the folder or the account.
    alice.shell("hub invite --view --long");
    let laptop = host.recover("laptop", &alice);
    alice.shell("echo 1 > f; touch gone; echo 2 > gone; ln -s f link; hub sync");
    laptop.shell(&format!(
        "mkdir ../old ../docs; cp -P '{}'/* ../old",
        alice.root.display()
    ));
    alice.shell("rm gone; echo 3 > f; hub sync");

    // An old copy adds nothing, which this device learns only from the host.
    laptop.shell("hub clone work ../old");
    // A working directory is shared already.
    laptop.shell("echo later > ../old/later; hub clone work ../old");

    let assert_refused = |source: &str, file: &str| {
        laptop.shell(&format!("rm -f ../docs/*; echo private > ../docs/{file}"));
        let error = failure(&mut laptop.command(&["clone", source, "../docs"]));
        assert!(error.contains("add `--merge`"), "{error}");
        assert_eq!(laptop.shell("ls -A ../docs"), format!("{file}\n"));
    };
    assert_refused("work", "f");
    assert_refused(&alice.space(), "tax");
    host.stop();
    assert_refused("work", "tax");
    host.start_again();

    laptop.shell("hub clone work ../docs --merge");
    alice.sync();
    assert_eq!(alice.shell("echo *"), "f later link tax\n");
}
