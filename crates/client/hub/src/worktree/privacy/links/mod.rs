//! Finds out where symlinks lead, so that no other account can make one lead to a private path.

mod guard;

pub(in crate::worktree) use self::guard::LinkGuard;
use super::Privacy;
use crate::worktree::Index;
use crate::worktree::names::{is_reserved, join, split};

/// The most links that one path may lead through, as on Linux.
pub(in crate::worktree) const MAX_FOLLOWED: usize = 40;

/// Returns the directory to which the `target` of a link at `path` climbs, and the names that follow.
/// Returns `None` unless the target is relative text that stays in the folder. `..` must occur only
/// at its start, because after a name its meaning depends on whether that name is a symlink.
pub(in crate::worktree) fn parse_target<'a>(
    path: &'a str,
    target: &'a [u8],
) -> Option<(&'a str, Vec<&'a str>)> {
    let text = str::from_utf8(target).ok()?;
    if text.is_empty() || text.starts_with('/') || text.contains('\0') {
        return None;
    }
    let mut start = split(path).0;
    let mut names = Vec::new();
    for name in text.split('/') {
        match name {
            "" | "." => {}
            ".." if start.is_empty() || !names.is_empty() => return None,
            ".." => start = split(start).0,
            _ => names.push(name),
        }
    }
    Some((start, names))
}

/// Returns the path that a link at `path` names, without regard to other links.
pub(in crate::worktree) fn destination(path: &str, target: &[u8]) -> Option<String> {
    let (start, names) = parse_target(path, target)?;
    Some(
        names
            .iter()
            .fold(start.to_owned(), |at, name| join(&at, name)),
    )
}

/// Whether the link at `path` names something in an untracked directory above it. No member can
/// rearrange that directory, so the link stays harmless.
pub(in crate::worktree) fn stays_in_untracked(index: &Index, path: &str, target: &[u8]) -> bool {
    let start = parse_target(path, target);
    start.is_some_and(|(start, _)| !start.is_empty() && index.node_at(start).is_none())
}

impl Privacy<'_> {
    /// Whether `path` is ignored as a file or as a directory. A symlink can stand for either.
    pub(in crate::worktree) fn ignores_link(&self, path: &str) -> bool {
        self.ignores(path, false) || self.ignores(path, true)
    }

    /// Whether hub would leave out a new file or directory at `path`.
    pub(in crate::worktree) fn leaves_out(&self, path: &str) -> bool {
        path.split('/').any(is_reserved) || self.ignores_link(path)
    }
}
