//! The steps of `hub sync`, in order.

use std::collections::HashSet;

use anyhow::{Error, Result, ensure};
use minca_client::{ClientError, HostInfo};
use minca_record::files::FileId;

use super::download::update_to_head;
use super::exchange::exchange;
use super::hosts::{Hosts, ids};
use super::mirrors::{mirror_problems, supply_mirrors};
use super::recovery::recover_withdrawn;
use super::uploads::{
    ExchangeOutcome, Repair, check_hosts, dispensable_packs, repack, repair_for_added,
};
use crate::repository::{
    Adoption, MOVED, MirrorReport, ProblemReport, REMOVED, RecordOptions, Recording, Repository,
    Summary, UNFINISHED, describe_outdated, describe_unreceived, has_unfinished_prune,
    suggest_removal, unsent_report,
};
use crate::space::Warning;
use crate::worktree::Reason;

/// The maximum number of exchanges with the hosts in one sync. After an exchange, the sync may
/// record, merge or restore changes. The resulting records need another exchange, which can in turn
/// bring more changes.
const MAX_ROUNDS: usize = 5;

/// The options of a sync.
#[derive(Default)]
pub(crate) struct SyncOptions {
    /// A host to subscribe to first.
    pub(crate) host: Option<HostInfo>,
    /// Whether to record the deletion of most files, or of files that a changed mount point hides.
    pub(crate) confirm_deletions: bool,
    /// The hosts that get new copies of the current files that they lack. A host that this sync
    /// adds gets them even with [`Repair::NoHost`].
    pub(crate) repair: Repair,
}

/// The result of a sync that reached the hosts.
#[derive(Default)]
pub(crate) struct SyncResult {
    pub(crate) recording: Recording,
    /// The number of files written, moved or removed.
    pub(crate) updated: usize,
    /// The number of files whose concurrent edits this device merged.
    pub(crate) merged: usize,
    /// The number of this device's withdrawn batches (recorded sets of changes) that the sync
    /// brought back into the folder's latest version.
    pub(crate) rescued: usize,
    /// The skipped paths, and the failures that affect only some paths.
    pub(crate) problems: ProblemReport,
    /// Whether `problems` has no error, every local change is recorded, the checkout has updated
    /// every file, and every mirror is current.
    pub(crate) is_complete: bool,
    pub(crate) hosts: Vec<String>,
    pub(crate) summary: Summary,
}

/// Syncs the folder: exchanges records with the hosts, records local changes, checks out the latest
/// version, and uploads the result. If the working directory is pinned to a version, it is neither
/// recorded nor updated. The sync takes the repository, because an exchange closes and reopens the
/// replica.
///
/// If a file has changed meanwhile, the sync is repeated once. A later change makes it incomplete.
pub(crate) async fn sync(
    repository: Repository,
    options: SyncOptions,
) -> Result<(Repository, SyncResult)> {
    let first = Attempt::run(repository, options, SyncResult::default());
    let (mut repository, mut synced) = Box::pin(first).await?;
    if !synced.is_complete && synced.problems.errors().is_empty() {
        // The checkout may have taken a rule away, which must fail the command.
        synced.problems.add_recording(&repository.find_waiting()?);
    }
    if !synced.is_complete || repository.first_unrecorded_path()?.is_none() {
        return Ok((repository, synced));
    }
    if repository.index().is_pinned() {
        synced.is_complete = false;
        return Ok((repository, synced));
    }
    let second = Attempt::run(repository, SyncOptions::default(), synced);
    (repository, synced) = Box::pin(second).await?;
    if synced.is_complete
        && let Some(path) = repository.first_unrecorded_path()?
    {
        synced.is_complete = false;
        let problem = format!("{path:?} changed during the sync: sync again");
        synced.problems.add_errors([problem]);
    }
    Ok((repository, synced))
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
    fn is_host_restoring(&self) -> bool {
        let error = self.hosts.as_ref().and_then(Error::downcast_ref);
        matches!(error, Some(ClientError::HostRestoring))
    }

    /// Keeps the round's first failure with a host.
    fn note_hosts<T>(&mut self, result: Result<T>) {
        self.hosts = self.hosts.take().or(result.err());
    }
}

impl Attempt {
    /// Runs an attempt, and adds its counts to those in `synced`.
    async fn run(
        repository: Repository,
        options: SyncOptions,
        synced: SyncResult,
    ) -> Result<(Repository, SyncResult)> {
        let mut attempt = Attempt {
            repository,
            options,
            synced,
            failures: Failures::default(),
        };
        attempt.plan_repair();
        Box::pin(attempt.run_rounds()).await?.finish()
    }

