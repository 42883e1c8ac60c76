//! Keeping up to date what the account's hosts are to carry: with every sync.

use std::collections::BTreeSet;
use std::io::Write;

use anyhow::{Context, anyhow, ensure};
use hosting::names::CARRY_CLOSED;
use minca_record::content_id::ContentId;
use minca_record::time::parse_date_time;

use crate::clock::UnixTime;
use crate::commands::changing::explained;
use crate::commands::level::{Patience, Synced, is_not_let_in, level, renew};
use crate::commands::upkeep::Upkeep;
use crate::commands::{plain, told};
use crate::entry::{Purpose, SpaceEntry};
use crate::folder::{FolderError, MemberFolder};
use crate::hosts::own_space;
use crate::hosts::passes::{KnownSpace, bring_passes_up_to_date, close_carry_space};
use crate::hosts::registry::{UsedHost, drop_carrier, used_hosts};
use crate::replica::Replica;

/// How long a host that was left without its knowing is tried to be told (08 §10.4), in milliseconds.
const TOLD_FOR: u64 = 30 * 24 * 3600 * 1000;

/// Brings every host this account uses up to date with what it is to carry: the spaces made, joined
/// and left since, and their keys. Where that fails it is told, and the next sync does it. What comes
/// back is the patience to have with them from here on.
pub(in crate::commands) async fn keep_carried(
    folder: &mut MemberFolder,
    mut patience: Patience,
    out: &mut (dyn Write + Send),
) -> anyhow::Result<Patience> {
    // Another device may have begun with a host that only the registry at this one tells of.
    let mut seen = BTreeSet::new();
    while let Some(host) = carrying_hosts(folder)?
        .into_iter()
        .find(|host| !seen.contains(&host.key().did()))
    {
        match tell_what_to_carry(folder, &host, patience, out).await {
            Ok(is_new) if is_new => patience = patience.for_new_spaces(),
            Ok(_) => {}
            Err(error) => writeln!(out, "Could not update a host: {}", plain(&told(&error)))?,
        }
        // By its subscription: of two devices that began with a host at once one gave way, and finds out
        // here which the account has there now.
        seen.insert(host.key().did());
    }
    close_what_is_left(folder, patience, out).await?;
    Ok(patience)
}

/// Brings the passes for a host up to date, and the account's registry level with it. Whether it was
/// asked for something new.
pub(super) async fn tell_what_to_carry(
    folder: &mut MemberFolder,
    host: &UsedHost,
    mut patience: Patience,
    out: &mut (dyn Write + Send),
) -> anyhow::Result<bool> {
    let node = host
        .node()
        .context("the host does not advertise a sync endpoint")?;
    let spaces = known_spaces(folder)?;
    let mut carry = carry_entry(folder, host, &node)?;
    let url = &host.url;
    let anew = format!(
        "run `holdfast member host leave {url}`, then `holdfast member host use {url}` to subscribe again"
    );
    let write = |carry: &mut Replica| {
        ensure!(
            carry.record(CARRY_CLOSED).is_none(),
            "another device of this account left the host: {anew}"
        );
        let written = bring_passes_up_to_date(carry, &spaces, UnixTime::now());
        Ok(Upkeep {
            written: explained(written)?,
            told: Vec::new(),
        })
    };
    let synced = level_own(folder, &mut carry, &node, patience, write, out).await;
    let synced = synced.map_err(|error| match is_not_let_in(&error) {
        true => anyhow!(
            "the host rejects the carry space: another device may have left the host, or the \
             subscription has ended (see `holdfast member host status`); {anew}"
        ),
        false => error,
    });
    let synced = synced.with_context(|| format!("sending the list of spaces to {url}"))?;
    let is_new = synced.wrote > 0;
    if is_new {
        patience = patience.for_new_spaces();
    }
    sync_there(folder, &node, &spaces)?;
    if let Some(mut registry) = registry_entry(folder)? {
        let nothing = |_: &mut Replica| Ok(Upkeep::default());
        let synced = level_own(folder, &mut registry, &node, patience, nothing, out).await;
        synced.with_context(|| format!("syncing the account registry with {url}"))?;
    }
    Ok(is_new)
}

