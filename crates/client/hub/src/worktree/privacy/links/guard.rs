//! Refuses each step of a checkout that would make a link of the user lead to something private.
//!
//! A step is judged just before it happens, against the disk as it then is. So it does not matter
//! which other steps fail or are held back.

use std::collections::HashSet;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Component, Path, PathBuf};

use walkdir::{DirEntry, WalkDir};

use super::{MAX_FOLLOWED, stays_in_untracked};
use crate::worktree::changes::Changes;
use crate::worktree::index::Entry;
use crate::worktree::names::{ancestors, is_reserved, split};
use crate::worktree::privacy::Privacy;

/// A link of the user. Its paths are absolute, and follow the checkout's renames.
struct Link {
    path: PathBuf,
    is_tracked: bool,
    /// What the link led to before the checkout. It may dangle meanwhile, and lead there again.
    home: Option<PathBuf>,
    /// The paths through which the link resolves. It leads to the last one.
    way: Vec<PathBuf>,
}

pub(in crate::worktree) struct LinkGuard<'a> {
    /// The canonical path of the root.
    root: PathBuf,
    changes: &'a Changes<'a>,
    is_resumed: bool,
    /// The paths of the links that hub has written, or is about to delete.
    pub(in crate::worktree) exempt: HashSet<&'a str>,
    /// `None` until a step needs them, because most checkouts need no search.
    links: Option<Vec<Link>>,
}

impl<'a> LinkGuard<'a> {
    pub(in crate::worktree) fn new(
        root: PathBuf,
        changes: &'a Changes<'a>,
        is_resumed: bool,
    ) -> Self {
        Self {
            root,
            changes,
            is_resumed,
            exempt: HashSet::new(),
            links: None,
        }
    }

    /// Finds the user's links, even untracked ones, because any member can untrack a link. Call this
    /// before a directory or a link moves.
    pub(in crate::worktree) fn find_links(&mut self) {
        if self.links.is_some() {
            return;
        }
        let is_relevant = |child: &DirEntry| {
            let directory = self
                .inside(child.path())
                .filter(|_| child.file_type().is_dir());
            child.file_type().is_symlink() || directory.is_some_and(|at| self.is_searched(at))
        };
        let all = WalkDir::new(&self.root).min_depth(1).into_iter();
        let found = all.filter_entry(is_relevant).flatten();
        let links = found.filter_map(|child| self.link_at(child.into_path()));
        self.links = Some(links.collect());
    }

    /// An untracked directory can be large, so it is searched only if a move carries it to another
    /// parent. After an interruption, any directory may be a tracked one that has moved.
    fn is_searched(&self, directory: &str) -> bool {
        let mut moves = self.changes.moves_of(directory);
        let is_carried = moves.any(|(_, _, change)| !change.keeps_parent);
        let is_tracked = self.changes.old.find_directory(directory).is_some();
        !is_reserved(split(directory).1) && (self.is_resumed || is_carried || is_tracked)
    }

    /// Returns the link at `path`, if there is one that needs guarding.
    fn link_at(&self, path: PathBuf) -> Option<Link> {
        let old = self.changes.old;
        let target = path.read_link().ok()?;
        let inside = self.inside(&path).filter(|at| !self.exempt.contains(*at))?;
        if !self.is_resumed && stays_in_untracked(old, inside, target.as_os_str().as_bytes()) {
            return None;
        }
        let is_tracked = |entry: &Entry| !self.changes.projection.is_untracked(entry.node);
        let way = resolve(&path, |at| self.read_link(at));
        Some(Link {
            is_tracked: self.is_resumed || old.entry_at(inside).is_some_and(is_tracked),
            home: way.last().cloned(),
            way,
            path,
        })
    }

