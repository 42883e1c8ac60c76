//! The arguments of `rm` and `exclude`: several paths, wildcards, and new paths that must stay
//! private.

use super::fixture::{Directory, assert_contains, quoted_command};

#[test]
#[ignore = "slow: ./test core"]
fn a_new_path_at_or_below_an_argument_prevents_the_recording() {
    let a = Directory::with_files(&["photos/old", "notes.txt"]);
    let version = a.record();
    a.shell(
        "mkdir taxes photos/private && echo secret | tee taxes/return photos/private/1 new.txt",
    );
    let files = a.files();
    for (command, new) in [
        (&["exclude", "taxes"][..], "taxes"),
        (&["exclude", "photos"], "photos/private"),
        (&["rm", "taxes"], "taxes"),
        (&["rm", "taxes/return"], "taxes/return"),
        (&["rm", "notes.txt", "photos"], "photos/private"),
        (&["rm", "*.txt"], "new.txt"),
    ] {
        let error = a.error(command);
        for part in [&format!(": {new}. "), ".hubignore", "`hub sync`"] {
            assert_contains(&error, part);
        }
    }
    for command in [
        &["exclude", "taxs"][..],
        &["rm", "taxs"],
        &["rm", "--cached", "taxs"],
    ] {
        assert_contains(&a.error(command), "is not a");
    }
    assert_eq!(a.status()["version"], version);
    assert_eq!(a.files(), files);

    a.write(".hubignore", "private\ntaxes\n");
    assert_contains(&a.run(&["exclude", "photos"]), "Recorded 2 changes");
    assert_eq!(
        a.run(&["ls"]),
        ".hubignore\nnew.txt\nnotes.txt\nphotos/\nphotos/old\n"
    );
}

#[test]
#[ignore = "slow: ./test core"]
fn an_unrecorded_rename_is_no_new_path_and_hides_none() {
    for command in ["exclude", "rm"] {
        let a = Directory::with_files(&["photos/old"]);
        a.shell("mv photos pictures && echo secret > pictures/new");
        assert_contains(&a.error(&[command, "pictures"]), ": pictures/new. ");
        a.shell(&format!("rm pictures/new && hub {command} pictures"));
        assert!(a.files().is_empty());
    }
}

#[test]
fn removing_an_excluded_directory_releases_none_of_its_new_files() {
    let a = Directory::with_files(&["media/videos/old"]);
    a.run(&["exclude", "media/videos"]);
    a.write("media/videos/new", "secret");
    a.run(&["exclude", "media/videos"]);
    assert_contains(&a.shell("hub rm media 2>&1"), "hub unignore");
    assert_contains(&a.error(&["sync"]), "media/videos");
    assert_eq!(a.run(&["ls"]), "");
    assert_eq!(a.files(), ["media/videos/new=secret"]);
}

#[test]
#[ignore = "slow: ./test core"]
fn untracking_records_no_new_path_or_content_of_its_arguments() {
    let (a, b) = Directory::pair(&["build/out", "env", "photos/old"]);
    a.shell(
        "mv photos pictures && mkdir taxes build/private
        echo secret | tee taxes/return build/private/key pictures/new env && echo public > other",
    );
    let files = a.files();
    a.run(&["rm", "--cached", "taxes", "build", "pictures", "env"]);
    a.sync();
    assert_eq!(a.files()[1..], files);
    assert_eq!(a.run(&["ls"]), ".hubignore\nother\n");

    b.run(&["checkout"]);
    let log = b.run(&["log"]);
    for word in ["taxes", "private", "pictures/new", "modified"] {
        assert!(!log.contains(word), "{log}");
    }
    assert!(b.files().iter().any(|file| file.ends_with("=photos/old")));
}

#[test]
#[ignore = "slow: ./test core"]
fn untracking_a_renamed_path_holds_on_a_device_that_has_its_old_name() {
    for (rename, kept, has_rule) in [
        ("mv notes mine", "notes", true),
        ("mv d mine", "d/f", true),
        ("hub mkdir mine && mv notes mine", "notes", true),
        ("hub mv notes mine", "notes", false),
        ("hub mv d mine", "d/f", false),
        ("hub mv d/f mine && hub mv d e", "e/f", false),
    ] {
        let (a, b) = Directory::pair(&["d/f", "notes"]);
        b.shell(&format!("{rename} && hub rm --cached mine"));
        let version = b.sync();
        a.run(&["checkout"]);
        assert_eq!(a.output(&["sync"]).status.success(), has_rule, "{rename}");
        assert_eq!(b.sync(), version, "{rename}");
        assert!(a.read(kept).is_some() && b.read(kept).is_none(), "{rename}");
    }
}

