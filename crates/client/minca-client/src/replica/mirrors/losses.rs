//! What hosts and mirrors must keep, and the losses that syncs have noticed in mirrors.

use std::collections::HashSet;
use std::path::Path;

use minca_record::content_id::ContentId;
use minca_record::files::{FileId, FileRef};

use super::Mirror;
use crate::replica::Replica;

/// What a mirror had and then lacked. A sync may have replaced it since.
#[derive(Default)]
pub(crate) struct MirrorLosses {
    pub(crate) versions: HashSet<ContentId>,
    pub(crate) files: Vec<FileRef>,
    /// The files that the index still lists as verified. The absence of one is a loss too.
    pub(crate) indexed_files: HashSet<FileId>,
}

impl Replica {
    /// Takes the losses in the extra mirror at `path` that syncs have noticed since the replica was
    /// opened.
    pub(crate) fn take_mirror_losses(&mut self, path: &Path) -> MirrorLosses {
        let is_at_path = |mirror: &&mut Mirror| mirror.extra_path.as_deref() == Some(path);
        let Some(mirror) = self.extra_mirrors_mut().find(is_at_path) else {
            return MirrorLosses::default();
        };
        let versions = mirror.segments.take_lost();
        let files = mirror.files.take_lost();
        let indexed_files = mirror.files.verified.all().into_keys().collect();
        MirrorLosses {
            versions,
            indexed_files,
            files: self.files().standing_references(files),
        }
    }

    /// Returns whether a version stands and is whole, so that a stub is not enough.
    pub(crate) fn needs_body(&self, id: &ContentId) -> bool {
        self.store
            .get(id)
            .is_some_and(|version| !version.is_stub() && self.stands(&version))
    }
}
