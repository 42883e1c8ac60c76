//! Lists the tree in parallel, one level at a time, applying the ignore rules.

use std::collections::{HashMap, HashSet};
use std::fs::{self, DirEntry};
use std::io;
use std::ops::Range;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::OnceLock;

use minca_client::advanced::replica::mirrors::MARKER;

use crate::worktree::files::read_link;
use crate::worktree::names::{self, join};
use crate::worktree::privacy::{Flaw, Found, Privacy, Rule, Sighting, destination};
use crate::worktree::reason::MOUNT_CHANGED;
use crate::worktree::stat::{Identity, Stat};
use crate::worktree::{Error, Index, Reason, STATE_DIRECTORY, Scope, parallel};

const IS_MIRROR: &str =
    "the directory is a mirror, which hub never syncs; move the mirror out of the folder";

/// The top-most path of an ignored subtree.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct IgnoredPath {
    /// The path.
    pub path: String,
    /// Whether the path is a directory.
    pub is_directory: bool,
    /// The size of a file in bytes.
    pub size: u64,
    /// The kind of rule that ignores the path.
    pub rule: Rule,
}

/// A path on disk that cannot be recorded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SkippedPath {
    /// The path, with invalid UTF-8 replaced.
    pub path: String,
    /// The cause.
    pub reason: SkipReason,
}

/// Why a path cannot be recorded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SkipReason {
    /// The path is a symlink that hides a path of the folder, whose last recorded state is kept.
    #[error(
        "the symlink hides a path of the folder; move the link, or delete that path everywhere with `hub rm`"
    )]
    Symlink,
    /// The path is a socket, FIFO or device.
    #[error("special files are not tracked")]
    SpecialFile,
    /// The file's name is not UTF-8.
    #[error("the name is not UTF-8")]
    NotUtf8,
    /// The path is reserved or too long, so a checkout could not write it.
    #[error("{0}")]
    Unusable(Reason),
    /// The path could not be read. Its last recorded state is kept.
    #[error("unreadable: {0}")]
    Unreadable(io::ErrorKind),
    /// The file changed while it was being read. Its last recorded state is kept.
    #[error("changed while being read; record again")]
    Unstable,
    /// The directory is not ignored, and could not be listed. Its last recorded state is kept.
    #[error("the directory is unreadable: {0}")]
    UnreadableDirectory(io::ErrorKind),
    /// A program has just emptied the file, and still uses it. Its last recorded state is kept.
    #[error(
        "a program has emptied it and still has it open, so hub waits up to five minutes for its content"
    )]
    Truncated,
    /// The document has left its path, but its marker still counts. Its last recorded state is kept.
    #[error(
        "it was moved or deleted beside an office program's marker, as during a save; close the document, or sync again in a minute"
    )]
    Marked,
    /// A file system was mounted or unmounted at the path. The last recorded state is kept.
    #[error("{MOUNT_CHANGED}")]
    MountChanged,
    /// The disk has no space for a copy of the file. Its last recorded state is kept.
    #[error("{}", Reason::NoSpace)]
    NoSpace,
    /// The path is an ignore file whose rules cannot be used, so all new paths below its directory
    /// are ignored.
    #[error(
        "its rules cannot be used, because {0}. No new file below its directory is synced until it is corrected"
    )]
    UnusableRules(Flaw),
    /// The path has moved to a place where an unusable ignore file holds it back. Its last recorded
    /// state is kept.
    #[error("its move is recorded once the ignore file is corrected")]
    AwaitsRules,
    /// The file has changed, but another device added its path to the folder while it was ignored
    /// here. Its last recorded state is kept.
    #[error(
        "this device was ignoring its path when it arrived; see `hub status` to sync it, or run `hub rm --cached` on it"
    )]
    HeldBack,
    /// The file is the journal of a database that is locked, or was not closed.
    #[error(
        "its database is open, so the latest changes to that are not synced; close the program, or open and close the database if the program was killed"
    )]
    InUse,
    /// The directory is a mirror. Syncing it would change the mirror, and so go on without end.
    #[error("{IS_MIRROR}")]
    Mirror,
    /// The path has appeared in a directory that this device excludes.
    #[error(
        "its directory is excluded on this device; move it elsewhere, or run `hub include` on that directory"
    )]
    Excluded,
}

