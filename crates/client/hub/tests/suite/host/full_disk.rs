//! A full disk causes a clear error, and loses nothing.

use std::process::Command;

use testkit::small_disk::SmallDisk;

use super::fixture::{Device, Host, failure, noise, output};

#[test]
#[ignore = "needs root"]
fn record_sync_and_checkout_fail_on_a_full_disk_and_succeed_afterwards_as_root() {
    let host = Host::start(&[]);
    let disk = SmallDisk::mount(host.path("disk"), 16);
    let alice = host.init("alice");
    alice.write("film", noise("first", 200_000));
    let first = alice.sync();
    let first_tree = alice.tree();
    // Commands run inside the mount namespace, and the test reaches the same files from outside.
    let inside = Device::new(disk.folder().to_owned());
    let bob = Device::new(disk.outside_path());
    let command = |arguments: &[&str]| disk.in_namespace(&inside.command(arguments));
    output(&mut command(&["clone", &alice.invite()]));

    // Retries with more and more free space, so that the command fails at different stages.
    let run_on_full_disk = |arguments: &[&str]| {
        for attempt in 0.. {
            let reserve = bob.home.join("reserve");
            std::fs::write(&reserve, vec![0; attempt * attempt * 4_096]).unwrap();
            disk.fill();
            std::fs::remove_file(reserve).unwrap();
            let result = command(arguments).output().unwrap();
            output(&mut command(&["status"]));
            disk.free();
            if result.status.success() {
                assert!(attempt > 0, "{arguments:?} needs no space");
                break;
            }
            let error = String::from_utf8_lossy(&result.stderr);
            assert_eq!(result.status.code(), Some(1), "{error}");
            assert!(
                error.contains("No space left") || error.contains("not enough disk space"),
                "{arguments:?}: {error}"
            );
            let advice = format!("the disk of {:?}", inside.root);
            assert!(error.contains(&advice), "{arguments:?}: {error}");
        }
    };

    bob.write("song", noise("song", 100_000));
    run_on_full_disk(&["record"]);
    alice.write("film", noise("second", 100_000));
    alice.sync();
    run_on_full_disk(&["sync"]);
    alice.sync();
    assert_eq!(alice.tree().0.keys().collect::<Vec<_>>(), ["film", "song"]);
    bob.assert_tree(&alice.tree());

    run_on_full_disk(&["checkout", &first]);
    bob.assert_tree(&first_tree);
    output(&mut command(&["checkout"]));
    output(&mut command(&["sync"]));
    bob.assert_tree(&alice.tree());
    alice.sync();
    alice.assert_settled();
    assert_eq!(alice.log_length(), 3);
}

#[test]
#[ignore = "needs root"]
fn a_full_data_folder_is_named_with_the_remedy_as_root() {
    let host = Host::start(&[]);
    let disk = SmallDisk::mount(host.path("disk"), 8);
    let folder = disk.folder().join("account");
    let alice = host.init("alice");
    let bob = Device::new(host.path("bob"));
    let command = |arguments: &[&str]| disk.in_namespace(&bob.command(arguments));
    let invite = alice.invite();
    output(&mut command(&[
        "clone",
        &invite,
        "--folder",
        folder.to_str().unwrap(),
    ]));
    let assert_named = |commands: &[&[&str]]| {
        let mut messages = vec![String::from_utf8(output(&mut command(&["status"]))).unwrap()];
        messages.extend(
            commands
                .iter()
                .map(|arguments| failure(&mut command(arguments))),
        );
        for message in messages {
            let name = format!("the disk of the data folder {folder:?}");
            assert!(message.contains(&name), "{message}");
            assert!(message.contains("--folder NEW_PATH"), "{message}");
        }
    };

    bob.write("song", noise("song", 9_000_000));
    assert_named(&[&["record"], &["sync"]]);
    bob.shell("rm song");

    alice.write("film", noise("film", 9_000_000));
    alice.sync();
    failure(&mut command(&["sync"]));
    assert_named(&[&["sync"], &["checkout"]]);
}

/// A device whose working directory and data folder share a small disk.
struct SmallDevice {
    disk: SmallDisk,
    inside: Device,
    outside: Device,
}

impl SmallDevice {
    fn new(host: &Host, name: &str, mebibytes: u32) -> SmallDevice {
        let disk = SmallDisk::mount(host.path(name), mebibytes);
        SmallDevice {
            inside: Device::new(disk.folder().to_owned()),
            outside: Device::new(disk.outside_path()),
            disk,
        }
    }

    fn command(&self, arguments: &[&str]) -> Command {
        self.disk.in_namespace(&self.inside.command(arguments))
    }
}

/// Syncs `count` incompressible files of `size` bytes in `films`, and returns the version.
fn add_films(device: &Device, count: usize, size: usize) -> String {
    device.shell(&format!(
        "mkdir films; for n in $(seq {count}); do head -c {size} /dev/urandom > films/$n; done"
    ));
    device.sync()
}

