//! hub obeys only a `.hub` directory that the user owns, and that nobody else can write to.

use super::fixture::{Directory, assert_contains, quoted_command, text};

/// Checks that the commands refuse the working directory from a subdirectory, and that the printed
/// override works.
#[track_caller]
fn assert_refused_until_overridden(directory: &Directory, space: &str, cause: &str) {
    let commands: [&[&str]; 6] = [
        &["-C", "below", "sync"],
        &["-C", "below", "status"],
        &["-C", "below", "folders"],
        &["-C", "below", "member", "spaces"],
        &["init"],
        &["clone", space, "."],
    ];
    for command in commands {
        assert_contains(&directory.error(command), cause);
    }
    let error = directory.error(&["sync"]);
    directory.shell(&format!(
        "{} && hub sync",
        quoted_command(&error, "export ")
    ));
}

#[test]
fn a_state_directory_that_others_can_write_to_is_refused() {
    let directory = Directory::with_files(&["below/secret"]);
    let space = text(&directory.status()["space"]);
    for mode in ["770", "707"] {
        directory.shell(&format!("chmod {mode} .hub"));
        assert_refused_until_overridden(&directory, &space, "is writable by other users");
    }
    directory.shell(quoted_command(&directory.error(&["sync"]), "chmod "));
    directory.sync();
}

#[test]
#[ignore = "needs root"]
fn another_users_state_directory_or_link_is_refused_as_root() {
    let directory = Directory::with_files(&["below/secret"]);
    let space = text(&directory.status()["space"]);
    directory.shell("chown 1234 .hub");
    assert_refused_until_overridden(&directory, &space, "belongs to another user");

    directory.shell("chown 0 .hub");
    let shared = directory.sibling("shared");
    shared.shell("ln -s ../first/.hub .hub && chown -h 1234 .hub");
    assert_contains(&shared.error(&["checkout"]), "belongs to another user");
    assert!(shared.files().is_empty());
}

#[test]
fn a_synced_directory_that_was_renamed_to_the_state_directory_is_refused() {
    let private = Directory::with_files(&["secret"]);
    let shared = private.sibling("shared");
    shared.shell("chmod 777 . && mkdir -m 755 .hub && cp ../first/.hub/{config,index} .hub");
    assert_contains(&shared.error(&["checkout"]), "was not created by hub");
    shared.shell("chmod 700 .hub && mkdir .hub/.hub");
    assert_contains(&shared.error(&["checkout"]), "was not created by hub");

    private.shell("chmod 777 .");
    private.sync();
}