/// A file or directory on disk that is tracked or not ignored.
#[derive(Debug)]
pub(super) struct Item {
    pub(super) path: String,
    pub(super) is_directory: bool,
    pub(super) stat: Stat,
    /// The position of the item's directory in the listing, or `None` for an item in the root.
    pub(super) parent: Option<usize>,
    /// The position of the index entry with the same path and kind.
    pub(super) tracked: Option<usize>,
    /// The ignore rule that matches the item, if the item is tracked although it is ignored.
    pub(super) rule: Option<Rule>,
}

#[derive(Debug, Default)]
pub(super) struct Listing {
    /// The files and directories found. A directory precedes its contents.
    pub(super) items: Vec<Item>,
    pub(super) ignored: Vec<IgnoredPath>,
    /// The paths that cannot be recorded. A tracked path at or below a skipped path does not count
    /// as deleted.
    pub(super) skipped: Vec<SkippedPath>,
    /// What the rules must remember about the private paths.
    pub(super) sightings: Vec<Sighting>,
    /// The deleted directories that a checkout could not remove, and that still contain nothing to
    /// record. They are not in `items`.
    pub(super) kept: Vec<String>,
    /// The tracked directories whose contents are outside the scope.
    pub(super) unlisted: Vec<String>,
    /// The ignored files that have another name.
    pub(super) ignored_hard_links: Vec<Identity>,
}

/// Lists the part of the tree in `scope`, and adds the `.gitignore` files that it finds to `rules`.
pub(super) fn walk(
    root: &Path,
    index: &Index,
    scope: &Scope,
    rules: &mut Privacy<'_>,
) -> Result<Listing, Error> {
    let directories = index.entries.iter().filter(|entry| entry.is_directory());
    let known = Known {
        directories: directories
            .map(|entry| (entry.stat.identity, entry.path.as_str()))
            .collect(),
        all: OnceLock::new(),
        obstructed: index.paths_with(Reason::Obstructed).collect(),
    };

    let mut all = Listing::default();
    let walker = Walker {
        root,
        index,
        rules,
        known: &known,
    };
    walker.list(None, &mut all).map_err(Error::io("."))?;
    let mut level_start = 0;
    while level_start < all.items.len() {
        let (level, unlisted): (Vec<_>, Vec<_>) = (level_start..all.items.len())
            .filter(|&item| all.items[item].is_directory)
            .partition(|&item| {
                all.items[item].tracked.is_none() || scope.contains(&all.items[item].path)
            });
        let unlisted = unlisted.iter().map(|&item| all.items[item].path.clone());
        all.unlisted.extend(unlisted);
        level_start = all.items.len();

        rules.discover(level.iter().map(|&position| &*all.items[position].path));
        let walker = Walker {
            root,
            index,
            rules,
            known: &known,
        };
        let listings = parallel::map(&level, |&position| {
            let directory = &all.items[position];
            let mut listing = Listing::default();
            if let Err(error) = walker.list(Some((position, directory)), &mut listing) {
                let reason = walker.explain(directory, error.kind());
                listing.skipped.extend(reason.map(|reason| SkippedPath {
                    path: directory.path.clone(),
                    reason,
                }));
            }
            listing
        });

        for listing in listings {
            all.items.extend(listing.items);
            all.ignored.extend(listing.ignored);
            all.skipped.extend(listing.skipped);
            all.sightings.extend(listing.sightings);
            all.ignored_hard_links.extend(listing.ignored_hard_links);
        }
    }

    if !index.kept.is_empty() {
        all.hide_kept_directories(index);
    }
    all.ignored.sort();
    for (file, flaw) in rules.flaws() {
        all.skip(file, SkipReason::UnusableRules(flaw));
    }
    Ok(all)
}

impl Listing {
    pub(super) fn skip(&mut self, path: String, reason: SkipReason) {
        self.skipped.push(SkippedPath { path, reason });
    }

    /// Returns for each entry of `index` whether the walk has looked for it.
    pub(super) fn examined_entries(&self, index: &Index) -> Vec<bool> {
        let mut is_examined = vec![true; index.entries.len()];
        for directory in &self.unlisted {
            is_examined[index.range_below(directory)].fill(false);
        }
        is_examined
    }

    fn hide_kept_directories(&mut self, index: &Index) {
        let mut visible = vec![false; self.items.len()];
        for (position, item) in self.items.iter().enumerate().rev() {
            visible[position] |= !(item.is_directory && index.is_kept(&item.path));
            if let Some(parent) = item.parent {
                visible[parent] |= visible[position];
            }
        }
        self.hide(index, visible);
    }

