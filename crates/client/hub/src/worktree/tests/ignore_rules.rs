//! No checkout makes a scan record what was ignored, even if the checkout is interrupted.

use super::*;

fn with_rules(rules: &str, words: &str) -> Fixture {
    let mut tree = Fixture::new(words);
    fs::write(tree.path(IGNORE_FILE), rules).unwrap();
    accept_all(&tree);
    tree.record();
    tree
}

fn replace_rules(tree: &mut Fixture, rules: &str) -> Frontier {
    let node = tree.node(IGNORE_FILE);
    tree.remote(|draft, blobs| draft.set_content(node, blobs.add(rules)).unwrap())
}

fn rename(tree: &mut Fixture, from: &str, to: &str) -> Frontier {
    let node = tree.node(from);
    let (parent, name) = split(to);
    let parent = tree.index().node_at(parent).unwrap_or(ROOT);
    tree.remote(|draft, _| draft.move_to(node, parent, name).unwrap())
}

fn relaxations(tree: &Fixture) -> Vec<String> {
    let index = tree.index();
    let relaxations = tree.worktree.scan(&index).unwrap().relaxations();
    relaxations
        .iter()
        .map(|relaxation| relaxation.name().to_owned())
        .collect()
}

pub(super) fn accept_all(tree: &Fixture) {
    let index = tree.index();
    let scan = tree.worktree.scan(&index).unwrap();
    scan.settled_rules().unignore_all(&index).unwrap();
}

#[track_caller]
fn assert_no_secret_is_recorded(tree: &mut Fixture) {
    tree.record_with(|content| assert_ne!(content, "secret"))
        .unwrap();
}

/// Checks out `change` after writing `before`, and then writes `after`. The checkout is interrupted
/// at each point in turn. No secret may be recorded until the user accepts the `expected`
/// relaxations.
#[track_caller]
fn assert_held_until_accepted(
    setup: impl Fn() -> Fixture,
    change: impl Fn(&mut Fixture) -> Frontier,
    [before, after]: [&str; 2],
    expected: &[&str],
) {
    for point in 0.. {
        let mut tree = setup();
        tree.write(before);
        let version = change(&mut tree);
        let was_interrupted = tree.interrupt(&version, LocalChanges::Keep, point);
        tree.receive(&version);
        tree.write(after);
        assert_no_secret_is_recorded(&mut tree);
        assert_no_secret_is_recorded(&mut tree);
        assert_eq!(relaxations(&tree), expected, "point {point}");
        accept_all(&tree);
        tree.record();
        assert!(
            tree.recorded()
                .values()
                .flatten()
                .any(|content| content == "secret")
        );
        assert_eq!(relaxations(&tree), [""; 0]);
        if !was_interrupted {
            break;
        }
    }
}

#[test]
#[ignore = "slow: ./test core"]
fn a_removed_negated_or_reordered_rule_stays_in_force() {
    for (old, new, expected) in [
        ("*.key\n*.o", "*.o", "*.key"),
        ("*.key", "*.key\n!*.key", "!*.key"),
        ("*.key", "*.key\t", "*.key"),
        ("*.key", "*.key\n!*.[k/x]ey", "!*.[k/x]ey"),
        ("*.key", "*.key\n!*.key  ", "!*.key"),
        ("!*.key\n*.key", "*.key\n!*.key", "!*.key"),
    ] {
        assert_held_until_accepted(
            || with_rules(old, ""),
            |tree| replace_rules(tree, new),
            ["old.key=secret", "later.key=secret"],
            &[expected],
        );
    }
}

#[test]
fn a_negated_default_rule_stays_in_force() {
    assert_held_until_accepted(
        || with_rules(".env", ""),
        |tree| replace_rules(tree, ".env\n!*~\n!*.swp"),
        [".env=1 .env~=secret", ".env.swp=secret"],
        &["!*.swp", "!*~"],
    );
}

