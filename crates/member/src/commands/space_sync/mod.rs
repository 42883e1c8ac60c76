//! Syncs one space with one host, for the commands `sync`, `host` and `file`.

mod maintenance;

pub(super) use maintenance::{WriteOutcome, run_maintenance};

use std::time::Duration;

use anyhow::{Context, Result};
use backon::{BackoffBuilder, ExponentialBuilder};
use minca_record::did::Did;
use minca_record::json::Text;
use minca_record::url::NodeUrl;
use tokio::time::Instant;

use crate::client::{ConnectError, Connection, Options};
use crate::commands::args::parse_node_url;
use crate::commands::output::Output;
use crate::folder::MemberFolder;
use crate::folder::entry::{SpaceEntry, pinned_url};
use crate::identity::randomness::SystemRandomness;
use crate::replica::Replica;

/// First delay while waiting for a host to start hosting a space. It doubles after each attempt.
const INITIAL_RETRY_DELAY: Duration = Duration::from_millis(250);

/// How long a host may take to start hosting a space. A new pass normally reaches all of the host's
/// processes within seconds.
const HOSTING_TIMEOUT: Duration = Duration::from_secs(15);

/// Timeouts for syncing a space.
#[derive(Clone, Copy)]
pub(super) struct SyncTimeouts {
    /// How long the sync may take, until the replica is level with the host.
    sync: Duration,
    /// How long to retry while the host denies admission.
    hosting: Duration,
}

impl SyncTimeouts {
    /// Creates timeouts that fail immediately if the host denies admission.
    pub(super) fn new(sync: Duration) -> SyncTimeouts {
        let hosting = Duration::ZERO;
        SyncTimeouts { sync, hosting }
    }

    /// Disables waiting for the host to start hosting the space.
    pub(super) fn without_hosting_wait(self) -> SyncTimeouts {
        SyncTimeouts::new(self.sync)
    }

    /// Allows the host time to apply passes that were just written.
    pub(super) fn with_hosting_wait(self) -> SyncTimeouts {
        let hosting = HOSTING_TIMEOUT.min(self.sync);
        SyncTimeouts { hosting, ..self }
    }
}

/// The result of syncing a space with a host.
pub(super) struct SyncReport {
    pub(super) node: Did,
    /// Number of versions received.
    pub(super) received: usize,
    /// Number of versions written locally during the sync.
    pub(super) written: usize,
    /// Messages for the user.
    pub(super) messages: Vec<String>,
}

/// Syncs a space with a host, calls `write` on the up-to-date replica, and uploads the versions it
/// wrote.
pub(super) async fn sync_space(
    folder: &MemberFolder,
    entry: &mut SpaceEntry,
    node: &str,
    replica: &mut Replica,
    timeouts: SyncTimeouts,
    write: impl FnOnce(&mut SpaceEntry, &mut Replica) -> Result<WriteOutcome>,
) -> Result<SyncReport> {
    let before = replica.store().len();
    let mut connection = connect_with_retry(folder, entry, node, replica, timeouts.hosting).await?;
    let node = connection.node();
    let timeout = timeouts.sync;
    let mut result = connection.sync_until_level(replica, timeout).await;
    let mut outcome = WriteOutcome::default();
    if result.is_ok() {
        outcome = write(entry, replica)?;
        for version in &outcome.written {
            connection.push(replica, version).await?;
        }
        if !outcome.written.is_empty() {
            result = connection.sync_until_level(replica, timeout).await;
        }
    }
    let unacknowledged = replica.sync().unacknowledged(&node).len();
    connection.close(replica).await;
    result.with_context(|| match unacknowledged {
        0 => "the sync with the host did not complete".to_owned(),
        count => format!("the host did not acknowledge {count} versions from this device"),
    })?;
    let written = outcome.written.len();
    Ok(SyncReport {
        node,
        received: replica.store().len().saturating_sub(before + written),
        written,
        messages: outcome.messages,
    })
}

/// Connects, retrying while admission is denied. A host rejects every client until it has applied a
/// new pass.
async fn connect_with_retry(
    folder: &MemberFolder,
    entry: &mut SpaceEntry,
    node: &str,
    replica: &mut Replica,
    timeout: Duration,
) -> Result<Connection> {
    let deadline = Instant::now() + timeout;
    let backoff = ExponentialBuilder::new().with_min_delay(INITIAL_RETRY_DELAY);
    let mut delays = backoff.without_max_times().build();
    loop {
        let delay = delays.next().unwrap_or(timeout);
        match connect(folder, entry, node, replica).await {
            Err(error) if is_admission_denied(&error) && Instant::now() + delay < deadline => {
                tokio::time::sleep(delay).await;
            }
            other => return other,
        }
    }
}

/// Returns whether the host denied admission, because it does not host the space or expects a
/// different read key.
pub(super) fn is_admission_denied(error: &anyhow::Error) -> bool {
    let connect_error: Option<&ConnectError> = error.downcast_ref();
    connect_error.is_some_and(ConnectError::is_admission_denied)
}

/// Connects to a node and pins its DID if the URL had no pin (trust on first use).
pub(super) async fn connect(
    folder: &MemberFolder,
    entry: &mut SpaceEntry,
    node: &str,
    replica: &mut Replica,
) -> Result<Connection> {
    let url = parse_node_url(node)?;
    let connection = Connection::open(&url, replica, Options::default()).await?;
    if url.pin().is_none() {
        for known in entry.nodes.iter_mut().filter(|known| *known == node) {
            *known = pinned_url(&url, connection.node());
        }
    }
    folder.save_space(entry)?;
    Ok(connection)
}

/// Switches to a new device key if a copy of this device, such as a restored backup, has signed
/// with the current key.
pub(super) fn rotate_key_if_reused(
    folder: &mut MemberFolder,
    replica: &mut Replica,
    out: Output<'_>,
) -> Result<()> {
    if replica.needs_key_rotation() {
        folder.rotate_device_key(&mut SystemRandomness)?;
        replica.set_device(folder.device());
        let message = "A copy of this device used the same key; this device now uses a new one.";
        writeln!(out, "{message}")?;
    }
    Ok(())
}

/// Opens a space's replica, rotating the device key if necessary.
pub(super) fn open_for_writing(
    folder: &mut MemberFolder,
    entry: &SpaceEntry,
    out: Output<'_>,
) -> Result<Replica> {
    let mut replica = folder.replica(entry)?;
    rotate_key_if_reused(folder, &mut replica, out)?;
    Ok(replica)
}

/// Returns the space's own nodes, then those from an invite. Once the space lists keepers, an
/// invite's node qualifies only if it is one of them (03 §7.4).
pub(super) fn nodes_to_dial(entry: &SpaceEntry, replica: &Replica) -> Vec<String> {
    let keepers = replica.gatekeeper().history().current().keepers;
    let is_allowed = |node: &&String| {
        let pin = NodeUrl::parse(node).ok().and_then(|url| url.pin());
        let pin = pin.map(|pin| Text::from(pin.to_string()));
        keepers.is_empty()
            || keepers
                .iter()
                .any(|keeper| Some(&keeper.did) == pin.as_ref())
    };
    let invited = entry.invited_nodes.iter().filter(is_allowed);
    let is_new = |node: &&String| !entry.nodes.contains(node);
    entry
        .nodes
        .iter()
        .chain(invited.filter(is_new))
        .cloned()
        .collect()
}
