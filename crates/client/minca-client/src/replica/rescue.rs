//! The rescue: writes a record's content again after a withdrawal has hidden it (decision 0046).
//!
//! A record's *source* is its latest version that stands, or that only a fork of this device's key withdraws.
//! The rescue repeats a source that readers cannot see. The new version is then the source, so a rescue
//! that was interrupted or completed can always run again.

use std::collections::HashSet;
use std::sync::Arc;

use clock::UnixTime;
use minca_access::history::Verdict;
use minca_access::{BOXES, MEMBER_KEYS};
use minca_record::json::Value;
use minca_record::requirement::ACCESS_COLLECTIONS;
use minca_record::version::Version;

use super::forks::OwnForks;
use super::{Maintenance, MaintenanceEvent, Replica, Write, WriteError};
use crate::space::{OpenedBody, Space};
use crate::storage::local_store::DatabaseError;
use crate::sync::gatekeeper::{author_account, is_access_change};
use crate::sync::reductions::ReductionSet;

/// Selects the records that the rescue examines.
#[derive(Default)]
pub(crate) struct RescueScope {
    /// The prefix of the collections that the app rescues itself.
    excluded: Option<&'static str>,
}

impl RescueScope {
    pub(crate) fn excluding(prefix: Option<&'static str>) -> RescueScope {
        RescueScope { excluded: prefix }
    }

    pub(super) fn excluded_prefix(&self) -> Option<&'static str> {
        self.excluded
    }

    /// Returns whether the app reads and rescues a collection's versions itself.
    pub(super) fn excludes(&self, collection: &str) -> bool {
        self.excluded
            .is_some_and(|prefix| collection.starts_with(prefix))
    }

    fn includes(&self, version: &Version) -> bool {
        let collection = version.collection();
        let is_excluded = self.excludes(collection);
        // Other maintenance tasks write key boxes and member keys again.
        !is_excluded && !is_access_change(version) && ![BOXES, MEMBER_KEYS].contains(&collection)
    }
}

/// Rescues the records that need it, and adds the results to `outcome`. The replica must be level.
pub(super) fn run(
    replica: &mut Replica,
    forks: &OwnForks,
    now: UnixTime,
    outcome: &mut Maintenance,
) -> Result<(), DatabaseError> {
    let inputs = replica.gatekeeper().verdict_inputs();
    let conditions = format!("{inputs} {}", replica.device.did());
    let watermark = replica.store.watermark("rescue", conditions);
    let changed = changed_records(replica, watermark.get());
    report_withdrawn_writes(replica, &changed, &mut outcome.events);

    let mut rescued = Vec::new();
    let mut lost = Vec::new();
    let mut refused = Vec::new();
    let mut obsolete = Vec::new();
    for key in records_to_examine(replica, forks, changed) {
        let mut unrescued = None;
        let source = hidden_source(replica, forks, &key);
        if let Some(source) = source.or_else(|| overruled_write(replica, &key)) {
            let write = repetition(replica.space(), &source);
            match write.map(|write| replica.write(write, now)) {
                Some(Ok(version)) => {
                    outcome.written.push(version);
                    rescued.push(key.clone());
                }
                Some(Err(WriteError::Database(error))) => return Err(error),
                Some(Err(error)) => {
                    unrescued = Some(source.id());
                    refused.push((source, error));
                }
                None => {
                    unrescued = Some(source.id());
                    lost.push(source);
                }
            }
        }
        let store = &replica.store;
        let ids = store.versions_at(&key).map(|version| version.id());
        let kept = ids.filter(|id| store.rescue_log().get(id).is_some());
        obsolete.extend(kept.filter(|id| Some(*id) != unrescued));
    }
    replica.store.erase_kept(&obsolete)?;
    replica.sync.remove_freed_files(&mut replica.store);

    if !rescued.is_empty() {
        outcome
            .events
            .push(MaintenanceEvent::Rescued { keys: rescued });
    }
    report_failures(replica, forks, lost, refused, &mut outcome.events)?;
    watermark.set(replica.store.revision());
    replica.store.save_caches();
    Ok(())
}

/// Reports this device's withdrawn writes for an account that is not a member, and therefore cannot rescue.
pub(super) fn report_without_rescue(
    replica: &mut Replica,
    events: &mut Vec<MaintenanceEvent>,
) -> Result<(), DatabaseError> {
    let conditions = replica.gatekeeper().verdict_inputs().to_string();
    let watermark = replica.store.watermark("withdrawn writes", conditions);
    let changed = changed_records(replica, watermark.get());
    report_withdrawn_writes(replica, &changed, events);
    replica.store.commit()?;
    watermark.set(replica.store.revision());
    replica.store.save_caches();
    Ok(())
}

/// Returns the keys of the records that have changed after `revision`, unless nothing can be withdrawn.
fn changed_records(replica: &Replica, revision: u64) -> Vec<String> {
    let has_reductions = !replica.gatekeeper().history().reductions().is_empty();
    let has_forks = !replica.gatekeeper().history().forks().is_empty();
    let has_kept = replica.store.rescue_log().kept().next().is_some();
    if !has_reductions && !has_forks && !has_kept {
        return Vec::new();
    }
    replica.store.keys_changed_after(revision, |name| {
        has_kept || !replica.rescue_scope.excludes(name)
    })
}

