//! `hub prune`: the founder continues a folder in a new space, and the other devices follow.

use std::fs;
use std::path::Path;

use clock::UnixTime;
use minca_client::access;
use minca_record::content_id::ContentId;
use testkit::eventually;

use super::contents::set_quota;
use super::fixture::{Device, Host, failure, noise, output, text};

fn prune(device: &Device) {
    assert_eq!(device.run(&["prune", "--yes"])["pruned"], true);
}

#[track_caller]
fn assert_told_to_move(device: &Device) {
    let error = failure(&mut device.command(&["sync"]));
    assert!(error.contains("run `hub prune`"), "{error}");
}

fn bytes_below(directory: &Path) -> u64 {
    let files = testkit::files_below(directory);
    files
        .iter()
        .map(|file| file.metadata().unwrap().len())
        .sum()
}

fn history_size(device: &Device) -> u64 {
    device.run(&["status"])["sizes"]["history"]
        .as_u64()
        .unwrap()
}

#[test]
#[ignore = "slow: ./test core"]
fn a_folder_of_incompressible_files_takes_twice_its_size() {
    const SIZE: u64 = 4_000_000;
    let host = Host::start(&[]);
    let alice = host.init("alice");
    alice.write("film", noise("film", SIZE as usize));
    alice.sync();
    let bob = host.join("bob", &alice);
    for device in [&alice, &bob] {
        device.shell("hub cat film | cmp - film");
        let used = bytes_below(&device.home);
        assert!((2 * SIZE..2 * SIZE + SIZE / 2).contains(&used), "{used}");
    }
}

#[test]
#[ignore = "slow"]
fn a_prune_frees_a_full_quota_and_the_devices() {
    let host = Host::start(&["--hosting-review-interval=1s"]);
    let alice = host.init("alice");
    let bob = host.join("bob", &alice);
    for round in 0..4 {
        alice.write("slides", noise(&round.to_string(), 1_000_000));
        alice.sync();
        bob.sync();
    }
    set_quota(&host, "4MB");
    alice.shell("rm slides");
    alice.write("photo", noise("photo", 1_000_000));
    alice.shell("touch -d 2015-06-01 photo");
    let error = failure(&mut alice.command(&["sync"]));
    assert!(error.contains("`hub prune`"), "{error}");
    assert_eq!(alice.run(&["status"])["sizes"]["files"], 1_000_000);
    assert!(history_size(&alice) > 4_000_000);

    let old = alice.space();
    let error = failure(&mut alice.command(&["prune"]));
    assert!(error.contains("the history of 5 versions (4"), "{error}");
    assert_eq!(alice.space(), old);

    prune(&alice);
    assert_told_to_move(&bob);
    assert!(bytes_below(&bob.home) > 5_000_000);
    prune(&bob);
    bob.assert_tree(&alice.tree());
    bob.shell("rm .hub/set-aside/*/slides");
    for device in [&alice, &bob] {
        assert_ne!(device.space(), old);
        assert_eq!(device.run(&["sync"])["synced"], true);
        assert!(history_size(device) < 100_000);
        // The photo is in the working directory and in the data folder.
        assert!(bytes_below(&device.home) < 2_900_000);
    }
    assert_eq!(alice.run(&["prune", "--yes"])["pruned"], false);
    let laptop = host.recover("laptop", &alice);
    laptop.assert_tree(&alice.tree());
    assert_eq!(laptop.shell("date -r photo +%F"), "2015-06-01\n");
    assert_eq!(laptop.shell("hub folders | wc -l").trim(), "1");
}

