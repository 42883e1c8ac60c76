//! Setup, recording, checkout, single edits and reading the history.

use std::fs;
use std::io::Read;
use std::os::unix::fs::PermissionsExt;
use std::process::Stdio;

use serde_json::json;

use super::fixture::{Directory, HUB, assert_contains, column, text};

#[test]
fn init_creates_one_account_and_its_hints_name_the_data_folder() {
    let first = Directory::new();
    assert_contains(&first.error(&["status"]), "hub init");
    let output = first.output(&["init", "--json"]);
    let created: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    let notices = String::from_utf8(output.stderr).unwrap();
    assert_contains(&notices, &text(&created["recoveryCode"]));
    let folder = first.home.path().join(".local/share/holdfast/member");
    let hint = format!("`hub member --folder {} passphrase`", folder.display());
    assert_contains(&notices, &hint);
    assert_contains(&first.error(&["init"]), "already");
    let other = first.sibling("other");
    let error = other.error(&["clone", &text(&created["space"]), "--folder", "../empty"]);
    assert_contains(&error, "/empty init`");
    assert_eq!(error.matches("--folder /").count(), 2, "{error}");

    let second = first.json(&["init", "../second"]);
    assert_eq!(second["account"], created["account"]);
    assert_eq!(second["recoveryCode"], json!(null));
    assert_ne!(second["space"], created["space"]);
    assert_contains(&first.error(&["init", ".."]), "would be synced");
    assert_contains(&first.error(&["invite"]), "hub sync --host");
}

#[test]
#[ignore = "slow: ./test core"]
fn a_passphrase_is_needed_for_everything_but_status() {
    let directory = Directory::new();
    directory.write("../secret", "correct horse");
    directory.run(&["init", "--passphrase-file", "../secret"]);
    directory.write("a", "a");
    assert_eq!(column(&directory.status()["changes"], "path"), ["a"]);
    assert_contains(&directory.error(&["record"]), "locked");
    directory.run(&["record", "--passphrase-file", "../secret"]);
    assert_eq!(directory.status()["changes"], json!([]));
}

#[test]
fn clone_refuses_other_files_and_can_be_repeated() {
    let (first, second) = Directory::pair(&["a"]);
    let space = text(&first.status()["space"]);
    second.write("b", "b");
    second.run(&["clone", &space]);
    assert_eq!(second.files(), ["a=a", "b=b"]);

    let third = first.sibling("third");
    third.write("private", "");
    assert_contains(&third.error(&["clone", &space]), "not empty");
    assert_contains(
        &third.error(&["clone", "nonsense", "new"]),
        "invalid invite",
    );
    assert_eq!(fs::read_dir(&third.root).unwrap().count(), 1);
    let other = text(&third.json(&["init"])["space"]);
    assert_contains(&second.error(&["clone", &other]), "another space");

    let elsewhere = first.sibling("elsewhere");
    elsewhere.run(&["init", "--folder", "../account"]);
    let error = second.error(&["clone", &space, "--folder", "../account"]);
    assert_contains(&error, "working directory of another account");
}

#[test]
fn a_nested_working_directory_causes_a_warning_and_its_state_is_not_synced() {
    let outer = Directory::with_files(&["inner/a"]);
    let output = outer.output(&["init", "inner"]);
    assert!(output.status.success());
    assert_contains(
        str::from_utf8(&output.stderr).unwrap(),
        "also syncs these files",
    );
    outer.sync();
    assert_eq!(outer.run(&["ls"]), "inner/\ninner/a\n");
}

#[test]
#[ignore = "slow: ./test core"]
fn changes_are_listed_recorded_and_synced_both_ways() {
    let (first, second) = Directory::pair(&["dir/edited", "moved", "deleted"]);
    // Large enough to need a pack.
    let long: String = (0..50_000_u64).map(|n| (n * n * n).to_string()).collect();
    first.write("dir/edited", &long);
    first.shell("mv moved dir/ && rm deleted && echo new > added");
    let changes = json!([
        {"kind": "added", "path": "added"},
        {"kind": "deleted", "path": "deleted"},
        {"kind": "modified", "path": "dir/edited"},
        {"kind": "moved", "path": "dir/moved", "from": "moved"},
    ]);
    assert_eq!(first.json(&["-C", "dir", "status"])["changes"], changes);
    assert_contains(&first.run(&["status"]), "moved    moved -> dir/moved");
    assert_eq!(first.json(&["record"])["changes"], changes);

    second.write("other", "other");
    second.record();
    assert_eq!(second.status()["behind"], true);
    assert_eq!(second.json(&["sync"])["updated"], 4);
    assert_eq!(first.sync(), second.sync());
    assert_eq!(first.files(), second.files());
    assert_eq!(second.read("dir/edited"), Some(long));
    assert_eq!(second.status()["behind"], false);
}

