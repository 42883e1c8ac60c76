//! hub leaves out what git ignores, and says so.

use serde_json::json;

use super::fixture::{Directory, assert_contains, quoted_command};

#[test]
fn nested_files_apply_without_a_repository_and_hubignore_overrides_them() {
    let directory = Directory::new();
    directory.shell(
        r"set -e; mkdir -p app/build dist
        printf '.env\n*.log\n/dist/\n' > .gitignore; printf '/build\r\n!keep.log\r\n' > app/.gitignore
        touch readme .env a.log build dist/site app/{.env,a.log,keep.log,build/out}
        hub init; echo '!dist/' > .hubignore; hub sync",
    );
    assert_eq!(
        directory.shell("hub ls | xargs"),
        ".gitignore .hubignore app/ app/.gitignore app/keep.log build dist/ dist/site readme\n"
    );
    assert_eq!(directory.status()["warnings"], json!([]));
}

#[test]
#[ignore = "slow: ./test core"]
fn a_tracked_file_syncs_its_edits_and_its_deletion_despite_a_new_rule() {
    let (alice, bob) = Directory::pair(&["a.log", "b.log", "readme"]);
    alice.shell("echo '*.log' > .gitignore && hub sync");
    bob.shell("hub sync && echo new > a.log && rm b.log && touch c.log && hub sync");
    alice.sync();
    assert_eq!(alice.shell("cat *.log"), "new\n");
    assert_eq!(alice.run(&["ls"]), ".gitignore\na.log\nreadme\n");
}

#[test]
#[ignore = "slow: ./test core"]
fn the_parents_apply_up_to_the_top_except_for_the_lines_that_ignore_the_folder() {
    let directory = Directory::new();
    directory.shell(
        r"set -e; mkdir -p repo/{.git,sub/app,data/set,all/set}; echo readme > .gitignore
        printf '*.key\n/sub/app/own\n/top\ndata/\n' > repo/.gitignore; echo '!b.key' > repo/sub/.gitignore
        printf '*\nset/*\nown\n' > repo/all/.gitignore; touch repo/{sub/app,data/set,all/set}/{readme,a.key,b.key,own,top}",
    );
    let list = |path: &str| {
        directory.shell(&format!(
            "cd {path} && hub init >&2 && hub sync >&2 && hub ls | xargs"
        ))
    };
    assert_eq!(list("repo/sub/app"), "b.key readme top\n");
    assert_eq!(list("repo/data/set"), "own readme top\n");
    assert_eq!(list("repo/all/set"), "readme top\n");
}

#[test]
#[ignore = "slow: ./test core"]
fn each_new_rule_is_named_once_with_its_author() {
    let alice = Directory::new();
    alice.shell("echo .env > .gitignore && touch .env readme");
    let notice = "The rule \".env\" in .gitignore (added on this device) leaves out .env.";
    assert_contains(&alice.shell("hub init 2>&1"), notice);
    assert_contains(&alice.shell("hub sync 2>&1"), notice);
    assert!(!alice.shell("hub sync 2>&1").contains("leaves out"));

    let bob = alice.sibling("second");
    bob.run(&["clone", alice.status()["space"].as_str().unwrap()]);
    bob.shell("echo '*.pdf' >> .gitignore && hub sync");
    alice.shell("hub sync && echo '*.o' >> .gitignore && hub sync && touch thesis.pdf a.o");
    let notices = alice.shell("hub sync 2>&1");
    assert_contains(&notices, "\"*.pdf\" in .gitignore (added by …");
    assert_contains(
        &notices,
        "\"*.o\" in .gitignore (added on this device) leaves out a.o.",
    );
}

#[test]
fn status_says_how_much_is_left_out_and_how_to_include_it() {
    let directory = Directory::with_files(&["readme"]);
    directory
        .shell(r"printf '.env\nout/\n' > .gitignore; echo four > .env; mkdir out; touch a.swp");
    assert_eq!(
        directory.status()["leftOut"],
        json!({ "files": 1, "fileBytes": 5, "directories": 1 })
    );
    let status = directory.run(&["status"]);
    assert_contains(&status, "and 1 whole directory: .env, out.");
    assert_contains(&status, "`hub unignore PATH`");
}

