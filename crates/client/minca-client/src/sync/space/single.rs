//! [`SingleSync`], which runs a space's sync until each host has failed, or has exchanged what
//! existed at the call.

use std::collections::HashSet;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::files::{FileId, FileRef};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::delivery::FileScope;
use super::download_visits::DownloadVisits;
use super::downloads::needs_download;
use super::gaps::report_gaps;
use super::mirror_check::MirrorCheck;
use super::requests::{FileRequest, PendingTransfer, Reply};
use super::steps::SpaceSync;
use crate::account::{Claim, SharedReplica, Spaces, check_address_in, nodes_to_dial};
use crate::folder::entry::is_same_node;
use crate::replica::Replica;
use crate::replica::protocol::SyncStatus;
use crate::reports::{ClientError, Notice, Result, SyncOutcome, SyncStats};
use crate::sync::sessions::{
    DuringRestore, PassAge, ROOM_CHECK_DELAY, Session, Step, Transfers, UploadProgress, Visit,
    timed_out,
};

/// Syncs spaces for a call. It takes each space's connection from the background task meanwhile.
pub(crate) struct SingleSync {
    scope: Mutex<FileScope>,
    downloads: DownloadVisits,
    transfers: Arc<Transfers>,
    spaces: Arc<Spaces>,
}

/// What a call asks of a space's sync.
#[derive(Clone, Copy)]
pub(crate) struct SyncRequest<'a> {
    /// The node URLs of hosts to add.
    pub(crate) new_nodes: &'a [String],
    pub(crate) pass_age: PassAge,
    pub(crate) during_restore: DuringRestore,
}

impl SyncRequest<'_> {
    pub(crate) fn new(pass_age: PassAge) -> SyncRequest<'static> {
        SyncRequest {
            new_nodes: &[],
            pass_age,
            during_restore: DuringRestore::Wait,
        }
    }
}

/// What one visit has done so far.
struct Exchange<'a> {
    sync: &'a mut SpaceSync,
    transfers: &'a Transfers,
    scope: FileScope,
    /// How long the host may request no file.
    file_patience: Duration,
    node: Option<Did>,
    written: usize,
    is_delivered: bool,
    during_restore: DuringRestore,
    /// Whether this device has had all of the host's versions.
    has_downloaded: bool,
    upload: Option<UploadProgress<'a>>,
}

impl SingleSync {
    pub(crate) fn new(spaces: Arc<Spaces>, transfers: Arc<Transfers>) -> SingleSync {
        SingleSync {
            scope: Mutex::new(FileScope::All),
            downloads: DownloadVisits::new(Arc::clone(&spaces), Arc::clone(&transfers)),
            transfers,
            spaces,
        }
    }

    /// See [`Manual::manage_files`](crate::advanced::Manual::manage_files).
    pub(crate) fn manage_files(&self, unawaited: HashSet<FileId>) {
        *self.scope.lock() = FileScope::Except(unawaited);
    }

