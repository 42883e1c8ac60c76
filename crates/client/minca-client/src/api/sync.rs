//! Syncs spaces with their hosts and runs the maintenance that follows.

use std::collections::HashSet;
use std::time::Duration;

use backon::{BackoffBuilder, ExponentialBuilder};
use clock::UnixTime;
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::files::{CHUNK_SIZE, FileRef};
use minca_record::json::Text;
use minca_record::url::NodeUrl;
use minca_record::version::Version;
use tokio::time::Instant;

use super::addresses::check_address_in;
use super::host_notices::offline_error;
use super::registry::record_membership;
use super::{Member, MemberError, Notice, Result, parse_node_url};
use crate::client::{Connection, ConnectionError, Options};
use crate::folder::FolderError;
use crate::folder::entry::{Purpose, SpaceEntry, is_same_node, pinned_url};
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

/// The result of syncing one space with one host.
#[derive(Debug)]
pub struct SyncOutcome {
    /// The space.
    pub space: ContentId,
    /// The host's node URL, or `None` if the space has no host or could not be opened.
    pub url: Option<String>,
    /// The counts, or the reason that the sync failed.
    pub result: Result<SyncStats>,
}

/// The counts of a completed sync.
#[derive(Clone, Copy, Debug)]
pub struct SyncStats {
    /// The host's DID.
    pub node: Did,
    /// Versions that this device now has.
    pub versions: usize,
    /// Versions received.
    pub received: usize,
    /// Versions written by maintenance.
    pub written: usize,
    /// Versions of this device that too few hosts have confirmed.
    pub unconfirmed: usize,
}

impl Member {
    /// Syncs the account registry, then one space with each of its hosts and with `new_nodes`. Those
    /// are remembered once they have been reached, and must not have the key of a host that the space
    /// reaches at another address.
    ///
    /// A sync succeeds once the host has all of this device's versions and files. It also completes a
    /// pending join, changes the space key when that is due, shares it with
    /// new members, proves forks and closes expired links.
    ///
    /// # Errors
    /// [`MemberError`] for an invalid URL or a local failure. Each host's result is in its outcome.
    pub async fn sync(
        &mut self,
        space: ContentId,
        new_nodes: &[String],
    ) -> Result<Vec<SyncOutcome>> {
        for node in new_nodes {
            parse_node_url(node)?;
        }
        self.folder.space(space)?;
        let pass_age = self.sync_account().await?;
        // The registry may have shown that the account left the space.
        let entries: Vec<_> = self.entry(space)?.into_iter().collect();
        self.sync_spaces(entries, new_nodes, pass_age).await
    }

    /// Like [`sync`](Member::sync), for every space of the account, including those that its other
    /// devices added.
    ///
    /// # Errors
    /// [`MemberError`] for a local failure. Each space's results are in its outcomes.
    pub async fn sync_all(&mut self) -> Result<Vec<SyncOutcome>> {
        let pass_age = self.sync_account().await?;
        self.sync_spaces(self.user_spaces()?, &[], pass_age).await
    }

    pub(super) async fn sync_spaces(
        &mut self,
        entries: Vec<SpaceEntry>,
        new_nodes: &[String],
        pass_age: PassAge,
    ) -> Result<Vec<SyncOutcome>> {
        let registry_size = |member: &mut Member| -> Result<_> {
            Ok(member.registry()?.map(|registry| registry.store().len()))
        };
        let registry_before = registry_size(self)?;
        let mut outcomes = Vec::new();
        for mut entry in entries {
            let synced = self.sync_space(&mut entry, new_nodes, pass_age, &mut outcomes);
            if let Err(error) = Box::pin(synced).await {
                outcomes.push(SyncOutcome {
                    space: entry.space.id(),
                    url: None,
                    result: Err(error),
                });
            }
        }
        // Publish new keys and ended links now, in case this device never syncs again.
        if registry_size(self)? != registry_before {
            self.sync_account().await?;
        }
        Ok(outcomes)
    }

    async fn sync_space(
        &mut self,
        entry: &mut SpaceEntry,
        new_nodes: &[String],
        pass_age: PassAge,
        outcomes: &mut Vec<SyncOutcome>,
    ) -> Result<()> {
        let mut replica = self.open(entry)?;
        let mut nodes = nodes_to_dial(entry, &replica);
        for new in new_nodes {
            check_address_in(entry, new)?;
            match nodes.iter_mut().find(|known| is_same_node(known, new)) {
                None => nodes.push(new.clone()),
                Some(known) if new.contains('#') => known.clone_from(new),
                // A URL without a pin does not discard the known pin.
                Some(_) => {}
            }
        }
        if nodes.is_empty() {
            return Err(MemberError::NoHost);
        }
        // A key change must not reach a host ahead of the closing of its links.
        self.end_links(entry, &mut replica)?;
        for node in nodes {
            let mut result = self.sync_with(entry, &node, &mut replica, pass_age).await;
            if replica.needs_key_rotation() {
                self.replace_reused_key(&mut replica)?;
                result = self.sync_with(entry, &node, &mut replica, pass_age).await;
            }
            if let Ok(stats) = &result
                && new_nodes.contains(&node)
            {
                let pinned = if node.contains('#') {
                    node.clone()
                } else {
                    format!("{node}#{}", stats.node)
                };
                self.update_entry(entry, |entry| {
                    entry.add_or_repin_node(&pinned);
                })?;
            }
            if result.is_ok() {
                Box::pin(self.check_space(entry, &node)).await?;
            }
            outcomes.push(SyncOutcome {
                space: entry.space.id(),
                url: Some(node),
                result,
            });
        }
        replica.sync_mirrors().map_err(FolderError::from)?;
        self.notices.extend(Notice::for_exposed_key(&replica));
        self.renew_links(entry, &mut replica).await
    }

