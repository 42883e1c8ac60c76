//! The directories that this device leaves out. The list is local, and changing it records no op.

use std::collections::BTreeSet;

use anyhow::{Result, bail};
use hub_core::{Kind, NodeId, Tree};
use serde::{Deserialize, Serialize};

use super::files::list_files;
use super::location::Location;
use super::open::Repository;
use crate::fs::{StateError, read_state, write_state};
use crate::worktree::{Index, Omissions, ancestors, is_at_or_below, split};

/// The index is no place for the list, because it can be rebuilt.
const FILE: &str = "excluded";
const FORMAT: &str = "hub/excluded/1";

/// The excluded directories of one working directory.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Exclusions {
    /// A node stays listed while it is deleted, so that a restore does not fill the disk.
    nodes: BTreeSet<NodeId>,
    /// The paths that `clone` was given, until the history shows their nodes.
    paths: BTreeSet<String>,
}

impl Exclusions {
    pub(crate) fn load(location: &Location) -> Result<Exclusions> {
        match read_state(&location.state_path(FILE), FORMAT) {
            Err(StateError::Damaged { path, .. }) => bail!(
                "{path:?} is damaged. Delete it, and run `hub exclude` with all the directories that \
                 `hub status` lists as excluded"
            ),
            loaded => Ok(loaded?.unwrap_or_default()),
        }
    }

    /// The caller must hold the lock.
    pub(crate) fn save(&self, location: &Location) -> Result<()> {
        Ok(write_state(&location.state_path(FILE), FORMAT, self)?)
    }

    /// Adds directories by path. They follow renames once they are [resolved](Self::resolve).
    pub(crate) fn add(&mut self, paths: &[String]) {
        self.paths.extend(paths.iter().cloned());
    }

    /// Replaces each path at which `tree` has a directory with its node, and adds the nodes that
    /// `tree` merges with a listed one. Returns whether the list has changed.
    pub(crate) fn resolve(&mut self, tree: &Tree) -> bool {
        let before = (self.nodes.len(), self.paths.len());
        if !self.paths.is_empty() {
            let projection = tree.projection();
            self.paths.retain(|path| {
                let node = projection.directory(path);
                self.nodes.extend(node);
                node.is_none()
            });
        }
        // A device that has not seen the merge can still rename or delete one of the nodes.
        let merged = self.nodes.iter().flat_map(|node| tree.merged_nodes(*node));
        let merged: Vec<NodeId> = merged.collect();
        self.nodes.extend(merged);
        before != (self.nodes.len(), self.paths.len())
    }

    /// Removes and returns those of `paths` that are not resolved.
    pub(crate) fn take_unresolved(&mut self, paths: &[String]) -> Vec<String> {
        paths
            .iter()
            .filter_map(|path| self.paths.take(path))
            .collect()
    }

    /// Removes the directories at or below `path`, including deleted ones. The first of `trees`
    /// that has a directory gives its path. Returns whether there was one.
    pub(crate) fn remove(&mut self, trees: &[&Tree], path: &str) -> bool {
        let before = self.nodes.len() + self.paths.len();
        self.paths.retain(|other| !is_at_or_below(other, path));
        self.nodes.retain(|node| {
            let last_path = trees.iter().find_map(|tree| tree.last_path(*node));
            !last_path.is_some_and(|other| is_at_or_below(&other, path))
        });
        self.nodes.len() + self.paths.len() < before
    }

    /// Includes the directory at `path` in `named` although a directory above it is excluded. The
    /// other directories along the path replace that one in the list, also if they are deleted or
    /// only `other` has them.
    pub(crate) fn narrow(&mut self, named: &Tree, other: &Tree, path: &str) {
        self.resolve(named);
        let excluded = self.locate(named);
        let Some(root) = excluded.excluded_root(path) else {
            return;
        };
        let projection = named.projection();
        let route: Vec<NodeId> = ancestors(path)
            .take_while(|at| is_at_or_below(at, root))
            .filter_map(|at| projection.directory(at))
            .collect();

        // Paths identify the directories here, because several merged nodes can have one path.
        let mut opened = BTreeSet::new();
        for tree in [named, other] {
            let paths_of = |nodes: &[NodeId]| -> BTreeSet<String> {
                nodes.iter().filter_map(|node| tree.path(*node)).collect()
            };
            let on_route = paths_of(&route);
            let parents = paths_of(route.get(1..).unwrap_or_default());
            for node in tree.nodes().filter(|node| node.kind == Kind::Directory) {
                let Some(at) = tree.last_path(node.id) else {
                    continue;
                };
                if on_route.contains(&at) {
                    opened.insert(node.id);
                } else if parents.contains(split(&at).0) {
                    self.nodes.insert(node.id);
                }
            }
        }
        self.nodes.retain(|node| !opened.contains(node));
    }

    /// Adds the node that continues each directory in another space. The old nodes stay, so the
    /// list is valid before and after the switch.
    pub(crate) fn continue_as(&mut self, successor: impl Fn(NodeId) -> Option<NodeId>) {
        let successors: Vec<NodeId> = self.nodes.iter().copied().filter_map(successor).collect();
        self.nodes.extend(successors);
    }

    /// Returns where `tree` has the directories.
    pub(crate) fn locate(&self, tree: &Tree) -> Omissions {
        let mut paths = self.paths.clone();
        if !paths.is_empty() {
            let projection = tree.projection();
            paths.retain(|path| projection.directory(path).is_some());
        }
        paths.extend(self.nodes.iter().filter_map(|node| tree.path(*node)));
        Omissions::excluding(paths)
    }
}

impl Repository {
    /// Keeps the files that an exclusion holds back on this device, if a checkout of `tree` would
    /// end or move that exclusion. Only `hub include` may share them, and it removes their
    /// directory from `exclusions` first.
    pub(crate) fn hold_back_excluded_files(
        &mut self,
        exclusions: &Exclusions,
        tree: &Tree,
    ) -> Result<()> {
        let remaining = exclusions.locate(tree);
        let is_ending = |index: &Index, root: &str| {
            // The files on the disk move with a renamed parent.
            let is_renamed = |at: &str| {
                let path = index.node_at(at).and_then(|node| tree.path(node));
                path.is_some_and(|path| path != at)
            };
            !remaining.contains(root) || ancestors(root).any(is_renamed)
        };
        if !self
            .index
            .excluded()
            .any(|root| is_ending(&self.index, root))
        {
            return Ok(());
        }

        let listed = exclusions.locate(&*self.base_tree()?);
        let ending: Vec<&str> = listed
            .excluded()
            .filter(|root| is_ending(&self.index, root))
            .collect();
        if ending.is_empty() {
            return Ok(());
        }

        let worktree = self.worktree();
        let held_back = worktree.hold_back_excluded(&self.index, &ending, &tree.projection())?;
        let held_back: Vec<String> = held_back.into_iter().collect();
        if !held_back.is_empty() {
            self.notices().warn(format!(
                "an excluded directory was deleted or moved, so this device now ignores what you had put there: \
                 {}. Move it out of the folder, add it to .hubignore, or sync it with `hub unignore PATH`",
                list_files(&held_back)
            ));
        }
        Ok(())
    }
}

#[test]
fn stored_bytes_are_unchanged() {
    use crate::fs::stored_samples::assert_unchanged;
    assert_unchanged::<Exclusions>(FORMAT);
}
