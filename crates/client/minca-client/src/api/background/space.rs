//! One space that syncs in the background: its session, and what the app has been told about it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::task::{Context, Poll};

use minca_record::content_id::ContentId;
use minca_record::derive::SpaceKey;
use tokio::sync::OwnedMutexGuard;
use tokio::time::Instant;

use super::account::AccountSchedule;
use super::delivery::{Delivery, DeliveryState};
use super::downloads::Downloads;
use super::replication::Replication;
use crate::api::gaps::GapMonitor;
use crate::api::host_notices::HostWarnings;
use crate::api::mirror_check::MirrorCheck;
use crate::api::open_spaces::{ReplicaGuard, SharedReplica};
use crate::api::shared::Shared;
use crate::api::sync::SpaceSync;
use crate::api::{Disconnection, Event, Notice, Result, Session, SessionEvent, nodes_to_dial};
use crate::folder::FolderError;
use crate::folder::entry::{SpaceEntry, is_same_node};
use crate::replica::Replica;
use crate::storage::StorageError;
use crate::sync::SyncStatus;

/// The state of a space's background connection, from [`SpaceHandle::sync_state`](crate::SpaceHandle::sync_state).
/// Writes are kept on the device in every state except `Failed`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum SyncState {
    /// The space does not [sync in the background](crate::Client::start_syncing).
    Stopped,
    /// The space has no host.
    NoHost,
    /// The first attempt to connect has not ended.
    Connecting,
    /// The host cannot be reached, or has stopped answering. The client keeps trying.
    Offline,
    /// Every host denies access. See [`Event::AccessDenied`].
    Denied,
    /// Records or files are in transit.
    Syncing,
    /// The host answers, but does not accept everything. See [`Event::Stalled`].
    Stalled,
    /// The host has all of this device's writes and files, and this device has all of the host's records.
    Synced,
    /// The space cannot be read or written on this device. See [`Event::Failed`].
    Failed,
}

/// What the spaces share during one round of the driver.
pub(super) struct Turn<'a> {
    pub(super) now: Instant,
    pub(super) shared: &'a Shared,
    pub(super) account: &'a mut AccountSchedule,
    pub(super) is_folder_due: bool,
    /// When the driver must be polled again.
    pub(super) wake_at: Option<Instant>,
}

impl Turn<'_> {
    pub(super) fn wake_by(&mut self, time: Option<Instant>) {
        self.wake_at = self.wake_at.into_iter().chain(time).min();
    }

    pub(super) fn repeat(&mut self) {
        self.wake_by(Some(self.now));
    }

    fn report(&self, event: Event) {
        self.shared.subscribers().push(event);
    }
}

/// The connection state that the app was last told.
#[derive(Debug, PartialEq, Eq)]
enum ReportedLink {
    Nothing,
    NoHost,
    Connected(String),
    Unresponsive,
    Disconnected,
}

/// The sync state that the app was last told.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ReportedSync {
    Nothing,
    Stalled,
    /// The host had this revision of the store.
    Synced(u64),
}

pub(super) struct SyncedSpace {
    id: ContentId,
    session: Session,
    /// The right to connect. `None` while a call has claimed it.
    permit: Option<OwnedMutexGuard<()>>,
    replica: Arc<SharedReplica>,
    hosts: Vec<String>,
    delivery: Option<Delivery>,
    replication: Replication,
    gaps: GapMonitor,
    reported_link: ReportedLink,
    reported_sync: ReportedSync,
    /// The hosts that have denied access, and have not been in sync since.
    denied_by: BTreeSet<String>,
    /// The store's revision after the last poll.
    polled_revision: u64,
    /// The store's revision after the last maintenance. `None` if maintenance is due regardless.
    maintained_revision: Option<u64>,
    /// The id of the space's key after the last maintenance.
    key_id: Option<String>,
    is_folder_due: bool,
    has_reported_exposed_key: bool,
    has_reported_folder_error: bool,
}

impl SyncedSpace {
    pub(super) fn open(shared: &Shared, entry: &SpaceEntry) -> Result<SyncedSpace> {
        let shared_replica = Arc::new(shared.open(entry)?);
        let replica = shared_replica.lock();
        replica.report_all_records();
        let hosts = nodes_to_dial(entry, &replica);
        Ok(SyncedSpace {
            id: entry.space.id(),
            session: Session::new(hosts.clone()),
            permit: None,
            replica: Arc::clone(&shared_replica),
            hosts,
            delivery: None,
            replication: Replication::new(!shared.folder().account_mirrors()?.is_empty()),
            gaps: GapMonitor::default(),
            reported_link: ReportedLink::Nothing,
            reported_sync: ReportedSync::Nothing,
            denied_by: BTreeSet::new(),
            polled_revision: replica.store().revision(),
            maintained_revision: None,
            key_id: key_id(&replica),
            is_folder_due: false,
            has_reported_exposed_key: false,
            has_reported_folder_error: false,
        })
    }

