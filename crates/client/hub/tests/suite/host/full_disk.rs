//! A full disk causes a clear error, and loses nothing.

use testkit::small_disk::SmallDisk;

use super::fixture::{Device, Host, noise, output};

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
