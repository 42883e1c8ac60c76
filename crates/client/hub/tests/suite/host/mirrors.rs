//! Syncing through a directory that stands for a USB drive, without a host or beside one.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use serde_json::Value;
use tempfile::TempDir;
use testkit::files_below;

use super::fixture::{Device, Host, copy_directory, failure, noise, packs, text};

/// Alice's folder with two files, and the drive that she syncs it with.
struct Setup {
    alice: Device,
    drive: String,
    directory: TempDir,
}

impl Setup {
    fn new() -> Setup {
        let directory = tempfile::tempdir().unwrap();
        let alice = Device::new(directory.path().join("alice"));
        let drive = directory.path().join("drive").display().to_string();
        alice.run(&["init", "--mirror", &drive]);
        alice.write("secret-list.txt", "milk\n");
        alice.write("photo", noise("photo", 300_000));
        alice.sync();
        Setup {
            alice,
            drive,
            directory,
        }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn join(&self, name: &str, invite: &str) -> Device {
        let device = Device::new(self.path(name));
        device.run(&["clone", invite, "--mirror", &self.drive]);
        device
    }

    /// Leaves an empty mount point.
    fn unplug(&self) {
        fs::rename(&self.drive, self.path("pocket")).unwrap();
        fs::create_dir(&self.drive).unwrap();
    }

    /// Fails if anything was written to the mount point.
    fn plug_in(&self) {
        fs::remove_dir(&self.drive).unwrap();
        fs::rename(self.path("pocket"), &self.drive).unwrap();
    }
}

#[track_caller]
fn assert_contains(output: &str, expected: &str) {
    assert!(output.contains(expected), "{output}");
}

#[track_caller]
fn sync_all(devices: &[&Device]) {
    for device in devices {
        let report = device.run(&["sync"]);
        assert_eq!(report["synced"], true, "{report:#}");
    }
}

fn mirror_status(device: &Device) -> Value {
    device.run(&["status"])["mirrors"][0].clone()
}

#[test]
#[ignore = "slow: ./test core"]
fn edits_on_both_sides_travel_on_a_drive_with_only_ciphertext_and_portable_names() {
    let setup = Setup::new();
    let alice = &setup.alice;
    let invite = alice.invite();
    let bob = Device::new(setup.path("bob"));
    assert_contains(&failure(&mut bob.command(&["clone", &invite])), "--mirror");
    let elsewhere = setup.path("elsewhere");
    let clone = ["clone", &invite, "--mirror", elsewhere.to_str().unwrap()];
    assert_contains(
        &failure(&mut bob.command(&clone)),
        "does not have this folder",
    );
    assert!(!bob.data_folder().exists() && !elsewhere.exists());

    // The drive has another path on Bob's machine.
    let carry_to_bob = || fs::rename(&setup.drive, &elsewhere).unwrap();
    let carry_to_alice = || fs::rename(&elsewhere, &setup.drive).unwrap();
    carry_to_bob();
    bob.run(&clone);
    bob.assert_tree(&alice.tree());
    alice.write("secret-list.txt", "milk\nbread\n");
    bob.write("secret-list.txt", "tea\nmilk\n");
    bob.write("video", noise("video", 300_000));
    sync_all(&[&bob]);
    carry_to_alice();
    sync_all(&[alice]);
    carry_to_bob();
    sync_all(&[&bob]);
    assert_eq!(bob.read("secret-list.txt").unwrap(), "tea\nmilk\nbread\n");
    bob.assert_tree(&alice.tree());
    assert_contains(&alice.shell("hub member access"), &bob.account());

    let photo = noise("photo", 32);
    for file in files_below(&elsewhere) {
        let name = file.strip_prefix(&elsewhere).unwrap().to_str().unwrap();
        let is_portable = |byte: u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'.' | b'/');
        assert!(name.bytes().all(is_portable), "{name}");
        let bytes = fs::read(&file).unwrap();
        for plaintext in [&b"secret-list"[..], &b"milk\n"[..], &photo[..]] {
            assert!(
                !bytes
                    .windows(plaintext.len())
                    .any(|window| window == plaintext)
            );
        }
    }
}