    pub(super) fn hosts(&self) -> &[String] {
        &self.hosts
    }

    pub(super) fn state(&self) -> SyncState {
        let is_denied = |host| self.denied_by.contains(host);
        match (&self.reported_link, self.reported_sync) {
            (ReportedLink::NoHost, _) if self.hosts.is_empty() => SyncState::NoHost,
            (ReportedLink::Nothing | ReportedLink::NoHost, _) => SyncState::Connecting,
            (ReportedLink::Disconnected, _) if self.hosts.iter().all(is_denied) => {
                SyncState::Denied
            }
            (ReportedLink::Disconnected | ReportedLink::Unresponsive, _) => SyncState::Offline,
            (_, ReportedSync::Stalled) => SyncState::Stalled,
            _ if self.is_synced(&self.replica.lock()) => SyncState::Synced,
            _ => SyncState::Syncing,
        }
    }

    fn is_synced(&self, replica: &Replica) -> bool {
        self.reported_sync == ReportedSync::Synced(replica.store().revision())
    }

    /// Returns whether versions or files are expected to arrive soon.
    pub(super) fn is_transferring(&self, now: Instant) -> bool {
        matches!(self.state(), SyncState::Connecting | SyncState::Syncing)
            || self.session.is_moving()
            || self.replication.expects_files(now)
    }

    /// Brings the mirrors up to date, and adds the space to `check`.
    pub(super) fn check_mirrors(
        &mut self,
        shared: &Shared,
        check: &mut MirrorCheck<'_>,
    ) -> Result<()> {
        let state = self.state();
        let shared_replica = Arc::clone(&self.replica);
        let mut replica = shared_replica.lock();
        let is_current = match state {
            SyncState::NoHost | SyncState::Synced => true,
            SyncState::Syncing | SyncState::Stalled => self.has_all_versions(&replica),
            _ => false,
        };
        replica.rescan_mirrors();
        self.sync_folder(&mut replica, shared)?;
        self.replication.request_listing();
        check.add(&replica, is_current && !self.has_reported_folder_error)
    }

    /// Returns whether the download of the connected host's versions has ended.
    fn has_all_versions(&self, replica: &Replica) -> bool {
        matches!(
            self.session.status(replica),
            Some(SyncStatus::Level | SyncStatus::Unacknowledged(_))
        )
    }

    /// Takes over the hosts of the folder's entry.
    pub(super) fn follow_entry(&mut self, entry: &SpaceEntry) {
        let mut replica = self.replica.lock();
        let hosts = nodes_to_dial(entry, &replica);
        if hosts != self.hosts {
            self.session.set_hosts(&mut replica, hosts.clone());
            self.session.expect_admission();
            self.reported_sync = ReportedSync::Nothing;
            self.hosts = hosts;
            self.replication.request_listing();
        }
    }

    pub(super) fn expect_admission(&mut self) {
        self.session.expect_admission();
    }

    pub(super) fn reconnect(&mut self) {
        self.disconnect();
        self.session.retry_now();
        if !self.hosts.is_empty() {
            self.reported_link = ReportedLink::Nothing;
        }
    }

    fn disconnect(&mut self) {
        self.session.abort(&mut self.replica.lock());
        self.reported_sync = ReportedSync::Nothing;
    }

    pub(super) fn announce(&mut self) {
        self.session.announce(&mut self.replica.lock());
        self.reported_sync = ReportedSync::Nothing;
    }

    /// Closes a space that the account has left, for its handles too.
    pub(super) fn close(&self) {
        self.replica.lock().close();
    }

    /// Makes maintenance due. Some of it depends on the time, such as closing expired links.
    pub(super) fn request_maintenance(&mut self) {
        self.maintained_revision = None;
    }

    pub(super) fn report_missing_host(&mut self, shared: &Shared) {
        if self.hosts.is_empty() && self.reported_link != ReportedLink::NoHost {
            self.reported_link = ReportedLink::NoHost;
            shared.subscribers().push(Event::NoHost { space: self.id });
        }
    }

