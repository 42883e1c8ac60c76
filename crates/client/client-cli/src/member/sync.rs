//! `holdfast member sync`: syncs spaces with their hosts, once or continuously.

use std::collections::HashMap;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use clap::Args;
use minca_record::content_id::ContentId;
use minca_record::json::{Object, Value};

use super::args::SpaceSelector;
use super::hints::{describe_notice, explain, print_notices, take_messages};
use super::output::{Output, app_records, display_name, escape_control, print_json};
use super::program::Advice;
use minca_client::api::{Notice, SyncOutcome};
use minca_client::folder::entry::SpaceEntry;
use minca_client::{Member, MemberError, Watch, WatchEvent};

/// `holdfast member sync`
#[derive(Clone, Debug, Args)]
pub(super) struct SyncArgs {
    /// Add a host by its node URL. Append `#` and its DID to pin it; otherwise the DID is pinned on
    /// first use.
    #[arg(long)]
    node: Vec<String>,
    /// Sync timeout for each host.
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = units::seconds_with_optional_unit(0..=u64::MAX))]
    timeout: Duration,
    /// Stay connected and report changes. If a host fails, reconnect to it or to the next host.
    #[arg(long)]
    watch: bool,
    #[command(flatten)]
    selector: SpaceSelector,
    /// Print one line of JSON per space and host.
    #[arg(long)]
    json: bool,
}

pub(super) async fn sync(member: Member, args: &SyncArgs, out: Output<'_>) -> Result<()> {
    let mut member = member.with_timeout(args.timeout);
    let needs_one_space = args.selector.is_explicit() || !args.node.is_empty();
    let space = if needs_one_space {
        Some(args.selector.find(member.folder())?.space.id())
    } else {
        None
    };
    // The first sync waits for each host in turn, so a host that hangs would delay the watch by a
    // timeout per space. The watch needs it only to add hosts and to print JSON.
    if args.watch && args.node.is_empty() && !args.json {
        return watch_spaces(member, space, out).await;
    }
    let outcomes = match space {
        Some(space) => Box::pin(member.sync(space, &args.node)).await,
        None => Box::pin(member.sync_all()).await,
    };
    let is_incomplete = member.notices().iter().any(Notice::is_failure);
    if !outcomes
        .as_ref()
        .is_ok_and(|outcomes| args.json && !outcomes.is_empty())
    {
        print_notices(&mut member, args.json, out)?;
    }
    let mut outcomes = outcomes?;
    let is_local = |outcome: &SyncOutcome| matches!(outcome.result, Err(MemberError::NoHost));
    if !outcomes.is_empty() && outcomes.iter().all(is_local) {
        print_notices(&mut member, args.json, out)?;
        bail!(MemberError::NoHost);
    }
    for local in outcomes.extract_if(.., |outcome| is_local(outcome)) {
        if !args.json {
            writeln!(
                out,
                "Skipped {}, which has no host",
                space_name(&member, local.space)
            )?;
        }
    }
    if outcomes.is_empty() && !args.json {
        writeln!(out, "This member has no spaces to sync.")?;
    }
    let mut last_notice = None;
    for outcome in &outcomes {
        let notice = match &outcome.result {
            Err(MemberError::Offline { origin, notice, .. }) => Some((origin, notice)),
            _ => None,
        };
        if args.json {
            print_json(out, &to_json(outcome, take_messages(&mut member)))?
        } else if notice.is_some() && notice == last_notice {
            let name = space_name(&member, outcome.space);
            writeln!(out, "Sync of {name} failed for the same reason")?
        } else {
            print_outcome(&member, outcome, out)?
        }
        last_notice = notice;
    }
    if args.watch {
        return watch_spaces(member, space, out).await;
    }
    match outcomes
        .iter()
        .filter(|outcome| outcome.result.is_err())
        .count()
    {
        0 if is_incomplete => bail!("the sync is incomplete: see the messages above"),
        0 => Ok(()),
        failed => bail!("{failed} of {} syncs failed", outcomes.len()),
    }
}

fn print_outcome(member: &Member, outcome: &SyncOutcome, out: Output<'_>) -> Result<()> {
    let name = space_name(member, outcome.space);
    let stats = match &outcome.result {
        Ok(stats) => stats,
        Err(error) => {
            let host = outcome
                .url
                .as_ref()
                .map(|url| format!(" with {}", escape_control(url)));
            let host = host.unwrap_or_default();
            let reason = explain(error);
            return Ok(writeln!(out, "Sync of {name}{host} failed: {reason}")?);
        }
    };
    writeln!(out, "Synced {name} with {}", stats.node)?;
    writeln!(
        out,
        "  versions {} (received: {})",
        stats.versions, stats.received
    )?;
    if let pending @ 1.. = stats.unconfirmed {
        writeln!(
            out,
            "  pending  {pending} (written here, not yet confirmed by enough hosts)"
        )?;
    }
    Ok(())
}

