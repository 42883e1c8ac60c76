//! An ignore file that cannot be read as it was meant protects its files all the same.

use super::fixture::{Directory, assert_contains};

const UTF_16: &[u8] = b"\xff\xfek\0e\0y\0\r\0\n\0";

#[test]
#[ignore = "slow: ./test core"]
fn new_files_below_it_wait_until_it_is_corrected() {
    for (file, content, cause) in [
        (".hubignore", UTF_16, "NUL"),
        (".hubignore", b"other\rkey\r", "CR"),
        ("app/.gitignore", UTF_16, "NUL"),
        ("app/.gitignore", b"other\rkey\r", "CR"),
    ] {
        let directory = Directory::with_files(&["app/edited", "app/deleted", "app/lib/code"]);
        directory.write(file, content);
        directory.shell(
            "touch outside app/{key,new}; echo 2 > app/edited; rm app/deleted; mv app/lib app/src",
        );
        let error = directory.error(&["sync"]);
        assert_contains(&error, &format!("{file:?}: its rules cannot be used"));
        assert_contains(&error, cause);
        assert_contains(&directory.run(&["status"]), "Partly synced");
        assert_eq!(
            directory.shell("hub ls | grep ^app | grep -v ignore | xargs; hub cat app/edited"),
            "app/ app/edited app/lib/ app/lib/code\n2\n"
        );
        assert_eq!(
            directory.run(&["ls"]).contains("outside"),
            file != ".hubignore"
        );

        directory.write(file, "key\n");
        directory.sync();
        assert_eq!(directory.run(&["cat", file]), "key\n");
        assert_eq!(
            directory.shell("hub ls | grep -v ignore | xargs"),
            "app/ app/edited app/new app/src/ app/src/code outside\n"
        );
    }
}

#[test]
fn an_untracking_does_not_make_it_look_usable() {
    let directory = Directory::with_files(&["env"]);
    directory.write(".hubignore", "other\rkey\r");
    assert_contains(&directory.error(&["rm", "--cached", "env"]), "CR");
    assert_eq!(directory.read(".hubignore").unwrap(), "other\rkey\r");
}

#[test]
fn one_in_an_ignored_directory_does_not_matter() {
    let directory = Directory::with_files(&["vendor/code", "readme"]);
    directory.write("vendor/.gitignore", UTF_16);
    directory.shell("! hub sync && echo vendor/ > .hubignore && hub sync");
}

#[test]
fn a_leading_dot_in_hubignore_means_the_top_directory() {
    let directory = Directory::with_files(&["app/main.c"]);
    directory.shell(r"printf './secret\n./*.key\n!./a.key\n' > .hubignore; touch {.,app}/secret {a,b}.key; hub sync");
    assert_eq!(
        directory.shell("hub ls | xargs"),
        ".hubignore a.key app/ app/main.c app/secret\n"
    );
}
