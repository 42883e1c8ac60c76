//! The properties that hold after each step, and those that hold once the devices have synced.

use std::collections::BTreeMap;

use anyhow::{Result, ensure};
use minca_access::{BOXES, MEMBER_KEYS};
use minca_record::content_id::ContentId;

use super::journal::Journal;
use super::snapshot::{Content, NOTES, Replay, Snapshot, Versions};
use super::steps::{Action, Device, Mode};
use super::world::World;
use crate::network::memory_host::pair::Host;
use crate::{LossCause, Record, Version};

/// One action on one device.
pub(super) struct Transition {
    pub(super) device: Device,
    pub(super) action: Action,
    pub(super) before: Snapshot,
    pub(super) after: Snapshot,
    /// The versions that each host had when the action began.
    pub(super) hosted: [Versions; 2],
    pub(super) outage: Option<Host>,
    /// The versions that the device signed during the action.
    pub(super) signed: Versions,
}

type Snapshots = BTreeMap<Device, Snapshot>;

/// Returns whether a version is in a collection that has reductions.
pub(super) fn can_withdraw(version: &Version) -> bool {
    let collections = [
        "sys.assign",
        "sys.invite",
        "sys.remove",
        "sys.revoke",
        "sys.stepdown",
    ];
    collections.contains(&version.collection())
}

pub(super) fn check_step(world: &World, step: &Transition) -> Result<()> {
    unforced_reduction_withdraws_nothing_confirmed(world, step)?;
    hidden_content_is_kept(world, step)?;
    bulk_restore_spares_newer_work(&world.journal, step)?;
    only_the_signer_restores_unasked(world, step)?;
    device_signs_only_its_accounts_content(world, step)
}

/// Requires that the devices have synced until none of them writes.
pub(super) fn check_end(world: &World) -> Result<()> {
    let journal = &world.journal;
    let mut snapshots = world.snapshots()?;
    every_write_is_shown_replaced_or_offered(journal, &snapshots)?;
    withdrawn_work_is_offered_to_its_account(world, &snapshots)?;
    // A device that the hosts refuse, or that lacks the key, cannot show what stands.
    snapshots.retain(|device, _| world.is_active(*device));
    members_see_the_same(journal, &snapshots)?;
    confirmed_writes_are_shown(journal, &snapshots)?;
    excluded_writes_stay_out(world, &snapshots)?;
    writes_of_remaining_members_are_shown(journal, &snapshots)?;
    only_necessary_edits_are_offered(world, &snapshots)
}

/// This includes the joins, and the closing of an expired link during a sync.
fn unforced_reduction_withdraws_nothing_confirmed(world: &World, step: &Transition) -> Result<()> {
    let accepts_loss = matches!(step.action, Action::Reduce(_, mode) if mode.accepts_loss());
    if accepts_loss || !step.signed.values().any(|version| can_withdraw(version)) {
        return Ok(());
    }
    let [first, second] = &step.hosted;
    let stored = &step.before.versions;
    let before = Replay::of(&world.space, &[first, second, stored]);
    let after = Replay::of(
        &world.space,
        &[first, second, stored, &step.after.versions, &step.signed],
    );
    for (id, version) in first.iter().chain(second) {
        // A change without a cutoff needs force only if it withdraws content or an access change.
        let has_no_content = [BOXES, MEMBER_KEYS].contains(&version.collection())
            || step.after.versions.get(id).unwrap_or(version).is_stub();
        if has_no_content && matches!(step.action, Action::Reduce(_, Mode::NoCutoff)) {
            continue;
        }
        ensure!(
            !before.stands(*id) || after.stands(*id),
            "an unforced reduction withdrew a confirmed version in {}",
            version.collection()
        );
    }
    Ok(())
}

/// A record that loses its content on a device must have that content offered there. By induction
/// over the steps, the offer lasts until the record has content again.
fn hidden_content_is_kept(world: &World, step: &Transition) -> Result<()> {
    let offers = step.before.lost_edits.iter();
    let hidden = offers.filter(|(_, cause)| *cause == LossCause::Hidden);
    for record in step
        .before
        .records
        .iter()
        .chain(hidden.map(|(edit, _)| edit))
    {
        let content = Content::of(&record.body);
        ensure!(
            content == Content::Missing
                || step.after.shown(&record.key) != Content::Missing
                || step.after.offers(&record.key, &content)
                || may_erase(world, step, record),
            "{:?} erased {content:?}, which only a withdrawn edit had displaced",
            step.device
        );
    }
    Ok(())
}

