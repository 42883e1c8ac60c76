//! `holdfast member sync`: syncs a space with its hosts, once or continuously.

use std::time::Duration;

use anyhow::{Result, bail};
use clap::Args;
use minca_record::json::{Object, Value};
use minca_sync::close::Close;

use super::args::{SpaceSelector, parse_node_url};
use super::hosts::update_hosts;
use super::output::{
    Output, app_records, display_error, escape_control, print_json, warn_if_key_due,
};
use super::space_sync::{
    SyncReport, SyncTimeouts, is_admission_denied, nodes_to_dial, rotate_key_if_reused,
    run_maintenance, sync_space,
};
use crate::client::reconnect::{DisconnectReason, ReconnectBackoff, requires_smaller_messages};
use crate::client::{ConnectError, Connection, ConnectionError, Options};
use crate::folder::MemberFolder;
use crate::folder::entry::SpaceEntry;
use crate::replica::Replica;

/// Interval between hellos with `--watch`.
const HELLO_INTERVAL: Duration = Duration::from_secs(300);

/// `holdfast member sync`
#[derive(Clone, Debug, Args)]
pub(super) struct SyncArgs {
    /// Add a host by its node URL. Append `#` and its DID to pin it; otherwise the DID is pinned on
    /// first use.
    #[arg(long)]
    node: Vec<String>,
    /// Sync timeout for each host, in seconds.
    #[arg(long, default_value_t = 60)]
    timeout: u64,
    /// Stay connected to the first host and report changes, reconnecting when necessary.
    #[arg(long)]
    watch: bool,
    #[command(flatten)]
    selector: SpaceSelector,
    /// Print one line of JSON per host.
    #[arg(long)]
    json: bool,
}

pub(super) async fn sync(
    folder: &mut MemberFolder,
    args: &SyncArgs,
    out: Output<'_>,
) -> Result<()> {
    let space = args.selector.find(folder)?.space.id();
    for node in &args.node {
        parse_node_url(node)?;
    }
    let timeouts = SyncTimeouts::new(Duration::from_secs(args.timeout));
    let timeouts = update_hosts(folder, timeouts, out).await?;
    let mut entry = folder.space(space)?;
    for node in &args.node {
        entry.remove_node(node);
        entry.nodes.push(node.clone());
    }
    let mut replica = folder.replica(&entry)?;
    let nodes = nodes_to_dial(&entry, &replica);
    if nodes.is_empty() {
        bail!("this space has no host: add one with --node");
    }
    rotate_key_if_reused(folder, &mut replica, out)?;
    let mut failed = 0;
    for node in &nodes {
        let maintain =
            |entry: &mut SpaceEntry, replica: &mut Replica| run_maintenance(folder, entry, replica);
        let result = sync_space(folder, &mut entry, node, &mut replica, timeouts, maintain).await;
        match result {
            Ok(report) => print_report(report, &replica, args.json, out)?,
            Err(error) => {
                failed += 1;
                let reason = display_error(&error);
                writeln!(out, "Sync with {} failed: {reason}", escape_control(node))?;
                if is_admission_denied(&error) {
                    writeln!(out, "{ADMISSION_DENIED_HINT}")?;
                }
            }
        }
        rotate_key_if_reused(folder, &mut replica, out)?;
    }
    if args.watch {
        // Prefer the stored URL, which the sync above may have pinned.
        let node = entry.nodes.first().unwrap_or(&nodes[0]).clone();
        return watch(folder, &mut entry, &node, &mut replica, out).await;
    }
    match failed {
        0 => Ok(()),
        count => bail!("the sync failed for {count} of {} hosts", nodes.len()),
    }
}

/// The remedy for close code 4003, which has several causes.
const ADMISSION_DENIED_HINT: &str = "The host may not carry this space, or its database may be unavailable: try again first. If \
     the space's key changed while this device was offline, run `holdfast member card <file>` or \
     `holdfast member invite view` on a current member's device, then pass the result to \
     `holdfast member join` here.";

