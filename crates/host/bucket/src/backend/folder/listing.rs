//! Lists the objects in a folder in key order.
//!
//! A listing of keys ([`Naming::Encoded`]) skips the entries that no key can address. A listing of
//! file names ([`Naming::Verbatim`]) skips nothing: it has a [placeholder](crate::placeholder) for
//! each of them.

use std::io;

use object_store::path::{Path, PathPart};
use object_store::{ListResult, ObjectMeta};

use super::names::{MAX_PARTS, Naming};
use super::staging::Folder;
use super::stat::object_meta;
use crate::placeholder::{Obstacle, escape_part};
use durable_fs::{Directory, EntryKind};

/// A paginated depth-first walk over the objects under a prefix.
#[derive(Debug)]
pub(super) struct Walk {
    /// The stack of open directories, from the prefix to the current position.
    levels: Vec<Level>,
    naming: Naming,
}

#[derive(Debug)]
struct Level {
    directory: Directory,
    remaining: Children,
}

/// A directory entry.
#[derive(Debug)]
struct Child {
    name: Vec<u8>,
    key: Path,
    kind: EntryKind,
    /// Why no key can address the entry, if that is the case. `key` is then only the escaped name.
    obstacle: Option<Obstacle>,
}

/// The length of a store writer's id in hex (05 §16.2).
const SHORTEST_ID_LENGTH: usize = 32;

impl Child {
    /// Whether another program created this directory, such as `.snapshot` or `backup`. The host's
    /// directories are named by long ids. If one of those is unreadable, the listing must fail, or
    /// its objects would appear lost.
    fn is_foreign(&self) -> bool {
        self.obstacle.is_some()
            || self.name.starts_with(b".")
            || self.name.len() < SHORTEST_ID_LENGTH
    }
}

impl Walk {
    pub(super) fn new(
        folder: &Folder,
        prefix: &Path,
        names: &[String],
        naming: Naming,
    ) -> io::Result<Self> {
        let levels = match open(&folder.root, names)? {
            Some(directory) => vec![Level::new(directory, prefix, None, naming)?],
            None => Vec::new(),
        };
        Ok(Self { levels, naming })
    }

    /// Returns up to `limit` more objects.
    pub(super) fn next_page(&mut self, limit: usize) -> io::Result<Vec<ObjectMeta>> {
        let mut page = Vec::new();
        while page.len() < limit {
            let Some(level) = self.levels.last_mut() else {
                break;
            };
            let Some(child) = level.remaining.next().transpose()? else {
                self.levels.pop();
                continue;
            };

            // Entries deleted since the directory was read are skipped.
            let obstacle = match child.kind {
                EntryKind::File | EntryKind::Other => child.obstacle,
                EntryKind::Directory if child.key.parts_count() >= MAX_PARTS => {
                    Some(Obstacle::ClosedDirectory)
                }
                EntryKind::Directory => match level.directory.child(&child.name) {
                    Ok(Some(directory)) => {
                        let below = Level::new(directory, &child.key, child.obstacle, self.naming)?;
                        self.levels.push(below);
                        continue;
                    }
                    Ok(None) => continue,
                    Err(error)
                        if error.kind() == io::ErrorKind::PermissionDenied
                            && child.is_foreign() =>
                    {
                        Some(Obstacle::ClosedDirectory)
                    }
                    Err(error) => return Err(error),
                },
            };

            match (obstacle, self.naming) {
                (None, _) => {
                    if let Some(stat) = level.directory.file_stat(&child.name)? {
                        page.push(object_meta(child.key, &stat));
                    }
                }
                (Some(obstacle), Naming::Verbatim) => {
                    if let Some(stat) = level.directory.stat(&child.name)? {
                        let placeholder = child_key(&child.key, obstacle.marker())?;
                        page.push(object_meta(placeholder, &stat));
                    }
                }
                (Some(_), Naming::Encoded) => {}
            }
        }
        Ok(page)
    }
}

impl Level {
    /// Reads a directory. `obstacle` is the directory's own, and applies to everything in it.
    fn new(
        directory: Directory,
        key: &Path,
        obstacle: Option<Obstacle>,
        naming: Naming,
    ) -> io::Result<Self> {
        let remaining = Children::read(&directory, key, obstacle, naming)?;
        Ok(Self {
            directory,
            remaining,
        })
    }
}

