//! Partial scans, compared with full ones.

use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::*;

const TREE: &str = "a/x=1 a/s/x=2 a/s/y=3 b/x=4 b/y=1 c/s/x=5 c/secret=6 x=7 .hubignore=secret";

/// A tree whose recordings examine only what its events have selected.
struct Watched {
    tree: Fixture,
    scope: Scope,
}

/// What a recording does and reports.
#[derive(Debug, PartialEq)]
struct Recorded {
    ops: Vec<Op>,
    index: Index,
    skipped: Vec<SkippedPath>,
    waiting: Vec<String>,
}

impl Watched {
    fn new() -> Watched {
        let mut watched = Watched {
            tree: Fixture::new(TREE),
            scope: Scope::ALL,
        };
        watched.record();
        watched
    }

    fn report(&mut self, paths: &[&str]) {
        let index = self.tree.index();
        for path in paths {
            self.scope.add_event(&index, path);
        }
    }

    /// The paths that the next scan finds changed, and whether it is partial.
    fn scan(&self) -> (Vec<String>, bool) {
        let index = self.tree.index();
        let scan = self.tree.worktree.scan_within(&index, &self.scope).unwrap();
        let paths = scan.changes().into_iter().map(|change| change.path);
        (paths.collect(), scan.is_partial())
    }

    /// Drafts the recording of `scan`, and returns it with the next scope.
    fn draft(&self, scan: &Scan<'_>) -> (Recorded, Scope) {
        let history = &self.tree.history;
        let base = history.tree(self.tree.index().base()).unwrap();
        let replica = ReplicaId::from_bytes([self.tree.drafts + 1; 16]);
        let mut draft = Draft::new(&base, replica, history.max_counter());
        let store = |file: &mut dyn std::io::Read, _| {
            Ok(BlobId::of(std::io::read_to_string(file)?.as_bytes()))
        };
        let outcome = scan.record(&mut draft, store).unwrap();

        let recorded = Recorded {
            ops: draft.finish(),
            index: outcome.index,
            skipped: outcome.skipped,
            waiting: scan.waiting().map(|(path, _)| path.to_owned()).collect(),
        };
        (recorded, outcome.next_scope)
    }

    /// Records within the scope, and checks that a full scan records the same. Returns whether a
    /// partial scan has recorded a change.
    fn record(&mut self) -> bool {
        let worktree = self.tree.worktree.clone();
        let index = self.tree.index();
        let full = worktree.scan(&index).unwrap();
        let scoped = worktree.scan_within(&index, &self.scope).unwrap();
        let (mut expected, _) = self.draft(&full);
        let (mut recorded, next_scope) = self.draft(&scoped);

        worktree.save_index(&recorded.index).unwrap();
        for op in &recorded.ops {
            self.tree.history.insert(op.clone()).unwrap();
        }
        self.tree.drafts += 1;
        self.scope = next_scope;

        // Whether a stat is trusted depends on the moment of the scan.
        for entry in expected
            .index
            .entries
            .iter_mut()
            .chain(&mut recorded.index.entries)
        {
            entry.stat = entry.stat.untrusted();
        }
        assert_eq!(recorded, expected);
        scoped.is_partial() && !recorded.ops.is_empty()
    }

