//! The first phase of a checkout: renames each file and directory that has another path in the
//! target version.
//!
//! Renaming, unlike rewriting, keeps what hub does not sync: permissions, times, open descriptors
//! and the ignored files in a directory. The destination paths are visited parents first, so a path
//! is final once it is renamed, and no directory moves into itself. A resumed checkout repeats the
//! renames, but skips those whose source path no longer holds the file or directory that the index
//! records.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::os::unix::fs::MetadataExt;

use hub_core::{NodeId, Projection};
use rustix::io::Errno;

use super::Mode;
use super::links::LinkPlan;
use super::modes::Modes;
use crate::worktree::directory::Cursor;
use crate::worktree::files::is_absent;
use crate::worktree::index::{Entry, Form};
use crate::worktree::names::{Folding, MAX_NAME, ancestors, fold_case, join, split};
use crate::worktree::occupant::Occupant;
use crate::worktree::privacy::{LinkGuard, Privacy};
use crate::worktree::stat::{Identity, Stat};
use crate::worktree::usage::Usage;
use crate::worktree::{Error, IGNORE_FILE, Index, Reason, STATE_DIRECTORY, Worktree, probes};

/// The state of the tree after the first phase of a checkout, which renames files and directories.
pub(super) struct RenamedTree {
    /// The index with the renames applied. It still names the version from before the checkout.
    pub(super) index: Index,
    /// The paths at and below which the checkout must change nothing.
    pub(super) blocked: HashMap<String, Reason>,
    /// The nodes that must stay where they are, for the sake of a symlink that the user has made.
    pub(super) immovable: HashSet<NodeId>,
    /// The number of renames.
    pub(super) count: usize,
}

impl RenamedTree {
    /// Returns the state before any rename. The files that `projection` no longer tracks are left
    /// out of the index, except the links that hub has written: nothing would keep later moves from
    /// misleading those.
    pub(super) fn none(index: &Index, projection: &Projection) -> RenamedTree {
        let mut index = index.clone();
        index.entries.retain(|entry| {
            entry.form == Form::WrittenLink || !projection.is_untracked(entry.node)
        });
        RenamedTree {
            index,
            blocked: HashMap::new(),
            immovable: HashSet::new(),
            count: 0,
        }
    }

    /// Moves the entries to their paths in `links.wanted`. `before_change` runs before each change of the
    /// tree.
    pub(super) fn apply(
        mut self,
        worktree: &Worktree,
        rules: &mut Privacy<'_>,
        links: &mut LinkPlan<'_>,
        mode: Mode,
        modes: &mut Modes,
        before_change: &mut dyn FnMut() -> Result<(), Error>,
    ) -> Result<RenamedTree, Error> {
        let LinkPlan { wanted, guard, .. } = links;
        let is_resumed = mode.is_resumed;
        let mut cursor = Cursor::guarded(worktree).map_err(Error::io("."))?;

        let mut changed_paths = HashSet::new();
        let mut arriving = HashSet::new();
        for (entry, same) in wanted.paired_with(&self.index) {
            if same.is_none_or(|same| same.node != entry.node || !same.shows_same(entry)) {
                arriving.insert(entry.node);
                changed_paths.insert(entry.path.as_str());
            }
        }
        for (entry, same) in self.index.paired_with(wanted) {
            changed_paths.extend(same.is_none().then_some(entry.path.as_str()));
        }

        let nested_rules = nested_ignore_files(&mut cursor, &changed_paths);
        let mounts = changed_mounts(worktree, &self.index, &mut cursor, changed_paths);
        self.blocked.extend(mounts);
        self.blocked.extend(nested_rules);

        let is_moving = |(entry, same): (&Entry, Option<&Entry>)| {
            arriving.contains(&entry.node) && same.is_none_or(|same| same.node != entry.node)
        };
        if !self.index.paired_with(wanted).any(is_moving) {
            return Ok(self);
        }

        let entries = std::mem::take(&mut self.index.entries).into_iter();
        let entries: BTreeMap<_, _> = entries.map(|entry| (entry.path.clone(), entry)).collect();
        let folding = probes::folding(worktree);
        let mut mover = Mover {
            folding,
            spellings: entries
                .keys()
                .filter(|_| folding.is_active())
                .map(|path| (folding.key(path), path.clone()))
                .collect(),
            wanted_spellings: wanted
                .entries
                .iter()
                .filter(|_| is_resumed && folding.is_active())
                .map(|entry| (folding.key(&entry.path), entry.node))
                .collect(),
            paths: entries
                .values()
                .map(|entry| (entry.node, entry.path.clone()))
                .collect(),
            entries,
            wanted,
            wanted_nodes: wanted.entries.iter().map(|entry| entry.node).collect(),
            cursor,
            usage: Usage::new(worktree),
            rules,
            guard,
            modes,
            is_resumed,
            before_change,
            changed: Vec::new(),
            moved: self,
        };

        for target in &wanted.entries {
            mover.visit(target)?;
        }
        let changed: Vec<_> = mover.changed.iter().map(String::as_str).collect();
        mover.cursor.flush(&changed).map_err(Error::io("."))?;

        mover.moved.index.entries = mover.entries.into_values().collect();
        mover.moved.index.kept.sort();
        Ok(mover.moved)
    }
}

