//! The admission queue of one link session, which limits the requests that a worker has to answer
//! at a time.
//!
//! A worker that receives a whole crowd's requests at once finishes each of them late. Here a
//! request waits for one of a few *places* instead. Urgent requests go first, and addresses take
//! turns.

use crate::metrics::FrontMetrics;
use link::Urgency;
use minca_record::content_id::ContentId;
use parking_lot::Mutex;
use prometheus::IntGauge;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::hash::Hash;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::Instant;

/// Enough requests for the worker to share its statements between them, even with a distant
/// database.
const PLACES: usize = 128;

/// The most places that one address may hold. The remaining places are always free for other
/// addresses.
const PLACES_PER_ADDRESS: usize = 96;

/// An unanswered request loses its place after this long, so that slow spaces cannot block the
/// queue.
const PLACE_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) struct AdmissionQueue {
    state: Mutex<State>,
    queued_gauge: IntGauge,
    sent_gauge: IntGauge,
}

/// A request's position in the queue, and then its place. Dropping it frees both.
pub(super) struct Entry<'a> {
    queue: &'a AdmissionQueue,
    id: u64,
    entered_at: Instant,
}

#[derive(Default)]
struct State {
    /// Numbers the requests, and also the turns of addresses and the order of sending.
    clock: u64,
    queued: HashMap<u64, Queued>,
    urgent: RoundRobin,
    ordinary: RoundRobin,
    sent: HashMap<u64, Sent>,
    used_places: usize,
    places_by_address: Counts<u64>,
    /// The unanswered requests that open each space.
    opening: Counts<ContentId>,
    last_answer_at: Option<Instant>,
}

struct Queued {
    address: u64,
    opens: Option<ContentId>,
    turn: oneshot::Sender<()>,
}

struct Sent {
    /// `None` if the request shares the place of an earlier one that opens the same space.
    address: Option<u64>,
    opens: Option<ContentId>,
    order: u64,
    /// When the request loses its place. `None` if it has none.
    place_until: Option<Instant>,
    /// When a request ahead of this one was last answered.
    progressed_at: Option<Instant>,
}

impl AdmissionQueue {
    pub(super) fn new(metrics: &FrontMetrics) -> Self {
        Self {
            state: Mutex::default(),
            queued_gauge: metrics.admission_requests.with_label_values(&["queued"]),
            sent_gauge: metrics.admission_requests.with_label_values(&["sent"]),
        }
    }

    /// Queues a request of `address`, which may have to open the space `opens`. The receiver
    /// resolves when the request may be sent.
    pub(super) fn enter(
        &self,
        address: u64,
        opens: Option<ContentId>,
        urgency: Urgency,
    ) -> (Entry<'_>, oneshot::Receiver<()>) {
        let (turn, receiver) = oneshot::channel();
        let id = self.update(|state| {
            state.clock += 1;
            let id = state.clock;
            state.queued.insert(
                id,
                Queued {
                    address,
                    opens,
                    turn,
                },
            );
            match urgency {
                Urgency::Urgent => state.urgent.insert(address, id, id),
                Urgency::Ordinary => state.ordinary.insert(address, id, id),
            }
            id
        });
        let entry = Entry {
            queue: self,
            id,
            entered_at: Instant::now(),
        };
        (entry, receiver)
    }

    /// Frees the places of slow requests. Call this about once a second.
    pub(super) fn free_overdue_places(&self) {
        let now = Instant::now();
        self.update(|state| {
            for sent in state.sent.values_mut() {
                if sent.place_until.take_if(|until| *until <= now).is_some()
                    && let Some(address) = sent.address
                {
                    state.used_places -= 1;
                    state.places_by_address.decrement(&address);
                }
            }
        });
    }

    /// Applies `change`, and then fills the free places.
    fn update<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.state.lock();
        let queued = state.queued.len() as i64;
        let sent = state.sent.len() as i64;
        let result = change(&mut state);
        while state.used_places < PLACES && state.send_next().is_some() {}
        if queued > 0 && state.queued.is_empty() {
            state.queued.shrink_to(PLACES);
        }
        self.queued_gauge.add(state.queued.len() as i64 - queued);
        self.sent_gauge.add(state.sent.len() as i64 - sent);
        result
    }
}

