//! How much file data the host may have requested from one peer.
//!
//! A device sends its uploads and its own requests through one queue, and the reference client
//! gives up on a request that waits 5 s. The window therefore follows the rate of the peer's link.

use crate::event::Millis;

/// The window is what the peer has delivered in the last six intervals.
const INTERVAL: Millis = 250;
const INTERVALS: usize = 6;

/// The limits of the window, in bytes.
const MIN_WINDOW: u64 = 256 << 10;
const MAX_WINDOW: u64 = 1 << 20;

/// Replaces [`MIN_WINDOW`] while both size classes use the link.
const MIN_SHARED_WINDOW: u64 = 64 << 10;

const MAX_REQUESTS: usize = 32;

/// The requested bytes that a peer has recently delivered.
#[derive(Debug, Default)]
pub(super) struct RequestWindow {
    /// By interval, newest first.
    delivered: [u64; INTERVALS],
    /// The number of the newest interval.
    interval: u64,
}

impl RequestWindow {
    /// Advances to `now`, and records that `bytes` have arrived.
    pub(super) fn record(&mut self, bytes: u64, now: Millis) {
        let interval = now / INTERVAL;
        for _ in (self.interval..interval).take(INTERVALS) {
            self.delivered.rotate_right(1);
            self.delivered[0] = 0;
        }
        self.interval = interval;
        self.delivered[0] += bytes;
    }

    /// Whether a size class with requests of these `sizes` may send another. `is_shared` is whether
    /// the other class has a request too. A class without a request always has room.
    pub(super) fn has_room(&self, sizes: impl Iterator<Item = u64>, is_shared: bool) -> bool {
        let (count, total, largest) = sizes.fold((0, 0, 0), |(count, total, largest), size| {
            (count + 1, total + size, size.max(largest))
        });
        let delivered: u64 = self.delivered.iter().sum();
        let (measured, minimum) = if is_shared {
            (delivered / 2, MIN_SHARED_WINDOW)
        } else {
            (delivered, MIN_WINDOW)
        };
        // The next file's size is unknown, so take it to be that of the largest in flight. Before a
        // slow link has delivered anything, only the minimum window applies.
        count < MAX_REQUESTS && (total < measured.min(MAX_WINDOW) || total + largest <= minimum)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CHUNK: u64 = 256 << 10;

    /// The requests of `size` bytes that fit after 3 s at `rate` bytes per millisecond.
    fn requests(rate: u64, size: u64, is_shared: bool) -> usize {
        let mut window = RequestWindow::default();
        (0..3_000).for_each(|now| window.record(rate, now));
        let has_room = |count: &usize| window.has_room((0..*count).map(|_| size), is_shared);
        (0..).take_while(has_room).count()
    }

    #[test]
    fn a_slow_link_queues_at_most_one_chunk_and_a_few_small_files() {
        // 1 Mbit/s carries 94 bytes of a file per millisecond.
        assert_eq!(requests(94, CHUNK, false), 1);
        assert_eq!(requests(94, 250_000, false), 1);
        assert_eq!(requests(94, 20_000, false), 13);
        assert_eq!(requests(94, CHUNK, true), 1);
        assert_eq!(requests(94, 20_000, true), 4);
    }

    #[test]
    fn the_window_grows_with_the_rate_up_to_its_limits() {
        assert_eq!(requests(0, CHUNK, false), 1);
        assert_eq!(requests(300, CHUNK, false), 2);
        assert_eq!(requests(10_000, CHUNK, true), 4);
        assert_eq!(requests(10_000, 20_000, true), MAX_REQUESTS);
    }

    #[test]
    fn an_earlier_rate_is_forgotten() {
        let mut window = RequestWindow::default();
        window.record(MAX_WINDOW, 0);
        assert!(window.has_room([CHUNK].into_iter(), false));
        window.record(0, 1_500);
        assert!(!window.has_room([CHUNK].into_iter(), false));
    }
}
