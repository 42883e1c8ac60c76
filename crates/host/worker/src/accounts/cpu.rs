//! Throttles the accounts that use the most CPU time while the worker is busy.
//!
//! The CPU pool is fair by itself. This also covers the work on the engines' own threads.

use std::collections::HashMap;

use engine::Millis;

use crate::scheduling::PayerId;

/// Usage halves after each period, so a steady rate settles below two periods' worth.
const PERIOD: Millis = 1_000;

/// A payer, or the address of peers that are not members.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Consumer {
    Payer(PayerId),
    Address(u64),
}

/// Recent estimated CPU time, in microseconds.
#[derive(Debug)]
pub(super) struct CpuMeter {
    /// The total from which the worker counts as busy: about three quarters of its threads.
    busy: u64,
    period: u64,
    total: u64,
    used: HashMap<Consumer, u64>,
}

impl CpuMeter {
    pub(super) fn new(threads: usize) -> CpuMeter {
        CpuMeter {
            busy: threads.max(1) as u64 * PERIOD * 1_500,
            period: 0,
            total: 0,
            used: HashMap::new(),
        }
    }

    /// Records work. If the worker is busy and the consumer has used over twice the average, returns
    /// when it may continue. The average includes all `payers` with an open space, even idle ones.
    pub(super) fn charge(
        &mut self,
        consumer: Consumer,
        micros: u64,
        payers: usize,
        now: Millis,
    ) -> Option<Millis> {
        let periods = (now / PERIOD).saturating_sub(self.period);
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
        (self.total > self.busy && own > 2 * average).then_some(now + PERIOD)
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
        assert_eq!(meter.charge(heavy, 1, 10, 0), Some(PERIOD));
        assert_eq!(meter.charge(light, 100_000, 10, 0), None);
        assert_eq!(meter.charge(heavy, 1, 10, 3 * PERIOD), None, "decayed");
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
