//! The text of a symlink's target, and where it leads.

use crate::worktree::names::split;

/// The most links that one path may lead through, as on Linux.
pub(in crate::worktree) const MAX_FOLLOWED: usize = 40;

/// A relative target.
pub(in crate::worktree) struct Relative<'a> {
    /// The number of directories that the target climbs, once each `name/..` is removed.
    ups: usize,
    pub(in crate::worktree) names: Vec<&'a str>,
    /// Whether `..` occurs only at the start. After a name, its meaning depends on whether that
    /// name is a symlink.
    is_plain: bool,
}

impl<'a> Relative<'a> {
    /// Returns `None` if `target` is absolute, empty or not text.
    pub(in crate::worktree) fn parse(target: &'a [u8]) -> Option<Relative<'a>> {
        let text = str::from_utf8(target).ok()?;
        if text.is_empty() || text.starts_with('/') || text.contains('\0') {
            return None;
        }
        let mut relative = Relative {
            ups: 0,
            names: Vec::new(),
            is_plain: true,
        };
        for name in text.split('/').filter(|name| !matches!(*name, "" | ".")) {
            if name != ".." {
                relative.names.push(name);
            } else if relative.names.pop().is_some() {
                relative.is_plain = false;
            } else {
                relative.ups += 1;
            }
        }
        Some(relative)
    }

    /// Returns the directory from which the names descend, for a link at `path`. Returns `None` if
    /// that is outside the folder, or if the target is not plain.
    pub(in crate::worktree) fn start<'p>(&self, path: &'p str) -> Option<&'p str> {
        let climb = |at: &'p str, _| (!at.is_empty()).then(|| split(at).0);
        (0..self.ups)
            .try_fold(split(path).0, climb)
            .filter(|_| self.is_plain)
    }

    /// Returns the path that a link at `path` names, without regard to other links.
    pub(in crate::worktree) fn destination(&self, path: &str) -> Option<String> {
        let start = Some(self.start(path)?).filter(|start| !start.is_empty());
        let names: Vec<&str> = start
            .into_iter()
            .chain(self.names.iter().copied())
            .collect();
        Some(names.join("/"))
    }
}
