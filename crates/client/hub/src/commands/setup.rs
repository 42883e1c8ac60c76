//! `init` and `clone`.

use std::path::{Path, PathBuf};
use std::{fmt, fs};

use anyhow::{Context, Result, bail, ensure};
use client_cli::member::escape_control;
use minca_client::api::resolve_invite;
use minca_client::space::Visibility;
use minca_record::content_id::ContentId;
use serde::Serialize;

use super::Session;
use super::sync::warn_if_waiting;
use crate::console::{Console, short};
use crate::repository::{Location, Login, Repository, SyncOptions};
use crate::worktree::STATE_DIRECTORY;

/// The host can read a space's name, so all spaces have the same one.
const SPACE_NAME: &str = "hub";

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Created {
    root: String,
    space: String,
    account: String,
    /// Set if the account is new. The text form was already printed with its warning.
    recovery_code: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    version: Option<String>,
    /// The hosts of a new space.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    hosts: Vec<String>,
}

impl Created {
    fn new(login: &Login, recovery_code: Option<String>, version: Option<String>) -> Result<Self> {
        Ok(Created {
            root: login.location().root().to_string_lossy().into_owned(),
            space: login.space()?.to_string(),
            account: login.account().to_owned(),
            recovery_code,
            version,
            hosts: Vec::new(),
        })
    }
}

impl fmt::Display for Created {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.version {
            Some(version) => writeln!(f, "Cloned version {} into {:?}", short(version), self.root)?,
            None => writeln!(f, "Initialized {:?}", self.root)?,
        }
        writeln!(f, "  space    {}", self.space)?;
        writeln!(f, "  account  {}", self.account)?;
        for host in &self.hosts {
            writeln!(f, "  host     {}", escape_control(host))?;
        }
        writeln!(
            f,
            "Run `hub sync` to record and exchange changes, or `hub watch` to keep doing so."
        )
    }
}

pub(super) async fn init(
    session: &Session<'_>,
    directory: Option<&Path>,
    host: Option<&str>,
) -> Result<Created> {
    let host = super::sync::fetch_host(host).await?;
    let location = Location::new(create_directory(directory)?);
    if location.known_space().is_some() {
        location.config()?;
        let root = location.root();
        bail!("{root:?} is already a working directory; `hub sync --host URL` adds a host");
    }
    warn_if_nested(&location, &session.console);
    let (mut login, recovery_code) =
        Login::for_new_directory(location, session.account, true, &session.console)?;
    Repository::create(&mut login, |member| {
        Ok(member.found(SPACE_NAME, Visibility::Private)?)
    })
    .await?;
    let mut repository = Repository::open(&login).await?;
    repository.save_caches()?;
    if let Some(origin) = host.as_ref().map(|host| host.origin.clone()) {
        let options = SyncOptions {
            host,
            ..SyncOptions::default()
        };
        let failure;
        (repository, failure) = repository.exchange(&options).await?;
        repository.save_caches()?;
        if let Some(failure) = failure {
            let context =
                format!("initialized, but not subscribed (retry with `hub sync --host {origin}`)");
            return Err(failure.context(context));
        }
    }
    Ok(Created {
        hosts: repository.account_hosts()?,
        ..Created::new(&login, recovery_code, None)?
    })
}

pub(super) async fn clone(
    session: &Session<'_>,
    source: &str,
    directory: Option<&Path>,
) -> Result<Created> {
    // A bad invite must not leave a directory or an account behind.
    let (space, invite) = match ContentId::parse(source) {
        Ok(space) => (space, None),
        Err(_) => {
            let entry = Box::pin(resolve_invite(source, &[], &[])).await;
            // `member`'s hint for a malformed invite does not apply here.
            let entry = entry.map_err(|error| anyhow::anyhow!("{error}"))?;
            (entry.space.id(), Some(entry))
        }
    };
    let location = Location::new(create_directory(directory)?);
    let root = location.root();
    match location.known_space() {
        Some(known) => ensure!(
            known == space.to_string(),
            "{root:?} is the working directory of another space"
        ),
        None => ensure!(
            fs::read_dir(root)?.all(|entry| entry.is_ok_and(|e| e.file_name() == STATE_DIRECTORY)),
            "{root:?} is not empty: name a new directory, as in `hub clone INVITE DIR`"
        ),
    }
    warn_if_nested(&location, &session.console);
    let (mut login, recovery_code) = Login::for_new_directory(
        location,
        session.account,
        invite.is_some(),
        &session.console,
    )?;
    Repository::create(&mut login, |member| {
        match invite {
            Some(entry) => _ = member.add_space(entry)?,
            None => drop(member.folder().space(space).context(
                "cannot clone by id (use an invite, or first get the account's spaces with \
                 `hub member recover HOST_URL`)",
            )?),
        }
        Ok(space)
    })
    .await?;
    let repository = Repository::open(&login).await?;
    let synced = Box::pin(repository.sync(&SyncOptions::default())).await;
    let (_, synced) = synced.context("the clone is incomplete (finish it with `hub sync`)")?;
    warn_if_waiting(&synced.summary, &session.console);
    if synced.summary.head.is_empty() && synced.summary.waiting.is_empty() {
        session.console.warn(
            "the folder has no history yet: nothing was synced, or the host is still restoring it",
        );
    }
    let version = synced.summary.target.version.id().to_string();
    Created::new(&login, recovery_code, Some(version))
}

fn warn_if_nested(location: &Location, console: &Console) {
    if let Some(outer) = location.root().parent().and_then(Location::containing) {
        console.warn(format!(
            "the enclosing working directory {:?} also syncs these files, unless its .hubignore \
             excludes them",
            outer.root()
        ));
    }
}

/// Returns the canonical path of `directory`, which defaults to the current one.
fn create_directory(directory: Option<&Path>) -> Result<PathBuf> {
    let directory = directory.unwrap_or(Path::new("."));
    let created = fs::create_dir_all(directory).and_then(|()| directory.canonicalize());
    created.with_context(|| format!("cannot create {directory:?}"))
}
