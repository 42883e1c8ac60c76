//! Decides which files get their recorded modification times, and corrects the times that were
//! estimated.

use std::collections::{HashMap, HashSet};

use hub_core::{BlobId, NodeId};

use super::plan::Step;
use crate::file_time::FileTime;
use crate::worktree::directory::Cursor;
use crate::worktree::stat::Stat;
use crate::worktree::{Index, Reason, Worktree};

/// Returns the files that `steps` write at paths which are new on this device. `old` and `new` are
/// the indexes before and after the checkout.
///
/// A build tool may have seen an earlier file at any other path, and would overlook a replacement
/// with an old time. That includes a path whose file the checkout moves away, and a missing file
/// that it brings back.
pub(super) fn created_files(steps: &[Step], old: &Index, new: &Index) -> Vec<(NodeId, BlobId)> {
    let mut used_paths: HashSet<&str> = old.paths_with(Reason::Missing).collect();
    let mut files = Vec::new();
    for step in steps {
        match step {
            // This step precedes the write at the same path.
            Step::SetAside(path) => {
                used_paths.insert(path.as_str());
            }
            Step::Write {
                entry,
                replaces: None,
            } => {
                let entry = &new.entries[*entry];
                if old.blob_at(&entry.path).is_none() && !used_paths.contains(entry.path.as_str()) {
                    files.extend(entry.blob.map(|blob| (entry.node, blob)));
                }
            }
            _ => {}
        }
    }
    files
}

impl Index {
    /// Returns the files whose modification time is an [estimate](FileTime::estimate).
    pub fn files_with_estimated_times(&self) -> impl Iterator<Item = (NodeId, BlobId)> {
        self.entries
            .iter()
            .filter(|entry| entry.stat.modified().is_estimate())
            .filter_map(|entry| Some((entry.node, entry.blob?)))
    }
}

impl Worktree {
    /// Sets the modification times of the files in `times` that are unchanged since `index` was
    /// saved. Estimates in `times` are skipped, and so are files whose time cannot be set.
    ///
    /// The index keeps the old metadata, so the next scan compares these files by content. That
    /// scan therefore also notices an edit that was made just before the time was set.
    pub fn correct_times(&self, index: &Index, times: &HashMap<NodeId, FileTime>) {
        if times.values().all(|time| time.is_estimate()) {
            return;
        }
        let Ok(mut cursor) = Cursor::guarded(self) else {
            return;
        };
        for entry in &index.entries {
            if let Some(time) = times.get(&entry.node)
                && !time.is_estimate()
                && let Ok(file) = cursor.open(&entry.path)
                && let Ok(metadata) = file.metadata()
                && Stat::of(&metadata).untrusted() == entry.stat.untrusted()
            {
                time.set_on(&file).ok();
            }
        }
    }
}