#[test]
fn the_rules_of_a_moved_file_stay_in_force() {
    assert_held_until_accepted(
        || with_rules("*.key", ""),
        |tree| rename(tree, IGNORE_FILE, "rules"),
        ["old.key=secret", "later.key=secret"],
        &["*.key"],
    );
}

#[test]
#[ignore = "slow: ./test core"]
fn rules_follow_a_renamed_directory() {
    for (rules, to, expected) in [
        ("/app/conf/*.key", "shop", "/shop/conf/*.key"),
        ("a*/**/*.key", "shop", "/shop/**/*.key"),
        ("*.key\n!/test/**/*.key", "test/app", "!/test/app/**/*.key"),
    ] {
        let later = format!("{to}/conf/later.key=secret");
        let setup = || with_rules(rules, "app/conf/readme=1 test/");
        let change = |tree: &mut Fixture| rename(tree, "app", to);
        let files = ["app/conf/old.key=secret", &later];
        assert_held_until_accepted(setup, change, files, &[expected]);
    }
}

#[test]
fn an_ignored_directory_stays_ignored_when_another_device_adds_and_renames_it() {
    let mut tree = with_rules("private/", "");
    tree.write("private/diary=secret");
    let added = tree.remote(|draft, _| {
        draft.create(ROOT, "private", Kind::Directory).unwrap();
    });
    tree.receive(&added);
    let renamed = rename(&mut tree, "private", "public");
    tree.receive(&renamed);
    assert!(tree.path("public/diary").exists());
    assert_no_secret_is_recorded(&mut tree);
}

#[test]
fn a_directory_that_is_displaced_keeps_its_rules() {
    let mut tree = with_rules("/conf/key", "conf/readme=1 other=2");
    tree.write("conf/key=secret");
    let conf = tree.node("conf");
    let other = tree.node("other");
    let version = tree.remote(|draft, _| {
        draft.delete(conf).unwrap();
        draft.move_to(other, ROOT, "conf").unwrap();
    });
    tree.receive(&version);
    assert!(
        tree.disk()
            .values()
            .flatten()
            .any(|content| content == "secret")
    );
    assert_no_secret_is_recorded(&mut tree);
}

#[test]
fn a_backup_stays_ignored_when_another_device_deletes_its_original() {
    assert_held_until_accepted(
        || Fixture::new("notes=1"),
        |tree| {
            let node = tree.node("notes");
            tree.remote(|draft, _| draft.delete(node).unwrap())
        },
        ["notes~=secret", ""],
        &["/notes~"],
    );
}

#[test]
fn a_file_that_another_device_puts_at_an_ignored_path_is_not_recorded() {
    let create = |tree: &mut Fixture| {
        tree.remote(|draft, _| {
            draft.create(ROOT, ".env", Kind::File).unwrap();
        })
    };
    let setup = || with_rules(".env", "template=1");
    assert_held_until_accepted(setup, create, ["", ".env=secret"], &["/.env"]);
    let rename_template = |tree: &mut Fixture| rename(tree, "template", ".env");
    assert_held_until_accepted(setup, rename_template, ["", ".env=secret"], &["/.env"]);

    let mut tree = setup();
    let created = create(&mut tree);
    tree.receive(&created);
    tree.write(".env=secret");
    let renamed = rename(&mut tree, ".env", "public");
    tree.receive(&renamed);
    assert_no_secret_is_recorded(&mut tree);
}

#[test]
fn a_local_edit_ends_a_rule_only_for_new_paths() {
    let mut tree = with_rules(".env\n*.log", "");
    tree.write(".env=secret a.log=secret .hubignore=other");
    assert_no_secret_is_recorded(&mut tree);
    assert_eq!(relaxations(&tree), ["/.env", "/a.log"]);

    tree.write(".hubignore=.env later.log=1");
    assert_eq!(relaxations(&tree), ["/a.log"]);
    assert_eq!(tree.status(), "*.hubignore +later.log");
    accept_all(&tree);
    assert_eq!(tree.status(), "*.hubignore +a.log +later.log");
}

