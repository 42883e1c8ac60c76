//! Excluded directories, and the deletions that a scan must not infer.

use serde_json::json;

use super::fixture::{Directory, assert_contains, quoted_command, text};

const FILES: [&str; 4] = [
    "media/list",
    "media/videos/a",
    "media/videos/old/b",
    "notes",
];

/// Returns a complete working directory, and one that excludes `media/videos`.
fn full_and_small() -> (Directory, Directory) {
    let (full, small) = Directory::pair(&FILES);
    small.run(&["exclude", "media/videos"]);
    (full, small)
}

fn paths(directory: &Directory) -> Vec<String> {
    let files = directory.files().into_iter();
    files
        .map(|line| line.split_once('=').unwrap().0.to_owned())
        .collect()
}

#[test]
#[ignore = "slow: ./test core"]
fn excluding_records_edits_keeps_ignored_files_and_can_be_undone() {
    let (full, small) = Directory::pair(&FILES);
    small.write("media/videos/a", "edited");
    small.write("media/videos/old/c.part", "ignored");
    let report = small.json(&["exclude", "media/videos"]);
    assert_eq!(report["removed"], 2);
    assert_eq!(report["freedBytes"], "edited".len() + FILES[2].len());
    assert_eq!(report["kept"], json!(["media/videos/old/c.part"]));
    assert_eq!(
        paths(&small),
        ["media/list", "media/videos/old/c.part", "notes"]
    );
    let version = small.sync();
    assert_contains(&small.run(&["status"]), "At head");
    assert_eq!(small.status()["excluded"], json!(["media/videos"]));
    assert_eq!(small.run(&["diff"]), full.run(&["diff"]));
    full.sync();
    assert_eq!(paths(&full), FILES);

    assert_contains(&small.error(&["exclude", "notes"]), "not a directory");
    small.shell("hub include . && rm media/videos/old/c.part");
    assert_eq!(small.files(), full.files());
    assert_eq!(small.read("media/videos/a").unwrap(), "edited");
    assert_eq!(small.sync(), version);
}

#[test]
#[ignore = "slow: ./test core"]
fn an_exclusion_follows_renames_and_outlasts_the_index() {
    let (full, small) = full_and_small();
    full.shell(
        "mv media/videos media/films && mv media/films/a a && mv notes media/films && hub sync",
    );
    small
        .shell("mv media library && hub sync && rm .hub/index && hub checkout --force && hub sync");
    assert_eq!(small.status()["excluded"], json!(["library/films"]));
    assert_eq!(paths(&small), ["a", "library/list"]);
    full.sync();
    assert_eq!(
        paths(&full),
        [
            "a",
            "library/films/notes",
            "library/films/old/b",
            "library/list"
        ]
    );
}

#[test]
#[ignore = "slow: ./test core"]
fn deleting_a_parent_spares_the_excluded_files_unless_rm_names_them() {
    let (full, small) = full_and_small();
    assert_contains(
        &small.shell("rm -r media && hub sync 2>&1"),
        "kept media in the folder",
    );
    full.sync();
    assert_eq!(paths(&full), FILES[1..]);
    assert_contains(&small.error(&["rm", "--cached", "media"]), "hub include");
    assert_contains(
        &small.shell("hub rm media 2>&1"),
        "media/videos/a, media/videos/old/b",
    );
    full.sync();
    assert_eq!(paths(&full), ["notes"]);
}

#[test]
#[ignore = "slow: ./test core"]
fn files_under_an_excluded_name_get_a_warning_and_wait_for_the_inclusion() {
    let (full, small) = full_and_small();
    small.write("media/videos/new", "new");
    let output = small.shell("mv notes media/videos && hub sync 2>&1");
    assert_contains(
        &output,
        "excluded on this device: media/videos/new, media/videos/notes",
    );
    assert_contains(&small.run(&["status"]), "Partly synced");
    full.sync();
    assert_eq!(paths(&full), FILES);
    small.shell("hub include media/videos && hub sync");
    full.sync();
    assert_eq!(full.files(), small.files());
    assert_eq!(full.read("media/videos/notes").unwrap(), "notes");
    assert_eq!(paths(&full).len(), FILES.len() + 1);
}

#[test]
#[ignore = "slow: ./test core"]
fn no_change_by_another_device_shares_a_file_under_an_excluded_name() {
    for script in [
        "hub rm media/videos",
        "hub rm media",
        "hub mv media/videos films",
        "hub mv media library",
        "hub mv media library && hub mkdir media && hub mv library/videos media",
        "hub rm media/videos && mkdir media/videos && echo new > media/videos/new",
        "hub rm media/videos && mkdir -p media/videos/private && echo new > media/videos/private/1",
        "printf %070000d 0 > .hubignore; hub sync; hub -C ../second sync; hub rm media/videos
        hub -C ../second sync; echo other > .hubignore",
    ] {
        let (full, small) = full_and_small();
        small.write("media/videos/private/1", "secret");
        full.shell(script);
        let private_paths = || full.shell("hub sync >&2 && hub ls | sed -n /private/p");
        let before = (private_paths(), full.files());
        small.shell("hub sync; hub sync; true");
        assert_eq!((private_paths(), full.files()), before, "{script}");
        assert_contains(&small.files().concat(), "videos/private/1=secret");
    }
}

