//! [`Reducer`], the one path of every reduction: it reads each place, checks and writes the change,
//! and uploads it (decision 0053).

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use clock::UnixTime;
use minca_access::{Event, Kind};
use minca_hosting::status::Status;
use minca_hosting::subscription::State;
use minca_record::content_id::ContentId;
use minca_record::version::Version;

use crate::account::{Claim, Spaces, nodes_to_dial};
use crate::folder::entry::{has_same_pin, is_same_node};
use crate::network::connection::ConnectionError;
use crate::network::hosting::registry::{is_carrier, list_hosts};
use crate::replica::Replica;
use crate::replica::mirrors::MirrorFailure;
use crate::replica::protocol::SyncStatus;
use crate::replica::protocol::gatekeeper::is_access_change;
use crate::replica::reduction::{Keep, Plan, Preview, Reduction};
use crate::reports::{ClientError, Notice, Obstacle, Result};
use crate::sync::sessions::{PassAge, Transfers, Visit, restore_state};

/// How long a forced change waits for each step with a host, even if that step makes progress.
const FORCED_WAIT: Duration = Duration::from_secs(15);

/// After this many key changes, closing an invite keeps the key. Each change contains all earlier
/// keys, so their number is limited, and removals need the rest.
const MAX_OPTIONAL_KEY_CHANGES: usize = 300;

/// Why the holders of a closed invite can still read a private space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum KeptKey {
    /// The caller has set [`ReduceOptions::keep_key`].
    Requested,
    /// This account may not change the key, or this device lacks the first key.
    NotAllowed,
    /// The key has changed 300 times, and removals need the remaining changes.
    TooManyChanges,
}

/// Options for a call that takes access away, such as [`Members::remove`](crate::Members::remove).
///
/// By default, the call reads every host and mirror, writes the change, uploads it and waits for
/// the confirmation. It changes nothing if there is an [`Obstacle`].
///
/// If the access is already gone, the call finishes the earlier change and uploads it. A revocation
/// that withdraws more than the earlier one is written. The protocol allows no second removal or
/// unassignment, so a stricter one fails.
#[derive(Clone, Copy, Debug, Default)]
pub struct ReduceOptions {
    /// Make the change despite any obstacle. The call still reads the hosts that answer, each for
    /// at most 15 s.
    pub force: bool,
    /// Write the change before any download, as after a theft. The writes and joins that this
    /// device lacks are then withdrawn. The call still uploads the change, and waits at most 15 s
    /// for each host.
    pub skip_sync: bool,
    /// Write no cutoff, so that all writes of the account or key are withdrawn. If any stand now,
    /// this needs `force`. Records that they have edited lose their content, unless their earlier
    /// versions were retained.
    pub withdraw_all_writes: bool,
    /// Do not change the key in [`close_invite`](crate::Members::close_invite), so that viewers and
    /// other invites keep working. **The invite's holders can then still read.** No other call
    /// heeds this.
    pub keep_key: bool,
}

impl ReduceOptions {
    pub(crate) const FORCED: ReduceOptions = ReduceOptions {
        force: true,
        skip_sync: false,
        withdraw_all_writes: false,
        keep_key: false,
    };

    /// Runs a step with a host. It fails if the options bound its time, and that time has passed.
    pub(crate) async fn bound<T>(
        self,
        transfers: &Transfers,
        step: impl Future<Output = T>,
    ) -> Result<T> {
        if !self.force && !self.skip_sync {
            return Ok(step.await);
        }
        let elapsed = FORCED_WAIT.min(transfers.timeout());
        let status = SyncStatus::InProgress;
        tokio::time::timeout(elapsed, step)
            .await
            .map_err(|_| ClientError::Sync {
                unacknowledged: 0,
                source: ConnectionError::TimedOut { elapsed, status },
            })
    }
}

/// The result of a call that takes access away.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Reduced {
    /// The new versions in order: closed invites, the change itself, and a key change. After many
    /// concurrent joins, changes that only merge the access history's heads precede a closing.
    pub written: Vec<Version>,
    /// Whether the access was already gone. The hosts are then listed by whether they have the
    /// earlier change.
    pub is_repeat: bool,
    /// The keys of the invites that the call has closed.
    /// [`Members::open_invites`](crate::Members::open_invites) lists those that remain.
    pub closed_invites: Vec<String>,
    /// Why [`close_invite`](crate::Members::close_invite) has kept a key that the invite contains.
    pub kept_key: Option<KeptKey>,
    /// The obstacles that [`ReduceOptions::force`] has overridden.
    pub overridden: Vec<Obstacle>,
    /// The node URLs of the hosts that have confirmed the change. **Until a host has the change, it
    /// keeps accepting writes that the change withdraws.**
    pub confirmed_by: Vec<String>,
    /// The other hosts' node URLs, each with the reason. The next sync uploads the change to them.
    pub unconfirmed_by: Vec<(String, ClientError)>,
}

