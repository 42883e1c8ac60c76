//! The rescue: restores the lost edits that need no decision by the user, and reports the others
//! (decision 0053).
//!
//! The rescue signs only content that this device's account wrote. A rescued version keeps its
//! `createdAt`. Readers then see the record's source, so a rescue that was interrupted or completed
//! can always run again.

use std::collections::{BTreeMap, BTreeSet};

use minca_access::history::Verdict;
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::files::FileRef;
use minca_record::json::{Object, Value};
use minca_record::requirement::ACCESS_COLLECTIONS;
use minca_record::rules::has_rules;
use minca_record::version::Version;

use super::forks::OwnForks;
use super::history::{LossCause, RestoreRisk, repetition, signing_key};
use super::{Maintenance, MaintenanceEvent, Replica, WriteError};
use crate::replica::protocol::gatekeeper::author_account;
use crate::replica::protocol::lost_edits::{
    RecordVersions, erase_obsolete, is_restorable, is_same_write, outranks, written_at,
};
use crate::replica::protocol::replaced;
use crate::storage::local_store::DatabaseError;
use crate::storage::local_store::Watermark;

const NEW_RECORDS_TASK: &str = "rescue of new records";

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

    /// Returns whether this device may restore a withdrawn version without asking the user.
    ///
    /// That requires that this device signed the version, that the key is not revoked, and that the
    /// account could have made the write ever since. It is never allowed after a removal or a
    /// change without a cutoff, or if the version's permission was struck.
    pub fn may_restore_unasked(&self, version: &Version) -> bool {
        let account = self.device.account().did();
        let key = version.author().as_str();
        let key = key.and_then(|key| Did::parse_trusted(key).ok());
        let judgement = self
            .gatekeeper()
            .judge_record(version, &account, &self.store);
        author_account(version) == Some(account)
            && self.is_signed_here(version)
            && key.is_some_and(|key| !self.is_revoked(&key))
            && judgement.is_ok_and(|judgement| judgement.withdrawn_by.is_some())
            && self.was_permitted_throughout(version)
    }

    /// Returns whether this state directory signed a version. That includes the other branch of a
    /// fork, which the directory may have signed before a rollback.
    pub fn is_signed_here(&self, version: &Version) -> bool {
        self.store.is_own(&version.id()) || OwnForks::new(self).reaches(version)
    }

    /// Returns whether the account could write `version` before and after each access change that
    /// it has not seen.
    fn was_permitted_throughout(&self, version: &Version) -> bool {
        let account = self.device.account().did();
        let gatekeeper = self.gatekeeper();
        let is_permitted_after = |changes: &[ContentId]| {
            let heads = [version.seen(), changes].concat();
            let status = gatekeeper.history().member_status_at(&account, &heads);
            let judgement = gatekeeper.judge_record_at(version, &account, &heads, &self.store);
            // A withdrawal without a cause means that the permission was struck.
            status.is_ok_and(|(_, now)| now.is_member())
                && judgement.is_ok_and(|judgement| {
                    judgement.verdict == Verdict::Stands || judgement.withdrawn_by.is_some()
                })
        };
        let includes = |head: &ContentId, change: &Version| {
            *head == change.id() || gatekeeper.history().saw(head, &change.id())
        };
        let account_text = account.to_string();
        let memberships = self.key_exposure().membership_changes();
        let mut unseen: Vec<&Version> = memberships
            .filter_map(|(target, change)| (*target == *account_text).then_some(change))
            .collect();
        for role in self.store.resident_in("sys.role") {
            unseen.push(role);
        }
        unseen.retain(|change| {
            self.stands(change) && !version.seen().iter().any(|head| includes(head, change))
        });
        let keeps_permission = |change: &&Version| {
            // Concurrent changes can end a permission together, so assume that all of them came
            // first.
            let mut earlier: Vec<ContentId> = unseen.iter().map(|other| other.id()).collect();
            earlier.retain(|other| !includes(other, change));
            !forbids_restore(change)
                && is_permitted_after(&earlier)
                && is_permitted_after(&[change.id()])
        };
        is_permitted_after(&[]) && unseen.iter().all(keeps_permission)
    }

    /// Only an access change withdraws this device's writes, so one rescue after each change
    /// suffices.
    pub(crate) fn may_have_new_records_to_rescue(&self) -> bool {
        self.gatekeeper().has_reductions()
            && progress(self, NEW_RECORDS_TASK, self.gatekeeper().verdict_inputs()).get() == 0
    }

    /// Does the part of the rescue that needs no sync: restores the withdrawn records that only
    /// this device has written. A device that leaves syncing to a watch is never level, so it calls
    /// this after a write.
    ///
    /// # Errors
    /// [`DatabaseError`], after which the replica must be opened again.
    pub fn rescue_new_records(&mut self) -> Result<Maintenance, DatabaseError> {
        let mut outcome = Maintenance::default();
        self.collect_withdrawn_writes();
        let forks = OwnForks::new(self);
        let mut findings = Findings::default();
        for key in self.store.lost_edits().keys() {
            let is_new = self
                .store
                .versions_at(&key)
                .all(|version| self.store.is_own(&version.id()) && !self.stands(&version));
            if let Some(current) = self.store.current(&key)
                && is_new
                && has_rules(current.collection())
                && self.is_rescuable(&current)
            {
                outcome
                    .written
                    .extend(findings.restore(self, &forks, &current)?);
            }
        }
        self.store.commit()?;
        if !findings.awaits_key_change {
            progress(self, NEW_RECORDS_TASK, self.gatekeeper().verdict_inputs())
                .set(self.store.revision());
            self.store.save_caches();
        }
        outcome.events = findings.into_events();
        Ok(outcome)
    }

    /// Records that the user has been told about withdrawn versions, for an app that rescues its
    /// versions itself. Returns whether any of them is new to the user.
    ///
    /// # Errors
    /// [`DatabaseError`], after which the replica must be opened again.
    pub fn mark_reported(&mut self, versions: &[ContentId]) -> Result<bool, DatabaseError> {
        let mut has_new = false;
        for id in versions {
            has_new |= self.store.lost_edits().mark_reported(*id);
        }
        self.store.commit()?;
        Ok(has_new)
    }
}

