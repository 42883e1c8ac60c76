//! Finds recorded contents at paths that wait for `hub unignore`, as after a visit to a git commit
//! with other ignore rules.

use std::collections::{HashMap, HashSet};

use hub_core::BlobId;
use walkdir::WalkDir;

use super::Scan;
use crate::worktree::directory::Cursor;
use crate::worktree::occupant::Occupant;
use crate::worktree::stat::{self, Stat};
use crate::worktree::{Error, Rule, ancestors, open_regular};

impl Scan<'_> {
    /// Keeps a move to a waiting path from counting as a deletion on the other devices. git moves a
    /// file by writing it anew, so an equal content counts too.
    pub(super) fn spare_moves_to_waiting_paths(&mut self) {
        let mut waiting = self.ignored().to_vec();
        waiting.retain(|ignored| self.is_waiting(ignored));
        let missing = self.missing_entries().take_while(|_| !waiting.is_empty());
        let missing: HashMap<&str, _> = missing.map(|entry| (&*entry.path, entry)).collect();
        if missing.is_empty() {
            return;
        }

        let files = missing.values().filter(|entry| !entry.is_directory());
        let sizes: HashSet<u64> = files.map(|entry| entry.stat.size).collect();
        let mut identities = HashSet::new();
        let mut blobs = HashSet::new();
        let roots = waiting.iter().map(|at| self.worktree.root().join(&at.path));
        let found = roots.flat_map(|root| WalkDir::new(root).follow_root_links(false));
        for child in found.flatten() {
            let found = child.path().symlink_metadata().map(|file| Stat::of(&file));
            let found = found.unwrap_or_default();
            identities.extend(Some(found.identity).filter(|identity| identity.has_birth_time()));
            if child.file_type().is_file() && found.size > 0 && sizes.contains(&found.size) {
                blobs.extend(open_regular(child.path()).and_then(|file| stat::hash(&file)));
            }
        }

        let moved = missing.values().filter(|entry| {
            identities.contains(&entry.stat.identity)
                || entry.blob.is_some_and(|blob| blobs.contains(&blob))
        });
        let paths = moved.flat_map(|entry| ancestors(&entry.path));
        let nodes = paths.filter_map(|path| Some(missing.get(path)?.node));
        self.moved_aside.extend(nodes);
    }

    /// The outermost untracked paths that are held, although no rule matches them.
    pub fn held_paths(&self) -> HashSet<&str> {
        let held = self.ignored().iter().filter(|path| path.rule == Rule::Held);
        held.map(|ignored| ignored.path.as_str()).collect()
    }

    /// Releases those of the `recorded` paths that have the given content, whose size is in bytes.
    /// Returns whether it has released any, so that the caller must scan again.
    pub fn release_returned(&self, recorded: &[(String, BlobId, u64)]) -> Result<bool, Error> {
        let mut cursor = Cursor::new(self.worktree.root()).map_err(Error::io("."))?;
        let returned = recorded.iter().filter(|(path, recorded, size)| {
            let has_size = cursor.metadata(path).is_ok_and(|file| file.len() == *size);
            let found = has_size.then(|| Occupant::of(&mut cursor, path, None));
            matches!(found, Some(Ok(Occupant::File { blob, .. })) if blob == *recorded)
        });
        let returned: Vec<&str> = returned.map(|(path, ..)| path.as_str()).collect();
        Ok(!returned.is_empty() && self.settled_rules().release_returned(&returned)?)
    }
}
