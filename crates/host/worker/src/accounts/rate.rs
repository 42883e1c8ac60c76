//! The minimum rate: the speed that all of one payer's traffic beyond its allowances shares.
//!
//! Admitting bytes adds the time that they would take at the minimum rate to a *backlog*, which
//! shrinks as time passes. Each [`Priority`] has a *burst*: its work may start while the backlog is
//! shorter than that burst, and then runs at full speed. Workers share the backlog through the
//! database.

use std::sync::Arc;

use minca_hosting::allowances::Scope;
use parking_lot::Mutex;
use tokio::sync::{MutexGuard, OwnedMutexGuard};
use tokio::time::{Duration, Instant};

/// The most bytes that the minimum rate admits in one turn at the head of a queue. This is enough
/// for an encoded file chunk. Each turn lengthens the payer's backlog, and work may start only
/// while the backlog is below the limit for its priority. One turn adds far less than the gap
/// between two of those limits, so it cannot push the backlog over the limit of a higher priority.
pub(super) const MAX_TURN_BYTES: u64 = 512 << 10;

/// A write or a message of up to this many bytes is urgent.
const MAX_SMALL_BYTES: u64 = 32 << 10;

/// For each [`Priority`], the longest backlog at which its work may still start, in minutes. The
/// backlog is the time that the minimum rate needs to catch up with the traffic that it has
/// admitted.
const BURST_MINUTES: [u64; 5] = [10, 20, 120, 130, 140];

/// The urgency of traffic that waits for the minimum rate. Urgent traffic is admitted before bulk
/// traffic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Urgency {
    /// Small messages, and the `sys.*` records that joining and recovery need.
    Urgent,
    Bulk,
}

impl Urgency {
    pub(crate) fn of_size(bytes: u64) -> Urgency {
        if bytes <= MAX_SMALL_BYTES {
            Urgency::Urgent
        } else {
            Urgency::Bulk
        }
    }
}

/// The priority of traffic that waits for the minimum rate, as an index into [`BURST_MINUTES`]. A
/// higher index is served first.
#[derive(Clone, Copy)]
pub(super) struct Priority(usize);

impl Priority {
    /// Returns the priority for traffic of this scope and urgency. Traffic of non-members in public
    /// spaces comes last. Within that traffic, and within the rest, urgent work comes before bulk
    /// work. Bulk work has the same priority in all non-public scopes, because a steady bulk
    /// transfer with a higher priority would keep the payer's backlog too long for the other bulk
    /// work to start.
    pub(super) fn new(scope: Scope, urgency: Urgency) -> Priority {
        Priority(match (scope, urgency) {
            (Scope::Public, Urgency::Bulk) => 0,
            (Scope::Public, Urgency::Urgent) => 1,
            (_, Urgency::Bulk) => 2,
            (Scope::Shared | Scope::Joined, Urgency::Urgent) => 3,
            (Scope::Personal, Urgency::Urgent) => 4,
        })
    }
}

/// This worker's view of one payer's minimum rate: the backlog, and the work that is waiting.
pub(super) struct MinimumRate {
    /// The time at which the backlog reaches zero.
    caught_up_at: Mutex<Instant>,
    /// One first-in, first-out queue per priority. Tokio's mutex is fair, so it serves as a queue.
    queues: [tokio::sync::Mutex<()>; BURST_MINUTES.len()],
    file_slots: [Arc<tokio::sync::Mutex<()>>; 3],
}

impl Default for MinimumRate {
    fn default() -> MinimumRate {
        MinimumRate {
            caught_up_at: Mutex::new(Instant::now()),
            queues: Default::default(),
            file_slots: Default::default(),
        }
    }
}

impl MinimumRate {
    pub(super) fn backlog(&self) -> Duration {
        self.caught_up_at
            .lock()
            .saturating_duration_since(Instant::now())
    }

    /// The time until work of this priority may start.
    pub(super) fn delay(&self, priority: Priority) -> Duration {
        self.backlog()
            .saturating_sub(Duration::from_mins(BURST_MINUTES[priority.0]))
    }

    /// Waits for all earlier work of the same priority. The caller is at the head of the queue
    /// until it drops the guard.
    pub(super) async fn queue(&self, priority: Priority) -> MutexGuard<'_, ()> {
        self.queues[priority.0].lock().await
    }

    pub(super) fn try_file_slot(&self, scope: Scope) -> Option<OwnedMutexGuard<()>> {
        let slot = &self.file_slots[match scope {
            Scope::Personal => 0,
            Scope::Shared | Scope::Joined => 1,
            Scope::Public => 2,
        }];
        Arc::clone(slot).try_lock_owned().ok()
    }

    pub(super) fn add_backlog(&self, added: Duration) {
        let mut caught_up_at = self.caught_up_at.lock();
        *caught_up_at = Instant::now().max(*caught_up_at) + added;
    }

    /// Replaces this worker's backlog with `backlog`, the total of all workers. The backlog is the
    /// time that the minimum rate needs to catch up with the traffic that it has admitted.
    pub(super) fn set_backlog(&self, backlog: Duration) {
        *self.caught_up_at.lock() = Instant::now() + backlog;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_spaces_cannot_take_the_file_slot_of_personal_ones() {
        let rate = MinimumRate::default();
        let others = [Scope::Shared, Scope::Joined, Scope::Public];
        let taken = others.map(|scope| rate.try_file_slot(scope));

        assert_eq!(taken.iter().flatten().count(), 2);
        assert!(rate.try_file_slot(Scope::Personal).is_some());
    }
}
