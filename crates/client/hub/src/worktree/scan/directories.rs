//! Questions that `watch` asks about the tree, and that are much cheaper than a scan.

use std::time::Duration;
use std::{fs, io};

use walkdir::WalkDir;

use crate::worktree::directory::Cursor;
use crate::worktree::occupant::Occupant;
use crate::worktree::privacy::{Privacy, is_ignore_file};
use crate::worktree::stat::time_since_change;
use crate::worktree::{Error, Index, Worktree, ancestors, join, split};

impl Worktree {
    /// Whether a scan would find no change at any of `paths`, and `false` if in doubt.
    pub fn matches_index(&self, index: &Index, paths: &[&str]) -> bool {
        let Ok(rules) = Privacy::load(self, index) else {
            return false;
        };
        let Ok(mut cursor) = Cursor::new(self.root()) else {
            return false;
        };

        // A scan must name a new rule, and note a new inode, before the path can be renamed.
        let is_noted = |path: &str, is_directory: bool| {
            let untracked = ancestors(path).take_while(|at| index.entry_at(at).is_none());
            let outermost = untracked.last().unwrap_or(path);
            rules.is_noted(outermost, is_directory || outermost != path)
        };

        let is_unchanged = |path: &str| {
            if is_ignore_file(path) && !rules.ignores(split(path).0, true) {
                return false;
            }
            let Some(entry) = index.entry_at(path) else {
                return match fs::symlink_metadata(self.root().join(path)) {
                    Ok(metadata) => {
                        is_noted(path, metadata.is_dir())
                            || ancestors(path).any(|at| self.unusable(at).is_some())
                    }
                    Err(error) => {
                        error.kind() == io::ErrorKind::NotFound && !rules.was_waiting(path)
                    }
                };
            };

            match Occupant::of(&mut cursor, path, Some(entry)) {
                Ok(Occupant::File { blob, stat }) => {
                    entry.describes(&stat, blob) && stat.mode == entry.stat.mode
                }
                Ok(Occupant::Directory(stat)) => stat == entry.stat,
                _ => false,
            }
        };
        !rules.awaits_scan() && paths.iter().copied().all(is_unchanged)
    }

    /// Calls `visit` with each directory at or below `roots` that a scan would list, and lists it
    /// only afterwards. A caller that starts to watch it there therefore misses no subdirectory.
    pub fn visit_directories(
        &self,
        index: &Index,
        roots: Vec<String>,
        mut visit: impl FnMut(&str),
    ) -> Result<(), Error> {
        let mut rules = Privacy::load(self, index)?;
        let mut level = roots;
        while !level.is_empty() {
            let is_directory = |path: &str| {
                let found = self.root().join(path).symlink_metadata();
                found.is_ok_and(|found| found.is_dir())
            };
            level.retain(|path| is_directory(path));
            level.retain(|path| {
                path.is_empty()
                    || index.find_directory(path).is_some()
                    || rules.leads_to_inclusion(path)
                    || (self.unusable(path).is_none() && !rules.ignores(path, true))
            });
            rules.discover(level.iter().map(String::as_str));

            for directory in std::mem::take(&mut level) {
                visit(&directory);
                let children = fs::read_dir(self.root().join(&directory));
                for child in children.into_iter().flatten().flatten() {
                    if child.file_type().is_ok_and(|kind| kind.is_dir()) {
                        let name = child.file_name();
                        level.extend(name.to_str().map(|name| join(&directory, name)));
                    }
                }
            }
        }
        Ok(())
    }

    /// Whether anything at or below `directory`, even an ignored path, has changed within `period`.
    pub fn has_changed_within(&self, directory: &str, period: Duration) -> bool {
        let entries = WalkDir::new(self.root().join(directory))
            .into_iter()
            .flatten();
        let mut found = entries.filter_map(|entry| entry.path().symlink_metadata().ok());
        found.any(|metadata| time_since_change(&metadata) < period)
    }
}
