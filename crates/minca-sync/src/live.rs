//! Rate and size limits for live messages (04 §9.2).

use minca_record::json::Value;

/// Burst size per sender, in messages.
pub const LIVE_BURST: u64 = 60;

/// Sustained rate per sender, in messages per second.
pub const LIVE_PER_SECOND: u64 = 20;

/// Maximum size of a live message's JSON payload, in UTF-16 code units.
pub const MAX_LIVE_UNITS: usize = 65_536;

/// Token bucket for one sender's live messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LiveRateLimiter {
    /// Available tokens, in thousandths of a message.
    tokens: u64,
    /// Time of the last refill on the receiver's clock.
    refilled_at_ms: u64,
}

impl LiveRateLimiter {
    /// Creates a limiter with a full bucket.
    pub fn new(now_ms: u64) -> Self {
        Self {
            tokens: LIVE_BURST * 1000,
            refilled_at_ms: now_ms,
        }
    }

    /// Consumes a token and returns `true` if one is available. A rejected message costs nothing.
    /// If the clock moves backwards, no tokens are added.
    pub fn try_acquire(&mut self, now_ms: u64) -> bool {
        let elapsed_ms = now_ms.saturating_sub(self.refilled_at_ms);
        self.refilled_at_ms = self.refilled_at_ms.max(now_ms);
        let refilled = self
            .tokens
            .saturating_add(elapsed_ms.saturating_mul(LIVE_PER_SECOND));
        self.tokens = refilled.min(LIVE_BURST * 1000);
        if self.tokens < 1000 {
            return false;
        }
        self.tokens -= 1000;
        true
    }
}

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
