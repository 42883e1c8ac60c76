//! Exchanges records and file contents with the hosts. Also restores the changes that were withdrawn
//! because a copy of this device wrote with the same key.

use std::collections::HashSet;
use std::time::Duration;

use anyhow::{Error, Result, anyhow};
use client_cli::member::take_messages;
use clock::UnixTime;
use minca_client::api::{HostInfo, Notice, SyncOutcome, nodes_to_dial};
use minca_client::client::Connection;
use minca_client::{Member, MemberError};
use minca_record::files::FileId;
use minca_record::version::Version;
use units::plural;

use super::completeness::ExchangeOutcome;
use super::hosts::{ids, with_upload_progress};
use super::prune::{MOVED, UNFINISHED};
use super::{MirrorReport, RecordOptions, Recording, Repair, Repository, Summary};
use crate::space::Warning;
use crate::worktree::{IGNORE_FILE, LocalChanges, Reason};

pub(super) const REMOVED: &str = "this account was removed from the shared folder, so it no longer \
    syncs. The files and the history on this device remain readable";

/// The maximum number of exchanges with the hosts in one sync. After an exchange, the sync may record,
/// merge or restore changes. The resulting records need another exchange, which can in turn bring more
/// changes.
const MAX_ROUNDS: usize = 5;

/// The options of an exchange with the hosts.
#[derive(Clone)]
pub(crate) struct SyncOptions {
    /// A host to subscribe to first.
    pub(crate) host: Option<HostInfo>,
    /// How long to wait for a host that makes no progress.
    pub(crate) timeout: Duration,
    /// Whether to record the deletion of most files, or of files that a changed mount point hides.
    pub(crate) confirm_deletions: bool,
    /// The hosts that get new copies of the current files that they lack. A host that this sync adds gets
    /// them even with [`Repair::NoHost`].
    pub(crate) repair: Repair,
}

impl Default for SyncOptions {
    fn default() -> SyncOptions {
        SyncOptions {
            host: None,
            timeout: Duration::from_secs(60),
            confirm_deletions: false,
            repair: Repair::NoHost,
        }
    }
}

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

