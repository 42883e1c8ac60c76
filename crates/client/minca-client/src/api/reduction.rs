//! [`Reducer`], the one path of every reduction: it reads each place, checks and writes the change, and uploads it
//! (decision 0053).

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use clock::UnixTime;
use minca_record::did::Did;
use minca_record::version::Version;
use units::plural;

use super::open_spaces::Claim;
use super::shared::Shared;
use super::transfers::{PassAge, Transfers, close_after_error};
use super::{ClientError, Notice, Result, nodes_to_dial};
use crate::connection::{Connection, ConnectionError};
use crate::folder::FolderError;
use crate::folder::entry::SpaceEntry;
use crate::hosts::registry::is_carrier;
use crate::replica::Replica;
use crate::replica::mirrors::MirrorFailure;
use crate::replica::reduction::{Keep, Preview, Reduction};
use crate::sync::SyncStatus;

/// How long a forced change waits for each step with a host, even if that step makes progress.
const FORCED_WAIT: Duration = Duration::from_secs(15);

/// A message lists at most this many record keys.
const MAX_LISTED_KEYS: usize = 5;

/// Options for a call that takes access away, such as [`Members::remove`](super::Members::remove).
///
/// By default, the call reads every host and mirror, writes the change, uploads it and waits for the confirmation.
/// It changes nothing if there is an [`Obstacle`].
#[derive(Clone, Copy, Debug, Default)]
pub struct ReduceOptions {
    /// Make the change despite any obstacle. The call still reads the hosts that answer, each for at most 15 s.
    pub force: bool,
    /// Write the change before any download, as after a theft. The writes and joins that this device lacks are
    /// then withdrawn. The call still uploads the change, and waits at most 15 s for each host.
    pub skip_sync: bool,
    /// Write no cutoff, so that all writes of the account or key are withdrawn. If any stand now, this needs `force`.
    /// Records that they have edited lose their content, unless their earlier versions were retained.
    pub withdraw_all_writes: bool,
}

impl ReduceOptions {
    pub(super) const FORCED: ReduceOptions = ReduceOptions {
        force: true,
        skip_sync: false,
        withdraw_all_writes: false,
    };

    /// Runs a step with a host. Returns `None` if the options bound its time, and that time has passed.
    pub(super) async fn bound<T>(
        self,
        shared: &Shared,
        step: impl Future<Output = T>,
    ) -> Option<T> {
        if self.force || self.skip_sync {
            tokio::time::timeout(FORCED_WAIT.min(shared.timeout()), step)
                .await
                .ok()
        } else {
            Some(step.await)
        }
    }
}