/// A space whose places have been read for a reduction. Only this type writes a reduction for an
/// app.
pub(crate) struct Reducer<'a> {
    spaces: &'a Spaces,
    transfers: &'a Transfers,
    replica: &'a Claim,
    options: ReduceOptions,
    /// The node URLs of the hosts of which the replica has all versions.
    read_hosts: Vec<String>,
    /// The node URLs of the account's active hosts that this device has never reached.
    unreached_hosts: Vec<String>,
    obstacles: Vec<Obstacle>,
    written: Vec<Version>,
    /// The changes that had already taken the access away.
    earlier: Vec<ContentId>,
    kept_key: Option<KeptKey>,
}

impl<'a> Reducer<'a> {
    /// Downloads the versions of every mirror and host, unless `options` forbid that.
    pub(crate) async fn read(
        spaces: &'a Spaces,
        transfers: &'a Transfers,
        replica: &'a Claim,
        options: ReduceOptions,
        pass_age: PassAge,
    ) -> Result<Reducer<'a>> {
        let mut reducer = Reducer {
            spaces,
            transfers,
            replica,
            options,
            read_hosts: Vec::new(),
            unreached_hosts: Vec::new(),
            obstacles: Vec::new(),
            written: Vec::new(),
            earlier: Vec::new(),
            kept_key: None,
        };
        if options.skip_sync {
            return Ok(reducer);
        }

        // A mirror can name further keepers, and have the key that a host requires.
        replica.write(Replica::sync_mirrors)?;
        reducer.unreached_hosts = reducer.find_unreached_hosts().await?;
        for url in reducer.hosts()? {
            let mut visit = Visit::new(transfers, replica, &url, pass_age);
            let download = Box::pin(visit.until(SyncStatus::has_all_versions));
            let mut result = options.bound(transfers, download).await.flatten();
            if result.is_err() && replica.read(|replica| replica.sync().has_restoring_peer())? {
                result = Err(ClientError::HostRestoring);
            }
            match visit.close(result).await {
                Ok(()) => {
                    if !options.force && restore_state(&url, replica.id()).await.has_lost_versions {
                        reducer
                            .obstacles
                            .push(Obstacle::HostLostVersions(url.clone()));
                    }
                    reducer.read_hosts.push(url);
                }
                Err(cause) => reducer.obstacles.push(Obstacle::HostNotRead { url, cause }),
            }
        }

