//! Finds the changes of a checkout that would make a link of the user lead to something private.
//!
//! Any step of a checkout can fail or be held back. So wherever a move or a new target lies on a
//! link's way, the search goes on both with and without that change.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Component, Path, PathBuf};

use hub_core::NodeId;

use super::WantedLink;
use super::target::MAX_FOLLOWED;
use crate::worktree::Index;
use crate::worktree::changes::Changes;
use crate::worktree::index::Entry;
use crate::worktree::names::{ancestors, split};
use crate::worktree::privacy::Privacy;

/// The most alternatives that are searched for one link. Further changes are held back unexamined.
const MAX_BRANCHES: usize = 256;

/// The absolute paths of one thing, which need not exist, before and after the checkout.
#[derive(Clone, PartialEq)]
struct Place {
    before: PathBuf,
    after: PathBuf,
}

/// One way in which a link may resolve.
#[derive(Clone)]
struct Route {
    place: Place,
    /// What remains to be resolved from `place`.
    rest: PathBuf,
    /// The last node whose move or new target this route depends on.
    change: Option<NodeId>,
    followed: usize,
}

impl Route {
    /// Continues with the `target` of the link at which the route stands.
    fn follow(mut self, target: &Path) -> Route {
        self.rest = Path::new("..").join(target).join(&self.rest);
        self.followed += 1;
        self
    }

    fn via(&self, place: Place, change: Option<NodeId>) -> Route {
        Route {
            place,
            change: change.or(self.change),
            ..self.clone()
        }
    }
}

pub(in crate::worktree) struct RouteSearch<'a> {
    /// The canonical path of the root.
    pub(in crate::worktree) root: &'a Path,
    /// The old index, without the paths that the checkout untracks.
    pub(in crate::worktree) old: &'a Index,
    pub(in crate::worktree) changes: &'a Changes<'a>,
    pub(in crate::worktree) wanted_links: &'a BTreeMap<String, WantedLink>,
    pub(in crate::worktree) is_resumed: bool,
}