/// Prints the result of a successful sync.
fn print_report(report: SyncReport, replica: &Replica, json: bool, out: Output<'_>) -> Result<()> {
    let versions = replica.store().len();
    let device = replica.device().did();
    let unconfirmed = replica.store().unconfirmed(&device).len();
    if json {
        let messages: Vec<Value> = report.messages.into_iter().map(Value::from).collect();
        let summary = Object::from([
            ("node", Value::from(report.node.to_string())),
            ("versions", Value::from(versions as u64)),
            ("received", Value::from(report.received as u64)),
            ("unconfirmed", Value::from(unconfirmed as u64)),
            ("written", Value::from(report.written as u64)),
            ("messages", messages.into()),
        ]);
        return print_json(out, &summary);
    }
    writeln!(out, "Synced with {}", report.node)?;
    writeln!(out, "  versions {versions} (received: {})", report.received)?;
    if unconfirmed > 0 {
        writeln!(
            out,
            "  pending  {unconfirmed} (written here, not yet confirmed by a host)"
        )?;
    }
    for message in report.messages {
        writeln!(out, "{}", escape_control(&message))?;
    }
    warn_if_key_due(replica, out)
}

/// Stays connected and prints changes until the process is stopped.
async fn watch(
    folder: &mut MemberFolder,
    entry: &mut SpaceEntry,
    node: &str,
    replica: &mut Replica,
    out: Output<'_>,
) -> Result<()> {
    let mut backoff = ReconnectBackoff::default();
    loop {
        let url = parse_node_url(node)?;
        let reason = match Connection::open(&url, replica, Options::default()).await {
            Err(ConnectError::Randomness(error)) => return Err(error.into()),
            Err(ConnectError::Dial(error)) => {
                writeln!(out, "Not connected: {error}")?;
                let reason = error.disconnect_reason();
                if reason == DisconnectReason::Closed(Close::NotAReader.code()) {
                    writeln!(out, "{ADMISSION_DENIED_HINT}")?;
                }
                reason
            }
            Ok(connection) => {
                backoff.reset();
                writeln!(out, "Connected. Waiting for changes; stop with Ctrl-C.")?;
                watch_connection(connection, folder, entry, replica, out).await?
            }
        };
        rotate_key_if_reused(folder, replica, out)?;
        if requires_smaller_messages(reason) {
            replica.sync_mut().reduce_message_size();
        }
        let delay = backoff.next_delay(reason);
        writeln!(out, "Reconnecting in {:.0} s", delay.as_secs_f64())?;
        tokio::time::sleep(delay).await;
    }
}

async fn watch_connection(
    mut connection: Connection,
    folder: &MemberFolder,
    entry: &mut SpaceEntry,
    replica: &mut Replica,
    out: Output<'_>,
) -> Result<DisconnectReason> {
    let mut known_count = replica.store().len();
    loop {
        let changed = |replica: &Replica| replica.store().len() != known_count;
        match connection.drive(replica, HELLO_INTERVAL, changed).await {
            Ok(()) => {
                let count = replica.store().len();
                let records = app_records(replica).len();
                writeln!(
                    out,
                    "New versions: {} (total records: {records})",
                    count - known_count
                )?;
                let outcome = run_maintenance(folder, entry, replica)?;
                for message in outcome.messages {
                    writeln!(out, "{}", escape_control(&message))?;
                }
                for version in &outcome.written {
                    if let Err(error) = connection.push(replica, version).await {
                        writeln!(out, "Connection lost: {error}")?;
                        return Ok(error.disconnect_reason());
                    }
                }
                known_count = replica.store().len();
            }
            Err(ConnectionError::TimedOut { .. }) => connection.send_hello(replica),
            Err(error @ ConnectionError::Journal(_)) => return Err(error.into()),
            Err(error) => {
                writeln!(out, "Connection lost: {error}")?;
                return Ok(error.disconnect_reason());
            }
        }
    }
}