#[test]
#[ignore = "slow: ./test core"]
fn rules_that_ignore_everything_fail_the_sync_until_they_are_overridden() {
    for rules in [
        r"printf '.env\n*\n' > .gitignore",
        r"printf '.env\n*\n!.gitignore\n' > .gitignore",
        r"mkdir ../.git && printf '.env\nfirst/*\n' > ../.gitignore",
    ] {
        let directory = Directory::new();
        directory.shell(&format!(
            "{rules} && mkdir d && touch d/note .env && hub init"
        ));
        let error = directory.error(&["sync"]);
        assert_contains(&error, "match everything");
        directory.shell(quoted_command(
            error.split("match everything").last().unwrap(),
            "hub unignore",
        ));
        directory.sync();
        assert_eq!(directory.shell("hub ls | grep -v ignore"), "d/\nd/note\n");
    }
}

#[test]
#[ignore = "slow: ./test core"]
fn a_rule_that_another_account_removes_stays_in_force_and_makes_the_sync_partial() {
    for change in ["rm app/.gitignore", "echo other > app/.gitignore"] {
        let (alice, bob) = Directory::members(&["app/main.c"]);
        alice.shell("echo '*.key' > app/.gitignore && hub sync");
        bob.shell(&format!("hub sync && {change} && hub sync"));
        assert_contains(&alice.shell("hub sync 2>&1"), "stays in force");
        alice.shell("touch app/a.key && ! hub sync && mv app shop && ! hub sync");
        alice.shell("echo mine > shop/.gitignore && touch shop/b.key && ! hub sync");
        assert!(!alice.run(&["ls"]).contains(".key"));

        let status = alice.run(&["status"]);
        assert_contains(&status, "Partly synced");
        alice.shell(quoted_command(&status, "hub unignore '"));
        alice.sync();
        assert_eq!(alice.run(&["ls"]).matches(".key").count(), 2);
    }
}

#[test]
#[ignore = "slow: ./test core"]
fn a_negation_in_hubignore_overrides_a_rule_that_has_applied_once_it_is_accepted() {
    let directory = Directory::with_files(&["app/main.c"]);
    directory
        .shell("echo dist/ > app/.gitignore && mkdir app/dist && touch app/dist/site && hub sync");
    directory.write(".hubignore", "!dist/\n");
    assert_contains(&directory.error(&["sync"]), ": app/dist. To keep");
    directory.run(&["unignore", "!dist/"]);
    directory.sync();
    assert_contains(&directory.run(&["ls"]), "app/dist/site");
}

#[test]
#[ignore = "slow: ./test core"]
fn the_exclude_file_of_each_repository_applies_and_is_named_as_local() {
    let directory = Directory::new();
    directory.shell(
        r"set -e; mkdir -p ../.git/info nested/.git/info linked
        printf '.env\n*.key\n' > ../.git/info/exclude; echo '!b.key' > ../.gitignore; echo own >> ../.gitignore
        echo /token > ../list; ln -s ../../../../list nested/.git/info/exclude
        mkdir -p ../main/{info,worktrees/w}; echo /local > ../main/info/exclude
        echo ../.. > ../main/worktrees/w/commondir; echo 'gitdir: ../../main/worktrees/w' > linked/.git
        touch .env a.key b.key own token nested/{token,local} linked/{token,local}; hub init",
    );
    let notices = directory.shell("hub sync 2>&1");
    for file in [
        "../.git/info/exclude",
        "nested/.git/info/exclude",
        "../.gitignore",
    ] {
        assert_contains(&notices, &format!("in {file} (only on this device"));
    }
    assert_eq!(
        directory.shell("hub ls | xargs"),
        "b.key linked/ linked/token nested/ nested/local token\n"
    );

    directory.shell("rm -r nested/.git && ! hub sync");
    assert!(!directory.run(&["ls"]).contains("nested/token"));
}

#[test]
fn braces_are_literal_as_in_git() {
    let directory = Directory::with_files(&[]);
    directory.write(".gitignore", "{a,b}\n{{name}}/\nc[{]\n\\{d\n");
    directory.shell("mkdir {{name}} && touch a b '{a,b}' 'c{' '{d' && hub record");
    assert_eq!(directory.run(&["ls"]), ".gitignore\na\nb\n");
}

#[test]
#[ignore = "slow: ./test core"]
fn the_sync_that_brings_a_rule_records_no_new_file_that_it_matches() {
    for file in [".gitignore", "app/.gitignore", ".hubignore"] {
        let (alice, bob) = Directory::pair(&["app/main.c"]);
        bob.shell(&format!(
            "echo .env > {file} && echo bob > app/both && hub sync"
        ));
        let output = alice.shell(
            "mkdir app/new && echo alice | tee app/{.env,main.c,both,new/.env,new/note} && hub sync 2>&1",
        );
        assert_contains(&output, "leaves out app/.env, app/new/.env.");
        bob.sync();
        assert_eq!(bob.shell("find app -name .env"), "");
        assert_eq!(bob.shell("cat app/main.c app/new/note"), "alice\nalice\n");
        assert_eq!(bob.shell("cat app/both* | sort"), "alice\nbob\n");
        assert_eq!(alice.status()["changes"], json!([]));
    }
}

