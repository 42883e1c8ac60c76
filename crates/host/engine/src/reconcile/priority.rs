//! The order in which collections are reconciled and transferred.

use minca_sync::message::is_system;

/// Sorts `sys.*` collections first, because the others depend on them, and then small before large,
/// so that an app can show its settings while its bulk data is still arriving.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Priority(u32);

impl Priority {
    pub(super) const HIGHEST: Priority = Priority(0);

    /// Sizes within a factor of 16 rank equally, so that many small collections share messages.
    pub(super) fn of(collection: &str, versions: u64) -> Priority {
        if is_system(collection) {
            return Priority::HIGHEST;
        }
        Priority(1 + versions.max(1).ilog(16))
    }
}
