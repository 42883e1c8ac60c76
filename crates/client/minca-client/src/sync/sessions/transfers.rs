//! [`Transfers`], the settings and the steps that all of a client's connections share.

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::FutureExt;
use minca_hosting::retention::Cause;
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::files::FileRef;
use minca_sync::message::Holds;
use parking_lot::Mutex;
use tokio::sync::watch::Receiver;
use tokio::time::Instant;

use super::session::{Session, SessionEvent};
use super::upload_total::{UploadShare, UploadTotal};
use super::warnings::{HostWarnings, has_same_time};
use crate::account::{SharedReplica, Spaces, check_address_in};
use crate::folder::entry::pinned_url;
use crate::model::identity::Account;
use crate::model::identity::randomness::SystemRandomness;
use crate::model::space::Space;
use crate::network::connection::{Connection, ConnectionError, Options, Redial, ReplicaAccess};
use crate::replica::Replica;
use crate::reports::{ClientError, Result, parse_node_url};
use crate::storage::local_store::LocalStore;

pub(crate) const DEFAULT_TIMEOUT: Duration = Duration::from_secs(60);

/// After this long without a request for a file, the sync asks the host whether it has room.
pub(crate) const ROOM_CHECK_DELAY: Duration = Duration::from_secs(4);

/// An upload is reported after each chunk, and at this interval while a chunk takes longer.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// Runs the sessions of one client.
pub(crate) struct Transfers {
    timeout: Mutex<Duration>,
    uploaded: UploadTotal,
    warnings: HostWarnings,
    spaces: Arc<Spaces>,
}

impl Transfers {
    pub(crate) fn new(spaces: Arc<Spaces>, warnings: HostWarnings) -> Transfers {
        Transfers {
            timeout: Mutex::new(DEFAULT_TIMEOUT),
            uploaded: UploadTotal::default(),
            warnings,
            spaces,
        }
    }

    /// Returns how long an exchange may make no progress.
    pub(crate) fn timeout(&self) -> Duration {
        *self.timeout.lock()
    }

    pub(crate) fn set_timeout(&self, timeout: Duration) {
        *self.timeout.lock() = timeout;
    }

    pub(crate) fn watch_uploads(&self) -> Receiver<(u64, u64)> {
        self.uploaded.subscribe()
    }

    pub(crate) fn warnings(&self) -> &HostWarnings {
        &self.warnings
    }

    pub(super) fn spaces(&self) -> &Spaces {
        &self.spaces
    }

    /// Polls a session. It pins a host at the first contact, and adds the account's warnings to a
    /// denial.
    pub(crate) fn poll_session(
        &self,
        context: &mut Context<'_>,
        session: &mut Session,
        replica: &mut Replica,
    ) -> Poll<Result<SessionEvent>> {
        let space = replica.space().id();
        let earlier_connections = session.connection_count();
        let mut event = ready!(session.poll_event(context, replica))?;
        if let SessionEvent::Disconnected(mut lost) = event {
            lost.error = self.warnings.explain_denial(&lost.url, space, lost.error);
            // The host's signed statement overrides any other evidence.
            if let ClientError::Offline {
                notice,
                is_subscriber,
                ..
            } = &lost.error
            {
                replica.set_refused(&lost.url, *is_subscriber && notice.cause == Cause::Removed);
            }
            event = SessionEvent::Disconnected(lost);
        }
        if session.connection_count() > earlier_connections
            && let Some(node) = session.connection().map(|connection| connection.node())
            && let Err(error) = self.pin_host(space, session.url().unwrap_or_default(), node)
        {
            event = SessionEvent::Disconnected(session.refuse(replica, error));
        }
        Poll::Ready(Ok(event))
    }

    /// If `node` has no pin, pins it to `did` in the space's entry. If the space knows `did` at
    /// another address, removes `node` instead, and fails.
    fn pin_host(&self, space: ContentId, node: &str, did: Did) -> Result<()> {
        let url = parse_node_url(node)?;
        if url.pin().is_some() {
            return Ok(());
        }
        let pinned = pinned_url(&url, did);
        let checked = check_address_in(&self.spaces.folder().space(space)?, &pinned);
        self.spaces.update_entry(space, |entry| {
            entry.nodes.retain(|known| checked.is_ok() || known != node);
            for known in entry.nodes.iter_mut().filter(|known| *known == node) {
                known.clone_from(&pinned);
            }
        })?;
        checked
    }

