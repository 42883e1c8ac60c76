//! Bringing one space level with one host.

use std::io::Write;
use std::time::Duration;

use anyhow::Context;
use backon::{BackoffBuilder, ExponentialBuilder};
use minca_record::did::Did;
use tokio::time::Instant;

use super::syncing::node_url;
use super::upkeep::Upkeep;
use crate::client::{ConnectError, Connection, Options};
use crate::entry::SpaceEntry;
use crate::folder::{MemberFolder, pinned};
use crate::randomness::SystemRandomness;
use crate::replica::Replica;

/// After how long it is first looked again whether a host holds a space; then after twice as long each
/// time.
const FIRST_LOOK: Duration = Duration::from_millis(250);

/// How long a host may take to hold what it was asked for: its processes tell each other within
/// seconds.
const HELD: Duration = Duration::from_secs(15);

/// How long things may take.
#[derive(Clone, Copy)]
pub(super) struct Patience {
    /// Until a space is level.
    level: Duration,
    /// Until a host holds the space.
    held: Duration,
}

impl Patience {
    /// With hosts that hold the space, or don't: until it is level.
    pub(super) fn new(level: Duration) -> Patience {
        let held = Duration::ZERO;
        Patience { level, held }
    }

    /// As [`new`](Patience::new) has it.
    pub(super) fn for_old_spaces(self) -> Patience {
        Patience::new(self.level)
    }

    /// With hosts that were asked for something new just now.
    pub(super) fn for_new_spaces(self) -> Patience {
        let held = HELD.min(self.level);
        Patience { held, ..self }
    }
}

/// What came of bringing a space level with a host.
pub(super) struct Synced {
    pub(super) node: Did,
    /// Versions that came.
    pub(super) new: usize,
    /// Versions that were written.
    pub(super) wrote: usize,
    /// What is to be told.
    pub(super) told: Vec<String>,
}

/// Brings a space level with a host, has `write` write what there is to write now that all is here,
/// and brings that there too.
pub(super) async fn level(
    folder: &MemberFolder,
    entry: &mut SpaceEntry,
    node: &str,
    replica: &mut Replica,
    patience: Patience,
    write: impl FnOnce(&mut SpaceEntry, &mut Replica) -> anyhow::Result<Upkeep>,
) -> anyhow::Result<Synced> {
    let before = replica.holdings().len();
    let mut connection = connect_once_held(folder, entry, node, replica, patience.held).await?;
    let node = connection.node();
    let timeout = patience.level;
    let mut level = connection.sync_until_level(replica, timeout).await;
    let mut done = Upkeep::default();
    if level.is_ok() {
        done = write(entry, replica)?;
        for version in &done.written {
            connection.push(replica, version).await?;
        }
        if !done.written.is_empty() {
            level = connection.sync_until_level(replica, timeout).await;
        }
    }
    let refused = replica.sync().unacknowledged(&node).len();
    connection.close(replica).await;
    level.with_context(|| match refused {
        0 => "the sync with the host did not complete".to_owned(),
        some => format!("the host did not acknowledge {some} versions from this device"),
    })?;
    let wrote = done.written.len();
    Ok(Synced {
        node,
        new: replica.holdings().len().saturating_sub(before + wrote),
        wrote,
        told: done.told,
    })
}

/// Connects to a node that was asked to hold the space a moment ago: until it does it refuses whoever
/// comes, as it does strangers.
async fn connect_once_held(
    folder: &MemberFolder,
    entry: &mut SpaceEntry,
    node: &str,
    replica: &mut Replica,
    patience: Duration,
) -> anyhow::Result<Connection> {
    let deadline = Instant::now() + patience;
    let backoff = ExponentialBuilder::new().with_min_delay(FIRST_LOOK);
    let mut delays = backoff.without_max_times().build();
    loop {
        let wait = delays.next().unwrap_or(patience);
        match connect(folder, entry, node, replica).await {
            Err(error) if is_not_let_in(&error) && Instant::now() + wait < deadline => {
                tokio::time::sleep(wait).await;
            }
            other => return other,
        }
    }
}

/// Whether a host refused this device as it does a stranger: it doesn't hold the space, or has
/// another key for it.
pub(super) fn is_not_let_in(error: &anyhow::Error) -> bool {
    let not_opened: Option<&ConnectError> = error.downcast_ref();
    not_opened.is_some_and(ConnectError::is_not_let_in)
}

/// Connects to a node, and keeps the DID it is met under where none was known.
pub(super) async fn connect(
    folder: &MemberFolder,
    entry: &mut SpaceEntry,
    node: &str,
    replica: &mut Replica,
) -> anyhow::Result<Connection> {
    let url = node_url(node)?;
    let connection = Connection::open(&url, replica, Options::default()).await?;
    if url.pin().is_none() {
        for known in entry.nodes.iter_mut().filter(|known| *known == node) {
            *known = pinned(&url, connection.node());
        }
    }
    folder.save_space(entry)?;
    Ok(connection)
}

/// Has the device go on under a fresh key, and this space with it.
pub(super) fn renew(
    folder: &mut MemberFolder,
    replica: &mut Replica,
    out: &mut (dyn Write + Send),
) -> anyhow::Result<()> {
    folder.take_fresh_key(&mut SystemRandomness)?;
    replica.use_device(folder.device());
    writeln!(
        out,
        "A copy of this device used the same key; this device now uses a new one."
    )?;
    Ok(())
}
