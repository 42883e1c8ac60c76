//! [`UploadTotal`], the combined progress of the uploads that run at once.

use parking_lot::Mutex;
use tokio::sync::watch::{Receiver, Sender};

/// Sums the uploads from the start of one until none is running.
#[derive(Default)]
pub(super) struct UploadTotal {
    sums: Mutex<Sums>,
    /// The sent and the total bytes.
    published: Sender<(u64, u64)>,
}

#[derive(Default)]
struct Sums {
    running: usize,
    sent: u64,
    total: u64,
}

/// One upload's part of an [`UploadTotal`].
pub(super) struct UploadShare<'a> {
    all: &'a UploadTotal,
    sent: u64,
    total: u64,
}

impl UploadTotal {
    pub(super) fn subscribe(&self) -> Receiver<(u64, u64)> {
        self.published.subscribe()
    }

    pub(super) fn start(&self) -> UploadShare<'_> {
        self.sums.lock().running += 1;
        UploadShare {
            all: self,
            sent: 0,
            total: 0,
        }
    }
}

impl UploadShare<'_> {
    /// Replaces this upload's numbers of bytes.
    pub(super) fn set(&mut self, sent: u64, total: u64) {
        let mut sums = self.all.sums.lock();
        sums.sent = sums.sent - self.sent + sent;
        sums.total = sums.total - self.total + total;
        (self.sent, self.total) = (sent, total);
        self.all.published.send_replace((sums.sent, sums.total));
    }
}

impl Drop for UploadShare<'_> {
    fn drop(&mut self) {
        let mut sums = self.all.sums.lock();
        sums.running -= 1;
        // The sent bytes stay, so that the progress of the other uploads does not fall.
        sums.total -= self.total.saturating_sub(self.sent);
        if sums.running == 0 {
            *sums = Sums::default();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn concurrent_uploads_add_up_and_a_later_one_starts_over() {
        let all = UploadTotal::default();
        let progress = all.subscribe();
        let [mut first, mut second] = [all.start(), all.start()];
        first.set(10, 100);
        second.set(1, 5);
        first.set(20, 100);
        assert_eq!(*progress.borrow(), (21, 105));

        drop(first);
        second.set(5, 5);
        assert_eq!(*progress.borrow(), (25, 25));

        drop(second);
        all.start().set(0, 7);
        assert_eq!(*progress.borrow(), (0, 7));
    }
}
