//! The timeouts that several parts of `watch` share.

use std::time::Duration;

pub(super) const FETCH_TIMEOUT: Duration = Duration::from_secs(60);

/// An upload counts as refused once the host has requested no chunk for this long. `watch` also waits this
/// long for the rest of another device's change before it reports the folder as partly synced.
pub(super) const REFUSAL_DELAY: Duration = Duration::from_secs(10);
