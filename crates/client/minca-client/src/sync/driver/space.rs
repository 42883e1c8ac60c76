//! One space that syncs in the background: its session, and what the app has been told about it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use minca_record::content_id::ContentId;
use minca_record::derive::SpaceKey;
use tokio::sync::OwnedMutexGuard;
use tokio::time::Instant;

use super::account::{AccountSchedule, OpenSpace};
use super::board::{Status, SyncState};
use crate::account::{SharedReplica, Spaces, nodes_to_dial};
use crate::folder::entry::{SpaceEntry, is_same_node};
use crate::replica::Replica;
use crate::reports::{Event, Notice, Result};
use crate::storage::StorageError;
use crate::sync::sessions::{Disconnection, HOSTING_TIMEOUT, Session, SessionEvent, Transfers};
use crate::sync::space::{
    DeliveryStatus, FileRequest, FileScope, GapMonitor, MirrorCheck, Reply, SpaceSync,
};

/// A delivery counts as stalled after this long without progress.
const STALL_DELAY: Duration = Duration::from_secs(15);

/// What the spaces share during one round of the driver.
pub(super) struct Turn<'a> {
    pub(super) now: Instant,
    pub(super) spaces: &'a Spaces,
    pub(super) transfers: &'a Transfers,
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
        self.spaces.subscribers().push(event);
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
    /// The host had this revision of the store, and the device had this many of the space's keys.
    Synced(u64, usize),
}

pub(super) struct SyncedSpace {
    id: ContentId,
    session: Session,
    /// The right to connect. `None` while a call has claimed it.
    permit: Option<OwnedMutexGuard<()>>,
    replica: Arc<SharedReplica>,
    sync: SpaceSync,
    gaps: GapMonitor,
    hosts: Vec<String>,
    /// The folder's entry, until its hosts are taken over.
    new_entry: Option<SpaceEntry>,
    reported_link: ReportedLink,
    reported_sync: ReportedSync,
    /// See [`Status::delivered`].
    delivered: Option<u64>,
    /// The hosts whose denial is reported after the account's next sync, unless that brings them a
    /// pass.
    unreported_denials: BTreeSet<String>,
    /// The hosts whose denial was reported, and that have not been in sync since.
    denied_by: BTreeSet<String>,
    /// The store's revision after the last poll.
    polled_revision: u64,
    /// The id of the space's key after the last maintenance.
    key_id: Option<String>,
    is_folder_due: bool,
    has_folder_failed: bool,
}

impl SyncedSpace {
    pub(super) fn open(spaces: &Arc<Spaces>, entry: &SpaceEntry) -> Result<SyncedSpace> {
        let replica = spaces.open(entry)?;
        replica.report_all_records();
        let (hosts, key_id) =
            replica.read(|replica| (nodes_to_dial(entry, replica), key_id(replica)))?;
        Ok(SyncedSpace {
            id: entry.space.id(),
            session: Session::new(hosts.clone()),
            permit: None,
            polled_revision: replica.revision(),
            replica: Arc::new(replica),
            sync: SpaceSync::new(Arc::clone(spaces), FileScope::Unconfirmed)?,
            gaps: GapMonitor::default(),
            hosts,
            new_entry: None,
            reported_link: ReportedLink::Nothing,
            reported_sync: ReportedSync::Nothing,
            delivered: None,
            unreported_denials: BTreeSet::new(),
            denied_by: BTreeSet::new(),
            key_id,
            is_folder_due: false,
            has_folder_failed: false,
        })
    }

    pub(super) fn describe(&self) -> OpenSpace {
        let denied_by = self.denied_by.union(&self.unreported_denials);
        OpenSpace {
            id: self.id,
            hosts: self.hosts.clone(),
            denied_by: denied_by.cloned().collect(),
        }
    }

    pub(super) fn status(&self) -> Status {
        let is_denied = |host| self.denied_by.contains(host);
        let state = match (&self.reported_link, self.reported_sync) {
            (ReportedLink::NoHost, _) if self.hosts.is_empty() => SyncState::NoHost,
            (ReportedLink::Nothing | ReportedLink::NoHost, _) => SyncState::Connecting,
            (ReportedLink::Disconnected, _) if self.hosts.iter().all(is_denied) => {
                SyncState::Denied
            }
            (ReportedLink::Disconnected | ReportedLink::Unresponsive, _) => SyncState::Offline,
            (_, ReportedSync::Stalled) => SyncState::Stalled,
            (_, ReportedSync::Synced(revision, _)) if revision == self.replica.revision() => {
                SyncState::Synced
            }
            _ => SyncState::Syncing,
        };
        let delivered = self.delivered;
        Status { state, delivered }
    }

