//! Decides when a space has been quiet for long enough to park its peers, and computes its stamp.

use minca_record::did::Did;
use minca_record::hash::sha256;
use minca_sync::shallow::{Depth, Sums};
use rows::{IngestMode, IngestPolicy};

use crate::event::Millis;

/// A hash of everything that a parked peer must be told about: a space's sums, which cover its
/// access history too, its read key and its policy.
///
/// `sums` lists every stored collection in any order. If adjacent releases compute different
/// values, every parked socket is woken once when its shard moves between them.
pub fn stamp<'a>(
    sums: impl IntoIterator<Item = (&'a String, &'a Sums)>,
    read_key: Option<Did>,
    policy: IngestPolicy,
) -> [u8; 16] {
    let mode = match policy.mode {
        IngestMode::All => 0,
        IngestMode::SystemOnly => 1,
    };
    let mut input = vec![mode, u8::from(policy.is_carry_space)];
    input.extend_from_slice(&read_key.map_or([0; 33], |key| *key.point()));
    let mut sums: Vec<_> = sums.into_iter().collect();
    sums.sort_unstable_by_key(|(name, _)| *name);
    for (name, sums) in sums {
        input.extend_from_slice(&(name.len() as u64).to_be_bytes());
        input.extend_from_slice(name.as_bytes());
        for depth in Depth::ALL {
            input.extend_from_slice(&sums.at(depth).fingerprint());
        }
    }
    let mut stamp = [0; 16];
    stamp.copy_from_slice(&sha256(&input)[..16]);
    stamp
}

/// Measures how long a space has been quiet.
#[derive(Debug)]
pub(crate) struct QuietTimer {
    /// `None` if the space never parks its peers.
    period: Option<Millis>,
    due: Option<Millis>,
}

impl QuietTimer {
    pub(crate) fn new(period: Option<Millis>) -> QuietTimer {
        QuietTimer { period, due: None }
    }

    /// Starts the period again.
    pub(crate) fn restart(&mut self, now: Millis) {
        self.due = self.period.map(|period| now.saturating_add(period));
    }

    pub(crate) fn next_wake(&self) -> Option<Millis> {
        self.due
    }

    /// Whether the period has just ended. The timer then stops.
    pub(crate) fn take_due(&mut self, now: Millis) -> bool {
        self.due.take_if(|due| *due <= now).is_some()
    }
}