    async fn run_rounds(mut self) -> Result<Attempt> {
        // The first exchange with the hosts does not wait for uploads of file contents. Otherwise
        // an upload that a host refuses would delay the recording and the checkout that follow.
        let mut unawaited = self.repository.store.unsent_packs(&self.repository.replica);
        let mut exchanged = ExchangeOutcome::Nothing;
        for round in 0..MAX_ROUNDS {
            let awaited = &ids(&self.repository.replica.files().complete_files()) - &unawaited;
            // Sync with the hosts before recording, to receive any new space key. Otherwise new
            // changes could be encrypted with a key that a removed member has.
            let is_refused;
            // A host's restore delays only a clone's first round, so that changes do not wait.
            let awaits_restore = round > 0 || self.repository.replica.store().is_empty();
            (self, is_refused) = Box::pin(self.exchange(unawaited.clone(), awaits_restore)).await?;
            let known = self.repository.replica.store().len();
            Box::pin(self.download_rules()).await?;
            self.record(round == 0)?;
            self.check_out(round == 0).await?;
            if self.synced.recording.awaits_rules {
                self.failures.recording = self.record_unless_pinned(false).err();
            }
            self.supply_contents(is_refused).await;
            let dispensable = dispensable_packs(&mut self.repository)?;
            let must_upload = round == 0 && !unawaited.is_subset(&dispensable);
            let must_wait = !awaits_restore && self.failures.is_host_restoring();
            if self.repository.replica.store().len() == known && !must_upload && !must_wait {
                exchanged = match (&self.failures.hosts, is_refused) {
                    (Some(_), _) => ExchangeOutcome::Nothing,
                    (None, true) => ExchangeOutcome::Refused(awaited),
                    (None, false) => ExchangeOutcome::Stored(awaited),
                };
                break;
            }
            unawaited = dispensable;
        }
        // If a repair is wanted, run it even after a failure, so that an unreachable host does not
        // prevent the repair of the other hosts.
        if !self.repository.is_removed()
            && (self.failures.hosts.is_none() || self.options.repair != Repair::NoHost)
        {
            let checked = check_hosts(&mut self.repository, exchanged, &self.options.repair);
            self.failures.note_hosts(checked.await);
        }
        Ok(self)
    }

    fn plan_repair(&mut self) {
        match (&self.options.repair, &self.options.host) {
            (Repair::NoHost, Some(host)) => {
                self.options.repair = repair_for_added(&self.repository, host.node());
            }
            (Repair::AllHosts, _) => self.repository.replica.recheck_mirrors(),
            _ => {}
        }
    }

    /// Exchanges records with the hosts. Returns whether a host has refused a pack, which is no
    /// failure.
    async fn exchange(
        mut self,
        unawaited: HashSet<FileId>,
        awaits_restore: bool,
    ) -> Result<(Attempt, bool)> {
        (self.repository, self.failures.hosts) = exchange(
            self.repository,
            self.options.host.as_ref(),
            unawaited,
            awaits_restore,
        )
        .await?;
        self.options.host.take_if(|_| self.failures.hosts.is_none());
        let is_refusal =
            |error: &mut Error| matches!(error.downcast_ref(), Some(ClientError::FilesNotStored));
        let is_refused = self.failures.hosts.take_if(is_refusal).is_some();
        let repository = &mut self.repository;
        if is_refused {
            repository.note_refusal();
        }
        // Save the summary now, so that `hub status` is current during the sync. The end of the
        // sync reports errors.
        repository.save_caches().ok();
        Ok((self, is_refused))
    }

    /// Downloads the folder's ignore rules if an adoption needs them. The other contents wait,
    /// because the adoption may find them on disk.
    async fn download_rules(&mut self) -> Result<()> {
        if self.repository.needs_adoption()? {
            let missing = self.repository.missing_rules()?.into_iter().collect();
            let downloaded = Hosts::of(&mut self.repository).download(missing).await;
            self.failures.note_hosts(downloaded);
        }
        Ok(())
    }

    /// Restores the withdrawn changes, and records the local ones unless an earlier round has.
    fn record(&mut self, is_first: bool) -> Result<()> {
        let recovered = recover_withdrawn(&mut self.repository);
        self.failures
            .note_hosts(recovered.map(|(batches, _)| self.synced.rescued += batches));
        if self.failures.recording.is_some() {
            // The last recording failed, perhaps for lack of a membership, key or folder version
            // that the exchange has now brought. Reload the index before recording again.
            self.repository.load_index()?;
        } else if !is_first {
            return Ok(());
        }
        self.failures.recording = self.record_unless_pinned(true).err();
        self.repository.save_caches().ok();
        Ok(())
    }

