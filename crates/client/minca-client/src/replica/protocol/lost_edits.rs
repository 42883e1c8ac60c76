//! Decides which displaced bodies a device keeps as lost edits, and for how long (decision 0053).
//!
//! A device keeps its own write until a user has replaced it. It keeps any other standing body only
//! while a withdrawn version hides it. It also keeps the withdrawn writes of its account's other
//! devices. [`replaced`] decides what outlasts a replacement.
//!
//! A *repeat* writes a standing version's content again. It has the account and the `createdAt` of
//! that version, so a device recognises it without either body. A record's *source* is its latest
//! standing version that is no repeat.

use std::sync::Arc;

use clock::UnixTime;
use minca_access::history::Verdict;
use minca_access::{BOXES, MEMBER_KEYS};
use minca_record::rules::has_rules;
use minca_record::time::parse_date_time;
use minca_record::version::{Version, supersedes};

use super::gatekeeper::{Gatekeeper, author_account, is_access_change};
use super::{replaced, twins};
use crate::model::space::OpenedBody;
use crate::storage::local_store::LocalStore;

/// Stages a version, and updates its record's lost edits in the same transaction. Returns `false`
/// if the store already had the version.
pub(crate) fn stage(
    store: &mut LocalStore,
    gatekeeper: &Gatekeeper,
    version: Version,
    is_own: bool,
) -> bool {
    if let Some((displaced, by)) = store.displacement(&version) {
        if must_keep(store, gatekeeper, &displaced, &by) {
            store.lost_edits().keep(&displaced);
        } else if !is_own && by.id() == version.id() {
            replaced::keep(store, gatekeeper, &displaced, &by);
        }
    }
    if let Some(delete) = visible_own_delete(store, gatekeeper, &version)
        && outranks(&version, &delete)
        && must_keep(store, gatekeeper, &delete, &version)
    {
        store.lost_edits().keep(&delete);
    }
    let key = version.key().to_owned();
    let delete = version.deleted().then(|| version.clone());
    let is_new = store.stage(version, is_own);
    erase_obsolete(store, gatekeeper, &key);
    twins::dismiss_equal(store, gatekeeper, &key);
    if let Some(delete) = delete.filter(|_| is_new) {
        replaced::erase_after_own_delete(store, gatekeeper, &delete);
    }
    is_new
}

/// Returns this device's delete of the record of `version`, if readers see that delete. A delete
/// stays visible below a withdrawn version, so it can lose a conflict without being displaced.
fn visible_own_delete(
    store: &LocalStore,
    gatekeeper: &Gatekeeper,
    version: &Version,
) -> Option<Arc<Version>> {
    if version.seq() == 0 || !gatekeeper.has_reductions() {
        return None;
    }
    let visible = gatekeeper.visible_version(version.collection(), version.key(), store)?;
    (visible.deleted() && store.is_own(&visible.id())).then_some(visible)
}

/// Returns the versions that `version` may repeat.
fn possible_originals(store: &LocalStore, version: &Version) -> Vec<Arc<Version>> {
    store
        .versions_in_same_second(version)
        .filter(|earlier| earlier.seq() < version.seq() && is_same_write(earlier, version))
        .collect()
}

/// Returns whether `displaced` may be needed after `by` has superseded it. [`erase_obsolete`] has
/// the exact rule.
fn must_keep(
    store: &LocalStore,
    gatekeeper: &Gatekeeper,
    displaced: &Version,
    by: &Version,
) -> bool {
    if !is_restorable(displaced) {
        return false;
    }
    let stands = |version| gatekeeper.verdict(version, store) == Verdict::Stands;
    // Only a reduction causes repeats.
    let has_reductions = gatekeeper.has_reductions();
    if has_reductions {
        let mut originals = possible_originals(store, displaced).into_iter();
        if originals.any(|original| {
            store.is_own(&original.id()) && gatekeeper.verdict(&original, store) == Verdict::Stands
        }) {
            return true;
        }
    }
    if !store.is_own(&displaced.id()) {
        if has_reductions && is_withdrawn_work(store, gatekeeper, displaced) {
            return !store.lost_edits().was_reported(displaced.id());
        }
        return !stands(by) && stands(displaced);
    }
    if !stands(displaced) {
        return !store.lost_edits().was_reported(displaced.id());
    }
    let may_be_repeat = written_at(by) < written_at(displaced)
        || (has_reductions && !possible_originals(store, by).is_empty());
    let mut ancestors = store
        .ancestors(by)
        .take_while(|ancestor| ancestor.seq() >= displaced.seq());
    let is_replaced = !may_be_repeat && ancestors.any(|ancestor| ancestor.id() == displaced.id());
    // The library resolves conflicts in the system collections itself.
    !stands(by) || (has_rules(displaced.collection()) && !is_replaced)
}