#[test]
#[ignore = "slow: ./test core"]
fn the_files_of_a_deleted_exclusion_wait_for_unignore() {
    let (full, small) = Directory::pair(&ALBUMS);
    small.shell("hub exclude photos && hub include photos/2024");
    small.write("photos/2023/new", "secret");
    small.shell("mv notes photos/2023 && echo secret > photos/2023/notes");
    full.run(&["rm", "photos/2023"]);
    small.shell("hub sync; ! hub sync");
    full.sync();
    assert!(!full.files().concat().contains("secret"));
    assert_eq!(full.read("photos/2023/notes").unwrap(), "notes");

    small.shell("hub unignore photos/2023/new photos/2023/notes && hub sync");
    full.sync();
    assert_eq!(full.files(), small.files());
}

#[test]
#[ignore = "slow: ./test core"]
fn a_recreated_directory_is_not_excluded() {
    let (full, small) = full_and_small();
    full.shell(
        "hub rm media/videos && mkdir media/videos && echo 1 > media/videos/new && hub sync",
    );
    small.shell("mkdir media/videos && hub sync && echo 2 >> media/videos/new && hub sync");
    full.sync();
    assert_eq!(full.read("media/videos/new").unwrap(), "1\n2\n");
}

#[test]
#[ignore = "slow: ./test core"]
fn excluding_a_directory_that_was_deleted_for_room_records_no_deletion() {
    for script in [
        "rm -r media/videos; hub exclude media/videos",
        "rm -r media/videos/old; hub exclude media/videos",
        "rm -r media/videos; hub exclude media/videos/old; hub exclude typo; hub exclude media/videos",
        "rm -r media/videos; mv media m; hub exclude m/videos; mv m media",
        "rm -r media/videos; hub clone $space . --exclude media/videos",
    ] {
        let (full, small) = Directory::pair(&FILES);
        let space = text(&full.status()["space"]);
        small.shell(&format!("space={space}; {script} && hub sync"));
        full.sync();
        assert_eq!(paths(&full), FILES, "{script}");
        assert_eq!(paths(&small), ["media/list", "notes"], "{script}");
    }
}

#[test]
fn excluding_most_of_a_mass_deletion_confirms_nothing() {
    let directory = Directory::with_files(&FILES);
    directory.shell("touch media/{1..12} && hub record && rm -r * && hub exclude media");
    assert_contains(&directory.error(&["sync"]), "--confirm-deletions");
}

#[test]
fn including_a_directory_of_an_old_copy_brings_back_no_deleted_file() {
    let full = Directory::with_files(&FILES);
    let small = full.sibling("small");
    full.shell("cp -R media ../small && hub rm media/videos/old");
    small.run(&[
        "clone",
        &text(&full.status()["space"]),
        ".",
        "--exclude",
        "media",
    ]);
    assert_contains(&small.shell("hub include media 2>&1"), "set aside 1 file");
    assert_eq!(small.sync(), full.sync());
    assert_eq!(paths(&full), ["media/list", "media/videos/a", "notes"]);
}

#[test]
#[ignore = "slow: ./test core"]
fn an_old_copy_brings_back_no_file_however_its_exclusion_ends() {
    for script in [
        "hub mv media library",
        "hub rm media",
        // An interrupted `hub include` has changed only the list.
        "hub rm media/videos/old && rm ../small/.hub/excluded",
    ] {
        let full = Directory::with_files(&FILES);
        let small = full.sibling("small");
        let space = text(&full.status()["space"]);
        full.shell("cp -R media ../small");
        small.run(&["clone", &space, ".", "--exclude", "media"]);
        full.shell(script);
        let version = full.sync();
        assert_contains(&small.shell("hub sync 2>&1"), "set aside");
        assert_eq!(small.sync(), version, "{script}");
    }
}

const ALBUMS: [&str; 6] = [
    "notes",
    "photos/2023/a",
    "photos/2024/june/b",
    "photos/2024/may/c",
    "photos/2024/may/raw/d",
    "photos/cover",
];

#[test]
#[ignore = "slow: ./test core"]
fn a_directory_inside_an_excluded_one_is_included_without_its_siblings() {
    let (full, small) = Directory::pair(&ALBUMS);
    small.run(&["exclude", "photos"]);
    full.shell("mkdir photos/old && echo e > photos/old/e && hub sync && hub rm photos/old");
    small.sync();
    small.write("unrelated", "new");
    let output = small.run(&["include", "photos/2024/may/raw", "photos/2024/may"]);
    assert_contains(&output, "The other directories in photos stay excluded");
    assert!(!small.run(&["ls"]).contains("unrelated"));
    small.shell("rm unrelated");
    assert_eq!(paths(&small), [ALBUMS[0], ALBUMS[3], ALBUMS[4], ALBUMS[5]]);
    assert_eq!(small.sync(), full.sync());

    full.shell("hub restore photos/old && mkdir photos/2025 && echo f > photos/2025/f && hub sync");
    small.sync();
    assert!(small.read("photos/2025/f").is_some());
    assert_eq!(
        small.status()["excluded"],
        json!(["photos/2023", "photos/2024/june", "photos/old"])
    );
    small.run(&["include", "photos"]);
    assert_eq!(small.files(), full.files());
}