        let unread = replica.read(unread_mirrors)?;
        reducer
            .obstacles
            .extend(unread.into_iter().map(Obstacle::MirrorNotRead));
        Ok(reducer)
    }

    pub(crate) fn replica(&self) -> &'a Claim {
        self.replica
    }

    pub(crate) fn hosts(&self) -> Result<Vec<String>> {
        let entry = self.spaces.folder().space(self.replica.id())?;
        let mut hosts = self
            .replica
            .read(|replica| nodes_to_dial(&entry, replica))?;
        for node in &self.unreached_hosts {
            if !includes_host(&hosts, node) {
                hosts.push(node.clone());
            }
        }
        Ok(hosts)
    }

    /// Finds the account's active hosts that the space does not list. A sync adds a host to the
    /// spaces only once it has answered, but other devices may have written to it.
    async fn find_unreached_hosts(&self) -> Result<Vec<String>> {
        let listed = self.hosts()?;
        let mut unreached = Vec::new();
        for host in self.spaces.read_registry(list_hosts)? {
            let Some(node) = host.node().filter(|node| !includes_host(&listed, node)) else {
                continue;
            };
            if !host.is_carrying() {
                continue;
            }

            // The subscription may have ended, or resumed, since the registry's status.
            let client = host.client();
            let asked = self
                .options
                .bound(self.transfers, Box::pin(client.status()));
            let is_active = match asked.await {
                Ok(Ok(response)) => is_in_service(&response.status),
                _ => host
                    .last_status()
                    .is_some_and(|status| is_in_service(&status)),
            };
            if is_active {
                unreached.push(node);
            }
        }
        Ok(unreached)
    }

    /// Returns whether a host was read, or a mirror if the space has no host.
    pub(crate) fn has_read_a_place(&self) -> Result<bool> {
        if self.hosts()?.is_empty() {
            return self.replica.read(Replica::has_readable_mirror);
        }
        Ok(!self.read_hosts.is_empty())
    }

    /// Returns the obstacles so far, for a caller that has further conditions or accepts some.
    pub(crate) fn obstacles(&mut self) -> &mut Vec<Obstacle> {
        &mut self.obstacles
    }

    pub(crate) fn read_hosts(&self) -> &[String] {
        &self.read_hosts
    }

    /// Fails with the obstacles, unless there is none or the change is forced.
    pub(crate) fn check(&mut self) -> Result<()> {
        if self.options.force || self.obstacles.is_empty() {
            return Ok(());
        }
        Err(ClientError::Obstructed(std::mem::take(&mut self.obstacles)))
    }

    /// Adds what `reduction` would withdraw to the obstacles, and writes it if the
    /// [check](Reducer::check) passes.
    pub(crate) fn write(&mut self, reduction: &Reduction) -> Result<()> {
        let keep = if self.options.withdraw_all_writes {
            Keep::Nothing
        } else {
            Keep::Stored
        };
        let is_sole_subscriber = self.may_be_sole_subscriber()?;
        let has_invited_host = self.has_invited_host()?;
        let spaces = self.spaces;

        // One closure covers the preview and the write, so that no version arrives between them.
        self.replica.write(|replica| -> Result<()> {
            spaces.follow_device_key(replica);
            spaces.replace_reused_key(replica)?;

            let is_own_key = *reduction == Reduction::Revoke(replica.device().did());
            if !is_own_key
                && let Some(earlier) =
                    replica
                        .reductions()
                        .earlier_changes(reduction, keep, UnixTime::now())
            {
                self.earlier.extend(earlier);
                let mut reductions = replica.reductions();
                let mut closings = reductions.plan_closings(reduction, UnixTime::now())?;
                self.obstacles
                    .extend(withdrawals(reductions.preview(&closings)));
                // Only a closing can still withdraw something, so the obstacles stop nothing else.
                if self.check().is_err() {
                    closings = Plan::default();
                }
                self.written
                    .extend(reductions.finish(closings, spaces.write_time())?);
                return Ok(());
            }

            let plan = replica
                .reductions()
                .plan(reduction, keep, UnixTime::now())?;
            let preview = replica.reductions().preview(&plan);
            let mut warning = None;
            if preview.ends_own_membership && is_sole_subscriber {
                if has_invited_host && replica.roster().has_inviter_and_founder() {
                    warning = Some(Notice::SubscriberLeft(replica.space().id()));
                } else {
                    self.obstacles.push(Obstacle::LastHost);
                }
            }
            self.obstacles.extend(withdrawals(preview));
            self.check()?;

            if is_own_key {
                spaces.replace_device_key(replica)?;
            }
            self.written
                .extend(replica.reductions().write_plan(plan, spaces.write_time())?);
            spaces.notify_all(warning);
            Ok(())
        })
    }

    /// Changes the key if `has_current_key` finds that an ended invite contains it, unless there is
    /// a [reason to keep it](KeptKey).
    pub(crate) fn change_invited_key(
        &mut self,
        has_current_key: impl FnOnce(&Replica) -> bool,
    ) -> Result<()> {
        let spaces = self.spaces;
        self.replica.write(|replica| -> Result<()> {
            if !replica.space().is_private() || !has_current_key(replica) {
                return Ok(());
            }

            let key_count = replica.gatekeeper().state().keys.len();
            if self.options.keep_key {
                self.kept_key = Some(KeptKey::Requested);
            } else if !replica.key_exposure().can_change_key() {
                self.kept_key = Some(KeptKey::NotAllowed);
            } else if key_count > MAX_OPTIONAL_KEY_CHANGES {
                self.kept_key = Some(KeptKey::TooManyChanges);
            } else {
                spaces.follow_device_key(replica);
                spaces.replace_reused_key(replica)?;
                let written = replica.key_writer().change_key(spaces.write_time())?;
                self.written.extend(written);
            }
            Ok(())
        })
    }

    /// Sends the new versions and the earlier changes to the mirrors and hosts, and waits for each
    /// host's confirmation.
    pub(crate) async fn upload(self) -> Result<Reduced> {
        let mut reduced = Reduced {
            is_repeat: !self.earlier.is_empty(),
            kept_key: self.kept_key,
            ..Reduced::default()
        };
        if reduced.is_repeat || !self.written.is_empty() {
            let mut hosts = self.hosts()?;
            // The change is in the database, so the hosts must get it even if the data folder
            // fails.
            let mirrored = self.replica.write(Replica::sync_mirrors);
            self.spaces.notify_all(mirrored.err().map(Notice::Failed));
            // A host that hangs must not delay the others.
            hosts.sort_by_key(|url| !self.read_hosts.contains(url));
            for url in hosts {
                match Box::pin(self.upload_to(&url)).await {
                    Ok(()) => reduced.confirmed_by.push(url),
                    Err(cause) => reduced.unconfirmed_by.push((url, cause)),
                }
            }
        }

        let events = self
            .replica
            .read(|replica| replica.access_events(&self.written))?;
        reduced.closed_invites = closed_invites(events);
        reduced.written = self.written;
        reduced.overridden = self.obstacles;
        Ok(reduced)
    }

    /// Returns whether the account subscribes at all of the space's hosts. No host says who else
    /// subscribes.
    fn may_be_sole_subscriber(&self) -> Result<bool> {
        let hosts = self.hosts()?;
        self.spaces.read_registry(|registry| {
            !hosts.is_empty() && hosts.iter().all(|url| is_carrier(registry, url))
        })
    }

    /// Returns whether an invite named one of the space's hosts, which suggests that another member
    /// subscribes there.
    fn has_invited_host(&self) -> Result<bool> {
        let invited = self.spaces.folder().space(self.replica.id())?.invited_nodes;
        Ok(self
            .hosts()?
            .iter()
            .any(|url| invited.iter().any(|node| is_same_node(node, url))))
    }

    /// Waits only for the acknowledgements, because a former member never becomes level with a
    /// host.
    async fn upload_to(&self, url: &str) -> Result<()> {
        let mut visit = Visit::new(self.transfers, self.replica, url, PassAge::Established);
        let mut queued = None;
        let mut has_access_changes = false;
        let upload = visit.until_replica(|session, replica| {
            let Some(node) = session.connection().map(|connection| connection.node()) else {
                return false;
            };

            // A reconciliation could wait behind the writes of the member that the change is meant
            // to stop.
            let number = session.connection_count();
            queued.take_if(|(queued_on, _)| *queued_on != number);
            let (_, queued) = queued.get_or_insert_with(|| {
                let versions = if self.earlier.is_empty() {
                    self.written.clone()
                } else {
                    replica.reductions().unconfirmed_at(&node)
                };
                session.send(replica, &versions);
                (number, versions)
            });

            let confirmations = replica.store().confirmations();
            // A repeat downloads the host's versions, because they may show that the account has
            // joined again. No acknowledgement is recorded for another device's change, so only a
            // reconciliation confirms it.
            let status = session.status_so_far(replica);
            let is_checked = |id| {
                status == Some(SyncStatus::Level)
                    || (confirmations.has_version(id)
                        && status.is_some_and(SyncStatus::has_all_versions))
            };
            if !self.earlier.iter().all(is_checked) {
                return false;
            }

            let is_missing = |version: &&Version| !confirmations.is_stored_by(&version.id(), &node);
            let mut missing = queued.iter().filter(is_missing);
            has_access_changes = !missing.clone().any(is_access_change);
            missing.next().is_none()
        });

        let result = self.options.bound(self.transfers, upload).await.flatten();
        match visit.close(result).await {
            // The host disconnects an account as soon as it has stored the end of its membership.
            Err(error) if error.is_former_member() && self.replica.read(is_former_member)? => {
                Ok(())
            }
            // At its ceiling, a host stores the access changes but not the key boxes. Those stay
            // pending.
            Err(ClientError::Sync {
                source: ConnectionError::TimedOut { .. },
                ..
            }) if has_access_changes => Ok(()),
            result => result,
        }
    }
}

/// Returns whether `nodes` has the key or the address of `node`.
fn includes_host(nodes: &[String], node: &str) -> bool {
    let mut nodes = nodes.iter();
    nodes.any(|known| has_same_pin(known, node) || is_same_node(known, node))
}

/// A host that retains a lapsed subscription's spaces still reports that it carries them.
fn is_in_service(status: &Status) -> bool {
    status.is_carrying && status.state != State::Lapsed
}

/// Returns whether the replica's history shows that its account has lost its membership.
pub(crate) fn is_former_member(replica: &Replica) -> bool {
    let account = replica.device().account().did();
    replica.gatekeeper().history().is_former_member(&account)
}

/// Returns the keys of the invites that `events` close, except a spare one that they also open.
fn closed_invites(events: Vec<Event>) -> Vec<String> {
    let mut spares = BTreeSet::new();
    let mut closed = Vec::new();
    for event in events {
        if let Kind::Invite {
            invite_key, open, ..
        } = event.kind
        {
            if open {
                spares.insert(invite_key);
            } else if !spares.contains(&invite_key) {
                closed.push(invite_key.to_string_lossy().into_owned());
            }
        }
    }
    closed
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
