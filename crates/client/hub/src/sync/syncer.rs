//! The steps of `hub sync`, in order.

use anyhow::{Result, anyhow};
use minca_client::ClientError;

use super::download::Fetcher;
use super::exchange::exchange;
use super::hosts::ids;
use super::mirrors::{mirror_problems, supply_mirrors};
use super::options::{Repair, SyncOptions};
use super::recovery::recover_withdrawn;
use super::uploads::{ExchangeOutcome, Uploads};
use crate::merge::Merger;
use crate::repository::{
    MOVED, MirrorReport, REMOVED, RecordOptions, Recording, Repository, Summary, UNFINISHED,
    describe_unreceived, has_unfinished_prune, unsent_report,
};
use crate::space::Warning;
use crate::worktree::{LocalChanges, Reason};

/// The maximum number of exchanges with the hosts in one sync. After an exchange, the sync may record,
/// merge or restore changes. The resulting records need another exchange, which can in turn bring more
/// changes.
const MAX_ROUNDS: usize = 5;

/// The result of a sync that reached the hosts.
#[derive(Default)]
pub(crate) struct SyncResult {
    pub(crate) recording: Recording,
    /// The number of files written, moved or removed.
    pub(crate) updated: usize,
    /// The number of files whose concurrent edits this device merged.
    pub(crate) merged: usize,
    /// The number of this device's withdrawn batches (recorded sets of changes) that the sync brought back
    /// into the folder's latest version.
    pub(crate) rescued: usize,
    /// A sentence for each failure that affects only some paths.
    pub(crate) problems: Vec<String>,
    /// Whether `problems` is empty, every local change is recorded, the checkout has updated every file,
    /// and every mirror is current.
    pub(crate) is_complete: bool,
    pub(crate) hosts: Vec<String>,
    pub(crate) summary: Summary,
}

/// Runs one complete sync. It owns the repository, because an exchange closes and reopens the replica.
pub(crate) struct Syncer {
    repository: Repository,
}

impl Syncer {
    pub(crate) fn new(repository: Repository) -> Syncer {
        Syncer { repository }
    }

    /// Syncs the folder: exchanges records with the hosts, records local changes, checks out the latest
    /// version, and uploads the result. If the working directory is pinned to a version, it is neither
    /// recorded nor updated. Each step runs even if an earlier step failed.
    ///
    /// If a file has changed meanwhile, the sync is repeated once. A later change makes it incomplete.
    pub(crate) async fn sync(self, options: &SyncOptions) -> Result<(Repository, SyncResult)> {
        let (repository, mut first) = Box::pin(self.sync_once(options)).await?;
        if !first.is_complete || repository.first_unrecorded_path()?.is_none() {
            return Ok((repository, first));
        }
        if repository.index().is_pinned() {
            first.is_complete = false;
            return Ok((repository, first));
        }
        let options = SyncOptions {
            timeout: options.timeout,
            ..SyncOptions::default()
        };
        let (repository, mut synced) =
            Box::pin(Syncer::new(repository).sync_once(&options)).await?;
        synced.recording.changes.extend(first.recording.changes);
        synced.recording.records.extend(first.recording.records);
        synced.recording.deleted_files += first.recording.deleted_files;
        synced.updated += first.updated;
        synced.merged += first.merged;
        synced.rescued += first.rescued;
        if synced.is_complete
            && let Some(path) = repository.first_unrecorded_path()?
        {
            synced.is_complete = false;
            let problem = format!("{path:?} changed during the sync: sync again");
            synced.problems.push(problem);
        }
        Ok((repository, synced))
    }

