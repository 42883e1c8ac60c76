//! `sync`, `invite` and `reid`.

use std::fmt;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use minca_client::error::WriteError;
use minca_client::{Client, ClientError, DEFAULT_LINK_LIFETIME, HostInfo};
use serde::Serialize;
use units::plural;

use super::Session;
use super::args::SyncArgs;
use crate::console::{MAX_LISTED_CONFLICTS, describe_changes};
use crate::repository::{ConflictReport, MirrorReport, ProblemReport, Repository};
use crate::sync::{Repair, SyncOptions, exchange_records, use_mirror};
use crate::text::short;

/// The name of the role with write access, which [`Client::found`] defines in every new space.
const EDITOR: &str = "editor";

#[derive(Serialize)]
pub(super) struct SyncReport {
    /// Whether the sync is complete. This requires at least one host or mirror, and that all of
    /// them and this device have every change and every current file.
    synced: bool,
    version: String,
    recorded: usize,
    /// The number of files that the recorded changes delete.
    deleted: usize,
    merged: usize,
    updated: usize,
    pinned: bool,
    rescued: usize,
    conflicts: usize,
    waiting: usize,
    hosts: Vec<String>,
    mirrors: Vec<MirrorReport>,
    #[serde(rename = "openConflicts")]
    open_conflicts: Vec<ConflictReport>,
    #[serde(flatten)]
    pub(super) problems: ProblemReport,
}

impl fmt::Display for SyncReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let recorded = describe_changes(self.recorded, self.deleted);
        let updated = plural(self.updated, "file");
        let version = short(&self.version);
        let is_alone = self.hosts.is_empty() && self.mirrors.is_empty();
        let is_shared = self.mirrors.iter().any(|mirror| !mirror.is_account_mirror);
        let outcome = if is_alone {
            "Only on this device"
        } else if self.hosts.is_empty()
            && is_shared
            && !self.mirrors.iter().any(|mirror| mirror.connected)
        {
            "Not synced"
        } else if self.synced {
            "Synced"
        } else {
            "Partly synced"
        };

        if self.pinned {
            writeln!(
                f,
                "{outcome}, but pinned at {version}: `hub checkout` returns to head."
            )?
        } else {
            let merged = match self.merged {
                0 => String::new(),
                merged => format!(", merged {}", plural(merged, "file")),
            };
            writeln!(
                f,
                "{outcome} at {version}: recorded {recorded}{merged}, updated {updated}."
            )?
        }

        write!(f, "{}", self.problems)?;
        if self.hosts.is_empty() && !is_shared {
            writeln!(
                f,
                "No other device can sync yet: add a host with `hub sync --host URL`, or a directory such as a USB \
                 drive with `hub sync --mirror DIR`."
            )?;
        }
        for mirror in self.mirrors.iter().filter(|mirror| mirror.is_current()) {
            writeln!(f, "The mirror {:?} is up to date.", mirror.path)?;
        }
        list_conflicts(f, &self.open_conflicts)
    }
}

/// Writes up to `MAX_LISTED_CONFLICTS` conflicts, each with the commands that show and resolve it.
pub(super) fn list_conflicts(
    f: &mut fmt::Formatter<'_>,
    conflicts: &[ConflictReport],
) -> fmt::Result {
    if !conflicts.is_empty() {
        writeln!(
            f,
            "{} (run the commands in the top directory):",
            plural(conflicts.len(), "open conflict")
        )?;
    }
    conflicts
        .iter()
        .take(MAX_LISTED_CONFLICTS)
        .try_for_each(|conflict| write!(f, "  {conflict}"))?;
    match conflicts.len().saturating_sub(MAX_LISTED_CONFLICTS) {
        0 => Ok(()),
        more => writeln!(f, "  and {more} more: see `hub status --all`."),
    }
}

pub(super) async fn fetch_host(url: Option<&str>) -> Result<Option<HostInfo>> {
    Ok(match url {
        Some(url) => Some(HostInfo::fetch(url).await?),
        None => None,
    })
}

pub(super) async fn sync(session: &Session<'_>, args: &SyncArgs) -> Result<SyncReport> {
    let login = session.login()?;
    let options = SyncOptions {
        host: fetch_host(args.host.as_deref()).await?,
        confirm_deletions: args.confirm_deletions,
        repair: if args.repair {
            Repair::AllHosts
        } else {
            Repair::NoHost
        },
    };

    MirrorReport::wait_for_all(login.location(), &session.console.notices());
    let repository = use_mirror(Repository::open(&login).await?, args.mirror.as_deref()).await?;
    repository.client.set_timeout(args.timeout);
    let (repository, synced) = Box::pin(crate::sync::sync(repository, options)).await?;

    let mirrors = repository.mirrors().to_vec();
    let summary = &synced.summary;
    if let Some(warning) = &summary.sibling_warning {
        session.console.warn(warning);
    }

    Ok(SyncReport {
        synced: synced.is_complete && !(synced.hosts.is_empty() && mirrors.is_empty()),
        version: summary.target.version.id().to_string(),
        recorded: synced.recording.changes.len(),
        deleted: synced.recording.deleted_files,
        merged: synced.merged,
        open_conflicts: summary.conflicts().cloned().collect(),
        problems: synced.problems,
        updated: synced.updated,
        pinned: summary.target.pinned,
        rescued: synced.rescued,
        conflicts: summary.conflicts().count(),
        waiting: summary.waiting.len(),
        hosts: synced.hosts,
        mirrors,
    })
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Invite {
    invite: String,
    role: Option<&'static str>,
    is_link: bool,
}

impl fmt::Display for Invite {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}", self.invite)
    }
}

