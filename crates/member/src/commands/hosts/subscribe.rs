//! `holdfast member host use`: subscribes to a host and syncs every space with it.
//!
//! The command can resume after an interruption: each step checks the saved state first and saves
//! its result before the next step starts. The subscription's seed is generated once and saved
//! before it is first used.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clock::UnixTime;
use hosting::description::MAX_HOST_NAME_LENGTH;
use hosting::device::ParsedDescription;
use indicatif::DecimalBytes;
use minca_record::url::NodeUrl;
use zeroize::Zeroizing;

use super::carry::{
    carry_entry, close_unused_carry_spaces, no_writes, registry_entry, sync_account_space,
    sync_endpoint, update_host,
};
use super::status::{StatusOutcome, print_outcome, print_status};
use super::{UseArgs, describe, parse_origin, with_host_hint};
use crate::commands::output::{Output, display_error, display_name, escape_control, with_hint};
use crate::commands::space_sync::{
    SyncTimeouts, is_admission_denied, open_for_writing, run_maintenance, sync_space,
};
use crate::folder::MemberFolder;
use crate::folder::entry::{Purpose, SpaceEntry, pinned_url};
use crate::hosts::account_spaces;
use crate::hosts::api::HostClient;
use crate::hosts::registry::{
    RegisteredHost, carry_generation, find_host, remove_carrier, save_carrier, save_host,
};
use crate::identity::randomness::{SystemRandomness, random_bytes};
use crate::replica::Replica;

/// Maximum printed length of each field of a host's description.
const MAX_FIELD_CHARS: usize = 200;

/// Maximum number of closed carry spaces that one run skips before it fails.
const MAX_CLOSED_GENERATIONS: u64 = 8;

pub(super) async fn use_host(
    folder: &mut MemberFolder,
    args: &UseArgs,
    out: Output<'_>,
) -> Result<()> {
    let origin = parse_origin(&args.url)?;
    let client = HostClient::new(&origin);
    let (description, peer) = describe(&client, &origin, folder).await?;
    if !args.json {
        print_description(&origin, &description, out)?;
    }
    let timeouts = SyncTimeouts::new(Duration::from_secs(args.timeout));
    if let Some(registry) = registry_entry(folder)? {
        let known = find_host(&folder.replica(&registry)?, &origin);
        known.map_or(Ok(()), |known| check_host_key(&known, &description))?;
    }
    let mut registry =
        fetch_registry(folder, &pinned_url(&peer, description.did), timeouts, out).await?;

    let mut host = register_host(&mut registry, &origin, &description, peer)?;
    let subscription = client.subscription(host.host, host.subscription_key());
    let last_generation = host.generation + MAX_CLOSED_GENERATIONS;
    let attached = loop {
        let invite = create_carry_invite(folder, &mut registry, &host, out)?;
        let attached = subscription.attach(&folder.account().did(), &invite).await;
        let attached = attached.map_err(|error| with_host_hint(error, folder, Some(&host)))?;
        if attached.status.is_carrying {
            break attached;
        }
        ensure!(
            host.generation < last_generation,
            "the host accepted the carry space but does not carry it: contact its operator"
        );
        // Another device closed this generation, but its registry update has not reached this
        // device.
        let closed = account_spaces::carry_space(folder.account(), &host.host, host.generation)?;
        with_hint(remove_carrier(&mut registry, &closed.id(), UnixTime::now()))?;
        host.generation += 1;
    };
    host.update_receipt(&attached.receipt, &attached.status);
    with_hint(save_host(&mut registry, &host, UnixTime::now()))?;
    drop(registry);

    let timeouts = timeouts.with_hosting_wait();
    update_host(folder, &host, timeouts, out).await?;
    close_unused_carry_spaces(folder, timeouts, out).await?;
    let summary = sync_all_spaces(folder, &host, timeouts, args.json, out).await?;
    // Fetch the status again, since the passes have changed the host's counts.
    let response = subscription.status().await;
    let response = response.map_err(|error| with_host_hint(error, folder, Some(&host)))?;
    match args.json {
        true => print_outcome(&host, &StatusOutcome::Fresh(response.status), true, out)?,
        false => print_status(&host, &response.status, UnixTime::now().seconds(), out)?,
    }
    ensure!(
        summary.failed == 0,
        "{} of {} spaces are not yet in sync with the host: run this command again",
        summary.failed,
        summary.total
    );
    Ok(())
}

/// Prints the host's name, price and terms.
fn print_description(origin: &str, description: &ParsedDescription, out: Output<'_>) -> Result<()> {
    let sanitize =
        |text: &str| escape_control(&text.chars().take(MAX_FIELD_CHARS).collect::<String>());
    writeln!(out, "{} ({origin})", sanitize(&description.name))?;
    match &description.price {
        Some(price) => writeln!(out, "  price    {}", sanitize(price))?,
        None if description.is_free => writeln!(out, "  price    free")?,
        None => {}
    }
    if let Some(fund) = &description.fund {
        let free = description
            .limits
            .map(|limits| DecimalBytes(limits.account_bytes));
        let free = free.map(|bytes| format!(", after {bytes} for free"));
        let (per_gb, free) = (fund.pricing.per_gb, free.unwrap_or_default());
        writeln!(out, "  rate     ${per_gb} per GB a month{free}")?;
    }
    if let Some(terms) = &description.terms {
        writeln!(out, "  terms    {}", sanitize(terms))?;
    }
    Ok(())
}

