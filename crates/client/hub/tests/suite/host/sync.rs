//! The cost of many small files, `watch`, damaged packs, and copied or restored devices.

use std::fs;
use std::path::Path;

use testkit::{eventually, eventually_eq};

use super::fixture::{
    Device, Host, conceal_copy, copy_directory, failure, noise, numbered_path, output, packs,
};

#[tokio::test]
#[ignore = "slow"]
async fn ten_thousand_small_files_take_at_most_fifty_bucket_writes() {
    let host = Host::start(&[]);
    let before = host.bucket_writes().await;
    let alice = host.init("alice");
    for number in 0..10_000 {
        alice.write(&numbered_path(number), format!("file {number}\n"));
    }
    alice.sync();
    let writes = host.bucket_writes().await - before;
    println!("{writes} bucket writes");
    assert!((1..=50).contains(&writes));
    host.join("bob", &alice).assert_tree(&alice.tree());
}

#[tokio::test]
#[ignore = "slow"]
async fn watch_carries_edits_both_ways_and_across_a_host_restart() {
    let mut host = Host::start(&[]);
    let alice = host.init("alice");
    let bob = host.join("bob", &alice);
    let watchers = [alice.watch(), bob.watch()];

    alice.write("notes/plan", "first");
    eventually_eq!(bob.read("notes/plan").as_deref(), Some("first"));
    // Large enough to need a pack.
    let long = minca_record::hex::encode(&noise("long", 100_000));
    bob.write("notes/plan", &long);
    eventually_eq!(alice.read("notes/plan").as_ref() == Some(&long), true);
    // Other commands work beside a watcher.
    alice.run(&["mv", "notes/plan", "plan"]);
    eventually_eq!(bob.read("plan").as_ref() == Some(&long), true);

    host.kill();
    for watcher in &watchers {
        watcher.wait_for("disconnected");
    }
    alice.write("from-alice", "offline");
    bob.write("from-bob", "offline");
    for watcher in &watchers {
        watcher.wait_for("recorded");
    }
    host.start_again();
    eventually_eq!(bob.read("from-alice").as_deref(), Some("offline"));
    eventually_eq!(alice.read("from-bob").as_deref(), Some("offline"));
    fs::remove_file(bob.root.join("plan")).unwrap();
    eventually_eq!(alice.read("plan").is_some(), false);

    drop(watchers);
    assert_eq!(alice.sync(), bob.sync());
    bob.assert_tree(&alice.tree());
    bob.assert_settled();
}

fn zero(file: impl AsRef<Path>) {
    fs::write(&file, vec![0; fs::read(&file).unwrap().len()]).unwrap();
}

#[test]
#[ignore = "slow"]
fn a_damaged_pack_is_reported_and_repaired_from_the_working_directory() {
    let host = Host::start(&[]);
    let alice = host.init("alice");
    alice.write("lost", noise("lost", 40_000));
    alice.run(&["record"]);
    packs(&alice.home).iter().for_each(zero);
    // The upload finds the damage. From then on the pack counts as absent.
    failure(&mut alice.command(&["sync", "--timeout=3s"]));
    let error = failure(&mut alice.command(&["sync", "--timeout=3s"]));
    assert!(error.contains("lacks 1 current file: lost"), "{error}");
    alice.run(&["sync", "--repair"]);
    host.join("bob", &alice).assert_tree(&alice.tree());
}

#[tokio::test]
#[ignore = "slow"]
async fn sync_and_a_resuming_watch_download_a_damaged_pack_again() {
    let host = Host::start(&[]);
    let alice = host.init("alice");
    let bob = host.join("bob", &alice);
    let content = noise("large", 40_000);
    alice.write("large", &content);
    alice.sync();
    // The checkout fails after it has begun to change files.
    bob.write(".hub/index.tmp/obstacle", "");
    failure(&mut bob.command(&["sync"]));
    fs::remove_dir_all(bob.root.join(".hub/index.tmp")).unwrap();
    fs::remove_file(bob.root.join("large")).unwrap();
    let damage = || {
        let [pack] = &packs(&bob.home)[..] else {
            panic!("expected one pack");
        };
        zero(pack);
    };

    damage();
    let watcher = bob.spawn_watch();
    eventually!(bob.root.join("large").exists());
    drop(watcher);
    bob.sync();
    bob.assert_tree(&alice.tree());

    damage();
    assert!(output(&mut bob.command(&["cat", "large"])) == content);
}