/// A reason why a change that takes access away could lose something. See [`ReduceOptions::force`].
#[derive(Debug)]
#[non_exhaustive]
pub enum Obstacle {
    /// A host may have writes and joins that this device lacks.
    HostNotRead {
        /// The host's node URL.
        url: String,
        /// Why the sync failed.
        cause: ClientError,
    },
    /// This mirror is unplugged or unreadable, and may have writes and joins that this device lacks.
    MirrorNotRead(PathBuf),
    /// The change withdraws versions of the records with these keys. It has no cutoff, or the cutoff cannot cover
    /// them, because it lists at most 1,024 lines and ends at a gap (03 §6.3).
    Records(Vec<String>),
    /// The change takes roles from these other accounts, because it undoes their joins or assignments.
    Members(Vec<Did>),
    /// The change undoes this many access changes, which can include removals.
    AccessChanges(usize),
    /// The account would no longer be a member, and its subscriptions may be the only ones that host the space.
    LastHost,
    /// The account is the last founder, and none can be added.
    LastFounder,
    /// No other account can read the space.
    SoleMember,
    /// The space has no host that could tell the other members.
    NoHost,
    /// Leaving deletes this many of this device's writes, which no host has confirmed.
    UnsentWrites(usize),
    /// Leaving deletes this many [lost edits](crate::LostEdit) that an access change has caused.
    LostEdits(usize),
    /// A host did not take all of this device's writes and files.
    UploadFailed {
        /// The host's node URL.
        url: String,
        /// Why the upload failed.
        cause: ClientError,
    },
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let address = |url: &str| url.split('#').next().unwrap_or(url).to_owned();
        match self {
            Obstacle::HostNotRead { url, cause } => write!(
                f,
                "the host {} could not be read ({cause}), and may have writes or joins that the change withdraws",
                address(url)
            ),
            Obstacle::MirrorNotRead(path) => write!(
                f,
                "the mirror {} could not be read, and may have writes or joins that the change withdraws",
                path.display()
            ),
            Obstacle::Records(keys) => {
                let listed = &keys[..keys.len().min(MAX_LISTED_KEYS)];
                let more = if listed.len() < keys.len() { ", …" } else { "" };
                let count = plural(keys.len(), "record");
                write!(f, "the change withdraws {count} ({}{more})", listed.join(", "))
            }
            Obstacle::Members(accounts) => {
                let accounts: Vec<String> = accounts.iter().map(Did::to_string).collect();
                let count = plural(accounts.len(), "other member");
                write!(f, "the change takes access from {count} ({})", accounts.join(", "))
            }
            Obstacle::AccessChanges(count) => write!(
                f,
                "the change undoes {}, such as invites, assignments and removals",
                plural(count, "access change")
            ),
            Obstacle::LastHost => f.write_str(
                "the space may lose its last host, because this account may be its only subscriber. It then goes \
                 offline for all members, and is deleted there unless one of them subscribes",
            ),
            Obstacle::LastFounder => f.write_str(
                "the space loses its last founder, and none can be added. Only what its roles grant remains possible",
            ),
            Obstacle::SoleMember => f.write_str(
                "the space has no other members, so leaving it discards its records for good",
            ),
            Obstacle::NoHost => {
                f.write_str("the space has no host, so the other members are not told")
            }
            Obstacle::UnsentWrites(count) => write!(
                f,
                "leaving deletes {} that no host has confirmed",
                plural(count, "write")
            ),
            Obstacle::LostEdits(count) => {
                write!(f, "leaving deletes {}", plural(count, "lost edit"))
            }
            Obstacle::UploadFailed { url, cause } => write!(
                f,
                "the host {} did not take all of this device's writes and files ({cause})",
                address(url)
            ),
        }
    }
}

/// The result of a call that takes access away.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Reduced {
    /// The new versions in order: closed invites, the change itself, and a key change.
    pub written: Vec<Version>,
    /// The obstacles that [`ReduceOptions::force`] has overridden.
    pub overridden: Vec<Obstacle>,
    /// The node URLs of the hosts that have confirmed the change. **Until a host has the change, it keeps accepting
    /// writes that the change withdraws.**
    pub confirmed_by: Vec<String>,
    /// The other hosts' node URLs, each with the reason. The next sync uploads the change to them.
    pub unconfirmed_by: Vec<(String, ClientError)>,
}

/// A space whose places have been read for a reduction. Only this type writes a reduction for an app.
pub(super) struct Reducer<'a> {
    shared: &'a Shared,
    entry: &'a mut SpaceEntry,
    replica: &'a mut Claim,
    options: ReduceOptions,
    /// The node URLs of the hosts of which the replica has all versions.
    read_hosts: Vec<String>,
    obstacles: Vec<Obstacle>,
    written: Vec<Version>,
}

