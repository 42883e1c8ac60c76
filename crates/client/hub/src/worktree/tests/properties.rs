//! Random edits and random checkouts.

use std::os::unix::fs::MetadataExt;

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::Index as Choice;

use super::*;

const PATH: &str = "[abc](/[abc]){0,2}";
const CONTENT: &str = "[12]?";

fn any_files() -> impl Strategy<Value = Files> {
    vec((PATH, proptest::option::weighted(0.7, CONTENT)), 0..8).prop_map(|entries| {
        let mut files: Files = entries.iter().cloned().collect();
        for (path, _) in &entries {
            files.extend(
                ancestors(path)
                    .skip(1)
                    .map(|parent| (parent.to_owned(), None)),
            );
        }
        files
    })
}

/// Applies an edit. Impossible ones fail and change nothing.
fn edit(tree: &Fixture, (kind, choice, name, content): (u8, Choice, String, String)) {
    let paths: Vec<_> = tree.disk().into_keys().chain(["a".to_owned()]).collect();
    let existing = tree.path(choice.get::<String>(&paths));
    let path = tree.path(&name);
    let result = match kind {
        0 => fs::write(path, content),
        1 => fs::write(existing, content),
        2 => fs::create_dir_all(path),
        3 => fs::remove_file(&existing).or_else(|_| fs::remove_dir_all(&existing)),
        4 => fs::rename(existing, tree.path(&name[..1])),
        5 => fs::rename(existing, path),
        _ => {
            let flags = rustix::fs::RenameFlags::EXCHANGE;
            rustix::fs::renameat_with(rustix::fs::CWD, existing, rustix::fs::CWD, path, flags)
                .map_err(Into::into)
        }
    };
    result.ok();
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    #[ignore = "slow: ./test core"]
    fn after_a_record_the_projection_equals_the_tree(
        rounds in vec(vec((0..7u8, any::<Choice>(), PATH, CONTENT), 0..16), 1..4),
    ) {
        let mut tree = Fixture::new("a/a/a=1 a/b=2 b/a/b=1 b/c/ c=");
        for edits in rounds {
            edits.into_iter().for_each(|change| edit(&tree, change));
            let unchanged = tree.status().is_empty();
            prop_assert_eq!(tree.record().is_empty(), unchanged);
            prop_assert_eq!(tree.recorded(), tree.disk());
            prop_assert_eq!(tree.status(), "");
            for (path, entry) in tree.projection(tree.index().base()).iter() {
                prop_assert_eq!(tree.node(path), entry.node);
            }
        }
    }

    #[test]
    #[ignore = "slow: ./test core"]
    fn any_rearrangement_is_applied_by_renames_and_resumes_after_an_interruption(
        edits in vec((2..7u8, any::<Choice>(), PATH, CONTENT), 1..12),
        point in 0..16usize,
    ) {
        let mut tree = Fixture::new("a/a/a=1 a/b=2 b/a/b=3 b/c/ c=4");
        let inodes = |tree: &Fixture| {
            let entries = tree.index().entries.into_iter();
            entries.map(|entry| (entry.node, (tree.path(&entry.path).metadata().unwrap().ino(), entry.blob))).collect::<HashMap<_, _>>()
        };
        let first = tree.index().base().clone();
        let first_files = tree.disk();
        edits.into_iter().for_each(|change| edit(&tree, change));
        tree.record();
        let second = tree.index().base().clone();
        let second_files = tree.disk();
        for (version, files) in [(first, first_files), (second, second_files)] {
            let before = inodes(&tree);
            if tree.interrupt(&version, LocalChanges::Keep, point) {
                tree.receive(&version);
            }
            prop_assert_eq!((tree.disk(), tree.unmaterialized(), &*tree.status()), (files, vec![], ""));
            for (node, (inode, blob)) in inodes(&tree) {
                prop_assert!(before.get(&node).is_none_or(|old| old.0 == inode || old.1 != blob));
            }
        }
    }

    #[test]
    #[ignore = "slow: ./test core"]
    fn after_a_checkout_the_tree_equals_the_projection(
        rounds in vec((any_files(), 0..24usize, vec((0..7u8, any::<Choice>(), PATH, CONTENT), 0..3)), 1..4),
    ) {
        let mut tree = Fixture::new("");
        for (files, point, edits) in rounds {
            let version = tree.version_of(&files);
            let force = !edits.is_empty();
            edits.into_iter().for_each(|change| edit(&tree, change));
            // A forced checkout keeps new paths.
            let index = tree.index();
            let scan = tree.worktree.scan(&index).unwrap();
            for path in scan.untracked_paths().rev() {
                tree.remove(path);
            }
            let local_changes = if force { LocalChanges::Discard } else { LocalChanges::Refuse };
            if tree.interrupt(&version, local_changes, point) {
                tree.update(&version, local_changes, &mut || Ok(())).unwrap();
            }
            prop_assert_eq!(tree.disk(), files);
            prop_assert_eq!(tree.index().base().clone(), version);
            prop_assert_eq!(tree.status(), "");
        }
    }
}