    async fn sync_once(mut self, options: &SyncOptions) -> Result<(Repository, SyncResult)> {
        let mut options = options.clone();
        let mut synced = SyncResult::default();
        let mut recorded = Ok(());
        let mut updated = Ok(());
        let mut failure = None;
        // The first exchange with the hosts does not wait for uploads of file contents. Otherwise an upload
        // that a host refuses would delay the recording and the checkout that follow.
        let mut unawaited = self.repository.store.unsent_packs(&self.repository.replica);
        if let Some(host) = options
            .host
            .as_ref()
            .filter(|_| options.repair == Repair::NoHost)
        {
            options.repair = Uploads::new(&mut self.repository).repair_for_added(host.node());
        }
        if options.repair == Repair::AllHosts {
            self.repository.replica.recheck_mirrors();
        }
        let mut exchanged = ExchangeOutcome::Nothing;
        for round in 0..MAX_ROUNDS {
            let awaited = &ids(&self.repository.replica.files().complete_files()) - &unawaited;
            // Sync with the hosts before recording, to receive any new space key. Otherwise new changes
            // could be encrypted with a key that a removed member has.
            (self.repository, failure) =
                Box::pin(exchange(self.repository, &options, unawaited.clone())).await?;
            options.host.take_if(|_| failure.is_none());
            let refusal = failure
                .take_if(|error| matches!(error.downcast_ref(), Some(ClientError::FilesNotStored)));
            if refusal.is_some() {
                self.repository
                    .refused
                    .note_unsent(&self.repository.store, &self.repository.replica);
            }
            // Save the summary now, so that `hub status` is current during the sync. Ignore an error,
            // because the call of `save_caches` at the end of the sync reports errors.
            self.repository.save_caches().ok();
            let known = self.repository.replica.store().len();
            match recover_withdrawn(&mut self.repository) {
                Ok((batches, _)) => synced.rescued += batches,
                Err(error) => failure = failure.or(Some(error)),
            }
            if recorded.is_err() {
                // The last recording failed, perhaps for lack of a membership, key or folder version that
                // the exchange has now brought. Reload the index before recording again.
                self.repository.load_index()?;
            }
            if round == 0 || recorded.is_err() {
                recorded = self
                    .record_unless_pinned(&options)
                    .map(|recording| synced.recording = recording);
                self.repository.save_caches().ok();
            }
            // Skip the checkout if the account was removed from the space. The latest version then lacks
            // the account's last changes, so a checkout would undo them. Also skip it after a prune. The old
            // space does not learn of later removals, so this device would build on a removed member's changes.
            let is_behind =
                round == 0 || self.repository.index().base() != self.repository.store.head();
            if is_behind
                && !self.repository.index().is_pinned()
                && !self.repository.is_removed()
                && !self.repository.has_moved()
            {
                let head = self.repository.store.head().clone();
                let missing = Fetcher::new(&mut self.repository).missing_contents(&head)?;
                failure = failure.or(Box::pin(
                    Fetcher::new(&mut self.repository).download(missing, options.timeout),
                )
                .await
                .err());
                updated = Merger::new(&mut self.repository)
                    .merge()
                    .and_then(|(merged, _)| {
                        synced.merged += merged;
                        synced.updated += self.repository.checkout(None, LocalChanges::Keep)?;
                        Ok(())
                    });
            }
            // Copy contents into new packs only if a host refused a pack in this iteration, or if the user
            // asked for a repair. An earlier refusal is not enough, because the host may since have
            // accepted that pack.
            if refusal.is_some() || options.repair == Repair::AllHosts {
                failure = failure.or(Box::pin(
                    Uploads::new(&mut self.repository).repack(&options.repair),
                )
                .await
                .err());
            }
            // If a host is unreachable, wait for it again only if the user asked for a repair.
            if failure.is_none() || options.repair == Repair::AllHosts {
                let supplied =
                    supply_mirrors(&mut self.repository, &options.repair, options.timeout);
                failure = failure.or(Box::pin(supplied).await.err());
            }
            let dispensable = Uploads::new(&mut self.repository).dispensable_packs()?;
            let must_upload = round == 0 && !unawaited.is_subset(&dispensable);
            if self.repository.replica.store().len() == known && !must_upload {
                exchanged = match (&failure, refusal) {
                    (Some(_), _) => ExchangeOutcome::Nothing,
                    (None, Some(_)) => ExchangeOutcome::Refused(awaited),
                    (None, None) => ExchangeOutcome::Stored(awaited),
                };
                break;
            }
            unawaited = dispensable;
        }
        // If a repair is wanted, run it even after a failure, so that an unreachable host does not prevent
        // the repair of the other hosts.
        if !self.repository.is_removed() && (failure.is_none() || options.repair != Repair::NoHost)
        {
            let mut uploads = Uploads::new(&mut self.repository);
            let checked = uploads.check_hosts(exchanged, &options.repair, options.timeout);
            failure = failure.or(Box::pin(checked).await.err());
        }
        self.repository.correct_times();
        self.repository.flush_mirrors();
        let summary = self.repository.save_caches();
        if self.repository.is_removed() {
            return Err(anyhow!(REMOVED));
        }
        if self.repository.has_moved() {
            return Err(anyhow!(MOVED));
        }
        synced.problems = [
            synced.recording.problems(),
            self.repository.checkout_problems(),
        ]
        .concat();
        if has_unfinished_prune(self.repository.login()) {
            synced.problems.push(UNFINISHED.to_owned());
        }
        synced
            .problems
            .extend(describe_unreceived(&self.repository));
        synced.problems.extend(mirror_problems(&self.repository)?);
        let unsent = unsent_report(&mut self.repository)?;
        match &failure {
            // Report only the files that this device cannot upload. The failed sync already explains why
            // the host lacks the other files.
            Some(_) => synced.problems.extend(unsent.describe_unsendable()),
            None if summary.as_ref().is_ok_and(|summary| !summary.has_host) => {}
            None => synced.problems.extend(unsent.problems()),
        }
        let console = self.repository.console();
        for warning in self.repository.store.warnings() {
            if matches!(warning, Warning::Abandoned(_)) {
                console.warn(warning);
                break;
            }
        }
        let warn = |error| console.warn(console.explain(error));
        if failure.is_some() || recorded.is_err() || updated.is_err() {
            synced
                .problems
                .iter()
                .for_each(|problem| console.warn(problem));
        }
        if let Some(failure) = failure {
            let context = match synced.recording.changes.len() {
                0 => "the sync with the host failed",
                _ => "local changes are recorded, but the sync with the host failed",
            };
            recorded.and(updated).map_err(warn).ok();
            return Err(failure.context(context));
        }
        if let Err(error) = recorded {
            self.repository
                .describe_outdated(|reason| reason == Reason::Unrecorded)
                .iter()
                .for_each(|problem| console.warn(problem));
            updated
                .map_err(|cause| warn(cause.context("the files were not updated")))
                .ok();
            return Err(error);
        }
        updated?;
        self.repository.replica.sync_mirrors()?;
        (synced.hosts, synced.summary) = (self.repository.nodes()?, summary?);
        synced.is_complete = synced.problems.is_empty()
            && synced.recording.is_complete()
            && self.repository.is_checked_out()
            && self
                .repository
                .mirrors()
                .iter()
                .all(MirrorReport::is_current);
        Ok((self.repository, synced))
    }

    fn record_unless_pinned(&mut self, options: &SyncOptions) -> Result<Recording> {
        self.repository.resume_checkout()?;
        if self.repository.index().is_pinned() {
            return Ok(Recording::default());
        }
        self.repository.adopt_files()?;
        self.repository
            .record(RecordOptions::new(options.confirm_deletions))
    }
}