impl RouteSearch<'_> {
    /// Returns the nodes that must keep their place and target for the sake of the link at `path`.
    pub(in crate::worktree) fn harmful_changes(
        &self,
        rules: &mut Privacy<'_>,
        path: &str,
    ) -> Vec<NodeId> {
        let link = self.place_before(&self.root.join(path));
        let Some(target) = self.read_link(&link) else {
            return Vec::new();
        };
        let start = Route {
            place: link.clone(),
            rest: PathBuf::new(),
            change: None,
            followed: 0,
        };

        let mut harmful = Vec::new();
        let mut ends = Vec::new();
        let mut branches = 0;
        let mut routes = vec![start.follow(&target)];
        while let Some(mut route) = routes.pop() {
            if route.change.is_some() && branches > MAX_BRANCHES {
                harmful.extend(route.change);
                continue;
            }
            let rest = std::mem::take(&mut route.rest);
            let mut components = rest.components();
            let component = components.next();
            route.rest = components.as_path().to_owned();
            let next = match component {
                _ if route.followed > MAX_FOLLOWED => continue,
                None => {
                    ends.push(route);
                    continue;
                }
                Some(Component::Normal(name)) => self.descend(&route, name),
                Some(Component::ParentDir) => self.climb(&route),
                Some(Component::RootDir) => vec![route.via(self.place_before("/".as_ref()), None)],
                Some(_) => vec![route],
            };
            branches += next.len() - 1;
            // The route without a change is searched first.
            routes.extend(next.into_iter().rev());
        }

        let present = ends.iter().find(|end| end.change.is_none());
        let present = present.map(|end| &*end.place.before);
        for end in ends.iter().filter(|end| end.change.is_some()) {
            if self.is_exposure(rules, &link, present, &end.place) {
                harmful.extend(end.change);
            }
        }
        harmful
    }

    /// Whether `link`, which leads to `present`, would expose something by leading to `end`.
    fn is_exposure(
        &self,
        rules: &mut Privacy<'_>,
        link: &Place,
        present: Option<&Path>,
        end: &Place,
    ) -> bool {
        if present == Some(&end.before) {
            return false;
        }
        // Tools leave many untracked links, which an honest move may break.
        let is_missing = self.find_on_disk(&end.before).is_none();
        if is_missing && self.entry(self.old, &link.before).is_none() {
            return false;
        }
        let Some(path) = self.inside(&end.before) else {
            return true;
        };
        if link.before.starts_with(&end.before) || link.after.starts_with(&end.after) {
            return true;
        }
        if self.old.entry_at(path).is_some() {
            return rules.is_held(path);
        }
        if !is_missing {
            return true;
        }

        // The link would dangle. That is harmless, unless it newly waits for a private file.
        let parent = split(path).0;
        let is_awaited = present != Some(&end.after)
            && self.entry(self.changes.wanted, &end.after).is_none()
            && (parent.is_empty() || self.old.find_directory(parent).is_some());
        if is_awaited {
            rules.discover(ancestors(parent));
        }
        is_awaited && rules.leaves_out(path)
    }

    /// Returns the routes to the present parent directory, and to the one after a move.
    fn climb(&self, route: &Route) -> Vec<Route> {
        let Place { before, after } = &route.place;
        let present = self.place_before(before.parent().unwrap_or(before));
        let next = self.place_after(after.parent().unwrap_or(after));
        let mut routes = vec![route.via(present.clone(), None)];
        if next != present {
            let moved = self.entry(self.old, before);
            let moved = moved.filter(|_| next.before != present.before);
            routes.push(route.via(next, moved.map(|entry| entry.node)));
        }
        routes
    }

    /// Returns the routes through what has the name `name` now, and through what will have it.
    fn descend(&self, route: &Route, name: &OsStr) -> Vec<Route> {
        let before = route.place.before.join(name);
        let after = route.place.after.join(name);
        let occupant = self.entry(self.old, &before);
        let moved = occupant.and_then(|entry| self.changes.after(entry));
        let occupant = occupant.map(|entry| entry.node);
        let present = Place {
            after: moved.map_or(after.clone(), |entry| self.root.join(&entry.path)),
            before: before.clone(),
        };
        let mut routes = self.pass(route.via(present, None), true);

        let arrival = self.entry(self.changes.wanted, &after);
        if let Some(arrival) = arrival.filter(|entry| Some(entry.node) != occupant) {
            let origin = self.origin(arrival, &before);
            let change = origin.is_some().then_some(arrival.node);
            let before = origin.unwrap_or(before);
            let arrived = route.via(Place { before, after }, change);
            routes.extend(self.pass(arrived, change.is_some()));
        }
        routes
    }

    /// Continues `route` with the present and the new target, if it stands at a link.
    fn pass(&self, route: Route, is_on_disk: bool) -> Vec<Route> {
        let present = self.read_link(&route.place).filter(|_| is_on_disk);
        let path = self.inside(&route.place.after);
        let link = path.and_then(|path| self.wanted_links.get(path));
        let retargeted = link.and_then(|link| {
            let target = Path::new(OsStr::from_bytes(link.target.as_deref().ok()?));
            let changed = route.via(route.place.clone(), Some(link.entry.node));
            (present.as_deref() != Some(target)).then(|| changed.follow(target))
        });
        let unchanged = match &present {
            Some(target) => route.follow(target),
            None => route,
        };
        [unchanged].into_iter().chain(retargeted).collect()
    }

    /// Returns the place that has the path `before` now.
    fn place_before(&self, before: &Path) -> Place {
        let mut directories = before.ancestors();
        let moved = directories.find_map(|directory| self.moved_with(before, directory));
        Place {
            before: before.to_owned(),
            after: moved.unwrap_or_else(|| before.to_owned()),
        }
    }

    /// Returns the place that will have the path `after`.
    fn place_after(&self, after: &Path) -> Place {
        let mut before = PathBuf::new();
        let mut prefix = PathBuf::new();
        for component in after.components() {
            before.push(component);
            prefix.push(component);
            let arrival = self.entry(self.changes.wanted, &prefix);
            if let Some(origin) = arrival.and_then(|entry| self.origin(entry, &before)) {
                before = origin;
            }
        }
        Place {
            before,
            after: prefix,
        }
    }

    /// Returns the path from which `arrival` is renamed to what is now `destination`. A leftover
    /// directory there stays, and only receives the tracked contents.
    fn origin(&self, arrival: &Entry, destination: &Path) -> Option<PathBuf> {
        let change = self.changes.of(arrival.node);
        let old = change.map_or(Some(arrival), |change| change.from)?;
        let destination = self.inside(destination);
        let is_merged = old.is_directory() && destination.is_some_and(|at| self.old.is_kept(at));
        (!is_merged).then(|| self.root.join(&old.path))
    }

    /// Reads no link outside the folder.
    fn read_link(&self, place: &Place) -> Option<PathBuf> {
        self.inside(&place.before)?;
        self.find_on_disk(&place.before)?.read_link().ok()
    }

    /// Returns the present path of what had the path `before`, if it exists. An interrupted checkout
    /// may have made any of the moves above it.
    pub(super) fn find_on_disk(&self, before: &Path) -> Option<PathBuf> {
        let directories = before.ancestors().filter(|_| self.is_resumed);
        let moved = directories.filter_map(|directory| self.moved_with(before, directory));
        let mut paths = [before.to_owned()].into_iter().chain(moved);
        paths.find(|path| path.symlink_metadata().is_ok())
    }

    /// Returns where the move of `directory`, which is at or above `before`, takes that path.
    fn moved_with(&self, before: &Path, directory: &Path) -> Option<PathBuf> {
        let entry = self.entry(self.old, directory)?;
        let moved = self.root.join(&self.changes.after(entry)?.path);
        let path = moved.join(before.strip_prefix(directory).ok()?);
        Some(path.components().collect())
    }

    fn entry<'i>(&self, index: &'i Index, path: &Path) -> Option<&'i Entry> {
        index.entry_at(self.inside(path)?)
    }

    fn inside<'p>(&self, path: &'p Path) -> Option<&'p str> {
        path.strip_prefix(self.root).ok()?.to_str()
    }
}
