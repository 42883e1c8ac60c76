//! Bringing a space level with its hosts.

use std::io::Write;
use std::time::Duration;

use anyhow::{Context, bail};
use clap::Args;
use minca_record::json::{Object, Text, Value};
use minca_record::url::NodeUrl;
use minca_sync::close::Close;

use super::changing::tell_key_due;
use super::hosts::keep_carried;
use super::level::{Patience, Synced, is_not_let_in, level, renew};
use super::upkeep::upkeep;
use super::{WhichSpace, app_records, print_json};
use crate::client::redial::{Ended, Redial, sends_less_after};
use crate::client::{ConnectError, Connection, ConnectionError, Options};
use crate::entry::SpaceEntry;
use crate::folder::MemberFolder;
use crate::randomness::{Randomness, SystemRandomness, random_bytes};
use crate::replica::Replica;

/// How often hello is said on a connection that is watched.
const HELLO_INTERVAL: Duration = Duration::from_secs(300);

/// `holdfast member sync`
#[derive(Clone, Debug, Args)]
pub struct SyncArgs {
    /// Add a host by its node URL. Append `#` and its DID to pin it; otherwise the DID is pinned on
    /// first use.
    #[arg(long)]
    pub node: Vec<String>,
    /// Sync timeout for each host, in seconds.
    #[arg(long, default_value_t = 60)]
    pub timeout: u64,
    /// Stay connected to the first host and report changes, reconnecting when necessary.
    #[arg(long)]
    pub watch: bool,
    /// The space to use.
    #[command(flatten)]
    pub which: WhichSpace,
    /// Print one line of JSON per host.
    #[arg(long)]
    pub json: bool,
}

/// Reads a node URL a person typed.
///
/// # Errors
/// It is none; in words for whoever typed it.
pub fn node_url(text: &str) -> anyhow::Result<NodeUrl> {
    let form = "wss://host.example/peer#did:key:zDn…, or ws:// for localhost";
    NodeUrl::parse_typed(text).with_context(|| format!("invalid node URL {text:?} (use {form})"))
}

pub(super) async fn sync(
    folder: &mut MemberFolder,
    args: &SyncArgs,
    out: &mut (dyn Write + Send),
) -> anyhow::Result<()> {
    let space = args.which.find(folder)?.space.id();
    for node in &args.node {
        node_url(node)?;
    }
    let patience = Patience::new(Duration::from_secs(args.timeout));
    let patience = keep_carried(folder, patience, out).await?;
    let mut entry = folder.space(space)?;
    for node in &args.node {
        entry.drop_node(node);
        entry.nodes.push(node.clone());
    }
    let mut replica = folder.replica(&entry)?;
    let mut nodes = entry.nodes.clone();
    nodes.extend(invited_nodes(&entry, &replica));
    if nodes.is_empty() {
        bail!("this space has no host: add one with --node");
    }
    if replica.needs_fresh_key() {
        renew(folder, &mut replica, out)?;
    }
    let mut failed = 0;
    for node in &nodes {
        let keep = |entry: &mut SpaceEntry, replica: &mut Replica| upkeep(folder, entry, replica);
        let synced = level(folder, &mut entry, node, &mut replica, patience, keep).await;
        match synced {
            Ok(synced) => tell_synced(synced, &replica, args.json, out)?,
            Err(error) => {
                failed += 1;
                let why = super::plain(&super::told(&error));
                writeln!(out, "Sync with {} failed: {why}", super::plain(node))?;
                if is_not_let_in(&error) {
                    writeln!(out, "{KEY_LACKING}")?;
                }
            }
        }
        if replica.needs_fresh_key() {
            renew(folder, &mut replica, out)?;
        }
    }
    if args.watch {
        // The first may be pinned since.
        let node = entry.nodes.first().cloned().unwrap_or(nodes.swap_remove(0));
        return watch(folder, &mut entry, &node, &mut replica, out).await;
    }
    match failed {
        0 => Ok(()),
        some => bail!("the sync failed for {some} of {} hosts", nodes.len()),
    }
}

/// The remedy for close code 4003, which has several causes.
const KEY_LACKING: &str = "The host may not carry this space, or its database may be unavailable: try again first. If \
     the space's key changed while this device was offline, run `holdfast member card <file>` or \
     `holdfast member invite view` on a current member's device, then pass the result to \
     `holdfast member join` here.";