    /// Returns whether versions or files are expected to arrive soon.
    pub(super) fn is_transferring(&self, now: Instant) -> bool {
        matches!(
            self.status().state,
            SyncState::Connecting | SyncState::Syncing
        ) || self.session.is_moving()
            || self.sync.expects_files(now)
    }

    /// Brings the mirrors up to date, and adds the space to `check`.
    pub(super) fn check_mirrors(
        &mut self,
        spaces: &Spaces,
        check: &mut MirrorCheck<'_>,
    ) -> Result<()> {
        let state = self.status().state;
        self.replica.write(|replica| {
            let is_current = match state {
                SyncState::NoHost | SyncState::Synced => true,
                SyncState::Syncing | SyncState::Stalled => self.session.has_all_versions(replica),
                _ => false,
            };
            self.sync
                .check_mirrors(replica, check, &self.hosts, is_current)
        })?;
        self.report_folder(spaces);
        Ok(())
    }

    /// Makes the next poll take over the hosts of the folder's entry.
    pub(super) fn follow_entry(&mut self, entry: &SpaceEntry) {
        self.new_entry = Some(entry.clone());
    }

    /// Adds a transfer, which fails after `timeout` without progress. Drops an upload to a host
    /// that the session lacks.
    pub(super) fn request(&mut self, request: FileRequest, timeout: Duration, reply: Reply) {
        match &request {
            FileRequest::Upload(_, url)
                if !self.hosts.iter().any(|host| is_same_node(host, url)) => {}
            _ => self.sync.request(request, timeout, reply),
        }
    }

    pub(super) fn expect_admission(&mut self) {
        self.session.expect_admission(HOSTING_TIMEOUT);
        self.unreported_denials.clear();
    }

    pub(super) fn reconnect(&mut self) {
        self.disconnect();
        self.session.retry_now();
        if !self.hosts.is_empty() {
            self.reported_link = ReportedLink::Nothing;
        }
    }

    /// Closes a space that the account has left, for its handles too.
    pub(super) fn close(&self) {
        self.replica.close();
    }

    pub(super) fn request_maintenance(&mut self) {
        self.sync.request_maintenance();
    }

    /// Reports a missing host and the denials that remain. Call this once no sync of the account is
    /// due.
    pub(super) fn report_refusals(&mut self, spaces: &Spaces) {
        let space = self.id;
        let has_host = |entry: &SpaceEntry| !entry.nodes.is_empty();
        if self.hosts.is_empty()
            && !self.new_entry.as_ref().is_some_and(has_host)
            && self.reported_link != ReportedLink::NoHost
        {
            self.reported_link = ReportedLink::NoHost;
            spaces.subscribers().push(Event::NoHost { space });
        }
        for url in std::mem::take(&mut self.unreported_denials) {
            self.denied_by.insert(url.clone());
            spaces
                .subscribers()
                .push(Event::AccessDenied { space, url });
        }
    }

    /// Does the work that is due, unless a call uses the space. Returns whether the replica has
    /// changed.
    pub(super) fn poll(&mut self, context: &mut Context<'_>, turn: &mut Turn<'_>) -> Result<bool> {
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
            self.sync.restart_timeouts();
        }

        // Only the results of a step whose queries have all succeeded are reported.
        let shared = Arc::clone(&self.replica);
        let Some((delivery, has_downloaded)) =
            shared.try_write(|replica| self.step(turn, replica))?
        else {
            return Ok(false);
        };
        shared.try_write(|replica| self.report_and_poll(context, turn, replica, delivery))?;