    /// Does the work that is due. Returns whether the replica has changed.
    pub(super) fn poll(
        &mut self,
        context: &mut Context<'_>,
        turn: &mut Turn<'_>,
        mut downloads: Option<&mut Downloads>,
    ) -> Result<bool> {
        self.is_folder_due |= turn.is_folder_due;
        if self.replica.is_claimed(context.waker()) {
            if self.permit.is_some() {
                self.disconnect();
                self.permit = None;
            }
            return Ok(false);
        }
        if self.permit.is_none() {
            let Some(permit) = self.replica.try_connect() else {
                return Ok(false);
            };
            self.permit = Some(permit);
            // The call may have restored access, for example by joining again.
            self.session.retry_now();
            if let Some(downloads) = &mut downloads {
                downloads.restart_timeout();
            }
        }
        let shared_replica = Arc::clone(&self.replica);
        let mut replica = shared_replica.lock();
        let has_downloaded = self.poll_session(context, turn, &mut replica, downloads)?;
        let revision = replica.store().revision();
        Ok(std::mem::replace(&mut self.polled_revision, revision) != revision || has_downloaded)
    }

    /// Returns whether a download has ended.
    fn poll_session(
        &mut self,
        context: &mut Context<'_>,
        turn: &mut Turn<'_>,
        replica: &mut ReplicaGuard<'_>,
        mut downloads: Option<&mut Downloads>,
    ) -> Result<bool> {
        replica.store().check_usable()?;
        if std::mem::take(&mut self.is_folder_due) {
            self.sync_folder(replica, turn.shared)?;
        }
        self.maintain(replica, turn);
        if replica.needs_key_rotation() {
            turn.shared.replace_reused_key(replica)?;
            self.request_maintenance();
        }
        let unsent = replica.take_unsent();
        self.session.send(replica, &unsent);
        let mut has_downloaded = false;
        if let Some(downloads) = &mut downloads {
            has_downloaded = downloads.poll(context, &mut self.session, replica, turn.now);
            turn.wake_by(downloads.next_poll(turn.now));
        }
        match self.replication.poll(&mut self.session, replica, turn.now) {
            Ok(has_replicated) => has_downloaded |= has_replicated,
            Err(error) => turn.shared.notify(Notice::Failed(error.into())),
        }
        turn.wake_by(self.replication.next_poll(turn.now));
        if self.has_all_versions(replica) {
            self.gaps
                .check(turn.shared, replica, &self.session, turn.now);
        }
        if self.check_responsive(turn) && self.check_delivery(replica, turn)? {
            // A visit would interrupt the downloads, which choose the host while they last.
            if downloads.is_none_or(|downloads| downloads.is_empty())
                && !self.replication.needs_host(turn.now)
            {
                turn.wake_by(self.session.visit_other_hosts(replica));
            }
            // A brief visit is not reported, but a move that lasts is.
            if !self.session.is_moving() {
                self.report_connected(turn);
            }
        }
        // The session comes last, so that it sends what the other steps have queued.
        if let Poll::Ready(event) = self.session.poll_event(context, replica) {
            turn.repeat();
            match event? {
                SessionEvent::Connected => {
                    if self.reported_link == ReportedLink::Disconnected {
                        turn.account.retry_now();
                    }
                    self.delivery = None;
                    self.report_connected(turn);
                }
                SessionEvent::Progress => {}
                SessionEvent::Disconnected(lost) => self.report_disconnected(lost, turn),
            }
        }
        if self.reported_link != ReportedLink::Unresponsive {
            turn.wake_by(self.unresponsive_at());
        }
        Ok(has_downloaded)
    }

    /// Exchanges versions with the data folder and the mirrors. The space works without them.
    fn sync_folder(&mut self, replica: &mut Replica, shared: &Shared) -> Result<()> {
        let revision = replica.store().revision();
        let key_count = replica.space().space_keys().count();
        match replica.sync_mirrors() {
            Ok(_) => self.has_reported_folder_error = false,
            Err(StorageError::Database(error)) => return Err(error.into()),
            // The driver finds the removal in the folder's list of spaces.
            Err(StorageError::SpaceRemoved(_)) => {}
            Err(error) => {
                if !std::mem::replace(&mut self.has_reported_folder_error, true) {
                    shared.notify(Notice::Failed(FolderError::from(error).into()));
                }
            }
        }
        if replica.space().space_keys().count() != key_count {
            self.reported_sync = ReportedSync::Nothing;
        }
        if replica.store().revision() != revision {
            self.session.announce(replica);
        }
        Ok(())
    }

    /// Makes the writes that new versions call for, such as a key change, once the download has ended.
    fn maintain(&mut self, replica: &mut Replica, turn: &mut Turn<'_>) {
        if !self.has_all_versions(replica)
            || self.maintained_revision == Some(replica.store().revision())
        {
            return;
        }
        // A failure here may concern only the folder or the registry, so it does not close the space.
        if let Err(error) = self.try_maintain(replica, turn) {
            turn.shared.notify(Notice::Failed(error));
        }
        self.maintained_revision = Some(replica.store().revision());
        let exposed = Notice::for_exposed_key(replica);
        if !std::mem::replace(&mut self.has_reported_exposed_key, exposed.is_some()) {
            turn.shared.notify_all(exposed);
        }
    }