/// Returns whether a change to a membership or a role is a removal, or a reduction without a
/// cutoff.
fn forbids_restore(change: &Version) -> bool {
    let field = |name| change.body()?.as_object()?.get(name);
    match change.collection() {
        "sys.remove" => true,
        "sys.role" => false,
        "sys.assign" if field("assigned") == Some(&true.into()) => false,
        _ => field("cutoff")
            .and_then(Value::as_object)
            .is_none_or(Object::is_empty),
    }
}

/// Returns the rescue's progress for as long as `inputs` and the device key stay the same.
fn progress(replica: &Replica, task: &str, inputs: ContentId) -> Watermark {
    let conditions = format!("{inputs} {}", replica.device.did());
    replica.store.watermark(task, conditions)
}

/// The keys of the records for each of the rescue's events.
#[derive(Default)]
struct Findings {
    rescued: Vec<String>,
    withdrawn: Vec<String>,
    kept: Vec<String>,
    missing: Vec<String>,
    /// The record keys and the missing files, by the key of the device that signed the writes.
    withdrawn_elsewhere: BTreeMap<String, (BTreeSet<String>, Vec<FileRef>)>,
    /// Whether a restore failed because the space key must change first.
    awaits_key_change: bool,
}

/// Rescues the records that need it, and adds the results to `outcome`. The replica must be level.
pub(super) fn run(replica: &mut Replica, outcome: &mut Maintenance) -> Result<(), DatabaseError> {
    // Without a reduction nothing is withdrawn, and every lost edit is a conflict.
    if !replica.gatekeeper().has_reductions() {
        return Ok(());
    }
    // A restoring host may have later edits, which a rescue would erase.
    if replica.sync.has_restoring_peer() {
        return Ok(());
    }
    replica.collect_withdrawn_writes();
    let forks = OwnForks::new(replica);
    let watermark = progress(replica, "rescue", replica.gatekeeper().withdrawal_inputs());
    let with_lost_edits: BTreeSet<String> = replica.store.lost_edits().keys();
    let mut changed = replica
        .store
        .keys_changed_after(watermark.get(), |name| !replica.is_rescued_by_app(name));

    // Any access change may permit a restore, but only of a record that has a lost edit.
    let permissions = progress(
        replica,
        "rescue permissions",
        replica.gatekeeper().verdict_inputs(),
    );
    let has_access_changed = permissions.get() == 0;
    if has_access_changed {
        let mut unchanged = with_lost_edits.clone();
        for key in &changed {
            unchanged.remove(key);
        }
        changed.extend(unchanged.into_iter().filter(|key| {
            let current = replica.store.current(key);
            current.is_some_and(|current| !replica.is_rescued_by_app(current.collection()))
        }));
    }

    let mut findings = Findings::default();
    for key in changed {
        let Some(current) = replica.store.current(&key) else {
            continue;
        };
        let is_affected = with_lost_edits.contains(&key) || !replica.stands(&current);
        if !is_affected || !replica.is_rescuable(&current) {
            continue;
        }
        replaced::revive(&mut replica.store, replica.sync.gatekeeper(), &key);
        erase_obsolete(&mut replica.store, replica.sync.gatekeeper(), &key);
        outcome
            .written
            .extend(findings.restore(replica, &forks, &current)?);
        findings.add_unreported(replica, &current);
    }
    outcome.events.extend(findings.into_events());
    // Only another access change withdraws an access change.
    if has_access_changed {
        report_access_changes(replica, &forks, &mut outcome.events);
    }
    replica.store.commit()?;
    replica.sync.remove_freed_files(&mut replica.store);
    watermark.set(replica.store.revision());
    permissions.set(replica.store.revision());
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
        let edit = edits.find(|edit| is_same_write(edit, source) && record.stands(edit));
        edit.filter(|edit| !replica.store.lost_edits().needs_decision(edit))
    };
    withdrawn.or_else(hidden).cloned()
}

