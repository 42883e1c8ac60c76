//! Symlinks in checkouts that another member has prepared.

use std::os::unix::fs::symlink;

use super::*;

fn add_link(draft: &mut Draft<'_>, blobs: &mut Blobs, parent: NodeId, name: &str, target: &str) {
    let node = draft.create(parent, name, Kind::Symlink).unwrap();
    draft.set_content(node, blobs.add(target)).unwrap();
}

impl Fixture {
    /// A version in which another device has added the links of `path>target` words.
    fn with_links(&mut self, words: &str) -> Frontier {
        let index = self.index();
        self.remote(|draft, blobs| {
            for (path, target) in words.split(' ').filter_map(|word| word.split_once('>')) {
                let (parent, name) = split(path);
                add_link(
                    draft,
                    blobs,
                    index.node_at(parent).unwrap_or(ROOT),
                    name,
                    target,
                );
            }
        })
    }

    /// The links on disk, as sorted `path>target` words.
    fn links(&self) -> String {
        let directories = self
            .disk()
            .into_iter()
            .filter(|(_, content)| content.is_none());
        let mut words = Vec::new();
        for directory in directories.map(|(path, _)| path).chain([String::new()]) {
            for child in fs::read_dir(self.path(&directory))
                .unwrap()
                .map(Result::unwrap)
            {
                if let Ok(target) = child.path().read_link() {
                    let path = join(&directory, child.file_name().to_str().unwrap());
                    words.push(format!("{path}>{}", target.display()));
                }
            }
        }
        words.sort();
        words.join(" ")
    }

    fn receive_links(&mut self, words: &str) {
        let version = self.with_links(words);
        self.receive(&version);
    }

    fn receive_move(&mut self, from: &str, to: &str) {
        let (parent, name) = split(to);
        let node = self.node(from);
        let parent = self.index().node_at(parent).unwrap_or(ROOT);
        let version = self.remote(|draft, _| draft.move_to(node, parent, name).unwrap());
        self.receive(&version);
    }
}

#[test]
fn only_links_to_tracked_paths_are_written_and_the_others_are_no_deletions() {
    let mut tree = Fixture::new("d/x=1 .hubignore=secret");
    tree.write("secret=s d/secret=s .git/config=c unrecorded=u");
    symlink("/", tree.path("mine")).unwrap();
    let safe = "a>b/x b>c c>./d/ d/up>../a";
    let refused = "d/top>.. d/here>. d/round>../c top>. \
        abs>/etc out>../x d/out>../../x git>.git/config hub>.hub s>secret t>c/secret \
        u>unrecorded m>mine/etc late>c/../d/x none>missing file>d/x/y l1>l2 l2>l1 via>abs empty> nul>d\0";
    tree.receive_links(&format!("{safe} {refused}"));
    for _ in 0..2 {
        assert_eq!(tree.links(), format!("{safe} mine>/"));
        let reasons: Vec<_> = tree
            .unmaterialized()
            .into_iter()
            .map(|(_, reason)| reason)
            .collect();
        assert_eq!(reasons, [Reason::UnsafeLink; 21]);
        assert!(!tree.status().contains('-'), "{}", tree.status());
        fs::remove_file(tree.path("unrecorded")).ok();
        tree.record();
        tree.receive(&tree.index().base().clone());
    }
}

#[test]
fn a_path_that_is_tracked_only_elsewhere_is_no_target() {
    let mut tree = Fixture::new("x=1 .hubignore=*.key");
    tree.write("private.key=mine");
    symlink("/", tree.path("out")).unwrap();
    let version = tree.remote(|draft, blobs| {
        draft.create(ROOT, "private.key", Kind::File).unwrap();
        draft.create(ROOT, "later.key", Kind::File).unwrap();
        draft.create(ROOT, "out", Kind::Directory).unwrap();
        for (name, target) in [
            ("a", "private.key"),
            ("b", "later.key"),
            ("c", "out"),
            ("trap.key", "x"),
            (".gitignore", "x"),
        ] {
            add_link(draft, blobs, ROOT, name, target);
        }
    });
    tree.receive(&version);
    assert_eq!(tree.links(), ".gitignore>x out>/");
}

