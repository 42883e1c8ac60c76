//! The hosting state that each open space's task uses, so that a change wakes only the affected tasks.

use std::collections::HashMap;
use std::sync::Arc;

use minca_record::content_id::ContentId;
use parking_lot::Mutex;
use store::{ChangeKind, HostingState, SpaceChange};

/// The state of each open space; `None` while it is loading.
#[derive(Clone, Debug, Default)]
pub(crate) struct OpenSpaces(Arc<Mutex<HashMap<ContentId, Option<HostingState>>>>);

/// Keeps a space registered until dropped.
pub(crate) struct Registration {
    spaces: OpenSpaces,
    space: ContentId,
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.spaces.0.lock().remove(&self.space);
    }
}

impl OpenSpaces {
    /// Call before reading anything about the space.
    pub(crate) fn register(&self, space: ContentId) -> Registration {
        self.0.lock().insert(space, None);
        Registration {
            spaces: self.clone(),
            space,
        }
    }

    /// Records the state that the space's task uses.
    pub(crate) fn set_state(&self, space: ContentId, state: HostingState) {
        if let Some(entry) = self.0.lock().get_mut(&space) {
            *entry = Some(state);
        }
    }

    /// Whether the space has a task that may predate the change.
    pub(crate) fn is_affected(&self, change: &SpaceChange) -> bool {
        self.0.lock().get(&change.space).is_some_and(|cached| {
            let is_current = cached
                .zip(change.state)
                .is_some_and(|(cached, state)| cached.is_equivalent(&state));
            change.kind == ChangeKind::Reset || !is_current
        })
    }
}
