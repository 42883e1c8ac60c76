//! Exchanges records and packs with the hosts, and repairs the effects of copied devices.

use std::pin::pin;
use std::time::Duration;

use anyhow::{Error, Result, anyhow};
use client_cli::member::take_messages;
use clock::UnixTime;
use minca_client::api::{HostInfo, Notice, SyncOutcome, nodes_to_dial};
use minca_client::client::Connection;
use minca_client::{Member, MemberError};
use minca_record::version::Version;

use super::{Repository, Summary};
use crate::console::{Progress, count};

pub(super) const REMOVED: &str = "this account was removed from the shared folder, so it no longer \
    syncs. The files and the history on this device remain readable";

/// A rescue or a record needs another exchange, and one can follow from the other.
const MAX_ROUNDS: usize = 4;

/// The options of an exchange with the hosts.
#[derive(Clone)]
pub(crate) struct SyncOptions {
    /// A host to subscribe to first.
    pub(crate) host: Option<HostInfo>,
    /// The time after which a host that makes no progress is given up.
    pub(crate) timeout: Duration,
}

impl Default for SyncOptions {
    fn default() -> SyncOptions {
        SyncOptions {
            host: None,
            timeout: Duration::from_secs(60),
        }
    }
}

/// The result of a successful sync.
pub(crate) struct Synced {
    /// The number of local changes.
    pub(crate) recorded: usize,
    /// The number of files written or removed.
    pub(crate) updated: usize,
    /// The number of this device's withdrawn batches that returned to head.
    pub(crate) rescued: usize,
    pub(crate) hosts: Vec<String>,
    pub(crate) summary: Summary,
}

impl Repository {
    /// Exchanges with the hosts, records, uploads the result and checks out head. A pinned tree only
    /// exchanges. Each step runs even if an earlier one failed.
    pub(crate) async fn sync(mut self, options: &SyncOptions) -> Result<(Repository, Synced)> {
        let mut options = options.clone();
        let (mut recorded, mut rescued, mut failure) = (Ok(0), 0, None);
        for round in 0..MAX_ROUNDS {
            // Exchange first, so that nothing is encrypted with a key that a removed member has.
            (self, failure) = Box::pin(self.exchange(&options)).await?;
            options.host.take_if(|_| failure.is_none());
            // Keeps `status` current. The last save reports any error.
            self.save_caches().ok();
            failure = failure.or(Box::pin(self.download(options.timeout)).await.err());
            let known = self.replica.store().len();
            match self.repair() {
                Ok((batches, _)) => rescued += batches,
                Err(error) => failure = failure.or(Some(error)),
            }
            if recorded.is_err() {
                // The exchange may have brought the membership, key or version that was missing.
                self.load_index()?;
            }
            if round == 0 || recorded.is_err() {
                recorded = self.record_unless_pinned();
                self.save_caches().ok();
            }
            if self.replica.store().len() == known {
                break;
            }
        }
        if self.is_removed() {
            // A checkout would undo the account's own last changes.
            self.save_caches()?;
            return Err(anyhow!(REMOVED));
        }
        let updated = if self.index.is_pinned() {
            Ok(0)
        } else {
            self.checkout(None, false)
        };
        let summary = self.save_caches();
        let warn = |error| self.login.console.warn(self.login.console.explain(error));
        if let Some(failure) = failure {
            let context = match recorded {
                Ok(1..) => "local changes are recorded, but the sync with the host failed",
                _ => "the sync with the host failed",
            };
            recorded.and(updated).map_err(warn).ok();
            return Err(failure.context(context));
        }
        let (recorded, updated) = match (recorded, updated) {
            (Err(error), Err(blocked)) => {
                warn(blocked.context("the files were not updated"));
                return Err(error);
            }
            (recorded, updated) => (recorded?, updated?),
        };
        self.replica.sync_mirrors()?;
        let synced = Synced {
            recorded,
            updated,
            rescued,
            hosts: self.nodes()?,
            summary: summary?,
        };
        Ok((self, synced))
    }

    fn record_unless_pinned(&mut self) -> Result<usize> {
        self.resume_checkout()?;
        if self.index.is_pinned() {
            Ok(0)
        } else {
            Ok(self.record()?.changes.len())
        }
    }