#[test]
fn a_written_link_goes_when_a_move_or_an_untracking_misleads_it_and_returns_afterwards() {
    let mut tree = Fixture::new("a/b/ x=1");
    tree.receive_links("a/b/l>../../x");
    for (from, to) in [("a/b/l", "l"), ("a/b", "b"), ("x", "y")] {
        let node = tree.node(from);
        tree.receive_move(from, to);
        assert_eq!((tree.links(), tree.record()), (String::new(), vec![]));
        let (parent, name) = split(from);
        let parent = tree.index().node_at(parent).unwrap_or(ROOT);
        let back = tree.remote(|draft, _| draft.move_to(node, parent, name).unwrap());
        tree.receive(&back);
        assert_eq!(tree.links(), "a/b/l>../../x");
    }
    tree.receive_move("a", "c");
    assert_eq!(
        (tree.links(), tree.unmaterialized()),
        ("c/b/l>../../x".into(), vec![])
    );

    let x = tree.node("x");
    let version = tree.remote(|draft, _| draft.untrack(x).unwrap());
    tree.receive(&version);
    assert!(tree.path("x").exists() && tree.links().is_empty());
}

#[test]
fn an_untracked_link_stays_only_if_no_later_move_can_mislead_it() {
    let mut tree = Fixture::new("a/b/ private/sub/ private/y=2 x=1");
    tree.receive_links("a/b/l>../../x private/out>../x private/sub/in>../y");
    let nodes = ["a/b/l", "private"].map(|path| tree.node(path));
    let version = tree.remote(|draft, _| {
        for node in nodes {
            draft.untrack(node).unwrap();
        }
    });
    tree.receive(&version);
    tree.receive_move("a/b", "b");
    assert_eq!(
        (tree.links(), tree.record()),
        ("private/sub/in>../y".into(), vec![])
    );
}

#[test]
fn a_concurrent_edit_and_move_that_are_each_safe_make_no_link_to_the_outside() {
    let mut tree = Fixture::new("d/x=1 x=2");
    tree.receive_links("d/l>x");
    let link = tree.node("d/l");
    let edit = tree.remote(|draft, blobs| draft.set_content(link, blobs.add("../x")).unwrap());
    let moved = tree.remote(|draft, _| draft.move_to(link, ROOT, "l").unwrap());
    let both = Frontier::from([edit.to_vec(), moved.to_vec()].concat());
    tree.receive(&edit);
    assert_eq!(tree.links(), "d/l>../x");
    tree.receive(&both);
    assert_eq!((tree.links(), tree.record()), (String::new(), vec![]));
}

#[test]
fn the_users_link_is_neither_lost_nor_turned_to_something_private() {
    let mut tree = Fixture::new("a/b/x=1 c/ x=2 .hubignore=*.key");
    for (path, target) in [
        ("a/b/up", "../../x"),
        ("a/b/key", "my.key"),
        ("abs", "/etc"),
        ("in", "x"),
    ] {
        symlink(target, tree.path(path)).unwrap();
    }
    tree.record();
    tree.receive_move("a", "e");
    let links = "abs>/etc e/b/key>my.key e/b/up>../../x in>x";
    assert_eq!(
        (tree.links(), tree.unmaterialized()),
        (links.into(), vec![])
    );

    let base = tree.index().base().clone();
    let [b, c, up, key, abs, inner, x] =
        ["e/b", "c", "e/b/up", "e/b/key", "abs", "in", "x"].map(|path| tree.node(path));
    for case in 0..8 {
        let version = tree.remote(|draft, blobs| {
            match case {
                0 => draft.move_to(b, ROOT, "b"),
                1 => draft.move_to(up, ROOT, "up"),
                2 => draft.move_to(key, c, "key"),
                3 => draft.move_to(inner, ROOT, "trap.key"),
                4 => draft.delete(abs),
                5 => draft.set_content(abs, blobs.add("x")),
                6 => draft.set_content(inner, blobs.add("/etc")),
                _ => draft.delete(x),
            }
            .unwrap()
        });
        tree.receive(&version);
        assert_eq!(tree.links(), links, "case {case}");
        assert_eq!(tree.unmaterialized().is_empty(), case == 7, "case {case}");
        assert_eq!(tree.status(), "", "case {case}");
        tree.receive(&base);
        assert_eq!(
            (tree.links(), tree.unmaterialized()),
            (links.into(), vec![])
        );
    }
}

