//! The user's global excludes cover a project on every device, whether or not it has `.git` there.

use serde_json::json;
use testkit::services::require;
use testkit::{eventually, eventually_eq};

use super::fixture::{Directory, assert_contains, text};
use super::watch::Watcher;

const EXCLUDE: &str = "mkdir -p ~/.config/git; printf '.envrc\n/top\n' > ~/.config/git/ignore";

fn files(directory: &Directory) -> String {
    directory.shell("hub ls | grep -v -e ignore -e /$ | xargs")
}

#[test]
#[ignore = "slow: ./test core"]
fn they_apply_once_from_the_topmost_gitignore_and_are_its_weakest_source() {
    let (laptop, desktop) = Directory::pair(&["app/sub/main.c", "open/sub/main.c", "plain/note"]);
    laptop.shell(&format!(
        "set -e; {EXCLUDE}; mkdir app/.git; touch {{app,app/sub,open/sub}}/.gitignore
        echo '!.envrc' > open/.gitignore; hub sync"
    ));
    desktop.sync();
    let notices =
        desktop.shell("touch {app,app/sub,open/sub,plain}/.envrc {app,app/sub}/top; hub sync 2>&1");
    assert_contains(&notices, ".config/git/ignore (only on this device");
    assert_eq!(
        files(&desktop),
        "app/sub/main.c app/sub/top open/sub/.envrc open/sub/main.c plain/.envrc plain/note\n"
    );
}

#[test]
#[ignore = "slow: ./test core"]
fn a_tracked_file_keeps_syncing_in_a_clone_but_one_that_a_member_has_planted_is_held() {
    let (laptop, bob) = Directory::members(&["app/.gitignore"]);
    laptop.shell("touch app/.envrc && hub sync");
    bob.shell("hub sync && touch app/top && hub sync");
    laptop.shell(&format!("hub sync; {EXCLUDE}"));

    let desktop = laptop.sibling("desktop");
    let space = text(&laptop.status()["space"]);
    desktop.run(&["clone", &space, ".", "--mirror", "../drive"]);
    desktop.shell("echo edit | tee app/.envrc app/top");
    assert_contains(&desktop.error(&["sync"]), "\"app/top\" is not recorded");
    laptop.sync();
    assert_eq!(laptop.shell("cat app/.envrc app/top"), "edit\n");
}

#[test]
#[ignore = "slow: ./test core"]
fn they_cover_the_files_that_a_clone_finds() {
    let laptop = Directory::with_files(&["app/.gitignore"]);
    let desktop = laptop.sibling("desktop");
    let space = text(&laptop.status()["space"]);
    desktop.shell(&format!(
        "set -e; {EXCLUDE}; mkdir app; touch app/{{.envrc,new}}; hub clone {space} . --merge; hub sync"
    ));
    assert_eq!(files(&desktop), "app/new\n");
}

#[test]
#[ignore = "slow: ./test core"]
fn they_are_kept_if_another_account_takes_them_away() {
    for (change, secret) in [
        ("rm app/.gitignore", "app/sub/.envrc"),
        ("echo '!.envrc' > app/.gitignore", "app/.envrc"),
        ("echo '!.envrc' > .gitignore", "app/.envrc"),
        ("touch .gitignore", "app/top"),
        ("mv app/sub out", "out/.envrc"),
        ("mv app shop; rm shop/.gitignore", "shop/.envrc"),
    ] {
        let (ann, bob) = Directory::members(&["app/sub/main.c"]);
        ann.shell(&format!("{EXCLUDE}; touch app/.gitignore; hub sync"));
        bob.shell(&format!("set -e; hub sync; {change}; hub sync"));
        ann.shell(&format!("hub sync && touch {secret}"));
        assert_contains(&ann.error(&["sync"]), "stay in force");
        assert_eq!(ann.status()["stillIgnored"], json!([secret]), "{change}");
    }
}

#[test]
#[ignore = "slow: ./test core"]
fn they_end_with_a_gitignore_that_this_account_removes() {
    let (laptop, desktop) = Directory::pair(&["app/main.c", "old/main.c"]);
    laptop.shell(&format!(
        "{EXCLUDE}; touch {{app,old}}/.gitignore; hub sync"
    ));
    desktop.shell("hub sync && touch old/.envrc && hub sync");
    laptop.shell("rm -r app/.gitignore old && hub sync");
    desktop.shell("hub sync && touch app/.envrc && hub sync");
    assert_eq!(files(&desktop), "app/.envrc app/main.c\n");
    assert_eq!(desktop.status()["leftOver"], json!(["old/.envrc"]));
}

