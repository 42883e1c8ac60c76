//! The rescue: restores the lost edits that need no decision by the user, and reports the others (decision 0053).
//!
//! The rescue signs only content that this device's account wrote. A rescued version keeps its `createdAt`. Readers
//! then see the record's source, so a rescue that was interrupted or completed can always run again.

use std::collections::BTreeSet;

use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::json::Value;
use minca_record::requirement::ACCESS_COLLECTIONS;
use minca_record::version::Version;

use super::forks::OwnForks;
use super::history::{LossCause, repetition};
use super::{Maintenance, MaintenanceEvent, Replica, WriteError};
use crate::storage::local_store::DatabaseError;
use crate::sync::gatekeeper::author_account;
use crate::sync::lost_edits::{
    RecordVersions, erase_obsolete, is_restorable, is_same_write, outranks, written_at,
};

impl Replica {
    /// Returns whether the app reads and rescues a collection's versions itself.
    pub(super) fn is_rescued_by_app(&self, collection: &str) -> bool {
        self.unrescued_prefix
            .is_some_and(|prefix| collection.starts_with(prefix))
    }

    /// Returns whether the rescue examines a version.
    pub(super) fn is_rescuable(&self, version: &Version) -> bool {
        !self.is_rescued_by_app(version.collection()) && is_restorable(version)
    }

    /// Returns whether a device may restore a withdrawn version of its account without asking the user.
    ///
    /// That requires that the signing key is not revoked, and that the account has been a member ever since. It is
    /// never allowed after a removal or a change without a cutoff, or if the version's permission was struck.
    pub fn may_restore_unasked(&self, version: &Version) -> bool {
        let account = self.device.account().did();
        let key = version.author().as_str();
        let key = key.and_then(|key| Did::parse_trusted(key).ok());
        let judgement = self
            .gatekeeper()
            .judge_record(version, &account, &self.store);
        if author_account(version) != Some(account)
            || key.is_none_or(|key| self.is_revoked(&key))
            || !judgement.is_ok_and(|judgement| judgement.withdrawn_by.is_some())
        {
            return false;
        }
        let is_member_after = |changes: &[ContentId]| {
            let heads = [version.seen(), changes].concat();
            let status = self
                .gatekeeper()
                .history()
                .member_status_at(&account, &heads);
            status.is_ok_and(|(_, now)| now.is_member())
        };
        let has_seen = |change: ContentId| {
            let mut history = self.gatekeeper().history();
            let mut heads = version.seen().iter();
            heads.any(|head| *head == change || history.saw(head, &change))
        };
        let keeps_member = |change: &Version| {
            let field = |name| change.body()?.as_object()?.get(name);
            if field("assigned") == Some(&true.into()) && change.collection() == "sys.assign" {
                return is_member_after(change.seen());
            }
            let cutoff = field("cutoff").and_then(Value::as_object);
            change.collection() != "sys.remove"
                && cutoff.is_some_and(|cutoff| !cutoff.is_empty())
                && is_member_after(&[change.id()])
        };
        let account_text = account.to_string();
        let changes = self.key_exposure().membership_changes();
        let mut unseen = changes.filter(|(target, change)| {
            **target == *account_text && self.stands(change) && !has_seen(change.id())
        });
        is_member_after(&[]) && unseen.all(|(_, change)| keeps_member(change))
    }
}

/// The keys of the records for each of the rescue's events.
#[derive(Default)]
struct Findings {
    rescued: Vec<String>,
    withdrawn: Vec<String>,
    kept: Vec<String>,
    missing: Vec<String>,
}