#[test]
fn status_reports_untracked_paths_and_escapes_names() {
    let directory = Directory::with_files(&[]);
    directory.write(".hubignore", "build/\n");
    directory.write("build/out", "");
    directory.write("\x1b[2Jname", "");
    directory.shell("mkfifo pipe");
    let status = directory.json(&["status", "--ignored"]);
    assert_eq!(status["ignored"], json!(["build"]));
    assert_eq!(column(&status["skipped"], "path"), ["pipe"]);
    for command in [&["status"][..], &["record"], &["ls"], &["show", "head"]] {
        assert_contains(&directory.run(command), r"\u{1b}[2Jname");
    }
}

#[test]
#[ignore = "slow: ./test core"]
fn an_old_version_is_pinned_until_checkout_returns_to_head() {
    let (first, second) = Directory::pair(&["a"]);
    let old = first.record();
    first.write("a", "new");
    let new = first.record();
    assert_eq!(first.json(&["checkout", &old[..6]])["pinned"], true);
    first.write("a", "unrecorded");
    for command in [&["record"][..], &["mkdir", "d"], &["commit", "-m", "x"]] {
        assert_contains(&first.error(command), "pinned");
    }
    second.sync();
    second.write("b", "b");
    let head = second.sync();
    assert_ne!(head, new);
    assert_eq!(first.sync(), old);
    assert_eq!(first.status()["head"], *head);

    assert_contains(&first.error(&["checkout"]), "--force");
    assert_eq!(first.files(), ["a=unrecorded"]);
    first.write("c", "mine");
    assert_eq!(first.json(&["checkout", "--force"])["pinned"], false);
    assert_eq!(first.files(), ["a=new", "b=b", "c=mine"]);
}

#[test]
fn the_clone_of_an_empty_folder_does_not_warn() {
    let first = Directory::with_files(&[]);
    let space = text(&first.status()["space"]);
    let output = first.shell(&format!("hub clone {space} ../second 2>&1"));
    assert!(!output.contains("warning"), "{output}");
}

#[test]
#[ignore = "slow: ./test core"]
fn single_edits_change_the_files_and_lose_nothing() {
    let directory = Directory::with_files(&["script"]);
    let script = directory.root.join("script");
    fs::set_permissions(script, fs::Permissions::from_mode(0o755)).unwrap();
    directory.run(&["mkdir", "dir"]);
    directory.run(&["-C", "dir", "touch", "empty"]);
    directory.run(&["mv", "script", "dir"]);
    assert_eq!(directory.run(&["ls"]), "dir/\ndir/empty\ndir/script\n");
    assert_eq!(directory.files(), ["dir/empty=", "dir/script=script"]);
    directory.shell("test -x dir/script");
    assert_eq!(directory.status()["changes"], json!([]));

    let version = directory.record();
    for (command, cause) in [
        (&["mkdir", "dir"][..], "already exists"),
        (&["mkdir", "missing/dir"], "not a tracked directory"),
        (&["mkdir", "dir/.HUB"], "not allowed"),
        (&["touch", "../outside"], "outside"),
        (&["mv", "dir", "dir/inner"], "into itself"),
        (&["mv", "dir/empty", "dir/script"], "already exists"),
        (&["rm", "."], "not a tracked"),
    ] {
        assert_contains(&directory.error(command), cause);
    }
    assert_eq!(directory.record(), version);

    directory.write("dir/empty", "unrecorded");
    let removed = directory.json(&["rm", "dir"]);
    assert!(!directory.root.join("dir").exists());
    let parent = text(&directory.json(&["show", &text(&removed["version"])])["parent"]);
    assert_eq!(
        directory.run(&["cat", "dir/empty", "--at", &parent]),
        "unrecorded"
    );
}

#[test]
#[ignore = "slow: ./test core"]
fn log_show_ls_and_cat_read_any_version() {
    let directory = Directory::with_files(&["dir/a", "b"]);
    let mut versions = vec![directory.record()];
    for line in ["echo 2 > dir/a", "rm b", "mv dir/a dir/c"] {
        directory.shell(line);
        versions.insert(0, directory.record());
    }
    let log = |arguments: &[&str]| column(&directory.json(arguments)["entries"], "version");
    let select = |rows: &[usize]| {
        rows.iter()
            .map(|&row| versions[row].clone())
            .collect::<Vec<_>>()
    };
    assert_eq!(log(&["log"]), versions);
    assert_eq!(log(&["log", "dir/c"]), select(&[0, 2, 3]));
    assert_eq!(log(&["log", "dir"]), select(&[0, 2, 3]));
    assert_eq!(log(&["log", "b"]), select(&[1, 3]));
    assert_contains(&directory.run(&["log"]), &versions[3][..12]);

    let changes = &directory.json(&["show", &versions[2]])["changes"];
    assert_eq!(column(changes, "path"), ["dir/a"]);
    let blob = text(&changes[0]["blob"]);
    assert_eq!(directory.run(&["cat", "--blob", &blob]), "2\n");
    let expected = json!({"blob": blob, "size": 2, "text": "2\n"});
    assert_eq!(directory.json(&["cat", "dir/c"]), expected);
    assert_eq!(directory.run(&["ls", &versions[3]]), "b\ndir/\ndir/a\n");

    let failed = directory.output(&["--json", "cat", "b"]);
    let error: serde_json::Value = serde_json::from_slice(&failed.stdout).unwrap();
    assert_contains(&text(&error["error"]), "no file");
    assert_contains(&directory.error(&["show", "nonsense"]), "hub log");
}