/// Returns whether `version` is a withdrawn write by a user of this device's account. Only the
/// library writes repeats, and the records of an account's own spaces.
pub(crate) fn is_withdrawn_work(
    store: &LocalStore,
    gatekeeper: &Gatekeeper,
    version: &Version,
) -> bool {
    store
        .account()
        .is_some_and(|account| author_account(version) == Some(account))
        && gatekeeper.space().owner().is_none()
        && gatekeeper.verdict(version, store) == Verdict::Withdrawn
        && !RecordVersions::of(version, gatekeeper, store).is_repeat(version)
}

/// Stages the erasure of the record's lost edits that nobody needs any more.
pub(crate) fn erase_obsolete(store: &mut LocalStore, gatekeeper: &Gatekeeper, key: &str) {
    for edit in store.lost_edits().at(key) {
        let record = RecordVersions::of(&edit, gatekeeper, store);
        if record.is_obsolete(&edit) {
            let replacement = record.visible().filter(|visible| {
                !store.is_own(&visible.id()) && !record.has_same_content(visible, &edit)
            });
            if !record.stands(&edit) {
                store.lost_edits().mark_reported(edit.id());
            } else if let Some(by) = replacement {
                replaced::keep(store, gatekeeper, &edit, &by);
            }
            store.erase_lost_edit(&edit.id());
        }
    }
}

/// Returns whether a version can become a lost edit. No access change is ever repeated, and other
/// maintenance tasks write key boxes and member keys again.
pub(crate) fn is_restorable(version: &Version) -> bool {
    !is_access_change(version) && ![BOXES, MEMBER_KEYS].contains(&version.collection())
}

/// Returns a version's `createdAt`. A malformed time counts as the start of 1970.
pub(crate) fn written_at(version: &Version) -> UnixTime {
    let milliseconds = version.created_at().as_str().and_then(parse_date_time);
    let milliseconds = milliseconds.and_then(|time| u64::try_from(time).ok());
    UnixTime::from_milliseconds(milliseconds.unwrap_or(0))
}

/// Returns whether two versions of a record have the same account and time, as a repeat and its
/// original do.
pub(crate) fn is_same_write(one: &Version, other: &Version) -> bool {
    one.claimed_root() == other.claimed_root() && written_at(one) == written_at(other)
}

/// Returns whether `one` is later than `other` in their record's order (02 §4.3).
pub(crate) fn outranks(one: &Version, other: &Version) -> bool {
    supersedes(one.seq(), one.id(), other.seq(), other.id())
}

/// The stored versions and the lost edits of one record.
pub(crate) struct RecordVersions<'a> {
    gatekeeper: &'a Gatekeeper,
    store: &'a LocalStore,
    collection: &'a str,
    key: &'a str,
    lost_edits: Vec<Version>,
}

