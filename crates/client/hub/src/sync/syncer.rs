//! The steps of `hub sync`, in order.

use std::collections::HashSet;

use anyhow::{Error, Result, anyhow};
use minca_client::ClientError;
use minca_record::files::FileId;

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
        let (repository, mut first) =
            Box::pin(Attempt::new(self.repository, options.clone()).run()).await?;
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
        let (repository, mut synced) = Box::pin(Attempt::new(repository, options).run()).await?;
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
}

/// One attempt to sync the folder. Each step runs even if an earlier one has failed.
struct Attempt {
    repository: Repository,
    options: SyncOptions,
    synced: SyncResult,
    failures: Failures,
}

/// The latest failure of each kind of step. A later round can clear it.
#[derive(Default)]
struct Failures {
    hosts: Option<Error>,
    recording: Option<Error>,
    checkout: Option<Error>,
}

impl Failures {
    /// Keeps the round's first failure with a host.
    fn note_hosts<T>(&mut self, result: Result<T>) {
        self.hosts = self.hosts.take().or(result.err());
    }
}

impl Attempt {
    fn new(repository: Repository, options: SyncOptions) -> Attempt {
        Attempt {
            repository,
            options,
            synced: SyncResult::default(),
            failures: Failures::default(),
        }
    }

    async fn run(mut self) -> Result<(Repository, SyncResult)> {
        self.plan_repair();
        // The first exchange with the hosts does not wait for uploads of file contents. Otherwise an upload
        // that a host refuses would delay the recording and the checkout that follow.
        let mut unawaited = self.repository.store.unsent_packs(&self.repository.replica);
        let mut exchanged = ExchangeOutcome::Nothing;
        for round in 0..MAX_ROUNDS {
            let awaited = &ids(&self.repository.replica.files().complete_files()) - &unawaited;
            // Sync with the hosts before recording, to receive any new space key. Otherwise new changes
            // could be encrypted with a key that a removed member has.
            let is_refused;
            (self, is_refused) = Box::pin(self.exchange(unawaited.clone())).await?;
            let known = self.repository.replica.store().len();
            self.record(round == 0)?;
            Box::pin(self.check_out(round == 0)).await?;
            Box::pin(self.supply_contents(is_refused)).await;
            let dispensable = Uploads::new(&mut self.repository).dispensable_packs()?;
            let must_upload = round == 0 && !unawaited.is_subset(&dispensable);
            if self.repository.replica.store().len() == known && !must_upload {
                exchanged = match (&self.failures.hosts, is_refused) {
                    (Some(_), _) => ExchangeOutcome::Nothing,
                    (None, true) => ExchangeOutcome::Refused(awaited),
                    (None, false) => ExchangeOutcome::Stored(awaited),
                };
                break;
            }
            unawaited = dispensable;
        }
        // If a repair is wanted, run it even after a failure, so that an unreachable host does not prevent
        // the repair of the other hosts.
        if !self.repository.is_removed()
            && (self.failures.hosts.is_none() || self.options.repair != Repair::NoHost)
        {
            let mut uploads = Uploads::new(&mut self.repository);
            let checked =
                uploads.check_hosts(exchanged, &self.options.repair, self.options.timeout);
            self.failures.note_hosts(Box::pin(checked).await);
        }
        self.finish()
    }

    fn plan_repair(&mut self) {
        match (&self.options.repair, &self.options.host) {
            (Repair::NoHost, Some(host)) => {
                self.options.repair =
                    Uploads::new(&mut self.repository).repair_for_added(host.node());
            }
            (Repair::AllHosts, _) => self.repository.replica.recheck_mirrors(),
            _ => {}
        }
    }

    /// Exchanges records with the hosts. Returns whether a host has refused a pack, which is no failure.
    async fn exchange(mut self, unawaited: HashSet<FileId>) -> Result<(Attempt, bool)> {
        (self.repository, self.failures.hosts) =
            exchange(self.repository, &self.options, unawaited).await?;
        self.options.host.take_if(|_| self.failures.hosts.is_none());
        let is_refusal =
            |error: &mut Error| matches!(error.downcast_ref(), Some(ClientError::FilesNotStored));
        let is_refused = self.failures.hosts.take_if(is_refusal).is_some();
        let repository = &mut self.repository;
        if is_refused {
            repository
                .refused
                .note_unsent(&repository.store, &repository.replica);
        }
        // Save the summary now, so that `hub status` is current during the sync. The end of the sync reports errors.
        repository.save_caches().ok();
        Ok((self, is_refused))
    }

    /// Restores the withdrawn changes, and records the local ones unless an earlier round has.
    fn record(&mut self, is_first: bool) -> Result<()> {
        let recovered = recover_withdrawn(&mut self.repository);
        self.failures
            .note_hosts(recovered.map(|(batches, _)| self.synced.rescued += batches));
        if self.failures.recording.is_some() {
            // The last recording failed, perhaps for lack of a membership, key or folder version that
            // the exchange has now brought. Reload the index before recording again.
            self.repository.load_index()?;
        } else if !is_first {
            return Ok(());
        }
        let recorded = self.record_unless_pinned();
        self.failures.recording = recorded
            .map(|recording| self.synced.recording = recording)
            .err();
        self.repository.save_caches().ok();
        Ok(())
    }