#[test]
#[ignore = "slow"]
fn unsynced_changes_merge_after_two_missed_prunes() {
    let host = Host::start(&[]);
    let alice = host.init("alice");
    alice.shell(
        "mkdir d gone; printf '1\\n2\\n3\\n4\\n5\\n' > d/merged
         for f in moved deleted revived kept private contested gone/old; do echo $f > $f; done",
    );
    let bob = host.join("bob", &alice);
    bob.shell(
        "sed -i s/5/five/ d/merged; mv moved d/; rm kept; hub record
         echo edited >> revived; echo new > gone/new; echo bob > contested",
    );
    alice.shell(
        "sed -i s/1/one/ d/merged; echo more >> kept; echo more >> moved; echo alice > contested
         rm -r deleted revived gone; hub rm --cached private; hub prune --yes
         mv d e; hub sync; sed -i s/3/three/ e/merged; hub prune --yes",
    );

    assert_told_to_move(&bob);
    prune(&bob);
    alice.sync();
    bob.sync();
    bob.assert_tree(&alice.tree());
    for (path, content) in [
        ("e/merged", Some("one\n2\nthree\n4\nfive\n")),
        ("e/moved", Some("moved\nmore\n")),
        ("kept", Some("kept\nmore\n")),
        ("revived", Some("revived\nedited\n")),
        ("gone/new", Some("new\n")),
        ("private", Some("private\n")),
        ("gone/old", None),
        ("deleted", None),
    ] {
        assert_eq!(bob.read(path).as_deref(), content, "{path}");
    }
    assert_eq!(bob.shell("cat contested* | sort"), "alice\nbob\n");
}

#[test]
#[ignore = "slow"]
fn a_move_never_records_a_path_that_was_untracked() {
    for (script, kept, has_rule) in [
        ("hub rm --cached notes", "notes", true),
        ("hub mv d e; hub rm --cached e/f", "e/f", true),
        ("hub mv notes mine; hub rm --cached mine", "notes", false),
        ("hub mv d mine; hub rm --cached mine", "d/f", false),
        ("hub rm --cached notes; rm .hubignore notes", "notes", false),
    ] {
        let host = Host::start(&[]);
        let alice = host.init("alice");
        alice.shell("mkdir d; echo f > d/f; echo notes > notes");
        let bob = host.join("bob", &alice);
        alice.shell(script);
        prune(&alice);
        let version = alice.sync();

        // Without a rule, each command names the held-back path and fails.
        bob.shell("hub prune --yes || true");
        let sync = bob.command(&["sync"]).output().unwrap();
        assert_eq!(sync.status.success(), has_rule, "{script}: {sync:?}");
        let status = bob.shell("hub status 2>&1");
        let status = status.replace("`hub unignore PATH` includes one", "");
        assert_eq!(status.contains("hub unignore"), !has_rule, "{status}");
        assert_eq!(alice.sync(), version, "{script}");
        assert!(bob.read(kept).is_some(), "{script}");
        assert_eq!(bob.space(), alice.space());
    }
}

#[test]
#[ignore = "slow"]
fn a_move_with_changes_of_untracked_paths_tracks_none_of_them_again() {
    // The untracking is in the old space, in the new one, or in a space that Bob has missed.
    for script in [
        "hub rm --cached env keys; hub prune --yes",
        "hub prune --yes; hub rm --cached env keys",
        "hub prune --yes; hub rm --cached env keys; hub prune --yes",
    ] {
        let host = Host::start(&[]);
        let alice = host.init("alice");
        alice.shell("mkdir keys; for path in env keys/old gone notes; do echo $path > $path; done");
        let bob = host.join("bob", &alice);
        bob.shell(
            "mkdir keys/more; echo bob | tee -a env keys/old keys/more/new gone; mv notes keys
            hub record",
        );
        alice.shell(&format!("hub rm gone; {script}; hub sync"));

        prune(&bob);
        let kept = bob.shell("cat env keys/old keys/more/new");
        assert_eq!(kept, "env\nbob\nkeys/old\nbob\nbob\n", "{script}");
        bob.shell("echo secret | tee env keys/old keys/more/new keys/later; hub sync");
        let carol = host.join("carol", &alice);
        assert_eq!(
            carol.shell("ls; cat gone"),
            "gone\nnotes\ngone\nbob\n",
            "{script}"
        );
    }
}

/// Bob moves with an edit of a file that Carol has deleted in the new space. Alice has not seen
/// that delete when she changes the file. Returns Alice's device after all have synced.
fn move_with_an_edit_of_a_deleted_file(host: &Host, by_carol: &str, by_alice: &str) -> Device {
    let alice = host.init("alice");
    alice.shell("mkdir d; seq 5 > d/note");
    let [bob, carol] = ["bob", "carol"].map(|name| host.join(name, &alice));
    alice.write("other", "text");
    prune(&alice);
    prune(&carol);
    carol.shell(&format!("{by_carol}; hub sync --confirm-deletions"));
    bob.shell("sed -i s/5/five/ d/note");
    prune(&bob);
    alice.shell(&format!("{by_alice}; hub record"));
    alice.sync();
    bob.sync();
    bob.assert_tree(&alice.tree());
    alice
}

