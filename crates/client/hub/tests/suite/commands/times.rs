//! The modification times of the files that commands write.

use std::fs::File;
use std::os::unix::fs::MetadataExt;

use jiff::Timestamp;

use super::fixture::{Directory, column, text};

/// 1 June 2015, in Unix seconds.
const OLD: i64 = 1_433_116_800;
/// 1 January 2200, in Unix seconds.
const FUTURE: i64 = 7_258_118_400;

fn seconds(directory: &Directory, path: &str) -> i64 {
    directory.metadata(path).mtime()
}

fn set_time(directory: &Directory, path: &str, seconds: i64, nanoseconds: i32) {
    let time = Timestamp::new(seconds, nanoseconds).unwrap();
    let file = File::open(directory.root.join(path)).unwrap();
    file.set_modified(time.try_into().unwrap()).unwrap();
}

#[test]
#[ignore = "slow: ./test core"]
fn clone_and_sync_give_new_files_their_recorded_times() {
    let (first, second) = Directory::pair(&[]);
    first.shell("echo same | tee photo copy ancient future > renamed; touch empty");
    set_time(&first, "photo", OLD, 123_456_789);
    for (path, time) in [
        ("copy", 1_000),
        ("empty", 2_000),
        ("renamed", 3_000),
        ("ancient", -86_400),
        ("future", FUTURE),
    ] {
        set_time(&first, path, time, 0);
    }
    first.shell("hub record && mv renamed moved");
    let version = first.sync();
    second.sync();
    let third = first.sibling("third");
    third.json(&["clone", &text(&first.status()["space"])]);

    let times = |directory: &Directory| {
        ["photo", "copy", "empty", "moved", "ancient"]
            .map(|path| directory.metadata(path).modified().unwrap())
    };
    for directory in [&second, &third] {
        assert_eq!(times(directory), times(&first));
        let future = seconds(directory, "future");
        assert!(OLD < future && future < seconds(&first, "future"));
        assert!(column(&directory.status()["changes"], "path").is_empty());
        assert_eq!(directory.sync(), version);
    }
}

#[test]
#[ignore = "slow: ./test core"]
fn overwritten_restored_and_checked_out_files_get_the_current_time() {
    let (first, second) = Directory::pair(&["edited"]);
    let before = first.sync();
    for path in ["edited", "deleted", "missing", "newer"] {
        first.write(path, "new\n");
        set_time(&first, path, OLD, 0);
    }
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
    first.write("photo", "1\n");
    set_time(&first, "photo", OLD, 0);
    let version = first.sync();
    second.sync();
    // Give the file an estimated time, which it would have if its batch had arrived alone.
    set_time(&second, "photo", 1_700_000_000, 1_000);
    assert_eq!(second.sync(), version);
    assert_eq!(seconds(&second, "photo"), OLD);

    set_time(&second, "photo", 1_700_000_000, 0);
    assert_eq!(second.sync(), version);
    assert_eq!(seconds(&second, "photo"), 1_700_000_000);
}