    /// Removes the items that are not `visible`. The directory of a visible item must be visible
    /// too.
    pub(super) fn hide(&mut self, index: &Index, visible: Vec<bool>) {
        let mut new_positions = Vec::new();
        for (item, visible) in std::mem::take(&mut self.items).into_iter().zip(visible) {
            new_positions.push(self.items.len());
            if visible {
                let parent = item.parent.map(|parent| new_positions[parent]);
                self.items.push(Item { parent, ..item });
            } else if item.is_directory && index.is_kept(&item.path) {
                self.kept.push(item.path);
            }
        }
        self.kept.sort();
    }
}

struct Walker<'a> {
    root: &'a Path,
    index: &'a Index,
    rules: &'a Privacy<'a>,
    known: &'a Known<'a>,
}

/// The paths of the index, by their identities.
struct Known<'a> {
    directories: HashMap<Identity, &'a str>,
    /// The positions of all entries. Only an unusable ignore file needs them.
    all: OnceLock<HashMap<Identity, usize>>,
    obstructed: HashSet<&'a str>,
}

impl Walker<'_> {
    fn list(&self, directory: Option<(usize, &Item)>, listing: &mut Listing) -> io::Result<()> {
        let directory_path = directory.map_or("", |(_, item)| &item.path);
        let entries = self.index.range_below(directory_path);
        let old_directory = directory.and_then(|(_, item)| self.old_path(item));
        // The dot also needs the permission to enter the directory.
        let children = fs::read_dir(self.root.join(directory_path).join("."))?;
        let children: Vec<DirEntry> = children.collect::<io::Result<_>>()?;

        // A tracked marker does not count, or any member could stop the others from syncing a
        // directory.
        if children.iter().any(|child| child.file_name() == MARKER)
            && self.index.node_at(&join(directory_path, MARKER)).is_none()
        {
            directory.ok_or_else(|| io::Error::other(IS_MIRROR))?;
            listing.skip(directory_path.to_owned(), SkipReason::Mirror);
            return Ok(());
        }

        for child in children {
            if let Err(error) =
                self.visit(directory, old_directory, entries.clone(), &child, listing)
            {
                let path = join(directory_path, &child.file_name().to_string_lossy());
                if error.kind() != io::ErrorKind::NotFound || self.index.node_at(&path).is_some() {
                    listing.skip(path, SkipReason::Unreadable(error.kind()));
                }
            }
        }
        Ok(())
    }

    /// Returns how to report that `directory` cannot be listed, or `None` if it has nothing to sync.
    fn explain(&self, directory: &Item, cause: io::ErrorKind) -> Option<SkipReason> {
        let is_ignored = directory.rule.is_some_and(|rule| rule != Rule::Unusable);
        let is_gone = matches!(
            cause,
            io::ErrorKind::NotFound | io::ErrorKind::NotADirectory
        );
        let is_empty =
            directory.tracked.is_some() && self.index.range_below(&directory.path).is_empty();
        if is_ignored || is_gone {
            (is_gone || !is_empty).then_some(SkipReason::Unreadable(cause))
        } else {
            Some(SkipReason::UnreadableDirectory(cause))
        }
    }

    /// Returns the path that `directory` has in the index, if the directory seems to have been
    /// renamed from there.
    fn old_path(&self, directory: &Item) -> Option<&str> {
        let identity = directory.stat.identity;
        let old = *self.known.directories.get(&identity)?;
        if old == directory.path {
            return None;
        }
        // The inode number may have been reassigned, so neither path may still hold its old
        // directory.
        let has_arrived = directory
            .tracked
            .is_none_or(|own| identity.has_other_birth_time(self.index.entries[own].stat.identity));
        let has_left = match self.root.join(old).symlink_metadata() {
            Ok(metadata) if metadata.is_dir() => {
                identity.has_other_birth_time(Stat::of(&metadata).identity)
            }
            _ => true,
        };
        (has_arrived && has_left).then_some(old)
    }

    /// Returns the path from which the tracked file or directory with `identity` seems to have
    /// moved.
    fn tracked_path(&self, identity: Identity) -> Option<&str> {
        let entries = self.index.entries.iter().enumerate();
        let identities = entries.map(|(position, entry)| (entry.stat.identity, position));
        let position = self
            .known
            .all
            .get_or_init(|| identities.collect())
            .get(&identity)?;
        Some(&self.index.entries[*position].path)
    }

    /// Whether the new symlink at `path` is in a checkout's way, or replaces something tracked with
    /// what other devices cannot have. After a directory's move to another disk, recording the link
    /// would delete that directory everywhere else.
    fn hides_path(&self, path: &str, old_path: Option<&str>) -> bool {
        let replaced = self.index.entry_at(old_path.unwrap_or(path));
        let is_synced = |target: Vec<u8>| {
            destination(path, &target).is_some_and(|at| !self.rules.leaves_out(&at))
        };
        self.known.obstructed.contains(path)
            || (replaced.is_some_and(|entry| !entry.is_link())
                && !read_link(&self.root.join(path)).is_ok_and(is_synced))
    }

    /// Adds one child of `directory` to `listing`. `old_directory` is the result of
    /// [`Self::old_path`], and `entries` is the range of index entries below `directory`.
    fn visit(
        &self,
        directory: Option<(usize, &Item)>,
        old_directory: Option<&str>,
        entries: Range<usize>,
        child: &DirEntry,
        listing: &mut Listing,
    ) -> io::Result<()> {
        let (parent, directory) = directory.unzip();
        let directory_path = directory.map_or("", |item| &item.path);
        let name = child.file_name();
        let path = join(directory_path, &name.to_string_lossy());
        if path == STATE_DIRECTORY {
            return Ok(());
        }

        let file_type = child.file_type()?;
        let is_directory = file_type.is_dir();
        let is_link = file_type.is_symlink();
        let tracked = self.index.find_in(entries, &path, is_directory);
        let tracked = tracked.filter(|&at| self.index.entries[at].is_link() == is_link);

        // A file stays tracked, or ignored, when its directory is renamed.
        let old_path = old_directory
            .zip(name.to_str())
            .map(|(old, name)| join(old, name));
        let was_tracked = || {
            let position = self.index.find(old_path.as_ref()?, is_directory)?;
            let recorded = &self.index.entries[position].stat;
            let is_same = directory?.stat.identity.has_birth_time()
                || Stat::of(&child.metadata().ok()?).resembles(recorded);
            is_same.then_some(position)
        };
        let is_tracked = tracked.or_else(was_tracked).is_some();
        let metadata = child.metadata();
        let is_hard_link = !is_directory && metadata.as_ref().is_ok_and(|file| file.nlink() > 1);
        let stat = metadata.map(|metadata| Stat::of(&metadata));
        let found = stat.as_ref().copied().unwrap_or_default();
        let candidate = Found {
            path: &path,
            is_directory,
            is_tracked,
            identity: Some(found.identity).filter(|identity| identity.has_birth_time()),
            old_path: old_path.as_deref(),
            inherited: directory.and_then(|item| item.rule),
        };
        let rule = self.rules.judge(&candidate);

        if let Some(rule) = rule.filter(|_| !is_tracked && !self.rules.leads_to_inclusion(&path)) {
            listing
                .sightings
                .push(self.rules.sighting(&candidate, rule));
            if rule == Rule::Unusable
                && let Some(old) = self.tracked_path(found.identity)
            {
                listing.skip(old.to_owned(), SkipReason::AwaitsRules);
            }
            if is_hard_link {
                listing.ignored_hard_links.push(found.identity);
            }
            listing.ignored.push(IgnoredPath {
                path,
                is_directory,
                size: found.size,
                rule,
            });
        } else if name.to_str().is_none() {
            listing.skip(path, SkipReason::NotUtf8);
        } else if let Some(reason) = names::unusable(self.root, &path) {
            listing.skip(path, SkipReason::Unusable(reason));
        } else if is_link && tracked.is_none() && self.hides_path(&path, old_path.as_deref()) {
            listing.skip(path, SkipReason::Symlink);
        } else if !is_directory && !is_link && !file_type.is_file() {
            listing.skip(path, SkipReason::SpecialFile);
        } else {
            let stat = stat?;
            let directory = is_directory.then(|| tracked.or_else(was_tracked)).flatten();
            if directory.is_some_and(|at| {
                self.index
                    .is_mount_changed(self.root, &self.index.entries[at], &path, &stat)
            }) {
                listing.skip(path, SkipReason::MountChanged);
                return Ok(());
            }
            listing.items.push(Item {
                path,
                is_directory,
                stat,
                parent,
                tracked,
                rule,
            });
        }
        Ok(())
    }
}