/// Returns whether `record` no longer stands, or a version of it may have stood when it arrived
/// (02 §4.9).
fn may_erase(world: &World, step: &Transition, record: &Record) -> bool {
    let after = Replay::of(&world.space, &[&step.after.versions]);
    if !after.stands(record.id) {
        return true;
    }
    // A reduction can strike the one that had withdrawn a later version.
    let before = Replay::of(&world.space, &[&step.before.versions]);
    let mut versions = step.after.versions.iter();
    if versions.any(|(id, version)| {
        version.key() == record.key && after.stands(*id) && !before.stands(*id)
    }) {
        return true;
    }
    let mut arrived = step.after.versions.clone();
    arrived.retain(|id, version| {
        version.key() == record.key && !step.before.versions.contains_key(id)
    });
    let hosts = [Host::First, Host::Second].into_iter().zip(&step.hosted);
    let mut reachable = hosts.filter(|(host, _)| step.outage != Some(*host));
    reachable.any(|(_, hosted)| {
        let on_arrival = Replay::of(&world.space, &[&step.before.versions, hosted]);
        arrived.keys().any(|id| on_arrival.stands(*id))
    })
}

fn device_signs_only_its_accounts_content(world: &World, step: &Transition) -> Result<()> {
    let notes = step.signed.values();
    for version in notes.filter(|version| version.collection() == NOTES && !version.is_stub()) {
        let content = world.open(step.device, version)?;
        let writes = world.journal.writes_of(version.key(), &content);
        ensure!(
            writes
                .iter()
                .any(|write| write.device.user() == step.device.user()),
            "{:?} signed {content:?}, which its account never wrote",
            step.device
        );
    }
    Ok(())
}

fn bulk_restore_spares_newer_work(journal: &Journal, step: &Transition) -> Result<()> {
    if step.action != Action::RestoreAll {
        return Ok(());
    }
    for record in &step.before.records {
        let shown = Content::of(&record.body);
        let restored = step.after.shown(&record.key);
        let writes = journal.writes_of(&record.key, &shown);
        let lost_to_shown = step.before.lost_edits.iter().any(|(edit, _)| {
            let known = &journal.known_at_loss[&(step.device, edit.id)];
            edit.key == record.key
                && Content::of(&edit.body) == restored
                && writes.iter().any(|write| {
                    known.contains(&write.id) || is_rival(&step.before.versions, edit.id, write.id)
                })
        });
        ensure!(
            shown == restored || shown == Content::Missing || lost_to_shown,
            "a bulk restore replaced the newer {shown:?} with {restored:?}"
        );
    }
    Ok(())
}

/// Returns whether `write`, or a rescued copy of it, replaces the same version as `edit`.
fn is_rival(versions: &Versions, edit: ContentId, write: ContentId) -> bool {
    let Some((edit, write)) = versions.get(&edit).zip(versions.get(&write)) else {
        return false;
    };
    versions.values().any(|version| {
        version.key() == edit.key()
            && version.prev() == edit.prev()
            && version.created_at() == write.created_at()
    })
}

/// A device may sign another device's content only if that content stands, or if the user selects
/// it.
fn only_the_signer_restores_unasked(world: &World, step: &Transition) -> Result<()> {
    if matches!(step.action, Action::Restore(_)) {
        return Ok(());
    }
    let notes = step.signed.values();
    for version in notes.filter(|version| version.collection() == NOTES && !version.is_stub()) {
        let content = world.open(step.device, version)?;
        let mut writes = world.journal.writes_of(version.key(), &content);
        writes.retain(|write| !write.is_restore || write.id != version.id());
        if writes.iter().any(|write| write.device == step.device) {
            continue;
        }
        // A rescued version has the time of its original.
        let stored = &step.after.versions;
        let is_copy = |other: &Version| {
            let mut originals = writes.iter().filter_map(|write| stored.get(&write.id));
            other.key() == version.key()
                && !step.signed.contains_key(&other.id())
                && originals.any(|original| original.created_at() == other.created_at())
        };
        let [first, second] = &step.hosted;
        let has_stood = [stored, first, second].into_iter().any(|received| {
            let replay = Replay::of(&world.space, &[&step.before.versions, received]);
            stored
                .values()
                .any(|other| is_copy(other) && replay.stands(other.id()))
        });
        ensure!(
            has_stood,
            "{:?} signed {content:?}, a withdrawn write of another device",
            step.device
        );
    }
    Ok(())
}

fn withdrawn_work_is_offered_to_its_account(world: &World, snapshots: &Snapshots) -> Result<()> {
    for (device, snapshot) in snapshots {
        for write in &world.journal.writes {
            // Only a record's latest version has a body, so a text that is not shown is withdrawn.
            if write.device.user() == device.user()
                && matches!(write.content, Content::Text(_))
                && let Some(version) = snapshot.versions.get(&write.id)
                && !version.retain()
                && world.open(*device, version)? == write.content
            {
                ensure!(
                    snapshot.shown(&write.key) == write.content
                        || snapshot.offers(&write.key, &write.content),
                    "{device:?} hides its account's withdrawn write {:?}",
                    write.content
                );
            }
        }
    }
    Ok(())
}