#[test]
#[ignore = "slow"]
fn a_moved_edit_of_a_deleted_file_merges_with_a_concurrent_edit() {
    let host = Host::start(&[]);
    let alice = move_with_an_edit_of_a_deleted_file(&host, "rm d/note", "sed -i s/1/one/ d/note");
    assert_eq!(alice.shell("cat d/*"), "one\n2\n3\n4\nfive\n");
}

#[test]
#[ignore = "slow"]
fn a_moved_edit_of_a_deleted_file_merges_across_renames() {
    let host = Host::start(&[]);
    let alice = move_with_an_edit_of_a_deleted_file(
        &host,
        "sed -i s/3/three/ d/note; hub record; mv d/note d/carols; hub record; rm d/carols",
        "mv d/note d/alices; hub record; sed -i s/1/one/ d/alices",
    );
    assert_eq!(alice.shell("cat d/*"), "one\n2\nthree\n4\nfive\n");
}

#[test]
#[ignore = "slow"]
fn a_file_that_an_edit_revives_in_the_old_space_returns_without_a_sibling() {
    let host = Host::start(&[]);
    let alice = host.init("alice");
    alice.write("note", "one\n");
    let [bob, carol] = ["bob", "carol"].map(|name| host.join(name, &alice));
    // Bob's subscription keeps the old space hosted, so he receives Carol's delete there.
    bob.run(&["sync", "--host", &host.url()]);
    alice.write("other", "text");
    prune(&alice);
    carol.shell("rm note; hub record --confirm-deletions");
    assert_told_to_move(&carol);
    prune(&carol);
    bob.write("note", "two\n");
    prune(&bob);
    assert_eq!(bob.shell("cat note*"), "two\n");
}

#[test]
#[ignore = "slow"]
fn members_keep_their_roles_and_a_removed_member_cannot_follow() {
    let host = Host::start(&[]);
    let alice = host.init("alice");
    alice.write("note", "one");
    let [bob, carol] = ["bob", "carol"].map(|name| host.join(name, &alice));
    // Bob misses the removal and its key change.
    alice.sync();
    alice.remove(&carol);
    let viewer = Device::new(host.path("viewer"));
    viewer.run(&["clone", &text(&alice.run(&["invite", "--view"])["invite"])]);
    let error = failure(&mut viewer.command(&["prune", "--yes"]));
    assert!(error.contains("only the folder's founder"), "{error}");
    alice.shell("echo secret > note; hub prune --yes; echo more >> note; hub prune --yes");

    failure(&mut carol.command(&["prune", "--yes"]));
    assert_eq!(carol.read("note").unwrap(), "one");
    bob.write("from-bob", "text");
    prune(&bob);
    prune(&viewer);
    alice.sync();
    assert_eq!(alice.read("from-bob").unwrap(), "text");
    viewer.assert_tree(&alice.tree());
    viewer.write("note", "edited");
    let error = failure(&mut viewer.command(&["sync"]));
    assert!(error.contains("read-only"), "{error}");
}

#[test]
#[ignore = "slow"]
fn changes_that_reach_an_old_space_that_is_still_served_arrive_once() {
    let host = Host::start(&[]);
    let alice = host.init("alice");
    alice.write("note", "one\n");
    let [bob, carol] = ["bob", "carol"].map(|name| host.join(name, &alice));
    bob.run(&["sync", "--host", &host.url()]);
    alice.shell("mkdir d; hub sync");
    bob.sync();
    alice.shell("rmdir d; hub prune --yes");
    bob.shell("echo two >> note; echo late > late; echo unseen > d/unseen; hub record");
    assert_told_to_move(&bob);
    assert_told_to_move(&carol);

    prune(&carol);
    alice.shell("hub sync; rm late; echo three >> note; hub sync");
    prune(&bob);
    assert_eq!(bob.read("note").unwrap(), "one\ntwo\nthree\n");
    assert_eq!(bob.read("late"), None);
    assert_eq!(bob.read("d/unseen").unwrap(), "unseen\n");
    bob.assert_settled();
}

