//! [`IncompleteMirror`], which names what a mirror lacks.

use std::fmt;
use std::path::PathBuf;

use minca_record::content_id::ContentId;
use minca_record::files::FileId;

use crate::replica::Replica;
use crate::replica::mirrors::{MirrorFailure, MirrorStatus};

/// The number of files that a message names.
const MAX_NAMED_FILES: usize = 20;

/// What a mirror lacks of one space. An absent mirror is reported for one space only.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct IncompleteMirror {
    /// The mirror's directory.
    pub path: PathBuf,
    /// The space.
    pub space: ContentId,
    /// Why the mirror could not be read or written.
    pub failure: Option<MirrorFailure>,
    /// The number of missing versions. It is 0 for an absent mirror.
    pub versions: usize,
    /// Each missing file, with the key of a record that references it. It is empty for an absent
    /// mirror.
    pub files: Vec<(FileId, String)>,
}

impl IncompleteMirror {
    /// Returns `None` if the mirror is complete.
    pub(crate) fn find(status: MirrorStatus, replica: &Replica) -> Option<IncompleteMirror> {
        let mut found = IncompleteMirror {
            path: status.path,
            space: replica.space().id(),
            failure: status.failure,
            versions: 0,
            files: Vec::new(),
        };
        if found.is_absent() {
            return Some(found);
        }
        found.versions = status.missing_versions;
        if replica.mirrors_files() {
            let missing = status.missing_files.into_iter().collect();
            for file in replica.files().standing_references(missing) {
                let referrers = replica.store().file_references().referrers(&file.id);
                let version = referrers
                    .first()
                    .and_then(|(id, _)| replica.store().get(id));
                let key = version.map(|version| version.key().to_owned());
                found.files.push((file.id, key.unwrap_or_default()));
            }
        }
        (found.failure.is_some() || found.versions > 0 || !found.files.is_empty()).then_some(found)
    }

    pub(crate) fn is_absent(&self) -> bool {
        self.failure == Some(MirrorFailure::Absent)
    }
}

impl fmt::Display for IncompleteMirror {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let path = self.path.display();
        if self.is_absent() {
            return write!(f, "The mirror {path} was not updated: connect its drive.");
        }
        write!(
            f,
            "The mirror {path} is incomplete for the space {} (missing versions: {}, files: {})",
            self.space,
            self.versions,
            self.files.len()
        )?;
        if let Some(MirrorFailure::Read(reason) | MirrorFailure::Write(reason)) = &self.failure {
            write!(f, ": {reason}")?;
        }
        if !self.files.is_empty() {
            let named = self.files.iter().take(MAX_NAMED_FILES);
            let keys: Vec<&str> = named.map(|(_, key)| key.as_str()).collect();
            write!(f, ". The files belong to the records {}", keys.join(", "))?;
        }
        match self.files.len().saturating_sub(MAX_NAMED_FILES) {
            0 => f.write_str("."),
            more => write!(f, " and {more} more."),
        }
    }
}
