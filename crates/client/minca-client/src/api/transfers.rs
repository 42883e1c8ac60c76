//! Connects a space to one host, and exchanges its versions and files.

use std::collections::HashSet;
use std::time::Duration;

use backon::{BackoffBuilder, ExponentialBuilder};
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::files::{CHUNK_SIZE, FileRef};
use minca_record::json::Text;
use minca_record::url::NodeUrl;
use tokio::time::Instant;

use super::addresses::check_address_in;
use super::host_notices::{HostWarnings, offline_error};
use super::shared::Shared;
use super::{ClientError, Result, parse_node_url};
use crate::connection::{Connection, ConnectionError, Options, ReplicaAccess};
use crate::folder::entry::{Purpose, SpaceEntry, pinned_url};
use crate::replica::Replica;
use crate::sync::SyncStatus;

/// First delay while waiting for a host to start hosting a space. It doubles after each attempt.
const INITIAL_RETRY_DELAY: Duration = Duration::from_millis(250);

/// How long a host may take to start hosting a space. A new pass normally reaches all of the host's
/// processes within seconds.
pub(super) const HOSTING_TIMEOUT: Duration = Duration::from_secs(15);

/// After this long without a request for a file, the sync asks the host whether it has room.
const ROOM_CHECK_DELAY: Duration = Duration::from_secs(4);

/// Whether a host is expected to know a space already.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PassAge {
    /// A host that does not serve the space is not asked again.
    Established,
    /// The space's pass is new, so a host that does not serve the space is asked again for a while.
    New,
}

/// The steps of one connection between a space and a host.
#[derive(Clone, Copy, Debug)]
pub(super) struct Transfers<'a> {
    shared: &'a Shared,
}

