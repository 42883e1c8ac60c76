//! `sync`, `watch`, `invite` and `reid`.

use std::fmt;
use std::path::Path;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use client_cli::member::escape_control;
use hub_core::Frontier;
use minca_client::error::WriteError;
use minca_client::{Client, ClientError, DEFAULT_LINK_LIFETIME, HostInfo};
use serde::Serialize;
use units::plural;

use super::Session;
use crate::console::short;
use crate::repository::{ConflictReport, MirrorReport, Repository};
use crate::sync::{SyncOptions, exchange_records, has_own_host, replace_device_key, use_mirror};
use crate::watch::Event;

/// The name of the role with write access, which [`Client::found`] defines in every new space.
const EDITOR: &str = "editor";

const MAX_LISTED_CONFLICTS: usize = 5;

#[derive(Serialize)]
pub(super) struct SyncReport {
    /// Whether the sync is complete. This requires at least one host or mirror, and that all of them and
    /// this device have every change and every current file.
    synced: bool,
    version: String,
    recorded: usize,
    /// The number of files that the recorded changes delete.
    deleted: usize,
    merged: usize,
    updated: usize,
    /// The number of paths that the sync could not record, plus the number that it could not update on
    /// disk.
    skipped: usize,
    pinned: bool,
    rescued: usize,
    conflicts: usize,
    waiting: usize,
    hosts: Vec<String>,
    mirrors: Vec<MirrorReport>,
    #[serde(rename = "openConflicts")]
    open_conflicts: Vec<ConflictReport>,
    pub(super) problems: Vec<String>,
}

impl fmt::Display for SyncReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let recorded = plural(self.recorded, "change");
        let updated = plural(self.updated, "file");
        let version = short(&self.version);
        let is_alone = self.hosts.is_empty() && self.mirrors.is_empty();
        let outcome = if is_alone {
            "Only on this device"
        } else if self.hosts.is_empty() && !self.mirrors.iter().any(|mirror| mirror.connected) {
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
            let deleted = describe_deleted(self.deleted);
            let merged = match self.merged {
                0 => String::new(),
                merged => format!(", merged {}", plural(merged, "file")),
            };
            writeln!(
                f,
                "{outcome} at {version}: recorded {recorded}{deleted}{merged}, updated {updated}."
            )?
        }
        if self.skipped > 0 {
            writeln!(
                f,
                "Skipped {}: see `hub status`.",
                plural(self.skipped, "path")
            )?;
        }
        if is_alone {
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

fn describe_deleted(files: usize) -> String {
    match files {
        0 => String::new(),
        _ => format!(" (deleting {})", plural(files, "file")),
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

pub(super) async fn sync(
    session: &Session<'_>,
    host: Option<&str>,
    mirror: Option<&Path>,
    timeout: Duration,
    options: SyncOptions,
) -> Result<SyncReport> {
    let login = session.login()?;
    let options = SyncOptions {
        host: fetch_host(host).await?,
        ..options
    };
    let repository = use_mirror(Repository::open(&login).await?, mirror).await?;
    repository.client.set_timeout(timeout);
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
        skipped: synced.recording.skipped.len() + repository.index().unmaterialized().len(),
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
struct EventReport {
    event: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    version: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    count: Option<usize>,
    message: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    conflicts: Vec<ConflictReport>,
}

impl From<Event> for EventReport {
    fn from(event: Event) -> EventReport {
        let report = |event, version: Option<Frontier>, count, message: &str| EventReport {
            event,
            version: version.map(|version| version.id().to_string()),
            count,
            message: message.to_owned(),
            conflicts: Vec::new(),
        };
        match event {
            Event::Ready => report("ready", None, None, "Watching; stop with Ctrl-C"),
            Event::Connected => report("connected", None, None, "Connected"),
            Event::Disconnected(cause) => {
                let message = format!("Not connected, but still recording: {cause}");
                report("disconnected", None, None, &message)
            }
            Event::Recorded(version, changes, deleted) => {
                let message = format!(
                    "Recorded {}{}",
                    plural(changes, "change"),
                    describe_deleted(deleted)
                );
                report("recorded", Some(version), Some(changes), &message)
            }
            Event::Updated(version, files) => {
                let message = format!("Updated {}", plural(files, "file"));
                report("updated", Some(version), Some(files), &message)
            }
            Event::Conflicts(open, conflicts) => {
                let message = format!("{}: see `hub status`", plural(open, "open conflict"));
                EventReport {
                    conflicts,
                    ..report("conflicts", None, Some(open), &message)
                }
            }
            Event::Syncing => report("syncing", None, None, "Syncing"),
            Event::Deferred(path, files) => {
                let others = match files {
                    0 | 1 => String::new(),
                    _ => format!(" and {} more", files - 1),
                };
                let message =
                    format!("Not synced yet: waiting for {path:?}{others} to stop changing");
                report("deferred", None, Some(files), &message)
            }
            Event::Synced(version) => report("synced", Some(version), None, "Synced"),
            Event::PartlySynced(version) => {
                let message = "Partly synced: see `hub status`";
                report("partly-synced", Some(version), None, message)
            }
            Event::Problem(message) => {
                report("problem", None, None, &format!("Warning: {message}"))
            }
            Event::Error(cause) => report("error", None, None, &format!("Will retry: {cause}")),
        }
    }
}

impl fmt::Display for EventReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let message = escape_control(&self.message);
        match &self.version {
            Some(version) => writeln!(f, "{message} ({})", short(version))?,
            None => writeln!(f, "{message}")?,
        }
        self.conflicts
            .iter()
            .take(MAX_LISTED_CONFLICTS)
            .try_for_each(|conflict| write!(f, "  {conflict}"))
    }
}

pub(super) async fn watch(session: &Session<'_>) -> Result<()> {
    // Syncing continues even if the output is closed or its disk is full.
    let report = |event| drop(session.console.print(&EventReport::from(event)));
    crate::watch::watch(&session.login()?, &report).await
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
            !repository.mirrors().is_empty(),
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
    ensure!(
        !view_only || !has_host || has_own_host(&repository)?,
        "an invite can name only a host that this account subscribes to: add one with `hub sync --host \
         URL`, or ask the folder's founder for an invite"
    );
    synced
        .problems
        .iter()
        .for_each(|problem| console.warn(problem));
    let lifetime = expires.unwrap_or(DEFAULT_LINK_LIFETIME);
    let create = async |client: &Client| {
        let handle = client.space(space)?;
        if has_host && !long {
            match Box::pin(handle.members().invite_link(role, lifetime)).await {
                // Fall back to a long (self-contained) invite only if no expiry was requested, because a
                // long invite cannot expire.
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
        // A long (self-contained) invite works only once a host or a mirror has the record that authorizes it, so
        // upload that record now.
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
    let mirrors = repository.mirrors();
    if mirrors.iter().any(MirrorReport::is_current) {
        return Ok(());
    }
    let problems: Vec<String> = mirrors.iter().filter_map(MirrorReport::problem).collect();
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

pub(super) fn reid(repository: &mut Repository, rescue: bool, dry_run: bool) -> Result<ReidReport> {
    let (device, rescued) = replace_device_key(repository, rescue, dry_run)?;
    Ok(ReidReport {
        device,
        rescued,
        dry_run,
    })
}
