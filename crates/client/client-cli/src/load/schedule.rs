//! The send schedule, which is fixed before the run.

use std::time::Duration;

const NANOS: u128 = 1_000_000_000;

/// A steady rate of versions, grouped into messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Schedule {
    /// Versions per second.
    pub rate: u32,
    /// Versions per message, at least 1. The last message may have fewer.
    pub batch_size: u32,
    /// Duration in seconds.
    pub seconds: u32,
}

impl Schedule {
    /// Total number of versions.
    pub fn versions(&self) -> u64 {
        u64::from(self.rate) * u64::from(self.seconds)
    }

    /// Total number of messages.
    pub fn messages(&self) -> u64 {
        self.versions().div_ceil(u64::from(self.batch_size.max(1)))
    }

    /// Number of versions in message `number`, counted from 0.
    pub fn versions_in(&self, number: u64) -> u64 {
        let batch_size = u64::from(self.batch_size.max(1));
        self.versions()
            .saturating_sub(number.saturating_mul(batch_size))
            .min(batch_size)
    }

    /// Time after the start at which message `number` is due.
    pub fn due(&self, number: u64) -> Duration {
        let before = u128::from(number) * u128::from(self.batch_size.max(1));
        let nanos = before * NANOS / u128::from(self.rate.max(1));
        Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
    }

    /// The message numbers assigned to `socket`, round-robin over `sockets`.
    pub fn socket_messages(&self, socket: u32, sockets: u32) -> impl Iterator<Item = u64> + use<> {
        let step = usize::try_from(sockets.max(1)).unwrap_or(usize::MAX);
        (u64::from(socket)..self.messages()).step_by(step)
    }
}
