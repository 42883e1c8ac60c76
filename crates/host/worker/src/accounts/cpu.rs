//! Throttles the accounts that use the most CPU time while the worker is busy.
//!
//! The CPU pool already schedules its own tasks fairly. This meter also covers the work that
//! engines do on the async runtime's threads.

use std::collections::HashMap;

use engine::Millis;

use crate::scheduling::PayerId;

/// Recorded CPU time is halved once per period of this length. The recorded total of a steady
/// consumer therefore stays below the CPU time that the consumer uses in two periods.
const DECAY_PERIOD: Millis = 1_000;

/// Whom CPU time is charged to: a space's payer, or the client address of peers that are not
/// members.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Consumer {
    /// Personal spaces count separately, so that other accounts cannot get them throttled.
    Payer {
        payer: PayerId,
        is_personal: bool,
    },
    Address(u64),
}

/// Tracks each consumer's recent estimated CPU time, in microseconds.
#[derive(Debug)]
pub(super) struct CpuMeter {
    /// The worker counts as busy when `total` exceeds this value, which corresponds to about three
    /// quarters of its threads being in use.
    busy_threshold: u64,
    period: u64,
    total: u64,
    used: HashMap<Consumer, u64>,
}

impl CpuMeter {
    pub(super) fn new(threads: usize) -> CpuMeter {
        CpuMeter {
            busy_threshold: threads.max(1) as u64 * DECAY_PERIOD * 1_500,
            period: 0,
            total: 0,
            used: HashMap::new(),
        }
    }

    /// Records `micros` of CPU time. If the worker is busy and the consumer has used over twice the
    /// average, returns the time until which to throttle the consumer. `payers` is the number of
    /// payers with an open space, so that the average includes idle payers.
    pub(super) fn charge(
        &mut self,
        consumer: Consumer,
        micros: u64,
        payers: usize,
        now: Millis,
    ) -> Option<Millis> {
        let periods = (now / DECAY_PERIOD).saturating_sub(self.period);
        if periods > 0 {
            self.period += periods;
            self.used.retain(|_, used| {
                *used >>= periods.min(63);
                *used >= 1_000
            });
            self.total = self.used.values().sum();
        }
        self.total += micros;
        let own = *self
            .used
            .entry(consumer)
            .and_modify(|used| *used += micros)
            .or_insert(micros);
        let average = self.total / payers.max(self.used.len()) as u64;
        (self.total > self.busy_threshold && own > 2 * average).then_some(now + DECAY_PERIOD)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_consumer_far_above_the_average_of_a_busy_worker_is_throttled() {
        let mut meter = CpuMeter::new(1);
        let [heavy, light] = [1, 2].map(Consumer::Address);
        assert_eq!(meter.charge(heavy, 1_000_000, 10, 0), None, "not busy");
        assert_eq!(meter.charge(heavy, 9_000_000, 1, 0), None, "alone");
        assert_eq!(meter.charge(heavy, 1, 10, 0), Some(DECAY_PERIOD));
        assert_eq!(meter.charge(light, 100_000, 10, 0), None);
        assert_eq!(
            meter.charge(heavy, 1, 10, 3 * DECAY_PERIOD),
            None,
            "decayed"
        );
    }

    #[test]
    fn equal_consumers_may_use_all_the_capacity() {
        let mut meter = CpuMeter::new(1);
        for turn in 0..1_000 {
            let consumer = Consumer::Address(turn % 10);
            assert_eq!(meter.charge(consumer, 50_000, 10, turn * 10), None);
        }
    }
}