impl<'a> Transfers<'a> {
    pub(super) fn new(shared: &'a Shared) -> Transfers<'a> {
        Transfers { shared }
    }

    /// See [`Manual::connect`](super::Manual::connect).
    pub(super) async fn connect(
        self,
        entry: &mut SpaceEntry,
        node: &str,
        replica: &mut dyn ReplicaAccess,
    ) -> Result<Connection> {
        let url = parse_node_url(node)?;
        let connection = match Box::pin(Connection::open(&url, replica, Options::default())).await {
            Err(error) if error.is_admission_denied() && entry.purpose == Purpose::Records => {
                let space = entry.space.id();
                let stated = Box::pin(offline_error(node, space)).await;
                let error = stated.unwrap_or(ClientError::Connect(error));
                return Err(HostWarnings::new(self.shared).explain_denial(node, space, error));
            }
            connection => connection?,
        };
        match self.pin_node(entry.space.id(), node, connection.node()) {
            Ok(Some(pinned)) => replace_node(entry, node, &pinned),
            Ok(None) => {}
            Err(error) => {
                connection.abort(&mut replica.replica());
                return Err(error);
            }
        }
        Ok(connection)
    }

    /// If `node` has no pin, pins it to `did` in the space's entry, and returns the pinned URL. If the
    /// space knows `did` at another address, removes `node` instead, and fails.
    pub(super) fn pin_node(self, space: ContentId, node: &str, did: Did) -> Result<Option<String>> {
        let url = parse_node_url(node)?;
        if url.pin().is_some() {
            return Ok(None);
        }
        let pinned = pinned_url(&url, did);
        if let Err(error) = check_address_in(&self.shared.folder().space(space)?, &pinned) {
            self.shared
                .folder()
                .update_space(space, |entry| entry.nodes.retain(|known| known != node))?;
            return Err(error);
        }
        self.shared
            .folder()
            .update_space(space, |entry| replace_node(entry, node, &pinned))?;
        Ok(Some(pinned))
    }

    /// Connects and syncs until the replica is level with the host.
    pub(super) async fn pull(
        self,
        entry: &mut SpaceEntry,
        node: &str,
        replica: &mut dyn ReplicaAccess,
        pass_age: PassAge,
    ) -> Result<Connection> {
        let patience = match pass_age {
            PassAge::Established => Duration::ZERO,
            PassAge::New => HOSTING_TIMEOUT.min(self.shared.timeout()),
        };
        let deadline = Instant::now() + patience;
        let backoff = ExponentialBuilder::new().with_min_delay(INITIAL_RETRY_DELAY);
        let mut delays = backoff.without_max_times().build();
        loop {
            let delay = delays.next().unwrap_or(patience);
            match Box::pin(self.pull_once(entry, node, replica)).await {
                Err(error) if error.is_not_served() && Instant::now() + delay < deadline => {
                    tokio::time::sleep(delay).await;
                }
                result => return result,
            }
        }
    }

    async fn pull_once(
        self,
        entry: &mut SpaceEntry,
        node: &str,
        replica: &mut dyn ReplicaAccess,
    ) -> Result<Connection> {
        let mut connection = self.connect(entry, node, replica).await?;
        let Err(source) = connection
            .sync_until_level(replica, self.shared.timeout())
            .await
        else {
            return Ok(connection);
        };
        let error = close_after_error(connection, replica, source).await;
        if !error.is_not_served() {
            return Err(error);
        }
        // A host that retains the space's records states their deletion date.
        let space = entry.space.id();
        let stated = Box::pin(offline_error(node, space)).await;
        Err(HostWarnings::new(self.shared).explain_denial(node, space, stated.unwrap_or(error)))
    }

    /// Uploads versions that were written after [`pull`](Transfers::pull) and the files that the host
    /// lacks, and disconnects.
    pub(super) async fn push(
        self,
        mut connection: Connection,
        replica: &mut dyn ReplicaAccess,
    ) -> Result<()> {
        let pushed = async {
            // The host may have deleted a file that it confirmed earlier, so ask about all of them.
            let mut files = replica.replica().files().complete_files();
            if let Some(unawaited) = &*self.shared.unawaited_files() {
                files.retain(|file| !unawaited.contains(&file.id));
            }
            connection
                .sync_until_level(replica, self.shared.timeout())
                .await?;
            self.upload_files(&mut connection, replica, &files).await
        };
        if let Err(error) = pushed.await {
            let node = connection.node();
            return Err(match close_after_error(connection, replica, error).await {
                ClientError::Sync {
                    source:
                        ConnectionError::TimedOut {
                            status: SyncStatus::Level,
                            ..
                        },
                    ..
                } => {
                    if replica.replica().files_mut().has_damaged_upload(&node) {
                        ClientError::DamagedFile
                    } else {
                        ClientError::FilesNotStored
                    }
                }
                error => error,
            });
        }
        connection.close(replica).await;
        Ok(())
    }

    /// Serves `files` until the host has them.
    pub(super) async fn upload_files(
        self,
        connection: &mut Connection,
        replica: &mut dyn ReplicaAccess,
        files: &[FileRef],
    ) -> Result<(), ConnectionError> {
        let node = connection.node();
        let progress = self.shared.uploaded();
        let awaited: HashSet<_> = files.iter().map(|file| file.id).collect();
        let mut unconfirmed = replica.replica().files().unconfirmed_files(&node);
        unconfirmed.retain(|file| awaited.contains(&file.id));
        let total = unconfirmed.iter().map(|file| file.size).sum();
        let report = |replica: &Replica| {
            let sent = unconfirmed.iter().map(|file| {
                let chunks = replica.sync().chunks_served(&node, &file.id) as u64;
                file.size.min(chunks * CHUNK_SIZE)
            });
            progress.send_replace((sent.sum(), total));
        };
        let first_wait = ROOM_CHECK_DELAY.min(self.shared.timeout());
        match connection
            .serve_until_stored(replica, files, first_wait, report)
            .await
        {
            Err(ConnectionError::TimedOut { .. })
                if first_wait < self.shared.timeout()
                    && Box::pin(HostWarnings::new(self.shared).remaining_room(node))
                        .await
                        .is_none() =>
            {
                (connection.serve_until_stored(replica, files, self.shared.timeout(), report)).await
            }
            result => result,
        }
    }
}

fn replace_node(entry: &mut SpaceEntry, old: &str, new: &str) {
    for known in entry.nodes.iter_mut().filter(|known| *known == old) {
        new.clone_into(known);
    }
}

pub(super) async fn close_after_error(
    connection: Connection,
    replica: &mut dyn ReplicaAccess,
    source: ConnectionError,
) -> ClientError {
    let unacknowledged = replica
        .replica()
        .sync()
        .unacknowledged(&connection.node())
        .len();
    connection.close(replica).await;
    ClientError::Sync {
        unacknowledged,
        source,
    }
}

/// Returns the space's own nodes, then those from an invite. Once the space lists keepers, an
/// invite's node qualifies only if it is one of them (03 §7.4).
pub fn nodes_to_dial(entry: &SpaceEntry, replica: &Replica) -> Vec<String> {
    let keepers = replica.gatekeeper().history().current().keepers;
    let is_allowed = |node: &&String| {
        let pin = NodeUrl::parse(node).ok().and_then(|url| url.pin());
        let pin = pin.map(|pin| Text::from(pin.to_string()));
        let is_keeper = keepers
            .iter()
            .any(|keeper| Some(&keeper.did) == pin.as_ref());
        (keepers.is_empty() || is_keeper) && !entry.is_synced_with(node)
    };
    let invited = entry.invited_nodes.iter().filter(is_allowed);
    entry.nodes.iter().chain(invited).cloned().collect()
}