/// A folder in which `x/key` is tracked and `y/key` is private, with the user's `links`.
fn with_private_key(links: &str) -> Fixture {
    let mut tree = Fixture::new("pub/sub/ x/key=shared y/other=1 y/.gitignore=key z/key=also");
    tree.write("y/key=secret");
    let root = tree.path("").canonicalize().unwrap();
    for (path, target) in links.split(' ').filter_map(|word| word.split_once('>')) {
        let target = target.replace("ROOT", root.to_str().unwrap());
        symlink(target, tree.path(path)).unwrap();
    }
    tree.record();
    tree
}

#[test]
fn no_change_on_its_way_leads_the_users_link_to_something_private() {
    for target in ["../x/key", "ROOT/x/key", "../z/../x/key", "../cur/key"] {
        for case in 0..4 {
            let mut tree = with_private_key(&format!("cur>x pub/l>{target}"));
            let [x, y] = ["x", "y"].map(|path| tree.node(path));
            if case == 3 {
                // The link dangles first.
                tree.receive_move("x", "old");
                assert_eq!(tree.unmaterialized(), []);
            }
            let version = tree.remote(|draft, blobs| {
                if case == 0 {
                    draft.delete(x).unwrap();
                } else if case < 3 {
                    draft.move_to(x, ROOT, "old").unwrap();
                }
                if case == 2 {
                    add_link(draft, blobs, ROOT, "x", "y");
                } else {
                    draft.move_to(y, ROOT, "x").unwrap();
                }
            });
            for _ in 0..2 {
                tree.receive(&version);
                let seen = fs::read_to_string(tree.path("pub/l")).unwrap_or_default();
                assert_ne!(seen, "secret", "{target} {case}");
                let mut reasons = tree.unmaterialized().into_iter();
                assert!(
                    reasons.any(|(_, reason)| reason == Reason::OwnLink),
                    "{target} {case}"
                );
                assert_eq!(tree.status(), "", "{target} {case}");
            }

            fs::remove_file(tree.path("pub/l")).unwrap();
            let base = tree.index().base().clone();
            tree.receive(&base);
            assert_eq!(tree.unmaterialized(), [], "{target} {case}");
            assert_eq!(fs::read_to_string(tree.path("x/key")).unwrap(), "secret");
        }
    }
}

#[test]
fn no_move_turns_the_users_link_to_the_top_directory() {
    let mut tree = with_private_key("pub/sub/up>..");
    tree.receive_move("pub/sub", "sub");
    assert_eq!(tree.links(), "pub/sub/up>..");
}

#[test]
fn changes_that_expose_nothing_sync_despite_the_users_links() {
    let mut tree = with_private_key("cur>x pub/l>../cur/key pub/s>../y/key y/in>key y/out>/etc");
    let current = tree.node("cur");
    let version = tree.remote(|draft, blobs| draft.set_content(current, blobs.add("z")).unwrap());
    tree.receive(&version);
    assert_eq!(fs::read_to_string(tree.path("pub/l")).unwrap(), "also");

    // Links are carried along, dangle, and lead to another tracked file.
    for (from, to) in [
        ("pub", "www"),
        ("z", "old"),
        ("x", "z"),
        ("y", "old/y"),
        ("www", "z/www"),
    ] {
        tree.receive_move(from, to);
        assert!(
            tree.path(to).is_dir() && !tree.path(from).exists(),
            "{from}"
        );
        let mut outdated = tree.unmaterialized().into_iter();
        assert!(outdated.all(|(path, _)| path == "cur"), "{from}");
    }
    assert_eq!(fs::read_to_string(tree.path("old/y/in")).unwrap(), "secret");
}