    /// Syncs the account and the space's records, and uploads packs. Also returns a host's failure.
    pub(crate) async fn exchange(
        self,
        options: &SyncOptions,
    ) -> Result<(Repository, Option<Error>)> {
        let space = self.login.space()?;
        let call = async |member: &mut Member| {
            let mut uploaded = member.upload_progress();
            let mut progress = Progress::bytes("Uploading");
            let mut outcomes = pin!(async {
                match &options.host {
                    Some(host) => Box::pin(member.subscribe(host)).await,
                    None => Box::pin(member.sync(space, &[])).await,
                }
            });
            loop {
                tokio::select! {
                    outcomes = &mut outcomes => return outcomes,
                    Ok(()) = uploaded.changed() => {
                        let (done, total) = *uploaded.borrow_and_update();
                        progress.set(done, total);
                    }
                }
            }
        };
        let (mut repository, outcomes) = self.with_member(options.timeout, call).await?;
        let host_error = |outcome: SyncOutcome| match outcome.result {
            Err(MemberError::NoHost) => None,
            result => result.err().filter(|_| outcome.space == space),
        };
        let error = outcomes.map_or_else(Some, |all| all.into_iter().find_map(host_error));
        let is_incomplete = repository.member.notices().iter().any(Notice::is_failure);
        // An unreachable host also fails the account's own sync.
        let cause = error.as_ref().map(ToString::to_string);
        for message in take_messages(&mut repository.member) {
            if cause.as_ref().is_none_or(|cause| !message.contains(cause)) {
                repository.login.console.notify(&message);
            }
        }
        let incomplete = || is_incomplete.then(|| anyhow!("see the messages above"));
        Ok((repository, error.map(Error::from).or_else(incomplete)))
    }

    /// Closes the replica during `call`, because [`Member`] opens its own.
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
        self.store.refresh(&mut self.replica)?;
        Ok((self, result))
    }

    /// Downloads the missing packs that any host has.
    async fn download(&mut self, timeout: Duration) -> Result<()> {
        let mut result = Ok(());
        for node in self.nodes()? {
            if self.store.missing_packs(&mut self.replica).is_empty() {
                break;
            }
            result = async {
                let mut connection = self.connect(&node).await?;
                let fetched = self.fetch_packs(&mut connection, timeout).await;
                connection.close(&mut self.replica).await;
                fetched
            }
            .await;
        }
        result
    }

    pub(super) async fn fetch_packs(
        &mut self,
        connection: &mut Connection,
        timeout: Duration,
    ) -> Result<()> {
        let mut progress = Progress::bytes("Downloading");
        let report = |done, total| progress.set(done, total);
        let fetch = (self.store).fetch_packs(connection, &mut self.replica, timeout, report);
        Ok(fetch.await.map(drop)?)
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

    /// Returns the URLs of the account's hosts. A new space gets them with its first sync.
    pub(crate) fn account_hosts(&mut self) -> Result<Vec<String>> {
        let hosts = self.member.hosts()?.into_iter();
        Ok(hosts.map(|host| host.url).collect())
    }

    pub(super) fn is_removed(&self) -> bool {
        let account = self.replica.device().account().did();
        let mut history = self.replica.gatekeeper().history();
        history.is_former_member(&account) && !history.is_member(&account)
    }

    /// Returns whether a copy of this device has made its key unusable. A revoked key is replaced
    /// only on request, since the revocation was deliberate.
    pub(super) fn is_key_forked(&self) -> bool {
        let (key, account) = (self.replica.device().did(), self.replica.device().account());
        let needs_new_key = self.store.rescue_plan(&self.replica).needs_new_key;
        let mut history = self.replica.gatekeeper().history();
        needs_new_key && history.revoked(&key, &account.did()).is_empty()
    }

    /// Replaces a forked key, rescues the batches that the fork withdrew, and adopts packs. Returns
    /// the number of rescued batches and the new records. Disconnect first if the key is forked.
    pub(super) fn repair(&mut self) -> Result<(usize, Vec<Version>)> {
        if self.is_removed() {
            return Ok((0, Vec::new()));
        }
        if self.is_key_forked() {
            self.member.replace_device_key(&mut self.replica)?;
            (self.login.console).notify(&Notice::DeviceKeyReplaced.to_string());
        }
        let (plan, now) = (self.store.rescue_plan(&self.replica), UnixTime::now());
        let plan = plan.only_forks();
        let mut records = self.store.rescue(&mut self.replica, &plan, now)?;
        records.extend(self.store.adopt(&mut self.replica, now)?);
        if !plan.batches.is_empty() {
            let changes = count(plan.batches.len(), "change");
            let notice = format!("Restored {changes} withdrawn because this device was copied.");
            self.login.console.notify(&notice);
        }
        Ok((plan.batches.len(), records))
    }

    /// Switches to a new device key, and optionally rescues all of this device's withdrawn batches.
    /// Returns the key and the number of batches.
    pub(crate) fn reid(&mut self, rescue: bool, dry_run: bool) -> Result<(String, usize)> {
        let mut plan = self.store.rescue_plan(&self.replica);
        plan.batches.retain(|_| rescue);
        if !dry_run {
            self.member.replace_device_key(&mut self.replica)?;
            (self.store).rescue(&mut self.replica, &plan, UnixTime::now())?;
        }
        Ok((self.replica.device().did().to_string(), plan.batches.len()))
    }
}
