//! Syncs spaces with their hosts and runs the maintenance that follows.

use clock::UnixTime;
use futures::FutureExt;
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::version::Version;

use super::account_sync::AccountSync;
use super::addresses::check_address_in;
use super::download::Downloader;
use super::gaps::report_gaps;
use super::host_notices::HostWarnings;
use super::invites::Invites;
use super::joining::Joining;
use super::mirror_check::MirrorCheck;
use super::open_spaces::Claim;
use super::registry::record_membership;
use super::shared::Shared;
use super::transfers::{PassAge, Transfers, close_after_error};
use super::{ClientError, Notice, Result, nodes_to_dial, parse_node_url};
use crate::folder::FolderError;
use crate::folder::entry::{Purpose, SpaceEntry, is_same_node};
use crate::replica::Replica;

/// The result of syncing one space with one host.
#[derive(Debug)]
pub struct SyncOutcome {
    /// The space.
    pub space: ContentId,
    /// The host's node URL, or `None` if the space has no host or could not be opened.
    pub url: Option<String>,
    /// The counts, or the reason that the sync failed.
    pub result: Result<SyncStats>,
}

impl SyncOutcome {
    /// Returns whether the device has downloaded all of the host's versions, even if the upload failed.
    pub(super) fn has_all_versions(&self) -> bool {
        self.result
            .as_ref()
            .err()
            .is_none_or(ClientError::has_downloaded_all)
    }
}

/// The counts of a completed sync.
#[derive(Clone, Copy, Debug)]
pub struct SyncStats {
    /// The host's DID.
    pub node: Did,
    /// Versions that this device now has.
    pub versions: usize,
    /// Versions received.
    pub received: usize,
    /// Versions written by maintenance.
    pub written: usize,
    /// Versions of this device that too few hosts have confirmed.
    pub unconfirmed: usize,
    /// The [lost edits](crate::LostEdit) that wait for the user's decision.
    pub lost_edits: usize,
}

/// Syncs the user's spaces once.
#[derive(Clone, Copy, Debug)]
pub(super) struct SpaceSync<'a> {
    shared: &'a Shared,
}