#[test]
#[ignore = "slow: ./test core"]
fn an_unplugged_drive_is_reported_and_its_mount_point_stays_empty() {
    let setup = Setup::new();
    let alice = &setup.alice;
    setup.unplug();
    alice.write("new", noise("new", 50_000));
    let tree = alice.tree();
    let mut sync = alice.command(&["sync", "--mirror", &setup.drive]);
    assert!(sync.output().unwrap().stdout.starts_with(b"Not synced at "));
    assert_contains(&failure(&mut sync), "`hub member mirror remove ");
    assert_contains(
        &failure(&mut alice.command(&["invite"])),
        "is not connected",
    );
    alice.assert_tree(&tree);
    let status = mirror_status(alice);
    assert_eq!(status["connected"], false);
    assert_eq!(status["missingFiles"].as_array().unwrap().len(), 1);
    assert_eq!(status["missingFiles"][0]["path"], "new");

    setup.plug_in();
    sync_all(&[alice]);
    assert_eq!(mirror_status(alice)["missingRecords"], 0);
    alice.shell(&format!("hub member mirror remove {}", setup.drive));
    assert!(alice.shell("hub sync").starts_with("Only on this device"));
    let inside = failure(&mut alice.command(&["sync", "--mirror", "inside"]));
    assert_contains(&inside, "outside it");
}

#[test]
#[ignore = "slow: ./test core"]
fn a_drive_that_takes_no_contents_fails_the_sync_on_both_sides_until_it_does() {
    let setup = Setup::new();
    let alice = &setup.alice;
    let bob = setup.join("bob", &alice.invite());
    // Permissions would not stop root, but hub never writes through a link.
    let contents = Path::new(&setup.drive).join("files");
    fs::rename(&contents, setup.path("aside")).unwrap();
    symlink("nowhere", &contents).unwrap();
    // A small recording keeps its contents in the record.
    alice.write("small", "small");
    alice.run(&["record"]);
    alice.write("large", noise("large", 50_000));
    assert_contains(
        &failure(&mut alice.command(&["sync"])),
        "cannot write to the mirror",
    );
    assert_contains(
        &failure(&mut bob.command(&["sync"])),
        "\"large\" is not updated",
    );
    assert_eq!(bob.read("small").unwrap(), "small");

    fs::remove_file(&contents).unwrap();
    sync_all(&[alice, &bob]);
    bob.assert_tree(&alice.tree());
}

#[test]
#[ignore = "slow: ./test core"]
fn an_older_copy_of_the_drive_is_refilled_by_any_member() {
    let setup = Setup::new();
    let alice = &setup.alice;
    let invite = alice.invite();
    let bob = setup.join("bob", &invite);
    copy_directory(Path::new(&setup.drive), &setup.path("old"));
    alice.write("new", noise("new", 50_000));
    sync_all(&[alice, &bob]);

    fs::remove_dir_all(&setup.drive).unwrap();
    fs::rename(setup.path("old"), &setup.drive).unwrap();
    sync_all(&[&bob]);
    bob.assert_tree(&alice.tree());
    setup.join("carol", &invite).assert_tree(&alice.tree());
}

#[test]
#[ignore = "slow: ./test core"]
fn a_truncated_segment_is_reported_until_its_writer_has_synced() {
    let setup = Setup::new();
    let alice = &setup.alice;
    let bob = setup.join("bob", &alice.invite());
    let drive = Path::new(&setup.drive);
    let known = files_below(drive);
    alice.write("new", "new");
    alice.sync();
    for file in files_below(drive)
        .iter()
        .filter(|file| !known.contains(file))
    {
        fs::write(file, "").unwrap();
    }
    assert_contains(&failure(&mut bob.command(&["sync"])), "damaged");
    sync_all(&[alice, &bob]);
    bob.assert_tree(&alice.tree());
}

