//! Predicts which files on this device a move deletes or replaces, and how much it writes.

use std::collections::HashSet;

use anyhow::Result;
use hub_core::{BlobId, Tree};

use super::destination::{Destination, Role, Source};
use super::room::Demand;
use super::transfer::hidden_files;
use crate::repository::{Repository, contents_by_node, contents_of};
use crate::space::check_writable;

/// The expected effect of a move on this device.
#[derive(Default)]
pub(crate) struct Preview {
    /// The paths of the files that the move deletes, sorted.
    pub(crate) deleted: Vec<String>,
    /// The paths of the files that get another content, sorted.
    pub(crate) replaced: Vec<String>,
    pub(super) demand: Demand,
}

impl Preview {
    /// For the device that founds the new space with the files of `head`.
    pub(super) fn of_founding(repository: &Repository, head: &Tree) -> Preview {
        let projection = head.projection();
        let mut contents = contents_by_node(&projection);
        let hidden = hidden_files(head);
        contents.extend(hidden.iter().map(|file| (file.id, file.blob)));
        let mut preview = Preview::default();
        for (path, node, blob) in repository.index().tracked_files() {
            if !projection.is_untracked(node) {
                let after = contents.get(&head.merged_nodes(node)[0]);
                preview.note(path, blob, after.copied());
            }
        }
        let sizes = repository.store.sizes(&repository.replica, head);
        preview.demand.transferred = sizes.stored_files;
        preview
    }

    /// For a device that moves to `new`. `head` is the latest version of the old space.
    pub(super) fn of_following(
        repository: &mut Repository,
        head: &Tree,
        new: &mut Destination,
    ) -> Result<Preview> {
        let mut source = Source::new(repository);
        let index = source.index_for(new)?;
        let mut untransferred = source.untransferred_contents(new, Role::Follower)?;
        if check_writable(&mut new.replica).is_err() {
            untransferred.clear();
        }
        let old_contents = contents_of(head);
        untransferred.retain(|blob| old_contents.contains(blob));
        let ops = repository.store.history().ops().iter();
        let known: HashSet<BlobId> = ops
            .filter_map(|op| match op.payload {
                hub_core::Payload::SetContent { blob, .. } => Some(blob),
                _ => None,
            })
            .collect();

        let theirs = new.head_tree()?;
        let projection = theirs.projection();
        let contents = contents_by_node(&projection);
        let mut preview = Preview::default();
        for (path, node, blob) in index.tracked_files() {
            let after = contents.get(&node).copied();
            // This device's own edit survives as it is, unless the new space has a newer one to merge with.
            let is_kept = untransferred.contains(&blob)
                && after.is_none_or(|after| after == BlobId::EMPTY || known.contains(&after));
            if !is_kept && !projection.is_untracked(node) {
                preview.note(path, blob, after);
            }
        }
        let sizes = untransferred.iter();
        preview.demand.transferred = sizes
            .filter_map(|blob| repository.store.blob_size(blob))
            .fold(0, u64::saturating_add);
        let mut arriving = contents_of(&theirs);
        arriving.retain(|blob| !old_contents.contains(blob));
        for blob in new.store.missing_blobs(&mut new.replica, arriving)? {
            let demand = &mut preview.demand;
            demand.downloaded = demand.downloaded.saturating_add(blob.missing_bytes);
            demand.written = demand.written.saturating_add(blob.size);
        }
        Ok(preview)
    }

    /// Notes that the file at `path` goes from the content `before` to `after`, which is `None` if it is deleted.
    fn note(&mut self, path: &str, before: BlobId, after: Option<BlobId>) {
        match after {
            None => self.deleted.push(path.to_owned()),
            Some(after) if after != before => self.replaced.push(path.to_owned()),
            Some(_) => {}
        }
    }
}
