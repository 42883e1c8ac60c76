//! `holdfast member host use`: from nothing, or from wherever it was cut off, to spaces that are level
//! with the host.
//!
//! Each step is kept before the next begins, and looks at what is kept first. The subscription's seed
//! is drawn once and kept before anyone hears of it.

use std::io::Write;
use std::time::Duration;

use anyhow::{Context, ensure};
use hosting::description::MAX_HOST_NAME;
use hosting::device::DescribedHost;
use minca_record::url::NodeUrl;
use zeroize::Zeroizing;

use super::carrying::{
    carry_entry, close_what_is_left, level_own, open_own, registry_entry, tell_what_to_carry,
};
use super::standing::{Standing, tell, tell_status};
use super::{UseArgs, describe, typed_origin, with_advice};
use crate::clock::UnixTime;
use crate::commands::changing::explained;
use crate::commands::level::{Patience, is_not_let_in, level, renew};
use crate::commands::upkeep::{Upkeep, upkeep};
use crate::commands::{name, plain, told};
use crate::entry::{Purpose, SpaceEntry};
use crate::folder::{MemberFolder, pinned};
use crate::hosts::call::HostClient;
use crate::hosts::own_space;
use crate::hosts::registry::{
    UsedHost, carry_generation, drop_carrier, keep_carrier, keep_host, used_host,
};
use crate::randomness::{SystemRandomness, random_bytes};
use crate::replica::Replica;

/// What a host says of itself is cut off here, in characters.
const MAX_SHOWN: usize = 200;

/// Closed carry spaces skipped in one run.
const MAX_CLOSED_GENERATIONS: u64 = 8;

pub(super) async fn use_host(
    folder: &mut MemberFolder,
    args: &UseArgs,
    out: &mut (dyn Write + Send),
) -> anyhow::Result<()> {
    let origin = typed_origin(&args.url)?;
    let client = HostClient::new(&origin);
    let (described, peer) = describe(&client, &origin, folder).await?;
    if !args.json {
        tell_description(&origin, &described, out)?;
    }
    let patience = Patience::new(Duration::from_secs(args.timeout));
    if let Some(registry) = registry_entry(folder)? {
        let known = used_host(&folder.replica(&registry)?, &origin);
        known.map_or(Ok(()), |known| check_did(&known, &described))?;
    }
    let mut registry = registry_of(folder, &pinned(&peer, described.did), patience, out).await?;

    let mut host = keep_seed(&mut registry, &origin, &described, peer)?;
    let subscriber = client.subscriber(host.host, host.key());
    let last_generation = host.generation + MAX_CLOSED_GENERATIONS;
    let attached = loop {
        let invite = keep_invite(folder, &mut registry, &host, out)?;
        let attached = subscriber.attach(&folder.account().did(), &invite).await;
        let attached = attached.map_err(|error| with_advice(error, folder, Some(&host)))?;
        if attached.status.is_carrying {
            break attached;
        }
        ensure!(
            host.generation < last_generation,
            "the host accepted the carry space but does not carry it: contact its operator"
        );
        // Another device closed this generation, and this one has not seen its registry.
        let closed = own_space::carry_space(folder.account(), &host.host, host.generation)?;
        explained(drop_carrier(&mut registry, &closed.id(), UnixTime::now()))?;
        host.generation += 1;
    };
    host.take_receipt(&attached.receipt, &attached.status);
    explained(keep_host(&mut registry, &host, UnixTime::now()))?;
    drop(registry);

    let patience = patience.for_new_spaces();
    tell_what_to_carry(folder, &host, patience, out).await?;
    close_what_is_left(folder, patience, out).await?;
    let level = level_all(folder, &host, patience, args.json, out).await?;
    // What the host counts is new since the passes came.
    let said = subscriber.status().await;
    let said = said.map_err(|error| with_advice(error, folder, Some(&host)))?;
    match args.json {
        true => tell(&host, &Standing::Now(said.status), true, out)?,
        false => tell_status(&host, &said.status, UnixTime::now().seconds(), out)?,
    }
    ensure!(
        level.failed == 0,
        "{} of {} spaces are not yet in sync with the host: run this command again",
        level.failed,
        level.all
    );
    Ok(())
}

/// What a host says of itself, before anything is asked of it.
fn tell_description(
    origin: &str,
    described: &DescribedHost,
    out: &mut (dyn Write + Send),
) -> anyhow::Result<()> {
    let shown = |text: &str| plain(&text.chars().take(MAX_SHOWN).collect::<String>());
    writeln!(out, "{} ({origin})", shown(&described.name))?;
    match &described.price {
        Some(price) => writeln!(out, "  price    {}", shown(price))?,
        None if described.is_free => writeln!(out, "  price    free")?,
        None => {}
    }
    if let Some(terms) = &described.terms {
        writeln!(out, "  terms    {}", shown(terms))?;
    }
    Ok(())
}