#[test]
#[ignore = "slow: ./test core"]
fn including_an_inner_directory_shares_nothing_outside_it() {
    let (full, small) = Directory::pair(&ALBUMS);
    small.run(&["exclude", "photos"]);
    small.write("photos/2023/private", "secret");
    small.write("photos/2024/new", "shared");
    for (path, script, undo) in [
        (
            "photos/private",
            "echo secret > photos/private",
            "rm photos/private",
        ),
        ("photos/empty", "mkdir photos/empty", "rmdir photos/empty"),
        ("photos/notes", "mv notes photos", "mv photos/notes ."),
        (
            "photos/cover",
            "echo secret > photos/cover",
            "printf photos/cover > photos/cover",
        ),
    ] {
        small.shell(script);
        assert_contains(
            &small.error(&["include", "photos/2024"]),
            &format!(": {path}. "),
        );
        assert_eq!(small.status()["excluded"], json!(["photos"]));
        small.shell(undo);
    }
    small.shell("hub include photos/2024 && hub sync");
    full.shell("hub sync && rm photos/2024/new");
    assert_eq!(paths(&full), ALBUMS);
}

#[test]
fn including_a_directory_fails_if_a_symlink_has_its_name() {
    let (full, small) = full_and_small();
    small.shell("ln -s elsewhere media/videos");
    assert_contains(&small.error(&["include", "media/videos"]), "in the way");
    small.shell("rm media/videos && hub sync");
    assert_eq!(small.files(), full.files());
}

#[test]
fn a_clone_with_a_misspelt_exclusion_writes_nothing_and_can_be_repeated() {
    let full = Directory::with_files(&FILES);
    let small = full.sibling("small");
    let space = text(&full.status()["space"]);
    let error = small.error(&["clone", &space, "--exclude", "videos"]);
    assert_contains(
        &small.shell(quoted_command(&error, "hub -C")),
        "media/videos",
    );
    assert!(small.files().is_empty());
    small.run(&["clone", &space, "--exclude", "./media/videos/"]);
    assert_eq!(paths(&small), ["media/list", "notes"]);
}

#[test]
#[ignore = "slow: ./test core"]
fn deleting_an_ignored_directory_deletes_nothing_until_a_named_command_decides() {
    for (remedy, is_here, is_there) in [
        ("hub exclude", false, true),
        ("hub rm media", false, false),
        ("hub restore", true, true),
    ] {
        let (full, small) = Directory::pair(&FILES);
        small.shell("echo videos/ > .hubignore && rm -r media/videos");
        small.error(&["sync"]);
        full.shell("echo edited > media/videos/a && hub sync");
        let error = small.error(&["sync"]);
        assert_contains(&error, "affects every device");
        assert!(!small.root.join("media/videos").exists());
        small.shell(quoted_command(&error, remedy));
        small.sync();
        full.sync();
        assert_eq!(small.read(FILES[2]).is_some(), is_here, "{remedy}");
        assert_eq!(full.read(FILES[2]).is_some(), is_there, "{remedy}");
    }
}

#[test]
fn ending_the_rule_of_a_deleted_directory_brings_it_back() {
    let (full, small) = Directory::pair(&FILES);
    small.shell("echo videos/ > .hubignore && rm -r media");
    small.error(&["sync"]);
    small.shell("echo other > .hubignore && hub unignore videos/ && hub sync");
    full.sync();
    assert_eq!(paths(&full)[1..], FILES[1..]);
    assert_eq!(small.files(), full.files());
}

#[test]
#[ignore = "slow: ./test core"]
fn an_edit_of_a_file_that_arrived_ignored_names_commands_that_end_the_failure() {
    for remedy in ["hub rm --cached", "hub unignore"] {
        let full = Directory::with_files(&FILES);
        full.shell("echo videos/ > .hubignore && hub sync && hub touch media/videos/new");
        let small = full.sibling("small");
        small.run(&["clone", &text(&full.status()["space"])]);
        small.write("media/videos/new", "edited");
        let error = small.error(&["sync"]);
        small.shell(&quoted_command(&error, remedy).replace("PATH", "media/videos/new"));
        small.sync();
    }
}

#[test]
#[ignore = "slow: ./test core"]
fn excluding_without_a_host_deletes_no_pack_and_says_so() {
    let directory = Directory::with_files(&[]);
    directory.shell("mkdir videos && head -c 100000 /dev/urandom > videos/1 && hub record");
    let report = directory.run(&["exclude", "videos"]);
    assert_contains(&report, "because the folder has no host");
    directory.shell("hub include videos && test -s videos/1");
}
