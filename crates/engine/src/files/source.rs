//! A peer as a source of files: its requests in flight, its timeouts and the files it lacks.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use minca_record::files::FileRef;
use minca_sync::message::RequestId;

use crate::event::Millis;

/// Missing files recorded per peer. At this limit the peer is not asked again until the next round,
/// which continues with other files.
const MAX_MISSING: usize = 4_096;

/// The next round repeats this many of the oldest, since files between them may have been skipped.
const ROUND_OVERLAP: usize = 64;

/// A pending file's sort key; the store lists the greatest first. It includes the size, because a
/// peer that has a file lacks it under a wrong size.
pub(super) type FileKey = (u64, FileRef);

/// A peer that may be asked for files.
#[derive(Debug, Default)]
pub(super) struct FileSource {
    /// Requests in flight, in the order in which the peer replies.
    pub(super) requests: Vec<RequestId>,
    /// When it last sent any file message.
    pub(super) last_activity: Millis,
    /// When the oldest request last completed a chunk, or became the oldest.
    pub(super) last_progress: Millis,
    /// Request slots reserved for parts that await upload budget.
    pub(super) reserved_slots: usize,
    /// The scan during which it connected or was last busy.
    pub(super) last_busy_scan: u64,
    /// Files it did not have in this round.
    missing: BTreeSet<FileKey>,
    /// The range covered by earlier rounds that overflowed `missing`. It is skipped until all other
    /// files have been tried.
    skipped: Option<RangeInclusive<FileKey>>,
    /// Set after a timeout.
    pub(super) cooldown_until: Option<Millis>,
}

impl FileSource {
    /// A source that connects during scan number `scan`.
    pub(super) fn new(scan: u64) -> FileSource {
        FileSource {
            last_busy_scan: scan,
            ..FileSource::default()
        }
    }

    pub(super) fn may_have(&self, file: &FileKey) -> bool {
        let is_skipped = |skipped: &RangeInclusive<FileKey>| skipped.contains(file);
        self.cooldown_until.is_none()
            && self.missing.len() < MAX_MISSING
            && !self.missing.contains(file)
            && !self.skipped.as_ref().is_some_and(is_skipped)
    }

    pub(super) fn mark_missing(&mut self, file: FileKey) {
        self.missing.insert(file);
    }

    /// Starts a new round: from where the last one overflowed, or else from the newest file.
    pub(super) fn start_round(&mut self) {
        let missing = std::mem::take(&mut self.missing);
        let skipped = self.skipped.take();
        if missing.len() < MAX_MISSING {
            return;
        }
        let newest = missing
            .last()
            .max(skipped.as_ref().map(RangeInclusive::end));
        let reached = missing.iter().nth(ROUND_OVERLAP);
        self.skipped = reached.zip(newest).map(|(from, to)| *from..=*to);
    }

    /// Whether it has fewer than `max` requests. Reserved slots count only if `needs_budget`, so a
    /// part that holds budget never waits for one that does not.
    pub(super) fn has_free_slot(&self, max: usize, needs_budget: bool) -> bool {
        let reserved = if needs_budget { self.reserved_slots } else { 0 };
        self.requests.len() + reserved < max
    }

    /// When it times out. All requests share the deadline, because the peer replies in order.
    pub(super) fn deadline(
        &self,
        response_timeout: Millis,
        chunk_timeout: Millis,
    ) -> Option<Millis> {
        let at = (self.last_activity + response_timeout).min(self.last_progress + chunk_timeout);
        (!self.requests.is_empty()).then_some(at)
    }
}
