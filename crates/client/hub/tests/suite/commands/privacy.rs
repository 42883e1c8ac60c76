//! The user's own changes of the ignore rules stop no backup, and share no file that was private.

use serde_json::json;

use super::fixture::{Directory, assert_contains};

#[test]
#[ignore = "slow: ./test core"]
fn files_return_after_a_visit_to_a_commit_that_ignored_them() {
    let (laptop, desktop) = Directory::pair(&["docs/guide", "docs/api/index", "readme"]);
    laptop.shell("touch docs/.keep && hub sync && cp -r docs .. && rm -r docs");
    laptop.shell("echo docs/ > .gitignore && hub sync");
    desktop.sync();
    laptop.shell("mkdir docs && echo secret > docs/built && hub sync");

    laptop.shell("rm .gitignore && cp -r ../docs .");
    assert_contains(&laptop.error(&["sync"]), ": docs/built. To keep");
    desktop.shell("hub sync && echo edited > docs/guide && echo new > docs/new && hub sync");
    laptop.shell("rm docs/built && hub sync");
    assert_eq!(laptop.files(), desktop.files());
    assert_eq!(
        laptop.shell("cat docs/{.keep,guide,api/index,new}"),
        "edited\ndocs/api/indexnew\n"
    );
}

#[test]
#[ignore = "slow: ./test core"]
fn a_rule_that_was_saved_by_accident_ends_on_all_devices_of_the_account() {
    let (laptop, desktop) = Directory::pair(&["main.py"]);
    for rule in ["*.py", "*.pyc"] {
        laptop.shell(&format!("echo '{rule}' > .gitignore && hub sync"));
        desktop.sync();
    }
    desktop.shell("touch desktop.py && hub sync");
    laptop.shell("touch laptop.py && hub sync");
    assert_eq!(
        laptop.shell("hub ls | xargs"),
        ".gitignore desktop.py laptop.py main.py\n"
    );
    assert_eq!(desktop.status()["warnings"], json!([]));
}

#[test]
#[ignore = "slow: ./test core"]
fn the_rules_of_a_deleted_directory_do_not_apply_to_its_successor() {
    for between in ["hub sync", "true"] {
        let directory = Directory::with_files(&["readme"]);
        directory.shell("mkdir -p env/bin && echo '*' > env/.gitignore && hub sync");
        if directory.metadata("env").created().is_ok() {
            directory.shell(&format!(
                "rm -r env && {between} && mkdir env && touch env/notes && hub sync"
            ));
            assert_eq!(directory.run(&["ls"]), "env/\nenv/notes\nreadme\n");
        }
    }
}

#[test]
#[ignore = "slow: ./test core"]
fn a_released_file_syncs_from_the_other_device_too() {
    let (laptop, desktop) = Directory::pair(&["readme"]);
    laptop.shell("echo Cargo.lock > .gitignore && echo 1 > Cargo.lock && hub sync");
    desktop.sync();
    laptop.write(".gitignore", "target/\n");
    laptop.shell("! hub sync && hub unignore Cargo.lock");
    laptop.sync();
    desktop.shell("hub sync && echo 2 > Cargo.lock && hub sync");
    laptop.sync();
    assert_eq!(laptop.read("Cargo.lock").unwrap(), "2\n");
}

#[test]
fn a_stashed_file_is_held_if_it_returns_without_its_rule() {
    let directory = Directory::with_files(&["readme"]);
    directory.shell("echo '*.key' > .gitignore && echo secret > a.key && hub sync");
    directory.shell("rm .gitignore a.key && hub sync && echo secret > a.key && touch b.key");
    assert_contains(&directory.error(&["sync"]), ": a.key. To keep");
    assert_eq!(directory.run(&["ls"]), "b.key\nreadme\n");
}

#[test]
#[ignore = "slow: ./test core"]
fn a_rotated_file_stays_ignored_under_its_rule() {
    for rule in ["*.log", "app.log"] {
        let directory = Directory::with_files(&["readme"]);
        directory.shell(&format!(
            "echo '{rule}' > .gitignore && touch app.log && hub sync"
        ));
        if directory.metadata("app.log").created().is_err() {
            return;
        }
        directory.shell(
            "set -e; mv app.log app.log.1; touch app.log; hub sync
            mv app.log.1 app.log.2; mv app.log app.log.1; hub sync; hub sync",
        );
        assert_eq!(directory.run(&["ls"]), ".gitignore\nreadme\n");
        let status = directory.run(&["status", "--ignored"]);
        assert_contains(
            &status,
            &format!("{rule:?} in .gitignore: app.log.1, app.log.2"),
        );

        directory.shell("rm .gitignore && ! hub sync && hub unignore app.log.2 && ! hub sync");
        assert_eq!(directory.run(&["ls"]), "app.log.2\nreadme\n");
    }
}