    fn record_unless_pinned(&mut self) -> Result<Recording> {
        self.repository.resume_checkout()?;
        if self.repository.index().is_pinned() {
            return Ok(Recording::default());
        }
        self.repository.adopt_files()?;
        self.repository
            .record(RecordOptions::new(self.options.confirm_deletions))
    }

    /// Downloads, merges and checks out the latest version, if the working directory is behind.
    async fn check_out(&mut self, is_first: bool) -> Result<()> {
        let repository = &mut self.repository;
        let is_behind = is_first || repository.index().base() != repository.store.head();
        // Skip the checkout if the account was removed from the space. The latest version then lacks
        // the account's last changes, so a checkout would undo them. Also skip it after a prune. The old
        // space does not learn of later removals, so this device would build on a removed member's changes.
        if !is_behind
            || repository.index().is_pinned()
            || repository.is_removed()
            || repository.has_moved()
        {
            return Ok(());
        }
        let head = repository.store.head().clone();
        let missing = Fetcher::new(repository).missing_contents(&head)?;
        self.failures.note_hosts(
            Box::pin(Fetcher::new(repository).download(missing, self.options.timeout)).await,
        );
        let updated = Merger::new(repository).merge().and_then(|(merged, _)| {
            self.synced.merged += merged;
            self.synced.updated += repository.checkout(None, LocalChanges::Keep)?;
            Ok(())
        });
        self.failures.checkout = updated.err();
        Ok(())
    }

    /// Obtains the contents that the hosts or the mirrors lack. `is_refused` is the result of this round's exchange.
    async fn supply_contents(&mut self, is_refused: bool) {
        let repair = &self.options.repair;
        // An earlier round's refusal does not justify new packs, because the host may since have accepted the old ones.
        if is_refused || *repair == Repair::AllHosts {
            self.failures
                .note_hosts(Box::pin(Uploads::new(&mut self.repository).repack(repair)).await);
        }
        // If a host is unreachable, wait for it again only if the user asked for a repair.
        if self.failures.hosts.is_none() || *repair == Repair::AllHosts {
            let supplied = supply_mirrors(&mut self.repository, repair, self.options.timeout);
            self.failures.note_hosts(Box::pin(supplied).await);
        }
    }

    fn finish(mut self) -> Result<(Repository, SyncResult)> {
        self.repository.correct_times();
        self.repository.flush_mirrors();
        let summary = self.repository.save_caches();
        if self.repository.is_removed() {
            return Err(anyhow!(REMOVED));
        }
        if self.repository.has_moved() {
            return Err(anyhow!(MOVED));
        }
        self.list_problems(summary.as_ref().map_or(true, |summary| summary.has_host))?;
        self.report_failures()?;
        let Attempt {
            mut repository,
            mut synced,
            ..
        } = self;
        repository.replica.sync_mirrors()?;
        (synced.hosts, synced.summary) = (repository.nodes()?, summary?);
        synced.is_complete = synced.problems.is_empty()
            && synced.recording.is_complete()
            && repository.is_checked_out()
            && repository.mirrors().iter().all(MirrorReport::is_current);
        Ok((repository, synced))
    }

    fn list_problems(&mut self, has_host: bool) -> Result<()> {
        let repository = &mut self.repository;
        let mut problems = [
            self.synced.recording.problems(),
            repository.checkout_problems(),
        ]
        .concat();
        if has_unfinished_prune(repository.login()) {
            problems.push(UNFINISHED.to_owned());
        }
        problems.extend(describe_unreceived(repository));
        problems.extend(mirror_problems(repository)?);
        let unsent = unsent_report(repository)?;
        if self.failures.hosts.is_some() {
            // Report only the files that this device cannot upload. The failed sync already explains why
            // the host lacks the other files.
            problems.extend(unsent.describe_unsendable());
        } else if has_host {
            problems.extend(unsent.problems());
        }
        self.synced.problems = problems;
        let mut warnings = repository.store.warnings().into_iter();
        if let Some(warning) = warnings.find(|warning| matches!(warning, Warning::Abandoned(_))) {
            repository.console().warn(warning);
        }
        Ok(())
    }

    /// Returns the most important failure, and prints the others with the problems.
    fn report_failures(&mut self) -> Result<()> {
        let Failures {
            hosts,
            recording,
            checkout,
        } = std::mem::take(&mut self.failures);
        let console = self.repository.console();
        let mut problems = self.synced.problems.clone();
        let (error, other) = match (hosts, recording, checkout) {
            (None, None, None) => return Ok(()),
            (None, None, Some(error)) => (error, None),
            (None, Some(error), checkout) => {
                problems.extend(
                    self.repository
                        .describe_outdated(|reason| reason == Reason::Unrecorded),
                );
                (
                    error,
                    checkout.map(|cause| cause.context("the files were not updated")),
                )
            }
            (Some(error), recording, checkout) => {
                let context = match self.synced.recording.changes.len() {
                    0 => "the sync with the host failed",
                    _ => "local changes are recorded, but the sync with the host failed",
                };
                (error.context(context), recording.or(checkout))
            }
        };
        problems.extend(other.map(|error| console.explain(error)));
        problems.iter().for_each(|problem| console.warn(problem));
        Err(error)
    }
}
