//! What is ignored on a device stays there until `hub unignore`.

use serde_json::json;

use super::fixture::{Directory, assert_contains};

#[test]
#[ignore = "slow: ./test core"]
fn an_untracked_path_stays_local_if_an_editor_or_git_removes_its_rule() {
    let directory = Directory::with_files(&["app/.env", "app/main.c"]);
    directory
        .shell("echo '*.o' > .hubignore && cp .hubignore ../stale && hub rm --cached app/.env");
    directory.shell("echo secret > app/.env && cp ../stale .hubignore && ! hub sync");
    directory.shell("rm app/.env && mv app shop && hub sync && echo secret > shop/.env");
    assert_contains(&directory.error(&["sync"]), "shop/.env");
    assert_eq!(directory.run(&["ls"]), ".hubignore\nshop/\nshop/main.c\n");

    directory.shell("hub unignore shop/.env /app/.env && hub sync");
    assert_eq!(directory.shell("hub cat shop/.env"), "secret\n");
    assert_eq!(directory.status()["warnings"], json!([]));
}

#[test]
#[ignore = "slow: ./test core"]
fn a_path_is_included_by_itself_even_below_an_ignored_directory() {
    let directory = Directory::with_files(&["readme"]);
    let rules = "build/\n*.key\ndist/*\n";
    directory.write(".gitignore", rules);
    directory.shell(
        "set -e; mkdir -p build/{deep,other} dist/js; touch {a,b}.key build/{x,deep/{keep,y}} dist/{c.key,js/app}
        hub sync; hub unignore a.key dist; cd build/deep; hub unignore keep; hub sync
        touch new ../new ../../dist/new; hub sync",
    );
    assert_eq!(
        directory.shell("hub ls | xargs"),
        ".gitignore a.key build/ build/deep/ build/deep/keep dist/ dist/js/ dist/js/app dist/new readme\n"
    );
    assert_eq!(directory.read(".gitignore").unwrap(), rules);
    assert_eq!(directory.read(".hubignore"), None);

    directory.shell("hub rm --cached a.key dist && hub sync && hub sync");
    assert_eq!(directory.status()["included"], json!(["build/deep/keep"]));
    assert!(!directory.run(&["ls"]).contains("a.key"));
}

#[test]
#[ignore = "slow: ./test core"]
fn a_name_means_the_file_unless_the_rule_is_asked_for() {
    let directory = Directory::with_files(&["app/main.c"]);
    directory
        .shell("echo .env > .hubignore && touch .env app/.env && hub sync && echo x > .hubignore");
    directory.shell("hub unignore .env && ! hub sync");
    assert_eq!(
        directory.run(&["ls"]),
        ".env\n.hubignore\napp/\napp/main.c\n"
    );
    directory.shell("hub unignore .env --rule && hub sync");
    assert_contains(&directory.run(&["ls"]), "app/.env");
    for name in ["app/main.c", "missing", ".hub/index"] {
        assert_contains(&directory.error(&["unignore", name]), "not an ignored path");
    }
}

/// A working directory with ignored secrets, or `None` if its disk has no birth times.
fn with_secrets() -> Option<Directory> {
    let directory = Directory::with_files(&["readme", "settings"]);
    directory.shell(
        r"set -e; printf '.env\n*.key\n.e*\n' > .gitignore; echo private/ > .hubignore; mkdir private
        echo secret | tee .env a.key private/{diary,letter}; hub sync",
    );
    directory.metadata(".env").created().ok().map(|_| directory)
}

#[test]
#[ignore = "slow: ./test core"]
fn a_renamed_secret_stays_local() {
    for (rename, path) in [
        ("mv .env old", "old"),
        ("mkdir new && mv .env new/old", "new/old"),
        ("sed -i'old*' s/secret/other/ .env", "old.env"),
        ("mv private public", "public"),
        ("mv .env x.part && hub sync && mv x.part old", "old"),
        ("mv .env .. && hub sync && mv ../.env old", "old"),
        ("mv .env one && ! hub sync && mv one two", "two"),
    ] {
        let Some(directory) = with_secrets() else {
            return;
        };
        directory.shell(rename);
        let error = directory.error(&["sync"]);
        assert!(!directory.run(&["ls"]).contains(path), "{rename}");
        assert_contains(&error, &format!(": {path}. To keep"));
        directory.run(&["unignore", path]);
        directory.sync();
        assert_contains(&directory.run(&["ls"]), path);
    }
}

#[test]
#[ignore = "slow: ./test core"]
fn a_secret_is_followed_from_init_and_from_its_untracking() {
    for start in [
        "echo env > .gitignore && hub init",
        "hub init && hub sync && hub rm --cached env",
    ] {
        let directory = Directory::new();
        directory.shell(&format!("touch env readme && {start} && mv env old"));
        if directory.metadata("old").created().is_ok() {
            assert_contains(&directory.error(&["sync"]), ": old. To keep");
        }
    }
}

#[test]
#[ignore = "slow: ./test core"]
fn copies_downloads_and_saves_through_ignored_names_are_synced() {
    let Some(directory) = with_secrets() else {
        return;
    };
    directory.shell(
        "set -e; cp .env copy; touch film.part; hub sync; mv film.part film; mv a.key renamed
        mv private/letter letter; mv .env settings; hub sync; mv settings moved; hub sync",
    );
    assert_eq!(
        directory.shell("hub ls | xargs"),
        ".gitignore .hubignore copy film letter moved readme renamed\n"
    );
    assert_eq!(directory.shell("hub cat moved"), "secret\n");
}
