//! The renames that a checkout has had to postpone. Until they are done, a change below such a
//! directory is recorded at another path than it has on disk.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use serde::{Deserialize, Serialize};

use super::files::GIT_FILE_NAME;
use crate::worktree::Index;
use crate::worktree::names::{ancestors, join, relocate, split};

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub(in crate::worktree) struct Postponed {
    /// The directories on disk that have another path in the folder, each with that path.
    directories: BTreeMap<String, String>,
    /// The `.gitignore` files in them whose new versions wait too.
    pub(super) ignore_files: BTreeSet<String>,
    /// The paths on disk for which nothing but a rename waits.
    pub(in crate::worktree) complete: BTreeSet<String>,
}

impl Postponed {
    /// Compares the `index` that a checkout has reached with the one that it `wanted`.
    pub(super) fn new(index: &Index, wanted: &Index) -> Postponed {
        let mut postponed = Postponed::default();
        if index.unmaterialized().next().is_none() {
            return postponed;
        }
        let entries = index.entries.iter();
        let on_disk: HashMap<_, _> = entries.map(|entry| (entry.node, entry)).collect();
        let lacking = wanted.entries.iter().filter(|new| {
            on_disk.get(&new.node).is_none_or(|old| {
                let parent = index.node_at(split(&old.path).0);
                !old.shows_same(new) || parent != wanted.node_at(split(&new.path).0)
            })
        });
        let omitted = wanted.unmaterialized.iter().map(|(path, _)| path);
        let lacking = lacking.map(|entry| &entry.path).chain(omitted);
        let incomplete: HashSet<&str> = lacking.flat_map(|path| ancestors(path)).collect();

        for new in &wanted.entries {
            let Some(old) = on_disk.get(&new.node).filter(|old| old.path != new.path) else {
                continue;
            };
            if !incomplete.contains(&*new.path) {
                postponed.complete.insert(old.path.clone());
            }
            if old.is_directory() {
                postponed
                    .directories
                    .insert(old.path.clone(), new.path.clone());
            }
            if incomplete.contains(&*join(&new.path, GIT_FILE_NAME)) {
                postponed
                    .ignore_files
                    .insert(join(&old.path, GIT_FILE_NAME));
            }
        }
        postponed
    }

    /// Returns the path at which `path` would be recorded, if that is another one.
    pub(super) fn destination(&self, path: &str) -> Option<String> {
        let mut above = ancestors(path).take_while(|_| !self.directories.is_empty());
        above.find_map(|at| relocate(path, at, self.directories.get(at)?))
    }
}
