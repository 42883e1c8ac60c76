//! Whether this device can still sync in its space, and the messages that say why it cannot.

use minca_client::ClientError;

pub(crate) const REMOVED: &str = "this account was removed from the shared folder, so it no longer \
    syncs. The files and the history on this device remain readable";

pub(crate) const NOT_ADMITTED: &str = "This account was probably removed from the shared folder, or its invite \
    has ended. The files and the history on this device remain readable, and `hub clone NEW_INVITE .` \
    rejoins. Otherwise the host does not store the space (see `hub member host status`), or \
    this device's clock is wrong";

pub(crate) const MOVED: &str = "the founder has pruned this folder, which continues in a new space: run `hub \
    prune` to move there with this device's changes";

pub(crate) const UNFINISHED: &str = "a prune is unfinished, and the old space is still on this device: run \
    `hub prune`";

/// What the exchanges with the hosts have shown about this device's place in the space.
pub(crate) struct Standing {
    /// Whether the host denied this account access to the space during a sync, and no sync has
    /// succeeded since.
    pub(super) is_denied: bool,
    /// Whether a sync has found a space in which the founder continues the folder.
    pub(super) has_found_successor: bool,
}

impl Standing {
    /// Notes the result of an exchange with the hosts, which ended with `error`.
    pub(crate) fn note_exchange(&mut self, error: Option<&ClientError>) {
        match error {
            Some(error) => {
                self.is_denied |= error.is_admission_denied() || error.is_former_member()
            }
            None => self.is_denied = false,
        }
    }

    /// Notes the result of the search for a successor, after an exchange that ended with `error`.
    pub(crate) fn note_search(&mut self, is_found: bool, error: Option<&ClientError>) {
        // An unreachable host does not disprove an earlier finding.
        self.has_found_successor = is_found || (self.has_found_successor && error.is_some());
    }
}
