//! [`SpaceSync`], which decides when a space exchanges with its mirrors, downloads files, does its
//! maintenance and counts as synced.

use std::sync::Arc;
use std::time::Duration;

use minca_record::derive::SpaceKey;
use tokio::time::Instant;

use super::delivery::{Delivery, DeliveryStatus, FileScope};
use super::downloads::{Downloader, Requester};
use super::maintenance::{maintain, maintain_records};
use super::mirror_check::MirrorCheck;
use super::replication::Replication;
use super::requests::{FileRequest, Reply};
use super::uploads::Uploads;
use crate::account::Spaces;
use crate::replica::Replica;
use crate::replica::protocol::SyncStatus;
use crate::reports::{Notice, Result};
use crate::storage::StorageError;
use crate::sync::sessions::Session;

/// The sync of one space, for a single sync and for the background task alike. The caller owns the
/// session, calls [`step`](SpaceSync::step) before each of its events, and decides when to stop.
pub(crate) struct SpaceSync {
    scope: FileScope,
    has_mirror: bool,
    /// The delivery over the connection with this number.
    delivery: Option<(u64, Delivery)>,
    uploads: Uploads,
    downloader: Downloader,
    replication: Replication,
    /// The replica's contents after the last maintenance. `None` if maintenance is due regardless.
    maintained: Option<Contents>,
    /// The access state at the last maintenance that included the entry and the registry.
    recorded_access: Option<AccessState>,
    /// The result of the last exchange with the data folder, until it is taken.
    folder_result: Option<Result<(), StorageError>>,
    has_reported_exposed_key: bool,
    spaces: Arc<Spaces>,
}

/// The store's revision, the number of space keys, and whether the host is restoring the space. A
/// key can arrive without a version, through the data folder.
type Contents = (u64, usize, bool);

/// The length of the access history, and the id of the space's key.
type AccessState = (usize, Option<String>);

/// The result of [`SpaceSync::step`].
#[derive(Default)]
pub(crate) struct Progress {
    /// `None` without a connection.
    pub(crate) delivery: Option<DeliveryStatus>,
    /// The number of versions that maintenance has written, if it ran.
    pub(crate) written: Option<usize>,
    /// Whether one of the app's downloads has completed a file.
    pub(crate) has_downloaded: bool,
    /// When the next step is due, if the session has no event earlier.
    pub(crate) wake_at: Option<Instant>,
}

impl Progress {
    fn wake_by(&mut self, time: Option<Instant>) {
        self.wake_at = self.wake_at.into_iter().chain(time).min();
    }
}

impl SpaceSync {
    pub(crate) fn new(spaces: Arc<Spaces>, scope: FileScope) -> Result<SpaceSync> {
        let has_mirror = spaces.folder().has_account_mirror()?;
        let replication = Replication::new(has_mirror && !matches!(scope, FileScope::Requested));
        Ok(SpaceSync {
            scope,
            has_mirror,
            delivery: None,
            uploads: Uploads::default(),
            downloader: Downloader::new(),
            replication,
            maintained: None,
            recorded_access: None,
            folder_result: None,
            has_reported_exposed_key: false,
            spaces,
        })
    }

    /// Does the work that is due, and queues its messages. The session must be polled afterwards.
    pub(crate) fn step(
        &mut self,
        session: &mut Session,
        replica: &mut Replica,
        now: Instant,
    ) -> Result<Progress> {
        let mut progress = Progress::default();
        if self.maintained != Some(contents(replica)) && self.has_read_a_place(session, replica) {
            progress.written = Some(self.maintain(replica));
        }
        if replica.needs_key_rotation() {
            self.spaces.replace_reused_key(replica)?;
            self.request_maintenance();
            progress.wake_at = Some(now);
        }
        progress.has_downloaded = self.downloader.poll(session, replica, now);
        let downloads = self.downloader.len();
        match self
            .replication
            .poll(&mut self.downloader, session, replica, now)
        {
            // This empties the cache, whose disk may be small.
            Ok(true) => self.sync_folder(replica)?,
            Ok(false) => {}
            Err(error) => self.spaces.notify(Notice::Failed(error.into())),
        }
        // The next step starts the downloads that replication has added.
        progress.wake_by((self.downloader.len() > downloads).then_some(now));
        progress.wake_by(self.downloader.next_poll(now));
        progress.wake_by(self.replication.next_poll(now));
        session.send_changes(replica)?;

        let number = session.connection_count();
        self.delivery
            .take_if(|(known, _)| *known != number || session.connection().is_none());
        if let Some(connection) = session.connection() {
            let (_, delivery) = self
                .delivery
                .get_or_insert_with(|| (number, Delivery::new(connection.node(), now)));
            progress.delivery = Some(delivery.check(&self.scope, connection, replica, now)?);
            if let count @ 1.. = delivery.take_lost_files() {
                self.spaces
                    .notify(Notice::FilesMissing(replica.space().id(), count));
            }
        }
        let mut delivery = self.delivery.as_mut().map(|(_, delivery)| delivery);
        let must_stay = self.downloader.is_reserved();
        let uploads = &mut self.uploads;
        progress.wake_by(uploads.poll(session, delivery.as_deref_mut(), replica, must_stay, now));
        progress.wake_by(delivery.and_then(|delivery| delivery.next_check(now)));
        Ok(progress)
    }

