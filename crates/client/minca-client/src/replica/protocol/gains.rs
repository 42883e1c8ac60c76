//! Decides whether a connection has made progress: whether it has stored or confirmed new data.
//!
//! The device knows what it has stored itself. It keeps no record of the chunks that a host has, or
//! of other devices' versions there, so it compares those with the earlier connections.

use std::collections::{BTreeMap, BTreeSet};

use minca_record::content_id::ContentId;
use minca_record::files::FileId;

/// What one connection has achieved.
#[derive(Debug, Default)]
pub(crate) struct Gains {
    has_new_data: bool,
    /// Represents the acknowledged versions in constant memory. A host that keeps a version never
    /// receives it again, so each of its connections has a different lowest id.
    lowest_acknowledged: Option<ContentId>,
    served: BTreeMap<FileId, Span>,
}

/// The lowest and the highest index of some chunks of a file.
#[derive(Clone, Copy, Debug)]
struct Span {
    lowest: u32,
    highest: u32,
}

impl Gains {
    /// Notes a step that no later connection can repeat, such as storing a version or a chunk.
    pub(crate) fn note_new_data(&mut self) {
        self.has_new_data = true;
    }

    pub(super) fn note_acknowledged(&mut self, id: ContentId) {
        let lowest = self.lowest_acknowledged.get_or_insert(id);
        *lowest = id.min(*lowest);
    }

    pub(super) fn note_served(&mut self, file: FileId, chunk: u32) {
        let span = self.served.entry(file).or_insert(Span {
            lowest: chunk,
            highest: chunk,
        });
        span.lowest = span.lowest.min(chunk);
        span.highest = span.highest.max(chunk);
    }
}

/// What the lost connections to one host have achieved.
#[derive(Debug, Default)]
pub(crate) struct GainHistory {
    acknowledged: BTreeSet<ContentId>,
    /// For each file, the maximum of each bound over all connections.
    served: BTreeMap<FileId, Span>,
}

impl GainHistory {
    /// Adds a connection, and returns whether it has achieved something that no earlier one has.
    pub(crate) fn add(&mut self, gains: Gains) -> bool {
        let mut is_new = gains.has_new_data;
        if let Some(id) = gains.lowest_acknowledged {
            is_new |= self.acknowledged.insert(id);
        }

        for (file, span) in gains.served {
            is_new |= !self.served.contains_key(&file);
            let known = self.served.entry(file).or_insert(span);
            // The last chunks may all have been sent before, and lost in transit. The host then
            // shows that it keeps chunks by no longer requesting them.
            is_new |= span.highest > known.highest || span.lowest > known.lowest;
            known.lowest = known.lowest.max(span.lowest);
            known.highest = known.highest.max(span.highest);
        }
        is_new
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::*;

    #[test]
    fn an_upload_advances_while_the_host_requests_later_chunks() {
        let mut history = GainHistory::default();
        let mut serve = |chunks: Range<u32>| {
            let mut gains = Gains::default();
            for chunk in chunks {
                gains.note_served(FileId::from_bytes([1; 32]), chunk);
            }
            history.add(gains)
        };
        assert!(!serve(0..0));
        assert!(serve(0..6));
        assert!(!serve(0..6));
        assert!(serve(0..10));
        assert!(serve(7..10));

        // A host that alternates between earlier requests has kept nothing new.
        assert!(!serve(0..6));
        assert!(!serve(7..10));
    }

    #[test]
    fn repeated_acknowledgements_are_no_progress_in_any_order() {
        let mut history = GainHistory::default();
        let mut acknowledge = |ids: [u8; 2]| {
            let mut gains = Gains::default();
            for id in ids {
                gains.note_acknowledged(ContentId::from_digest([id; 32]));
            }
            history.add(gains)
        };
        assert!(acknowledge([3, 4]));
        assert!(!acknowledge([4, 3]));
        assert!(acknowledge([5, 6]));
        assert!(!acknowledge([3, 4]));
    }
}
