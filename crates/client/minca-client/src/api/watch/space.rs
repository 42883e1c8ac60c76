//! One open space of a watch: its replica, its session, and what the app has been told about them.

use std::collections::BTreeSet;
use std::task::{Context, Poll};

use minca_record::content_id::ContentId;
use minca_record::derive::SpaceKey;
use minca_record::version::Version;
use minca_sync::message::is_system;
use tokio::time::Instant;

use super::account::AccountSync;
use super::delivery::{Delivery, DeliveryState};
use super::downloads::Downloads;
use super::events::{EventQueue, WatchEvent};
use crate::api::{Disconnection, Member, Notice, Result, Session, SessionEvent, nodes_to_dial};
use crate::folder::FolderError;
use crate::folder::entry::{SpaceEntry, is_same_node};
use crate::replica::Replica;
use crate::storage::StorageError;
use crate::sync::SyncStatus;

/// What the spaces share during one poll of the watch.
pub(super) struct Turn<'a> {
    pub(super) now: Instant,
    /// `None` while the account is syncing.
    pub(super) member: Option<&'a mut Member>,
    pub(super) account: &'a mut AccountSync,
    pub(super) events: &'a mut EventQueue,
    /// When the watch must be polled again.
    pub(super) wake_at: Option<Instant>,
}

impl Turn<'_> {
    pub(super) fn wake_by(&mut self, time: Option<Instant>) {
        self.wake_at = self.wake_at.into_iter().chain(time).min();
    }

    pub(super) fn repeat(&mut self) {
        self.wake_by(Some(self.now));
    }
}

/// The connection state that the app was last told.
#[derive(Debug, PartialEq, Eq)]
enum ReportedLink {
    Nothing,
    NoHost,
    Connected(String),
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

pub(super) struct WatchedSpace {
    id: ContentId,
    replica: Replica,
    session: Session,
    hosts: Vec<String>,
    delivery: Option<Delivery>,
    reported_link: ReportedLink,
    reported_sync: ReportedSync,
    /// The hosts that have denied access, and have not been in sync since.
    denied_by: BTreeSet<String>,
    /// The store's revision after the last maintenance. `None` if maintenance is due regardless.
    maintained_revision: Option<u64>,
    /// The id of the space's key after the last maintenance.
    key_id: Option<String>,
    has_reported_exposed_key: bool,
    has_reported_folder_error: bool,
}

impl WatchedSpace {
    pub(super) fn open(
        member: &mut Member,
        entry: &SpaceEntry,
        events: &mut EventQueue,
    ) -> Result<WatchedSpace> {
        let mut replica = member.open(entry)?;
        replica.track_changes();
        let id = entry.space.id();
        let keys = all_keys(&replica);
        events.push(WatchEvent::Changed { space: id, keys });
        let hosts = nodes_to_dial(entry, &replica);
        Ok(WatchedSpace {
            id,
            key_id: key_id(&replica),
            replica,
            session: Session::new(hosts.clone()),
            hosts,
            delivery: None,
            reported_link: ReportedLink::Nothing,
            reported_sync: ReportedSync::Nothing,
            denied_by: BTreeSet::new(),
            maintained_revision: None,
            has_reported_exposed_key: false,
            has_reported_folder_error: false,
        })
    }

    pub(super) fn replica(&mut self) -> &mut Replica {
        &mut self.replica
    }

    pub(super) fn hosts(&self) -> &[String] {
        &self.hosts
    }

    pub(super) fn is_synced(&self) -> bool {
        self.reported_sync == ReportedSync::Synced(self.replica.store().revision())
    }

    /// Takes over the hosts of the folder's entry.
    pub(super) fn follow_entry(&mut self, entry: &SpaceEntry) {
        let hosts = nodes_to_dial(entry, &self.replica);
        if hosts != self.hosts {
            self.session.set_hosts(&mut self.replica, hosts.clone());
            self.session.expect_admission();
            self.hosts = hosts;
        }
    }

    pub(super) fn expect_admission(&mut self) {
        self.session.expect_admission();
    }

    /// Makes maintenance due. Some of it depends on the time, such as closing expired links.
    pub(super) fn request_maintenance(&mut self) {
        self.maintained_revision = None;
    }

