//! Detects that one of this device's versions loses to a concurrent one (02 §4.3).

use minca_record::rules::has_rules;
use minca_record::version::{Version, supersedes};

use crate::space::{OpenedBody, Space};
use crate::storage::local_store::LocalStore;

/// Updates a record's lost edits for `incoming`, which is about to be staged.
pub(crate) fn track_lost_edits(store: &mut LocalStore, space: &Space, incoming: &Version) {
    // A stub displaces nothing.
    if incoming.is_stub() || !has_rules(incoming.collection()) {
        return;
    }
    let Some(latest) = store.whole_versions_at(incoming.key()).next() else {
        return;
    };
    if !supersedes(incoming.seq(), incoming.id(), latest.seq(), latest.id()) {
        return;
    }
    for lost in store.lost_edits().at(incoming.key()) {
        if includes(store, space, incoming, &lost) {
            store.erase_lost_edit(&lost.id());
        }
    }
    if store.is_own(&latest.id()) && !includes(store, space, incoming, &latest) {
        store.lost_edits().keep(&latest);
    }
}

/// Returns whether `winner` descends from `edit`, or repeats its content.
fn includes(store: &LocalStore, space: &Space, winner: &Version, edit: &Version) -> bool {
    let descends = store
        .ancestors(winner)
        .take_while(|version| version.seq() >= edit.seq())
        .any(|version| version.id() == edit.id());
    if descends {
        return true;
    }
    let content = space.open_with_links(edit);
    content.0 != OpenedBody::Unreadable
        && content == space.open_with_links(winner)
        && edit.collection() == winner.collection()
        && edit.member("files") == winner.member("files")
}
