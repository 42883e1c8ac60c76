//! Rate and size limits for live messages (04 §9.2).

use minca_record::json::Value;

/// Burst size per sender, in messages.
pub const LIVE_BURST: u64 = 60;

/// Sustained rate per sender, in messages per second.
pub const LIVE_PER_SECOND: u64 = 20;

/// Maximum size of a live message's JSON payload, in UTF-16 code units.
pub const MAX_LIVE_UNITS: usize = 65_536;

/// Whether a live message's payload is within [`MAX_LIVE_UNITS`].
pub fn is_within_size_limit(payload: &Value) -> bool {
    let json = payload.canonical();
    let units: usize = json
        .iter()
        .map(|byte| match byte {
            0x80..=0xBF => 0,
            0xF0.. => 2,
            _ => 1,
        })
        .sum();
    units <= MAX_LIVE_UNITS
}