    async fn sync_with(
        &mut self,
        entry: &mut SpaceEntry,
        node: &str,
        replica: &mut Replica,
        pass_age: PassAge,
    ) -> Result<SyncStats> {
        let before = replica.store().len();
        let mut connection = self.pull(entry, node, replica, pass_age).await?;
        let node = connection.node();
        let received = replica.store().len() - before;
        let absent = match self.unawaited_files {
            None => replica.absent_files(),
            Some(_) => Vec::new(),
        };
        match connection
            .missing_files(replica, &absent, self.timeout)
            .await
        {
            Ok(missing) if missing.is_empty() => {}
            Ok(missing) => self
                .notices
                .push(Notice::FilesMissing(entry.space.id(), missing.len())),
            Err(error) => return Err(close_after_error(connection, replica, error).await),
        }
        let written = self.maintain(entry, replica)?;
        self.push(connection, replica, &written).await?;
        Ok(SyncStats {
            node,
            versions: replica.store().len(),
            received,
            written: written.len(),
            unconfirmed: replica.unconfirmed_writes().len(),
        })
    }

    /// Makes the writes that a replica's new versions call for, and returns them. [`sync`] does this
    /// itself; call it when driving a [`Connection`] directly.
    ///
    /// # Errors
    /// [`MemberError`] for a local failure. Refused writes become notices.
    ///
    /// [`sync`]: Member::sync
    #[doc(hidden)]
    pub fn maintain(
        &mut self,
        entry: &mut SpaceEntry,
        replica: &mut Replica,
    ) -> Result<Vec<Version>> {
        if replica.needs_key_rotation() {
            return Ok(Vec::new());
        }
        let mut written: Vec<_> = self.complete_join(entry, replica)?.into_iter().collect();
        let maintenance = replica.maintain(UnixTime::now())?;
        written.extend(maintenance.written);
        let events = maintenance.events.into_iter();
        self.notices.extend(events.map(Notice::Maintenance));
        written.extend(self.end_links(entry, replica)?);
        if entry.purpose == Purpose::Records
            && let Some(mut registry) = self.registry()?
        {
            record_membership(&mut registry, entry, replica.space().current_key())?;
        }
        Ok(written)
    }

    /// Connects to a node. If the entry lists it without a pin, its DID is pinned (trust on first
    /// use).
    ///
    /// # Errors
    /// [`MemberError::InvalidNodeUrl`], [`MemberError::Connect`], [`MemberError::Offline`],
    /// [`MemberError::KnownHost`] or [`MemberError::Folder`].
    #[doc(hidden)]
    pub async fn connect(
        &self,
        entry: &mut SpaceEntry,
        node: &str,
        replica: &mut Replica,
    ) -> Result<Connection> {
        let url = parse_node_url(node)?;
        let connection = match Box::pin(Connection::open(&url, replica, Options::default())).await {
            Err(error) if error.is_admission_denied() && entry.purpose == Purpose::Records => {
                let space = entry.space.id();
                let stated = Box::pin(offline_error(node, space)).await;
                let error = stated.unwrap_or(MemberError::Connect(error));
                return Err(self.explain_denial(node, space, error));
            }
            connection => connection?,
        };
        match self.pin_node(entry.space.id(), node, connection.node()) {
            Ok(Some(pinned)) => replace_node(entry, node, &pinned),
            Ok(None) => {}
            Err(error) => {
                connection.abort(replica);
                return Err(error);
            }
        }
        Ok(connection)
    }

    /// If `node` has no pin, pins it to `did` in the space's entry, and returns the pinned URL. If the
    /// space knows `did` at another address, removes `node` instead, and fails.
    pub(super) fn pin_node(
        &self,
        space: ContentId,
        node: &str,
        did: Did,
    ) -> Result<Option<String>> {
        let url = parse_node_url(node)?;
        if url.pin().is_some() {
            return Ok(None);
        }
        let pinned = pinned_url(&url, did);
        if let Err(error) = check_address_in(&self.folder.space(space)?, &pinned) {
            self.folder
                .update_space(space, |entry| entry.nodes.retain(|known| known != node))?;
            return Err(error);
        }
        self.folder
            .update_space(space, |entry| replace_node(entry, node, &pinned))?;
        Ok(Some(pinned))
    }