#[test]
#[ignore = "slow: ./test core"]
fn a_git_rule_stays_in_force_whatever_another_device_does_to_it() {
    let setup = || Fixture::new(".gitignore=*.key app/.gitignore=.env app/main=1");
    let files = ["app/.env=secret app/a.key=secret", "app/b.key=secret"];
    let add = |path: &'static str, content: &'static str| {
        move |tree: &mut Fixture| {
            let (parent, name) = split(path);
            let parent = tree.index().node_at(parent).unwrap_or(ROOT);
            let known = tree.index().node_at(path);
            tree.remote(|draft, blobs| {
                let node = known.unwrap_or_else(|| draft.create(parent, name, Kind::File).unwrap());
                draft.set_content(node, blobs.add(content)).unwrap();
            })
        }
    };
    for (path, content, expected) in [
        (".gitignore", "other", "*.key"),
        ("app/.gitignore", "other", "/app/**/.env"),
        ("app/.gitignore", ".env\n!*.key", "!/app/**/*.key"),
        (".hubignore", "!.env", "!.env"),
    ] {
        assert_held_until_accepted(setup, add(path, content), files, &[expected]);
    }
}

#[test]
#[ignore = "slow: ./test core"]
fn git_rules_follow_a_directory_that_another_device_renames() {
    assert_held_until_accepted(
        || Fixture::new(".gitignore=/app/*.key app/.gitignore=.env app/main=1"),
        |tree| rename(tree, "app", "shop"),
        ["app/.env=private app/a.key=secret", "shop/b.key=secret"],
        &["/shop/*.key"],
    );
}

#[test]
fn an_arriving_rule_stops_no_tracked_file() {
    let mut tree = with_rules("other", "paper.pdf=1");
    let version = replace_rules(&mut tree, "other\n*.pdf");
    tree.receive(&version);
    tree.write("paper.pdf=22 new.pdf=3");
    assert_eq!(tree.status(), "*paper.pdf");
}

#[test]
fn a_scan_is_due_until_it_has_seen_a_new_rule_or_a_new_inode() {
    let mut tree = with_rules("*.o\n.env", "readme=1");
    let is_settled = |tree: &Fixture, path| tree.worktree.matches_index(&tree.index(), &[path]);
    tree.write("a.o=1 .env=1");
    assert!(!is_settled(&tree, "a.o"));
    tree.record();
    tree.write("b.o=1 .env=2 next=3");
    assert!(is_settled(&tree, "a.o") && is_settled(&tree, ".env"));
    // Its rotation is recognized only once a scan has seen it.
    assert!(!is_settled(&tree, "b.o"));
    tree.rename("next", ".env");
    let has_birth_times = tree.path(".env").metadata().unwrap().created().is_ok();
    assert_eq!(is_settled(&tree, ".env"), !has_birth_times);
}

#[test]
fn an_empty_or_missing_file_releases_no_path() {
    let mut tree = Fixture::new(".hubignore=.env .env=secret");
    tree.write(".hubignore=");
    assert_eq!(tree.status(), "*.hubignore");
    tree.remove(".hubignore");
    tree.record();
    assert_eq!((tree.recorded(), tree.status()), (files(""), String::new()));
}

#[test]
fn changes_that_release_nothing_need_no_acceptance() {
    let mut tree = with_rules("*.log\n/*/target\nbuild/", "app/main=1");
    let version = replace_rules(&mut tree, "# Logs\n*.log\nbuild/\n/*/target\n*.o\n!keep.o");
    tree.receive(&version);
    let version = rename(&mut tree, "app", "shop");
    tree.receive(&version);
    assert_eq!(relaxations(&tree), [""; 0]);
    tree.write("keep.o=1");
    assert_eq!(tree.status(), "+keep.o");
}