/// The nodes an invite named that are to be dialled: once the space names keepers, only those that
/// are one (03 §7.4).
pub(super) fn invited_nodes(entry: &SpaceEntry, replica: &Replica) -> Vec<String> {
    let keepers = replica.gatekeeper().history().current().keepers;
    let is_kept = |node: &&String| {
        let pin = NodeUrl::parse(node).ok().and_then(|url| url.pin());
        let pin = pin.map(|pin| Text::from(pin.to_string()));
        keepers.is_empty()
            || keepers
                .iter()
                .any(|keeper| Some(&keeper.did) == pin.as_ref())
    };
    let invited = entry.invited_nodes.iter().filter(is_kept);
    let is_new = |node: &&String| !entry.nodes.contains(node);
    invited.filter(is_new).cloned().collect()
}

/// Tells of a space that is level.
fn tell_synced(
    synced: Synced,
    replica: &Replica,
    json: bool,
    out: &mut (dyn Write + Send),
) -> anyhow::Result<()> {
    let held = replica.holdings().len();
    let device = replica.device().did();
    let unconfirmed = replica.holdings().unconfirmed(&device).len();
    if json {
        let told: Vec<Value> = synced.told.into_iter().map(Value::from).collect();
        let synced = Object::from([
            ("node", Value::from(synced.node.to_string())),
            ("versions", Value::from(held as u64)),
            ("new", Value::from(synced.new as u64)),
            ("unconfirmed", Value::from(unconfirmed as u64)),
            ("wrote", Value::from(synced.wrote as u64)),
            ("told", told.into()),
        ]);
        return print_json(out, &synced);
    }
    writeln!(out, "Synced with {}", synced.node)?;
    writeln!(out, "  versions {held} (received: {})", synced.new)?;
    if unconfirmed > 0 {
        writeln!(
            out,
            "  pending  {unconfirmed} (written here, not yet confirmed by a host)"
        )?;
    }
    for told in synced.told {
        writeln!(out, "{}", super::plain(&told))?;
    }
    tell_key_due(replica, out)
}

/// Stays connected and tells what comes, until it is stopped.
async fn watch(
    folder: &mut MemberFolder,
    entry: &mut SpaceEntry,
    node: &str,
    replica: &mut Replica,
    out: &mut (dyn Write + Send),
) -> anyhow::Result<()> {
    let mut redial = Redial::new();
    loop {
        let url = node_url(node)?;
        let ended = match Connection::open(&url, replica, Options::default()).await {
            Err(ConnectError::Randomness(error)) => return Err(error.into()),
            Err(ConnectError::Dial(error)) => {
                writeln!(out, "Not connected: {error}")?;
                let ended = error.ended();
                if ended == Ended::Closed(Close::NotAReader.code()) {
                    writeln!(out, "{KEY_LACKING}")?;
                }
                ended
            }
            Ok(connection) => {
                redial.welcomed();
                writeln!(out, "Connected. Waiting for changes; stop with Ctrl-C.")?;
                watch_one(connection, folder, entry, replica, out).await?
            }
        };
        if replica.needs_fresh_key() {
            renew(folder, replica, out)?;
        }
        if sends_less_after(ended) {
            replica.send_less();
        }
        let wait = redial.wait(ended, draw(&mut SystemRandomness)?);
        writeln!(out, "Reconnecting in {:.0} s", wait.as_secs_f64())?;
        tokio::time::sleep(wait).await;
    }
}

async fn watch_one(
    mut connection: Connection,
    folder: &MemberFolder,
    entry: &mut SpaceEntry,
    replica: &mut Replica,
    out: &mut (dyn Write + Send),
) -> anyhow::Result<Ended> {
    let mut known = replica.holdings().len();
    loop {
        let changed = |replica: &Replica| replica.holdings().len() != known;
        match connection.drive(replica, HELLO_INTERVAL, changed).await {
            Ok(()) => {
                let now = replica.holdings().len();
                let records = app_records(replica).len();
                writeln!(
                    out,
                    "New versions: {} (total records: {records})",
                    now - known
                )?;
                let done = upkeep(folder, entry, replica)?;
                for told in done.told {
                    writeln!(out, "{}", super::plain(&told))?;
                }
                for version in &done.written {
                    if let Err(error) = connection.push(replica, version).await {
                        writeln!(out, "Connection lost: {error}")?;
                        return Ok(error.ended());
                    }
                }
                known = replica.holdings().len();
            }
            Err(ConnectionError::TimedOut { .. }) => connection.say_hello(replica),
            Err(error @ ConnectionError::Journal(_)) => return Err(error.into()),
            Err(error) => {
                writeln!(out, "Connection lost: {error}")?;
                return Ok(error.ended());
            }
        }
    }
}

/// A number from 0 to 1.
pub(super) fn draw(randomness: &mut dyn Randomness) -> anyhow::Result<f64> {
    let bytes = random_bytes::<4>(randomness)?;
    Ok(f64::from(u32::from_be_bytes(bytes)) / f64::from(u32::MAX))
}
