//! Sends a peer the versions that a session found it lacks (05 §6.3).
//!
//! Collections go in order of [`Priority`], and their versions newest first. The versions of one
//! record share a message, so the receiver never has to wait for a first version. An app
//! gets its access changes before them all (`history_offers`).
//!
//! Versions are read in that order and sent as they are, until a read contains an edit whose
//! earlier versions may be in a later message. Only then does the host look up the records of the
//! remaining ids, to group them.

use std::collections::{BTreeMap, HashMap, VecDeque};

use minca_record::content_id::ContentId;

use super::history_offers::HistoryOffers;
use super::id_set::IdSet;
use super::priority::Priority;
use super::{PeerSync, versions_message};
use crate::access::Judge;
use crate::config::EngineConfig;
use crate::connection::PeerIo;
use crate::event::Millis;
use crate::limits::CPU_LIMIT;
use crate::reads::{Lookup, StoreReads};
use rows::{RowSet, StoredVersion};

/// Ids per record lookup. Versions are grouped only within one lookup.
const IDS_PER_GROUPING: usize = 4_000;

/// Versions that a peer lacks and is to be sent.
#[derive(Debug, Default)]
pub(super) struct Offers {
    /// All ids that have not been sent yet.
    ids: IdSet,
    history: HistoryOffers,
    queues: BTreeMap<Priority, Queue>,
    /// Where the ids of the read in flight were taken from.
    reading: Option<Source>,
    /// Backlog bytes up to the end of the last offer.
    backlog: usize,
    /// Reads are paused until then by the CPU limit.
    throttled_until: Option<Millis>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Source {
    History,
    Queue(Priority),
}

/// The unsent ids of one priority.
#[derive(Debug, Default)]
struct Queue {
    /// Ids whose records are not known yet, newest first.
    ungrouped: VecDeque<ContentId>,
    /// Ids in sending order, one list per record.
    grouped: VecDeque<Vec<ContentId>>,
    /// Whether ids must be grouped by record before their versions are read.
    needs_grouping: bool,
}

impl Offers {
    pub(super) fn ids(&self) -> &IdSet {
        &self.ids
    }

    /// Appends ids, skipping those already queued.
    pub(super) fn add(&mut self, ids: impl ExactSizeIterator<Item = ContentId>, collection: &str) {
        let priority = Priority::of(collection, ids.len() as u64);
        let mut new = ids.filter(|id| self.ids.insert(*id, collection)).peekable();
        if new.peek().is_some() {
            self.queues
                .entry(priority)
                .or_default()
                .ungrouped
                .extend(new);
        }
    }

    /// Like [`Offers::add`], for the access changes that an app lacks.
    pub(super) fn add_history(&mut self, ids: Vec<ContentId>, collection: &str) {
        let new = ids
            .into_iter()
            .filter(|id| self.ids.insert(*id, collection));
        self.history.add(new);
    }

    pub(super) fn has_history(&self) -> bool {
        !self.history.is_empty()
    }

    pub(super) fn on_credit(&mut self, bytes: usize) {
        self.backlog = self.backlog.saturating_sub(bytes);
    }

    pub(super) fn next_wake(&self) -> Option<Millis> {
        self.throttled_until
    }

    pub(super) fn tick(&mut self, io: &mut PeerIo<'_>) {
        if self.throttled_until.take_if(|at| *at <= io.now()).is_some() {
            io.wake();
        }
    }

    /// Starts the next read. One message may be in flight even if live writes keep the backlog
    /// filled.
    pub(super) fn poll(
        &mut self,
        io: &mut PeerIo<'_>,
        reads: &mut StoreReads,
        judge: &Judge,
        config: &EngineConfig,
    ) {
        if self.ids.is_empty() || self.throttled_until.is_some() {
            return;
        }
        if io.budget_at() > io.now() {
            self.throttled_until = Some(io.budget_at());
            return io.out().record_limit(CPU_LIMIT);
        }
        let max_backlog = match self.backlog {
            0 => config.max_backlog_bytes,
            _ => config.offer_bytes,
        };
        if self.reading.is_some() || io.backlog() > max_backlog || io.is_backlogged(config) {
            return;
        }
        if self.has_history() {
            let ids = self.history.next_read(config.ids_per_request, judge);
            self.reading = Some(Source::History);
            return reads.start(Lookup::Offer(io.id(), ids), io.principal(), io.out());
        }
        self.queues.retain(|_, queue| !queue.is_empty());
        let Some((priority, queue)) = self.queues.iter_mut().next() else {
            return;
        };
        let lookup = if !queue.needs_grouping {
            Lookup::Offer(io.id(), queue.take_ungrouped(config.ids_per_request))
        } else if queue.grouped.is_empty() {
            Lookup::Grouping(io.id(), queue.take_ungrouped(IDS_PER_GROUPING))
        } else {
            Lookup::Offer(io.id(), queue.next_message(config.ids_per_request))
        };
        self.reading = Some(Source::Queue(*priority));
        reads.start(lookup, io.principal(), io.out());
    }

