//! The queue of events that have been added but not yet placed. It releases them in topological
//! order, each after all events in its `seen` (03 §4.2).

use std::collections::{HashMap, HashSet, VecDeque, vec_deque};
use std::sync::Arc;

use minca_record::content_id::ContentId;

use super::resolver::arena::Arena;
use crate::event::Event;

#[derive(Debug, Default)]
pub(super) struct PendingEvents {
    /// Events that can be placed, in topological order.
    ready: VecDeque<Arc<Event>>,
    ready_ids: HashSet<ContentId>,
    /// Events whose `seen` names a missing event, a waiting event or the event itself.
    waiting: HashMap<ContentId, WaitingEvent>,
    /// Maps each missing id to the events that wait for it.
    waiters: HashMap<ContentId, Vec<ContentId>>,
}

#[derive(Debug)]
struct WaitingEvent {
    event: Arc<Event>,
    /// The number of distinct ids that it still waits for.
    missing: usize,
}

impl PendingEvents {
    /// Queues an event that is neither pending nor in `arena`.
    pub(super) fn push(&mut self, arena: &Arena, event: Arc<Event>) {
        let missing: HashSet<ContentId> = self.missing(arena, &event).collect();
        if missing.is_empty() {
            return self.make_ready(event);
        }
        for seen in &missing {
            self.waiters.entry(*seen).or_default().push(event.id);
        }
        let missing = missing.len();
        self.waiting
            .insert(event.id, WaitingEvent { event, missing });
    }

    /// Removes the next ready event. The caller must place it in the arena.
    pub(super) fn pop(&mut self) -> Option<Arc<Event>> {
        let event = self.ready.pop_front()?;
        self.ready_ids.remove(&event.id);
        Some(event)
    }

    /// The entries of the event's `seen` that are not the space id, a placed event or a ready one.
    pub(super) fn missing(&self, arena: &Arena, event: &Event) -> impl Iterator<Item = ContentId> {
        event.seen.iter().copied().filter(|id| {
            *id != arena.space && !arena.by_id.contains_key(id) && !self.ready_ids.contains(id)
        })
    }

    pub(super) fn contains(&self, id: &ContentId) -> bool {
        self.ready_ids.contains(id) || self.is_waiting(id)
    }

    pub(super) fn is_waiting(&self, id: &ContentId) -> bool {
        self.waiting.contains_key(id)
    }

    pub(super) fn len(&self) -> usize {
        self.ready.len() + self.waiting.len()
    }

    pub(super) fn ready(&self) -> vec_deque::Iter<'_, Arc<Event>> {
        self.ready.iter()
    }

    pub(super) fn waiting_ids(&self) -> impl Iterator<Item = &ContentId> {
        self.waiting.keys()
    }

    /// Queues an event for placement, followed by all events that it unblocks.
    fn make_ready(&mut self, event: Arc<Event>) {
        let mut unblocked = vec![event];
        while let Some(event) = unblocked.pop() {
            self.ready_ids.insert(event.id);
            let waiters = self.waiters.remove(&event.id).unwrap_or_default();
            self.ready.push_back(event);
            for waiter in waiters {
                let Some(waiting) = self.waiting.get_mut(&waiter) else {
                    continue;
                };
                waiting.missing -= 1;
                if waiting.missing == 0
                    && let Some(waiting) = self.waiting.remove(&waiter)
                {
                    unblocked.push(waiting.event);
                }
            }
        }
    }
}