    /// Whether renaming `from` to `to` exposes nothing. With a `target`, the step instead writes a
    /// link, and both paths are its path. `is_tracked` describes the disk before the step.
    pub(in crate::worktree) fn permits(
        &mut self,
        from: &str,
        to: &str,
        target: Option<&[u8]>,
        rules: &mut Privacy<'_>,
        is_tracked: impl Fn(&str) -> bool,
    ) -> bool {
        self.find_links();
        let from = self.root.join(from);
        let to = self.root.join(to);
        // What is at the destination makes way, within its directory.
        let aside = to.with_added_extension("moving");
        let after = |path: &Path| relocate(path, &[(&from, &to), (&to, &aside)]);
        let before = |path: &Path| relocate(path, &[(&to, &from), (&aside, &to)]);
        let read_link = |at: &Path| match target {
            Some(target) if at == to => Some(OsStr::from_bytes(target).into()),
            _ => self.read_link(&before(at)),
        };

        let links = self.links.iter().flatten();
        let mut affected = links.filter(|link| link.way.contains(&from) || link.way.contains(&to));
        affected.all(|link| {
            let path = after(&link.path);
            let end = resolve(&path, read_link).pop().unwrap_or_default();
            let source = before(&end);
            let exists = source.symlink_metadata().is_ok();
            // Tools leave many untracked links, which an honest move may break.
            if [link.way.last(), link.home.as_ref()].contains(&Some(&source))
                || !(exists || link.is_tracked)
            {
                return true;
            }
            // A directory above the link would open up its ignored files.
            let is_above = path.starts_with(&end) || link.path.starts_with(&source);
            let Some(source) = self.inside(&source).filter(|_| !is_above) else {
                return false;
            };
            if exists {
                return is_tracked(source) && !rules.is_held(source);
            }

            // The link would dangle. That is harmless, unless it newly waits for a private file.
            let parent = split(source).0;
            let is_wanted = |end| self.changes.wanted.node_at(end).is_some();
            if link.way.last() == Some(&end)
                || self.inside(&end).is_some_and(is_wanted)
                || !(parent.is_empty() || is_tracked(parent))
            {
                return true;
            }
            rules.discover(ancestors(parent));
            !rules.leaves_out(source)
        })
    }

    /// Notes that `from` has been renamed to `to`. Equal paths stand for any other change at or
    /// below that path.
    pub(in crate::worktree) fn note_change(&mut self, from: &str, to: &str) {
        let from = self.root.join(from);
        let to = self.root.join(to);
        let after = |path: &Path| relocate(path, &[(&from, &to)]);
        let mut links = self.links.take();
        for link in links.iter_mut().flatten() {
            // What takes the place of its home may be private.
            link.home
                .take_if(|home| home.starts_with(&to) && !home.starts_with(&from));
            link.home = link.home.as_deref().map(after);
            if link.way.contains(&from) || link.way.contains(&to) {
                link.path = after(&link.path);
                link.way = resolve(&link.path, |at| self.read_link(at));
            }
        }
        self.links = links;
    }

    /// Reads no link outside the folder.
    fn read_link(&self, path: &Path) -> Option<PathBuf> {
        self.inside(path).and_then(|_| path.read_link().ok())
    }

    fn inside<'p>(&self, path: &'p Path) -> Option<&'p str> {
        path.strip_prefix(&self.root).ok()?.to_str()
    }
}

/// Returns the paths through which the absolute `path` resolves, even if they are missing.
fn resolve(path: &Path, read_link: impl Fn(&Path) -> Option<PathBuf>) -> Vec<PathBuf> {
    let mut way = Vec::new();
    let mut at = PathBuf::new();
    let mut rest = path.to_owned();
    let mut followed = 0;
    while let Some(component) = rest.components().next() {
        match component {
            Component::ParentDir => _ = at.pop(),
            Component::CurDir => {}
            _ => at.push(component),
        }
        way.push(at.clone());
        rest = rest.components().skip(1).collect();
        if let Some(target) = read_link(&at).filter(|_| followed < MAX_FOLLOWED) {
            followed += 1;
            at.pop();
            rest = target.join(rest);
        }
    }
    way.push(at);
    way
}

/// Returns what `path` becomes through the first of the `renames` that affects it.
fn relocate(path: &Path, renames: &[(&PathBuf, &PathBuf)]) -> PathBuf {
    let moved = renames.iter().find_map(|(from, to)| {
        let rest = path.strip_prefix(from).ok()?;
        Some(to.iter().chain(rest).collect())
    });
    moved.unwrap_or_else(|| path.to_owned())
}
