//! Gives each host the packs (encrypted bundles of file contents) that it lacks, and handles the
//! uploads that a host refuses.

use std::collections::{HashMap, HashSet};

use anyhow::{Context, Result};
use hub_core::BlobId;
use minca_client::ClientError;
use minca_client::advanced::folder::entry::is_same_node;
use minca_client::advanced::is_guest_at;
use minca_record::files::FileId;
use minca_record::version::Version;

use super::hosts::{Hosts, ids, remaining_quota, working_files};
use crate::repository::{Repository, unsent_report};
use crate::text::address;

/// The hosts to repair during a sync. To repair a host is to upload the current file contents that
/// it lacks, as new copies if necessary.
#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) enum Repair {
    #[default]
    NoHost,
    /// A host that the user has just added, by its node URL.
    Host(String),
    AllHosts,
}

/// What the preceding sync with the hosts showed about which packs (bundles of file contents) they
/// store. [`check_hosts`] uses this to skip needless requests and uploads.
pub(crate) enum ExchangeOutcome {
    Nothing,
    /// Every host has confirmed that it stores the packs (bundles of file contents) with these ids.
    Stored(HashSet<FileId>),
    /// The sync waited for the hosts to store the packs (bundles of file contents) with these ids,
    /// and at least one pack was not stored.
    Refused(HashSet<FileId>),
}

/// Uploads the current files to a host that `hub member host use` has added, without recording or
/// changing files. Returns a sentence for each reason why hosts still lack files.
pub(crate) async fn supply_added_host(
    repository: &mut Repository,
    url: &str,
) -> Result<Vec<String>> {
    let node = repository.client.hosts().get(url)?.node();
    let repair = repair_for_added(repository, node.ok_or(ClientError::NoSyncEndpoint)?);
    let checked = check_hosts(repository, ExchangeOutcome::Nothing, &repair).await;
    repository.save_caches()?;
    repository.replica.sync_mirrors()?;
    checked?;
    Ok(unsent_report(repository)?.problems())
}

/// Decides whether to upload the current files again after subscribing to the host `node`. Returns
/// `Repair::Host` only for a new host, which this device has never asked about missing files.
pub(super) fn repair_for_added(repository: &Repository, node: String) -> Repair {
    match repository.missing_packs.at(&node) {
        None => Repair::Host(node),
        Some(_) => Repair::NoHost,
    }
}

/// Uploads to each host the packs (bundles of file contents) of the latest version that it lacks.
/// The hosts that `repair` selects also get new copies where necessary. Stores what each host still
/// lacks in `missing_packs`. A failure at one host does not stop the work on the others.
pub(crate) async fn check_hosts(
    repository: &mut Repository,
    exchanged: ExchangeOutcome,
    repair: &Repair,
) -> Result<()> {
    let nodes = repository.nodes()?;
    if nodes.is_empty() {
        return Ok(());
    }

    let blobs = repository.head_contents()?;
    let known = repository.replica.store().len();
    let mut result = Ok(());
    for node in &nodes {
        let is_repaired = match repair {
            Repair::NoHost => false,
            Repair::Host(added) => is_same_node(added, node),
            Repair::AllHosts => true,
        };
        if is_repaired {
            let files = working_files(repository);
            let repaired = Hosts::of(repository).repair(node, &blobs, &files).await;
            let context = format!("cannot store the files again at {}", address(node));
            result = result.and(repaired.context(context));
        }
    }

    let mut packs = repository.store.packs_of(&blobs);
    // After a sync, a host is known to have all of this device's records only if it is the sole
    // host and the repair above added no record. Several hosts are synced one after another, so the
    // first host may lack records that this device received from the later ones.
    let mut is_level = nodes.len() == 1 && repository.replica.store().len() == known;
    let mut refused = HashSet::new();
    match exchanged {
        ExchangeOutcome::Nothing => is_level = false,
        ExchangeOutcome::Stored(stored) => {
            let unverified = &ids(&packs) - &stored;
            packs = repository.store.packs_to_supply(&blobs, &unverified);
        }
        ExchangeOutcome::Refused(packs) => refused = packs,
    }

    for node in &nodes {
        let missing = if is_level && packs.is_empty() {
            Ok(HashSet::new())
        } else {
            let mut hosts = Hosts::of(repository);
            hosts.resend(node, &blobs, &packs, &refused).await
        };
        let noted = missing.map(|missing| repository.missing_packs.set(node, &missing));
        let context = format!("cannot check which files {} has", address(node));
        result = result.and(noted.context(context));
    }

    result
}

/// Returns the packs (bundles of file contents) that the host has refused and that no current file
/// needs. This device still offers them to the hosts, but a sync does not wait for their upload.
pub(crate) fn dispensable_packs(repository: &mut Repository) -> Result<HashSet<FileId>> {
    let blobs = blobs_if_refused(repository)?;
    let refused = repository.refused_packs();
    let needed = blobs
        .iter()
        .flat_map(|blob| repository.store.packs_needed(blob, refused));
    Ok(refused - &needed.collect())
}

/// Copies the contents of current files into new packs (bundles of file contents), if the host has
/// refused their old packs and at least a quarter of such a pack is no longer needed. Returns the
/// new records.
///
/// A stalled upload looks like a refusal, so the host may still accept the old pack later. The old
/// and the new pack would then both count towards the quota. To avoid that, a pack is replaced only
/// if the user asks for a repair, or if every host reports too little quota for the old pack.
pub(crate) async fn repack(repository: &mut Repository, repair: &Repair) -> Result<Vec<Version>> {
    let blobs = blobs_if_refused(repository)?;
    let refused = repository.refused_packs();
    let mut sparse = repository.store.sparse_packs(&blobs, refused);
    if !sparse.is_empty() && *repair != Repair::AllHosts {
        sparse = &sparse & &oversized_packs(repository).await?;
    }
    if sparse.is_empty() {
        return Ok(Vec::new());
    }
    let Repository { store, replica, .. } = repository;
    Ok(store.store_again(replica, &blobs, &sparse, &HashMap::new())?)
}

/// Returns this device's packs that exceed the remaining quota at every host of the space. Returns
/// no packs if the remaining quota at any host is unknown.
async fn oversized_packs(repository: &Repository) -> Result<HashSet<FileId>> {
    let replica = &repository.replica;
    let entry = repository.client.folder().space(replica.space().id())?;
    let mut largest_quota = None;
    for node in repository.nodes()? {
        // An account that knows this host only from an invite uses the inviter's quota. The
        // account's own subscription does not show how much of that quota remains.
        if is_guest_at(&entry, replica, &node) {
            return Ok(HashSet::new());
        }
        let Some(quota) = remaining_quota(&repository.client, &node).await else {
            return Ok(HashSet::new());
        };
        largest_quota = largest_quota.max(Some(quota));
    }
    let packs = replica.files().complete_files().into_iter();
    let oversized = packs.filter(|pack| largest_quota.is_some_and(|quota| pack.size > quota));
    Ok(oversized.map(|pack| pack.id).collect())
}

/// Forgets the refusals of packs that a host has confirmed since. Returns the content hashes of all
/// current files if a refusal remains, and otherwise an empty set.
fn blobs_if_refused(repository: &mut Repository) -> Result<HashSet<BlobId>> {
    repository.forget_confirmed_refusals();
    if repository.refused_packs().is_empty() {
        return Ok(HashSet::new());
    }
    repository.head_contents()
}