#[test]
#[ignore = "slow: ./test core"]
fn the_global_excludes_apply_inside_repositories_and_are_named() {
    let directory = Directory::with_files(&[]);
    directory.shell(
        r"set -e; echo .envrc > ~/excludes; printf '[core]\nexcludesFile = ~/excludes\n' > ~/.gitconfig
        mkdir -p project/{.git,sub} plain; touch {project,project/sub,plain}/.envrc; hub sync",
    );
    assert_eq!(
        directory.shell("hub ls | xargs"),
        "plain/ plain/.envrc project/ project/sub/\n"
    );
    let file = directory.home.path().join("excludes");
    assert_contains(&directory.run(&["status"]), file.to_str().unwrap());
}

#[test]
#[ignore = "slow: ./test core"]
fn a_gitignore_can_be_a_symlink() {
    let (alice, bob) = Directory::members(&["app/main.c"]);
    alice.shell(
        "echo .env > rules && ln -s ../rules app/.gitignore && touch app/{.env,new} && hub sync",
    );
    bob.shell("hub sync && touch app/.env && hub sync && echo other > rules && ! hub sync");
    alice.shell("rm app/.env && hub sync && mkdir app/sub && touch app/sub/.env && ! hub sync");
    assert_eq!(
        alice.shell("hub ls | xargs"),
        "app/ app/.gitignore app/main.c app/new app/sub/ rules\n"
    );
}

#[test]
fn a_rule_that_matches_a_tracked_file_is_named_once() {
    let directory = Directory::with_files(&["app/.env"]);
    let warning = directory.shell("echo .env > app/.gitignore && hub sync 2>&1");
    assert_contains(&warning, "\".env\" in app/.gitignore matches tracked paths");
    assert_contains(&warning, "`hub rm --cached app/.env`");
    assert!(!directory.shell("hub sync 2>&1").contains("tracked paths"));
}

/// A folder with a repository, and two files of excludes beside it.
fn with_repository() -> Directory {
    testkit::services::require("git");
    let directory = Directory::with_files(&[]);
    directory.shell(
        r"set -e; git init -q app; echo .env > ~/'my excludes'; printf '!.env\nlocal\n' > ~/other
        touch app/{.env,local,main.c}",
    );
    directory
}

#[test]
#[ignore = "needs git"]
fn git_decides_where_the_global_excludes_are() {
    let set = "git config --global core.excludesFile '~/my excludes'";
    let include = format!("{set}; mv ~/.gitconfig ~/more; git config --global");
    let all = "app/ app/local app/main.c\n";
    for (setting, files) in [
        (format!("{set}; sed -i '$s/$/ # mine/' ~/.gitconfig"), all),
        (format!("{include} include.path more"), all),
        (format!("{include} includeIf.gitdir:app/.path more"), all),
        (
            set.replace(
                "--global",
                "--global --add core.excludesFile ~/other; git config --global --add",
            ),
            all,
        ),
        (
            "git -C app config core.excludesFile '../../my excludes'".to_owned(),
            all,
        ),
        (
            "mkdir -p ~/.config/git; mv ~/my* ~/.config/git/ignore".to_owned(),
            all,
        ),
        (
            format!("{include} include.path more; git -C app config core.excludesFile ~/other"),
            "app/ app/main.c\n",
        ),
    ] {
        let directory = with_repository();
        directory.shell(&format!("set -e; {setting}; hub sync"));
        assert_eq!(directory.shell("hub ls | xargs"), files, "{setting}");
    }
}

#[test]
#[ignore = "needs git"]
fn the_last_global_excludes_stay_if_git_fails_and_apply_without_git() {
    for git in ["exit 128", "exec /bin/sleep 600", ""] {
        let directory = with_repository();
        directory
            .shell("echo .env > ~/plain; git config --global core.excludesFile ~/plain; hub sync");
        directory.write("../bin/git", format!("#!/bin/sh\n{git}\n"));
        directory.shell(match git {
            "" => "rm ~/bin/git",
            _ => "chmod +x ~/bin/git; rm ~/.gitconfig",
        });
        directory.shell(
            "mkdir app/new; touch app/new/{.env,file}; hub=$(type -p hub); PATH=~/bin $hub sync",
        );
        assert_eq!(
            directory.shell("hub ls | xargs"),
            "app/ app/local app/main.c app/new/ app/new/file\n"
        );
    }
}