/// Returns the `changed` paths that hold the ignore rules of a nested working directory. A checkout
/// must skip them, because that working directory would take the change for its user's edit.
fn nested_ignore_files(cursor: &mut Cursor, changed: &HashSet<&str>) -> Vec<(String, Reason)> {
    let nested = changed.iter().filter(|path| {
        let (parent, name) = split(path);
        !parent.is_empty()
            && fold_case(name).starts_with(IGNORE_FILE)
            && cursor.metadata(&join(parent, STATE_DIRECTORY)).is_ok()
    });
    nested
        .map(|&path| (path.to_owned(), Reason::ReservedName))
        .collect()
}

/// Returns the directories at or above the `changed` paths where a file system was mounted or
/// unmounted. A checkout must skip them, because it would write the updates to the wrong file
/// system. Once the original file system was back, its old files would look like local edits, and
/// recording them would revert the updates.
fn changed_mounts(
    worktree: &Worktree,
    index: &Index,
    cursor: &mut Cursor,
    changed: HashSet<&str>,
) -> HashMap<String, Reason> {
    let directories: HashSet<_> = changed.into_iter().flat_map(ancestors).collect();
    let changed = directories.into_iter().filter(|path| {
        let Some(entry) = index.entry_at(path).filter(|entry| entry.is_directory()) else {
            return false;
        };
        let stat = cursor.directory_stat(path);
        stat.is_some_and(|stat| index.is_mount_changed(worktree.root(), entry, path, &stat))
    });
    changed
        .map(|path| (path.to_owned(), Reason::MountChanged))
        .collect()
}

struct Mover<'a, 'w, 'c> {
    /// The index entries, keyed by their paths after the renames performed so far.
    entries: BTreeMap<String, Entry>,
    paths: HashMap<NodeId, String>,
    folding: Folding,
    /// The current and former paths of `entries`, by [`Folding::key`]. Empty unless the disk folds
    /// names.
    spellings: HashMap<String, String>,
    /// The wanted nodes, by the [`Folding::key`] of their paths. Only a resumed checkout on such a
    /// disk needs them.
    wanted_spellings: HashMap<String, NodeId>,
    wanted: &'a Index,
    wanted_nodes: HashSet<NodeId>,
    cursor: Cursor,
    usage: Usage<'a>,
    rules: &'a mut Privacy<'w>,
    guard: &'a mut LinkGuard<'c>,
    modes: &'a mut Modes,
    is_resumed: bool,
    before_change: &'a mut dyn FnMut() -> Result<(), Error>,
    /// The changed paths, which must be synced to disk.
    changed: Vec<String>,
    moved: RenamedTree,
}