    fn record_unless_pinned(&mut self, awaits_rules: bool) -> Result<()> {
        self.repository.resume_checkout()?;
        if self.repository.index().is_pinned() {
            return Ok(());
        }
        self.repository.adopt_files()?;
        let mut options = RecordOptions::new(self.options.confirm_deletions);
        options.awaits_rules = awaits_rules;
        let recording = self.repository.record(options)?;
        let earlier = std::mem::replace(&mut self.synced.recording, recording);
        self.synced.recording.changes.extend(earlier.changes);
        self.synced.recording.deleted_files += earlier.deleted_files;
        Ok(())
    }

    /// Downloads, merges and checks out the latest version, if the working directory is behind.
    async fn check_out(&mut self, is_first: bool) -> Result<()> {
        let repository = &mut self.repository;
        let is_behind = is_first || repository.index().base() != repository.store.head();
        // Skip the checkout if the account was removed from the space. The latest version then
        // lacks the account's last changes, so a checkout would undo them. Also skip it after a
        // prune. The old space does not learn of later removals, so this device would build on a
        // removed member's changes.
        if !is_behind
            || Adoption::is_pending(repository.location())
            || repository.index().is_pinned()
            || repository.is_removed()
            || repository.has_moved()
        {
            return Ok(());
        }
        let on_failure = |_: &Repository, error| self.failures.note_hosts::<()>(Err(error));
        let updated = update_to_head(repository, &mut self.synced.merged, on_failure).await;
        let described = updated.and_then(|files| {
            self.synced.updated += files;
            repository.update_held_back(&mut self.synced.recording)
        });
        self.failures.checkout = described.err();
        Ok(())
    }

    /// Obtains the contents that the hosts or the mirrors lack. `is_refused` is the result of this
    /// round's exchange.
    async fn supply_contents(&mut self, is_refused: bool) {
        let repair = &self.options.repair;
        // An earlier round's refusal does not justify new packs, because the host may since have
        // accepted the old ones.
        if is_refused || *repair == Repair::AllHosts {
            let repacked = repack(&mut self.repository, repair).await;
            self.failures.note_hosts(repacked);
        }
        // If a host is unreachable, wait for it again only if the user asked for a repair.
        if self.failures.hosts.is_none() || *repair == Repair::AllHosts {
            let supplied = supply_mirrors(&mut self.repository, repair).await;
            self.failures.note_hosts(supplied);
        }
    }

    fn finish(mut self) -> Result<(Repository, SyncResult)> {
        self.repository.correct_times();
        self.repository.flush_mirrors();
        let summary = self.repository.save_caches();
        ensure!(!self.repository.is_removed(), REMOVED);
        ensure!(!self.repository.has_moved(), MOVED);
        self.list_problems(summary.as_ref().map_or(true, |summary| summary.has_host))?;
        self.report_failures()?;
        let Attempt {
            mut repository,
            mut synced,
            ..
        } = self;
        repository.replica.sync_mirrors()?;
        (synced.hosts, synced.summary) = (repository.nodes()?, summary?);
        synced.is_complete = synced.problems.errors().is_empty()
            && synced.recording.is_complete()
            && repository.is_checked_out()
            && repository.mirrors().iter().all(MirrorReport::is_current);
        Ok((repository, synced))
    }

    fn list_problems(&mut self, has_host: bool) -> Result<()> {
        let repository = &mut self.repository;
        let mut problems = ProblemReport::for_folder(repository);
        if self.failures.hosts.is_none() {
            problems.add_errors(suggest_removal(repository));
        }
        problems.add_recording(&self.synced.recording);
        if has_unfinished_prune(repository.login()) {
            problems.add_errors([UNFINISHED.to_owned()]);
        }
        problems.add_errors(describe_unreceived(repository));
        problems.add_errors(mirror_problems(repository)?);
        let unsent = unsent_report(repository)?;
        if self.failures.hosts.is_some() {
            // Report only the files that this device cannot upload. The failed sync already
            // explains why the host lacks the other files.
            problems.add_errors(unsent.describe_unsendable());
        } else if has_host {
            problems.add_errors(unsent.problems());
        }
        self.synced.problems = problems;
        if let Some(warning) = self.synced.recording.describe_excluded_files() {
            repository.notices().warn(warning);
        }
        let mut warnings = repository.store.warnings().into_iter();
        if let Some(warning) = warnings.find(|warning| matches!(warning, Warning::Abandoned(_))) {
            repository.notices().warn(warning);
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
        let notices = self.repository.notices();
        let mut problems = self.synced.problems.errors().to_vec();
        let (error, other) = match (hosts, recording, checkout) {
            (None, None, None) => return Ok(()),
            (None, None, Some(error)) => (error, None),
            (None, Some(error), checkout) => {
                let is_unrecorded = |reason| reason == Reason::Unrecorded;
                problems.extend(describe_outdated(&self.repository, is_unrecorded));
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
        problems.extend(other.map(|error| notices.explain(error)));
        problems.iter().for_each(|problem| notices.warn(problem));
        Err(error)
    }
}
