//! Fault injection for the test host.

use engine::{Effect, Event, StoreFailure};
use rand::RngExt;

use super::Host;

impl Host {
    /// Returns true with a probability of one in `fail_one_in`.
    pub(super) fn fails_randomly(&mut self) -> bool {
        match (self.fail_one_in, &mut self.rng) {
            (Some(denominator), Some(rng)) => rng.random_ratio(1, denominator),
            _ => false,
        }
    }

    /// Counts `effect` if it is a store read, and returns a failure event if the read should fail.
    pub(super) fn inject_read_failure(&mut self, effect: &Effect) -> Option<Event> {
        let failed = StoreFailure::Unavailable;
        let event = match effect {
            Effect::ReadRows { job, .. } => Event::RowsRead {
                job: *job,
                rows: Err(failed),
            },
            Effect::ReadRuns { job, .. } => Event::RunsRead {
                job: *job,
                runs: Err(failed),
            },
            Effect::ReadItems { job, .. } => Event::ItemsRead {
                job: *job,
                items: Err(failed),
            },
            Effect::ReadVersions { job, .. } => Event::VersionsRead {
                job: *job,
                versions: Err(failed),
            },
            _ => return None,
        };
        self.reads += 1;
        let fails = self.failing_reads > 0 || self.fails_randomly();
        self.failing_reads = self.failing_reads.saturating_sub(1);
        fails.then_some(event)
    }
}