impl<'a> SpaceSync<'a> {
    pub(super) fn new(shared: &'a Shared) -> SpaceSync<'a> {
        SpaceSync { shared }
    }

    /// Syncs a space, and fails unless at least one host succeeds.
    pub(super) async fn sync_with_any_host(self, space: ContentId) -> Result<()> {
        let outcomes = Box::pin(self.sync(space, &[])).await?;
        let results = outcomes.into_iter().map(|outcome| outcome.result.map(drop));
        results
            .reduce(Result::or)
            .unwrap_or(Err(FolderError::NoSpace(space).into()))
    }

    /// See [`Manual::sync`](super::Manual::sync).
    pub(super) async fn sync(
        self,
        space: ContentId,
        new_nodes: &[String],
    ) -> Result<Vec<SyncOutcome>> {
        for node in new_nodes {
            parse_node_url(node)?;
        }
        self.shared.folder().space(space)?;
        let pass_age = AccountSync::new(self.shared).sync_account().await?;
        // The registry may have shown that the account left the space.
        let entries: Vec<_> = self.shared.entry(space)?.into_iter().collect();
        self.sync_spaces(entries, new_nodes, pass_age).await
    }

    /// See [`Client::sync`](super::Client::sync).
    pub(super) async fn sync_all(self) -> Result<Vec<SyncOutcome>> {
        let pass_age = AccountSync::new(self.shared).sync_account().await?;
        self.sync_spaces(self.shared.user_spaces()?, &[], pass_age)
            .await
    }

    pub(super) async fn sync_spaces(
        self,
        entries: Vec<SpaceEntry>,
        new_nodes: &[String],
        pass_age: PassAge,
    ) -> Result<Vec<SyncOutcome>> {
        let registry_size = || -> Result<_> {
            Ok(self
                .shared
                .registry()?
                .map(|registry| registry.lock().store().len()))
        };
        let registry_before = registry_size()?;
        let mut outcomes = Vec::new();
        let mut mirrors = MirrorCheck::start(self.shared)?;
        for mut entry in entries {
            let synced =
                self.sync_space(&mut entry, new_nodes, pass_age, &mut outcomes, &mut mirrors);
            // Erasing the type keeps the callers' futures within the compiler's recursion limit.
            if let Err(error) = synced.boxed().await {
                outcomes.push(SyncOutcome {
                    space: entry.space.id(),
                    url: None,
                    result: Err(error),
                });
            }
        }
        // Publish new keys and ended links now, in case this device never syncs again.
        if registry_size()? != registry_before {
            AccountSync::new(self.shared).sync_account().await?;
        }
        match mirrors.finish() {
            Ok(found) => self
                .shared
                .notify_all(found.into_iter().map(Notice::MirrorIncomplete)),
            Err(error) => self.shared.notify(Notice::Failed(error)),
        }
        Ok(outcomes)
    }

    async fn sync_space(
        self,
        entry: &mut SpaceEntry,
        new_nodes: &[String],
        pass_age: PassAge,
        outcomes: &mut Vec<SyncOutcome>,
        mirrors: &mut MirrorCheck<'_>,
    ) -> Result<()> {
        let mut replica = self.shared.claim(entry).await?;
        // An open space may lack what other processes have written. The second exchange reports a failure.
        let _ = replica.lock().sync_mirrors();
        let mut nodes = nodes_to_dial(entry, &replica.lock());
        for new in new_nodes {
            check_address_in(entry, new)?;
            match nodes.iter_mut().find(|known| is_same_node(known, new)) {
                None => nodes.push(new.clone()),
                Some(known) if new.contains('#') => known.clone_from(new),
                // A URL without a pin does not discard the known pin.
                Some(_) => {}
            }
        }
        if nodes.is_empty() {
            if mirrors.has_mirrors() {
                let statuses = replica.lock().mirror_statuses();
                if statuses.iter().any(|status| status.failure.is_none()) {
                    self.maintain(entry, &mut replica.lock())?;
                }
                Box::pin(Invites::new(self.shared).end_due_links(entry, &mut replica)).await?;
                self.finish_space(entry, &mut replica, &[], mirrors).await?;
            }
            return Err(ClientError::NoHost);
        }
        let first_outcome = outcomes.len();
        for node in nodes {
            let result = self
                .sync_with_current_key(entry, &node, &mut replica, pass_age)
                .await;
            if let Ok(stats) = &result
                && new_nodes.contains(&node)
            {
                let pinned = if node.contains('#') {
                    node.clone()
                } else {
                    format!("{node}#{}", stats.node)
                };
                self.shared.update_entry(entry, |entry| {
                    entry.add_or_repin_node(&pinned);
                })?;
            }
            if result.is_ok() {
                Box::pin(HostWarnings::new(self.shared).check_space(entry, &node)).await?;
            }
            outcomes.push(SyncOutcome {
                space: entry.space.id(),
                url: Some(node),
                result,
            });
        }
        let outcomes = &mut outcomes[first_outcome..];
        let closings =
            Box::pin(Invites::new(self.shared).end_due_links(entry, &mut replica)).await?;
        for stats in outcomes.iter_mut().flat_map(|outcome| &mut outcome.result) {
            stats.versions += closings;
            stats.written += closings;
        }
        self.finish_space(entry, &mut replica, outcomes, mirrors)
            .await?;
        self.shared
            .notify_all(Notice::for_exposed_key(&replica.lock()));
        Invites::new(self.shared).renew_links(entry, &replica).await
    }

    /// Completes the mirrors and reports gaps. `outcomes` has the result for each of the space's hosts.
    async fn finish_space(
        self,
        entry: &mut SpaceEntry,
        replica: &mut Claim,
        outcomes: &[SyncOutcome],
        mirrors: &mut MirrorCheck<'_>,
    ) -> Result<()> {
        let mut reached = Vec::new();
        let mut is_interrupted = false;
        for outcome in outcomes {
            if outcome.has_all_versions() {
                reached.extend(outcome.url.clone());
            } else if matches!(outcome.result, Err(ClientError::Sync { .. })) {
                is_interrupted = true;
            }
        }
        if mirrors.has_mirrors() && replica.lock().mirrors_files() {
            Box::pin(Downloader::new(self.shared).download_absent(entry, &reached, replica)).await;
            replica.lock().rescan_mirrors();
        }
        let mut replica = replica.lock();
        replica.sync_mirrors().map_err(FolderError::from)?;
        let is_current = outcomes.is_empty() || !reached.is_empty();
        if is_current && !is_interrupted {
            report_gaps(self.shared, &replica);
        }
        mirrors.add(&replica, is_current)
    }

    /// Syncs with one host, and starts again if the device key is replaced meanwhile.
    async fn sync_with_current_key(
        self,
        entry: &mut SpaceEntry,
        node: &str,
        replica: &mut Claim,
        pass_age: PassAge,
    ) -> Result<SyncStats> {
        loop {
            let key = replica.lock().device().did();
            let result = self.sync_with(entry, node, replica, pass_age).await;
            self.shared.replace_reused_key(&mut replica.lock())?;
            if replica.lock().device().did() == key {
                return result;
            }
        }
    }

    async fn sync_with(
        self,
        entry: &mut SpaceEntry,
        node: &str,
        replica: &mut Claim,
        pass_age: PassAge,
    ) -> Result<SyncStats> {
        let before = replica.lock().store().len();
        let mut connection = Transfers::new(self.shared)
            .pull(entry, node, replica, pass_age)
            .await?;
        let node = connection.node();
        let received = replica.lock().store().len() - before;
        let manages_files = self.shared.unawaited_files().is_some();
        let absent = if manages_files {
            Vec::new()
        } else {
            replica.lock().files().absent_files()
        };
        match connection
            .missing_files(replica, &absent, self.shared.timeout())
            .await
        {
            Ok(missing) if missing.is_empty() => {}
            Ok(missing) => self
                .shared
                .notify(Notice::FilesMissing(entry.space.id(), missing.len())),
            Err(error) => return Err(close_after_error(connection, replica, error).await),
        }
        let written = self.maintain(entry, &mut replica.lock())?;
        Transfers::new(self.shared)
            .push(connection, replica)
            .await?;
        tracing::debug!(received, written = written.len(), "synced a space");
        let replica = replica.lock();
        Ok(SyncStats {
            node,
            versions: replica.store().len(),
            received,
            written: written.len(),
            unconfirmed: replica.unconfirmed_writes().len(),
            lost_edits: replica.lost_edits().len(),
        })
    }

    /// See [`Manual::maintain`](super::Manual::maintain).
    pub(super) fn maintain(
        self,
        entry: &mut SpaceEntry,
        replica: &mut Replica,
    ) -> Result<Vec<Version>> {
        if replica.needs_key_rotation() {
            return Ok(Vec::new());
        }
        let mut written: Vec<_> = Joining::new(self.shared)
            .complete_join(entry, replica)?
            .into_iter()
            .collect();
        let maintenance = replica.maintain(UnixTime::now())?;
        written.extend(maintenance.written);
        let events = maintenance.events.into_iter();
        self.shared.notify_all(events.map(Notice::Maintenance));
        if entry.purpose == Purpose::Records
            && let Some(registry) = self.shared.registry()?
        {
            record_membership(&mut registry.lock(), entry, replica.space().current_key())?;
        }
        Ok(written)
    }
}
