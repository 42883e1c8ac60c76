//! `init` and `clone`.

use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::{fmt, fs};

use anyhow::{Context, Result, bail, ensure};
use minca_client::advanced::folder::check_mirror_is_local;
use minca_client::advanced::replica::mirrors::has_space;
use minca_client::advanced::resolve_invite;
use minca_client::{ClientError, Visibility};
use minca_record::content_id::ContentId;
use serde::Serialize;
use terminal::escape_control;
use units::plural;

use super::Session;
use super::args::{CloneArgs, InitArgs};
use super::exclusions::{check_clone, folder_paths};
use super::folders::SPACE_NAME;
use super::merge_guard::{check_nothing_is_shared, refusal};
use super::sync::list_conflicts;
use crate::console::Console;
use crate::repository::{
    Adoption, ConflictReport, EVERYTHING_IGNORED, Exclusions, IfNoAccount, Location, Login,
    MirrorReport, ProblemReport, Repository, announce_new_rules, describe_unread_rules, list_files,
    unread_ignore_files,
};
use crate::space::{folder_name, set_folder_name};
use crate::sync::{SyncOptions, exchange_records, sync, use_mirror};
use crate::text::short;
use crate::worktree::STATE_DIRECTORY;

pub(super) const UNKNOWN_SPACE: &str = "cannot clone by id (use an invite, or first get the account's \
    spaces with `hub member recover HOST_URL` or `hub member recover MIRROR`)";

#[derive(Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct SetupReport {
    root: String,
    space: String,
    account: String,
    /// The account's recovery code, if the account is new. The text output omits this field,
    /// because the code was already printed when the account was created.
    recovery_code: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    version: Option<String>,
    /// The URLs of the hosts that will store the new space. Only `hub init` fills this list.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    hosts: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    mirrors: Vec<MirrorReport>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    conflicts: Vec<ConflictReport>,
    #[serde(flatten)]
    pub(super) problems: ProblemReport,
}

impl SetupReport {
    fn new(login: &Login, recovery_code: Option<String>, version: Option<String>) -> Result<Self> {
        Ok(SetupReport {
            root: login.location().root().to_string_lossy().into_owned(),
            space: login.space()?.to_string(),
            account: login.account().to_owned(),
            recovery_code,
            version,
            ..SetupReport::default()
        })
    }
}

impl fmt::Display for SetupReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.version {
            Some(version) if !self.problems.is_complete() => {
                let version = short(version);
                writeln!(f, "Partly cloned version {version} into {:?}", self.root)?;
            }
            Some(version) => writeln!(f, "Cloned version {} into {:?}", short(version), self.root)?,
            None => writeln!(f, "Initialized {:?}", self.root)?,
        }
        writeln!(f, "  space    {}", self.space)?;
        writeln!(f, "  account  {}", self.account)?;
        for host in &self.hosts {
            writeln!(f, "  host     {}", escape_control(host))?;
        }
        for mirror in &self.mirrors {
            writeln!(f, "  mirror   {:?}", mirror.path)?;
        }
        write!(f, "{}", self.problems)?;
        list_conflicts(f, &self.conflicts)?;
        writeln!(
            f,
            "Run `hub sync` to record and exchange changes, or `hub watch` to keep doing so."
        )
    }
}

pub(super) async fn init(session: &Session<'_>, args: &InitArgs) -> Result<SetupReport> {
    let mirror = args.mirror.as_deref();
    let host = super::sync::fetch_host(args.host.as_deref()).await?;

    let location = Location::open(create_directory(args.dir.as_deref(), 0o777)?)?;
    if location.known_space().is_some() {
        location.config()?;
        let root = location.root();
        bail!(
            "{root:?} is already a working directory; `hub sync --host URL` adds a host, and `hub sync --mirror DIR` a mirror"
        );
    }
    if let Some(mirror) = mirror {
        location.check_new_mirror(mirror)?;
    }
    warn_if_nested(&location, &session.console);

    let (mut login, recovery_code) = Login::for_new_directory(
        location,
        session.account,
        IfNoAccount::Create,
        &session.console.notices(),
    )?;
    Repository::create(&mut login, |client| {
        Ok(client.found(SPACE_NAME, Visibility::Private)?.id())
    })
    .await?;

    let mut repository = Repository::open(&login).await?;
    let default_name = login.location().root().file_name().unwrap_or_default();
    let default_name = default_name.to_string_lossy();
    set_folder_name(
        &mut repository.replica,
        args.name.as_deref().unwrap_or(&default_name),
    )?;
    repository.save_caches()?;
    // The first recording reports a directory that cannot be scanned.
    warn_of_existing_files(&mut repository).ok();

    repository = use_mirror(repository, mirror)
        .await
        .context("initialized, but without the mirror (retry with `hub sync --mirror DIR`)")?;
    for problem in repository
        .mirrors()
        .iter()
        .filter_map(MirrorReport::problem)
    {
        session.console.warn(problem);
    }

    if let Some(host) = &host {
        let origin = &host.origin;
        let failure;
        (repository, failure) = exchange_records(repository, Some(host)).await?;
        repository.save_caches()?;
        if let Some(failure) = failure {
            let context =
                format!("initialized, but not subscribed (retry with `hub sync --host {origin}`)");
            return Err(failure.context(context));
        }
    }

    Ok(SetupReport {
        hosts: repository.account_hosts()?,
        mirrors: repository.mirrors().to_vec(),
        ..SetupReport::new(&login, recovery_code, None)?
    })
}