#[test]
fn directories_that_move_together_keep_the_users_link_to_a_private_file() {
    let mut tree = with_private_key("pub/s>../y/key");
    let [public, y, z] = ["pub", "y", "z"].map(|path| tree.node(path));
    let version = tree.remote(|draft, _| {
        draft.move_to(public, z, "pub").unwrap();
        draft.move_to(y, z, "y").unwrap();
    });
    tree.receive(&version);
    assert_eq!(tree.unmaterialized(), []);
    assert_eq!(fs::read_to_string(tree.path("z/pub/s")).unwrap(), "secret");
}

#[test]
fn a_link_that_is_carried_away_and_back_finds_nothing_private_at_its_old_target() {
    let mut tree = with_private_key("pub/sub/l>../../w/key");
    let [public, sub, x, y, z] = ["pub", "pub/sub", "x", "y", "z"].map(|path| tree.node(path));
    let version = tree.remote(|draft, _| {
        draft.move_to(x, ROOT, "a").unwrap();
        draft.move_to(public, x, "pub").unwrap();
        draft.move_to(y, ROOT, "w").unwrap();
        draft.move_to(sub, z, "sub").unwrap();
    });
    tree.receive(&version);
    assert_eq!(tree.links(), "a/pub/sub/l>../../w/key");
}

#[test]
fn an_exchange_of_directories_does_not_reroute_a_link_in_one_of_them() {
    let mut tree = with_private_key("x/l>../x/key");
    let [x, y] = ["x", "y"].map(|path| tree.node(path));
    let version = tree.remote(|draft, _| {
        draft.move_to(x, ROOT, "y").unwrap();
        draft.move_to(y, ROOT, "x").unwrap();
    });
    tree.receive(&version);
    assert_eq!(fs::read_to_string(tree.path("x/l")).unwrap(), "shared");
}

#[test]
fn untracking_the_users_link_or_its_directory_does_not_let_a_move_reroute_it() {
    for untracked in ["pub/sub/in/l", "pub/sub/in"] {
        for is_one_checkout in [false, true] {
            let mut tree = with_private_key("");
            tree.write("pub/sub/in/ pub/key=public");
            symlink("../../key", tree.path("pub/sub/in/l")).unwrap();
            tree.record();
            let [node, sub, y] = [untracked, "pub/sub", "y"].map(|path| tree.node(path));
            if !is_one_checkout {
                let version = tree.remote(|draft, _| draft.untrack(node).unwrap());
                tree.receive(&version);
            }
            let version = tree.remote(|draft, _| {
                if is_one_checkout {
                    draft.untrack(node).unwrap();
                }
                draft.move_to(sub, y, "sub").unwrap();
            });
            for _ in 0..2 {
                tree.receive(&version);
                assert_eq!(tree.links(), "pub/sub/in/l>../../key", "{untracked}");
            }

            fs::remove_file(tree.path("pub/sub/in/l")).unwrap();
            tree.receive(&version);
            assert!(tree.path("y/sub/in").is_dir());
            assert_eq!(tree.unmaterialized(), []);
        }
    }
}

#[test]
fn no_change_on_its_way_leads_an_untracked_link_to_something_private() {
    for is_link in [false, true] {
        let mut tree = with_private_key("pub/l>../new/key");
        let link = tree.node("pub/l");
        let version = tree.remote(|draft, _| draft.untrack(link).unwrap());
        tree.receive(&version);
        if is_link {
            tree.receive_links("new>y");
        } else {
            tree.receive_move("y", "new");
        }
        assert_eq!(tree.links(), "pub/l>../new/key");
        assert!(!tree.path("pub/l").exists());
    }
}

