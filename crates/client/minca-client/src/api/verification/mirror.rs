//! Checks one space in one mirror by reading it. The device's index of the mirror is not used.

use std::path::Path;

use super::sample::{Sample, chunk_bytes};
use super::{Loss, Progress, Report};
use crate::account::SharedReplica;
use crate::replica::Replica;
use crate::replica::mirrors::{
    MirrorFailure, blob_store, is_available, is_valid_copy, read_versions,
};
use crate::reports::{ClientError, Result};
use crate::storage::files::FileMirror;

/// Reads all segments, and the chunk lists and chunks in `sample`.
pub(super) fn check(
    replica: &SharedReplica,
    path: &Path,
    sample: &Sample,
    report: &mut Report,
    progress: Progress<'_>,
) {
    let mut found = report.clone();
    let result = read(replica, path, sample, &mut found, progress);
    // The drive may have been unplugged during the check.
    if !is_available(path) {
        report.not_checked = Some("the mirror is not connected".to_owned());
    } else if let Err(error) = result {
        report.not_checked = Some(error.to_string());
    } else {
        *report = found;
    }
}

fn read(
    replica: &SharedReplica,
    path: &Path,
    sample: &Sample,
    report: &mut Report,
    progress: Progress<'_>,
) -> Result<()> {
    replica.write(Replica::sync_mirrors)?;

    let root = blob_store(path);
    let found = read_versions(&root.join(report.space), |copy| {
        // After a failure, the next call on the replica fails too.
        replica
            .read(|replica| is_valid_copy(copy, replica.store()))
            .unwrap_or(false)
    })?;
    let stored = found.versions;
    report.damaged_segments = found.damaged;

    for (id, size) in &sample.versions {
        report.lost.extend(match stored.get(id) {
            None => Some(Loss::Version(*id)),
            Some(false) => Some(Loss::Body(*id)),
            Some(true) => None,
        });
        progress(*size);
    }

    // Opening the space has already synced the mirror, which may have replaced what was lost.
    let noticed =
        replica.write(|replica| Ok::<_, ClientError>(replica.take_mirror_losses(path)))?;
    for id in noticed.versions {
        if stored.contains_key(&id) && !report.lost.contains(&Loss::Body(id)) {
            report.repaired.insert(Loss::Version(id));
        } else {
            report.lost.insert(Loss::Version(id));
        }
    }

    let files = FileMirror::new(&root, report.space);
    for file in noticed.files {
        match files.verify(&file.id) {
            Some(_) => report.repaired.insert(Loss::File(file)),
            None => report.lost.insert(Loss::File(file)),
        };
    }

    for (file, chunks) in &sample.chunks {
        let list = files.chunk_list(&file.id);
        let is_intact = list.is_some()
            && chunks.iter().all(|index| {
                progress(chunk_bytes(*file, *index));
                list.as_ref()
                    .is_some_and(|list| files.chunk(list, *index).is_some())
            });
        if !is_intact && !report.lost.contains(&Loss::File(*file)) {
            report.add_absent_file(
                *file,
                list.is_some() || noticed.indexed_files.contains(&file.id),
            );
        }
    }

    if replica.read(|replica| replica.lacks_card(path))? {
        let cause = "the drive lacks this account's card, so the recovery code cannot restore it: sync while it is writable";
        report.not_checked = Some(cause.to_owned());
    }

    // A mirror need not keep the files of a space that has a successor.
    if !replica.read(Replica::mirrors_files)? {
        report.lost.retain(|loss| !matches!(loss, Loss::File(_)));
        report.unconfirmed.clear();
    }

    replica.write(Replica::sync_mirrors)?;
    // A restore would name the segments that this device cannot store.
    let statuses = replica.read(Replica::mirror_statuses)?;
    let status = statuses.into_iter().find(|status| status.path == path);
    if let Some(MirrorFailure::Read(cause)) = status.and_then(|status| status.failure)
        && report.damaged_segments.is_empty()
    {
        report.not_checked = Some(cause);
    }

    if report.is_intact() && sample.has_all_files {
        replica.write(|replica| replica.save_shortfall(path))?;
    }
    Ok(())
}
