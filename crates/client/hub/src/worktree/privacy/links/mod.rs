//! Finds out where symlinks lead, so that no other account can make one lead to a private path.

mod routes;
mod target;
mod untracked;

pub(in crate::worktree) use self::routes::RouteSearch;
pub(in crate::worktree) use self::target::{MAX_FOLLOWED, Relative};
pub(in crate::worktree) use self::untracked::stays_in_untracked;
use super::Privacy;
use crate::worktree::Reason;
use crate::worktree::index::Entry;
use crate::worktree::names::is_reserved;

/// A symlink of a checkout's target.
pub(in crate::worktree) struct WantedLink {
    pub(in crate::worktree) entry: Entry,
    pub(in crate::worktree) target: Result<Vec<u8>, Reason>,
}

impl Privacy<'_> {
    /// Whether a link at `path` names a path in the folder that hub syncs, or would sync if it
    /// existed.
    pub(in crate::worktree) fn leads_to_synced_path(&self, path: &str, target: &[u8]) -> bool {
        let destination = Relative::parse(target).and_then(|target| target.destination(path));
        destination.is_some_and(|path| !self.leaves_out(&path))
    }

    /// Whether `path` is ignored as a file or as a directory. A symlink can stand for either.
    pub(in crate::worktree) fn ignores_link(&self, path: &str) -> bool {
        !path.is_empty() && (self.ignores(path, false) || self.ignores(path, true))
    }

    /// Whether hub would leave out a new file or directory at `path`.
    fn leaves_out(&self, path: &str) -> bool {
        path.split('/').any(is_reserved) || self.ignores_link(path)
    }
}