    fn try_maintain(&mut self, replica: &mut Replica, turn: &mut Turn<'_>) -> Result<()> {
        let Some(mut entry) = turn.shared.entry(self.id)? else {
            return Ok(());
        };
        self.session.pin_host(turn.shared, self.id)?;
        let written = SpaceSync::new(turn.shared).maintain(&mut entry, replica)?;
        let key_id = key_id(replica);
        if !written.is_empty() || key_id != self.key_id {
            // The account's hosts and other devices need the new key. The account's sync also ends the links.
            turn.account.request();
            self.key_id = key_id;
        }
        Ok(())
    }

    fn unresponsive_at(&mut self) -> Option<Instant> {
        self.session.connection()?.unresponsive_at()
    }

    /// Reports a host that has stopped answering, or answers again. Returns whether it answers.
    fn check_responsive(&mut self, turn: &Turn<'_>) -> bool {
        let was_responsive = self.reported_link != ReportedLink::Unresponsive;
        let is_responsive = self.unresponsive_at().is_none_or(|time| time > turn.now);
        if was_responsive && !is_responsive {
            tracing::debug!("a host has stopped answering");
            self.reported_link = ReportedLink::Unresponsive;
            self.reported_sync = ReportedSync::Nothing;
            let url = self.session.url().unwrap_or_default().to_owned();
            turn.report(Event::Unresponsive {
                space: self.id,
                url,
            });
        } else if !was_responsive && is_responsive && self.session.connection().is_some() {
            self.report_connected(turn);
        }
        is_responsive
    }

    /// Reports the state of the delivery. Returns whether the connected host has all that it accepts.
    fn check_delivery(&mut self, replica: &mut Replica, turn: &mut Turn<'_>) -> Result<bool> {
        let url = self.session.url().unwrap_or_default().to_owned();
        let Some(connection) = self.session.connection() else {
            return Ok(false);
        };
        let node = connection.node();
        self.delivery.take_if(|delivery| delivery.node() != node);
        let now = turn.now;
        let delivery = self
            .delivery
            .get_or_insert_with(|| Delivery::new(node, now));
        let state = delivery.check(connection, replica, now)?;
        turn.wake_by(delivery.next_check(now));
        let space = self.id;
        let lost_files = delivery.take_lost_files();
        if lost_files > 0 {
            turn.shared.notify(Notice::FilesMissing(space, lost_files));
        }
        match state {
            DeliveryState::InProgress => return Ok(false),
            DeliveryState::Complete => {
                self.denied_by.remove(&url);
                if !self.is_synced(replica) {
                    self.reported_sync = ReportedSync::Synced(replica.store().revision());
                    turn.report(Event::Synced { space, url });
                }
            }
            DeliveryState::Stalled { versions, files } => {
                if self.reported_sync != ReportedSync::Stalled {
                    tracing::warn!(versions, files, "a host does not accept all writes");
                    self.reported_sync = ReportedSync::Stalled;
                    // The account's sync fetches the host's explanation.
                    turn.account.request();
                    turn.report(Event::Stalled {
                        space,
                        url,
                        versions,
                        files,
                    });
                }
            }
        }
        Ok(true)
    }

    fn report_connected(&mut self, turn: &Turn<'_>) {
        let url = self.session.url().unwrap_or_default();
        if !matches!(&self.reported_link, ReportedLink::Connected(known) if known == url || is_same_node(known, url))
        {
            self.reported_link = ReportedLink::Connected(url.to_owned());
            turn.report(Event::Connected {
                space: self.id,
                url: url.to_owned(),
            });
        }
    }

    fn report_disconnected(&mut self, lost: Disconnection, turn: &mut Turn<'_>) {
        self.reported_link = ReportedLink::Disconnected;
        self.reported_sync = ReportedSync::Nothing;
        let space = self.id;
        let url = lost.url;
        let error = HostWarnings::new(turn.shared).explain_denial(&url, space, lost.error);
        let is_denied = error.is_not_served();
        turn.report(Event::Disconnected {
            space,
            url: url.clone(),
            error: Arc::new(error),
            retry_in: lost.retry_in,
        });
        if is_denied && self.denied_by.insert(url.clone()) {
            // The host may only lack the pass with the space's current key.
            turn.account.request();
            turn.report(Event::AccessDenied { space, url });
        }
    }
}

impl Drop for SyncedSpace {
    fn drop(&mut self) {
        self.disconnect();
    }
}

fn key_id(replica: &Replica) -> Option<String> {
    replica.space().current_key().map(SpaceKey::key_id)
}
