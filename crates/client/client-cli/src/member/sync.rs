//! `holdfast member sync`: syncs spaces with their hosts, once or continuously.

use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use clap::Args;
use minca_record::content_id::ContentId;
use minca_record::json::{Object, Value};

use super::args::SpaceSelector;
use super::hints::{explain, print_notices, take_messages};
use super::output::{Output, app_records, display_name, escape_control, print_json};
use minca_client::api::{Notice, SyncOutcome, nodes_to_dial};
use minca_client::client::reconnect::{ReconnectBackoff, requires_smaller_messages};
use minca_client::client::{Connection, ConnectionError};
use minca_client::folder::entry::SpaceEntry;
use minca_client::replica::Replica;
use minca_client::{Member, MemberError};

/// Interval between hellos with `--watch`.
const HELLO_INTERVAL: Duration = Duration::from_secs(300);

/// Interval at which `--watch` looks for other clients' writes in the folder and the mirrors.
const MIRROR_INTERVAL: Duration = Duration::from_secs(5);

/// Interval at which `--watch` asks for the hosts' notices.
const NOTICE_INTERVAL: Duration = Duration::from_secs(3600);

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
    /// Stay connected to the first host and report changes, reconnecting when necessary.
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
    let needs_one_space = args.selector.is_explicit() || args.watch || !args.node.is_empty();
    let space = if needs_one_space {
        Some(args.selector.find(member.folder())?.space.id())
    } else {
        None
    };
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
    if let Some(space) = space.filter(|_| args.watch) {
        return Box::pin(watch(&mut member, space, out)).await;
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

/// Stays connected and prints changes until the process is stopped.
async fn watch(member: &mut Member, space: ContentId, out: Output<'_>) -> Result<()> {
    let mut entry = member.folder().space(space)?;
    let mut replica = member.replica(space)?;
    let mut backoff = ReconnectBackoff::default();
    let mut last_check = Instant::now();
    loop {
        let nodes = nodes_to_dial(&entry, &replica);
        let node = nodes.first().ok_or(MemberError::NoHost)?;
        let error = match member.connect(&mut entry, node, &mut replica).await {
            Err(error) => error,
            Ok(connection) => {
                backoff.reset();
                writeln!(out, "Connected. Waiting for changes; stop with Ctrl-C.")?;
                let replica = &mut replica;
                let last_check = &mut last_check;
                match watch_connection(connection, member, &mut entry, replica, last_check, out)
                    .await?
                {
                    ConnectionError::Journal(error) => bail!(error),
                    source => MemberError::Sync {
                        unacknowledged: 0,
                        source,
                    },
                }
            }
        };
        let Some(reason) = error.disconnect_reason() else {
            bail!(error);
        };
        writeln!(out, "Not connected: {}", explain(&error))?;
        replica.sync_mirrors()?;
        member.replace_reused_key(&mut replica)?;
        print_notices(member, false, out)?;
        if requires_smaller_messages(reason) {
            replica.sync_mut().reduce_message_size();
        }
        let delay = backoff.next_delay(reason);
        writeln!(out, "Reconnecting in {:.0} s", delay.as_secs_f64())?;
        tokio::time::sleep(delay).await;
    }
}

/// Returns the error that ended the connection.
async fn watch_connection(
    mut connection: Connection,
    member: &mut Member,
    entry: &mut SpaceEntry,
    replica: &mut Replica,
    last_check: &mut Instant,
    out: Output<'_>,
) -> Result<ConnectionError> {
    let mut known_count = replica.store().len();
    let mut last_hello = Instant::now();
    loop {
        let changed = |replica: &Replica| replica.store().len() != known_count;
        match connection.drive(replica, MIRROR_INTERVAL, changed).await {
            Ok(()) | Err(ConnectionError::TimedOut { .. }) => {}
            Err(error) => return Ok(error),
        }
        if !replica.sync_mirrors()?.is_empty() || last_hello.elapsed() >= HELLO_INTERVAL {
            connection.send_hello(replica);
            last_hello = Instant::now();
        }
        if last_check.elapsed() >= NOTICE_INTERVAL {
            Box::pin(member.check_subscriptions()).await?;
            for node in nodes_to_dial(entry, replica) {
                Box::pin(member.check_space(entry, &node)).await?;
            }
            print_notices(member, false, out)?;
            *last_check = Instant::now();
        }
        if !changed(replica) {
            continue;
        }
        let new = replica.store().len() - known_count;
        let records = app_records(replica).len();
        writeln!(out, "New versions: {new} (total records: {records})")?;
        let written = member.maintain(entry, replica)?;
        print_notices(member, false, out)?;
        for version in &written {
            if let Err(error) = connection.push(replica, version).await {
                return Ok(error);
            }
        }
        known_count = replica.store().len();
    }
}
