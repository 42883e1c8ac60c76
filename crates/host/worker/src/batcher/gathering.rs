//! Decides how long a lane waits for more commands before it runs a group (decision 0021).
//!
//! A write first reads rows and then commits. While several spaces are writing, its read waits for
//! theirs, and its commit for the others that were read with it. Timers fire up to 1 ms late, so a
//! write waits for at most 5 ms in all.

use std::collections::VecDeque;

use minca_record::content_id::ContentId;
use tokio::time::{Duration, Instant};

/// How long a read waits for those of other spaces.
pub(super) const READ_WAIT: Duration = Duration::from_millis(3);

/// A commit waits for the rest of its group until the timer's next tick.
pub(super) const COMMIT_WAIT: Duration = Duration::from_micros(1);

/// A space that has committed within this time is a sign that more writes are about to arrive.
const RECENT: Duration = Duration::from_millis(10);

const MAX_WRITERS: usize = 8;

/// The last few spaces that have committed, oldest first.
#[derive(Default)]
pub(super) struct Writers(VecDeque<(ContentId, Instant)>);

impl Writers {
    pub(super) fn record(&mut self, space: ContentId, now: Instant) {
        self.0.retain(|(other, _)| *other != space);
        if self.0.len() == MAX_WRITERS {
            self.0.pop_front();
        }
        self.0.push_back((space, now));
    }

    /// Whether at least two recent writers are not in the group. A lone writer therefore never
    /// waits, and writers that take turns stop waiting once they have all arrived.
    pub(super) fn expect_more(
        &self,
        is_in_group: impl Fn(&ContentId) -> bool,
        now: Instant,
    ) -> bool {
        let recent = self.0.iter().filter(|(_, at)| now < *at + RECENT);
        recent.filter(|(space, _)| !is_in_group(space)).count() >= 2
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_waits_only_while_several_other_spaces_are_writing() {
        let [first, second, third] = [1, 2, 3].map(|number| ContentId::of(&[number]));
        let now = Instant::now();
        let mut writers = Writers::default();
        for _ in 0..100 {
            writers.record(first, now);
            assert!(!writers.expect_more(|space| *space == first, now));
        }

        writers.record(second, now);
        assert!(!writers.expect_more(|space| *space == first, now));
        writers.record(third, now);
        assert!(writers.expect_more(|space| *space == first, now));
        assert!(!writers.expect_more(|space| *space != third, now));
        assert!(!writers.expect_more(|space| *space == first, now + RECENT));
    }
}