    /// Adds a transfer for the app, which fails after `timeout` without progress.
    pub(crate) fn request(&mut self, request: FileRequest, timeout: Duration, reply: Reply) {
        match request {
            FileRequest::Download(file, chunks) => {
                self.downloader
                    .push(file, chunks, Requester::App(timeout), reply)
            }
            FileRequest::Upload(file, host) => self.uploads.push(file, host, timeout, reply),
        }
    }

    /// Restarts the timeouts of the app's transfers, after a time without steps.
    pub(crate) fn restart_timeouts(&mut self) {
        self.downloader.restart_timeout();
        self.uploads.restart_timeout();
    }

    /// Makes maintenance due. Some of it depends on the time, and on the space's entry.
    pub(crate) fn request_maintenance(&mut self) {
        self.maintained = None;
        self.recorded_access = None;
    }

    /// Starts again with other hosts, which may lack any file.
    pub(crate) fn change_hosts(&mut self) {
        self.delivery = None;
        self.replication.request_listing();
        self.request_maintenance();
    }

    /// Returns whether the connected host has yet to answer the first request for a file that this
    /// device needs.
    pub(crate) fn is_downloading(&self) -> bool {
        self.replication.is_in_first_round()
    }

    /// Returns whether the session should stay with its host, because files are being transferred.
    pub(crate) fn needs_host(&self, now: Instant) -> bool {
        self.downloader.has_app_requests()
            || self.downloader.is_reserved()
            || !self.uploads.is_empty()
            || self.replication.needs_host(now)
    }

    /// Returns whether absent files are likely to arrive soon.
    pub(crate) fn expects_files(&self, now: Instant) -> bool {
        self.replication.expects_files(now)
    }

    /// Exchanges versions with the data folder and the mirrors. The space works without them, so
    /// only a failure of the database is an error.
    /// [`take_folder_result`](SpaceSync::take_folder_result) returns the others.
    pub(crate) fn sync_folder(&mut self, replica: &mut Replica) -> Result<()> {
        match replica.sync_mirrors() {
            Err(StorageError::Database(error)) => return Err(error.into()),
            result => self.folder_result = Some(result.map(drop)),
        }
        Ok(())
    }

    /// Takes the result of the last exchange with the data folder, if there was one since the last
    /// call.
    pub(crate) fn take_folder_result(&mut self) -> Option<Result<(), StorageError>> {
        self.folder_result.take()
    }

    /// Brings the mirrors up to date, and adds the space to `check`. `is_current` is false if the
    /// `hosts` may have further versions.
    pub(crate) fn check_mirrors(
        &mut self,
        replica: &mut Replica,
        check: &mut MirrorCheck<'_>,
        hosts: &[String],
        is_current: bool,
    ) -> Result<()> {
        if self.has_mirror {
            replica.rescan_mirrors();
        }
        self.sync_folder(replica)?;
        self.replication.request_listing();
        // A removed member gets nothing more, so the mirrors need only what it has. A viewer only
        // needs a new invite, and its mirrors fall behind until then.
        let has_lost_access = replica.has_lost_access(hosts);
        let is_final = has_lost_access && !replica.is_viewer();
        let is_synced = matches!(self.folder_result, Some(Ok(())));
        check.add(
            replica,
            (is_current || is_final) && is_synced,
            has_lost_access,
        )
    }

    /// Returns whether the replica has all versions of the connected host, or of a mirror if the
    /// space has no host. Joins and key changes need only a restoring host's access history.
    fn has_read_a_place(&self, session: &Session, replica: &Replica) -> bool {
        if session.status(replica) == Some(SyncStatus::Restoring) {
            return replica.sync().has_a_peers_access_history();
        }
        if session.host_count() > 0 {
            return session.has_all_versions(replica);
        }
        self.has_mirror && replica.has_readable_mirror()
    }

    /// Makes the writes that new versions call for, such as a key change, and returns their number.
    fn maintain(&mut self, replica: &mut Replica) -> usize {
        // Opening the entry and the registry costs far more than a write, and only an access change
        // affects them.
        let mut written = Ok(Vec::new());
        if self.recorded_access == Some(access_state(replica)) {
            written = maintain_records(&self.spaces, replica);
        }
        if self.recorded_access != Some(access_state(replica)) {
            written = written
                .and_then(|written| Ok([written, maintain(&self.spaces, replica)?].concat()));
            self.recorded_access = Some(access_state(replica));
        }
        self.maintained = Some(contents(replica));
        let exposed = Notice::for_exposed_key(replica);
        if !std::mem::replace(&mut self.has_reported_exposed_key, exposed.is_some()) {
            self.spaces.notify_all(exposed);
        }
        // A failure may concern only the folder or the registry, so it does not end the sync.
        written.map_or_else(
            |error| {
                self.spaces.notify(Notice::Failed(error));
                0
            },
            |written| written.len(),
        )
    }
}

fn contents(replica: &Replica) -> Contents {
    let key_count = replica.space().space_keys().count();
    let is_restoring = replica.sync().has_restoring_peer();
    (replica.store().revision(), key_count, is_restoring)
}

fn access_state(replica: &Replica) -> AccessState {
    let key_id = replica.space().current_key().map(SpaceKey::key_id);
    (replica.gatekeeper().history().len(), key_id)
}
