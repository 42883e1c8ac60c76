//! Tracks the hosting state that each open space's task is using. When a space's hosting state
//! changes in the database, its task is woken only if it is using a different state.

use std::collections::HashMap;
use std::sync::Arc;

use minca_record::content_id::ContentId;
use parking_lot::Mutex;
use store::{ChangeKind, HostingState, SpaceChange};

/// The hosting state that each open space's task uses. The state is `None` while the space is
/// loading, and if the space is not hosted.
#[derive(Clone, Debug, Default)]
pub(crate) struct OpenSpaces(Arc<Mutex<HashMap<ContentId, Option<HostingState>>>>);

/// Keeps a space's entry in `OpenSpaces` until this guard is dropped.
pub(super) struct Registration {
    spaces: OpenSpaces,
    space: ContentId,
}

impl Registration {
    /// Records the hosting state that the space's task uses. `None` means that the space is not
    /// hosted.
    pub(super) fn set_state(&self, state: Option<HostingState>) {
        self.spaces.0.lock().insert(self.space, state);
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.spaces.0.lock().remove(&self.space);
    }
}

impl OpenSpaces {
    /// Registers a space as loading. Call this before reading the space's state, so that no later
    /// change to the state is missed.
    pub(super) fn register(&self, space: ContentId) -> Registration {
        self.0.lock().insert(space, None);
        Registration {
            spaces: self.clone(),
            space,
        }
    }

    /// The number of spaces that have finished loading.
    pub(crate) fn count(&self) -> usize {
        self.0.lock().values().flatten().count()
    }

    /// Whether the changed space is open and its task may be using the state from before `change`.
    pub(crate) fn is_affected(&self, change: &SpaceChange) -> bool {
        self.0.lock().get(&change.space).is_some_and(|cached| {
            let is_current = cached
                .zip(change.state)
                .is_some_and(|(cached, state)| cached == state);
            change.kind == ChangeKind::Reset || !is_current
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_space_counts_as_open_from_the_end_of_loading_until_it_is_dropped() {
        let spaces = OpenSpaces::default();
        let registration = spaces.register(ContentId::of(b"space"));
        assert_eq!(spaces.count(), 0);
        registration.set_state(Some(HostingState {
            read_key: None,
            policy: Default::default(),
        }));
        assert_eq!(spaces.count(), 1);
        drop(registration);
        assert_eq!(spaces.count(), 0);
    }
}