    /// Syncs a space with its mirrors, its hosts and the new ones, and adds each host's result to
    /// `outcomes`. `unfinished` gets the hosts that failed when only the downloads for a mirror
    /// were left.
    pub(crate) async fn sync_space(
        &self,
        replica: &Claim,
        request: SyncRequest<'_>,
        mirrors: &mut MirrorCheck<'_>,
        outcomes: &mut Vec<SyncOutcome>,
        unfinished: &mut Vec<(String, ClientError)>,
    ) -> Result<()> {
        let space = replica.id();
        let mut sync = self.start()?;
        // An open space may lack what other processes have written.
        replica.write(|replica| sync.sync_folder(replica))?;
        let nodes = self.nodes(replica, request.new_nodes)?;
        if nodes.is_empty() {
            self.sync_without_host(&mut sync, replica)?;
        }

        let mut is_current = nodes.is_empty();
        let mut is_interrupted = false;
        for node in nodes.clone() {
            let before = replica.read(|replica| replica.store().len())?;
            let mut result =
                Box::pin(self.visit(&mut sync, replica, &node, request, unfinished)).await;
            match &result {
                Ok(stats) if request.new_nodes.contains(&node) => {
                    self.remember_host(space, &node, stats.node)?
                }
                Err(error @ ClientError::Sync { .. }) => {
                    is_interrupted |= !error.has_downloaded_all()
                }
                Err(ClientError::HostRestoring) => is_interrupted = true,
                // The attempt that has failed may be a redial.
                Err(ClientError::Connect(_)) => {
                    is_interrupted |= replica.read(|replica| replica.store().len())? > before
                }
                _ => {}
            }

            is_current |= result
                .as_ref()
                .err()
                .is_none_or(ClientError::has_downloaded_all);
            let has_lost_access = result.as_ref().is_err_and(ClientError::ends_access)
                && self.transfers.has_lost_access(replica, &node).await?;
            if has_lost_access
                && !matches!(result, Err(ClientError::Offline { .. }))
                && replica.read(Replica::is_viewer)?
            {
                result = Err(ClientError::ViewerKeyOutdated);
            }
            outcomes.push(SyncOutcome {
                space,
                url: Some(node),
                result,
                has_lost_access,
            });
        }

        if !outcomes.is_empty()
            && outcomes.iter().all(|outcome| outcome.has_lost_access)
            && let count @ 1.. = replica.read(Replica::unacknowledged_unsent_writes)?
        {
            outcomes.push(SyncOutcome {
                space,
                url: None,
                result: Err(ClientError::UndeliveredWrites { space, count }),
                has_lost_access: false,
            });
        }

        replica.write(|replica| sync.check_mirrors(replica, mirrors, &nodes, is_current))?;
        sync.take_folder_result().transpose()?;
        if is_current && !is_interrupted && (mirrors.has_mirrors() || !outcomes.is_empty()) {
            replica.read(|replica| report_gaps(&self.spaces, replica))?;
        }
        Ok(())
    }

    /// Syncs a space with one host, without a check of the mirrors.
    pub(crate) async fn sync_with(&self, replica: &Claim, url: &str) -> Result<SyncStats> {
        let mut sync = self.start()?;
        let mut unfinished = Vec::new();
        let visit = self.visit(
            &mut sync,
            replica,
            url,
            SyncRequest::new(PassAge::Established),
            &mut unfinished,
        );
        let result = Box::pin(visit).await;
        let errors = unfinished.into_iter().map(|(_, error)| error);
        self.spaces.notify_all(errors.map(Notice::Failed));
        result
    }

    /// Asks each of the space's hosts for a file or some of its `chunks`, until one delivers them.
    pub(crate) async fn download_file(
        &self,
        space: ContentId,
        file: FileRef,
        chunks: Option<Range<u32>>,
        mut on_progress: impl FnMut(usize),
    ) -> Result<()> {
        let open = || self.spaces.open(&self.spaces.folder().space(space)?);
        let replica = open()?;
        if !replica.write(|replica| needs_download(replica, file))? {
            return Ok(());
        }

        let mut failures = Vec::new();
        for url in self.nodes(&replica, &[])? {
            let fetched =
                self.downloads
                    .download(space, &url, file, chunks.clone(), &mut on_progress);
            match fetched.await {
                Ok(()) => return open()?.write(Replica::sync_mirrors).map(drop),
                Err(ClientError::Transfer(error)) if error.is_local() => return Err(error.into()),
                Err(error @ ClientError::Database(_)) => return Err(error),
                Err(error) => failures.push((url, error)),
            }
        }

        if failures.is_empty() {
            return Err(ClientError::NoHost);
        }
        Err(ClientError::FileUnavailable(failures))
    }