/// Opens the account registry after fetching it from the host, since another device may already
/// have subscribed there.
async fn fetch_registry(
    folder: &mut MemberFolder,
    node: &str,
    timeouts: SyncTimeouts,
    out: Output<'_>,
) -> Result<Replica> {
    let mut entry = match registry_entry(folder)? {
        Some(entry) => entry,
        None => {
            let entry = SpaceEntry {
                purpose: Purpose::Registry,
                ..SpaceEntry::new(account_spaces::registry(folder.account())?, Vec::new())
            };
            folder.add_space(&entry)?;
            entry
        }
    };
    match sync_account_space(folder, &mut entry, node, timeouts, no_writes, out).await {
        Ok(_) => {}
        Err(error) if is_admission_denied(&error) => {}
        Err(error) => return Err(error.context("fetching the account registry from the host")),
    }
    open_for_writing(folder, &entry, out)
}

/// Saves the host in the registry, generating a subscription seed if the host is new.
fn register_host(
    registry: &mut Replica,
    origin: &str,
    description: &ParsedDescription,
    peer: NodeUrl,
) -> Result<RegisteredHost> {
    let now = UnixTime::now();
    let mut host = match find_host(registry, origin) {
        Some(host) => host,
        None => RegisteredHost {
            url: origin.to_owned(),
            host: description.did,
            generation: carry_generation(registry, &description.did),
            seed: Zeroizing::new(random_bytes(&mut SystemRandomness)?),
            since: now.to_string(),
            name: String::new(),
            peer: None,
            receipt: None,
        },
    };
    check_host_key(&host, description)?;
    host.name = description
        .name
        .chars()
        .take(MAX_HOST_NAME_LENGTH)
        .collect();
    host.peer = Some(peer);
    with_hint(save_host(registry, &host, now))?;
    Ok(host)
}

/// Checks that the host still has its registered key. A new key means a different host (08 §2.3).
pub(super) fn check_host_key(host: &RegisteredHost, description: &ParsedDescription) -> Result<()> {
    let url = &host.url;
    ensure!(
        host.host == description.did,
        "the host at {url} has a different key than the one this account knows. If you trust the \
         new key, run `holdfast member host leave {url} --force` and repeat this command"
    );
    Ok(())
}

/// Records the host as a carrier and creates an invite to its carry space.
fn create_carry_invite(
    folder: &mut MemberFolder,
    registry: &mut Replica,
    host: &RegisteredHost,
    out: Output<'_>,
) -> Result<String> {
    let node = sync_endpoint(host)?;
    let mut carry = open_for_writing(folder, &carry_entry(folder, host, &node)?, out)?;
    let id = carry.space().id();
    let now = UnixTime::now();
    let key = carry.space().current_key().cloned();
    let key = key.context("this device does not have the key of its carry space")?;
    let invite = account_spaces::create_invite(&mut carry, &key, now)?;
    with_hint(save_carrier(registry, &id, host, now))?;
    Ok(invite)
}

/// Counts of the spaces attempted and failed.
struct SyncSummary {
    total: usize,
    failed: usize,
}

/// Syncs every user space with the host.
async fn sync_all_spaces(
    folder: &mut MemberFolder,
    host: &RegisteredHost,
    timeouts: SyncTimeouts,
    json: bool,
    out: Output<'_>,
) -> Result<SyncSummary> {
    let node = sync_endpoint(host)?;
    let mut spaces = folder.spaces()?;
    spaces.retain(|entry| entry.purpose == Purpose::Records && entry.is_synced_with(&node));
    let mut failed = 0;
    for entry in &mut spaces {
        let mut replica = open_for_writing(folder, entry, out)?;
        let maintain =
            |entry: &mut SpaceEntry, replica: &mut Replica| run_maintenance(folder, entry, replica);
        let synced = sync_space(folder, entry, &node, &mut replica, timeouts, maintain).await;
        failed += usize::from(synced.is_err());
        if json {
            continue;
        }
        match synced {
            Ok(_) => {
                let versions = replica.store().len();
                writeln!(
                    out,
                    "  synced   {:?} (versions {versions})",
                    display_name(entry)
                )?;
            }
            Err(error) => {
                let reason = match is_admission_denied(&error) {
                    true => {
                        "the host does not store it; the subscription may be over quota".to_owned()
                    }
                    false => display_error(&error),
                };
                writeln!(out, "  failed   {:?}: {reason}", display_name(entry))?;
            }
        }
    }
    Ok(SyncSummary {
        total: spaces.len(),
        failed,
    })
}