impl Mover<'_, '_, '_> {
    fn visit(&mut self, target: &Entry) -> Result<(), Error> {
        let to = &target.path;
        let from = self.paths.get(&target.node);
        if from == Some(to) {
            return Ok(());
        }

        let mut result = self
            .blocked(to)
            .or(from.and_then(|path| self.blocked(path)))
            .map_or(Ok(()), Err);
        let occupant = self.occupant(to).map(|entry| entry.node);
        let occupant = occupant.filter(|node| *node != target.node);
        // A new file needs no rename if its path is free, or holds a file that the target version
        // deletes. The second phase of the checkout overwrites such a file, as it does for an edit.
        let is_needed =
            from.is_some() || occupant.is_some_and(|node| self.wanted_nodes.contains(&node));
        if !is_needed {
            return Ok(());
        }

        if result.is_ok() && occupant.is_some() {
            // The occupant need not make way for a rename that is refused.
            result = if self.misleads_link(target) {
                Err(Reason::OwnLink)
            } else {
                self.vacate(to)?
            };
        }
        if result.is_ok() && self.paths.contains_key(&target.node) {
            result = match self.make_directories(split(to).0)? {
                Ok(()) if self.misleads_link(target) => Err(Reason::OwnLink),
                Ok(()) => self.arrive(target)?,
                failure => failure,
            };
        }

        if let Err(reason) = result {
            let paths = self.paths.get(&target.node).into_iter().chain([to]);
            self.moved
                .blocked
                .extend(paths.map(|path| (path.clone(), reason)));
        }
        Ok(())
    }

    /// Whether the rename of `target` would lead a link of the user to something private.
    fn misleads_link(&mut self, target: &Entry) -> bool {
        let Some(from) = self.paths.get(&target.node).cloned() else {
            return false;
        };
        if !self.concerns_links(&from) || !self.is_present(&from) {
            return false;
        }
        let is_tracked = |path: &str| self.entries.contains_key(path);
        self.moved.immovable.contains(&target.node)
            || !self
                .guard
                .permits(&from, &target.path, None, self.rules, is_tracked)
    }

    /// Any link may lead to a shared file, so most renames need no check.
    fn concerns_links(&self, path: &str) -> bool {
        let entry = &self.entries[path];
        entry.is_directory() || entry.is_link() || self.rules.is_held(path)
    }

    fn blocked(&self, path: &str) -> Option<Reason> {
        ancestors(path).find_map(|path| self.moved.blocked.get(path).copied())
    }

    /// Returns the entry that the disk finds at `path`. Its own path may differ in case or Unicode
    /// form.
    fn occupant(&self, path: &str) -> Option<&Entry> {
        self.entries.get(path).or_else(|| {
            let spelling = self.spellings.get(&self.folding.key(path))?;
            self.entries.get(spelling)
        })
    }

    /// Frees `path` by giving the tracked file or directory there a temporary name. A later step of
    /// the checkout moves or removes the renamed file or directory.
    fn vacate(&mut self, path: &str) -> Result<Result<(), Reason>, Error> {
        let Some(occupant) = self.occupant(path).cloned() else {
            return Ok(Ok(()));
        };
        if let Some(reason) = self.blocked(&occupant.path) {
            return Ok(Err(reason));
        }
        let (parent, name) = split(&occupant.path);
        let stem = &name[..name.floor_char_boundary(MAX_NAME - 48)];
        let aside = join(parent, &format!("{stem}.moving-{}", occupant.node.short()));
        Ok(self.rename(&occupant.path, &aside)?.map_err(Reason::from))
    }

    /// Creates the missing directories down to `path`, which is a directory in the target.
    fn make_directories(&mut self, path: &str) -> Result<Result<(), Reason>, Error> {
        for path in ancestors(path).collect::<Vec<_>>().into_iter().rev() {
            let is_tracked = self.entries.get(path).is_some_and(Entry::is_directory);
            if is_tracked && self.cursor.directory_stat(path).is_some() {
                if self.cursor.is_respelled(path) && self.rules.ignores(path, true) {
                    return Ok(Err(Reason::Obstructed));
                }
                continue;
            }
            if !is_tracked && let Err(reason) = self.vacate(path)? {
                return Ok(Err(reason));
            }

            let wanted = self.wanted.entry_at(path);
            let Some(wanted) = wanted.filter(|entry| entry.is_directory()) else {
                continue;
            };

            (self.before_change)()?;
            let mode = self.modes.for_new(&mut self.cursor, wanted);
            self.modes.save(self.usage.worktree)?;
            let is_ignored = || self.rules.ignores(path, true);
            let entry = match self.cursor.make_directory(path, mode, is_ignored) {
                Ok(stat) => Entry {
                    stat,
                    ..wanted.clone()
                },
                Err(reason) => return Ok(Err(reason)),
            };
            self.entries.insert(path.to_owned(), entry);
            self.changed.push(path.to_owned());
        }
        Ok(Ok(()))
    }

    /// Moves the tracked file or directory with the node id `target.node` from its current path to
    /// `target.path`.
    fn arrive(&mut self, target: &Entry) -> Result<Result<(), Reason>, Error> {
        let mut from = self.paths[&target.node].clone();
        // On a disk that folds names, the destination of such a rename would already exist.
        if fold_case(&from) == fold_case(&target.path) {
            if self.cursor.check_new(&target.path) == Err(Errno::ILSEQ) {
                return Ok(Err(Reason::ReservedName));
            }
            if let Err(reason) = self.vacate(&from)? {
                return Ok(Err(reason));
            }
            from.clone_from(&self.paths[&target.node]);
        }

        let is_kept = target.is_directory() && self.moved.index.kept.contains(&target.path);
        match self.rename(&from, &target.path)? {
            Ok(()) => self.moved.count += 1,
            Err(Errno::XDEV) if target.is_link() => return Ok(Err(Reason::OwnLink)),
            // The destination is on another file system, or is a leftover directory. Later steps
            // instead move a directory's contents one by one, or write a file again. Remember the
            // permissions for those steps.
            Err(error) if error == Errno::XDEV || (error == Errno::EXIST && is_kept) => {
                let mode = self
                    .cursor
                    .metadata(&from)
                    .map(|metadata| (target.node, metadata.mode() & 0o777));
                self.modes.remembered.extend(mode);
            }
            Err(error) => return Ok(Err(self.cursor.explain(&target.path, error.into()))),
        }
        Ok(Ok(()))
    }

    /// Returns whether the file or directory at `path`, which has `identity`, is the one that the
    /// index has there, and not one that the interrupted checkout has put there. The disk may have
    /// been mounted again since.
    fn is_unmoved(&mut self, path: &str, identity: Identity) -> bool {
        let recorded = self.entries[path].stat.identity;
        if identity.has_other_birth_time(recorded) {
            return false;
        }
        let successor = self.wanted_spellings.get(&self.folding.key(path));
        let is_reused = self.wanted.node_at(path).is_some()
            || successor.is_some_and(|node| *node != self.entries[path].node);
        if (identity.has_birth_time() && identity == recorded) || !is_reused {
            return true;
        }
        subtree(&self.entries, path).all(|entry| {
            match Occupant::of(&mut self.cursor, &entry.path, None) {
                Ok(Occupant::File { stat, blob }) => entry.describes(&stat, blob),
                Ok(Occupant::Directory(_)) => entry.is_directory(),
                _ => false,
            }
        })
    }

    /// Whether the tracked `path` is on disk, as far as that can be known.
    fn is_present(&mut self, path: &str) -> bool {
        match self.cursor.metadata(path) {
            Ok(metadata) => {
                metadata.is_dir() == self.entries[path].is_directory()
                    && metadata.is_symlink() == self.entries[path].is_link()
                    && (!self.is_resumed || self.is_unmoved(path, Stat::of(&metadata).identity))
            }
            Err(error) => !Errno::from_io_error(&error).is_some_and(is_absent),
        }
    }

    /// Renames a tracked path on disk and in the index. A path that is missing on disk is renamed
    /// only in the index.
    fn rename(&mut self, from: &str, to: &str) -> Result<Result<(), Errno>, Error> {
        let found = self.cursor.metadata(from);
        let is_present = self.is_present(from);
        // A program saves under the name that it has opened. Only a descriptor follows the rename
        // of a directory, which is harmless unless another file takes the old path.
        let is_in_use = |entry: &Entry| match &*entry.path {
            _ if entry.is_directory() => false,
            path if path == from || self.wanted.node_at(path).is_some() => {
                self.usage.is_in_use(&mut self.cursor, path)
            }
            path => self.usage.is_marked(&mut self.cursor, path),
        };
        let is_in_use = subtree(&self.entries, from).any(is_in_use);
        if is_in_use || self.usage.is_marked(&mut self.cursor, to) {
            return Ok(Err(Errno::WOULDBLOCK));
        }

        if is_present {
            (self.before_change)()?;
            self.rules.hold_renamed(from, to)?;
            let time = std::time::SystemTime::now();
            if let Err(error) = self.cursor.rename(from, to) {
                return Ok(Err(error));
            }
            self.changed.extend([from.to_owned(), to.to_owned()]);
            if self.concerns_links(from) {
                self.guard.note_change(from, to);
            }

            // A rename changes the file's ctime, and a scan hashes every file whose stat differs
            // from the cached one. Update the cached stat, so that the next scan need not hash this
            // file.
            if let (Some(entry), Ok(before), Ok(after)) =
                (self.entries.get_mut(from), found, self.cursor.metadata(to))
                && entry.stat == Stat::of(&before)
                && !entry.is_directory()
            {
                entry.stat = entry.stat.renamed(Stat::of(&after), time);
            }
        }

        let prefix = join(from, "");
        let paths: Vec<_> = subtree(&self.entries, from)
            .map(|entry| entry.path.clone())
            .collect();
        let relocate = |path: &mut String| {
            if path == from || path.starts_with(&prefix) {
                path.replace_range(..from.len(), to);
            }
        };
        for mut entry in paths
            .iter()
            .filter_map(|path| self.entries.remove(path))
            .collect::<Vec<_>>()
        {
            relocate(&mut entry.path);
            if self.folding.is_active() {
                self.spellings
                    .insert(self.folding.key(&entry.path), entry.path.clone());
            }
            self.paths.insert(entry.node, entry.path.clone());
            self.entries.insert(entry.path.clone(), entry);
        }

        let Index { kept, mounts, .. } = &mut self.moved.index;
        kept.iter_mut().chain(mounts).for_each(relocate);
        let blocked = self.moved.blocked.drain().map(|(mut path, reason)| {
            relocate(&mut path);
            (path, reason)
        });
        self.moved.blocked = blocked.collect();
        Ok(Ok(()))
    }
}

/// Returns the entries below `path`, and then the entry of `path`, which must exist.
fn subtree<'a>(
    entries: &'a BTreeMap<String, Entry>,
    path: &str,
) -> impl Iterator<Item = &'a Entry> {
    let prefix = join(path, "");
    let following = entries.range(prefix.clone()..).map(|(_, entry)| entry);
    let below = following.take_while(move |entry| entry.path.starts_with(&prefix));
    below.chain([&entries[path]])
}