    pub(super) fn report_missing_host(&mut self, events: &mut EventQueue) {
        if self.hosts.is_empty() && self.reported_link != ReportedLink::NoHost {
            self.reported_link = ReportedLink::NoHost;
            events.push(WatchEvent::NoHost { space: self.id });
        }
    }

    /// Exchanges versions with the data folder and the mirrors. The space works without them.
    pub(super) fn sync_folder(&mut self, events: &mut EventQueue) -> Result<()> {
        let key_count = self.replica.space().space_keys().count();
        match self.replica.sync_mirrors() {
            Ok(_) => self.has_reported_folder_error = false,
            Err(StorageError::Journal(error)) => return Err(error.into()),
            // The watch finds the removal in the folder's list of spaces.
            Err(StorageError::SpaceRemoved(_)) => {}
            Err(error) => {
                if !std::mem::replace(&mut self.has_reported_folder_error, true) {
                    let notice = Notice::Failed(FolderError::from(error).into());
                    events.push(WatchEvent::Notice(notice));
                }
            }
        }
        if self.replica.space().space_keys().count() != key_count {
            // Another client has added a key, with which more records may be readable.
            let keys = all_keys(&self.replica);
            events.push(WatchEvent::Changed {
                space: self.id,
                keys,
            });
            self.reported_sync = ReportedSync::Nothing;
        }
        if self.publish_changes(events)? {
            self.session.announce(&mut self.replica);
        }
        Ok(())
    }

    /// Reports the versions that were stored since the last call, and sends those that this device wrote.
    /// Returns whether there were any.
    pub(super) fn publish_changes(&mut self, events: &mut EventQueue) -> Result<bool> {
        let ids = self.replica.take_changes()?;
        if ids.is_empty() {
            return Ok(false);
        }
        let store = self.replica.store();
        let mut keys = BTreeSet::new();
        let mut written = Vec::new();
        let mut has_system_change = false;
        for version in ids.iter().filter_map(|id| store.get(id)) {
            has_system_change |= is_system(version.collection());
            keys.insert(version.key().to_owned());
            if store.is_own(&version.id()) {
                written.push(Version::clone(version));
            }
        }
        if has_system_change {
            keys = all_keys(&self.replica);
        }
        events.push(WatchEvent::Changed {
            space: self.id,
            keys,
        });
        self.session.send(&mut self.replica, &written);
        Ok(true)
    }

    /// Does the work that is due. Returns whether the replica has changed.
    pub(super) fn poll(
        &mut self,
        context: &mut Context<'_>,
        turn: &mut Turn<'_>,
        mut downloads: Option<&mut Downloads>,
    ) -> Result<bool> {
        if let Some(member) = turn.member.as_deref_mut() {
            self.replace_reused_key(member)?;
            self.maintain(member, turn.account);
        }
        let mut has_changed = self.publish_changes(turn.events)?;
        if let Some(downloads) = &mut downloads {
            has_changed |= downloads.poll(context, &mut self.session, &mut self.replica, turn.now);
            turn.wake_by(downloads.next_poll(turn.now));
        }
        if self.check_delivery(turn)? {
            // A visit would interrupt the downloads, which choose the host while they last.
            if downloads.is_none_or(|downloads| downloads.is_empty()) {
                turn.wake_by(self.session.visit_other_hosts(&mut self.replica));
            }
            // A brief visit is not reported, but a move that lasts is.
            if !self.session.is_moving() {
                self.report_connected(turn.events);
            }
        }
        // The session comes last, so that it sends what the other steps have queued.
        if let Poll::Ready(event) = self.session.poll_event(context, &mut self.replica) {
            turn.repeat();
            match event? {
                SessionEvent::Connected => {
                    if self.reported_link == ReportedLink::Disconnected {
                        turn.account.retry_now();
                    }
                    self.delivery = None;
                    self.report_connected(turn.events);
                }
                SessionEvent::Progress => has_changed |= self.publish_changes(turn.events)?,
                SessionEvent::Disconnected(lost) => self.report_disconnected(lost, turn),
            }
        }
        Ok(has_changed)
    }

