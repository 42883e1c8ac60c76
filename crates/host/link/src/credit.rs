//! Credit-based flow control for one connection.

use crate::CREDIT_BATCH;

/// The bytes sent on a connection that the receiver has not credited yet.
///
/// A message may be sent if it fits in the window. A message of any size may be sent while less
/// than [`CREDIT_BATCH`] is outstanding, because the receiver may defer that much credit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Window {
    size: usize,
    outstanding: usize,
}

impl Window {
    /// An empty window of `size` bytes.
    pub fn new(size: usize) -> Self {
        Self {
            size,
            outstanding: 0,
        }
    }

    /// Whether a message of `bytes` may be sent now.
    pub fn may_send(&self, bytes: usize) -> bool {
        self.outstanding < CREDIT_BATCH || bytes <= self.size.saturating_sub(self.outstanding)
    }

    /// Records a sent message.
    pub fn record_sent(&mut self, bytes: usize) {
        self.outstanding = self.outstanding.saturating_add(bytes);
    }

    /// Records credit from the receiver. Excess credit is ignored.
    pub fn add_credit(&mut self, bytes: usize) {
        self.outstanding = self.outstanding.saturating_sub(bytes);
    }

    /// Bytes sent and not yet credited.
    pub fn outstanding(&self) -> usize {
        self.outstanding
    }

    /// Whether only an empty message would still fit.
    pub fn is_full(&self) -> bool {
        self.outstanding >= self.size
    }
}

#[cfg(test)]
mod tests {
    use super::Window;
    use crate::CREDIT_BATCH;
    use proptest::prelude::*;
    use std::collections::VecDeque;

    /// The smallest meaningful window.
    const UNIT: usize = CREDIT_BATCH;

    #[test]
    fn a_message_bigger_than_the_window_is_sent_alone() {
        let mut window = Window::new(10 * UNIT);
        assert!(window.may_send(100 * UNIT));
        window.record_sent(100 * UNIT);
        assert!(!window.may_send(1));
        window.add_credit(99 * UNIT);
        assert!(window.may_send(9 * UNIT));
        assert!(!window.may_send(9 * UNIT + 1));
        // The receiver may defer the remaining credit.
        window.add_credit(1);
        assert!(window.may_send(100 * UNIT));
    }

    #[test]
    fn excess_credit_is_ignored() {
        let mut window = Window::new(10);
        window.record_sent(4);
        window.add_credit(1000);
        assert_eq!(window.outstanding(), 0);
        window.record_sent(10);
        assert!(window.is_full());
    }

    proptest! {
        #[test]
        fn never_more_than_the_window_or_one_message_is_outstanding(
            size in 1..20 * UNIT,
            steps in prop::collection::vec((any::<bool>(), 0..30 * UNIT), 1..200),
        ) {
            let mut window = Window::new(size);
            let mut in_flight: VecDeque<usize> = VecDeque::new();
            for (send, bytes) in steps {
                if send && window.may_send(bytes) {
                    window.record_sent(bytes);
                    in_flight.push_back(bytes);
                } else if let Some(done) = in_flight.pop_front() {
                    window.add_credit(done);
                }
                let sum: usize = in_flight.iter().sum();
                let biggest = in_flight.iter().copied().max().unwrap_or(0);
                prop_assert_eq!(window.outstanding(), sum);
                prop_assert!(sum < size.max(biggest + UNIT));
            }
        }
    }
}