#[test]
#[ignore = "slow"]
fn a_content_that_no_host_has_arrives_with_its_author() {
    let host = Host::start(&["--hosting-review-interval=1s"]);
    let alice = host.init("alice");
    alice.write("edited", "old");
    let bob = host.join("bob", &alice);
    set_quota(&host, "100KB");
    bob.write("edited", noise("edited", 300_000));
    bob.write("added", noise("added", 300_000));
    let expected = bob.tree();
    failure(&mut bob.command(&["sync", "--timeout=5s"]));

    let plan = failure(&mut alice.command(&["prune"]));
    assert!(plan.contains("added (300 kB), edited (300 kB)"), "{plan}");
    prune(&alice);
    assert_eq!(alice.read("edited").unwrap(), "old");
    set_quota(&host, "10MB");
    prune(&bob);
    alice.sync();
    alice.assert_tree(&expected);
    alice.assert_settled();
}

#[test]
#[ignore = "slow"]
fn the_founders_other_devices_keep_their_history_until_they_move() {
    let host = Host::start(&[]);
    let alice = host.init("alice");
    alice.shell("echo one > note; hub commit -m first; echo two > note; hub sync");
    let laptop = host.recover("laptop", &alice);
    // This working directory shares Alice's data folder.
    alice.shell(&format!("hub clone {} ../second", alice.space()));
    let second = Device {
        home: alice.home.clone(),
        root: alice.home.join("second"),
    };
    prune(&alice);
    for (device, name) in [(&laptop, "laptop"), (&second, "second")] {
        device.write(name, name);
        assert_told_to_move(device);
        assert_eq!(device.log_length(), 3);
        let plan = failure(&mut device.command(&["prune"]));
        assert!(plan.contains("only the old space's key"), "{plan}");
        prune(device);
        assert_eq!(device.space(), alice.space());
    }
    alice.sync();
    assert_eq!(alice.shell("ls"), "laptop\nnote\nsecond\n");
}

#[test]
#[ignore = "slow"]
fn two_prunes_at_once_reach_the_same_space() {
    let host = Host::start(&[]);
    let alice = host.init("alice");
    alice.shell("mkdir d; echo one > d/note; hub record; echo two > d/note; hub sync");
    let laptop = host.recover("laptop", &alice);
    let expected = alice.tree();
    let running = [&alice, &laptop].map(|device| device.command(&["prune", "-y"]).spawn().unwrap());
    for mut process in running {
        // One of them can find the other's upload incomplete, and is then repeated.
        process.wait().unwrap();
    }
    for device in [&alice, &laptop] {
        if !device.command(&["sync"]).output().unwrap().status.success() {
            prune(device);
        }
    }
    alice.sync();
    assert_eq!(alice.space(), laptop.space());
    alice.assert_tree(&expected);
    laptop.assert_tree(&expected);
}

#[test]
#[ignore = "slow"]
fn a_revoked_key_stays_revoked_and_its_withdrawn_changes_are_not_lost() {
    let host = Host::start(&[]);
    let alice = host.init("alice");
    alice.write("note", "one");
    alice.sync();
    let [informed, absent] = ["informed", "absent"].map(|name| host.recover(name, &alice));
    informed.shell("echo text > work; hub record");
    for device in [&informed, &absent] {
        let key = text(&device.run(&["reid", "--dry-run"])["device"]);
        alice.member(&["key", "revoke", &key, "--space", &alice.space()]);
    }
    alice.sync();
    informed.sync();
    assert_eq!(informed.read("work"), None);
    prune(&alice);

    // Only the new space can tell the absent device of its revocation.
    for device in [&informed, &absent] {
        let error = failure(&mut device.command(&["prune", "--yes"]));
        assert!(error.contains("key was revoked"), "{error}");
    }
    informed.run(&["reid"]);
    let plan = failure(&mut informed.command(&["prune"]));
    assert!(plan.contains("1 withdrawn change of this device"), "{plan}");
    informed.run(&["reid", "--rescue"]);
    prune(&informed);
    alice.sync();
    assert_eq!(alice.read("work").unwrap(), "text\n");
}