/// Adds an event for the records whose current version this device wrote, and a reduction has withdrawn.
fn report_withdrawn_writes(
    replica: &mut Replica,
    keys: &[String],
    events: &mut Vec<MaintenanceEvent>,
) {
    let store = &replica.store;
    let reductions = ReductionSet::all(replica.gatekeeper(), store);
    let mut withdrawn: Vec<Arc<Version>> = keys
        .iter()
        .filter_map(|key| store.current(key))
        .filter(|version| store.is_own(&version.id()) && replica.rescue_scope.includes(version))
        .filter(|version| reductions.withdraws(version, store) && !replica.stands(version))
        .collect();
    let log = replica.store.rescue_log_mut();
    withdrawn.retain(|version| log.mark_reported(version.id()));
    if !withdrawn.is_empty() {
        let keys = withdrawn.iter().map(|version| version.key().to_owned());
        events.push(MaintenanceEvent::WritesWithdrawn {
            keys: keys.collect(),
        });
    }
}

/// Adds events for the versions that were not rescued, unless an earlier run has reported them.
fn report_failures(
    replica: &mut Replica,
    forks: &OwnForks,
    mut lost: Vec<Arc<Version>>,
    refused: Vec<(Arc<Version>, WriteError)>,
    events: &mut Vec<MaintenanceEvent>,
) -> Result<(), DatabaseError> {
    let changes: Vec<Arc<Version>> = ACCESS_COLLECTIONS
        .iter()
        .flat_map(|collection| replica.store.resident_in(collection))
        .filter(|change| forks.reaches(change) && !replica.stands(change))
        .cloned()
        .collect();
    let log = replica.store.rescue_log_mut();
    lost.retain(|source| log.mark_reported(source.id()));
    if !lost.is_empty() {
        let keys = lost.iter().map(|source| source.key().to_owned()).collect();
        events.push(MaintenanceEvent::ContentMissing { keys });
    }
    for (source, error) in refused {
        if log.mark_reported(source.id()) {
            let key = source.key().to_owned();
            events.push(MaintenanceEvent::NotRescued { key, error });
        }
    }
    for change in changes {
        if log.mark_reported(change.id()) {
            events.push(MaintenanceEvent::AccessChangeWithdrawn {
                collection: change.collection().into(),
                key: change.key().to_owned(),
            });
        }
    }
    replica.store.commit()
}

/// Returns those of `keys` whose records may have a hidden source.
fn records_to_examine(replica: &Replica, forks: &OwnForks, mut keys: Vec<String>) -> Vec<String> {
    let store = &replica.store;
    let kept: HashSet<&str> = store
        .rescue_log()
        .kept()
        .map(|version| version.key())
        .collect();
    let reductions = ReductionSet::own(replica.gatekeeper(), store);
    let is_forked = |key: &str| {
        !forks.is_empty()
            && store
                .versions_at(key)
                .any(|version| forks.reaches(&version))
    };
    let is_withdrawn = |key: &str| {
        !reductions.is_empty()
            && store
                .current(key)
                .is_some_and(|current| reductions.withdraws(&current, store))
    };
    keys.retain(|key| kept.contains(key.as_str()) || is_forked(key) || is_withdrawn(key));
    keys
}

/// Returns a record's source if readers cannot see it. The result has its body if this device does.
fn hidden_source(replica: &Replica, forks: &OwnForks, key: &str) -> Option<Arc<Version>> {
    let store = &replica.store;
    let account = replica.device.account().did();
    for stored in store.versions_at(key) {
        let version = store.rescue_log().get(&stored.id()).unwrap_or(&stored);
        let is_hidden = match replica.gatekeeper().verdict(version, store) {
            Verdict::Stands => stored.is_stub(),
            Verdict::Withdrawn
                if forks.reaches(version) && author_account(version) == Some(account) =>
            {
                true
            }
            _ => continue,
        };
        return (is_hidden && replica.rescue_scope.includes(version)).then(|| Arc::clone(version));
    }
    None
}

/// Returns this device's kept write if another device's rescue has won against it.
///
/// A rescue is the only standing version after a run of withdrawn ones. An ordinary edit can have that form too,
/// but without the withdrawn versions it would at best have tied with this device's write.
fn overruled_write(replica: &Replica, key: &str) -> Option<Arc<Version>> {
    let store = &replica.store;
    let mut standing = store
        .versions_at(key)
        .filter(|version| replica.stands(version));
    let winner = standing.next()?;
    let write = store.rescue_log().get(&standing.next()?.id())?;
    let base = store
        .ancestors(&winner)
        .find(|version| replica.stands(version))?;
    let is_overruled = store.is_own(&write.id())
        && !store.is_own(&winner.id())
        && winner.prev() != Some(base.id())
        && store
            .ancestors(write)
            .any(|version| version.id() == base.id())
        && replica.space().open(&winner) != replica.space().open(write);
    (is_overruled && replica.rescue_scope.includes(write)).then(|| Arc::clone(write))
}

/// Returns the write that repeats a version, or `None` if its body is missing or cannot be decrypted.
pub(super) fn repetition(space: &Space, source: &Version) -> Option<Write> {
    let (opened, links) = space.open_with_links(source);
    let body = match opened {
        OpenedBody::Body(body) => Some(body),
        OpenedBody::Deleted => None,
        OpenedBody::Stub | OpenedBody::Unreadable => return None,
    };
    let items = |list: Option<&Value>| list.and_then(Value::as_array).unwrap_or_default().to_vec();
    Some(Write {
        links: items(links.as_ref()),
        files: items(source.member("files")),
        tags: items(source.member("tags")),
        retain: source.retain(),
        ..Write::new(source.collection(), Some(source.key().to_owned()), body)
    })
}
