//! The paths of a version that a checkout leaves out on purpose.

use std::collections::{BTreeSet, HashSet};

use hub_core::{BlobId, Projection};

use crate::worktree::names::{ancestors, is_at_or_below};
use crate::worktree::privacy::Privacy;
use crate::worktree::{Error, Index, Reason, SkipReason, Worktree};

/// The paths that this device does not write, each with everything below it.
#[derive(Debug, Default)]
pub struct Omissions {
    excluded: BTreeSet<String>,
    /// See [`Reason::IgnoredAndDeleted`].
    deleted: HashSet<String>,
}

impl Omissions {
    /// Omits the directories at these paths.
    pub fn excluding(excluded: BTreeSet<String>) -> Omissions {
        Omissions {
            excluded,
            deleted: HashSet::new(),
        }
    }

    /// Also omits the paths that the user deleted while they were ignored, if they are still
    /// ignored and missing.
    pub fn with_ignored_deletions(
        mut self,
        worktree: &Worktree,
        index: &Index,
    ) -> Result<Omissions, Error> {
        self.deleted = worktree.ignored_deletions(index)?.into_iter().collect();
        Ok(self)
    }

    /// Whether nothing is omitted.
    pub fn is_empty(&self) -> bool {
        self.excluded.is_empty() && self.deleted.is_empty()
    }

    /// Whether `path` or one of its directories is omitted.
    pub fn contains(&self, path: &str) -> bool {
        !self.is_empty()
            && ancestors(path).any(|at| self.excluded.contains(at) || self.deleted.contains(at))
    }

    /// Whether `index` still has an excluded directory as an ordinary one.
    pub fn is_ahead_of(&self, index: &Index) -> bool {
        let is_applied = |path: &str| index.excluded().any(|root| is_at_or_below(path, root));
        self.excluded
            .iter()
            .any(|path| index.node_at(path).is_some() && !is_applied(path))
    }

    /// Returns the excluded directories, including those inside another one.
    pub fn excluded(&self) -> impl Iterator<Item = &str> {
        self.excluded.iter().map(String::as_str)
    }

    /// Returns the outermost excluded directory at or above `path`.
    pub fn excluded_root<'p>(&self, path: &'p str) -> Option<&'p str> {
        ancestors(path)
            .filter(|at| self.excluded.contains(*at))
            .last()
    }

    /// Returns the contents that only omitted files of `projection` have.
    pub fn contents(&self, projection: &Projection) -> HashSet<BlobId> {
        let omitted = projection.iter().filter(|(path, _)| self.contains(path));
        let mut blobs: HashSet<BlobId> = omitted.map(|(_, entry)| entry.blob).collect();
        for (_, entry) in projection.iter().filter(|(path, _)| !self.contains(path)) {
            blobs.remove(&entry.blob);
        }
        blobs
    }

    /// Calls `build` with the part of `projection` that is not omitted, and lists the other paths
    /// in the resulting index. An excluded directory is listed without its contents.
    pub(super) fn build_index(
        &self,
        projection: &Projection,
        build: impl FnOnce(&Projection) -> Result<Index, Error>,
    ) -> Result<Index, Error> {
        if self.is_empty() {
            return build(projection);
        }
        let mut index = build(&projection.without(|path| self.contains(path)))?;
        for (path, _) in projection.iter().filter(|(path, _)| self.contains(path)) {
            let reason = match self.excluded_root(path) {
                Some(root) if root == path => Reason::Excluded,
                Some(_) => continue,
                None => Reason::IgnoredAndDeleted,
            };
            index.unmaterialized.push((path.to_owned(), reason));
        }
        Ok(index)
    }
}

impl Worktree {
    /// Holds the files that the exclusions of the `ending` directories keep on this device
    /// now. Call this before the checkout of `projection` that ends those
    /// exclusions. Returns the held-back paths.
    pub fn hold_back_excluded(
        &self,
        index: &Index,
        ending: &[&str],
        projection: &Projection,
    ) -> Result<BTreeSet<String>, Error> {
        let unrestricted = index.without_exclusions();
        let mut restricted = unrestricted.clone();
        let roots = ending.iter().map(|path| (*path).to_owned());
        let exclusions = roots.clone().map(|path| (path, Reason::Excluded));
        restricted.unmaterialized.extend(exclusions);
        let before = self.scan(&restricted)?;
        let held_back: HashSet<&str> = before
            .skipped()
            .iter()
            .filter(|skipped| skipped.reason == SkipReason::Excluded)
            .map(|skipped| skipped.path.as_str())
            .collect();

        let after = self.scan(&unrestricted)?;
        let mut held_back_paths = after.paths_to_hold(&held_back, projection);

        // With unusable rules, a scan lists no new file.
        let mut skipped = after.skipped().iter();
        if skipped.any(|skipped| matches!(skipped.reason, SkipReason::UnusableRules(_))) {
            held_back_paths
                .extend(roots.filter(|path| self.root().join(path).symlink_metadata().is_ok()));
        }
        Privacy::load(self, index)?.hold(&held_back_paths)?;
        Ok(held_back_paths)
    }

    /// Returns the paths that the user deleted while they were ignored, and that are still ignored
    /// and missing.
    pub fn ignored_deletions(&self, index: &Index) -> Result<Vec<String>, Error> {
        let listed = index.paths_with(Reason::IgnoredAndDeleted);
        let mut paths: Vec<String> = listed.map(str::to_owned).collect();
        if !paths.is_empty() {
            let rules = Privacy::load(self, index)?;
            // The index has no entry that says whether the path was a directory.
            let is_ignored = |path: &str| {
                rules.spares_deletion(path, true) || rules.spares_deletion(path, false)
            };
            paths.retain(|path| {
                is_ignored(path) && self.root().join(path).symlink_metadata().is_err()
            });
        }
        Ok(paths)
    }
}
