//! Sends an app the access changes that it lacks, before any other version.
//!
//! The reference client updates its access history only after a whole message. A change that has
//! seen another in the same message waits, and so do the records that have seen either. The app's
//! next hello lacks them all, and they would be sent again for each link of the chain.
//!
//! So each *generation* gets a message of its own: first the changes that have seen none of the
//! others, then those that have seen only these, and so on. The messages need no answer, so a change
//! that the app refuses delays nothing.

use std::collections::{HashMap, VecDeque};

use minca_record::content_id::ContentId;
use minca_record::requirement::ACCESS_COLLECTIONS;
use rows::StoredVersion;

use super::versions_message;
use crate::access::Judge;
use crate::connection::PeerIo;

/// The access changes that one app is to be sent.
#[derive(Debug, Default)]
pub(super) struct HistoryOffers {
    /// The ids that sessions have found since the last ordering.
    unordered: Vec<ContentId>,
    /// In sending order, with their generations.
    ordered: VecDeque<(usize, ContentId)>,
}

impl HistoryOffers {
    pub(super) fn is_empty(&self) -> bool {
        self.unordered.is_empty() && self.ordered.is_empty()
    }

    pub(super) fn add(&mut self, ids: impl Iterator<Item = ContentId>) {
        self.unordered.extend(ids);
    }

    /// The ids of the next read, of which there are at most `max`.
    pub(super) fn next_read(&mut self, max: usize, judge: &Judge) -> Vec<ContentId> {
        if !self.unordered.is_empty() {
            let mut ids = std::mem::take(&mut self.unordered);
            ids.extend(self.ordered.iter().map(|(_, id)| *id));
            self.ordered = by_generation(&ids, |id| judge.seen_by(id));
        }
        self.ordered.iter().take(max).map(|(_, id)| *id).collect()
    }

    /// Sends the `versions` that were read for the first `count` ids.
    pub(super) fn send(&mut self, count: usize, versions: &[StoredVersion], io: &mut PeerIo<'_>) {
        let sent = self.ordered.drain(..count.min(self.ordered.len()));
        let generations: HashMap<_, _> = sent.map(|(generation, id)| (id, generation)).collect();
        let versions: Vec<_> = versions.iter().collect();
        let generation = |version: &StoredVersion| generations.get(&version.id);
        for message in versions.chunk_by(|one, next| generation(one) == generation(next)) {
            versions_message::send_unsolicited(message, io);
        }
    }
}

/// Whether a collection holds access changes.
pub(super) fn is_history(collection: &str) -> bool {
    ACCESS_COLLECTIONS.contains(&collection)
}

/// Sorts `ids` by the length of the longest chain of `seen` that leads to each among them.
fn by_generation<'a>(
    ids: &[ContentId],
    seen_by: impl Fn(&ContentId) -> &'a [ContentId],
) -> VecDeque<(usize, ContentId)> {
    let positions: HashMap<&ContentId, usize> = ids.iter().zip(0..).collect();
    let mut successors = vec![Vec::new(); ids.len()];
    let mut unsent_predecessors = vec![0; ids.len()];
    for (position, id) in ids.iter().enumerate() {
        for predecessor in seen_by(id).iter().filter_map(|seen| positions.get(seen)) {
            successors[*predecessor].push(position);
            unsent_predecessors[position] += 1;
        }
    }

    // An id is a hash of its `seen`, so there is no cycle, and every id becomes ready.
    let first = (0..ids.len()).filter(|position| unsent_predecessors[*position] == 0);
    let mut ready: VecDeque<_> = first.map(|position| (0, position)).collect();
    let mut ordered = VecDeque::with_capacity(ids.len());
    while let Some((generation, position)) = ready.pop_front() {
        ordered.push_back((generation, ids[position]));
        for successor in &successors[position] {
            unsent_predecessors[*successor] -= 1;
            if unsent_predecessors[*successor] == 0 {
                ready.push_back((generation + 1, *successor));
            }
        }
    }
    ordered
}
