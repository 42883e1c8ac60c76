//! Brings deleted and overwritten records back from an earlier copy of a space.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use minca_record::content_id::ContentId;

use super::client::Client;
use crate::replica::mirrors::{self, EarlierCopy, ImportReport};
use crate::reports::{ClientError, Result};
use crate::storage::StorageError;
use crate::storage::directory::Directory;

impl Client {
    /// Keeps the records of an earlier copy that have since been deleted or overwritten as
    /// [lost edits](crate::LostEdit), with their files. Their cause is
    /// [`Imported`](crate::LossCause::Imported).
    ///
    /// `directory` is a copy of a mirror, of a data folder or of a host's bucket. It needs only
    /// `SPACE/` and `files/SPACE/`. The call takes each record's latest standing version in the
    /// copy, unless that is a delete. It skips the system collections and hub's.
    ///
    /// The call changes neither the space nor the copy, and can be repeated without duplicating an
    /// edit. It needs no network, and blocks the thread until everything is copied.
    ///
    /// **Opening a space erases earlier contents from its mirrors.** Copy a mirror before the app
    /// opens or syncs the space.
    ///
    /// # Errors
    /// [`ClientError::OwnMirror`], [`ClientError::SpaceNotInCopy`] and
    /// [`ClientError::AccountSpace`], which leave the space unopened, or a local failure.
    /// **Missing and damaged data is not an error, and is listed in the report.**
    pub fn import_lost_edits(
        &self,
        space: ContentId,
        directory: impl AsRef<Path>,
    ) -> Result<ImportReport> {
        let directory = directory.as_ref();
        let spaces = &self.parts().spaces;
        let entry = spaces.user_space(space)?;
        mirrors::check_answers(directory)?;
        let root = mirrors::examine(directory, move |directory| blob_store_in(directory, space));
        let root = root.map_err(StorageError::at(directory))?;
        if self.is_own_mirror(&root, space)? {
            return Err(ClientError::OwnMirror(directory.to_owned()));
        }

        let copy = EarlierCopy::open(&mirrors::unmarked(&root), space).map_err(|problems| {
            ClientError::SpaceNotInCopy {
                directory: directory.to_owned(),
                problems,
            }
        })?;
        spaces.open(&entry)?.write(|replica| copy.import(replica))
    }

    /// Returns whether opening `space` rewrites its segments in `directory`.
    fn is_own_mirror(&self, directory: &Path, space: ContentId) -> Result<bool> {
        let folder = self.folder();
        if folder.has_mirror(directory)? {
            return Ok(true);
        }

        // A bind mount gives a directory a second path.
        let identity = |root: &Path| {
            let stat = move |root: &Path| root.join(space.to_string()).metadata();
            let metadata = mirrors::examine(root, stat).ok()?.ok()?;
            Some((metadata.dev(), metadata.ino()))
        };
        let mut roots = folder.mirrors()?;
        roots.retain(|mirror| mirrors::is_available(mirror));
        roots.extend(folder.blob_store().map(|store| store.path("")));
        Ok(identity(directory)
            .is_some_and(|copy| roots.iter().any(|root| identity(root) == Some(copy))))
    }
}

/// Returns the blob store of the account that has `space`, if `directory` is a data folder.
/// Otherwise returns `directory`.
fn blob_store_in(directory: &Path, space: ContentId) -> PathBuf {
    let accounts = directory.join("accounts");
    let names = Directory::new(&accounts)
        .subdirectories()
        .unwrap_or_default();
    names
        .into_iter()
        .map(|name| accounts.join(name).join("stores/spaces"))
        .find(|root| root.join(space.to_string()).is_dir())
        .unwrap_or_else(|| directory.to_owned())
}
