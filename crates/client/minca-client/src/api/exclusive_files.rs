//! Finds the files that the account would lose by leaving a host.

use std::collections::HashSet;

use minca_record::files::{FileId, FileRef};

use super::account_sync::AccountSync;
use super::open_spaces::Claim;
use super::transfers::{PassAge, Transfers, close_after_error};
use super::{Addresses, Hosts, Result, nodes_to_dial};
use crate::folder::entry::{SpaceEntry, is_same_node};
use crate::replica::Replica;

/// The files of one space that only one host has.
#[derive(Debug)]
pub struct ExclusiveFiles {
    /// The space.
    pub entry: SpaceEntry,
    /// The files. There is at least one.
    pub files: Vec<FileRef>,
    /// Whether the account [is a guest](is_guest_at) in the space at that host.
    pub is_guest: bool,
}

impl Hosts<'_> {
    /// Returns the files of the [carried spaces](Hosts::carried_spaces) that neither this device nor
    /// another host has, except those that the host at `url` reports as missing too. A host that
    /// does not answer counts as having every file if it is that one, and as having none otherwise.
    ///
    /// # Errors
    /// [`ClientError::UnknownHost`](super::ClientError::UnknownHost), or a local failure.
    pub async fn exclusive_files(
        self,
        url: &str,
        addresses: Addresses,
    ) -> Result<Vec<ExclusiveFiles>> {
        // Other devices may have added spaces and hosts.
        AccountSync::new(self.shared).sync_account().await?;
        let (leaving, spaces) = self.carried_spaces(url, addresses)?;
        let mut exclusive = Vec::new();
        for mut entry in spaces {
            let mut replica = self.shared.claim(&entry).await?;
            replica.lock().files_mut().detect_damaged_files();
            let lost = Box::pin(self.absent_at(&mut entry, &leaving, &mut replica)).await;
            let lost = lost.unwrap_or_default();
            let mut files = replica.lock().files().absent_files();
            files.retain(|file| !lost.contains(&file.id));
            let nodes = nodes_to_dial(&entry, &replica.lock());
            for node in nodes {
                if files.is_empty() || is_same_node(&node, &leaving) {
                    continue;
                }
                let missing = Box::pin(self.absent_at(&mut entry, &node, &mut replica)).await;
                if let Ok(missing) = missing {
                    files.retain(|file| missing.contains(&file.id));
                }
            }
            if !files.is_empty() {
                exclusive.push(ExclusiveFiles {
                    is_guest: is_guest_at(&entry, &replica.lock(), &leaving),
                    entry,
                    files,
                });
            }
        }
        Ok(exclusive)
    }

    /// Exchanges records with a host, and returns the files that both it and this device lack.
    async fn absent_at(
        self,
        entry: &mut SpaceEntry,
        node: &str,
        replica: &mut Claim,
    ) -> Result<HashSet<FileId>> {
        let mut connection = Transfers::new(self.shared)
            .pull(entry, node, replica, PassAge::Established)
            .await?;
        let absent = replica.lock().files().absent_files();
        match connection
            .missing_files(replica, &absent, self.shared.timeout())
            .await
        {
            Ok(missing) => {
                connection.close(replica).await;
                Ok(missing.iter().map(|file| file.id).collect())
            }
            Err(error) => Err(close_after_error(connection, replica, error).await),
        }
    }
}

/// Returns whether the account was invited to a space at this host. The inviter's subscription then normally keeps
/// the space there.
pub fn is_guest_at(entry: &SpaceEntry, replica: &Replica, node: &str) -> bool {
    let account = replica.device().account().did().to_string();
    let state = replica.gatekeeper().history().current();
    let is_founder = (state.founders.iter()).any(|founder| founder.as_str() == Some(&account));
    !is_founder && (entry.invited_nodes.iter()).any(|invited| is_same_node(invited, node))
}
