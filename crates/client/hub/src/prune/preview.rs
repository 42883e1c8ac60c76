//! Predicts which files on this device a move deletes or replaces, and how much it writes.

use std::collections::HashSet;
use std::io;

use anyhow::Result;
use clock::UnixTime;
use hub_core::{BlobId, Op, Payload, Tree};

use super::destination::{Destination, exclusions_for, index_for, untransferred_contents};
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
    /// The files that are only in the old history, and that the move must keep. See
    /// [`deleted_work`].
    pub(crate) deleted_work: Vec<(String, BlobId)>,
    pub(super) demand: Demand,
}

/// For this long, another member's deletion may be a mistake that nobody has noticed yet.
const RECENT_DELETION_SECONDS: u64 = 30 * units::DAY;

/// A longer path may not fit below `.hub/set-aside`.
const MAX_KEPT_PATH_BYTES: usize = 2048;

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
        let index = index_for(repository, new)?;
        let mut untransferred = untransferred_contents(repository, new)?;
        if check_writable(&mut new.replica).is_err() {
            untransferred.clear();
        }
        let old_contents = contents_of(head);
        untransferred.retain(|blob| old_contents.contains(blob));
        let ops = repository.store.history().ops().iter();
        let known: HashSet<BlobId> = ops.filter_map(Op::content).collect();

        let theirs = new.head_tree()?;
        let projection = theirs.projection();
        let contents = contents_by_node(&projection);
        let mut preview = Preview::default();
        for (path, node, blob) in index.tracked_files() {
            let after = contents.get(&node).copied();
            // This device's own edit survives as it is, unless the new space has a newer one to
            // merge with.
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
        let excluded = exclusions_for(repository, new)?
            .locate(&theirs)
            .contents(&projection);
        arriving.retain(|blob| !old_contents.contains(blob) && !excluded.contains(blob));
        for blob in new.store.missing_blobs(&mut new.replica, arriving)? {
            let demand = &mut preview.demand;
            demand.downloaded = demand.downloaded.saturating_add(blob.missing_bytes);
            demand.written = demand.written.saturating_add(blob.size);
        }
        Ok(preview)
    }

    /// Adds what `.hub/set-aside` receives apart from the files on disk, and the room that it
    /// needs.
    pub(super) fn with_set_aside(
        mut self,
        repository: &mut Repository,
        head: &Tree,
    ) -> Result<Preview> {
        self.deleted_work = deleted_work(repository, head)?;
        let mut copied: Vec<BlobId> = self.deleted_work.iter().map(|(_, blob)| *blob).collect();
        if repository.worktree().copies_need_room() {
            let displaced = self.deleted.iter().chain(&self.replaced);
            copied.extend(displaced.filter_map(|path| repository.index().blob_at(path)));
        }
        let sizes = copied
            .iter()
            .filter_map(|blob| repository.store.blob_size(blob));
        self.demand.written = sizes.fold(self.demand.written, u64::saturating_add);
        Ok(self)
    }

    /// Notes that the file at `path` goes from the content `before` to `after`, which is `None` if
    /// it is deleted.
    fn note(&mut self, path: &str, before: BlobId, after: Option<BlobId>) {
        match after {
            None => self.deleted.push(path.to_owned()),
            Some(after) if after != before => self.replaced.push(path.to_owned()),
            Some(_) => {}
        }
    }
}

/// Returns the last path and content of each file that this account wrote last, and that another
/// account has deleted recently. A sync has already removed such a file from the disk, so the old
/// history has its last copy.
fn deleted_work(repository: &mut Repository, head: &Tree) -> Result<Vec<(String, BlobId)>> {
    let store = &repository.store;
    let account = repository.login().account();
    let since = UnixTime::now()
        .seconds()
        .saturating_sub(RECENT_DELETION_SECONDS);

    let mut written = HashSet::new();
    let mut deleted = HashSet::new();
    for op in store.history().closure(head.version())? {
        let Some(batch) = store.batch(op.id.replica) else {
            continue;
        };
        let is_own = batch.author() == account;
        match op.payload {
            Payload::SetContent { node, blob, .. } if is_own => _ = written.insert((node, blob)),
            Payload::Delete { node } if !is_own && batch.time().seconds() >= since => {
                deleted.insert(node);
            }
            _ => {}
        }
    }

    let mut present = contents_of(head);
    present.insert(BlobId::EMPTY);
    present.extend(repository.index().files().map(|(_, blob)| blob));
    let mut files = Vec::new();
    for node in head.nodes() {
        if !present.contains(&node.blob)
            && written.contains(&(node.id, node.blob))
            && head.ancestors(node.id).any(|id| deleted.contains(&id))
            && let Some(path) = head.last_path(node.id)
            // Another member may have chosen the names.
            && path.split('/').all(|name| repository.worktree().unusable(name).is_none())
            && path.len() <= MAX_KEPT_PATH_BYTES
        {
            files.push((path, node.blob));
        }
    }

    let mut reader = store.reader(&mut repository.replica);
    files.retain(|(_, blob)| reader.read(blob, &mut io::sink()).is_ok());
    files.sort();
    Ok(files)
}