/// Brings one of the account's own spaces level with a host.
pub(super) async fn level_own(
    folder: &mut MemberFolder,
    entry: &mut SpaceEntry,
    node: &str,
    patience: Patience,
    write: impl FnOnce(&mut Replica) -> anyhow::Result<Upkeep>,
    out: &mut (dyn Write + Send),
) -> anyhow::Result<Synced> {
    let mut replica = open_own(folder, entry, out)?;
    let write = |_: &mut SpaceEntry, replica: &mut Replica| write(replica);
    level(folder, entry, node, &mut replica, patience, write).await
}

/// Opens one of the account's own spaces, to be written.
pub(super) fn open_own(
    folder: &mut MemberFolder,
    entry: &SpaceEntry,
    out: &mut (dyn Write + Send),
) -> anyhow::Result<Replica> {
    let mut replica = folder.replica(entry)?;
    if replica.needs_fresh_key() {
        renew(folder, &mut replica, out)?;
    }
    Ok(replica)
}

/// The account's registry; `None` where this device never used a host.
pub(super) fn registry_entry(folder: &MemberFolder) -> anyhow::Result<Option<SpaceEntry>> {
    match folder.space(own_space::registry(folder.account())?.id()) {
        Err(FolderError::NoSpace(_)) => Ok(None),
        entry => Ok(Some(entry?)),
    }
}

/// The hosts that carry for the account, as far as they said so.
fn carrying_hosts(folder: &MemberFolder) -> anyhow::Result<Vec<UsedHost>> {
    let Some(registry) = registry_entry(folder)? else {
        return Ok(Vec::new());
    };
    let mut hosts = used_hosts(&folder.replica(&registry)?);
    hosts.retain(|host| host.status().is_some_and(|status| status.is_carrying));
    Ok(hosts)
}

/// Whether the next sync has hosts carry what this device has.
pub(in crate::commands) fn uses_hosts(folder: &MemberFolder) -> anyhow::Result<bool> {
    Ok(!carrying_hosts(folder)?.is_empty())
}

/// The carry space of a host, taken in where it isn't yet.
pub(super) fn carry_entry(
    folder: &MemberFolder,
    host: &UsedHost,
    node: &str,
) -> anyhow::Result<SpaceEntry> {
    let space = own_space::carry_space(folder.account(), &host.host, host.generation)?;
    match folder.space(space.id()) {
        Err(FolderError::NoSpace(_)) => {
            let entry = SpaceEntry {
                purpose: Purpose::Carry,
                ..SpaceEntry::new(space, vec![node.to_owned()])
            };
            folder.add_entry(&entry)?;
            Ok(entry)
        }
        entry => Ok(entry?),
    }
}

/// The spaces that this device has passes written for: all but carry spaces.
fn known_spaces(folder: &MemberFolder) -> anyhow::Result<Vec<KnownSpace>> {
    let account = folder.account().did();
    let entries = folder.spaces()?;
    let entries = entries
        .iter()
        .filter(|entry| entry.purpose != Purpose::Carry);
    let passed = entries.map(|entry| {
        let replica = folder.replica(entry)?;
        // A host that serves the space no more can't pass on that the account left it.
        let untold = replica.holdings().unconfirmed(&replica.device().did());
        let is_former = replica.gatekeeper().history().is_former_member(&account);
        Ok(KnownSpace {
            space: replica.space().clone(),
            is_left: is_former && untold.is_empty(),
        })
    });
    passed.collect()
}

/// Has all spaces that a host carries synced there.
fn sync_there(folder: &MemberFolder, node: &str, spaces: &[KnownSpace]) -> anyhow::Result<()> {
    for passed in spaces {
        let mut entry = folder.space(passed.space.id())?;
        let is_changed = match passed.is_left {
            true => entry.drop_node(node),
            false => entry.add_node(node),
        };
        if is_changed {
            folder.save_space(&entry)?;
        }
    }
    Ok(())
}