        let revision = shared.revision();
        Ok(std::mem::replace(&mut self.polled_revision, revision) != revision || has_downloaded)
    }

    fn disconnect(&mut self) {
        self.session.detach();
        self.forget_delivery();
    }

    fn forget_delivery(&mut self) {
        self.reported_sync = ReportedSync::Nothing;
        self.delivered = None;
    }

    /// Returns the state of the delivery, and whether one of the app's downloads has completed a
    /// file.
    fn step(
        &mut self,
        turn: &mut Turn<'_>,
        replica: &mut Replica,
    ) -> Result<(Option<DeliveryStatus>, bool)> {
        let hosts = self
            .new_entry
            .take()
            .map(|entry| nodes_to_dial(&entry, replica));
        if let Some(hosts) = hosts.filter(|hosts| *hosts != self.hosts) {
            self.session.set_hosts(replica, hosts.clone());
            self.hosts = hosts;
            self.expect_admission();
            self.forget_delivery();
            self.sync.change_hosts();
        }

        if std::mem::take(&mut self.is_folder_due) {
            self.sync.sync_folder(replica)?;
        }

        let progress = self.sync.step(&mut self.session, replica, turn.now)?;
        turn.wake_by(progress.wake_at);
        self.report_folder(turn.spaces);

        if let Some(written) = progress.written {
            let has_new_key = std::mem::replace(&mut self.key_id, key_id(replica)) != self.key_id;
            if written > 0 || has_new_key {
                // The account's hosts and other devices need the new key. The account's sync also
                // ends the links.
                turn.account.request();
            }
        }

        if self.session.has_all_versions(replica) {
            self.gaps
                .check(turn.spaces, replica, &self.session, turn.now);
        }
        Ok((progress.delivery, progress.has_downloaded))
    }

    fn report_and_poll(
        &mut self,
        context: &mut Context<'_>,
        turn: &mut Turn<'_>,
        replica: &mut Replica,
        delivery: Option<DeliveryStatus>,
    ) -> Result<()> {
        if self.check_responsive(turn)
            && delivery.is_some_and(|delivery| self.report_delivery(delivery, replica, turn))
        {
            // A visit would interrupt the transfers, which choose the host while they last.
            if !self.sync.needs_host(turn.now) {
                turn.wake_by(self.session.visit_other_hosts(replica));
            }
            // A brief visit is not reported, but a move that lasts is.
            if !self.session.is_moving() {
                self.report_connected(turn);
            }
        }

        // The app may have written since the step, and the next hello must not find those versions
        // unsent.
        self.session.send_changes(replica)?;

        if let Poll::Ready(event) = turn
            .transfers
            .poll_session(context, &mut self.session, replica)
        {
            turn.repeat();
            match event? {
                SessionEvent::Connected => {
                    if self.reported_link == ReportedLink::Disconnected {
                        turn.account.retry_now();
                    }
                    self.report_connected(turn);
                }
                SessionEvent::Progress => {}
                SessionEvent::Disconnected(lost) => self.report_disconnected(lost, turn),
            }
        }

        if self.reported_link != ReportedLink::Unresponsive {
            turn.wake_by(self.unresponsive_at());
        }
        Ok(())
    }

    /// Reports the first of consecutive failures of the data folder.
    fn report_folder(&mut self, spaces: &Spaces) {
        match self.sync.take_folder_result() {
            Some(Ok(())) => self.has_folder_failed = false,
            // The driver finds the removal in the folder's list of spaces.
            None | Some(Err(StorageError::SpaceRemoved(_))) => {}
            Some(Err(error)) => {
                if !std::mem::replace(&mut self.has_folder_failed, true) {
                    spaces.notify(Notice::Failed(error.into()));
                }
            }
        }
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
            self.forget_delivery();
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

    /// Reports the state of the delivery. Returns whether the connected host has all that it
    /// accepts.
    fn report_delivery(
        &mut self,
        delivery: DeliveryStatus,
        replica: &Replica,
        turn: &mut Turn<'_>,
    ) -> bool {
        let space = self.id;
        let url = self.session.url().unwrap_or_default().to_owned();
        let revision = replica.store().revision();
        self.delivered = self.delivered.max(delivery.delivered);

        match delivery.waiting_since.map(|since| since + STALL_DELAY) {
            None if delivery.delivered == Some(revision) => {
                self.denied_by.remove(&url);
                self.unreported_denials.remove(&url);
                let synced = ReportedSync::Synced(revision, replica.space().space_keys().count());
                if std::mem::replace(&mut self.reported_sync, synced) != synced {
                    turn.report(Event::Synced { space, url });
                }
                true
            }
            Some(stalls_at) if stalls_at <= turn.now => {
                if std::mem::replace(&mut self.reported_sync, ReportedSync::Stalled)
                    != ReportedSync::Stalled
                {
                    let DeliveryStatus {
                        versions, files, ..
                    } = delivery;
                    tracing::warn!(versions, files, "a host does not accept all writes");

                    // The account's sync fetches the host's explanation.
                    turn.account.request();
                    turn.report(Event::Stalled {
                        space,
                        url,
                        versions,
                        files,
                    });
                }
                true
            }
            stalls_at => {
                turn.wake_by(stalls_at);
                false
            }
        }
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
        self.forget_delivery();
        let url = lost.url;
        if lost.error.is_not_served()
            && !self.denied_by.contains(&url)
            && self.unreported_denials.insert(url.clone())
        {
            // The host may only lack the pass with the space's current key.
            turn.account.request();
        }
        turn.report(Event::Disconnected {
            space: self.id,
            url,
            error: Arc::new(lost.error),
            retry_in: lost.retry_in,
        });
    }
}

impl Drop for SyncedSpace {
    fn drop(&mut self) {
        if self.permit.is_some() {
            self.replica.disconnect();
        }
    }
}

fn key_id(replica: &Replica) -> Option<String> {
    replica.space().current_key().map(SpaceKey::key_id)
}