    /// Syncs a space's records with one host, until that host has `file`.
    pub(crate) async fn upload_file(
        &self,
        space: ContentId,
        file: FileRef,
        url: &str,
        on_progress: impl FnMut(usize),
    ) -> Result<()> {
        let replica = self.spaces.claim(&self.spaces.user_space(space)?).await?;
        let (reply, pending) = Reply::channel();
        let mut sync = SpaceSync::new(Arc::clone(&self.spaces), FileScope::Requested)?;
        sync.request(
            FileRequest::Upload(file, url.to_owned()),
            self.transfers.timeout(),
            reply,
        );
        self.transfer(&replica, url, pending, on_progress, |session, replica| {
            Ok(sync.step(session, replica, Instant::now())?.wake_at)
        })
        .await
    }

    /// Visits a host until `pending` has a result. `step` advances the transfer, and returns when
    /// it is due again.
    async fn transfer(
        &self,
        replica: &Claim,
        url: &str,
        mut pending: PendingTransfer,
        mut on_progress: impl FnMut(usize),
        mut step: impl FnMut(&mut Session, &mut Replica) -> Result<Option<Instant>>,
    ) -> Result<()> {
        let mut visit = Visit::new(&self.transfers, replica, url, PassAge::Established);
        let result = visit.run(|session, replica| {
            // An attempt to connect has its own timeout, and its error names the cause.
            if session.connection().is_none() {
                return Ok(Step::Wait(None));
            }
            let wake_at = step(session, replica)?;
            on_progress(pending.chunks());
            let result = pending.take_result().transpose()?;
            Ok(result.map_or(Step::Wait(wake_at), Step::Done))
        });
        let result = result.await;
        visit.close(result).await
    }

    fn start(&self) -> Result<SpaceSync> {
        SpaceSync::new(Arc::clone(&self.spaces), self.scope.lock().clone())
    }

    /// Returns the space's hosts, together with `new_nodes`.
    fn nodes(&self, replica: &SharedReplica, new_nodes: &[String]) -> Result<Vec<String>> {
        let entry = self.spaces.folder().space(replica.id())?;
        let mut nodes = replica.read(|replica| nodes_to_dial(&entry, replica))?;
        for new in new_nodes {
            check_address_in(&entry, new)?;
            match nodes.iter_mut().find(|known| is_same_node(known, new)) {
                None => nodes.push(new.clone()),
                Some(known) if new.contains('#') => known.clone_from(new),
                // A URL without a pin does not discard the known pin.
                Some(_) => {}
            }
        }
        Ok(nodes)
    }

    fn remember_host(&self, space: ContentId, url: &str, node: Did) -> Result<()> {
        let pinned = if url.contains('#') {
            url.to_owned()
        } else {
            format!("{url}#{node}")
        };
        self.spaces
            .allow_addresses(space, std::slice::from_ref(&pinned))?;
        self.spaces
            .update_entry(space, |entry| _ = entry.add_or_repin_node(&pinned))
    }

    fn sync_without_host(&self, sync: &mut SpaceSync, replica: &Claim) -> Result<()> {
        let mut session = Session::new(Vec::new());
        // A replaced device key asks for a second step.
        while replica
            .write(|replica| sync.step(&mut session, replica, Instant::now()))?
            .wake_at
            .is_some()
        {}
        Ok(())
    }

