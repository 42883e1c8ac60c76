//! `folders`: the account's folders by name.

use std::collections::HashSet;
use std::fmt;

use anyhow::Result;
use client_cli::member::{FolderArgs, take_messages};
use minca_client::advanced::folder::entry::SpaceEntry;
use minca_client::{Client, ClientError, SyncOutcome};
use minca_record::content_id::ContentId;
use serde::Serialize;
use terminal::escape_control;
use terminal::progress::Progress;

use super::Session;
use crate::repository::{Location, Lock, Login, Repository, state_from_environment};
use crate::space::folder_name;

/// The name of every space that hub creates. The host can read a space's name, so hub does not put
/// the folder's name there. It stores the folder's name in an encrypted record instead.
pub(super) const SPACE_NAME: &str = "hub";

#[derive(Serialize)]
pub(super) struct Folders {
    pub(super) folders: Vec<Folder>,
}

#[derive(Serialize)]
pub(super) struct Folder {
    /// The folder's name, or `None` if the name has not been synced to this device yet.
    pub(super) name: Option<String>,
    pub(super) space: String,
}

impl fmt::Display for Folders {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.folders.is_empty() {
            return writeln!(
                f,
                "This account has no folders: run `hub init` or `hub clone`."
            );
        }
        self.folders.iter().try_for_each(|folder| {
            let name = escape_control(folder.name.as_deref().unwrap_or("(unknown name)"));
            writeln!(f, "{}  {name}", folder.space)
        })
    }
}

/// Lists the folders, after syncing the account's records if its hosts can be reached.
pub(super) async fn list(session: &Session<'_>) -> Result<Folders> {
    let client = Client::new(account_flags(session)?.open()?);
    let _progress = Progress::activity("Working");
    // A working directory that cannot be opened must not hide the folders.
    let working = Box::pin(working_folder(session, &client)).await;
    let working = working.ok().flatten();
    let working_space = working.as_ref().map(|(space, _)| *space);
    Box::pin(sync_records(&client, session, working_space)).await?;

    let mut folders = Vec::new();
    for entry in client
        .folder()
        .spaces()?
        .iter()
        .filter(|entry| is_folder(entry))
    {
        let id = entry.space.id();
        let name = match &working {
            Some((space, name)) if *space == id => Some(name.clone()),
            _ => folder_name(&client.manual().replica(id)?),
        };
        folders.push(Folder {
            name,
            space: id.to_string(),
        });
    }
    folders.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(Folders { folders })
}

/// Returns the space and the name of the current working directory, if it belongs to the account of
/// `client`. That client is another device, which would have to verify the history again.
async fn working_folder(
    session: &Session<'_>,
    client: &Client,
) -> Result<Option<(ContentId, String)>> {
    let location = Location::find()?.filter(Lock::is_available);
    let Some(location) = location.filter(|_| session.account.folder.is_none()) else {
        return Ok(None);
    };
    let account = client.account().clone();
    let Some(login) = Login::with_account(location, account, &session.console.notices())? else {
        return Ok(None);
    };

    let space = login.space()?;
    let mut name = None;
    let read_name = async |device: &Client| {
        name = folder_name(&device.manual().replica(space)?);
        Ok(())
    };
    Repository::with_client_only(&login, read_name).await?;
    Ok(name.map(|name| (space, name)))
}

/// Returns whether a space of the account is a hub folder.
pub(super) fn is_folder(entry: &SpaceEntry) -> bool {
    entry.space.constitution().name().as_str() == Some(SPACE_NAME)
}

/// Syncs the records of all of the account's spaces with the hosts that can be reached. Does not
/// wait for uploads of file contents. Leaves out the space `skipped`.
pub(super) async fn sync_records(
    client: &Client,
    session: &Session<'_>,
    skipped: Option<ContentId>,
) -> Result<Vec<SyncOutcome>> {
    let _progress = Progress::activity("Syncing");
    let mut entries = client.folder().spaces()?;
    entries.retain(|entry| Some(entry.space.id()) != skipped);
    let mut files = HashSet::new();
    for entry in entries {
        let complete = client
            .manual()
            .replica(entry.space.id())?
            .files()
            .complete_files();
        files.extend(complete.iter().map(|file| file.id));
    }
    client.manual().manage_files(files);

    let outcomes = match skipped {
        Some(space) => client.manual().sync_except(space).await,
        None => client.sync().await,
    };
    let outcomes = outcomes.or_else(ClientError::into_outcomes)?;
    for message in take_messages(client) {
        session.console.notify(&message);
    }
    Ok(outcomes)
}

/// Returns the flags that select the account. A flag that the command line omits is taken from the
/// working directory's configuration, unless the command line has `--folder`.
fn account_flags(session: &Session<'_>) -> Result<FolderArgs> {
    let flags = session.account;
    let location = match flags.folder {
        Some(_) => None,
        None => Location::find()?,
    };
    let config = location.map(|location| location.config()).transpose()?;
    let (folder, state, account) = config.map_or_else(Default::default, |config| {
        (Some(config.folder), config.state, Some(config.account))
    });
    Ok(FolderArgs::new(
        flags.folder.clone().or(folder),
        flags
            .state
            .clone()
            .or(state)
            .or_else(state_from_environment),
        flags.account.clone().or(account),
        flags.passphrase_file.clone(),
    ))
}