/// Lists the objects and common prefixes directly under `prefix`, without placeholders.
pub(super) fn list_one_level(
    folder: &Folder,
    prefix: &Path,
    names: &[String],
    naming: Naming,
) -> io::Result<ListResult> {
    let mut objects = Vec::new();
    let mut common_prefixes = Vec::new();
    if let Some(directory) = open(&folder.root, names)? {
        for child in Children::read(&directory, prefix, None, naming)? {
            let child = child?;
            if child.obstacle.is_some() {
                continue;
            }
            if child.kind == EntryKind::Directory {
                if contains_object(&directory, &child, naming)? {
                    common_prefixes.push(child.key);
                }
            } else if let Some(stat) = directory.file_stat(&child.name)? {
                objects.push(object_meta(child.key, &stat));
            }
        }
    }

    // Unlike objects, prefixes sort without their trailing `/`.
    common_prefixes.sort();
    Ok(ListResult {
        common_prefixes,
        objects,
        extensions: Default::default(),
    })
}

/// Whether a directory tree contains a file. A crash can leave empty directories.
fn contains_object(parent: &Directory, child: &Child, naming: Naming) -> io::Result<bool> {
    let Some(directory) = parent.child(&child.name)? else {
        return Ok(false);
    };
    let level = Level::new(directory, &child.key, None, naming)?;
    let mut walk = Walk {
        levels: vec![level],
        naming,
    };
    Ok(!walk.next_page(1)?.is_empty())
}

fn open(root: &Directory, names: &[String]) -> io::Result<Option<Directory>> {
    let mut current = root.child(b".")?;
    for name in names {
        let Some(directory) = current else {
            return Ok(None);
        };
        current = directory.child(name.as_bytes())?;
    }
    Ok(current)
}

/// A directory's children in key order. A directory may have an entry for each of the host's
/// spaces, so only the names are kept, and each key is built when the iterator reaches it.
#[derive(Debug)]
struct Children {
    entries: std::vec::IntoIter<(Vec<u8>, EntryKind)>,
    /// The directory's key.
    key: Path,
    /// The directory's own obstacle, which applies to everything in it.
    inherited: Option<Obstacle>,
    naming: Naming,
}

impl Children {
    fn read(
        directory: &Directory,
        key: &Path,
        inherited: Option<Obstacle>,
        naming: Naming,
    ) -> io::Result<Children> {
        let mut entries = directory.all_entries()?;
        entries.shrink_to_fit();
        if entries.iter().all(|(name, _)| is_plain(name)) {
            entries.sort_unstable_by(|(left, left_kind), (right, right_kind)| {
                let left = left.iter().chain(sort_suffix(*left_kind));
                left.cmp(right.iter().chain(sort_suffix(*right_kind)))
            });
        } else {
            entries.sort_by_cached_key(|(name, kind)| {
                let part = key_part(name, naming).unwrap_or_else(|| escape_part(name));
                [part.as_bytes(), sort_suffix(*kind)].concat()
            });
        }

        Ok(Children {
            entries: entries.into_iter(),
            key: key.clone(),
            inherited,
            naming,
        })
    }
}

impl Iterator for Children {
    type Item = io::Result<Child>;

    fn next(&mut self) -> Option<io::Result<Child>> {
        self.entries.find_map(|(name, kind)| {
            let part = key_part(&name, self.naming);
            let obstacle = match (kind, &part) {
                (EntryKind::Other, _) => Some(Obstacle::NotRegularFile),
                (_, None) => Some(Obstacle::InvalidName),
                (_, Some(_)) => self.inherited,
            };
            if obstacle.is_some() && self.naming == Naming::Encoded {
                return None;
            }
            let part = part.unwrap_or_else(|| escape_part(&name));
            Some(child_key(&self.key, &part).map(|key| Child {
                name,
                key,
                kind,
                obstacle,
            }))
        })
    }
}

/// The key part of a file name, or `None` if no key can have that name.
fn key_part(name: &[u8], naming: Naming) -> Option<String> {
    naming
        .key_part(name)
        .filter(|part| PathPart::parse(part).is_ok())
}

/// Whether a file name is neither decoded nor escaped in a listing, and so is its own sort key.
fn is_plain(name: &[u8]) -> bool {
    name.iter()
        .all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'.' | b'_' | b'-'))
}

/// A subdirectory sorts as its key part followed by `/`.
fn sort_suffix(kind: EntryKind) -> &'static [u8] {
    if kind == EntryKind::Directory {
        b"/"
    } else {
        b""
    }
}

/// Appends `part`, which must be a valid key part, to `key`.
fn child_key(key: &Path, part: &str) -> io::Result<Path> {
    let part = PathPart::parse(part).map_err(|_| io::Error::from(io::ErrorKind::InvalidData))?;
    Ok(key.clone().join(part))
}
