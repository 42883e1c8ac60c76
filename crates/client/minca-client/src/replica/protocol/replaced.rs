//! Decides which replaced edits and freed files a device keeps for 30 days.
//!
//! A replacement that stands today can be withdrawn tomorrow, and a concurrent edit can name a
//! freed file again. Only the account's own delete shows that the user wants the content gone.

use minca_access::history::Verdict;
use minca_record::rules::has_rules;
use minca_record::version::Version;

use super::gatekeeper::{Gatekeeper, author_account};
use super::lost_edits::{RecordVersions, is_same_write, outranks};
use crate::storage::local_store::LocalStore;

/// Keeps `edit` if this device wrote it, and otherwise the files that it frees. `by` is another
/// device's version, which has replaced it.
pub(super) fn keep(store: &mut LocalStore, gatekeeper: &Gatekeeper, edit: &Version, by: &Version) {
    if !is_erased_content(store, gatekeeper, edit) || is_accounts_delete(store, by) {
        return;
    }
    if store.is_own(&edit.id()) {
        store.keep_replaced(edit);
    } else {
        store.keep_freed_files(edit, by);
    }
}

/// Erases all that is kept of a record, if `version` is the account's own standing delete of it.
pub(super) fn erase_after_own_delete(
    store: &mut LocalStore,
    gatekeeper: &Gatekeeper,
    version: &Version,
) {
    if is_accounts_delete(store, version)
        && gatekeeper.verdict(version, store) == Verdict::Stands
        && store
            .replaced_edit(version.key())
            .is_none_or(|edit| !outranks(&edit, version))
    {
        store.erase_replaced(version.key());
    }
}

/// Turns a record's replaced edit into a lost edit, if all that replaced it has been withdrawn.
pub(crate) fn revive(store: &mut LocalStore, gatekeeper: &Gatekeeper, key: &str) {
    let Some(edit) = store.replaced_edit(key) else {
        return;
    };
    let record = RecordVersions::of(&edit, gatekeeper, store);
    let is_hidden_source = record
        .source()
        .is_some_and(|source| is_same_write(&source, &edit) && record.is_hidden(&source));
    if !is_hidden_source {
        return;
    }

    store.lost_edits().keep(&edit);
    // A moderator may have deleted the record for a reason that outlasts the moderator's role.
    let was_deleted = store
        .versions_at(key)
        .take_while(|version| outranks(version, &edit))
        .any(|version| version.deleted());
    if was_deleted {
        store.lost_edits().require_decision(&edit);
    }
    store.erase_replaced(key);
}

/// Returns whether `version` has a user's content, which its replacement erases.
pub(crate) fn is_erased_content(
    store: &LocalStore,
    gatekeeper: &Gatekeeper,
    version: &Version,
) -> bool {
    store.account().is_some()
        && gatekeeper.space().owner().is_none()
        && has_rules(version.collection())
        && !(version.deleted() || version.is_stub() || version.retain())
}

fn is_accounts_delete(store: &LocalStore, version: &Version) -> bool {
    version.deleted() && author_account(version) == store.account()
}
