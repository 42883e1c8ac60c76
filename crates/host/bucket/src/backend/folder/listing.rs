//! Lists the objects in a folder in key order.

use std::collections::VecDeque;
use std::io;

use object_store::path::{Path, PathPart};
use object_store::{ListResult, ObjectMeta};

use super::names::{MAX_PARTS, Naming};
use super::staging::Folder;
use super::stat::object_meta;
use durable_fs::Directory;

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
    remaining: VecDeque<Child>,
}

/// A directory entry whose name decodes to a key part.
#[derive(Debug)]
struct Child {
    name: Vec<u8>,
    key: Path,
    is_directory: bool,
}

/// The length of a store writer's id in hex (05 §16.2).
const SHORTEST_ID_LENGTH: usize = 32;

impl Child {
    /// Whether another program created this directory, such as `.snapshot` or `backup`. The host's
    /// directories are named by long ids. If one of those is unreadable, the listing must fail, or
    /// its objects would appear lost.
    fn is_foreign(&self) -> bool {
        self.name.starts_with(b".") || self.name.len() < SHORTEST_ID_LENGTH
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
            Some(directory) => vec![Level::new(directory, prefix, naming)?],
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
            let Some(child) = level.remaining.pop_front() else {
                self.levels.pop();
                continue;
            };
            // Entries deleted since the directory was read are skipped.
            if child.is_directory {
                if child.key.parts_count() >= MAX_PARTS {
                    continue;
                }
                match level.directory.child(&child.name) {
                    Ok(Some(directory)) => {
                        self.levels
                            .push(Level::new(directory, &child.key, self.naming)?)
                    }
                    Ok(None) => {}
                    Err(error)
                        if error.kind() == io::ErrorKind::PermissionDenied
                            && child.is_foreign() => {}
                    Err(error) => return Err(error),
                }
            } else if let Some(stat) = level.directory.file_stat(&child.name)? {
                page.push(object_meta(child.key, &stat));
            }
        }
        Ok(page)
    }
}

impl Level {
    fn new(directory: Directory, key: &Path, naming: Naming) -> io::Result<Self> {
        let remaining = children(&directory, key, naming)?.into();
        Ok(Self {
            directory,
            remaining,
        })
    }
}

/// Lists the objects and common prefixes directly under `prefix`.
pub(super) fn list_one_level(
    folder: &Folder,
    prefix: &Path,
    names: &[String],
    naming: Naming,
) -> io::Result<ListResult> {
    let mut objects = Vec::new();
    let mut common_prefixes = Vec::new();
    if let Some(directory) = open(&folder.root, names)? {
        for child in children(&directory, prefix, naming)? {
            if child.is_directory {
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
    let level = Level::new(directory, &child.key, naming)?;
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

/// A directory's children in key order. A subdirectory sorts as its key part followed by `/`.
fn children(directory: &Directory, key: &Path, naming: Naming) -> io::Result<Vec<Child>> {
    let mut children: Vec<(Vec<u8>, Child)> = Vec::new();
    for entry in directory.entries()? {
        let Some(part) = naming.key_part(&entry.name) else {
            continue;
        };
        let Some(key) = child_key(key, &part) else {
            continue;
        };
        let mut sort_key = part.into_bytes();
        if entry.is_directory {
            sort_key.push(b'/');
        }
        children.push((
            sort_key,
            Child {
                name: entry.name,
                key,
                is_directory: entry.is_directory,
            },
        ));
    }
    children.sort_by(|(left, _), (right, _)| left.cmp(right));
    Ok(children.into_iter().map(|(_, child)| child).collect())
}

/// Appends `part` to `key`. Returns `None` if it is not a valid key part.
fn child_key(key: &Path, part: &str) -> Option<Path> {
    PathPart::parse(part).ok()?;
    if key.is_root() {
        return Path::parse(part).ok();
    }
    Path::parse(format!("{key}/{part}")).ok()
}