#[test]
#[ignore = "slow: ./test core"]
fn a_repair_stores_contents_again_that_only_the_working_directory_has() {
    let setup = Setup::new();
    let alice = &setup.alice;
    alice.lose_packs();
    for pack in packs(Path::new(&setup.drive)) {
        fs::remove_file(pack).unwrap();
    }
    assert_contains(
        &failure(&mut alice.command(&["sync"])),
        "lacks 2 current files: photo",
    );
    assert_eq!(alice.run(&["sync", "--repair"])["synced"], true);
    setup
        .join("bob", &alice.invite())
        .assert_tree(&alice.tree());
}

#[test]
#[ignore = "slow"]
fn viewers_cannot_write_and_a_removed_member_gets_nothing_new() {
    let setup = Setup::new();
    let alice = &setup.alice;
    let bob = setup.join("bob", &alice.invite());
    let carol = setup.join("carol", &alice.invite());
    let viewer = setup.join("viewer", &text(&alice.run(&["invite", "--view"])["invite"]));
    viewer.assert_tree(&alice.tree());
    viewer.write("graffiti", "graffiti");
    assert_contains(&failure(&mut viewer.command(&["sync"])), "read-only");
    viewer.shell(&format!("hub clone '{}' .", alice.invite()));

    alice.sync();
    assert_eq!(alice.read("graffiti").unwrap(), "graffiti");
    alice.remove(&carol);
    alice.write("later", "later");
    sync_all(&[alice, &bob]);
    carol.write("revenge", "revenge");
    assert_contains(&failure(&mut carol.command(&["sync"])), "was removed");
    assert_eq!(carol.read("later"), None);
    bob.write("reply", "reply");
    sync_all(&[&bob, alice]);
    assert_eq!(alice.read("revenge"), None);
    bob.assert_tree(&alice.tree());
}

#[test]
#[ignore = "slow: ./test core"]
fn a_copy_of_the_data_folder_clones_by_name_from_a_drive_with_two_folders() {
    let setup = Setup::new();
    let alice = &setup.alice;
    let drive = &setup.drive;
    let code = setup.path("code").display().to_string();
    alice.shell(&format!(
        "hub member recovery-code > {code}; hub init ../Music --mirror {drive}"
    ));
    let laptop = Device::new(setup.path("laptop"));
    copy_directory(&alice.home.join("holdfast"), &laptop.home.join("holdfast"));
    alice.shell("cd ../Music; echo 1 > song; hub sync");
    laptop.run(&[
        "clone",
        "Music",
        "--mirror",
        drive,
        "--passphrase-file",
        &code,
    ]);
    assert_eq!(laptop.shell("ls; echo 2 > song"), "song\n");
    sync_all(&[&laptop]);
    assert_eq!(
        alice.shell("cd ../Music; hub sync > /dev/null; cat song"),
        "2\n"
    );
}

#[test]
#[ignore = "slow"]
fn watch_follows_a_drive_that_comes_and_goes() {
    let setup = Setup::new();
    let alice = &setup.alice;
    let bob = setup.join("bob", &alice.invite());
    bob.write("from-bob", noise("bob", 50_000));
    bob.sync();
    setup.unplug();
    let watcher = alice.spawn_watch();
    assert_contains(&watcher.wait_for("problem"), "is not connected");
    alice.write("from-alice", noise("alice", 50_000));
    watcher.wait_for("recorded");

    setup.plug_in();
    watcher.wait_for("updated");
    watcher.wait_for("synced");
    sync_all(&[&bob]);
    bob.assert_tree(&alice.tree());
    setup.unplug();
    assert_contains(&watcher.wait_for("problem"), "is not connected");
}

#[test]
#[ignore = "slow"]
fn a_host_that_is_added_later_connects_its_members_with_those_of_the_drive() {
    let setup = Setup::new();
    let alice = &setup.alice;
    let offline = setup.join("offline", &alice.invite());
    offline.write("from-drive", noise("drive", 50_000));
    offline.sync();
    let other = text(&alice.run(&["init", "../other"])["space"]);
    alice.shell("hub -C ../other touch file");
    let host = Host::start(&[]);
    alice.run(&["sync", "--host", &host.url()]);
    assert!(!Path::new(&setup.drive).join(other).exists());
    let online = host.join("online", alice);
    online.assert_tree(&offline.tree());

    // Alice needs only a part of this pack, but the drive needs all of it.
    online.write("deleted", noise("deleted", 2_000_000));
    online.write("kept", noise("kept", 50_000));
    online.shell("hub record && rm deleted && hub sync");
    setup.unplug();
    assert_eq!(alice.run(&["sync"])["synced"], false);
    setup.plug_in();
    sync_all(&[alice, &offline]);
    offline.assert_tree(&online.tree());
}

