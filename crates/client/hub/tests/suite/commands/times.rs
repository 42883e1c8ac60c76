//! The modification times of the files that commands write.

use std::os::unix::fs::MetadataExt;

use super::fixture::{Directory, column, text};

/// 1 June 2015, in Unix seconds.
const OLD: i64 = 1_433_116_800;

fn seconds(directory: &Directory, path: &str) -> i64 {
    directory.root.join(path).metadata().unwrap().mtime()
}

#[test]
fn clone_and_sync_give_new_files_their_recorded_times() {
    let (first, second) = Directory::pair(&[]);
    first.shell(
        "echo same | tee photo copy ancient future > renamed
         touch -d @1433116800.123456789 photo
         touch -d @1000 copy
         touch -d @2000 empty
         touch -d @3000 renamed
         touch -d @-86400 ancient
         touch -d 2200-01-01 future
         hub record
         mv renamed moved",
    );
    let version = first.sync();
    second.sync();
    let third = first.sibling("third");
    third.json(&["clone", &text(&first.status()["space"])]);

    let list = "stat -c '%n %y' photo copy empty moved ancient";
    for directory in [&second, &third] {
        assert_eq!(directory.shell(list), first.shell(list));
        let future = seconds(directory, "future");
        assert!(OLD < future && future < seconds(&first, "future"));
        assert!(column(&directory.status()["changes"], "path").is_empty());
        assert_eq!(directory.sync(), version);
    }
}

#[test]
fn overwritten_restored_and_checked_out_files_get_the_current_time() {
    let (first, second) = Directory::pair(&["edited"]);
    let before = first.sync();
    first.shell(&format!(
        "echo new | tee edited deleted missing > newer; touch -d @{OLD} *"
    ));
    first.sync();
    second.sync();
    assert!(seconds(&second, "edited") > OLD);
    for path in ["deleted", "missing", "newer"] {
        assert_eq!(seconds(&second, path), OLD, "{path}");
    }

    second.shell("rm deleted && hub record && hub restore deleted");
    assert!(seconds(&second, "deleted") > OLD);
    second.shell("rm missing && hub restore missing");
    assert!(seconds(&second, "missing") > OLD);
    second.run(&["checkout", &before]);
    second.run(&["checkout"]);
    assert!(seconds(&second, "newer") > OLD);
}

#[test]
fn sync_corrects_the_time_of_a_file_that_arrived_before_its_time() {
    let (first, second) = Directory::pair(&[]);
    first.shell(&format!("echo 1 > photo; touch -d @{OLD} photo"));
    let version = first.sync();
    second.sync();
    // Give the file an estimated time, which it would have if its batch had arrived alone.
    second.shell("touch -d @1700000000.000001 photo");
    assert_eq!(second.sync(), version);
    assert_eq!(seconds(&second, "photo"), OLD);

    second.shell("touch -d @1700000000 photo");
    assert_eq!(second.sync(), version);
    assert_eq!(seconds(&second, "photo"), 1_700_000_000);
}