#[test]
#[ignore = "slow"]
fn a_member_who_is_removed_after_a_prune_cannot_write_through_another() {
    let host = Host::start(&[]);
    let alice = host.init("alice");
    alice.write("note", "one");
    let [bob, carol] = ["bob", "carol"].map(|name| host.join(name, &alice));
    // Carol's subscription keeps the old space hosted.
    carol.run(&["sync", "--host", &host.url()]);
    alice.write("other", "text");
    prune(&alice);
    alice.remove(&carol);
    alice.sync();
    carol.shell("rm note; echo text > from-carol");
    assert_told_to_move(&carol);
    assert_told_to_move(&bob);
    bob.write("from-bob", "text");

    // The first attempt publishes the member key to which Alice's sync seals the new space key.
    failure(&mut bob.command(&["prune", "--yes"]));
    alice.sync();
    prune(&bob);
    alice.sync();
    assert_eq!(alice.shell("ls"), "from-bob\nnote\nother\n");
    bob.assert_tree(&alice.tree());
}

#[test]
#[ignore = "slow"]
fn a_link_ends_with_a_prune_although_the_old_space_is_served() {
    let host = Host::start(&[]);
    let alice = host.init("alice");
    alice.write("note", "one");
    let bob = host.join("bob", &alice);
    bob.run(&["sync", "--host", &host.url()]);
    let link = alice.invite();
    prune(&alice);
    let late = Device::new(host.path("late"));
    let error = failure(&mut late.command(&["clone", &link]));
    assert!(error.contains("ask for a new one"), "{error}");
}

#[test]
#[ignore = "slow"]
fn an_editor_cannot_name_a_successor() {
    let host = Host::start(&[]);
    let alice = host.init("alice");
    let bob = host.join("bob", &alice);
    let (folder, mut replica) = bob.open_replica();
    let now = UnixTime::now();
    assert!(replica.inheritance().name_successor(now).is_err());
    let draft = replica
        .drafter()
        .draft(access::succeed(ContentId::of(b"forged")), now);
    let signed = draft.unwrap().sign(replica.device().key());
    let forged = minca_record::version::Version::from_json(signed.into()).unwrap();
    replica.insert_own(forged).unwrap();
    drop((replica, folder));
    bob.command(&["sync", "--timeout=5s"]).output().unwrap();
    assert_eq!(alice.run(&["sync"])["synced"], true);
}

#[tokio::test]
#[ignore = "slow"]
async fn watch_reports_a_prune_and_continues_in_the_new_space() {
    let host = Host::start(&[]);
    let alice = host.init("alice");
    alice.write("note", "one");
    let bob = host.join("bob", &alice);
    let _watchers = [alice.watch(), bob.watch()];
    prune(&alice);
    eventually!(bob.shell("hub status").contains("run `hub prune`"));
    prune(&bob);
    bob.write("from-bob", "text");
    eventually!(alice.read("from-bob").is_some());
    assert_eq!(alice.space(), bob.space());
}

#[test]
#[ignore = "slow"]
fn watch_reports_a_prune_while_the_old_space_is_served() {
    let host = Host::start(&[]);
    let alice = host.init("alice");
    alice.write("note", "one");
    let bob = host.join("bob", &alice);
    bob.run(&["sync", "--host", &host.url()]);
    let watcher = bob.watch();
    alice.write("note", "two");
    prune(&alice);
    assert!(watcher.wait_for("error").contains("run `hub prune`"));
}

#[test]
#[ignore = "slow"]
fn a_folder_without_a_host_is_pruned() {
    let home = tempfile::tempdir().unwrap();
    let alice = Device::new(home.path().canonicalize().unwrap());
    alice.run(&["init"]);
    alice.write("video", noise("video", 2_000_000));
    alice.shell("hub record; rm video; echo text > note; hub prune --yes");
    assert!(bytes_below(&alice.home) < 500_000);
    fs::remove_file(alice.root.join("note")).unwrap();
    alice.run(&["checkout", "--force"]);
    assert_eq!(alice.read("note").unwrap(), "text\n");
}

#[test]
#[ignore = "slow"]
fn a_prune_travels_on_a_mirror() {
    let directory = tempfile::tempdir().unwrap();
    let base = directory.path().canonicalize().unwrap();
    let drive = base.join("drive").display().to_string();
    let alice = Device::new(base.join("alice"));
    alice.run(&["init", "--mirror", &drive]);
    alice.write("note", "one\ntwo\nthree\n");
    let bob = Device::new(base.join("bob"));
    bob.run(&["clone", &alice.invite(), "--mirror", &drive]);
    let plan = alice.shell("sed -i s/one/1/ note; hub prune --yes 2>&1");
    assert!(plan.contains("A mirror keeps the old space"), "{plan}");
    assert!(!plan.contains("The host"), "{plan}");
    bob.shell("sed -i s/three/3/ note");
    assert_told_to_move(&bob);
    prune(&bob);
    alice.sync();
    assert_eq!(alice.read("note").unwrap(), "1\ntwo\n3\n");
    bob.assert_tree(&alice.tree());
}