#[test]
#[ignore = "slow: ./test core"]
fn a_slow_reader_blocks_no_command_and_a_closed_pipe_is_no_error() {
    let directory = Directory::with_files(&[]);
    // One is buffered in memory, and the other in a file.
    for size in [1 << 20, 33 << 20] {
        directory.write("large", vec![b'x'; size]);
        directory.record();
        let mut command = directory.program(HUB);
        command.stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut cat = command.args(["cat", "large"]).spawn().unwrap();
        let mut pipe = cat.stdout.take().unwrap();
        let mut start = [0; 2];
        pipe.read_exact(&mut start).unwrap();
        assert_eq!(&start, b"xx");
        directory.run(&["rm", "large"]);
        drop(pipe);
        let output = cat.wait_with_output().unwrap();
        assert!(
            output.status.success() && output.stderr.is_empty(),
            "{output:?}"
        );
    }
}

#[test]
fn reid_replaces_the_device_key_unless_it_is_a_dry_run() {
    let (first, second) = Directory::pair(&["a"]);
    let key = |arguments: &[&str]| text(&first.json(arguments)["device"]);
    let old = key(&["reid", "--dry-run"]);
    assert_eq!(key(&["reid", "--rescue", "--dry-run"]), old);
    let new = key(&["reid"]);
    assert_ne!(new, old);
    assert_eq!(key(&["reid", "--dry-run"]), new);
    first.write("b", "b");
    assert_eq!(first.sync(), second.sync());
    assert_eq!(second.json(&["warnings"]), json!({"warnings": []}));
}

#[test]
fn member_commands_use_the_working_directorys_account_and_name_hub() {
    let directory = Directory::new();
    let space = text(&directory.json(&["init"])["space"]);
    let created = directory.run(&["member", "init", "--account", "Work"]);
    assert_contains(&created, "`hub member found");
    assert!(!created.contains("`holdfast"), "{created}");
    assert_contains(&directory.run(&["--json", "member", "spaces"]), &space);

    directory.write(".hub/config", "damaged");
    assert_contains(&directory.error(&["member", "spaces"]), "damaged");
}

#[test]
fn a_folder_without_a_host_is_not_reported_as_synced() {
    let directory = Directory::with_files(&["a"]);
    let printed = directory.run(&["sync"]);
    assert!(printed.starts_with("Only on this device at "), "{printed}");
    assert_eq!(directory.json(&["sync"])["synced"], false);
}

#[test]
fn cloning_into_an_old_copy_sets_the_deleted_and_moved_files_aside() {
    let first = Directory::with_files(&["deleted", "renamed", "gone/file", "old/file", "kept"]);
    first.shell("touch empty && hub record");
    let copy = first.sibling("copy");
    copy.shell("cp -r ../first/* . && echo new > new");
    first.shell("rm -r deleted gone empty && mv renamed other && mv old moved && hub record");

    let space = first.status()["space"].as_str().unwrap().to_owned();
    let report = copy.shell(&format!("hub clone {space} . --merge 2>&1"));
    assert_contains(&report, "deleted, gone/file, old/file, renamed");
    first.sync();
    assert_eq!(first.shell("ls"), "empty\nkept\nmoved\nnew\nother\n");
    assert_eq!(copy.files(), first.files());
    assert_eq!(
        copy.shell("cd .hub/set-aside/clone-* && cat deleted gone/file"),
        "deletedgone/file"
    );
}

#[test]
fn member_commands_that_read_or_wait_for_input_need_no_lock() {
    let directory = Directory::with_files(&["f"]);
    directory.record();
    let lock = fs::File::open(directory.root.join(".hub/lock")).unwrap();
    lock.lock().unwrap();
    assert_contains(&directory.shell("timeout 60 hub member access"), "Members");
    directory.shell("timeout 60 hub folders");
    drop(lock);

    directory.shell(
        r#"(sleep 1; hub log >&2; echo '{"name":"app.a","version":1,"schema":{}}') |
           timeout 60 hub member define -"#,
    );
}