#[test]
#[ignore = "slow: ./test core"]
fn one_printed_command_records_the_deletions_under_a_late_rule() {
    let (a, b) = Directory::pair(&["m/x.py", "m/x.pyc", "n/deep/x.pyc", "x.pyc"]);
    a.shell("echo '*.pyc' > .hubignore && rm m/x.pyc n/deep/x.pyc x.pyc && echo ignored > y.pyc");
    a.shell(quoted_command(&a.error(&["sync"]), "hub rm '"));
    assert_eq!(a.sync(), b.sync());
    assert_eq!(b.files(), [".hubignore=*.pyc\n", "m/x.py=m/x.py"]);
    assert!(a.read("y.pyc").is_some());
}

#[test]
#[ignore = "slow: ./test core"]
fn a_wildcard_matches_only_plain_files_and_every_argument_must_match() {
    let a = Directory::with_files(&[
        ".hubignore",
        "a*",
        "ab",
        "d*/f",
        "de/f",
        "de/g",
        "gone",
        "r1.txt",
        "r[1].txt",
        "videos/film",
    ]);
    a.run(&["exclude", "videos"]);
    a.shell("rm gone && hub rm 'r[1].txt' 'a*' gone");
    let version = a.record();
    for argument in [
        "r[1].txt", "r?.txt", "r[1]*", "*.md", "videos/*", "v*", ".hub*", "*/", "d*/g",
    ] {
        a.error(&["rm", "ab", argument]);
        a.error(&["rm", "--cached", "ab", argument]);
    }
    assert_eq!(a.record(), version);

    a.run(&["-C", "de", "rm", "*", "f"]);
    assert_eq!(
        a.run(&["ls"]),
        ".hubignore\nab\nd*/\nd*/f\nde/\nr1.txt\nvideos/\nvideos/film\n"
    );
    a.run(&["rm", "**", "d*"]);
    assert_eq!(a.run(&["ls"]), ".hubignore\nde/\nvideos/\nvideos/film\n");
}

#[test]
#[ignore = "slow: ./test core"]
fn a_wildcard_shares_no_new_path_in_a_directory_that_it_covers() {
    let a = Directory::with_files(&["taxes/2023/return", "taxes/note"]);
    let version = a.record();
    a.shell("mkdir taxes/2024 && echo secret | tee taxes/2023/late taxes/2024/return");
    for command in [&["rm", "taxes/*"][..], &["rm", "--cached", "taxes/*"]] {
        assert_contains(&a.error(command), ": taxes/2023/late, taxes/2024. ");
    }
    assert_eq!(a.status()["version"], version);

    a.run(&["rm", "--cached", "taxes/*", "taxes/2024", "taxes/*/late"]);
    a.sync();
    assert_eq!(
        a.run(&["ls"]),
        ".hubignore\ntaxes/\ntaxes/2023/\ntaxes/2023/return\n"
    );
}

#[test]
fn a_renamed_file_is_matched_by_its_new_name() {
    let a = Directory::with_files(&["moved", "kept"]);
    a.shell("mv moved there");
    a.error(&["rm", "moved"]);
    a.run(&["rm", "th*"]);
    assert_eq!(a.files(), ["kept=kept"]);
}

#[test]
#[ignore = "slow: ./test core"]
fn untracking_many_files_never_makes_the_rules_unusable() {
    let a = Directory::with_files(&["a.log", "b.log", "c.txt"]);
    let comment = "#".repeat(64 * 1024 - 10);
    a.write(".hubignore", &comment);
    assert_contains(&a.error(&["rm", "--cached", "*.log"]), "a wildcard");
    assert_eq!(a.read(".hubignore").unwrap(), comment);

    a.write(".hubignore", "a.*");
    a.shell("hub rm --cached '*.log' && hub sync");
    assert_eq!(a.read(".hubignore").unwrap(), "a.*\n/b.log\n");
    assert_eq!(a.run(&["ls"]), ".hubignore\nc.txt\n");
    assert_eq!(a.files().len(), 4);
}
