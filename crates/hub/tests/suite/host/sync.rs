//! The cost of many small files, `watch`, and copied or restored devices.

use testkit::eventually_eq;

use super::fixture::{Device, Host, copy_directory, noise, numbered_path};

#[tokio::test]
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
    std::fs::remove_file(bob.root.join("plan")).unwrap();
    eventually_eq!(alice.read("plan").is_some(), false);

    drop(watchers);
    assert_eq!(alice.sync(), bob.sync());
    bob.assert_tree(&alice.tree());
    bob.assert_settled();
}

#[test]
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
        assert_eq!(Vec::from_iter(device.tree().0.keys()), ["copy", "original"]);
        device.assert_settled();
    }
}

#[test]
fn a_device_restored_from_a_backup_keeps_what_it_had_synced_since() {
    let host = Host::start(&[]);
    let alice = host.init("alice");
    let bob = host.join("bob", &alice);
    let backup = host.path("backup");
    copy_directory(&alice.home, &backup);
    alice.write("earlier", noise("earlier", 40_000));
    alice.sync();

    std::fs::remove_dir_all(&alice.home).unwrap();
    std::fs::rename(&backup, &alice.home).unwrap();
    alice.write("later", "later");
    // Recording before the first sync forks the device key.
    alice.run(&["record"]);
    assert_eq!(alice.run(&["sync"])["rescued"], 2);
    bob.sync();
    for device in [&alice, &bob] {
        assert_eq!(Vec::from_iter(device.tree().0.keys()), ["earlier", "later"]);
        device.assert_settled();
    }
}
