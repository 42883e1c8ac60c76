//! `holdfast member sync`: syncs spaces with their hosts, once or continuously.

use std::collections::HashMap;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use clap::Args;
use minca_record::content_id::ContentId;
use minca_record::json::{Object, Value};

use super::args::SpaceSelector;
use super::hints::{describe_notice, explain, print_notices, take_messages};
use super::mirrors::wait_for_mirrors;
use super::output::{Output, display_name, print_json, print_line};
use super::program::{Advice, MEMBER};
use minca_client::{Client, ClientError, Event, Events, Space, SyncOutcome};

/// Follows the name of a space whose host refuses this device for good. After a removal, that fails
/// only a command for that one space.
pub(super) const LOST_ACCESS: &str = "is closed to this device, and no longer syncs";

/// `holdfast member sync`
#[derive(Clone, Debug, Args)]
pub(super) struct SyncArgs {
    /// Add a host by its node URL. Append `#` and its DID to pin it; otherwise the DID is pinned on
    /// first use.
    #[arg(long)]
    node: Vec<String>,
    /// Sync timeout for each host.
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = units::seconds(0..=u64::MAX))]
    timeout: Duration,
    /// Stay connected and report changes. If a host fails, reconnect to it or to the next host.
    #[arg(long)]
    pub(super) watch: bool,
    #[command(flatten)]
    selector: SpaceSelector,
    /// Print one line of JSON per space and host.
    #[arg(long)]
    json: bool,
}

pub(super) async fn sync(client: Client, args: &SyncArgs, out: Output<'_>) -> Result<()> {
    client.set_timeout(args.timeout);
    let needs_one_space = args.selector.is_explicit() || !args.node.is_empty();
    let space = if needs_one_space {
        Some(args.selector.find(client.folder())?.space.id())
    } else {
        None
    };

    // The first sync waits for each host in turn, so a host that hangs would delay the watch by a
    // timeout per space. The watch needs it only to add hosts and to print JSON.
    if args.watch && args.node.is_empty() && !args.json {
        return watch_spaces(client, space, out).await;
    }

    if !args.watch {
        wait_for_mirrors(&client)?;
    }
    let outcomes = match space {
        Some(space) => Box::pin(client.manual().sync(space, &args.node)).await,
        None => Box::pin(client.sync()).await,
    };
    let outcomes = outcomes.or_else(ClientError::into_outcomes);
    let is_incomplete = client.has_failure_notice();
    if !outcomes
        .as_ref()
        .is_ok_and(|outcomes| args.json && !outcomes.is_empty())
    {
        print_notices(&client, args.json, out)?;
    }
    let mut outcomes = outcomes?;

    let is_local = |outcome: &SyncOutcome| matches!(outcome.result, Err(ClientError::NoHost));
    let has_mirror = !client.folder().mirrors()?.is_empty();
    let has_spaces = !outcomes.is_empty();
    if has_spaces && outcomes.iter().all(is_local) {
        print_notices(&client, args.json, out)?;
        ensure!(has_mirror, ClientError::NoHost);
    }

    for local in outcomes.extract_if(.., |outcome| is_local(outcome)) {
        if args.json {
            continue;
        }
        let name = space_name(&client, local.space);
        if has_mirror {
            writeln!(out, "{name} has no host, so it syncs only with the mirrors")?;
        } else {
            writeln!(out, "Skipped {name}, which has no host")?;
        }
    }
    if !has_spaces && !args.json {
        writeln!(out, "This member has no spaces to sync.")?;
    }

    let mut last_notice = None;
    for outcome in &outcomes {
        let notice = match &outcome.result {
            Err(ClientError::Offline { origin, notice, .. }) => Some((origin, notice)),
            _ => None,
        };
        if args.json {
            print_json(out, &to_json(outcome, take_messages(&client)))?
        } else if notice.is_some() && notice == last_notice {
            let name = space_name(&client, outcome.space);
            writeln!(out, "Sync of {name} failed for the same reason")?
        } else {
            print_outcome(&client, outcome, out)?
        }
        last_notice = notice;
    }

    if args.watch {
        return watch_spaces(client, space, out).await;
    }
    let has_failed = |outcome: &&SyncOutcome| match &outcome.result {
        Ok(_) => false,
        Err(ClientError::ViewerKeyOutdated) => true,
        Err(_) => space.is_some() || !outcome.has_lost_access,
    };
    match outcomes.iter().filter(has_failed).count() {
        0 if is_incomplete => bail!("the sync is incomplete: see the messages above"),
        0 => Ok(()),
        failed => {
            let urls = outcomes.iter().filter(has_failed);
            let urls: Vec<_> = urls.filter_map(|outcome| outcome.url.as_deref()).collect();
            let ids = describe_for_support(&client, &urls);
            bail!("{failed} of {} syncs failed. {ids}", outcomes.len())
        }
    }
}

