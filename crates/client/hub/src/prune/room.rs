//! Checks that the new space fits on this device and on its mirrors, and frees the room that the
//! old space takes.

use std::iter::once;
use std::path::{Path, PathBuf};

use anyhow::{Result, bail, ensure};
use minca_client::advanced::replica::mirrors::{self, MirrorFailure};
use minca_record::content_id::ContentId;
use units::describe_size;

use crate::disks::free_bytes;
use crate::fs::bytes_below;
use crate::repository::{DiskSpace, Repository, describe_set_aside, earlier_spaces};
use crate::text::path_word;

/// An allowance for the records of the new space, and for the overhead of its packs.
const OVERHEAD_BYTES: u64 = 128 << 10;

/// The bytes that a move has to write.
#[derive(Clone, Copy, Default)]
pub(super) struct Demand {
    /// The new packs with this device's contents.
    pub(super) transferred: u64,
    /// The packs that this device has to download.
    pub(super) downloaded: u64,
    /// The files that the checkout writes.
    pub(super) written: u64,
}

/// Fails unless the move fits on this device. The old space cannot make room, because it is deleted
/// last.
pub(super) fn check_disk(repository: &Repository, demand: Demand) -> Result<()> {
    let disks = repository.login().disks();
    let space = DiskSpace::measure(&disks, repository.index());
    let packs = demand.transferred.saturating_add(demand.downloaded);
    let shortfall = space.shortfall(packs, demand.written);
    if shortfall == 0 {
        return Ok(());
    }
    let set_aside = describe_set_aside(repository.location());
    bail!(
        "nothing was pruned, because the new space needs room beside the old one until the move is complete, \
         and {}. Delete or move {} of files from that disk, and repeat the command. Files that you delete \
         from this directory need no room in the new space, and are lost{}",
        disks.advice(),
        describe_size(shortfall),
        set_aside.map_or_else(String::new, |sentence| format!(". {sentence}"))
    )
}

/// Fails unless the founder's device has room to download the excluded directories and to store
/// them again. This check precedes the download, which would otherwise fill the disk in vain.
pub(super) fn check_excluded(repository: &mut Repository) -> Result<()> {
    let tree = repository.head_tree()?;
    let excluded = repository.excluded(&tree)?.contents(&tree.projection());
    let missing = repository
        .store
        .missing_blobs(&mut repository.replica, excluded)?;
    let downloaded = missing
        .iter()
        .map(|blob| blob.missing_bytes)
        .fold(0, u64::saturating_add);
    let transferred = repository
        .store
        .sizes(&repository.replica, &tree)
        .stored_files;
    let space = DiskSpace::measure(&repository.login().disks(), repository.index());
    let shortfall = space.shortfall(downloaded.saturating_add(transferred), 0);
    ensure!(
        downloaded == 0 || shortfall == 0,
        "nothing was pruned, because a prune also copies the excluded directories, and this device lacks {} for \
         that. Prune on another of your devices, or free that room",
        describe_size(shortfall)
    );
    Ok(())
}

/// Returns the connected mirrors on which the old space's packs take more room than the move would
/// leave. Fails if the new space does not fit on a mirror even without those packs.
pub(super) fn full_mirrors(repository: &Repository, demand: Demand) -> Result<Vec<PathBuf>> {
    let space = repository.login().space()?;
    let needed = demand.transferred.saturating_add(OVERHEAD_BYTES);
    let mut full = Vec::new();
    for status in repository.shared_mirrors() {
        let path = status.path;
        if status.failure == Some(MirrorFailure::Absent) {
            continue;
        }
        let Ok(free) = mirrors::examine(&path, free_bytes) else {
            continue;
        };
        // A segment that cannot be read may have a change that only the old packs complete.
        let old_packs = match status.failure {
            Some(MirrorFailure::Read(_)) => 0,
            _ => mirrors::file_bytes(&path, space),
        };
        // A mirror that stopped answering meanwhile counts as unplugged, and not as full.
        if !mirrors::answers(&path) {
            continue;
        }
        let shortfall = needed.saturating_sub(free.saturating_add(old_packs));
        ensure!(
            shortfall == 0,
            "nothing was pruned, because the current files do not fit on the mirror {path:?}. Delete {} of files \
             from this directory or of other data from that drive, or run `hub member mirror remove {}`",
            describe_size(shortfall),
            path_word(&path)
        );
        if free.saturating_sub(needed) < old_packs {
            full.push(path);
        }
    }
    Ok(full)
}

/// Deletes the packs of the old space `id` from the `full` mirrors. This device must have
/// transferred all current contents that it found there.
pub(super) fn free_mirrors(repository: &Repository, id: ContentId, full: &[PathBuf]) {
    for path in full {
        if let Err(error) = mirrors::delete_files(path, id) {
            let problem =
                format!("cannot delete all old contents from the mirror {path:?}: {error}");
            repository.notices().warn(problem);
        }
    }
}

/// Returns a sentence for each mirror that cannot be written and still has packs of an earlier
/// space.
pub(super) fn describe_remaining_packs(repository: &Repository) -> Result<Vec<String>> {
    let mut sentences = Vec::new();
    for status in repository.replica.mirror_statuses() {
        if !matches!(status.failure, Some(MirrorFailure::Write(_))) {
            continue;
        }
        for space in earlier_spaces(repository.login())? {
            if let (packs, bytes @ 1..) = packs_on_mirror(&status.path, space) {
                sentences.push(format!(
                    "`rm -r {}` frees the {} that the old space's contents take there",
                    path_word(&packs),
                    describe_size(bytes)
                ));
            }
        }
    }
    Ok(sentences)
}

/// Deletes this working directory's encrypted copy of the old space `id`, and names each directory
/// that still has contents of that space. Those stay, because a working directory that has not
/// moved may need them.
pub(super) fn discard_history(repository: &Repository, id: ContentId) -> Result<()> {
    let own = repository.client.folder().discard_contents(id)?;
    let own_bytes = bytes_below(&own);
    let statuses = repository.replica.mirror_statuses();
    let on_mirrors = statuses
        .iter()
        .map(|status| packs_on_mirror(&status.path, id));
    for (directory, bytes) in once((own, own_bytes)).chain(on_mirrors) {
        if bytes > 0 {
            repository.notices().notify(&format!(
                "{directory:?} still has {} of the old space's contents, which other working directories may need. Once \
                 all of them have moved or are gone, `rm -r {}` frees that room.",
                describe_size(bytes),
                path_word(&directory)
            ));
        }
    }
    Ok(())
}

/// Returns the directory and the size of a space's packs on a mirror.
fn packs_on_mirror(mirror: &Path, id: ContentId) -> (PathBuf, u64) {
    let [_, packs] = mirrors::space_directories(mirror, id);
    (packs, mirrors::file_bytes(mirror, id))
}