impl<'a> Reducer<'a> {
    /// Downloads the versions of every mirror and host, unless `options` forbid that. It uses new connections, because
    /// an existing one counts as level while a write is unread, as after a suspend.
    pub(super) async fn read(
        shared: &'a Shared,
        entry: &'a mut SpaceEntry,
        replica: &'a mut Claim,
        options: ReduceOptions,
        pass_age: PassAge,
    ) -> Result<Reducer<'a>> {
        let mut reducer = Reducer {
            shared,
            entry,
            replica,
            options,
            read_hosts: Vec::new(),
            obstacles: Vec::new(),
            written: Vec::new(),
        };
        if options.skip_sync {
            return Ok(reducer);
        }
        // A mirror can name further keepers, and have the key that a host requires.
        reducer.sync_mirrors()?;
        for url in reducer.hosts() {
            match Box::pin(reducer.download(&url, pass_age)).await {
                Ok(connection) => {
                    connection.close(reducer.replica).await;
                    reducer.read_hosts.push(url);
                }
                Err(error) if error.has_downloaded_all() => reducer.read_hosts.push(url),
                Err(cause) => reducer.obstacles.push(Obstacle::HostNotRead { url, cause }),
            }
            shared.replace_reused_key(&mut reducer.replica.lock())?;
        }
        let unread = unread_mirrors(&reducer.replica.lock());
        reducer
            .obstacles
            .extend(unread.into_iter().map(Obstacle::MirrorNotRead));
        Ok(reducer)
    }

    /// Calls `read` with the replica.
    pub(super) fn inspect<T>(&self, read: impl FnOnce(&Replica) -> T) -> T {
        read(&self.replica.lock())
    }

    /// Returns whether a host was read, or a mirror if the space has no host.
    pub(super) fn has_read_a_place(&self) -> bool {
        if !self.hosts().is_empty() {
            return !self.read_hosts.is_empty();
        }
        let replica = self.replica.lock();
        unread_mirrors(&replica).len() < replica.mirror_statuses().len()
    }

    /// Returns the obstacles so far, for a caller that has further conditions or accepts some.
    pub(super) fn obstacles(&mut self) -> &mut Vec<Obstacle> {
        &mut self.obstacles
    }

    /// Runs `maintain`, and then uploads this device's writes and files to the hosts that were read.
    pub(super) async fn upload_everything(
        &mut self,
        maintain: impl FnOnce(&mut SpaceEntry, &mut Replica) -> Result<Vec<Version>>,
    ) -> Result<()> {
        if !self.read_hosts.is_empty() {
            maintain(self.entry, &mut self.replica.lock())?;
        }
        for url in self.read_hosts.clone() {
            let uploaded = match Box::pin(self.download(&url, PassAge::Established)).await {
                Ok(connection) => {
                    Box::pin(Transfers::new(self.shared).push(connection, self.replica)).await
                }
                Err(error) => Err(error),
            };
            if let Err(cause) = uploaded {
                self.obstacles.push(Obstacle::UploadFailed { url, cause });
            }
        }
        Ok(())
    }

    /// Fails with the obstacles, unless there is none or the change is forced.
    pub(super) fn check(&mut self) -> Result<()> {
        if self.options.force || self.obstacles.is_empty() {
            return Ok(());
        }
        Err(ClientError::Obstructed(std::mem::take(&mut self.obstacles)))
    }

    /// Adds what `reduction` would withdraw to the obstacles, and writes it if the [check](Reducer::check) passes.
    pub(super) fn write(&mut self, reduction: &Reduction) -> Result<()> {
        let keep = if self.options.withdraw_all_writes {
            Keep::Nothing
        } else {
            Keep::Stored
        };
        let is_sole_subscriber = self.may_be_sole_subscriber()?;
        let shared = self.shared;
        let mut replica = self.replica.lock();
        shared.follow_device_key(&mut replica);
        shared.replace_reused_key(&mut replica)?;
        // One lock covers the preview and the write, so that no version arrives between them.
        let preview = replica
            .reductions()
            .preview(reduction, keep, UnixTime::now())?;
        if preview.ends_own_membership && is_sole_subscriber {
            self.obstacles.push(Obstacle::LastHost);
        }
        self.obstacles.extend(withdrawals(preview));
        if !self.options.force && !self.obstacles.is_empty() {
            drop(replica);
            return self.check();
        }
        if *reduction == Reduction::Revoke(replica.device().did()) {
            shared.replace_device_key(&mut replica)?;
        }
        let written = replica
            .reductions()
            .write(reduction, keep, shared.write_time())?;
        self.written.extend(written);
        Ok(())
    }

    /// Sends the new versions to the mirrors and hosts, and waits for each host's confirmation.
    pub(super) async fn upload(mut self) -> Reduced {
        let mut reduced = Reduced::default();
        if !self.written.is_empty() {
            // The change is in the database, so the hosts must get it even if the data folder fails.
            self.shared
                .notify_all(self.sync_mirrors().err().map(Notice::Failed));
            let mut hosts = self.hosts();
            // A host that hangs must not delay the others.
            hosts.sort_by_key(|url| !self.read_hosts.contains(url));
            for url in hosts {
                match Box::pin(self.upload_to(&url)).await {
                    Ok(()) => reduced.confirmed_by.push(url),
                    Err(cause) => reduced.unconfirmed_by.push((url, cause)),
                }
            }
        }
        reduced.written = self.written;
        reduced.overridden = self.obstacles;
        reduced
    }

    fn hosts(&self) -> Vec<String> {
        nodes_to_dial(self.entry, &self.replica.lock())
    }

    fn sync_mirrors(&self) -> Result<()> {
        self.replica
            .lock()
            .sync_mirrors()
            .map_err(FolderError::from)?;
        Ok(())
    }

    /// Returns whether the account subscribes at all of the space's hosts. No host says who else subscribes.
    fn may_be_sole_subscriber(&self) -> Result<bool> {
        let hosts = self.hosts();
        let Some(registry) = self.shared.registry()? else {
            return Ok(false);
        };
        let registry = registry.lock();
        Ok(!hosts.is_empty() && hosts.iter().all(|url| is_carrier(&registry, url)))
    }

    /// Connects, and syncs until the replica is level with the host.
    async fn download(&mut self, url: &str, pass_age: PassAge) -> Result<Connection> {
        let pull = Transfers::new(self.shared).pull(self.entry, url, self.replica, pass_age);
        let pulled = self.options.bound(self.shared, pull).await;
        pulled.unwrap_or_else(|| Err(self.abandon_connection()))
    }

    /// Waits only for the acknowledgements, because a former member never becomes level with a host.
    async fn upload_to(&mut self, url: &str) -> Result<()> {
        let shared = self.shared;
        let upload = async {
            let transfers = Transfers::new(shared);
            let mut connection = transfers.connect(self.entry, url, self.replica).await?;
            let node = connection.node();
            // A reconciliation could wait behind the writes of the member that the change is meant to stop.
            connection.queue_versions(&mut self.replica.lock(), &self.written);
            let is_stored = |replica: &Replica| {
                let confirmations = replica.store().confirmations();
                let mut written = self.written.iter();
                written.all(|version| confirmations.is_stored_by(&version.id(), &node))
            };
            if let Err(error) = connection
                .drive(self.replica, shared.timeout(), is_stored)
                .await
            {
                return Err(close_after_error(connection, self.replica, error).await);
            }
            connection.close(self.replica).await;
            Ok(())
        };
        match self.options.bound(shared, upload).await {
            // The host disconnects an account as soon as it has stored the end of its membership.
            Some(Err(error)) if error.is_former_member() && self.inspect(is_former_member) => {
                Ok(())
            }
            Some(result) => result,
            None => Err(self.abandon_connection()),
        }
    }

    /// Ends the connection of a step whose time has passed, and returns the error.
    fn abandon_connection(&self) -> ClientError {
        let mut replica = self.replica.lock();
        let status = replica.sync().peer_statuses().next();
        replica.sync_mut().disconnect_all();
        ClientError::Sync {
            unacknowledged: 0,
            source: ConnectionError::TimedOut {
                elapsed: FORCED_WAIT.min(self.shared.timeout()),
                status: status.unwrap_or(SyncStatus::NoHello),
            },
        }
    }
}

/// Returns whether the replica's history shows that its account has lost its membership.
pub(super) fn is_former_member(replica: &Replica) -> bool {
    let account = replica.device().account().did();
    replica.gatekeeper().history().is_former_member(&account)
}

fn withdrawals(preview: Preview) -> Vec<Obstacle> {
    let mut obstacles = Vec::new();
    if !preview.members.is_empty() {
        obstacles.push(Obstacle::Members(preview.members));
    }
    if !preview.records.is_empty() {
        obstacles.push(Obstacle::Records(preview.records.into_iter().collect()));
    }
    if preview.access_changes > 0 {
        obstacles.push(Obstacle::AccessChanges(preview.access_changes));
    }
    obstacles
}

/// Returns the mirrors that may have versions that the replica lacks.
fn unread_mirrors(replica: &Replica) -> Vec<PathBuf> {
    let mut statuses = replica.mirror_statuses();
    statuses.retain(|status| {
        matches!(
            status.failure,
            Some(MirrorFailure::Absent | MirrorFailure::Read(_))
        )
    });
    statuses.into_iter().map(|status| status.path).collect()
}