/// Deletes a device, and restores its account from the drive on the new device `name`.
fn replace_device(setup: &Setup, lost: &Device, name: &str) -> Device {
    let code = setup.path("code").display().to_string();
    lost.shell(&format!("hub member recovery-code > {code}"));
    fs::remove_dir_all(&lost.home).unwrap();
    let device = Device::new(setup.path(name));
    let drive = &setup.drive;
    device.shell(&format!(
        "hub member recover {drive} --passphrase-file {code}"
    ));
    let listing = device.run(&["folders"]);
    assert_eq!(listing["folders"].as_array().unwrap().len(), 1);
    device.run(&[
        "clone",
        &text(&listing["folders"][0]["name"]),
        "--mirror",
        drive,
    ]);
    device
}

#[test]
#[ignore = "slow"]
fn the_code_and_the_drive_restore_the_folder_for_each_member() {
    let setup = Setup::new();
    let alice = &setup.alice;
    let tree = alice.tree();
    let bob = setup.join("bob", &alice.invite());
    let viewer = setup.join("viewer", &text(&alice.run(&["invite", "--view"])["invite"]));
    let viewer_account = viewer.account();

    let alice = replace_device(&setup, alice, "alice-2");
    alice.assert_tree(&tree);
    replace_device(&setup, &viewer, "viewer-2").assert_tree(&tree);
    let bob = replace_device(&setup, &bob, "bob-2");
    bob.write("reply", "reply");
    sync_all(&[&bob, &alice]);
    alice.assert_tree(&bob.tree());

    // The drive has only the marker, the space and `files`.
    assert_eq!(fs::read_dir(&setup.drive).unwrap().count(), 3);
    for file in files_below(Path::new(&setup.drive)) {
        assert!(!String::from_utf8_lossy(&fs::read(file).unwrap()).contains(&viewer_account));
    }
}

#[test]
#[ignore = "slow"]
fn a_drive_restores_a_pruned_folder() {
    let setup = Setup::new();
    let alice = &setup.alice;
    alice.write("photo", "smaller");
    alice.sync();
    assert_eq!(alice.run(&["prune", "--yes"])["pruned"], true);
    let tree = alice.tree();
    replace_device(&setup, alice, "alice-2").assert_tree(&tree);
}

#[test]
#[ignore = "slow: ./test core"]
fn closing_an_invite_keeps_a_member_whose_join_is_only_on_the_drive() {
    let setup = Setup::new();
    let alice = &setup.alice;
    let invite = alice.invite();
    let bob = setup.join("bob", &invite);
    bob.write("work", "work");
    bob.sync();
    let close = ["member", "invite", "close", &invite];
    setup.unplug();
    assert_contains(
        &failure(&mut alice.command(&close)),
        "Connect the mirror's drive",
    );
    setup.plug_in();
    alice.run(&close);
    sync_all(&[alice, &bob]);
    assert_eq!(alice.read("work").unwrap(), "work");
}

#[test]
#[ignore = "slow"]
fn a_removal_reads_the_drive_although_the_folder_has_a_host() {
    let setup = Setup::new();
    let alice = &setup.alice;
    let bob = setup.join("bob", &alice.invite());
    let host = Host::start(&[]);
    alice.run(&["sync", "--host", &host.url()]);
    bob.write("work", "work");
    bob.sync();
    let remove = ["member", "remove", &bob.account()];
    setup.unplug();
    assert_contains(
        &failure(&mut alice.command(&remove)),
        "Connect the mirror's drive",
    );
    setup.plug_in();
    assert!(alice.command(&remove).output().unwrap().status.success());
    sync_all(&[alice]);
    assert_eq!(alice.read("work").unwrap(), "work");
}
