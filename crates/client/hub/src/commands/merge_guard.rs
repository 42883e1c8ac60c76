//! Keeps `clone` from sharing a directory's files without `--merge`.

use std::path::Path;

use anyhow::{Context, Error, Result, anyhow, ensure};
use minca_client::{Client, ClientError};
use minca_record::content_id::ContentId;

use super::setup::UNKNOWN_SPACE;
use crate::repository::{Login, Repository, has_new_files};
use crate::sync::register_mirror;

pub(super) fn refusal(root: &Path) -> Error {
    anyhow!(
        "{root:?} is not empty: name a new directory, or add `--merge` to share this directory's \
         files with everyone who can read the folder"
    )
}

/// Fails if the directory has files that the folder never had. A private folder is no exception: a
/// view-only invite may have left no trace, and later members read the whole history.
pub(super) async fn check_nothing_is_shared(login: &Login, mirror: Option<&Path>) -> Result<()> {
    let space = login.space()?;
    // The directory may be a copy of a version that this device has not received.
    let update = async |client: &Client| {
        client.folder().space(space).context(UNKNOWN_SPACE)?;
        if let Some(mirror) = mirror {
            register_mirror(client, mirror)?;
        }
        Box::pin(read_hosts(client, space)).await
    };
    Box::pin(Repository::with_client_only(login, update)).await?;

    let check = async |client: &Client| {
        let replica = client.manual().replica(space)?;
        ensure!(
            !has_new_files(login, &replica)?,
            refusal(login.location().root())
        );
        Ok(())
    };
    Box::pin(Repository::with_client_only(login, check)).await
}

/// Syncs the records with the hosts that answer.
async fn read_hosts(client: &Client, space: ContentId) -> Result<()> {
    let files = client.manual().replica(space)?.files().complete_files();
    let unawaited = files.iter().map(|file| file.id).collect();
    client.manual().manage_files(unawaited);

    let synced = client.manual().sync(space, &[]).await;
    synced.or_else(ClientError::into_outcomes)?;
    Ok(())
}