/// Rescues the records that need it, and adds the results to `outcome`. The replica must be level.
pub(super) fn run(replica: &mut Replica, outcome: &mut Maintenance) -> Result<(), DatabaseError> {
    // Without a reduction nothing is withdrawn, and every lost edit is a conflict.
    if replica.gatekeeper().history().reductions().is_empty() {
        return Ok(());
    }
    replica.collect_withdrawn_writes();
    let forks = OwnForks::new(replica);
    let inputs = replica.gatekeeper().verdict_inputs();
    let conditions = format!("{inputs} {}", replica.device.did());
    let watermark = replica.store.watermark("rescue", conditions);
    let with_lost_edits: BTreeSet<String> = replica.store.lost_edits().keys();
    let changed = replica
        .store
        .keys_changed_after(watermark.get(), |name| !replica.is_rescued_by_app(name));

    let mut findings = Findings::default();
    for key in changed {
        let Some(current) = replica.store.current(&key) else {
            continue;
        };
        let is_affected = with_lost_edits.contains(&key) || !replica.stands(&current);
        if !is_affected || !replica.is_rescuable(&current) {
            continue;
        }
        erase_obsolete(&mut replica.store, replica.sync.gatekeeper(), &key);
        if let Some(edit) = edit_to_restore(replica, &forks, &current) {
            let write = repetition(replica.space(), &edit);
            match write.and_then(|write| replica.write(write, written_at(&edit))) {
                Ok(version) => {
                    outcome.written.push(version);
                    findings.rescued.push(key);
                }
                Err(WriteError::Database(error)) => return Err(error),
                // The edit stays, and the next access change or key causes another attempt.
                Err(_) => {}
            }
        }
        findings.add_unreported(replica, &current);
    }
    outcome.events.extend(findings.into_events());
    report_access_changes(replica, &forks, &mut outcome.events);
    replica.store.commit()?;
    replica.sync.remove_freed_files(&mut replica.store);
    watermark.set(replica.store.revision());
    replica.store.save_caches();
    Ok(())
}

/// Returns the lost edit that this device should write again in the record of `current`.
fn edit_to_restore(replica: &Replica, forks: &OwnForks, current: &Version) -> Option<Version> {
    let record = RecordVersions::of(current, replica.gatekeeper(), &replica.store);
    let source = record.source();
    let is_unchanged_since = |edit: &Version| {
        source.as_ref().is_none_or(|source| {
            // After a fork, the version wins that would have won without the fork.
            record.builds_on(edit, source) || (forks.reaches(edit) && outranks(edit, source))
        })
    };
    let withdrawn = record.lost_edits().iter().find(|edit| {
        !record.is_repeat(edit) && replica.may_restore_unasked(edit) && is_unchanged_since(edit)
    });
    let hidden = || {
        let account = replica.device.account().did();
        let source = source.as_ref()?;
        if author_account(source) != Some(account) || !record.is_hidden(source) {
            return None;
        }
        let mut edits = record.lost_edits().iter();
        edits.find(|edit| is_same_write(edit, source) && record.stands(edit))
    };
    withdrawn.or_else(hidden).cloned()
}

impl Findings {
    /// Adds what the user must decide or know about the record of `version`, unless an earlier run has reported it.
    fn add_unreported(&mut self, replica: &Replica, version: &Version) {
        let record = RecordVersions::of(version, replica.gatekeeper(), &replica.store);
        let lost_edits = replica.store.lost_edits();
        for edit in record.lost_edits() {
            let keys = match replica.loss_cause(edit) {
                LossCause::Conflict => continue,
                LossCause::Withdrawn => &mut self.withdrawn,
                LossCause::Hidden => &mut self.kept,
            };
            if lost_edits.mark_reported(edit.id()) {
                keys.push(edit.key().to_owned());
            }
        }
        if let Some(source) = record.source()
            && record.lost_edits().is_empty()
            && record.is_hidden(&source)
            && !record.stands(version)
            && lost_edits.mark_reported(source.id())
        {
            self.missing.push(source.key().to_owned());
        }
    }

    fn into_events(self) -> Vec<MaintenanceEvent> {
        let mut events = Vec::new();
        if !self.rescued.is_empty() {
            events.push(MaintenanceEvent::Rescued { keys: self.rescued });
        }
        if !self.withdrawn.is_empty() {
            let keys = self.withdrawn;
            events.push(MaintenanceEvent::WritesWithdrawn { keys });
        }
        if !self.kept.is_empty() {
            events.push(MaintenanceEvent::ContentKept { keys: self.kept });
        }
        if !self.missing.is_empty() {
            events.push(MaintenanceEvent::ContentMissing { keys: self.missing });
        }
        events
    }
}

/// Adds an event for each access change of this device that no longer counts, unless an earlier run has reported it.
fn report_access_changes(replica: &Replica, forks: &OwnForks, events: &mut Vec<MaintenanceEvent>) {
    let store = &replica.store;
    let changes = ACCESS_COLLECTIONS
        .iter()
        .flat_map(|collection| store.resident_in(collection));
    for change in changes {
        if !replica.stands(change)
            && (store.is_own(&change.id()) || forks.reaches(change))
            && store.lost_edits().mark_reported(change.id())
        {
            events.push(MaintenanceEvent::AccessChangeWithdrawn {
                collection: change.collection().into(),
                key: change.key().to_owned(),
            });
        }
    }
}
