//! The permissions of a mirror on a drive, and a drive that has no room for the history.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;

use testkit::files_below;

use super::fixture::{Device, failure, noise};

fn mode(path: &Path) -> u32 {
    path.metadata().unwrap().permissions().mode() & 0o1777
}

#[test]
fn other_unix_users_can_read_a_drive_and_add_to_it() {
    let directory = tempfile::tempdir().unwrap();
    let alice = Device::new(directory.path().join("alice"));
    let drive = directory.path().join("drive");
    alice.run(&["init", "--mirror", drive.to_str().unwrap()]);
    alice.write("photo", noise("photo", 50_000));
    alice.sync();

    let files = files_below(&drive);
    assert!(
        files
            .iter()
            .any(|file| file.starts_with(drive.join("files")))
    );
    for file in &files {
        assert_eq!(mode(file), 0o644, "{file:?}");
        let parents = file.ancestors().skip(1);
        for parent in parents.take_while(|parent| parent.starts_with(&drive)) {
            assert_eq!(mode(parent), 0o1777, "{parent:?}");
        }
    }
    for file in files_below(&alice.data_folder()) {
        assert_eq!(mode(&file) & 0o077, 0, "{file:?}");
    }
}

#[test]
fn an_existing_directory_keeps_its_mode_when_it_becomes_a_mirror() {
    let directory = tempfile::tempdir().unwrap();
    let alice = Device::new(directory.path().join("alice"));
    let drive = directory.path().join("drive");
    fs::create_dir(&drive).unwrap();
    fs::set_permissions(&drive, Permissions::from_mode(0o700)).unwrap();
    alice.run(&["init", "--mirror", drive.to_str().unwrap()]);
    assert_eq!(mode(&drive), 0o700);
    assert_eq!(mode(&drive.join("files")), 0o1777);
}

#[test]
fn deleting_a_file_that_the_drive_cannot_take_ends_the_failure() {
    let directory = tempfile::tempdir().unwrap();
    let alice = Device::new(directory.path().join("alice"));
    let drive = directory.path().join("drive");
    alice.run(&["init", "--mirror", drive.to_str().unwrap()]);
    // Permissions would not stop root, but hub never writes through a link.
    fs::remove_dir_all(drive.join("files")).unwrap();
    symlink("nowhere", drive.join("files")).unwrap();
    // A separate recording keeps the small file out of the large one's pack.
    alice.write("small", "small");
    alice.run(&["record"]);
    alice.write("large", noise("large", 50_000));
    let error = failure(&mut alice.command(&["sync"]));
    assert!(error.contains("cannot write to the mirror"), "{error}");

    alice.run(&["rm", "large"]);
    assert_eq!(alice.run(&["sync"])["synced"], true);
}
