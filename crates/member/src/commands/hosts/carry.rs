//! Keeps each host's carry space up to date with the account's spaces. Runs on every sync.

use std::collections::BTreeSet;

use anyhow::{Context, Result, anyhow, ensure};
use clock::UnixTime;
use hosting::constants::CARRY_CLOSED;
use minca_record::content_id::ContentId;
use minca_record::time::parse_date_time;

use crate::commands::output::{Output, display_error, with_hint};
use crate::commands::space_sync::{
    SyncReport, SyncTimeouts, WriteOutcome, is_admission_denied, open_for_writing, sync_space,
};
use crate::folder::entry::{Purpose, SpaceEntry};
use crate::folder::{FolderError, MemberFolder};
use crate::hosts::account_spaces;
use crate::hosts::passes::{KnownSpace, close_carry_space, update_passes};
use crate::hosts::registry::{RegisteredHost, list_hosts, remove_carrier};
use crate::replica::Replica;

pub(super) const NO_SYNC_ENDPOINT: &str = "the host does not advertise a sync endpoint";

/// How long to keep trying to notify a host that the account has left it (08 §10.4).
const CLOSE_RETRY_PERIOD_MS: u64 = 30 * 24 * 3600 * 1000;

/// Updates the passes at each of the account's hosts for spaces that were created, joined, left or
/// rekeyed. A failure is printed and retried by the next sync. Returns the timeouts to use with
/// these hosts afterwards.
pub(crate) async fn update_hosts(
    folder: &mut MemberFolder,
    mut timeouts: SyncTimeouts,
    out: Output<'_>,
) -> Result<SyncTimeouts> {
    // Reload the list each time: syncing the registry may reveal a host added by another device.
    let mut updated = BTreeSet::new();
    while let Some(host) = active_hosts(folder)?
        .into_iter()
        .find(|host| !updated.contains(&host.subscription_key().did()))
    {
        match update_host(folder, &host, timeouts, out).await {
            Ok(has_new_passes) if has_new_passes => timeouts = timeouts.with_hosting_wait(),
            Ok(_) => {}
            Err(error) => writeln!(out, "Could not update a host: {}", display_error(&error))?,
        }
        // Keyed by subscription. If two devices subscribed concurrently, the device whose
        // subscription was superseded picks up the winning one here.
        updated.insert(host.subscription_key().did());
    }
    close_unused_carry_spaces(folder, timeouts, out).await?;
    Ok(timeouts)
}

/// Updates one host's passes and syncs the account registry with it. Returns whether any pass
/// changed.
pub(super) async fn update_host(
    folder: &mut MemberFolder,
    host: &RegisteredHost,
    mut timeouts: SyncTimeouts,
    out: Output<'_>,
) -> Result<bool> {
    let node = sync_endpoint(host)?;
    let spaces = known_spaces(folder)?;
    let mut carry = carry_entry(folder, host, &node)?;
    let url = &host.url;
    let resubscribe_hint = format!(
        "run `holdfast member host leave {url}`, then `holdfast member host use {url}` to subscribe again"
    );
    let write = |carry: &mut Replica| {
        ensure!(
            carry.record(CARRY_CLOSED).is_none(),
            "another device of this account left the host: {resubscribe_hint}"
        );
        let written = update_passes(carry, &spaces, UnixTime::now());
        Ok(WriteOutcome {
            written: with_hint(written)?,
            messages: Vec::new(),
        })
    };
    let synced = sync_account_space(folder, &mut carry, &node, timeouts, write, out).await;
    let synced = synced.map_err(|error| match is_admission_denied(&error) {
        true => anyhow!(
            "the host rejects the carry space: another device may have left the host, or the \
             subscription has ended (see `holdfast member host status`); {resubscribe_hint}"
        ),
        false => error,
    });
    let synced = synced.with_context(|| format!("sending the list of spaces to {url}"))?;
    let has_new_passes = synced.written > 0;
    if has_new_passes {
        timeouts = timeouts.with_hosting_wait();
    }
    update_space_nodes(folder, &node, &spaces)?;
    if let Some(mut registry) = registry_entry(folder)? {
        let synced =
            sync_account_space(folder, &mut registry, &node, timeouts, no_writes, out).await;
        synced.with_context(|| format!("syncing the account registry with {url}"))?;
    }
    Ok(has_new_passes)
}