impl State {
    fn send_next(&mut self) -> Option<()> {
        self.clock += 1;
        let has_room = |address| self.places_by_address.get(&address) < PLACES_PER_ADDRESS;
        let urgent = self.urgent.pop(has_room, self.clock);
        let id = urgent.or_else(|| self.ordinary.pop(has_room, self.clock))?;
        let Queued {
            address,
            opens,
            turn,
        } = self.queued.remove(&id)?;
        let needs_place = opens.is_none_or(|space| self.opening.get(&space) == 0);
        if let Some(space) = opens {
            self.opening.increment(space);
        }
        if needs_place {
            self.used_places += 1;
            self.places_by_address.increment(address);
        }
        let sent = Sent {
            address: needs_place.then_some(address),
            opens,
            order: self.clock,
            place_until: needs_place.then(|| Instant::now() + PLACE_TIMEOUT),
            progressed_at: self.last_answer_at,
        };
        self.sent.insert(id, sent);
        let _ = turn.send(());
        Some(())
    }

    fn remove(&mut self, id: u64) {
        if let Some(queued) = self.queued.remove(&id) {
            self.urgent.remove(queued.address, id);
            self.ordinary.remove(queued.address, id);
        }
        if let Some(sent) = self.sent.remove(&id) {
            if sent.place_until.is_some()
                && let Some(address) = sent.address
            {
                self.used_places -= 1;
                self.places_by_address.decrement(&address);
            }
            if let Some(space) = sent.opens {
                self.opening.decrement(&space);
            }
        }
    }
}

impl Entry<'_> {
    /// Makes the request urgent, if it is still queued.
    pub(super) fn promote(&self) {
        self.queue.update(|state| {
            if let Some(queued) = state.queued.get(&self.id) {
                state.clock += 1;
                state.ordinary.remove(queued.address, self.id);
                state.urgent.insert(queued.address, self.id, state.clock);
            }
        });
    }

    /// The time from entering the queue until a request ahead of this one was last answered. It
    /// does not count against the request's deadline, because the request was making progress.
    pub(super) fn time_in_progress(&self) -> Duration {
        let state = self.queue.state.lock();
        let progressed_at = match state.sent.get(&self.id) {
            Some(sent) => sent.progressed_at,
            None => state.last_answer_at,
        };
        progressed_at.map_or(Duration::ZERO, |at| {
            at.saturating_duration_since(self.entered_at)
        })
    }

    /// Records that the worker has given its final answer, which is progress for the requests
    /// behind this one.
    pub(super) fn finish(self) {
        let now = Some(Instant::now());
        let mut state = self.queue.state.lock();
        state.last_answer_at = now;
        // A request that shares a place is skipped, so that a crowd in one space costs linear time.
        let Some(Sent {
            order,
            address: Some(_),
            ..
        }) = state.sent.get(&self.id)
        else {
            return;
        };
        let order = *order;
        for behind in state.sent.values_mut().filter(|sent| sent.order > order) {
            behind.progressed_at = now;
        }
    }
}

impl Drop for Entry<'_> {
    fn drop(&mut self) {
        self.queue.update(|state| state.remove(self.id));
    }
}

/// Requests by address. Each address sends its oldest request, and then goes to the back.
#[derive(Default)]
struct RoundRobin {
    /// The address of each turn, in order.
    turns: BTreeMap<u64, u64>,
    /// The turn and the requests of each address.
    addresses: HashMap<u64, (u64, BTreeSet<u64>)>,
}

impl RoundRobin {
    /// Adds a request. If the address has no turn yet, it gets `turn`.
    fn insert(&mut self, address: u64, id: u64, turn: u64) {
        let (_, requests) = self.addresses.entry(address).or_insert_with(|| {
            self.turns.insert(turn, address);
            (turn, BTreeSet::new())
        });
        requests.insert(id);
    }

    fn remove(&mut self, address: u64, id: u64) {
        if let Some((turn, requests)) = self.addresses.get_mut(&address)
            && requests.remove(&id)
            && requests.is_empty()
        {
            self.turns.remove(turn);
            self.addresses.remove(&address);
        }
    }

    /// Takes a request of the first address that `has_room`, and gives that address `next_turn`.
    fn pop(&mut self, has_room: impl Fn(u64) -> bool, next_turn: u64) -> Option<u64> {
        let address = self
            .turns
            .values()
            .copied()
            .find(|address| has_room(*address))?;
        let (turn, requests) = self.addresses.get_mut(&address)?;
        let id = *requests.first()?;
        self.turns.remove(turn);
        self.turns.insert(next_turn, address);
        *turn = next_turn;
        self.remove(address, id);
        Some(id)
    }
}

/// A multiset.
struct Counts<K>(HashMap<K, usize>);

impl<K> Default for Counts<K> {
    fn default() -> Self {
        Self(HashMap::new())
    }
}

impl<K: Eq + Hash> Counts<K> {
    fn get(&self, key: &K) -> usize {
        self.0.get(key).map_or(0, |count| *count)
    }