    /// Connects and syncs until the replica is level with the host.
    pub(super) async fn pull(
        &self,
        entry: &mut SpaceEntry,
        node: &str,
        replica: &mut Replica,
        pass_age: PassAge,
    ) -> Result<Connection> {
        let patience = match pass_age {
            PassAge::Established => Duration::ZERO,
            PassAge::New => HOSTING_TIMEOUT.min(self.timeout),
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
        &self,
        entry: &mut SpaceEntry,
        node: &str,
        replica: &mut Replica,
    ) -> Result<Connection> {
        let mut connection = self.connect(entry, node, replica).await?;
        let Err(source) = connection.sync_until_level(replica, self.timeout).await else {
            return Ok(connection);
        };
        let error = close_after_error(connection, replica, source).await;
        if !error.is_not_served() {
            return Err(error);
        }
        // A host that retains the space's records states their deletion date.
        let space = entry.space.id();
        let stated = Box::pin(offline_error(node, space)).await;
        Err(self.explain_denial(node, space, stated.unwrap_or(error)))
    }

    /// Uploads versions that were written after [`pull`](Member::pull) and the files that the host
    /// lacks, and disconnects.
    pub(super) async fn push(
        &mut self,
        mut connection: Connection,
        replica: &mut Replica,
        written: &[Version],
    ) -> Result<()> {
        let pushed = async {
            for version in written {
                connection.push(replica, version).await?;
            }
            connection.sync_until_level(replica, self.timeout).await?;
            // The host may have deleted a file that it confirmed earlier, so ask about all of them.
            let mut files = replica.complete_files();
            if let Some(unawaited) = &self.unawaited_files {
                files.retain(|file| !unawaited.contains(&file.id));
            }
            self.upload_files(&mut connection, replica, &files).await
        };
        if let Err(error) = pushed.await {
            let node = connection.node();
            return Err(match close_after_error(connection, replica, error).await {
                MemberError::Sync {
                    source:
                        ConnectionError::TimedOut {
                            status: SyncStatus::Level,
                            ..
                        },
                    ..
                } => {
                    if replica.has_damaged_upload(&node) {
                        MemberError::DamagedFile
                    } else {
                        MemberError::FilesNotStored
                    }
                }
                error => error,
            });
        }
        connection.close(replica).await;
        Ok(())
    }

    /// Serves `files` until the host has them. [`sync`](Member::sync) does this itself; call it when
    /// driving a [`Connection`] directly.
    ///
    /// # Errors
    /// [`ConnectionError::TimedOut`] if the host has no room or requests nothing for the timeout, or
    /// another error of the connection.
    #[doc(hidden)]
    pub async fn upload_files(
        &mut self,
        connection: &mut Connection,
        replica: &mut Replica,
        files: &[FileRef],
    ) -> Result<(), ConnectionError> {
        let node = connection.node();
        let progress = self.uploaded.clone();
        let awaited: HashSet<_> = files.iter().map(|file| file.id).collect();
        let mut unconfirmed = replica.unconfirmed_files(&node);
        unconfirmed.retain(|file| awaited.contains(&file.id));
        let total = unconfirmed.iter().map(|file| file.size).sum();
        let report = |replica: &Replica| {
            let sent = unconfirmed.iter().map(|file| {
                let chunks = replica.sync().chunks_served(&node, &file.id) as u64;
                file.size.min(chunks * CHUNK_SIZE)
            });
            progress.send_replace((sent.sum(), total));
        };
        let first_wait = ROOM_CHECK_DELAY.min(self.timeout);
        match connection
            .serve_until_stored(replica, files, first_wait, report)
            .await
        {
            Err(ConnectionError::TimedOut { .. })
                if first_wait < self.timeout && !Box::pin(self.is_out_of_room(node)).await =>
            {
                (connection.serve_until_stored(replica, files, self.timeout, report)).await
            }
            result => result,
        }
    }

    /// Syncs an account space with a host, without local writes.
    pub(super) async fn exchange(
        &mut self,
        entry: &mut SpaceEntry,
        node: &str,
        pass_age: PassAge,
    ) -> Result<()> {
        let mut replica = self.open(entry)?;
        let connection = Box::pin(self.pull(entry, node, &mut replica, pass_age)).await?;
        connection.close(&mut replica).await;
        Ok(())
    }
}

fn replace_node(entry: &mut SpaceEntry, old: &str, new: &str) {
    for known in entry.nodes.iter_mut().filter(|known| *known == old) {
        new.clone_into(known);
    }
}

pub(super) async fn close_after_error(
    connection: Connection,
    replica: &mut Replica,
    source: ConnectionError,
) -> MemberError {
    let unacknowledged = replica.sync().unacknowledged(&connection.node()).len();
    connection.close(replica).await;
    MemberError::Sync {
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