/// Has no space synced with these nodes any more, but for carry spaces.
pub(super) fn sync_there_no_more(folder: &MemberFolder, nodes: &[String]) -> anyhow::Result<()> {
    let mut entries = folder.spaces()?;
    entries.retain(|entry| entry.purpose != Purpose::Carry);
    for mut entry in entries {
        let before = entry.nodes.len();
        for node in nodes {
            entry.drop_node(node);
        }
        if entry.nodes.len() < before {
            folder.save_space(&entry)?;
        }
    }
    Ok(())
}

/// Closes the carry spaces of hosts that the account uses no more, or uses by another subscription:
/// this device or another left while the host didn't answer, or two began with it at once.
pub(super) async fn close_what_is_left(
    folder: &mut MemberFolder,
    patience: Patience,
    out: &mut (dyn Write + Send),
) -> anyhow::Result<()> {
    let Some(registry) = registry_entry(folder)? else {
        return Ok(());
    };
    let mut registry = open_own(folder, &registry, out)?;
    let hosts = used_hosts(&registry);
    let account = folder.account();
    let in_use = hosts.iter().map(|host| {
        let space = own_space::carry_space(account, &host.host, host.generation)?;
        Ok(space.id())
    });
    let in_use: BTreeSet<ContentId> = in_use.collect::<anyhow::Result<_>>()?;
    let mut left = folder.spaces()?;
    left.retain(|entry| entry.purpose == Purpose::Carry && !in_use.contains(&entry.space.id()));
    for carry in &left {
        explained(drop_carrier(
            &mut registry,
            &carry.space.id(),
            UnixTime::now(),
        ))?;
    }
    drop(registry);
    let used: Vec<String> = hosts.iter().filter_map(UsedHost::node).collect();
    let patience = patience.for_old_spaces();
    for mut carry in left {
        let mut nodes = carry.nodes.clone();
        nodes.retain(|node| !used.contains(node));
        sync_there_no_more(folder, &nodes)?;
        close_carry(folder, &mut carry, patience, out).await?;
    }
    Ok(())
}

/// Closes a carry space, tells its host, and forgets it once that knows or will never know.
async fn close_carry(
    folder: &mut MemberFolder,
    carry: &mut SpaceEntry,
    patience: Patience,
    out: &mut (dyn Write + Send),
) -> anyhow::Result<()> {
    let mut replica = open_own(folder, carry, out)?;
    let now = UnixTime::now();
    explained(close_carry_space(&mut replica, now))?;
    let closed = replica.record(CARRY_CLOSED);
    let closed = closed.and_then(|closed| parse_date_time(closed.created_at.as_str()?));
    let mut is_over = closed.is_some_and(|closed| is_long_ago(closed, now));
    drop(replica);
    for node in carry.nodes.clone() {
        let nothing = |_: &mut Replica| Ok(Upkeep::default());
        match level_own(folder, carry, &node, patience, nothing, out).await {
            Ok(_) => is_over = true,
            // It carries nothing for it any more.
            Err(error) if is_not_let_in(&error) => is_over = true,
            Err(_) => {}
        }
    }
    if is_over {
        folder.forget_space(carry.space.id())?;
    }
    Ok(())
}

/// Whether a host that was left at `closed`, in milliseconds since 1970, is told no more.
fn is_long_ago(closed: i64, now: UnixTime) -> bool {
    let closed = u64::try_from(closed).unwrap_or_default();
    now.milliseconds().saturating_sub(closed) > TOLD_FOR
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_that_doesnt_hear_is_told_for_30_days() {
        let closed = 1_790_424_000_000;
        let after = |days: u64| UnixTime::from_milliseconds(closed + days * 24 * 3600 * 1000);
        let closed = closed as i64;
        assert!(!is_long_ago(closed, after(30)));
        assert!(is_long_ago(closed, after(31)));
    }
}