#[test]
#[ignore = "slow"]
fn a_working_directory_copied_on_one_machine_keeps_the_edits_of_both() {
    let host = Host::start(&[]);
    let original = host.init("alice");
    let bob = host.join("bob", &original);
    let copy = Device {
        home: original.home.clone(),
        root: original.home.join("copy"),
    };
    copy_directory(&original.root, &copy.root);
    original.write("original", "original");
    copy.write("copy", "copy");
    for device in [&original, &copy, &original, &copy, &bob] {
        device.sync();
    }
    for device in [&original, &copy, &bob] {
        assert_eq!(
            device.tree().0.keys().collect::<Vec<_>>(),
            ["copy", "original"]
        );
        device.assert_settled();
    }
}

#[test]
#[ignore = "slow"]
fn a_device_restored_from_a_snapshot_keeps_what_it_had_synced_since() {
    let host = Host::start(&[]);
    let alice = host.init("alice");
    let bob = host.join("bob", &alice);
    let backup = host.path("backup");
    copy_directory(&alice.home, &backup);
    alice.write("earlier", noise("earlier", 40_000));
    alice.sync();

    fs::remove_dir_all(&alice.home).unwrap();
    fs::rename(&backup, &alice.home).unwrap();
    conceal_copy(&alice);
    alice.write("later", "later");
    // Recording before the first sync forks the device key.
    alice.run(&["record"]);
    assert_eq!(alice.run(&["sync"])["rescued"], 2);
    bob.sync();
    for device in [&alice, &bob] {
        assert_eq!(
            device.tree().0.keys().collect::<Vec<_>>(),
            ["earlier", "later"]
        );
        device.assert_settled();
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_watching_member_gets_the_times_of_new_files() {
    let host = Host::start(&[]);
    let alice = host.init("alice");
    let bob = host.join("bob", &alice);
    let _watcher = bob.watch();
    alice.write("inline", "small");
    alice.write("packed", noise("packed", 40_000));
    alice.shell("touch -d 2015-06-01 inline packed && hub sync");
    for path in ["inline", "packed"] {
        let time_at = |root: &Path| root.join(path).metadata().ok()?.modified().ok();
        eventually_eq!(time_at(&bob.root), time_at(&alice.root));
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_rule_on_the_host_protects_a_new_file_from_sync_and_from_watch() {
    let host = Host::start(&[]);
    let alice = host.init("alice");
    alice.write("readme", "1");
    let bob = host.join("bob", &alice);

    alice.shell("echo '*.key' > .gitignore; hub sync");
    bob.shell("touch a.key first; hub sync");
    alice.shell("hub sync; echo .env >> .gitignore; hub sync");
    bob.shell("touch .env second");
    let _watcher = bob.watch();
    eventually!({
        alice.sync();
        alice.read("second").is_some()
    });
    assert_eq!(
        alice.shell("ls -A | xargs"),
        ".gitignore .hub first readme second\n"
    );
}

#[test]
#[ignore = "slow"]
fn a_rule_that_cannot_be_downloaded_prevents_no_recording() {
    let mut host = Host::start(&[]);
    let alice = host.init("alice");
    alice.write("readme", "1");
    let bob = host.join("bob", &alice);
    bob.shell("hub commit -m pin; touch later; hub sync; hub checkout pin");
    // Large enough to need a pack, which a pinned device does not download.
    let comment = minca_record::hex::encode(&noise("rules", 100_000));
    alice.write(".gitignore", format!("#{comment}\n"));
    alice.sync();
    bob.sync();

    host.stop();
    bob.shell("hub checkout || true; echo offline > new");
    failure(&mut bob.command(&["sync"]));
    assert_eq!(bob.read(".gitignore"), None);
    assert_eq!(bob.shell("hub cat new"), "offline\n");
}