impl<'a> RecordVersions<'a> {
    /// Selects the record that `version` belongs to.
    pub(crate) fn of(
        version: &'a Version,
        gatekeeper: &'a Gatekeeper,
        store: &'a LocalStore,
    ) -> RecordVersions<'a> {
        let mut lost_edits = store.lost_edits().at(version.key());
        lost_edits.retain(|edit| edit.collection() == version.collection());
        RecordVersions {
            gatekeeper,
            store,
            collection: version.collection(),
            key: version.key(),
            lost_edits,
        }
    }

    /// Returns the lost edits, latest first.
    pub(crate) fn lost_edits(&self) -> &[Version] {
        &self.lost_edits
    }

    /// Judges a version with its body if that is kept, because a stub may have no verdict (03 §5.2
    /// step 8).
    pub(crate) fn stands(&self, version: &Version) -> bool {
        let kept = self
            .lost_edits
            .iter()
            .find(|edit| edit.id() == version.id());
        self.gatekeeper.verdict(kept.unwrap_or(version), self.store) == Verdict::Stands
    }

    pub(crate) fn is_repeat(&self, version: &Version) -> bool {
        let is_original = |earlier: &Version| {
            earlier.seq() < version.seq() && is_same_write(earlier, version) && self.stands(earlier)
        };
        // A user's consecutive edits can share a millisecond.
        let previous = self.store.ancestors(version).next();
        if previous.is_none_or(|previous| is_original(&previous)) {
            return false;
        }
        let mut candidates = self.store.versions_in_same_second(version);
        candidates.any(|earlier| is_original(&earlier))
    }

    /// Returns the latest standing version that is no repeat. It may be a stub.
    pub(crate) fn source(&self) -> Option<Arc<Version>> {
        self.store.versions_at(self.key).find(|version| {
            version.collection() == self.collection
                && self.stands(version)
                && !self.is_repeat(version)
        })
    }

    /// Returns whether readers see neither `source` nor a repeat of it.
    pub(crate) fn is_hidden(&self, source: &Version) -> bool {
        !self
            .shown()
            .is_some_and(|shown| is_same_write(&shown, source))
    }

    /// Returns whether `version` descends from `base` or from a repeat of it.
    pub(crate) fn builds_on(&self, version: &Version, base: &Version) -> bool {
        let ancestors = self.store.ancestors(version);
        ancestors
            .take_while(|ancestor| ancestor.seq() >= base.seq())
            .any(|ancestor| {
                ancestor.id() == base.id()
                    || (is_same_write(&ancestor, base) && self.is_repeat(&ancestor))
            })
    }

    /// Returns whether restoring `edit` would erase more than one competing write, which is a
    /// source that replaces the same version as `edit`. A withdrawn edit has lost to no version, so
    /// every change that it has not seen counts.
    pub(crate) fn has_newer_work(&self, edit: &Version) -> bool {
        let Some(source) = self.source() else {
            return false;
        };
        if source.id() == edit.id() || self.builds_on(edit, &source) {
            return false;
        }
        let repeats_source = is_same_write(edit, &source) && self.is_repeat(edit);
        !repeats_source && (!self.stands(edit) || source.prev() != edit.prev())
    }

    /// Returns whether the device that signed the withdrawn `edit` has rescued it, or a later edit
    /// of the same series.
    fn was_rescued(&self, edit: &Version) -> bool {
        let versions = self.store.versions_at(self.key);
        let mut series = versions
            .take_while(|version| version.seq() >= edit.seq())
            .filter(|version| version.author() == edit.author() && version.seen() == edit.seen());
        series.any(|write| {
            self.store.versions_in_same_second(&write).any(|later| {
                later.seq() > write.seq()
                    && is_same_write(&later, &write)
                    && self.stands(&later)
                    && !self.is_repeat(&later)
            })
        })
    }

    pub(crate) fn is_obsolete(&self, edit: &Version) -> bool {
        if self
            .shown()
            .is_some_and(|shown| self.has_same_content(&shown, edit))
        {
            return true;
        }
        let is_repeat = self.is_repeat(edit);
        if !is_repeat && !self.stands(edit) {
            // This also keeps the other branch of a fork, whose device may be gone.
            return !self.store.lines().has_own_version_by(edit.author())
                && (!is_withdrawn_work(self.store, self.gatekeeper, edit)
                    || self.was_rescued(edit));
        }
        let Some(source) = self.source() else {
            return false;
        };
        if !is_repeat && self.store.is_own(&edit.id()) {
            return self.builds_on(&source, edit);
        }
        if is_same_write(edit, &source) {
            return !self.is_hidden(&source);
        }
        // A repeat of this device's write takes the place of that write, so one copy outlasts a
        // conflict.
        let originals = possible_originals(self.store, edit).into_iter();
        let original = originals
            .filter(|original| self.stands(original))
            .min_by_key(|original| original.seq());
        let mut kept = self.lost_edits.iter();
        kept.any(|other| is_same_write(other, edit) && outranks(edit, other))
            || original.is_none_or(|original| {
                !self.store.is_own(&original.id()) || self.builds_on(&source, &original)
            })
    }

    /// Returns the version that readers see, which may be a delete or a stub.
    pub(crate) fn visible(&self) -> Option<Arc<Version>> {
        self.gatekeeper
            .visible_version(self.collection, self.key, self.store)
    }

    /// Returns the version that readers see, unless it is a stub.
    fn shown(&self) -> Option<Arc<Version>> {
        self.visible().filter(|version| !version.is_stub())
    }

    pub(crate) fn has_same_content(&self, one: &Version, other: &Version) -> bool {
        let space = self.gatekeeper.space();
        let content = space.open_with_links(one);
        content.0 != OpenedBody::Unreadable
            && content == space.open_with_links(other)
            && one.member("files") == other.member("files")
    }
}