#[test]
fn an_ignored_file_stays_ignored_when_the_user_renames_its_directory() {
    let mut tree = with_rules("/conf/key", "conf/readme=1");
    tree.write("conf/key=secret");
    tree.rename("conf", "settings");
    assert_no_secret_is_recorded(&mut tree);
    tree.remove("settings/key");
    tree.record();
    tree.write("settings/key=secret");
    assert_no_secret_is_recorded(&mut tree);
    assert_eq!(relaxations(&tree), ["/settings/key"]);
}

#[test]
fn paths_that_an_index_of_an_earlier_release_lists_as_ignored_stay_ignored() {
    let mut tree = Fixture::new(".hubignore=*.log");
    tree.write(".env=secret a.log=secret");
    let index = Index {
        legacy_ignored: vec![".env".to_owned(), "a.log".to_owned()],
        ..tree.index()
    };
    tree.worktree.save_index(&index).unwrap();
    tree.remove(".hub/ignore-rules");
    assert_no_secret_is_recorded(&mut tree);
    assert_no_secret_is_recorded(&mut tree);
    assert_eq!(relaxations(&tree), ["/.env"]);
}

#[test]
fn a_checkout_leaves_the_rules_of_a_nested_working_directory_alone() {
    let mut tree = Fixture::new("inner/.hubignore=.env");
    tree.write("inner/.hub/");
    let node = tree.node("inner/.hubignore");
    let version = tree.remote(|draft, blobs| draft.set_content(node, blobs.add("x")).unwrap());
    tree.receive(&version);
    assert_eq!(fs::read(tree.path("inner/.hubignore")).unwrap(), b".env");
}

#[test]
fn a_pattern_with_a_slash_in_braces_follows_a_renamed_directory() {
    assert_held_until_accepted(
        || with_rules("{web/.env,api/.env}", "web/index=1"),
        |tree| rename(tree, "web", "site"),
        ["web/.env=secret", ""],
        &["/site/.env"],
    );
}

#[test]
fn the_rules_of_a_moved_directory_apply_again_when_it_returns() {
    let mut tree = with_rules("/conf/key", "conf/readme=1");
    let renamed = rename(&mut tree, "conf", "other");
    tree.receive(&renamed);
    let node = tree.node("other");
    let deleted = tree.remote(|draft, _| draft.delete(node).unwrap());
    tree.receive(&deleted);
    assert_eq!(relaxations(&tree), [""; 0]);
    tree.write("other/key=secret");
    assert_no_secret_is_recorded(&mut tree);
}

#[test]
fn a_file_that_arrives_together_with_its_rule_is_not_recorded() {
    let mut tree = Fixture::new("");
    tree.switch(".hubignore=.env .env=planted").unwrap();
    tree.write(".env=secret");
    assert_no_secret_is_recorded(&mut tree);
}

#[test]
fn a_held_back_file_stays_held_back_when_another_device_gives_it_the_name_of_a_rules_file() {
    let mut tree = with_rules(".env", "");
    let created = tree.remote(|draft, _| {
        draft.create(ROOT, ".env", Kind::File).unwrap();
    });
    tree.receive(&created);
    tree.write(".env=secret");
    let renamed = rename(&mut tree, ".env", ".hubignore~1");
    tree.receive(&renamed);
    assert_no_secret_is_recorded(&mut tree);
}

#[test]
fn the_kept_rules_grow_linearly() {
    let rules = (0..1000).map(|count| format!("*.r{count}\n!keep.r{count}\n"));
    let rules: String = rules.collect();
    let mut tree = Fixture::new("app/.gitignore= app/main=1");
    let node = tree.node("app/.gitignore");
    for text in [&rules, "", &rules, ""] {
        let version = tree.remote(|draft, blobs| draft.set_content(node, blobs.add(text)).unwrap());
        tree.receive(&version);
    }
    let size = |tree: &Fixture| tree.path(".hub/ignore-rules").metadata().unwrap().len();
    assert!(size(&tree) < 2 * rules.len() as u64);

    tree.write("app/a.r7=secret app/keep.r7=1");
    assert_eq!(tree.status(), "+app/keep.r7");
    accept_all(&tree);
    assert!(size(&tree) < 200);
}