/// Names the account's subscription at each host with one of the node URLs `failed`. Its id leads
/// to the ledger even after a deletion, when the host has forgotten the account's DID.
fn describe_for_support(client: &Client, failed: &[&str]) -> String {
    let mut hosts = client.hosts().list().unwrap_or_default();
    hosts.retain(|host| {
        let key = host.host.to_string();
        failed.is_empty() || failed.iter().any(|url| url.contains(&key))
    });
    if hosts.is_empty() {
        return format!(
            "A host's support finds this account as {}",
            client.account().did()
        );
    }

    let sentences = hosts.iter().map(|host| {
        let id = host.subscription_key().did();
        format!(
            "The support of {} finds this subscription as {id}",
            host.url
        )
    });
    sentences.collect::<Vec<_>>().join(". ")
}

fn print_outcome(client: &Client, outcome: &SyncOutcome, out: Output<'_>) -> Result<()> {
    let name = space_name(client, outcome.space);
    let stats = match &outcome.result {
        Ok(stats) => stats,
        Err(error) => {
            let host = outcome.url.as_ref().map(|url| format!(" with {url}"));
            let host = host.unwrap_or_default();
            let reason = explain_for(error, outcome.space);
            if outcome.has_lost_access {
                return print_line(out, &format!("{name} {LOST_ACCESS}{host}: {reason}"));
            }
            return print_line(out, &format!("Sync of {name}{host} failed: {reason}"));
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
    if let lost @ 1.. = stats.lost_edits {
        let advice =
            Advice("edits that this device keeps for you: see `holdfast member lost list`");
        writeln!(out, "  lost     {lost} ({advice})")?;
    }
    Ok(())
}

/// Adds the space's id, by which a host's support finds the cause even for a guest.
fn explain_for(error: &ClientError, space: ContentId) -> String {
    format!("{} (space {space})", explain(error))
}

fn to_json(outcome: &SyncOutcome, messages: Vec<String>) -> Object {
    let mut json = Object::from([
        ("space", outcome.space.to_string().into()),
        ("messages", Value::array(messages)),
    ]);
    if outcome.has_lost_access {
        json.insert("lostAccess", true);
    }
    match &outcome.result {
        Err(error) => drop(json.insert("error", explain(error))),
        Ok(stats) => {
            json.insert("node", stats.node.to_string());
            for (name, count) in [
                ("versions", stats.versions),
                ("lostEdits", stats.lost_edits),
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
    client: &Client,
    outcomes: &[SyncOutcome],
    json: bool,
    out: Output<'_>,
) -> Result<()> {
    let mut failed = 0;
    for outcome in outcomes {
        let name = space_name(client, outcome.space);
        let line = match &outcome.result {
            Ok(stats) => format!("synced   {name} (versions {})", stats.versions),
            Err(ClientError::NoHost) => continue,
            Err(error) if outcome.has_lost_access => {
                format!(
                    "skipped  {name} {LOST_ACCESS}: {}",
                    explain_for(error, outcome.space)
                )
            }
            Err(error) => {
                failed += 1;
                format!("failed   {name}: {}", explain_for(error, outcome.space))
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

pub(super) fn space_name(client: &Client, space: ContentId) -> String {
    match client.folder().space(space) {
        Ok(entry) => format!("{:?}", display_name(&entry)),
        Err(_) => space.to_string(),
    }
}

/// Watches `space`, or all spaces.
async fn watch_spaces(client: Client, space: Option<ContentId>, out: Output<'_>) -> Result<()> {
    let spaces = match space {
        Some(space) => vec![space],
        None => client.spaces()?.iter().map(Space::id).collect(),
    };
    // The handles keep the spaces loaded until the sync starts. An event reports a space that
    // cannot be loaded.
    let handles: Vec<_> = spaces.iter().map(|space| client.space(*space)).collect();
    let with_count = |space| (space, version_count(&client, space).unwrap_or(0));
    let version_counts = spaces.into_iter().map(with_count).collect();

    // A watch often has its own state directory, which does not share the other commands' mirrors.
    let mirrors = client.folder().mirrors()?;
    if mirrors.is_empty() {
        writeln!(out, "This state directory has no mirror.")?;
    }
    for mirror in mirrors {
        writeln!(out, "Mirroring to {}", mirror.display())?;
    }

    let events = client.events();
    match space {
        Some(space) => client.start_syncing_only(&[space])?,
        None => client.start_syncing()?,
    }
    drop(handles);
    Box::pin(print_events(&client, version_counts, events, out)).await
}

fn version_count(client: &Client, space: ContentId) -> Result<usize, ClientError> {
    client
        .space(space)?
        .inspect(|replica| replica.store().len())
}

/// Prints changes and connection states until the process is stopped. `version_counts` has each
/// watched space.
async fn print_events(
    client: &Client,
    mut version_counts: HashMap<ContentId, usize>,
    mut events: Events,
    out: Output<'_>,
) -> Result<()> {
    while let Some(event) = events.next().await {
        let mut prefix = String::new();
        if let Some(space) = event.space() {
            version_counts.entry(space).or_default();
            if version_counts.len() > 1 {
                prefix = format!("{}: ", space_name(client, space));
            }
        }

        let line = match event {
            Event::Changed { space, .. } => {
                // If the space has just been closed, another event says why.
                let Ok(versions) = version_count(client, space) else {
                    continue;
                };
                let known = version_counts.insert(space, versions).unwrap_or_default();
                match versions.saturating_sub(known) {
                    0 => continue,
                    new => format!("New versions: {new}"),
                }
            }
            Event::Connected { url, .. } => {
                format!("Connected. Waiting for changes from {url}; stop with Ctrl-C.")
            }
            Event::Disconnected {
                space,
                error,
                retry_in,
                ..
            } => {
                writeln!(out, "{prefix}Not connected: {}", explain_for(&error, space))?;
                format!("Reconnecting in {:.0} s", retry_in.as_secs_f64())
            }
            Event::Stalled {
                url,
                versions,
                files,
                ..
            } => match (versions, files) {
                (0, 0) => format!(
                    "The sync with {url} makes no progress, so recent changes may not have arrived. It is retried."
                ),
                _ => format!(
                    "The sync with {url} is stalled (versions not stored: {versions}, files: {files}). It is retried; see `{MEMBER} host status`."
                ),
            },
            Event::Unresponsive { url, .. } => format!("Not connected: {url} does not answer"),
            Event::NoHost { .. } => "Not syncing: the space has no host".to_owned(),
            Event::Left { space, .. } => {
                writeln!(out, "This account has left the space {space}")?;
                version_counts.remove(&space);
                ensure!(!version_counts.is_empty(), "no space is left to watch");
                continue;
            }
            Event::Failed { error, .. } if version_counts.len() == 1 => bail!(explain(&error)),
            Event::Failed { error, .. } => format!("Not syncing: {}", explain(&error)),
            Event::Notice(notice) => describe_notice(&notice),
            _ => continue,
        };

        print_line(out, &format!("{prefix}{line}"))?;
    }
    bail!("the sync stopped unexpectedly")
}