fn to_json(outcome: &SyncOutcome, messages: Vec<String>) -> Object {
    let mut json = Object::from([
        ("space", outcome.space.to_string().into()),
        ("messages", Value::array(messages)),
    ]);
    match &outcome.result {
        Err(error) => drop(json.insert("error", explain(error))),
        Ok(stats) => {
            json.insert("node", stats.node.to_string());
            for (name, count) in [
                ("versions", stats.versions),
                ("received", stats.received),
                ("unconfirmed", stats.unconfirmed),
                ("written", stats.written),
            ] {
                json.insert(name, count as u64);
            }
        }
    }
    json
}

/// Prints one line per space and host, unless the output is JSON, and fails if any sync failed.
pub(super) fn print_space_summaries(
    member: &Member,
    outcomes: &[SyncOutcome],
    json: bool,
    out: Output<'_>,
) -> Result<()> {
    let mut failed = 0;
    for outcome in outcomes {
        let name = space_name(member, outcome.space);
        let line = match &outcome.result {
            Ok(stats) => format!("synced   {name} (versions {})", stats.versions),
            Err(MemberError::NoHost) => continue,
            Err(error) => {
                failed += 1;
                format!("failed   {name}: {}", explain(error))
            }
        };
        if !json {
            writeln!(out, "  {line}")?;
        }
    }
    ensure!(
        failed == 0,
        "{failed} of {} spaces are not in sync with their hosts: run `holdfast member sync` to retry",
        outcomes.len()
    );
    Ok(())
}

fn space_name(member: &Member, space: ContentId) -> String {
    match member.folder().space(space) {
        Ok(entry) => format!("{:?}", display_name(&entry)),
        Err(_) => space.to_string(),
    }
}

/// Watches `space`, or all spaces.
async fn watch_spaces(member: Member, space: Option<ContentId>, out: Output<'_>) -> Result<()> {
    let watch = match space {
        Some(space) => member.watch_only(&[space])?,
        None => member.watch()?,
    };
    Box::pin(print_events(watch, out)).await
}

/// Prints changes and connection states until the process is stopped.
async fn print_events(mut watch: Watch, out: Output<'_>) -> Result<()> {
    let mut version_counts = HashMap::new();
    for space in watch.spaces() {
        let count = watch.read(space, |replica| replica.store().len());
        version_counts.insert(space, count.unwrap_or_default());
    }
    while let Some(event) = watch.next().await {
        let prefix = event
            .space()
            .map(|space| line_prefix(&mut watch, space))
            .unwrap_or_default();
        match event {
            WatchEvent::Changed { space, .. } => {
                let counts = watch.read(space, |replica| {
                    (replica.store().len(), app_records(replica).len())
                });
                // If the space has just been closed, another event says why.
                let Ok((versions, records)) = counts else {
                    continue;
                };
                let known = version_counts.insert(space, versions).unwrap_or_default();
                if let new @ 1.. = versions.saturating_sub(known) {
                    writeln!(
                        out,
                        "{prefix}New versions: {new} (total records: {records})"
                    )?;
                }
            }
            WatchEvent::Connected { url, .. } => {
                let url = escape_control(&url);
                writeln!(
                    out,
                    "{prefix}Connected. Waiting for changes from {url}; stop with Ctrl-C."
                )?;
            }
            WatchEvent::Disconnected {
                error, retry_in, ..
            } => {
                writeln!(out, "{prefix}Not connected: {}", explain(&error))?;
                writeln!(
                    out,
                    "{prefix}Reconnecting in {:.0} s",
                    retry_in.as_secs_f64()
                )?;
            }
            WatchEvent::Stalled {
                url,
                versions: 0,
                files: 0,
                ..
            } => writeln!(
                out,
                "{prefix}The sync with {} makes no progress, so recent changes may not have arrived. It is retried.",
                escape_control(&url)
            )?,
            WatchEvent::Stalled {
                url,
                versions,
                files,
                ..
            } => writeln!(
                out,
                "{prefix}The sync with {} is stalled (versions not stored: {versions}, files: {files}). {}.",
                escape_control(&url),
                Advice("It is retried; see `holdfast member host status`")
            )?,
            WatchEvent::NoHost { .. } => {
                writeln!(out, "{prefix}Not syncing: the space has no host")?
            }
            WatchEvent::Left { space, .. } => {
                writeln!(out, "This account has left the space {space}")?;
                ensure!(!watch.spaces().is_empty(), "no space is left to watch");
            }
            WatchEvent::Failed { error, .. } if watch.spaces().len() == 1 => bail!(error),
            WatchEvent::Failed { error, .. } => {
                writeln!(out, "{prefix}Not syncing: {}", explain(&error))?
            }
            WatchEvent::Notice(notice) => writeln!(out, "{}", describe_notice(&notice))?,
            _ => {}
        }
    }
    bail!("the sync stopped unexpectedly")
}

/// Returns the space's name and a colon if several spaces are watched.
fn line_prefix(watch: &mut Watch, space: ContentId) -> String {
    if watch.spaces().len() < 2 {
        return String::new();
    }
    let entry = watch.read(space, |replica| {
        SpaceEntry::new(replica.space().clone(), Vec::new())
    });
    match entry {
        Ok(entry) => format!("{:?}: ", display_name(&entry)),
        Err(_) => format!("{space}: "),
    }
}