    async fn visit(
        &self,
        sync: &mut SpaceSync,
        replica: &Claim,
        url: &str,
        request: SyncRequest<'_>,
        unfinished: &mut Vec<(String, ClientError)>,
    ) -> Result<SyncStats> {
        let timeout = self.transfers.timeout();
        let before = replica.read(|replica| replica.store().len())?;
        sync.change_hosts();
        let mut exchange = Exchange {
            sync,
            transfers: &self.transfers,
            scope: self.scope.lock().clone(),
            file_patience: ROOM_CHECK_DELAY.min(timeout),
            node: None,
            written: 0,
            is_delivered: false,
            during_restore: request.during_restore,
            has_downloaded: false,
            upload: None,
        };

        let mut visit = Visit::new(&self.transfers, replica, url, request.pass_age);
        let mut result = visit
            .run(|session, replica| exchange.step(session, replica))
            .await;

        if let (Err(ClientError::FilesNotStored), Some(node)) = (&result, exchange.node)
            && exchange.file_patience < timeout
            && Box::pin(self.transfers.warnings().remaining_room(node))
                .await
                .is_none()
        {
            exchange.file_patience = timeout;
            result = visit
                .run(|session, replica| exchange.step(session, replica))
                .await;
        }

        let node = match (visit.close(result).await, exchange.node) {
            (Err(ClientError::FilesNotStored), Some(node))
                if replica.write(|replica| {
                    Ok::<_, ClientError>(replica.files_mut().has_damaged_upload(&node))
                })? =>
            {
                return Err(ClientError::DamagedFile);
            }
            // Only the downloads for a mirror were left.
            (Err(error @ (ClientError::Sync { .. } | ClientError::Connect(_))), Some(node))
                if exchange.is_delivered =>
            {
                unfinished.push((url.to_owned(), error));
                node
            }
            (result, _) => result?,
        };

        let written = exchange.written;
        replica.read(|replica| {
            let received = replica.store().len().saturating_sub(before + written);
            tracing::debug!(received, written, "synced a space");
            SyncStats {
                node,
                versions: replica.store().len(),
                received,
                written,
                unconfirmed: replica.unconfirmed_writes().len(),
                lost_edits: replica.lost_edits().len(),
            }
        })
    }
}

impl Exchange<'_> {
    /// Runs one step of the sync. Is done, with the host's DID, once the delivery has reached its
    /// first goal.
    fn step(&mut self, session: &mut Session, replica: &mut Replica) -> Result<Step<Did>> {
        let now = Instant::now();
        let progress = self.sync.step(session, replica, now)?;
        self.written += progress.written.unwrap_or(0);

        let Some((connection, delivery)) = session.connection().zip(progress.delivery) else {
            self.upload = None;
            return Ok(Step::Wait(progress.wake_at));
        };
        let node = *self.node.insert(connection.node());

        if self.upload.is_none() && delivery.files > 0 {
            let is_awaited = |file: &FileRef| !matches!(&self.scope, FileScope::Except(ids) if ids.contains(&file.id));
            self.upload = Some(self.transfers.start_upload(replica, node, is_awaited));
        }
        self.upload
            .iter_mut()
            .for_each(|upload| upload.report(replica));

        self.has_downloaded |= session.has_all_versions(replica);
        let is_restoring = session.status(replica) == Some(SyncStatus::Restoring);
        let is_exchanged = delivery.delivered.is_some() && self.has_downloaded;
        self.is_delivered |= is_exchanged && !delivery.has_damaged_file;
        if self.sync.is_downloading() {
            return Ok(Step::Wait(progress.wake_at));
        }
        if is_exchanged && delivery.has_damaged_file {
            return Err(ClientError::DamagedFile);
        }
        if is_exchanged {
            return Ok(Step::Done(node));
        }

        let awaits_only_restore = is_restoring && delivery.delivered.is_some();
        if awaits_only_restore && self.during_restore == DuringRestore::Proceed {
            return Err(ClientError::HostRestoring);
        }

        // A restoring host requests no files yet.
        let awaits_only_files = delivery.awaits_only_files && self.has_downloaded;
        let timeout = self.transfers.timeout();
        let patience = if awaits_only_files {
            self.file_patience
        } else {
            timeout
        };
        match delivery
            .waiting_since
            .and_then(|since| since.checked_add(patience))
        {
            Some(deadline) if deadline <= now && awaits_only_restore => {
                Err(ClientError::HostRestoring)
            }
            Some(deadline) if deadline <= now && awaits_only_files => {
                Err(ClientError::FilesNotStored)
            }
            Some(deadline) if deadline <= now => Err(timed_out(session, replica, timeout)),
            deadline => Ok(Step::Wait(
                deadline.into_iter().chain(progress.wake_at).min(),
            )),
        }
    }
}