    /// Switches to a new device key if a copy of this device has used the current one. All spaces share the
    /// key, so another space may already have replaced it.
    fn replace_reused_key(&mut self, member: &mut Member) -> Result<()> {
        if !self.replica.needs_key_rotation() {
            return Ok(());
        }
        self.session.abort(&mut self.replica);
        // The sync records that the key is retired.
        self.replica.sync_mirrors().map_err(FolderError::from)?;
        let device = member.folder.device();
        if device.did() != self.replica.device().did() {
            self.replica.set_device(device);
        }
        member.replace_reused_key(&mut self.replica)
    }

    /// Makes the writes that new versions call for, such as a key change, once the download has ended.
    fn maintain(&mut self, member: &mut Member, account: &mut AccountSync) {
        let has_downloaded = matches!(
            self.session.status(&self.replica),
            Some(SyncStatus::Level | SyncStatus::Unacknowledged(_))
        );
        if !has_downloaded || self.maintained_revision == Some(self.replica.store().revision()) {
            return;
        }
        // A failure here may concern only the folder or the registry, so it does not close the space.
        let result = self.try_maintain(member, account);
        member.notices.extend(result.err().map(Notice::Failed));
        self.maintained_revision = Some(self.replica.store().revision());
        let exposed = Notice::for_exposed_key(&self.replica);
        if !std::mem::replace(&mut self.has_reported_exposed_key, exposed.is_some()) {
            member.notices.extend(exposed);
        }
    }

    fn try_maintain(&mut self, member: &mut Member, account: &mut AccountSync) -> Result<()> {
        let Some(mut entry) = member.entry(self.id)? else {
            return Ok(());
        };
        self.session.pin_host(member, self.id)?;
        let written = member.maintain(&mut entry, &mut self.replica)?;
        let key_id = key_id(&self.replica);
        if !written.is_empty() || key_id != self.key_id {
            // The account's hosts and other devices need the new key, and the ends of links.
            account.request();
            self.key_id = key_id;
        }
        Ok(())
    }

    /// Reports the state of the delivery. Returns whether the connected host has all that it accepts.
    fn check_delivery(&mut self, turn: &mut Turn<'_>) -> Result<bool> {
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
        let state = delivery.check(connection, &mut self.replica, now)?;
        turn.wake_by(delivery.next_check(now));
        let space = self.id;
        match state {
            DeliveryState::InProgress => return Ok(false),
            DeliveryState::Complete => {
                self.denied_by.remove(&url);
                if !self.is_synced() {
                    self.reported_sync = ReportedSync::Synced(self.replica.store().revision());
                    turn.events.push(WatchEvent::Synced { space, url });
                }
            }
            DeliveryState::Stalled { versions, files } => {
                if self.reported_sync != ReportedSync::Stalled {
                    self.reported_sync = ReportedSync::Stalled;
                    // The account's sync fetches the host's explanation.
                    turn.account.request();
                    turn.events.push(WatchEvent::Stalled {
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

    fn report_connected(&mut self, events: &mut EventQueue) {
        let url = self.session.url().unwrap_or_default();
        if !matches!(&self.reported_link, ReportedLink::Connected(known) if known == url || is_same_node(known, url))
        {
            self.reported_link = ReportedLink::Connected(url.to_owned());
            events.push(WatchEvent::Connected {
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
        let error = match turn.member.as_deref() {
            Some(member) => member.explain_denial(&url, space, lost.error),
            None => lost.error,
        };
        let is_denied = error.is_not_served();
        turn.events.push(WatchEvent::Disconnected {
            space,
            url: url.clone(),
            error,
            retry_in: lost.retry_in,
        });
        if is_denied && self.denied_by.insert(url.clone()) {
            // The host may only lack the pass with the space's current key.
            turn.account.request();
            turn.events.push(WatchEvent::AccessDenied { space, url });
        }
    }
}

/// Returns the keys of all records outside the system collections, including deleted records.
fn all_keys(replica: &Replica) -> BTreeSet<String> {
    replica
        .store()
        .current_versions()
        .filter(|version| !is_system(version.collection()))
        .map(|version| version.key().to_owned())
        .collect()
}

fn key_id(replica: &Replica) -> Option<String> {
    replica.space().current_key().map(SpaceKey::key_id)
}