impl Repository {
    /// Syncs the folder: exchanges records with the hosts, records local changes, checks out the latest
    /// version, and uploads the result. If the working directory is pinned to a version, it is neither
    /// recorded nor updated. Each step runs even if an earlier step failed.
    pub(crate) async fn sync(mut self, options: &SyncOptions) -> Result<(Repository, SyncResult)> {
        let mut options = options.clone();
        let mut synced = SyncResult::default();
        let mut recorded = Ok(());
        let mut updated = Ok(());
        let mut failure = None;
        // The first exchange with the hosts does not wait for uploads of file contents. Otherwise an upload
        // that a host refuses would delay the recording and the checkout that follow.
        let mut unawaited = self.store.unsent_packs(&self.replica);
        if let Some(host) = options
            .host
            .as_ref()
            .filter(|_| options.repair == Repair::NoHost)
        {
            options.repair = self.repair_for_added(host.node());
        }
        if options.repair == Repair::AllHosts {
            self.replica.recheck_mirrors();
        }
        let mut exchanged = ExchangeOutcome::Nothing;
        for round in 0..MAX_ROUNDS {
            let awaited = &ids(&self.replica.complete_files()) - &unawaited;
            // Sync with the hosts before recording, to receive any new space key. Otherwise new changes
            // could be encrypted with a key that a removed member has.
            (self, failure) = Box::pin(self.exchange(&options, unawaited.clone())).await?;
            options.host.take_if(|_| failure.is_none());
            let refusal = failure
                .take_if(|error| matches!(error.downcast_ref(), Some(MemberError::FilesNotStored)));
            if refusal.is_some() {
                self.note_refused_packs();
            }
            // Save the summary now, so that `hub status` is current during the sync. Ignore an error,
            // because the call of `save_caches` at the end of the sync reports errors.
            self.save_caches().ok();
            let known = self.replica.store().len();
            match self.recover_withdrawn() {
                Ok((batches, _)) => synced.rescued += batches,
                Err(error) => failure = failure.or(Some(error)),
            }
            if recorded.is_err() {
                // The last recording failed, perhaps for lack of a membership, key or folder version that
                // the exchange has now brought. Reload the index before recording again.
                self.load_index()?;
            }
            if round == 0 || recorded.is_err() {
                recorded = self
                    .record_unless_pinned(&options)
                    .map(|recording| synced.recording = recording);
                self.save_caches().ok();
            }
            // Skip the checkout if the account was removed from the space. The latest version then lacks
            // the account's last changes, so a checkout would undo them. Also skip it after a prune. The old
            // space does not learn of later removals, so this device would build on a removed member's changes.
            let is_behind = round == 0 || self.index.base() != self.store.head();
            if is_behind && !self.index.is_pinned() && !self.is_removed() && !self.has_moved() {
                let head = self.store.head().clone();
                let missing = self.missing_contents(&head)?;
                failure = failure.or(Box::pin(self.download(missing, options.timeout))
                    .await
                    .err());
                updated = self.merge().and_then(|(merged, _)| {
                    synced.merged += merged;
                    synced.updated += self.checkout(None, LocalChanges::Keep)?;
                    Ok(())
                });
            }
            // Copy contents into new packs only if a host refused a pack in this iteration, or if the user
            // asked for a repair. An earlier refusal is not enough, because the host may since have
            // accepted that pack.
            if refusal.is_some() || options.repair == Repair::AllHosts {
                failure = failure.or(Box::pin(self.repack(&options.repair)).await.err());
            }
            // If a host is unreachable, wait for it again only if the user asked for a repair.
            if failure.is_none() || options.repair == Repair::AllHosts {
                let supplied = self.supply_mirrors(&options.repair, options.timeout);
                failure = failure.or(Box::pin(supplied).await.err());
            }
            let dispensable = self.dispensable_packs()?;
            let must_upload = round == 0 && !unawaited.is_subset(&dispensable);
            if self.replica.store().len() == known && !must_upload {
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
        if !self.is_removed() && (failure.is_none() || options.repair != Repair::NoHost) {
            let checked = self.check_hosts(exchanged, &options.repair, options.timeout);
            failure = failure.or(Box::pin(checked).await.err());
        }
        self.correct_times();
        self.flush_mirrors();
        let summary = self.save_caches();
        if self.is_removed() {
            return Err(anyhow!(REMOVED));
        }
        if self.has_moved() {
            return Err(anyhow!(MOVED));
        }
        synced.problems = [synced.recording.problems(), self.checkout_problems()].concat();
        if self.has_unfinished_prune() {
            synced.problems.push(UNFINISHED.to_owned());
        }
        synced.problems.extend(self.describe_unreceived());
        synced.problems.extend(self.mirror_problems()?);
        let unsent = self.unsent()?;
        match &failure {
            // Report only the files that this device cannot upload. The failed sync already explains why
            // the host lacks the other files.
            Some(_) => synced.problems.extend(unsent.describe_unsendable()),
            None if summary.as_ref().is_ok_and(|summary| !summary.has_host) => {}
            None => synced.problems.extend(unsent.problems()),
        }
        let console = &self.login.console;
        for warning in self.store.warnings() {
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
            self.describe_outdated(|reason| reason == Reason::Unrecorded)
                .iter()
                .for_each(|problem| console.warn(problem));
            updated
                .map_err(|cause| warn(cause.context("the files were not updated")))
                .ok();
            return Err(error);
        }
        updated?;
        self.replica.sync_mirrors()?;
        (synced.hosts, synced.summary) = (self.nodes()?, summary?);
        synced.is_complete = synced.problems.is_empty()
            && synced.recording.is_complete()
            && self.is_checked_out()
            && self.mirrors().iter().all(MirrorReport::is_current);
        Ok((self, synced))
    }

    /// Uploads the current files to a host that `hub member host use` has added, without recording or
    /// changing files. Returns a sentence for each reason why hosts still lack files.
    pub(crate) async fn supply_added_host(&mut self, url: &str) -> Result<Vec<String>> {
        let node = self.member.host(url)?.node();
        let repair = self.repair_for_added(node.ok_or(MemberError::NoSyncEndpoint)?);
        let timeout = SyncOptions::default().timeout;
        let checked = Box::pin(self.check_hosts(ExchangeOutcome::Nothing, &repair, timeout)).await;
        self.save_caches()?;
        self.replica.sync_mirrors()?;
        checked?;
        Ok(self.unsent()?.problems())
    }

    fn record_unless_pinned(&mut self, options: &SyncOptions) -> Result<Recording> {
        self.resume_checkout()?;
        if self.index.is_pinned() {
            return Ok(Recording::default());
        }
        self.adopt_files()?;
        self.record(RecordOptions::new(options.confirm_deletions))
    }

    /// Matches the files that a newly cloned directory already has with the files of the folder's latest
    /// version. Call this before recording. Equal files then need neither an upload nor a download, and the
    /// folder's ignore rules apply to the other files.
    pub(super) fn adopt_files(&mut self) -> Result<()> {
        let root = self.location().root().to_owned();
        if !self.index.base().is_empty()
            || self.store.head().is_empty()
            || root.read_dir()?.count() == 1
        {
            return Ok(());
        }
        self.checkout(None, LocalChanges::Keep)?;
        if self
            .index
            .unmaterialized()
            .any(|outdated| outdated == (IGNORE_FILE, Reason::Unrecorded))
        {
            // Rename the local `.hubignore` to make way for the folder's. A file named `.hubignore~SUFFIX`
            // also supplies rules, so the rules of both files apply.
            let aside = format!("{IGNORE_FILE}~{}", UnixTime::now().seconds());
            std::fs::rename(root.join(IGNORE_FILE), root.join(&aside))?;
            self.login.console.warn(format!(
                "kept this directory's own ignore rules as {aside:?}, where they still apply"
            ));
            self.checkout(None, LocalChanges::Keep)?;
        }
        Ok(())
    }

    /// Syncs the account and the space's records, and waits until the hosts have all packs (bundles of file
    /// contents) except `unawaited`. A failure to sync with a host is returned as the second value of the
    /// tuple, so that the caller keeps the repository and can continue offline.
    pub(crate) async fn exchange(
        mut self,
        options: &SyncOptions,
        unawaited: HashSet<FileId>,
    ) -> Result<(Repository, Option<Error>)> {
        let space = self.login.space()?;
        self.member.manage_files(unawaited);
        let exchange = async |member: &mut Member| match &options.host {
            Some(host) => Box::pin(member.subscribe(host)).await,
            None => Box::pin(member.sync(space, &[])).await,
        };
        let call = async |member: &mut Member| with_upload_progress(member, exchange).await;
        let (mut repository, outcomes) = self.with_member(options.timeout, call).await?;
        let host_error = |outcome: SyncOutcome| match outcome.result {
            Err(MemberError::NoHost) => None,
            result => result.err().filter(|_| outcome.space == space),
        };
        // If there are several errors, report `FilesNotStored` only if there is no other kind. Callers
        // tolerate that error, so it would hide the others.
        let is_refusal = |error: &MemberError| matches!(error, MemberError::FilesNotStored);
        let mut error = outcomes.map_or_else(Some, |all| {
            all.into_iter()
                .filter_map(host_error)
                .min_by_key(is_refusal)
        });
        match &error {
            Some(error) => {
                repository.is_denied |= error.is_admission_denied() || error.is_former_member()
            }
            None => repository.is_denied = false,
        }
        if (error.is_some() || repository.nodes()?.is_empty())
            && let Some(notice) = repository.maintain_through_mirrors()?
        {
            repository.login.console.notify(&notice.to_string());
        }
        Box::pin(repository.look_for_successor(error.as_ref())).await?;
        let is_incomplete = repository.member.notices().iter().any(Notice::is_failure);
        error.take_if(|error| is_incomplete && is_refusal(error));
        // Skip the messages that only repeat the returned error. They arise because an unreachable host
        // fails the sync of the account as well as the sync of the space.
        let cause = error.as_ref().map(ToString::to_string);
        for message in take_messages(&mut repository.member) {
            if cause.as_ref().is_none_or(|cause| !message.contains(cause)) {
                repository.login.console.notify(&message);
            }
        }
        let incomplete = || is_incomplete.then(|| anyhow!("see the messages above"));
        Ok((repository, error.map(Error::from).or_else(incomplete)))
    }

    /// Like [`exchange`](Repository::exchange), but does not wait for the upload of file contents that no
    /// host has confirmed yet.
    pub(crate) async fn exchange_records(
        self,
        options: &SyncOptions,
    ) -> Result<(Repository, Option<Error>)> {
        let unawaited = self.store.unsent_packs(&self.replica);
        Box::pin(self.exchange(options, unawaited)).await
    }

    /// Runs `call` on the [`Member`], and then refreshes the store. The replica is closed during the call,
    /// because the member opens the replica itself.
    pub(crate) async fn with_member<T>(
        mut self,
        timeout: Duration,
        call: impl AsyncFnOnce(&mut Member) -> T,
    ) -> Result<(Repository, T)> {
        let space = self.login.space()?;
        drop(self.replica);
        self.member = self.member.with_timeout(timeout);
        let result = call(&mut self.member).await;
        self.replica = self.member.replica(space)?;
        self.store.refresh(&self.replica)?;
        Ok((self, result))
    }

    pub(super) async fn connect(&mut self, node: &str) -> Result<Connection, MemberError> {
        let mut entry = self.member.folder().space(self.replica.space().id())?;
        (self.member.connect(&mut entry, node, &mut self.replica)).await
    }

    /// Returns the URLs of the space's hosts.
    pub(super) fn nodes(&self) -> Result<Vec<String>> {
        let entry = self.member.folder().space(self.replica.space().id())?;
        Ok(nodes_to_dial(&entry, &self.replica))
    }

    /// Returns whether the space has a host that an invite from this device can name. A host that this
    /// device knows only from someone else's invite does not count.
    pub(crate) fn has_own_host(&self) -> Result<bool> {
        Ok(!self
            .member
            .folder()
            .space(self.replica.space().id())?
            .nodes
            .is_empty())
    }

    /// Returns the URLs of the account's hosts. These can differ from the space's hosts, because a new
    /// space has no hosts until its first sync adds those of the account.
    pub(crate) fn account_hosts(&mut self) -> Result<Vec<String>> {
        let hosts = self.member.hosts()?.into_iter();
        Ok(hosts.map(|host| host.url).collect())
    }

    pub(super) fn is_removed(&self) -> bool {
        let account = self.replica.device().account().did();
        let mut history = self.replica.gatekeeper().history();
        history.is_former_member(&account) && !history.is_member(&account)
    }

    /// Returns whether the device key must be replaced because a copy of this device has written with it.
    /// Returns `false` for a revoked key, which is replaced only on request because the revocation was
    /// deliberate.
    pub(super) fn is_key_forked(&self) -> bool {
        let key = self.replica.device().did();
        let account = self.replica.device().account();
        let needs_new_key = self.store.rescue_plan(&self.replica).needs_new_key;
        let mut history = self.replica.gatekeeper().history();
        needs_new_key && history.revoked(&key, &account.did()).is_empty()
    }

    /// Recovers from a fork, in which a copy of this device wrote with the same key. Replaces the key, and
    /// restores the batches of changes that the fork withdrew. Also attaches the file contents of withdrawn
    /// batches that the folder still needs to a new record. Returns the number of restored batches and the
    /// new records. If the key is forked, the caller must disconnect first.
    pub(super) fn recover_withdrawn(&mut self) -> Result<(usize, Vec<Version>)> {
        if self.is_removed() {
            return Ok((0, Vec::new()));
        }
        if self.is_key_forked() {
            self.member.replace_device_key(&mut self.replica)?;
            self.login
                .console
                .notify(&Notice::DeviceKeyReplaced.to_string());
        }
        let plan = self.store.rescue_plan(&self.replica);
        let now = UnixTime::now();
        let plan = plan.only_forks();
        let mut records = self.store.rescue(&mut self.replica, &plan, now)?;
        records.extend(self.store.adopt(&mut self.replica, now)?);
        if !plan.batches.is_empty() {
            let changes = plural(plan.batches.len(), "change");
            let notice = format!("Restored {changes} withdrawn because this device was copied.");
            self.login.console.notify(&notice);
        }
        Ok((plan.batches.len(), records))
    }

    /// Switches to a new device key. If `rescue` is true, also restores all of this device's withdrawn
    /// batches of changes. Returns the DID of the device key and the number of restored batches. A
    /// `dry_run` changes nothing, and so returns the old key.
    pub(crate) fn reid(&mut self, rescue: bool, dry_run: bool) -> Result<(String, usize)> {
        let mut plan = self.store.rescue_plan(&self.replica);
        plan.batches.retain(|_| rescue);
        if !dry_run {
            self.member.replace_device_key(&mut self.replica)?;
            self.store
                .rescue(&mut self.replica, &plan, UnixTime::now())?;
        }
        Ok((self.replica.device().did().to_string(), plan.batches.len()))
    }
}
