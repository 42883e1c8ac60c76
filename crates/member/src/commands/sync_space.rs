//! Syncs one space with one host.

use std::io::Write;
use std::time::Duration;

use anyhow::Context;
use backon::{BackoffBuilder, ExponentialBuilder};
use minca_record::did::Did;
use tokio::time::Instant;

use super::maintenance::MaintenanceOutcome;
use super::sync::parse_node_url;
use crate::client::{ConnectError, Connection, Options};
use crate::folder::MemberFolder;
use crate::folder::entry::SpaceEntry;
use crate::folder::entry::pinned_url;
use crate::identity::randomness::SystemRandomness;
use crate::replica::Replica;

/// First delay while waiting for a host to start hosting a space. It doubles after each attempt.
const INITIAL_RETRY_DELAY: Duration = Duration::from_millis(250);

/// How long a host may take to start hosting a space. Its processes propagate the change within
/// seconds.
const HOSTING_TIMEOUT: Duration = Duration::from_secs(15);

/// Timeouts for syncing a space.
#[derive(Clone, Copy)]
pub(super) struct SyncTimeouts {
    /// How long the space may take to become level.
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
    write: impl FnOnce(&mut SpaceEntry, &mut Replica) -> anyhow::Result<MaintenanceOutcome>,
) -> anyhow::Result<SyncReport> {
    let before = replica.store().len();
    let mut connection = connect_with_retry(folder, entry, node, replica, timeouts.hosting).await?;
    let node = connection.node();
    let timeout = timeouts.sync;
    let mut result = connection.sync_until_level(replica, timeout).await;
    let mut outcome = MaintenanceOutcome::default();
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
) -> anyhow::Result<Connection> {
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
) -> anyhow::Result<Connection> {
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

/// Generates a new device key and switches the replica to it.
pub(super) fn rotate_device_key(
    folder: &mut MemberFolder,
    replica: &mut Replica,
    out: &mut (dyn Write + Send),
) -> anyhow::Result<()> {
    folder.rotate_device_key(&mut SystemRandomness)?;
    replica.set_device(folder.device());
    writeln!(
        out,
        "A copy of this device used the same key; this device now uses a new one."
    )?;
    Ok(())
}