#[test]
#[ignore = "needs git"]
fn a_service_without_the_shells_environment_uses_the_file_that_was_last_found() {
    require("git");
    for setting in [
        "echo .envrc > ~/xdg/git/ignore",
        r"echo .envrc > ~/xdg/list; printf '[core]\nexcludesFile = ~/xdg/list\n' > ~/xdg/git/config",
    ] {
        let directory = Directory::new();
        directory.shell(&format!(
            "mkdir -p ~/xdg/git; {setting}; XDG_CONFIG_HOME=~/xdg hub init"
        ));
        directory.shell(
            "set -e; git init -q repo; mkdir app; touch app/.gitignore {app,repo}/{.envrc,a}; hub sync",
        );
        assert_eq!(files(&directory), "app/a repo/a\n");
        assert_contains(&directory.run(&["status"]), "/xdg/");

        directory.shell("rm -r ~/xdg {app,repo}/.envrc; hub sync");
        directory.shell("mkdir app/new; touch app/new/.envrc; hub sync");
        assert_eq!(files(&directory), "app/a app/new/.envrc repo/a\n");
    }
}

#[test]
#[ignore = "needs git"]
fn a_save_runs_git_as_often_with_forty_repositories_as_with_one() {
    require("git");
    let calls = [1, 40].map(|count| {
        let (laptop, desktop) = Directory::pair(&[]);
        laptop.shell(&format!(
            "set -e; echo '*.key' > ~/own; for n in $(seq {count}); do
                git init -q $n; git -C $n config core.excludesFile ~/own; touch $n/{{.gitignore,main.c}}
            done; hub sync"
        ));
        desktop.shell("hub sync && touch 1/arriving && hub sync");
        ["true", "echo edit > 1/main.c", "touch 1/{new,a.key}", "rm 1/new"].map(|save| {
            laptop.shell(&format!(
                "set -e; {save}; : > ~/trace; GIT_TRACE=~/trace hub sync >&2; grep -c 'git config' ~/trace"
            ))
        })
    });
    assert_eq!(calls[0], calls[1]);
}

#[test]
#[ignore = "needs git"]
fn a_rule_ends_when_its_repository_names_another_file() {
    require("git");
    let directory = Directory::with_files(&[]);
    directory.shell(
        "set -e; git init -q app; echo '*.key' > ~/own; git -C app config core.excludesFile ~/own; hub sync
        git -C app config core.excludesFile /dev/null; touch app/a.key; hub sync || hub unignore --all; hub sync",
    );
    assert_eq!(files(&directory), "app/a.key\n");
}

#[tokio::test]
#[ignore = "needs git"]
async fn a_failure_of_git_stops_only_a_new_repository_and_only_until_git_answers() {
    require("git");
    let directory = Directory::with_files(&[]);
    directory.shell(&format!(
        "set -e; {EXCLUDE}; touch .gitignore; hub sync; rm .gitignore; hub sync
        git init -q repo; mkdir app; touch app/.gitignore {{app,repo}}/{{.envrc,a}}; echo [ > ~/.gitconfig"
    ));
    assert_contains(&directory.error(&["sync"]), "\"repo/.git\": ");
    assert_eq!(files(&directory), "app/a\n");

    let _watcher = Watcher::start(&directory).await;
    eventually!(
        directory
            .read("../first.log")
            .unwrap()
            .contains("git fails")
    );
    directory.shell("rm ~/.gitconfig");
    eventually_eq!(files(&directory), "app/a repo/a\n");
}

#[test]
#[ignore = "slow: ./test core"]
fn an_unusable_file_of_excludes_is_named() {
    let directory = Directory::with_files(&["app/.gitignore"]);
    directory.write("../.config/git/ignore", b"k\0e\0y\0");
    directory.write("app/key", "key");
    assert_contains(&directory.error(&["sync"]), "/.config/git/ignore\": ");
    assert_eq!(files(&directory), "\n");
}