/// Syncs an account space (the registry or a carry space) with a host.
pub(super) async fn sync_account_space(
    folder: &mut MemberFolder,
    entry: &mut SpaceEntry,
    node: &str,
    timeouts: SyncTimeouts,
    write: impl FnOnce(&mut Replica) -> Result<WriteOutcome>,
    out: Output<'_>,
) -> Result<SyncReport> {
    let mut replica = open_for_writing(folder, entry, out)?;
    let write = |_: &mut SpaceEntry, replica: &mut Replica| write(replica);
    sync_space(folder, entry, node, &mut replica, timeouts, write).await
}

/// The `write` argument of [`sync_account_space`] for a sync without local writes.
pub(super) fn no_writes(_: &mut Replica) -> Result<WriteOutcome> {
    Ok(WriteOutcome::default())
}

/// Returns the pinned URL of the host's sync endpoint.
pub(super) fn sync_endpoint(host: &RegisteredHost) -> Result<String> {
    host.node().context(NO_SYNC_ENDPOINT)
}

/// Returns the account registry, or `None` if this device has never used a host.
pub(super) fn registry_entry(folder: &MemberFolder) -> Result<Option<SpaceEntry>> {
    match folder.space(account_spaces::registry(folder.account())?.id()) {
        Err(FolderError::NoSpace(_)) => Ok(None),
        entry => Ok(Some(entry?)),
    }
}

/// Returns the hosts whose last known status shows an attached carry space.
fn active_hosts(folder: &MemberFolder) -> Result<Vec<RegisteredHost>> {
    let Some(registry) = registry_entry(folder)? else {
        return Ok(Vec::new());
    };
    let mut hosts = list_hosts(&folder.replica(&registry)?);
    hosts.retain(|host| host.last_status().is_some_and(|status| status.is_carrying));
    Ok(hosts)
}

/// Returns whether the next sync uploads this device's spaces to at least one host.
pub(crate) fn uses_hosts(folder: &MemberFolder) -> Result<bool> {
    Ok(!active_hosts(folder)?.is_empty())
}

/// Returns the host's carry space, adding it to the folder if necessary.
pub(super) fn carry_entry(
    folder: &MemberFolder,
    host: &RegisteredHost,
    node: &str,
) -> Result<SpaceEntry> {
    let space = account_spaces::carry_space(folder.account(), &host.host, host.generation)?;
    match folder.space(space.id()) {
        Err(FolderError::NoSpace(_)) => {
            let entry = SpaceEntry {
                purpose: Purpose::Carry,
                ..SpaceEntry::new(space, vec![node.to_owned()])
            };
            folder.add_space(&entry)?;
            Ok(entry)
        }
        entry => Ok(entry?),
    }
}

/// Returns the spaces that need passes, which is all except carry spaces.
fn known_spaces(folder: &MemberFolder) -> Result<Vec<KnownSpace>> {
    let account = folder.account().did();
    let entries = folder.spaces()?;
    let entries = entries
        .iter()
        .filter(|entry| entry.purpose != Purpose::Carry);
    let known = entries.map(|entry| {
        let replica = folder.replica(entry)?;
        // Keep the pass until the host has stored the change that leaves the space. Otherwise the
        // host would drop the space before it could relay that change to the other members.
        let unconfirmed = replica.store().unconfirmed(&replica.device().did());
        let is_former = replica.gatekeeper().history().is_former_member(&account);
        Ok(KnownSpace {
            space: replica.space().clone(),
            has_left: is_former && unconfirmed.is_empty(),
        })
    });
    known.collect()
}

/// Adds `node` to each current space and removes it from each space that the account has left.
fn update_space_nodes(folder: &MemberFolder, node: &str, spaces: &[KnownSpace]) -> Result<()> {
    for known in spaces {
        let mut entry = folder.space(known.space.id())?;
        let is_changed = match known.has_left {
            true => entry.remove_node(node),
            false => entry.add_node(node),
        };
        if is_changed {
            folder.save_space(&entry)?;
        }
    }
    Ok(())
}