#[test]
#[ignore = "needs git"]
fn git_is_not_asked_about_synced_files_that_look_like_a_repository() {
    let directory = with_repository();
    directory.shell(
        "set -e; git init -q --bare bare; git -C bare config core.excludesFile ~/other
        touch bare/local; hub sync",
    );
    assert_contains(&directory.run(&["ls"]), "bare/local");
}

#[test]
#[ignore = "needs git"]
fn the_manuals_recipe_for_a_git_project_on_two_devices_gives_both_the_same_status() {
    testkit::services::require("git");
    let manual = include_str!("../../../../../../docs/hub.md");
    let (_, section) = manual
        .split_once("### A git project on two devices")
        .unwrap();
    let recipes: Vec<&str> = section
        .split("```")
        .filter_map(|part| part.strip_prefix("sh\n"))
        .collect();
    let (laptop, desktop) = Directory::pair(&["app/main.c", "app/notes"]);
    laptop.shell(
        "set -e; git config --global user.name test; git config --global user.email test@example.com
        git init -q --bare ~/origin; cd app; git init -b main; git remote add origin ~/origin
        echo '*.pem' > .gitignore; touch {key,mine}.pem; git add -f .",
    );

    // hub neither records what it ignores, nor writes a link to the outside.
    for round in 0..3 {
        laptop.shell(&format!(
            "set -e; cd app; echo {round} | tee main.c new{round} key.pem 'ä {round}.pem' Thumbs.db
            ln -sfn /opt/{round} link; git add -f .; git commit -m change
            git push -u origin main; echo uncommitted >> notes; hub sync"
        ));
        desktop.sync();
        let recipe = recipes[round.min(1)];
        desktop.shell(&format!("set -e; cd app; URL=~/origin\n{recipe}"));
        let state = "cd app && git rev-parse HEAD && git status --short --branch";
        assert_eq!(desktop.shell(state), laptop.shell(state));
        assert_contains(&desktop.shell(state), " M notes");
        assert_eq!(desktop.read("app/key.pem"), laptop.read("app/key.pem"));
        desktop.sync();
        laptop.sync();
        assert_eq!(desktop.shell(state), laptop.shell(state));
        assert_eq!(laptop.shell("cd app && git status --short"), " M notes\n");
        assert_eq!(desktop.status()["conflicts"], json!([]));
    }

    // The recipe overwrites no edit that only this device has, whether or not it is committed.
    desktop.shell(
        "cd app; echo own | tee mine.pem key.pem; git commit -m unpushed mine.pem; hub sync",
    );
    laptop.shell("cd app; echo 2 > key.pem; git commit -am change; git push");
    desktop.shell(&format!("set -e; cd app\n{}", recipes[1]));
    assert_eq!(desktop.shell("cat app/{mine,key}.pem"), "own\nown\n");
}

#[tokio::test]
#[ignore = "needs git"]
async fn a_new_path_obeys_the_excludes_that_git_names_now() {
    let directory = with_repository();
    directory.shell("rm app/{.env,local}; hub sync");
    let _watcher = super::watch::Watcher::start(&directory).await;
    for (setting, name) in [("--global", "users"), ("--local", "repos")] {
        directory.shell(&format!(
            "set -e; cd app; echo {name}.key > ~/{name}
            git config {setting} core.excludesFile ~/{name}; touch {name}.key {name}
            for _ in $(seq 300); do hub ls | grep -q '{name}$' && exit; sleep 0.2; done; false"
        ));
        assert!(!directory.run(&["ls"]).contains(".key"), "{setting}");
    }
}

#[test]
#[ignore = "needs git"]
fn new_paths_wait_if_git_has_never_answered() {
    let directory = with_repository();
    directory.write("../bin/git", "#!/bin/sh\nexit 128\n");
    let failing = "hub=$(type -p hub); PATH=~/bin $hub sync 2>&1";
    let output = directory.shell(&format!("chmod +x ~/bin/git; touch top; {failing}; true"));
    assert_contains(&output, "git fails");
    assert_eq!(directory.shell("hub ls | xargs"), "app/ top\n");

    // An answer without any rule counts too, and git has none for a broken link to a repository.
    directory.shell("mkdir copy; echo 'gitdir: ../gone' > copy/.git; touch copy/file; hub sync");
    directory.shell(&format!("touch app/new; {failing}"));
    assert_contains(&directory.run(&["ls"]), "app/new\ncopy/\ncopy/file\n");
}
