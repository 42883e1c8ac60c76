//! Joining someone's folder neither uploads nor exposes anything.

use super::fixture::{Directory, assert_contains};

#[test]
#[ignore = "slow: ./test core"]
fn a_clone_from_an_invite_shares_existing_files_only_with_merge() {
    let alice = Directory::with_files(&["readme"]);
    alice.shell("echo .env > .gitignore && hub sync --mirror ../drive");
    let invite = alice.run(&["invite"]);
    let bob = alice.sibling("documents");
    bob.shell("touch taxes .env");
    let clone = [
        "clone",
        invite.trim(),
        ".",
        "--mirror",
        "../drive",
        "--folder",
        "../bob",
    ];
    assert_contains(&bob.error(&clone), "`--merge`");
    assert_eq!(bob.shell("ls -A | xargs; test ! -e ../bob"), ".env taxes\n");

    bob.run(&[&clone[..], &["--merge"]].concat());
    alice.sync();
    assert_eq!(alice.run(&["ls"]), ".gitignore\nreadme\ntaxes\n");
}

#[test]
fn a_directory_that_a_clone_creates_is_private() {
    let alice = Directory::with_files(&["readme"]);
    let space = alice.status()["space"].as_str().unwrap().to_owned();
    alice.shell(&format!(
        "umask 022 && mkdir ../shared && hub clone {space} ../shared && hub clone {space} ../new"
    ));
    assert_eq!(
        (alice.mode("../new"), alice.mode("../shared")),
        (0o700, 0o755)
    );
}

#[test]
#[ignore = "slow: ./test core"]
fn a_clone_leaves_out_what_either_version_of_a_gitignore_ignores() {
    // The directory's own version is an outdated one, or an unrelated one.
    for own_rules in ["*.log\n", "*.log\n*.o\n"] {
        let alice = Directory::with_files(&["readme"]);
        alice.shell("echo '*.log' > .gitignore && hub sync && echo .env > .gitignore && hub sync");
        let old = alice.sibling("old");
        old.write(".gitignore", own_rules);
        old.shell("touch .env a.log note");
        // Only one of the versions stays visible, so the clone is incomplete.
        let space = alice.status()["space"].as_str().unwrap().to_owned();
        old.shell(&format!("! hub clone {space} . --merge"));
        assert_contains(&old.error(&["sync"]), "hub unignore");
        assert_eq!(old.shell("hub ls | grep -v gitignore"), "note\nreadme\n");
    }
}

#[test]
#[ignore = "slow: ./test core"]
fn a_clone_by_name_compares_the_directory_with_the_mirrors_version() {
    let alice = Directory::with_files(&["readme"]);
    alice.shell("hub sync --mirror ../drive && hub member recovery-code > ../code");
    let laptop = alice.sibling("laptop");
    let account = "--folder ../laptop-account --state ../laptop-state";
    let clone = format!("hub clone first --mirror ../drive {account}");
    laptop.shell(&format!(
        "hub member recover ../drive --passphrase-file ../code {account}"
    ));

    alice.shell("echo later > later && hub sync && mkdir ../copy && cp * ../copy");
    laptop.shell(&format!("{clone} ../copy"));

    let error = laptop.shell(&format!("echo private > tax && ! {clone} . 2>&1"));
    assert_contains(&error, "add `--merge`");
    alice.sync();
    assert_eq!(alice.run(&["ls"]), "later\nreadme\n");
}