impl Findings {
    /// Restores a lost edit in the record of `current`, if one needs no decision. Returns the new
    /// version.
    fn restore(
        &mut self,
        replica: &mut Replica,
        forks: &OwnForks,
        current: &Version,
    ) -> Result<Option<Version>, DatabaseError> {
        let Some(edit) = edit_to_restore(replica, forks, current) else {
            return Ok(None);
        };
        let write = repetition(replica.space(), &edit);
        match write.and_then(|write| replica.write(write, written_at(&edit))) {
            Ok(version) => {
                self.rescued.push(edit.key().to_owned());
                Ok(Some(version))
            }
            Err(WriteError::Database(error)) => Err(error),
            // The edit stays, and the next access change or key causes another attempt.
            Err(error) => {
                self.awaits_key_change |= matches!(error, WriteError::KeyChangeDue);
                Ok(None)
            }
        }
    }

    /// Adds what the user must decide or know about the record of `version`, unless an earlier run
    /// has reported it.
    fn add_unreported(&mut self, replica: &Replica, version: &Version) {
        let record = RecordVersions::of(version, replica.gatekeeper(), &replica.store);
        let lost_edits = replica.store.lost_edits();
        for edit in record.lost_edits() {
            let cause = replica.loss_cause(edit);
            if cause == LossCause::Conflict || !lost_edits.mark_reported(edit.id()) {
                continue;
            }
            let key = edit.key().to_owned();
            if cause == LossCause::Hidden {
                self.kept.push(key);
            } else if replica.is_signed_here(edit) {
                self.withdrawn.push(key);
            } else {
                let (keys, files) = self
                    .withdrawn_elsewhere
                    .entry(signing_key(edit))
                    .or_default();
                keys.insert(key);
                files.extend(replica.missing_files(edit));
            }
        }
        if let Some(source) = record.source()
            && record
                .lost_edits()
                .iter()
                .all(|edit| replica.restore_risk(edit) == Some(RestoreRisk::OtherDevice))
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
        for (device_key, (keys, missing_files)) in self.withdrawn_elsewhere {
            events.push(MaintenanceEvent::OtherDeviceWritesWithdrawn {
                device_key,
                keys: keys.into_iter().collect(),
                missing_files,
            });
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

/// Adds an event for each access change of this device that no longer counts, unless an earlier run
/// has reported it.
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
