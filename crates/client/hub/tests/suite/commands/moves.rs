//! Updates keep what hub does not sync: ignored files, permissions and open descriptors.

use std::fs::File;
use std::io::Write;
use std::os::unix::fs::MetadataExt;

use super::fixture::{Directory, assert_contains};

#[test]
#[ignore = "slow: ./test core"]
fn a_move_keeps_ignored_files_permissions_times_and_open_files() {
    let (a, b) = Directory::pair(&["app/key", "app/log", "app/.hubignore"]);
    a.shell("echo .env > .hubignore && hub sync");
    b.shell("hub sync && mkdir app/.git && echo ref > app/.git/HEAD && echo secret > app/.env");
    b.shell("chmod 700 app && chmod 600 app/key");
    let inode = b.metadata("app").ino();
    let modified = b.metadata("app/key").modified().unwrap();
    let mut log = File::options()
        .append(true)
        .open(b.root.join("app/log"))
        .unwrap();
    a.shell("mv app shop && hub sync");
    b.sync();
    log.write_all(b" continued").unwrap();
    assert_eq!([b.mode("shop"), b.mode("shop/key")], [0o700, 0o600]);
    assert_eq!(b.metadata("shop").ino(), inode);
    assert_eq!(b.metadata("shop/key").modified().unwrap(), modified);
    assert_eq!(
        b.shell("ls && cat shop/.git/HEAD shop/.env"),
        "shop\nref\nsecret\n"
    );
    b.sync();
    a.sync();
    assert_eq!(a.read("shop/log").unwrap(), "app/log continued");
}

#[test]
fn a_deleted_directory_with_ignored_files_is_kept_with_a_warning() {
    let (a, b) = Directory::pair(&["app/main.c"]);
    b.write("app/.git/HEAD", "ref");
    a.shell("rm -r app && hub sync");
    assert_contains(
        &b.shell("hub sync 2>&1"),
        "kept the deleted directory \"app\"",
    );
    assert_eq!(b.status()["keptDirectories"], serde_json::json!(["app"]));
}

#[test]
#[ignore = "slow: ./test core"]
fn the_executable_bit_is_synced_for_those_who_may_read_the_file() {
    let (a, b) = Directory::pair(&["private"]);
    b.shell("chmod 600 private");
    let modes_after = |change: &str| {
        a.shell(&format!("{change} && hub sync"));
        b.shell("umask 022 && hub sync");
        [b.mode("private"), b.mode("run")]
    };
    assert_eq!(
        modes_after("echo true > run && chmod +x run private"),
        [0o700, 0o755]
    );
    assert_eq!(
        modes_after("echo edit | tee -a run private"),
        [0o700, 0o755]
    );
    assert_eq!(
        modes_after("echo edit >> private && chmod -x run private"),
        [0o600, 0o644]
    );
    assert_eq!(b.json(&["sync"])["recorded"], 0);
}

/// Runs a script as root in its own mount namespace, or without the right to override permissions.
fn as_root(directory: &Directory, wrapper: &str, script: &str) -> String {
    directory.write("../script", script);
    directory.shell(&format!("{wrapper} bash -e ../script 2>&1"))
}

#[test]
#[ignore = "needs root"]
fn an_unwritable_directory_holds_back_only_its_files_as_root() {
    let (a, b) = Directory::pair(&["d/x", "other"]);
    a.shell("echo 2 | tee d/x other && hub sync");
    let unprivileged = "setpriv --bounding-set=-dac_override";
    let report = as_root(
        &b,
        unprivileged,
        "chmod 555 d; hub sync || echo exit $?; hub status",
    );
    for part in [
        "exit 1",
        "Skipped 1 path",
        "d/x: cannot be changed (permission denied)",
    ] {
        assert_contains(&report, part);
    }
    assert_eq!(b.files(), ["d/x=d/x", "other=2\n"]);
    b.sync();
    assert_eq!(b.files(), a.files());
}

#[test]
#[ignore = "needs root"]
fn a_change_of_mounts_deletes_nothing_until_it_is_confirmed_as_root() {
    let (a, b) = Directory::pair(&["covered/f"]);
    let script =
        "mkdir ../disk ../empty photos; echo 1 > ../disk/f; mount --bind ../disk photos; hub sync
        umount photos; mount --bind ../empty covered; hub sync; hub status
        mount --bind ../empty photos; hub sync; umount photos covered
        rmdir photos; hub sync || echo exit $?";
    let report = as_root(&a, "unshare --mount", script);
    for part in ["Skipped 2 paths", "mounted or unmounted", "exit 1"] {
        assert_contains(&report, part);
    }
    b.sync();
    assert_eq!(b.files(), ["covered/f=covered/f", "photos/f=1\n"]);
    a.run(&["sync", "--confirm-deletions"]);
    b.sync();
    assert_eq!(b.files(), ["covered/f=covered/f"]);
}

#[test]
fn an_edit_follows_a_file_that_was_archived_under_a_longer_name() {
    let (a, b) = Directory::pair(&["invoice.txt"]);
    b.shell("mv invoice.txt invoice-2025.txt && echo next > invoice.txt && hub record");
    a.shell("echo paid > invoice.txt && hub sync");
    assert_eq!(a.files(), ["invoice-2025.txt=paid\n", "invoice.txt=next\n"]);
}