    fn increment(&mut self, key: K) {
        *self.0.entry(key).or_default() += 1;
    }

    fn decrement(&mut self, key: &K) {
        match self.0.get_mut(key) {
            Some(count @ 2..) => *count -= 1,
            _ => drop(self.0.remove(key)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::advance;

    struct Waiter<'a>(Entry<'a>, oneshot::Receiver<()>);

    impl Waiter<'_> {
        fn is_sent(&self) -> bool {
            !self.1.is_empty()
        }
    }

    fn queue() -> AdmissionQueue {
        AdmissionQueue::new(&FrontMetrics::register(&instrumentation::Registry::new()).unwrap())
    }

    fn enter(queue: &AdmissionQueue, address: u64, urgency: Urgency) -> Waiter<'_> {
        let (entry, turn) = queue.enter(address, None, urgency);
        Waiter(entry, turn)
    }

    fn open(queue: &AdmissionQueue, address: u64, space: usize) -> Waiter<'_> {
        let space = ContentId::of(&space.to_be_bytes());
        let (entry, turn) = queue.enter(address, Some(space), Urgency::Urgent);
        Waiter(entry, turn)
    }

    /// Takes every place, with one request per address.
    fn fill(queue: &AdmissionQueue) -> Vec<Waiter<'_>> {
        (0..PLACES)
            .map(|n| open(queue, 1_000 + n as u64, n))
            .collect()
    }

    #[test]
    fn urgent_requests_go_first_and_addresses_take_turns() {
        use Urgency::{Ordinary, Urgent};
        let queue = queue();
        let mut places = fill(&queue);
        let arrivals = [
            (1, Ordinary),
            (1, Ordinary),
            (2, Ordinary),
            (3, Urgent),
            (4, Ordinary),
        ];
        let waiters = arrivals.map(|(address, urgency)| enter(&queue, address, urgency));
        waiters[4].0.promote();
        for next in [3, 4, 0, 2, 1] {
            assert!(!waiters[next].is_sent());
            places.pop();
            assert!(waiters[next].is_sent());
        }
        assert_eq!(
            (queue.queued_gauge.get(), queue.sent_gauge.get()),
            (0, PLACES as i64)
        );
    }

    #[tokio::test(start_paused = true)]
    async fn one_address_never_takes_all_places() {
        let queue = queue();
        let flood: Vec<_> = (0..1_000).map(|space| open(&queue, 1, space)).collect();
        for round in 1..=3 {
            let sent = flood.iter().filter(|waiter| waiter.is_sent()).count();
            assert_eq!(sent, round * PLACES_PER_ADDRESS);
            assert!(enter(&queue, 2, Urgency::Ordinary).is_sent());
            advance(PLACE_TIMEOUT).await;
            queue.free_overdue_places();
        }
    }

    #[tokio::test(start_paused = true)]
    async fn slow_spaces_do_not_block_other_devices_behind_the_same_address() {
        let queue = queue();
        let _slow: Vec<_> = (0..PLACES_PER_ADDRESS)
            .map(|space| open(&queue, 1, space))
            .collect();
        let neighbour = enter(&queue, 1, Urgency::Ordinary);
        assert!(!neighbour.is_sent());
        advance(PLACE_TIMEOUT).await;
        queue.free_overdue_places();
        assert!(neighbour.is_sent());
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_space_takes_one_place_and_only_for_a_while() {
        let queue = queue();
        let crowd: Vec<_> = (0..1_000).map(|_| open(&queue, 1, 9_999)).collect();
        assert!(crowd.iter().all(Waiter::is_sent));
        let others = fill(&queue);
        assert!(others[PLACES - 2].is_sent() && !others[PLACES - 1].is_sent());
        advance(PLACE_TIMEOUT).await;
        queue.free_overdue_places();
        assert!(others[PLACES - 1].is_sent());
    }

    #[tokio::test(start_paused = true)]
    async fn only_answers_to_earlier_requests_count_as_progress() {
        let queue = queue();
        let mut places = fill(&queue);
        let queued = [1, 2].map(|address| enter(&queue, address, Urgency::Ordinary));
        let second = Duration::from_secs(1);
        advance(second).await;
        places.remove(1).0.finish();
        assert_eq!(places[0].0.time_in_progress(), Duration::ZERO);
        for waiter in [&places[1], &queued[0], &queued[1]] {
            assert_eq!(waiter.0.time_in_progress(), second);
        }
        // A request that is abandoned or must be repeated frees its place, but is no progress.
        advance(second).await;
        places.remove(0);
        assert!(queued[1].is_sent());
        assert_eq!(queued[1].0.time_in_progress(), second);
    }
}