#[test]
#[ignore = "slow: ./test core"]
fn a_move_to_a_held_path_deletes_nothing_on_the_other_device() {
    // git moves a file by writing it anew.
    for rename in ["mv src lib", "cp -r src lib && rm -r src"] {
        let (laptop, desktop) = Directory::pair(&["src/main.c", "src/deep/util.c", "other"]);
        laptop.shell("echo lib/ > .gitignore && hub sync");
        laptop.shell(&format!("rm .gitignore other && {rename} && ! hub sync"));
        assert_contains(&laptop.error(&["sync"]), ": lib. To keep");
        let list = "hub sync >&2 && find * -type f | sort | xargs";
        assert_eq!(desktop.shell(list), "src/deep/util.c src/main.c\n");
        assert_eq!(laptop.shell("ls"), "lib\n");

        laptop.run(&["unignore", "lib"]);
        laptop.sync();
        assert_eq!(desktop.shell(list), "lib/deep/util.c lib/main.c\n");
    }
}

#[test]
#[ignore = "slow: ./test core"]
fn a_rule_does_not_cover_the_next_file_at_a_rotated_name() {
    let directory = Directory::with_files(&["readme"]);
    directory.shell("echo .env > .gitignore && touch .env && hub sync");
    if directory.metadata(".env").created().is_ok() {
        directory.shell("mv .env .env.example && hub sync && rm .env.example && hub sync");
        directory.write(".env.example", "KEY=\n");
        assert_contains(&directory.error(&["sync"]), ": .env.example. To keep");
    }
}

#[test]
#[ignore = "slow: ./test core"]
fn the_leftovers_of_a_deleted_project_stay_local_and_the_sync_is_complete() {
    // git removes only its own files when it switches to a branch without the project.
    for deletion in ["rm -r shop", "rm -r shop/{.gitignore,LICENSE,src}"] {
        for create in [Directory::pair, Directory::members] {
            let (ann, bob) = create(&["readme", "shop/LICENSE", "shop/src/main.js"]);
            ann.shell(
                r"printf '.env\nnode_modules/\n' > shop/.gitignore; hub sync --mirror ../drive",
            );
            for device in [&ann, &bob] {
                device.shell(
                    "set -e; hub sync --mirror ../drive; cd shop; mkdir node_modules; cp LICENSE node_modules
                    echo secret > .env; hub sync",
                );
            }
            ann.shell(deletion);
            for device in [&ann, &bob, &ann, &bob] {
                assert!(!device.shell("hub sync 2>&1").contains("unignore"));
                assert_eq!(device.shell("hub ls | grep -v /$"), "readme\n");
            }
            assert_eq!(bob.json(&["sync"])["synced"], true);
            assert_eq!(
                bob.status()["leftOver"],
                json!(["shop/.env", "shop/node_modules"])
            );
            assert_eq!(bob.status()["warnings"], json!([]));

            // They stay left over in a directory that is in use again.
            bob.write("shop/notes", "new");
            for device in [&bob, &ann, &bob] {
                assert_eq!(device.json(&["sync"])["synced"], true);
                let status = device.run(&["status"]);
                assert!(!status.contains("/**/"), "{status}");
            }
            assert!(!bob.run(&["ls"]).contains(".env"));
        }
    }
}

#[test]
fn a_gitignore_that_goes_alone_leaves_nothing_over() {
    let directory = Directory::with_files(&["readme"]);
    directory.shell("mkdir data && echo big > data/.gitignore && touch data/big && hub sync");
    directory.shell("rm data/.gitignore");
    assert_contains(&directory.error(&["sync"]), "`hub unignore PATH`");
    assert!(!directory.run(&["status"]).contains("unignore /"));
}

#[test]
#[ignore = "slow: ./test core"]
fn a_directory_with_a_longer_name_is_held_whatever_its_rule() {
    for (rule, name) in [("/draft", "draft"), ("*ft/", "draft"), ("", "a.part")] {
        let directory = Directory::with_files(&["readme"]);
        directory.shell(&format!(
            "echo '{rule}' > .gitignore && mkdir {name} && touch {name}/text && hub sync"
        ));
        if directory.metadata(name).created().is_err() {
            return;
        }
        directory.shell(&format!(
            "mv {name} {name}-final && ! hub sync && ! hub sync && mv {name}-final book && ! hub sync"
        ));
        assert_eq!(directory.status()["stillIgnored"], json!(["book"]));
        directory.shell("hub unignore book && hub sync");
        assert_contains(&directory.run(&["ls"]), "book/text");
    }
}

#[test]
fn a_rule_for_some_names_is_not_taken_for_one_that_matches_all() {
    let directory = Directory::with_files(&[]);
    directory.shell("echo '*z' > .gitignore && touch a.gz && hub sync");
    assert_contains(&directory.error(&["unignore", "."]), "not an ignored path");
}

#[test]
#[ignore = "slow: ./test core"]
fn a_path_that_is_renamed_in_a_deleted_project_is_not_left_over() {
    for from in ["p/build", "scratch"] {
        let (a, b) = Directory::pair(&["readme", "p/main"]);
        a.shell("echo build/ > p/.gitignore && echo scratch > .gitignore && hub sync");
        b.shell("hub sync && mkdir p/build scratch && touch p/build/w scratch/w && hub sync");
        a.shell("rm -r p && hub sync");
        b.sync();
        if b.metadata(from).created().is_ok() {
            b.shell(&format!("mv {from} p/thesis && touch p/thesis/c"));
            assert_contains(&b.error(&["sync"]), ": p/thesis. To keep");
        }
    }
}