/// The account's registry, with what its other devices wrote there if the host has it: they may use
/// the host already.
async fn registry_of(
    folder: &mut MemberFolder,
    node: &str,
    patience: Patience,
    out: &mut (dyn Write + Send),
) -> anyhow::Result<Replica> {
    let mut entry = match registry_entry(folder)? {
        Some(entry) => entry,
        None => {
            let entry = SpaceEntry {
                purpose: Purpose::Registry,
                ..SpaceEntry::new(own_space::registry(folder.account())?, Vec::new())
            };
            folder.add_entry(&entry)?;
            entry
        }
    };
    let nothing = |_: &mut Replica| Ok(Upkeep::default());
    match level_own(folder, &mut entry, node, patience, nothing, out).await {
        Ok(_) => {}
        Err(error) if is_not_let_in(&error) => {}
        Err(error) => return Err(error.context("fetching the account registry from the host")),
    }
    open_own(folder, &entry, out)
}

/// The host as the registry has it, kept there with a fresh seed where it is new.
fn keep_seed(
    registry: &mut Replica,
    origin: &str,
    described: &DescribedHost,
    peer: NodeUrl,
) -> anyhow::Result<UsedHost> {
    let now = UnixTime::now();
    let mut host = match used_host(registry, origin) {
        Some(host) => host,
        None => UsedHost {
            url: origin.to_owned(),
            host: described.did,
            generation: carry_generation(registry, &described.did),
            seed: Zeroizing::new(random_bytes(&mut SystemRandomness)?),
            since: now.to_string(),
            name: String::new(),
            peer: None,
            receipt: None,
        },
    };
    check_did(&host, described)?;
    host.name = described.name.chars().take(MAX_HOST_NAME).collect();
    host.peer = Some(peer);
    explained(keep_host(registry, &host, now))?;
    Ok(host)
}

/// Whether the host that answers is the one that is used: a new key is a new host (08 §2.3).
fn check_did(host: &UsedHost, described: &DescribedHost) -> anyhow::Result<()> {
    let url = &host.url;
    ensure!(
        host.host == described.did,
        "the host at {url} has a different key than the one this account knows. If you trust the \
         new key, run `holdfast member host leave {url} --force` and repeat this command"
    );
    Ok(())
}

/// Records the host as a carrier and makes an invite to its carry space.
fn keep_invite(
    folder: &mut MemberFolder,
    registry: &mut Replica,
    host: &UsedHost,
    out: &mut (dyn Write + Send),
) -> anyhow::Result<String> {
    let node = host
        .node()
        .context("the host does not advertise a sync endpoint")?;
    let mut carry = open_own(folder, &carry_entry(folder, host, &node)?, out)?;
    let id = carry.space().id();
    let now = UnixTime::now();
    let key = carry.space().current_key().cloned();
    let key = key.context("this device does not have the key of its carry space")?;
    let invite = own_space::invite_to(&mut carry, &key, now)?;
    explained(keep_carrier(registry, &id, host, now))?;
    Ok(invite)
}

/// How many spaces were to be brought level, and how many weren't.
struct Level {
    all: usize,
    failed: usize,
}

/// Brings every space level with the host.
async fn level_all(
    folder: &mut MemberFolder,
    host: &UsedHost,
    patience: Patience,
    json: bool,
    out: &mut (dyn Write + Send),
) -> anyhow::Result<Level> {
    let node = host
        .node()
        .context("the host does not advertise a sync endpoint")?;
    let mut spaces = folder.spaces()?;
    spaces.retain(|entry| entry.purpose == Purpose::Records && entry.is_synced_with(&node));
    let mut failed = 0;
    for entry in &mut spaces {
        let mut replica = folder.replica(entry)?;
        if replica.needs_fresh_key() {
            renew(folder, &mut replica, out)?;
        }
        let keep = |entry: &mut SpaceEntry, replica: &mut Replica| upkeep(folder, entry, replica);
        let synced = level(folder, entry, &node, &mut replica, patience, keep).await;
        failed += usize::from(synced.is_err());
        if json {
            continue;
        }
        match synced {
            Ok(_) => {
                let held = replica.holdings().len();
                writeln!(out, "  synced   {:?} (versions {held})", name(entry))?;
            }
            Err(error) => {
                let why = match is_not_let_in(&error) {
                    true => {
                        "the host does not carry it; the subscription may be over quota".to_owned()
                    }
                    false => plain(&told(&error)),
                };
                writeln!(out, "  failed   {:?}: {why}", name(entry))?;
            }
        }
    }
    Ok(Level {
        all: spaces.len(),
        failed,
    })
}