/// Removes `nodes` from every space except carry spaces.
pub(super) fn remove_nodes_from_spaces(folder: &MemberFolder, nodes: &[String]) -> Result<()> {
    let mut entries = folder.spaces()?;
    entries.retain(|entry| entry.purpose != Purpose::Carry);
    for mut entry in entries {
        let before = entry.nodes.len();
        for node in nodes {
            entry.remove_node(node);
        }
        if entry.nodes.len() < before {
            folder.save_space(&entry)?;
        }
    }
    Ok(())
}

/// Closes the carry spaces that no current subscription uses. These remain after a device leaves an
/// unreachable host, or after two devices subscribe concurrently.
pub(super) async fn close_unused_carry_spaces(
    folder: &mut MemberFolder,
    timeouts: SyncTimeouts,
    out: Output<'_>,
) -> Result<()> {
    let Some(registry) = registry_entry(folder)? else {
        return Ok(());
    };
    let mut registry = open_for_writing(folder, &registry, out)?;
    let hosts = list_hosts(&registry);
    let account = folder.account();
    let in_use = hosts.iter().map(|host| {
        let space = account_spaces::carry_space(account, &host.host, host.generation)?;
        Ok(space.id())
    });
    let in_use: BTreeSet<ContentId> = in_use.collect::<Result<_>>()?;
    let mut unused = folder.spaces()?;
    unused.retain(|entry| entry.purpose == Purpose::Carry && !in_use.contains(&entry.space.id()));
    for carry in &unused {
        with_hint(remove_carrier(
            &mut registry,
            &carry.space.id(),
            UnixTime::now(),
        ))?;
    }
    drop(registry);
    let used: Vec<String> = hosts.iter().filter_map(RegisteredHost::node).collect();
    let timeouts = timeouts.without_hosting_wait();
    for mut carry in unused {
        let mut nodes = carry.nodes.clone();
        nodes.retain(|node| !used.contains(node));
        remove_nodes_from_spaces(folder, &nodes)?;
        close_and_notify(folder, &mut carry, timeouts, out).await?;
    }
    Ok(())
}

/// Closes a carry space and notifies its host. Deletes the local copy once the host has been
/// notified or the retry period has expired.
async fn close_and_notify(
    folder: &mut MemberFolder,
    carry: &mut SpaceEntry,
    timeouts: SyncTimeouts,
    out: Output<'_>,
) -> Result<()> {
    let mut replica = open_for_writing(folder, carry, out)?;
    let now = UnixTime::now();
    with_hint(close_carry_space(&mut replica, now))?;
    let closed = replica.record(CARRY_CLOSED);
    let closed = closed.and_then(|closed| parse_date_time(closed.created_at.as_str()?));
    let mut can_forget = closed.is_some_and(|closed| retry_period_expired(closed, now));
    drop(replica);
    for node in carry.nodes.clone() {
        match sync_account_space(folder, carry, &node, timeouts, no_writes, out).await {
            Ok(_) => can_forget = true,
            // The host has already dropped the carry space.
            Err(error) if is_admission_denied(&error) => can_forget = true,
            Err(_) => {}
        }
    }
    if can_forget {
        folder.remove_space(carry.space.id())?;
    }
    Ok(())
}

/// Returns whether to stop notifying a host that was left at `closed_at` (Unix milliseconds).
fn retry_period_expired(closed_at: i64, now: UnixTime) -> bool {
    let closed_at = u64::try_from(closed_at).unwrap_or_default();
    now.milliseconds().saturating_sub(closed_at) > CLOSE_RETRY_PERIOD_MS
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unreachable_host_is_retried_for_30_days() {
        let closed_at = 1_790_424_000_000;
        let after = |days: u64| UnixTime::from_milliseconds(closed_at + days * 24 * 3600 * 1000);
        let closed_at = closed_at as i64;
        assert!(!retry_period_expired(closed_at, after(30)));
        assert!(retry_period_expired(closed_at, after(31)));
    }
}