#[test]
#[ignore = "needs root"]
fn one_command_writes_files_that_fit_only_twice_as_root() {
    let host = Host::start(&[]);
    let alice = host.init("alice");
    let version = add_films(&alice, 20, 2_000_000);
    let tree = alice.tree();
    let invite = alice.invite();
    let assert_completes = |commands: &[&[&str]]| {
        let name = commands.last().unwrap()[0];
        let bob = SmallDevice::new(&host, name, 100);
        for arguments in commands {
            output(&mut bob.command(arguments));
        }
        bob.outside.assert_tree(&tree);
    };

    assert_completes(&[&["clone", &invite]]);
    assert_completes(&[
        &["clone", &invite, "--exclude", "films"],
        &["include", "films"],
    ]);
    alice.shell("hub rm films; hub sync");
    assert_completes(&[&["clone", &invite], &["checkout", &version]]);
    assert_completes(&[&["clone", &invite], &["restore", "films"]]);
}

#[test]
#[ignore = "needs root"]
fn a_clone_leaves_space_to_move_its_packs_to_the_data_folder_as_root() {
    let host = Host::start(&[]);
    let alice = host.init("alice");
    add_films(&alice, 20, 2_000_000);
    let invite = alice.invite();
    for mebibytes in [76, 84, 92] {
        let bob = SmallDevice::new(&host, &format!("bob{mebibytes}"), mebibytes);
        let result = bob.command(&["clone", &invite]).output().unwrap();
        let report = String::from_utf8_lossy(&result.stdout);
        let error = String::from_utf8_lossy(&result.stderr);
        if result.status.success() {
            bob.outside.assert_tree(&alice.tree());
        } else {
            assert!(report.starts_with("Partly cloned"), "{error}");
            assert!(error.contains("is too full"), "{error}");
            assert!(!error.contains("not arrived"), "{error}");
        }
    }
}

#[test]
#[ignore = "needs root"]
fn a_file_is_downloaded_from_a_pack_that_would_not_fit_as_root() {
    let host = Host::start(&[]);
    let alice = host.init("alice");
    alice.write("album/small", noise("small", 400_000));
    add_films(&alice, 14, 1_000_000);
    let bob = SmallDevice::new(&host, "bob", 14);
    let run = |arguments: &[&str]| output(&mut bob.command(arguments));
    let invite = alice.invite();
    run(&["clone", &invite, "--exclude", "films", "--exclude", "album"]);

    run(&["include", "album"]);
    assert_eq!(bob.outside.shell("wc -c < album/small"), "400000\n");
    run(&["sync"]);
}

#[test]
#[ignore = "needs root"]
fn files_that_do_not_fit_are_blamed_only_on_the_disk_as_root() {
    // Small files are downloaded without a check of the free space.
    for (count, size) in [(12, 1_000_000), (200, 100_000)] {
        let host = Host::start(&[]);
        let alice = host.init("alice");
        let version = add_films(&alice, count, size);
        let invite = alice.invite();
        let assert_names_disk = |device: &SmallDevice, arguments: &[&str]| {
            let error = failure(&mut device.command(arguments));
            assert!(error.contains("is too full"), "{arguments:?}: {error}");
            let status = String::from_utf8(output(&mut device.command(&["status"]))).unwrap();
            for blame in ["not arrived", "`hub rm`", "Once a host has it"] {
                assert!(!error.contains(blame), "{arguments:?}: {error}");
                assert!(!status.contains(blame), "{arguments:?}: {status}");
            }
        };

        let bob = SmallDevice::new(&host, "bob", 16);
        assert_names_disk(&bob, &["clone", &invite]);
        assert_names_disk(&bob, &["sync"]);
        assert_names_disk(&bob, &["checkout", "--force"]);

        let carol = SmallDevice::new(&host, "carol", 16);
        output(&mut carol.command(&["clone", &invite, "--exclude", "films"]));
        assert_names_disk(&carol, &["include", "films"]);

        alice.shell("hub rm films; hub sync");
        let dave = SmallDevice::new(&host, "dave", 10);
        output(&mut dave.command(&["clone", &invite]));
        assert_names_disk(&dave, &["restore", "--at", &version]);
    }
}

#[test]
#[ignore = "needs root"]
fn an_included_directory_is_downloaded_before_the_files_of_its_parent_as_root() {
    let host = Host::start(&[]);
    let alice = host.init("alice");
    add_films(&alice, 20, 1_900_000);
    for name in ["1", "2", "3", "4"] {
        alice.write(&format!("films/best/{name}"), noise(name, 2_000_000));
    }
    alice.sync();
    // The smaller disk needs several rounds for the directory alone.
    for mebibytes in [48, 22] {
        let bob = SmallDevice::new(&host, &format!("bob{mebibytes}"), mebibytes);
        output(&mut bob.command(&["clone", &alice.invite(), "--exclude", "films"]));
        let error = failure(&mut bob.command(&["include", "films/best"]));
        assert!(error.contains("is too full"), "{error}");
        assert_eq!(bob.outside.shell("ls films/best"), "1\n2\n3\n4\n");
    }
}