pub(super) async fn clone(session: &Session<'_>, args: &CloneArgs) -> Result<SetupReport> {
    let source = args.source.as_str();
    let directory = args.dir.as_deref();
    let mirror = args.mirror.as_deref();
    let excluded = folder_paths(&args.exclude)?;

    // Resolve the source first, so that a bad invite leaves no directory or account behind.
    let (space, invite) = match ContentId::parse(source) {
        Ok(space) => (space, None),
        Err(_) => match Box::pin(resolve_invite(source, &[], &[])).await {
            Ok(entry) => (entry.space.id(), Some(entry)),
            Err(error @ ClientError::InvalidInvite(_)) => {
                let named = Box::pin(folder_named(session, source)).await?;
                (
                    named.with_context(|| {
                        format!("{error}. No folder in `hub folders` has that name either")
                    })?,
                    None,
                )
            }
            // Convert the error to text. For a typed `ClientError`, the console would append a hint
            // that is meant for `hub member` and not for `hub clone`.
            Err(error) => bail!("{error}"),
        },
    };

    if let Some(mirror) = mirror {
        check_mirror_is_local(mirror)?;
        ensure!(
            has_space(mirror, space),
            "{mirror:?} does not have this folder, or cannot be read: connect the drive, and name the \
             directory that the other device synced with"
        );
    } else if invite
        .as_ref()
        .is_some_and(|entry| entry.invited_nodes.is_empty())
    {
        // A working directory that is cloned again already has its mirrors.
        let root = directory.unwrap_or(Path::new(".")).canonicalize();
        let location = root.ok().map(Location::open).transpose()?;
        ensure!(
            location.is_some_and(|location| location.known_space().is_some()),
            "this invite names no host: add `--mirror DIR`, with the directory that the inviter synced with"
        );
    }

    // Files arrive with default permissions, so only the directory can keep them private.
    let location = Location::open(create_directory(directory, 0o700)?)?;
    if let Some(mirror) = mirror {
        location.check_new_mirror(mirror)?;
    }
    let root = location.root();
    let known_space = location.known_space();
    ensure!(
        known_space
            .as_ref()
            .is_none_or(|known| *known == space.to_string()),
        "{root:?} is the working directory of another space"
    );
    let may_need_merge = known_space.is_none()
        && !args.merge
        && !fs::read_dir(root)?
            .all(|entry| entry.is_ok_and(|entry| entry.file_name() == STATE_DIRECTORY));
    if may_need_merge && (invite.is_some() || directory.is_none()) {
        return Err(refusal(root));
    }
    warn_if_nested(&location, &session.console);

    let if_no_account = if invite.is_some() {
        IfNoAccount::Create
    } else {
        IfNoAccount::Fail
    };
    let (mut login, recovery_code) = Login::for_new_directory(
        location.clone(),
        session.account,
        if_no_account,
        &session.console.notices(),
    )?;

    if may_need_merge {
        let check = async |login: &Login| check_nothing_is_shared(login, mirror).await;
        Box::pin(Repository::check_before_creation(&login, space, check)).await?;
    }

    Repository::create(&mut login, |client| {
        match invite {
            Some(entry) => _ = client.manual().add_space(entry)?,
            None => drop(client.folder().space(space).context(UNKNOWN_SPACE)?),
        }

        // Saved before the configuration, so that any command that finishes this clone applies it.
        if !excluded.is_empty() {
            let mut exclusions = Exclusions::load(&location)?;
            exclusions.add(&excluded);
            exclusions.save(&location)?;
        }
        Adoption::schedule_for_clone(&location)?;
        Ok(space)
    })
    .await?;

    let repository = use_mirror(Repository::open(&login).await?, mirror).await?;
    let repository = Box::pin(check_clone(repository, &excluded)).await?;
    let synced = Box::pin(sync(repository, SyncOptions::default())).await;
    let (mut repository, synced) =
        synced.context("the clone is incomplete (finish it with `hub sync`)")?;

    if synced.summary.head.is_empty() && synced.summary.waiting.is_empty() {
        // `hub init` names the folder first, so even an empty folder has a name once it is synced.
        if folder_name(&repository.replica).is_none() {
            session.console.warn("the folder has no history yet: nothing was synced, or the host is still restoring it");
        }
    } else if let added @ 1.. = synced.recording.changes.len() {
        session.console.notify(&format!(
            "Added {} from this directory to the folder.",
            plural(added, "path")
        ));
    }
    if repository.account_hosts()?.is_empty()
        && !synced.hosts.is_empty()
        && repository.mirrors().is_empty()
    {
        session.console.warn(
            "no host stores this account, so its recovery code cannot bring this folder back. Subscribe \
             with `hub sync --host URL`, or ask for a new invite after losing this device",
        );
    }

    let version = synced.summary.target.version.id().to_string();
    Ok(SetupReport {
        conflicts: synced.summary.conflicts().cloned().collect(),
        mirrors: repository.mirrors().to_vec(),
        problems: synced.problems,
        ..SetupReport::new(&login, recovery_code, Some(version))?
    })
}