    /// Ends the read in flight, and returns the queue that it was taken from.
    fn finish_read(&mut self) -> &mut Queue {
        let priority = match self.reading.take() {
            Some(Source::Queue(priority)) => priority,
            Some(Source::History) | None => Priority::HIGHEST,
        };
        self.queues.entry(priority).or_default()
    }
}

impl Queue {
    fn is_empty(&self) -> bool {
        self.grouped.is_empty() && self.ungrouped.is_empty()
    }

    fn take_ungrouped(&mut self, max: usize) -> Vec<ContentId> {
        let count = self.ungrouped.len().min(max);
        self.ungrouped.drain(..count).collect()
    }

    /// Returns ids whose versions were not sent to the front of the queue.
    fn put_back(&mut self, ids: Vec<ContentId>) {
        if self.needs_grouping {
            self.grouped.push_front(ids);
        } else {
            self.put_back_ungrouped(ids);
        }
    }

    fn put_back_ungrouped(&mut self, ids: Vec<ContentId>) {
        for id in ids.into_iter().rev() {
            self.ungrouped.push_front(id);
        }
    }

    /// Whether the `versions` that were read for the ungrouped `ids` can be sent as one message.
    ///
    /// They cannot if a version is absent. A read also returns nothing if the peer is leaving, so
    /// the record lookup must decide whether rows were lost.
    fn can_send_ungrouped(&self, ids: &[ContentId], versions: &[StoredVersion]) -> bool {
        let mut pairs = ids.iter().zip(versions);
        if versions.is_empty() || pairs.any(|(id, version)| *id != version.id) {
            return false;
        }
        let is_last_message = self.ungrouped.is_empty() && versions.len() == ids.len();
        is_last_message || !versions.iter().any(StoredVersion::may_have_predecessor)
    }

    /// Takes up to `max` ids. A record is split only if it has more than `max` versions.
    fn next_message(&mut self, max: usize) -> Vec<ContentId> {
        let mut ids = Vec::new();
        while let Some(record) = self
            .grouped
            .pop_front_if(|record| ids.len() + record.len() <= max)
        {
            ids.extend(record);
        }
        match self.grouped.front_mut() {
            Some(record) if ids.is_empty() => record.drain(..max).collect(),
            _ => ids,
        }
    }
}

impl PeerSync {
    /// Applies the result of a [`Lookup::Grouping`]: groups the ids by record, at the position of
    /// each record's newest version.
    pub(crate) fn on_grouping_read(
        &mut self,
        ids: Vec<ContentId>,
        rows: &RowSet,
        io: &mut PeerIo<'_>,
    ) {
        let offers = &mut self.offers;
        let mut grouped: Vec<Vec<ContentId>> = Vec::new();
        let mut positions: HashMap<ContentId, usize> = HashMap::new();
        for id in ids {
            let first = rows.chains.get(&id).copied().unwrap_or(id);
            let position = *positions.entry(first).or_insert_with(|| {
                grouped.push(Vec::new());
                grouped.len() - 1
            });
            grouped[position].push(id);
        }
        offers.finish_read().grouped.extend(grouped);
        io.charge(self.config.costs.serving(rows.chains.len(), 0));
        io.wake();
    }

    /// Sends the result of a [`Lookup::Offer`], and requeues the ids that did not fit.
    pub(crate) fn on_offer_read(
        &mut self,
        mut ids: Vec<ContentId>,
        versions: &[StoredVersion],
        io: &mut PeerIo<'_>,
    ) {
        let bytes = versions.iter().map(StoredVersion::stored_bytes).sum();
        io.charge(self.config.costs.serving(versions.len(), bytes));
        io.wake();
        // A read ends early at its limit in bytes.
        let read = versions.last().map_or(ids.len(), |last| {
            let position = ids.iter().position(|id| *id == last.id);
            position.map_or(0, |position| position + 1)
        });

        let offers = &mut self.offers;
        if offers
            .reading
            .take_if(|source| *source == Source::History)
            .is_some()
        {
            ids.truncate(read);
            offers.history.send(read, versions, io);
        } else {
            let queue = offers.finish_read();
            if !queue.needs_grouping && !queue.can_send_ungrouped(&ids, versions) {
                queue.needs_grouping = true;
                return queue.put_back_ungrouped(ids);
            }
            if read < ids.len() {
                queue.put_back(ids.split_off(read));
            }
            self.refusals
                .on_sent(versions, &self.offers.ids, self.protocol);
            let selected = self.select_versions(versions, io.now());
            versions_message::send_unsolicited(&selected, io);
        }

        if !versions.is_empty() {
            self.offers.backlog = io.backlog();
        }
        for id in &ids {
            self.offers.ids.remove(id);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_is_split_only_if_it_exceeds_a_message() {
        let record = |versions| vec![ContentId::from_digest([0; 32]); versions];
        let mut queue = Queue {
            grouped: [2, 1, 2, 5].map(record).into(),
            ..Queue::default()
        };
        let sizes = [(); 5].map(|()| queue.next_message(4).len());
        assert_eq!(sizes, [3, 2, 4, 1, 0]);
    }
}