fn every_write_is_shown_replaced_or_offered(
    journal: &Journal,
    snapshots: &Snapshots,
) -> Result<()> {
    for write in journal.writes.iter().filter(|write| !write.has_left) {
        let Some(snapshot) = snapshots.get(&write.device) else {
            continue;
        };
        let shown = snapshot.shown(&write.key);
        ensure!(
            shown == write.content
                || journal.is_replaced(write)
                || journal.is_settled_by_restore(write)
                || snapshot.offers(&write.key, &write.content),
            "{:?} neither shows nor offers its write {:?}, and shows {shown:?}",
            write.device,
            write.content
        );
    }
    Ok(())
}

fn members_see_the_same(journal: &Journal, snapshots: &Snapshots) -> Result<()> {
    for key in &journal.keys {
        let shown: Vec<(&Device, Content)> = snapshots
            .iter()
            .map(|(device, snapshot)| (device, snapshot.shown(key)))
            .collect();
        ensure!(
            shown.iter().all(|(_, content)| *content == shown[0].1),
            "the members see different content: {shown:?}"
        );
    }
    Ok(())
}

/// This holds even if the write's device is lost.
fn confirmed_writes_are_shown(journal: &Journal, snapshots: &Snapshots) -> Result<()> {
    for (device, snapshot) in snapshots {
        for write in &journal.writes {
            ensure!(
                !snapshot.versions.contains_key(&write.id)
                    || !journal.is_protected(write)
                    || !journal.is_uncontested(write)
                    || snapshot.shown(&write.key) == write.content,
                "{device:?} does not show {:?}, which a host confirmed before any reduction",
                write.content
            );
        }
    }
    Ok(())
}

fn excluded_writes_stay_out(world: &World, snapshots: &Snapshots) -> Result<()> {
    let journal = &world.journal;
    let Some(snapshot) = snapshots.values().next() else {
        return Ok(());
    };
    // A concurrent reduction can strike another one.
    let replay = Replay::of(&world.space, &[&snapshot.versions]);
    let reductions = journal.reductions.iter();
    let standing: Vec<_> = reductions
        .filter(|reduction| replay.stands(reduction.id))
        .collect();
    for key in &journal.keys {
        let shown = snapshot.shown(key);
        let writes = journal.writes_of(key, &shown);
        let is_excluded = |write| standing.iter().any(|reduction| reduction.excludes(write));
        // A record is also absent if none of its versions stands.
        let mut versions = snapshot.versions.values();
        ensure!(
            writes.is_empty()
                || !writes.into_iter().all(is_excluded)
                || !versions.any(|version| version.key() == key && replay.stands(version.id())),
            "the members see {shown:?}, which a reduction has excluded"
        );
    }
    Ok(())
}

/// A promotion needs no decision by the user.
fn writes_of_remaining_members_are_shown(journal: &Journal, snapshots: &Snapshots) -> Result<()> {
    for write in &journal.writes {
        if let Some(snapshot) = snapshots.get(&write.device)
            && !write.has_left
            && journal.has_kept_access(write)
            && journal.is_uncontested(write)
        {
            ensure!(
                snapshot.shown(&write.key) == write.content,
                "{:?} did not restore {:?}, although its account kept access",
                write.device,
                write.content
            );
        }
    }
    Ok(())
}

/// Repeats cause no conflict, and a device does not ask its user about hidden content that it can
/// repeat.
fn only_necessary_edits_are_offered(world: &World, snapshots: &Snapshots) -> Result<()> {
    let journal = &world.journal;
    for (device, snapshot) in snapshots {
        let key = Some(world.device_key(*device));
        let mut reductions = journal.reductions.iter();
        let is_revoked = reductions.any(|reduction| reduction.revoked_key == key);
        for (edit, cause) in &snapshot.lost_edits {
            let content = Content::of(&edit.body);
            let shown = snapshot.shown(&edit.key);
            let writes = journal.writes_of(&edit.key, &content);
            let is_own_write = writes.iter().any(|write| write.device == *device);
            let is_own_account = edit.author == world.account(device.user());
            let is_withdrawn_work = is_own_account && *cause == LossCause::Withdrawn;
            ensure!(
                edit.collection != NOTES
                    || (shown != content
                        && (is_own_write || is_withdrawn_work || shown == Content::Missing)),
                "{device:?} offers {content:?} as {cause:?}, although it shows {shown:?}"
            );
            ensure!(
                *cause != LossCause::Hidden
                    || !is_own_account
                    || is_revoked
                    || !world.may_write(*device, device.user(), None),
                "{device:?} did not repeat its account's hidden content {content:?}"
            );
        }
    }
    Ok(())
}