    /// Makes a random change, and reports the paths that the system would.
    fn change(&mut self, random: &mut StdRng) {
        let directories = ["", "a", "a/s", "b", "c", "c/s", "new"];
        let names = ["x", "x", "x", "y", "y", "X", "z", "s", "x.swp", "secret"];
        let mut any_path = || {
            join(
                directories.choose(random).unwrap(),
                names.choose(random).unwrap(),
            )
        };
        let path = any_path();
        let other = any_path();
        let file = self.tree.path(&path);
        let other_file = self.tree.path(&other);
        let parent = split(&path).0;
        let content = random.random_range(0..30).to_string();
        let is_regular = file.symlink_metadata().is_ok_and(|found| found.is_file());

        let (result, events) = match random.random_range(0..20) {
            0 => (fs::remove_file(file), vec![&*path]),
            1 | 2 => (fs::rename(file, other_file), vec![&*path, &other]),
            3 if is_regular => (fs::hard_link(file, other_file), vec![&*other]),
            4 => (
                symlink(["x", "../x", "/"].choose(random).unwrap(), file),
                vec![&*path],
            ),
            5 => (fs::create_dir(self.tree.path(parent)), vec![parent]),
            6 if !parent.is_empty() => (
                fs::rename(self.tree.path(parent), other_file),
                vec![parent, &other],
            ),
            7 if is_regular => {
                let mode = fs::Permissions::from_mode(0o755);
                (fs::set_permissions(file, mode), vec![&*path])
            }
            8 if is_regular => (
                fs::copy(file, self.tree.path("copy")).map(drop),
                vec!["copy"],
            ),
            9 => {
                let rules = ["z", "secret", ""].choose(random).unwrap();
                (
                    fs::write(self.tree.path(".hubignore"), rules),
                    vec![".hubignore"],
                )
            }
            10 | 11 => {
                let temporary = self.tree.path(".hub/saved");
                fs::write(&temporary, content).unwrap();
                (fs::rename(temporary, file), vec![&*path])
            }
            _ if file.is_symlink() => return,
            _ => (fs::write(file, content), vec![&*path]),
        };
        if result.is_ok() {
            println!("{events:?}");
            self.report(&events);
        }

        // An edit through an untracked link leaves no trace for a partial scan once the link is gone.
        let is_linked = |file: fs::Metadata| file.is_file() && file.nlink() > 1;
        if self
            .tree
            .path(&path)
            .symlink_metadata()
            .is_ok_and(is_linked)
            && self.tree.index().node_at(&path).is_none()
        {
            self.record();
        }
    }
}

#[test]
fn a_partial_scan_records_the_same_as_a_full_scan() {
    let mut partial_recordings = 0;
    for seed in 0..8 {
        println!("seed {seed}");
        let mut random = StdRng::seed_from_u64(seed);
        let mut watched = Watched::new();
        for _ in 0..20 {
            for _ in 0..random.random_range(1..4) {
                watched.change(&mut random);
            }
            partial_recordings += usize::from(watched.record());
        }
    }
    assert!(partial_recordings >= 25, "{partial_recordings}");
}

#[test]
fn a_save_examines_only_its_directory_and_a_full_scan_finds_a_missed_event() {
    let mut watched = Watched::new();
    watched.tree.write("a/s/x=saved b/x=missed");
    watched.report(&["a/s/x"]);
    assert_eq!(watched.scan(), (vec!["a/s/x".to_owned()], true));
    assert_eq!(watched.tree.status(), "*a/s/x *b/x");

    for event in ["c/s", ".hubignore", "c/.gitignore", ""] {
        let mut scope = watched.scope.clone();
        scope.add_event(&watched.tree.index(), event);
        assert!(scope.is_all(), "{event}");
    }
}

#[test]
fn a_move_is_recorded_as_one_if_only_one_of_its_events_has_arrived() {
    for event in ["a/x", "b/moved"] {
        let mut watched = Watched::new();
        let node = watched.tree.node("a/x");
        watched.tree.rename("a/x", "b/moved");
        watched.report(&[event]);
        watched.record();
        assert_eq!(watched.tree.node("b/moved"), node);
    }
}

#[test]
fn an_edit_through_a_hard_link_is_recorded_at_both_paths() {
    let mut watched = Watched::new();
    fs::hard_link(watched.tree.path("a/x"), watched.tree.path("b/link")).unwrap();
    watched.report(&["b/link"]);
    watched.record();
    watched.tree.write("a/x=edited");
    watched.report(&["a/x"]);
    assert_eq!(watched.scan().0, ["a/x", "b/link"]);
}

#[test]
fn a_deferred_file_is_examined_again_without_an_event_or_a_full_scan() {
    let mut watched = Watched::new();
    watched.tree.write("a/s/x=saved");
    let index = watched.tree.index();
    let mut scan = watched.tree.worktree.scan(&index).unwrap();
    scan.defer(|_, _, _| true);
    watched.scope = watched.draft(&scan).1;
    assert_eq!(watched.scan(), (vec!["a/s/x".to_owned()], true));
}
