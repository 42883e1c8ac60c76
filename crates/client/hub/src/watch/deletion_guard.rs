//! Adds up deletions that follow each other closely. `watch` records a slow `rm -r` in several
//! steps, none of which would count as a mass deletion on its own.

use std::time::{Duration, Instant};

use hub_core::Frontier;

use crate::text::short_id;

/// Deletions that follow each other within this time are added up.
const WINDOW: Duration = Duration::from_secs(30);

/// The deletions that count towards a mass deletion.
#[derive(Default)]
pub(super) struct DeletionGuard {
    /// `None` if no deletion was recorded lately.
    series: Option<Series>,
    /// Whether the rest of the series awaits the user's confirmation. The series does not expire
    /// meanwhile, because the rest alone might pass as an ordinary deletion.
    needs_confirmation: bool,
}

/// Recorded deletions that followed each other within [`WINDOW`].
struct Series {
    files: usize,
    last_at: Instant,
    /// The version that was checked out before the first deletion.
    version_before: Frontier,
}

/// What a recording did with the deletions that it found.
#[derive(Clone, Copy)]
pub(super) struct Deletions {
    /// The number of files whose deletion was recorded.
    pub(super) recorded: usize,
    /// Whether a mass deletion was left unrecorded.
    pub(super) needs_confirmation: bool,
}

impl DeletionGuard {
    /// Ends an expired series, and returns the number of deleted files that the next recording must
    /// add to its own.
    pub(super) fn recent_files(&mut self, now: Instant) -> usize {
        self.series
            .take_if(|series| !self.needs_confirmation && now - series.last_at > WINDOW);
        self.series.as_ref().map_or(0, |series| series.files)
    }

    /// Takes note of a recording that started from the version `base`.
    pub(super) fn observe(&mut self, deletions: Deletions, base: Frontier, now: Instant) {
        self.needs_confirmation = deletions.needs_confirmation;
        if deletions.recorded > 0 {
            let series = self.series.get_or_insert(Series {
                files: 0,
                last_at: now,
                version_before: base,
            });
            series.files += deletions.recorded;
            series.last_at = now;
        }
    }

    /// If part of an unconfirmed mass deletion was recorded, returns a sentence on how to undo that
    /// part.
    pub(super) fn problem(&self) -> Option<String> {
        let series = self.series.as_ref().filter(|_| self.needs_confirmation)?;
        Some(format!(
            "the deletion of {} more files was synced just before. `hub restore --at {} .` brings back all of them",
            series.files,
            short_id(&series.version_before)
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn recorded(files: usize) -> Deletions {
        Deletions {
            recorded: files,
            needs_confirmation: false,
        }
    }

    #[test]
    fn deletions_add_up_until_a_pause() {
        let start = Instant::now();
        let mut guard = DeletionGuard::default();
        guard.observe(recorded(3), Frontier::default(), start);
        guard.observe(recorded(4), Frontier::default(), start + WINDOW);
        // A recording without deletions does not prolong the series.
        guard.observe(recorded(0), Frontier::default(), start + 2 * WINDOW);
        assert_eq!(guard.recent_files(start + 2 * WINDOW), 7);
        assert_eq!(guard.problem(), None);
        assert_eq!(guard.recent_files(start + 3 * WINDOW), 0);
    }

    #[test]
    fn a_series_does_not_expire_while_its_rest_is_unconfirmed() {
        let start = Instant::now();
        let mut guard = DeletionGuard::default();
        guard.observe(recorded(12), Frontier::default(), start);
        let unconfirmed = Deletions {
            recorded: 0,
            needs_confirmation: true,
        };
        guard.observe(unconfirmed, Frontier::default(), start);
        let later = start + 10 * WINDOW;
        assert_eq!(guard.recent_files(later), 12);
        assert!(guard.problem().unwrap().contains("12 more files"));
        guard.observe(recorded(0), Frontier::default(), later);
        assert_eq!(guard.recent_files(later), 0);
    }
}