#[test]
#[ignore = "slow: ./test core"]
fn only_a_version_that_the_founder_has_signed_shows_a_prune_on_a_mirror() {
    let directory = tempfile::tempdir().unwrap();
    let base = directory.path().canonicalize().unwrap();
    let drive = base.join("drive");
    let alice = Device::new(base.join("alice"));
    alice.run(&["init", "--mirror", drive.to_str().unwrap()]);
    alice.shell("echo 1 > note; hub sync; echo 2 > note; hub sync");
    let bob = Device::new(base.join("bob"));
    bob.run(&[
        "clone",
        &alice.invite(),
        "--mirror",
        drive.to_str().unwrap(),
    ]);
    let old = alice.space();

    // Alice prunes on a copy of the drive, which gives the successor's id and its versions.
    alice.shell("cp -a ../../drive ../../before; hub prune --yes");
    let new = alice.space();
    alice.shell("cd ../.. && mv drive after && mv before drive");

    std::fs::create_dir(drive.join(&new)).unwrap();
    bob.sync();
    // The founder's versions of another space prove nothing.
    bob.shell(&format!("cp -a ../../drive/{old}/. ../../drive/{new}"));
    bob.sync();
    bob.shell(&format!("cp -a ../../after/{new}/. ../../drive/{new}"));
    assert_told_to_move(&bob);
}

/// Prints the bytes that the subscription uses and the bytes on the device. The folder has 100 MB
/// of current files and 1 GB of deleted ones with `HOLDFAST_EXHAUSTIVE_TESTS`, and otherwise a
/// hundredth of that.
#[tokio::test]
#[ignore = "slow"]
async fn bytes_before_and_after_a_prune() {
    let size: u64 = testkit::sample_or_all(1_000_000, 100_000_000);
    let host = Host::start(&["--hosting-review-interval=1s"]);
    let alice = host.init("alice");
    set_quota(&host, "10GB");
    for _ in 0..11 {
        alice.shell(&format!("head -c {size} /dev/urandom > video; hub sync"));
    }
    let on_host = || {
        let listed = output(&mut host.command(&["admin", "subscriptions", "--json"]));
        let listed: serde_json::Value = serde_json::from_slice(&listed).unwrap();
        listed["bytes"].as_u64().unwrap()
    };
    let on_device = || bytes_below(&alice.root.join(".hub")) + bytes_below(&alice.data_folder());
    eventually!(on_host() > 11 * size);
    println!("before: host {}, device {}", on_host(), on_device());
    prune(&alice);
    eventually!((size..2 * size).contains(&on_host()));
    println!("after: host {}, device {}", on_host(), on_device());
    assert!(on_device() < 3 * size);
}

#[test]
#[ignore = "slow"]
fn a_move_keeps_links_and_removes_a_written_one_that_was_untracked() {
    let host = Host::start(&[]);
    let alice = host.init("alice");
    alice.shell("mkdir d; echo f > f; ln -s ../f d/untracked; ln -s f kept");
    let bob = host.join("bob", &alice);
    bob.shell("ln -s kept late; hub record");
    alice.shell("hub rm --cached d/untracked");
    prune(&alice);
    bob.shell("hub prune --yes; hub sync; test ! -L d/untracked");
    alice.shell("hub sync; test -L d/untracked; test -L late");
    assert_eq!(alice.read("late").as_deref(), Some("f\n"));
}

#[test]
#[ignore = "slow"]
fn a_move_checks_the_written_links_of_an_untracked_directory_and_holds_new_ignored_files() {
    let host = Host::start(&[]);
    let alice = host.init("alice");
    alice.shell("mkdir -p d/sub; touch f d/g; ln -s ../f d/out; ln -s ../g d/sub/in; echo .env > .gitignore");
    let bob = host.join("bob", &alice);
    alice.shell("hub rm --cached d; hub touch .env");
    prune(&alice);
    bob.shell("hub prune --yes; hub sync; test ! -L d/out; test -L d/sub/in");
    assert_eq!(bob.run(&["status"])["heldFiles"][0], ".env");
}