/// Returns the space id of the account's folder with this name. Returns `None` if no folder has the
/// name, or if the folders cannot be listed, for example because there is no account.
async fn folder_named(session: &Session<'_>, name: &str) -> Result<Option<ContentId>> {
    let folders = super::folders::list(session)
        .await
        .map(|listing| listing.folders)
        .unwrap_or_default();
    let mut named = folders
        .iter()
        .filter(|folder| folder.name.as_deref() == Some(name));
    let first = named.next();
    let second = named.next();
    ensure!(
        second.is_none(),
        "several folders are named {name:?}: use an id from `hub folders`"
    );
    Ok(first
        .map(|folder| ContentId::parse(&folder.space))
        .transpose()?)
}

/// Names the rules that leave files out, and the other paths that the first recording will skip.
fn warn_of_existing_files(repository: &mut Repository) -> Result<()> {
    let base = repository.base_tree()?;
    let worktree = repository.worktree().clone();
    let index = repository.index().clone();
    let notices = repository.notices().clone();
    let scan = worktree.scan(&index)?;
    scan.start_following()?;

    announce_new_rules(
        &scan,
        &base,
        &repository.store,
        &mut repository.replica,
        &notices,
    );
    if scan.ignores_everything() {
        notices.warn(EVERYTHING_IGNORED);
    }
    if let Some(warning) = describe_unread_rules(&unread_ignore_files(&scan.changes())) {
        notices.warn(format!("{warning}. Do that before the first `hub sync`"));
    }
    let skipped = scan.skipped().iter();
    let skipped: Vec<String> = skipped
        .map(|skipped| format!("{} ({})", skipped.path, skipped.reason))
        .collect();
    if !skipped.is_empty() {
        notices.warn(format!("hub will skip {}", list_files(&skipped)));
    }
    Ok(())
}

fn warn_if_nested(location: &Location, console: &Console) {
    if let Some(outer) = location.root().parent().and_then(Location::root_above) {
        console.warn(format!(
            "the enclosing working directory {outer:?} also syncs these files, unless its .hubignore \
             ignores them"
        ));
    }
}

/// Creates `directory` with `mode` if it is missing, and returns its canonical path. `None` means
/// the current directory.
fn create_directory(directory: Option<&Path>, mode: u32) -> Result<PathBuf> {
    let directory = directory.unwrap_or(Path::new("."));
    let created = fs::DirBuilder::new()
        .recursive(true)
        .mode(mode)
        .create(directory);
    let created = created.and_then(|()| directory.canonicalize());
    created.with_context(|| format!("cannot create {directory:?}"))
}