    /// Returns whether the host at `url`, which has just denied access, refuses this account for
    /// good.
    ///
    /// A host has one close code for a space that it lacks, and for a device that it bars. It
    /// welcomes a new key only in the second case, and then closes the connection unless that key's
    /// note names a member (04 §6.3).
    pub(crate) async fn has_lost_access(&self, replica: &SharedReplica, url: &str) -> Result<bool> {
        let (space, is_known, is_empty) = replica.read(|replica| {
            let is_known = replica.has_lost_access(&[url.to_owned()]);
            (
                replica.space().clone(),
                is_known,
                replica.store().is_empty(),
            )
        })?;
        // A device without any version never had access.
        if is_known || is_empty {
            return Ok(is_known);
        }
        let account = self.spaces.folder().account();
        let probe = fetch_access_history(space, account, url, Some(self.timeout()));
        let is_closed =
            |error: ClientError| matches!(error, ClientError::Sync { .. }) && error.ends_access();
        let is_refused = probe.boxed().await.is_err_and(is_closed)
            && has_same_time(url, replica.id()).boxed().await;
        replica.read(|replica| replica.set_refused(url, is_refused))?;
        Ok(is_refused)
    }

    /// Starts to report the upload of the awaited files that `node` has not confirmed.
    pub(crate) fn start_upload(
        &self,
        replica: &Replica,
        node: Did,
        is_awaited: impl Fn(&FileRef) -> bool,
    ) -> UploadProgress<'_> {
        let mut files = replica.files().unconfirmed_files(&node);
        files.retain(is_awaited);
        UploadProgress {
            node,
            files,
            reported: None,
            uploaded: self.uploaded.start(),
        }
    }

    /// Serves `files` until the host has them.
    pub(crate) async fn upload_files(
        &self,
        connection: &mut Connection,
        replica: &mut dyn ReplicaAccess,
        files: &[FileRef],
    ) -> Result<(), ConnectionError> {
        let node = connection.node();
        let awaited: HashSet<_> = files.iter().map(|file| file.id).collect();
        let mut progress =
            self.start_upload(&replica.replica(), node, |file| awaited.contains(&file.id));
        let mut report = |replica: &Replica| progress.report(replica);
        let timeout = self.timeout();
        let first_wait = ROOM_CHECK_DELAY.min(timeout);
        match connection
            .serve_until_stored(replica, files, first_wait, &mut report)
            .await
        {
            Err(ConnectionError::TimedOut { .. })
                if first_wait < timeout
                    && Box::pin(self.warnings.remaining_room(node)).await.is_none() =>
            {
                connection
                    .serve_until_stored(replica, files, timeout, report)
                    .await
            }
            result => result,
        }
    }
}

/// Reports the bytes of some files that one host has fetched.
pub(crate) struct UploadProgress<'a> {
    node: Did,
    files: Vec<FileRef>,
    /// The number of served chunks at the last report, and its time.
    reported: Option<(u64, Instant)>,
    uploaded: UploadShare<'a>,
}

impl UploadProgress<'_> {
    pub(crate) fn report(&mut self, replica: &Replica) {
        let sync = replica.sync();
        let chunks = sync.counts(&self.node).served_chunks;
        let is_recent =
            |(known, at): (u64, Instant)| known == chunks && at.elapsed() < REPORT_INTERVAL;
        if self.reported.is_some_and(is_recent) {
            return;
        }
        self.reported = Some((chunks, Instant::now()));

        let sent = self
            .files
            .iter()
            .map(|file| file.size.min(sync.bytes_served(&self.node, &file.id)));
        let total = self.files.iter().map(|file| file.size).sum();
        self.uploaded.set(sent.sum(), total);
    }
}

/// Closes a connection after its last step, and returns that step's result.
pub(crate) async fn close_with<T>(
    connection: Connection,
    replica: &mut dyn ReplicaAccess,
    result: Result<T, ConnectionError>,
) -> Result<T> {
    let node = connection.node();
    let unacknowledged = replica.replica().sync().unacknowledged_count(&node);
    connection.close(replica).await;
    result.map_err(|source| ClientError::Sync {
        unacknowledged,
        source,
    })
}

/// Downloads a space's access history into memory, on a new device of `account`. `timeout` defaults
/// to 60 s.
pub(crate) async fn fetch_access_history(
    space: Space,
    account: &Account,
    node: &str,
    timeout: Option<Duration>,
) -> Result<Box<Replica>> {
    let device = account.new_device(&mut SystemRandomness)?;
    let store = LocalStore::in_memory();
    let holds = Holds::Only(BTreeSet::new());
    let mut replica = Box::new(Replica::with_holds(
        space,
        device,
        store,
        Box::new(SystemRandomness),
        holds,
    ));
    let url = parse_node_url(node)?;
    let timeout = timeout.unwrap_or(DEFAULT_TIMEOUT);
    let mut redial = Redial::default();
    loop {
        let mut connection =
            Box::pin(Connection::open(&url, &mut *replica, Options::default())).await?;
        let synced = connection.sync_until_level(&mut *replica, timeout).await;
        if !redial.wait(&mut *replica, &synced, timeout).await {
            close_with(connection, &mut *replica, synced).await?;
            return Ok(replica);
        }
    }
}