#[test]
fn a_resumed_checkout_finds_an_untracked_link_in_a_renamed_directory() {
    for point in 0.. {
        let mut tree = with_private_key("pub/sub/l>../key");
        let [public, sub, link, y] =
            ["pub", "pub/sub", "pub/sub/l", "y"].map(|path| tree.node(path));
        let version = tree.remote(|draft, _| {
            draft.untrack(link).unwrap();
            draft.move_to(public, ROOT, "www").unwrap();
            draft.move_to(sub, y, "sub").unwrap();
        });
        let is_interrupted = tree.interrupt(&version, LocalChanges::Keep, point);
        tree.receive(&version);
        assert_eq!(tree.links(), "www/sub/l>../key", "{point}");
        if !is_interrupted {
            break;
        }
    }
}

#[test]
fn a_resumed_checkout_refuses_to_rename_the_users_link_in_a_renamed_directory() {
    for point in 0.. {
        let mut tree = with_private_key("pub/l>ROOT/y/key");
        let [public, link] = ["pub", "pub/l"].map(|path| tree.node(path));
        let version = tree.remote(|draft, blobs| {
            draft.move_to(public, ROOT, "www").unwrap();
            draft.move_to(link, public, "index.html").unwrap();
            add_link(draft, blobs, ROOT, "new", "x");
        });
        let is_interrupted = tree.interrupt(&version, LocalChanges::Keep, point);
        tree.receive(&version);
        assert!(tree.path("www/l").is_symlink(), "{point}");
        assert!(!tree.path("www/index.html").exists(), "{point}");
        if !is_interrupted {
            assert!(point > 1);
            break;
        }
    }
}

#[test]
fn ignored_links_that_expose_nothing_move_with_their_directory() {
    let mut tree = Fixture::new("app/main=1 libs/ .hubignore=modules");
    tree.write("app/modules/bin/ app/modules/tool=2 modules/hoisted=3");
    for (name, target) in [
        ("inside", "../tool"),
        ("tracked", "../../main"),
        ("absolute", "/etc"),
        ("hoisted", "../../../modules/hoisted"),
        ("outside", "../../../../missing"),
    ] {
        symlink(target, tree.path("app/modules/bin").join(name)).unwrap();
    }
    tree.receive_move("app", "libs/app");
    assert_eq!(tree.unmaterialized(), []);
    assert!(tree.path("libs/app/modules/bin/inside").exists());
}

#[test]
fn a_checkout_of_links_resumes_from_every_step() {
    for point in 0.. {
        let mut tree = Fixture::new("a/b/y=1 x=2 file=3");
        symlink("/etc", tree.path("a/b/own")).unwrap();
        tree.record();
        tree.receive_links("a/b/in>y a/b/up>../../x edited>x gone>x stray>file");
        let [b, edited, gone, file] = ["a/b", "edited", "gone", "file"].map(|path| tree.node(path));
        let version = tree.remote(|draft, blobs| {
            draft.move_to(b, ROOT, "b").unwrap();
            draft.set_content(edited, blobs.add("b/in")).unwrap();
            draft.delete(gone).unwrap();
            draft.create(ROOT, "gone", Kind::File).unwrap();
            draft.delete(file).unwrap();
            add_link(draft, blobs, ROOT, "file", "/etc");
            add_link(draft, blobs, ROOT, "new", "b");
        });
        let is_interrupted = tree.interrupt(&version, LocalChanges::Keep, point);
        assert!(!tree.links().split(' ').any(|link| link.starts_with("b/up")));
        tree.receive(&version);
        assert_eq!(
            tree.links(),
            "b/in>y b/own>/etc edited>b/in new>b",
            "{point}"
        );
        assert_eq!(
            (tree.disk(), tree.record()),
            (files("a/ b/y=1 x=2 gone="), vec![])
        );

        // Each link is still known as hub's, or as the user's.
        let y = tree.node("b/y");
        let version = tree.remote(|draft, _| draft.delete(y).unwrap());
        tree.receive(&version);
        assert_eq!(tree.links(), "b/own>/etc new>b", "{point}");
        if !is_interrupted {
            assert!(point > 10);
            break;
        }
    }
}
