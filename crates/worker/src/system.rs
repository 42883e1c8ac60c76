//! The system's wall clock and randomness.

use std::time::UNIX_EPOCH;

/// A random id for a new store writer.
pub(crate) fn random_id() -> Result<[u8; 16], getrandom::Error> {
    let mut id = [0; 16];
    getrandom::fill(&mut id)?;
    Ok(id)
}

pub(crate) fn unix_seconds() -> u64 {
    UNIX_EPOCH.elapsed().map_or(0, |since| since.as_secs())
}
