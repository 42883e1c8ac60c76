//! Reads that fail, when a test wants them to.

use engine::{Effect, Event, StoreFailure};
use rand::RngExt;

use super::Host;

impl Host {
    /// By chance, one of so many.
    pub(super) fn by_chance(&mut self) -> bool {
        match (self.one_fails_of, &mut self.random) {
            (Some(of), Some(random)) => random.random_ratio(1, of),
            _ => false,
        }
    }

    pub(super) fn failing_read(&mut self, effect: &Effect) -> Option<Event> {
        let failed = StoreFailure::Unavailable;
        let event = match effect {
            Effect::Read { job, .. } => Event::Found {
                job: *job,
                found: Err(failed),
            },
            Effect::ReadRuns { job, .. } => Event::Runs {
                job: *job,
                runs: Err(failed),
            },
            Effect::ReadItems { job, .. } => Event::Items {
                job: *job,
                items: Err(failed),
            },
            Effect::ReadVersions { job, .. } => Event::Versions {
                job: *job,
                versions: Err(failed),
            },
            Effect::ReadBytes { job } => Event::Bytes {
                job: *job,
                bytes: Err(failed),
            },
            _ => return None,
        };
        self.reads += 1;
        let fails = self.failing_reads > 0 || self.by_chance();
        self.failing_reads = self.failing_reads.saturating_sub(1);
        fails.then_some(event)
    }
}
