//! Turns a scan into ops and the next index.

use std::fs::File;
use std::time::SystemTime;

use hub_core::{BlobId, Draft, DraftError, Kind, ROOT};

use super::directory::{Cursor, is_mount_point};
use super::index::Entry;
use super::names::split;
use super::scan::Content;
use super::stat::Stat;
use super::{BoxError, Error, Index, Scan, SkipReason, Skipped, Target};

/// The result of [`Scan::record`].
#[derive(Debug)]
pub struct Recorded {
    /// The index to use once the draft's ops are committed. Without ops, it may still have fresher metadata.
    ///
    /// The ops may change collision suffixes, so follow with a checkout of its base (hub §1.5).
    pub index: Index,
    /// The paths that could not be recorded, including the scan's.
    pub skipped: Vec<Skipped>,
}

impl Scan<'_> {
    /// Adds the changes to `draft`, whose base must be the index's.
    ///
    /// `store` gets each new or modified file that is not empty, once and in path order, with its size in bytes. It
    /// reads the file to its end, stores the content and returns its id.
    ///
    /// If a deletion or rename is still in progress, nothing is recorded and its path is [`SkipReason::Unstable`].
    pub fn record(
        &self,
        draft: &mut Draft<'_>,
        mut store: impl FnMut(&mut File, u64) -> Result<BlobId, BoxError>,
    ) -> Result<Recorded, Error> {
        if self.worktree.interrupted_checkout()?.is_some() {
            return Err(Error::CheckoutInterrupted);
        }
        let blocked = self.blocked();
        if !blocked.is_empty() {
            return Err(Error::Blocked(
                blocked.into_iter().map(|blocked| blocked.path).collect(),
            ));
        }
        let changes = self.changes();
        let mut skipped = self.listing.skipped.clone();
        let unconfirmed = self.unconfirmed(&changes)?;
        if !unconfirmed.is_empty() {
            let reason = SkipReason::Unstable;
            skipped.extend(unconfirmed.into_iter().map(|path| Skipped { path, reason }));
            let index = self.index.clone();
            return Ok(Recorded { index, skipped });
        }
        let root = self.worktree.root();
        let mut cursor = Cursor::new(root).map_err(Error::io("."))?;
        let items = &self.listing.items;
        let mut nodes = vec![ROOT; items.len()];
        let mut entries = Vec::with_capacity(items.len());

        // Each directory is in its final place before anything moves into it, so no move forms a cycle.
        let mut order: Vec<_> = (0..items.len()).collect();
        order.sort_unstable_by_key(|&item| &items[item].path);
        for position in order {
            let (item, old) = (&items[position], self.entry(position));
            let previous = old.map(|old| (old.blob, old.stat));
            let content = match self.contents[position] {
                Content::Same => Some((
                    old.and_then(|old| old.blob),
                    item.stat.cached_at(self.started),
                )),
                Content::Unreadable => previous,
                Content::Different => match read(&mut cursor, &item.path, &mut store)? {
                    Ok((blob, stat)) => Some((Some(blob), stat)),
                    Err(reason) => {
                        skipped.push(Skipped {
                            path: item.path.clone(),
                            reason,
                        });
                        previous
                    }
                },
            };
            let Some((blob, stat)) = content else {
                continue;
            };

            let parent = item.parent.map_or(ROOT, |parent| nodes[parent]);
            let name = split(&item.path).1;
            let node = match self.matching.entry_of[position] {
                Some(entry) => {
                    let node = self.index.entries[entry].node;
                    if self.matching.is_moved(self.index, items, position, entry) {
                        draft
                            .move_to(node, parent, name)
                            .map_err(rejected(&item.path))?;
                    }
                    node
                }
                None => {
                    let kind = if item.is_directory {
                        Kind::Directory
                    } else {
                        Kind::File
                    };
                    draft
                        .create(parent, name, kind)
                        .map_err(rejected(&item.path))?
                }
            };
            if let Some(blob) = blob
                && blob != old.and_then(|old| old.blob).unwrap_or(BlobId::EMPTY)
            {
                draft
                    .set_content(node, blob)
                    .map_err(rejected(&item.path))?;
            }
            nodes[position] = node;
            entries.push(Entry {
                path: item.path.clone(),
                node,
                blob,
                stat,
            });
        }
        // Deletions come last, after anything has moved out of the deleted directories.
        for entry in &self.deleted {
            draft.delete(entry.node).map_err(rejected(&entry.path))?;
        }

        // After a power loss, a file that is older than the index would be recorded as a change.
        let changed: Vec<_> = changes.iter().map(|change| change.path.as_str()).collect();
        cursor.flush(&changed).map_err(Error::io("."))?;

        let mounted = items
            .iter()
            .filter(|item| item.is_directory && is_mount_point(&root.join(&item.path)));
        let unmounted = skipped
            .iter()
            .filter(|skipped| skipped.reason == SkipReason::Unmounted);
        let mounts = mounted
            .map(|item| item.path.clone())
            .chain(unmounted.map(|skipped| skipped.path.clone()))
            .collect();
        entries.extend_from_slice(&self.unseen);
        entries.sort_by(|a, b| a.path.cmp(&b.path));
        entries.dedup_by(|unseen, seen| unseen.path == seen.path);
        let version = draft
            .ops()
            .last()
            .map_or_else(|| self.index.base().clone(), |op| op.id.into());
        let index = Index {
            target: Target {
                version,
                pinned: self.index.is_pinned(),
            },
            entries,
            unmaterialized: self.index.unmaterialized.clone(),
            kept: self.listing.kept.clone(),
            withheld: self.listing.withheld.clone(),
            mounts,
        };
        Ok(Recorded { index, skipped })
    }
}

/// Passes a file to `store`. The inner error affects only this file.
fn read(
    cursor: &mut Cursor,
    path: &str,
    store: &mut impl FnMut(&mut File, u64) -> Result<BlobId, BoxError>,
) -> Result<Result<(BlobId, Stat), SkipReason>, Error> {
    let time = SystemTime::now();
    let (metadata, mut file) = match cursor
        .open(path)
        .and_then(|file| Ok((file.metadata()?, file)))
    {
        Ok((metadata, file)) if metadata.is_file() => (metadata, file),
        Ok(_) => return Ok(Err(SkipReason::Unstable)),
        Err(error) => return Ok(Err(SkipReason::Unreadable(error.kind()))),
    };
    let stat = Stat::of(&metadata);
    let stored = if stat.size == 0 {
        Ok(BlobId::EMPTY)
    } else {
        store(&mut file, stat.size)
    };
    let blob = stored.map_err(|source| Error::Store {
        path: path.to_owned(),
        source,
    })?;
    if Stat::of(&file.metadata().map_err(Error::io(path))?) != stat {
        return Ok(Err(SkipReason::Unstable));
    }
    Ok(Ok((blob, stat.cached_at(time))))
}

fn rejected(path: &str) -> impl FnOnce(DraftError) -> Error {
    move |source| Error::Draft {
        path: path.to_owned(),
        source,
    }
}
