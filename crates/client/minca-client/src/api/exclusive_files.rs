//! Finds the files that the account would lose by leaving a host.

use std::collections::HashSet;

use futures::FutureExt;
use minca_record::files::{FileId, FileRef};

use super::subscription::Hosts;
use super::unsubscribe::Addresses;
use crate::account::{Claim, nodes_to_dial};
use crate::folder::entry::{SpaceEntry, is_same_node};
use crate::network::connection::Redial;
use crate::replica::Replica;
use crate::reports::{ClientError, Result};
use crate::sync::sessions::{LinkFailures, PassAge, Visit, close_with, run_with_retries};

/// The files of one space that only one host has.
#[derive(Debug)]
pub struct ExclusiveFiles {
    /// The space.
    pub entry: SpaceEntry,
    /// The files. There is at least one.
    pub files: Vec<FileRef>,
    /// Whether the account [is a guest](is_guest_at) in the space at that host, and has no
    /// subscription there. Any subscriber may be the only payer.
    pub is_guest: bool,
}

impl Hosts<'_> {
    /// Returns the files of the [carried spaces](Hosts::carried_spaces) that neither this device
    /// nor another host has, except those that the host at `url` reports as missing too. A host
    /// that does not answer counts as having every file if it is that one, and as having none
    /// otherwise. A space to which the account has lost access at that host is skipped, because its
    /// subscription no longer hosts that space.
    ///
    /// # Errors
    /// [`ClientError::UnknownHost`], or a local failure.
    pub async fn exclusive_files(
        self,
        url: &str,
        addresses: Addresses,
    ) -> Result<Vec<ExclusiveFiles>> {
        // Other devices may have added spaces and hosts.
        self.parts.account.sync_account().await?;
        let (leaving, spaces) = self.carried_spaces(url, addresses)?;
        let is_subscriber = self.subscription_at(url)?.is_some();
        let leaving = &leaving;

        let found = run_with_retries(&spaces, |entry, _| {
            Box::pin(async move {
                let mut failures = LinkFailures::default();
                let found = self.exclusive_in(entry, leaving, is_subscriber, &mut failures);
                (found.await, failures)
            })
        });
        let found = found.boxed().await;
        found.into_iter().filter_map(Result::transpose).collect()
    }

    /// Returns the files of one space that only the host `leaving` has, if there are any.
    async fn exclusive_in(
        self,
        entry: &SpaceEntry,
        leaving: &str,
        is_subscriber: bool,
        failures: &mut LinkFailures,
    ) -> Result<Option<ExclusiveFiles>> {
        let mut replica = self.parts.spaces.claim(entry).await?;
        replica.write(|replica| -> Result<()> {
            replica.files_mut().detect_damaged_files();
            Ok(())
        })?;

        let lost = Box::pin(self.absent_at(leaving, &mut replica, None)).await;
        let transfers = &self.parts.transfers;
        if lost.as_ref().is_err_and(ClientError::ends_access)
            && Box::pin(transfers.has_lost_access(&replica, leaving)).await?
        {
            return Ok(None);
        }
        let lost = lost
            .inspect_err(|error| failures.note(leaving, error))
            .unwrap_or_default();
        let mut files = replica.read(|replica| replica.files().absent_files())?;
        files.retain(|file| !lost.contains(&file.id));

        let nodes = replica.read(|replica| nodes_to_dial(entry, replica))?;
        for node in nodes {
            if files.is_empty() || is_same_node(&node, leaving) {
                continue;
            }
            match Box::pin(self.absent_at(&node, &mut replica, Some(&files))).await {
                Ok(missing) => files.retain(|file| missing.contains(&file.id)),
                Err(error) => failures.note(&node, &error),
            }
        }
        if files.is_empty() {
            return Ok(None);
        }

        let is_invited = replica.read(|replica| is_guest_at(entry, replica, leaving))?;
        Ok(Some(ExclusiveFiles {
            entry: entry.clone(),
            files,
            is_guest: is_invited && !is_subscriber,
        }))
    }

    /// Exchanges records with a host, and returns the files that both it and this device lack. With
    /// `relied_on`, returns those of these files that the host does not prove to have.
    async fn absent_at(
        self,
        node: &str,
        replica: &mut Claim,
        relied_on: Option<&[FileRef]>,
    ) -> Result<HashSet<FileId>> {
        let timeout = self.parts.transfers.timeout();
        let mut redial = Redial::default();
        loop {
            let mut visit = Visit::new(&self.parts.transfers, replica, node, PassAge::Established);
            visit.until_level().await?;
            let mut connection = visit.into_connection().await?;

            let absent = replica.read(|replica| replica.files().absent_files())?;
            let missing = match relied_on {
                Some(files) => connection.unserved_files(replica, files, timeout).await,
                None => connection.missing_files(replica, &absent, timeout).await,
            };
            if !redial.wait(replica, &missing, timeout).await {
                let missing = close_with(connection, replica, missing).await?;
                return Ok(missing.iter().map(|file| file.id).collect());
            }
        }
    }
}

/// Returns whether the account was invited to a space at this host. The inviter's subscription then
/// normally keeps the space there.
pub fn is_guest_at(entry: &SpaceEntry, replica: &Replica, node: &str) -> bool {
    let account = replica.device().account().did().to_string();
    let state = replica.gatekeeper().history().current();
    let is_founder = state
        .founders
        .iter()
        .any(|founder| founder.as_str() == Some(&account));
    !is_founder
        && entry
            .invited_nodes
            .iter()
            .any(|invited| is_same_node(invited, node))
}