pub(super) async fn invite(
    session: &Session<'_>,
    view_only: bool,
    long: bool,
    expires: Option<Duration>,
) -> Result<Invite> {
    let login = session.login()?;
    let console = &session.console;
    let space = login.space()?;
    let role = (!view_only).then_some(EDITOR);

    let repository = Repository::open(&login).await?;
    let (repository, synced) =
        Box::pin(crate::sync::sync(repository, SyncOptions::default())).await?;

    let has_host = !synced.hosts.is_empty();
    if !has_host {
        ensure!(
            !repository.shared_mirrors().is_empty(),
            "an invite needs a host or a mirror: add one with `hub sync --host URL` or `hub sync --mirror \
             DIR`. On this device, `hub clone {space} DIR` works without one"
        );
        ensure!(
            expires.is_none(),
            "only a host can make an invite expire: omit --expires, and close the invite later with `hub \
             member invite close`"
        );
        require_current_mirror(&repository)?;
    }

    // A host that this device knows only from someone else's invite is not in the space's entry.
    let has_own_host = !repository.client.folder().space(space)?.nodes.is_empty();
    ensure!(
        !view_only || !has_host || has_own_host,
        "an invite can name only a host that this account subscribes to: add one with `hub sync --host \
         URL`, or ask the folder's founder for an invite"
    );

    // Standard output has only the invite.
    console.notify(&synced.problems.to_string());
    for problem in synced.problems.errors() {
        console.warn(problem);
    }

    let lifetime = expires.unwrap_or(DEFAULT_LINK_LIFETIME);
    let create = async |client: &Client| {
        let handle = client.space(space)?;
        if has_host && !long {
            match Box::pin(handle.members().invite_link(role, lifetime)).await {
                // Fall back to a long (self-contained) invite only if no expiry was requested,
                // because a long invite cannot expire.
                Err(error @ (ClientError::NoMailbox(_) | ClientError::LinkTooLarge(_)))
                    if expires.is_none() =>
                {
                    console.warn(format!("creating a long invite, because {error}"));
                }
                link => return link.map(|link| (link, true)),
            }
        }
        handle.members().invite(role).map(|invite| (invite, false))
    };
    let (mut repository, created) = repository.with_client(create).await?;
    ensure!(
        !matches!(
            created,
            Err(ClientError::Write(WriteError::ChangeNotGranted { .. }))
        ),
        "this account may not invite editors: ask the folder's founder for an invite"
    );
    let (invite, is_link) = created?;

    let mut failure = None;
    if !is_link {
        // A long (self-contained) invite works only once a host or a mirror has the record that
        // authorizes it, so upload that record now.
        (repository, failure) = exchange_records(repository, None).await?;
    }
    repository.save_caches()?;
    if let Some(failure) = failure {
        return Err(failure);
    }

    let mut command = "hub clone INVITE DIR";
    if !has_host {
        require_current_mirror(&repository)?;
        command = "hub clone INVITE DIR --mirror MIRROR";
    }

    let power = if view_only { "read" } else { "read and change" };
    let validity = if is_link {
        format!("It expires in {}", units::describe_duration(lifetime))
    } else {
        "It does not expire".to_owned()
    };
    console.notify(&format!(
        "Keep this secret: anyone can {power} the folder with `{command}`. {validity}."
    ));

    Ok(Invite {
        invite: invite.text,
        role,
        is_link,
    })
}

/// Fails unless a mirror has everything that a clone needs.
fn require_current_mirror(repository: &Repository) -> Result<()> {
    let mirrors = repository.mirrors().iter();
    let mirrors = mirrors.filter(|mirror| !mirror.is_account_mirror);
    if mirrors.clone().any(MirrorReport::is_current) {
        return Ok(());
    }
    let problems: Vec<String> = mirrors.filter_map(MirrorReport::problem).collect();
    bail!("an invite would not work yet: {}", problems.join(". "))
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct ReidReport {
    device: String,
    rescued: usize,
    dry_run: bool,
}

impl fmt::Display for ReidReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let device = &self.device;
        let changes = plural(self.rescued, "withdrawn change");
        if self.dry_run {
            writeln!(
                f,
                "Would replace the device key {device} and restore {changes}."
            )
        } else {
            writeln!(
                f,
                "The device key is now {device}. Restored {changes}; run `hub sync`."
            )
        }
    }
}

/// Switches to a new device key. If `rescue` is true, also restores all of this device's withdrawn
/// batches of changes. A `dry_run` changes nothing, and so reports the old key.
pub(super) fn reid(repository: &mut Repository, rescue: bool, dry_run: bool) -> Result<ReidReport> {
    let Repository { store, replica, .. } = repository;
    let mut plan = store.rescue_plan(replica);
    plan.batches.retain(|_| rescue);
    if !dry_run {
        repository.client.manual().replace_device_key(replica)?;
        store.rescue(replica, &plan)?;
    }
    Ok(ReidReport {
        device: replica.device().did().to_string(),
        rescued: plan.batches.len(),
        dry_run,
    })
}
