//! Decides when a space is due for a flush. Does no I/O and takes the time as an argument.

use std::time::{Duration, Instant};

/// Limits on the age and size of a space's unflushed data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FlushPolicy {
    /// The maximum age of unflushed data.
    pub max_age: Duration,
    /// The backlog size in bytes that triggers an immediate flush.
    pub max_bytes: u64,
}

impl Default for FlushPolicy {
    fn default() -> Self {
        Self {
            max_age: Duration::from_secs(300),
            max_bytes: 1024 * 1024,
        }
    }
}

/// The data of one space that this process has committed but not yet flushed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FlushBacklog {
    /// The time of the oldest unflushed commit; `None` if there is none.
    oldest: Option<Instant>,
    bytes: u64,
}

impl FlushBacklog {
    /// Records a commit of `bytes`.
    pub fn record_commit(&mut self, bytes: u64, now: Instant) {
        self.oldest.get_or_insert(now);
        self.bytes = self.bytes.saturating_add(bytes);
    }

    /// Records that `bytes` of the backlog were flushed. The rest of the backlog keeps its
    /// deadline.
    pub fn record_flush(&mut self, bytes: u64) {
        self.bytes = self.bytes.saturating_sub(bytes);
    }

    /// The number of unflushed bytes.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The flush deadline: `now` if the size limit is reached, or `None` if the backlog is empty.
    pub fn due_at(&self, policy: &FlushPolicy, now: Instant) -> Option<Instant> {
        let oldest = self.oldest?;
        if self.bytes >= policy.max_bytes {
            return Some(now);
        }
        Some(oldest + policy.max_age)
    }

    /// Whether a flush is due at `now`.
    pub fn is_due(&self, policy: &FlushPolicy, now: Instant) -> bool {
        self.due_at(policy, now).is_some_and(|at| at <= now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const POLICY: FlushPolicy = FlushPolicy {
        max_age: Duration::from_secs(10),
        max_bytes: 100,
    };

    fn seconds(count: u64) -> Duration {
        Duration::from_secs(count)
    }

    #[test]
    fn empty_backlog_is_never_due() {
        let start = Instant::now();
        let backlog = FlushBacklog::default();
        assert_eq!(backlog.due_at(&POLICY, start), None);
        assert!(!backlog.is_due(&POLICY, start + seconds(1_000_000)));
    }

    #[test]
    fn oldest_commit_sets_the_deadline() {
        let start = Instant::now();
        let mut backlog = FlushBacklog::default();
        backlog.record_commit(1, start);
        backlog.record_commit(1, start + seconds(9));
        assert!(!backlog.is_due(&POLICY, start + seconds(9)));
        assert!(backlog.is_due(&POLICY, start + seconds(10)));
        assert_eq!(backlog.due_at(&POLICY, start), Some(start + seconds(10)));
    }

    #[test]
    fn size_limit_triggers_an_immediate_flush() {
        let start = Instant::now();
        let mut backlog = FlushBacklog::default();
        backlog.record_commit(99, start);
        assert!(!backlog.is_due(&POLICY, start));
        backlog.record_commit(1, start);
        assert!(backlog.is_due(&POLICY, start));
    }

    #[test]
    fn zero_byte_commit_starts_the_deadline() {
        let start = Instant::now();
        let mut backlog = FlushBacklog::default();
        backlog.record_commit(0, start);
        assert!(backlog.is_due(&POLICY, start + seconds(10)));
    }

    proptest! {
        #[test]
        fn is_due_matches_a_reference_model(
            commits in prop::collection::vec((0..60u64, 0..20u64), 0..12),
            at in 0..100u64,
        ) {
            let start = Instant::now();
            let mut backlog = FlushBacklog::default();
            for (bytes, second) in &commits {
                backlog.record_commit(*bytes, start + seconds(*second));
            }
            // Age counts from the first commit recorded, even if a later one has an earlier time.
            let total: u64 = commits.iter().map(|(bytes, _)| bytes).sum();
            let is_old = commits.first().is_some_and(|(_, second)| second + 10 <= at);
            let is_due = !commits.is_empty() && (total >= 100 || is_old);
            prop_assert_eq!(backlog.is_due(&POLICY, start + seconds(at)), is_due);
        }
    }
}
