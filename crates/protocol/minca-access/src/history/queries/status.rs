//! Event statuses and the other results that a replay exposes (03 §4.6).

use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::json::Text;

use crate::history::History;
use crate::history::collections::EventIndex;
use crate::history::resolver::arena::Change;
use crate::history::resolver::refusal::Refusal;
use crate::history::resolver::seen::{closure, resolve_heads};

/// The outcome of the replay for one event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Status {
    /// The event is valid and takes effect.
    Applied,
    /// Dropped because its author was not allowed to make it in its own view. This is final.
    Refused(Refusal),
    /// Dropped because a reduction strikes it or it depends on a struck event.
    Struck {
        /// The reductions that strike it, sorted. Empty if it only depends on a struck event.
        by: Vec<ContentId>,
        /// Why it is refused among its valid ancestors, if it is not struck directly.
        refusal: Option<Refusal>,
    },
    /// Its `seen` names an event that is missing or waiting.
    Waiting,
}

impl History {
    /// The status of an event, or `None` if it has not been added.
    pub fn status(&mut self, id: &ContentId) -> Option<Status> {
        self.settle();
        if self.pending.is_waiting(id) {
            return Some(Status::Waiting);
        }
        let index = *self.arena.by_id.get(id)?;
        if self.validity.valid.contains(index) {
            return Some(Status::Applied);
        }
        let event = self.arena.event(index);
        if let Some(refusal) = event.refusal {
            return Some(Status::Refused(refusal));
        }
        if self.validity.struck.events.contains(index) {
            let by = event.struck_by.intersection(&self.validity.struck.strikers);
            let by = by
                .iter()
                .filter(|striker| !self.are_mutual(index, *striker));
            return Some(Status::Struck {
                by: self.sorted_ids(by),
                refusal: None,
            });
        }
        let refusal = self.validity.refusal(&self.arena, index, &mut self.work);
        Some(Status::Struck {
            by: Vec::new(),
            refusal,
        })
    }

    pub(crate) fn are_mutual(&self, one: EventIndex, other: EventIndex) -> bool {
        let mut cycles = self.validity.struck.cycles.iter();
        let contains = |component: &[EventIndex], index| component.binary_search(&index).is_ok();
        cycles.any(|component| contains(component, one) && contains(component, other))
    }

    pub(crate) fn sorted_ids(
        &self,
        events: impl IntoIterator<Item = EventIndex>,
    ) -> Vec<ContentId> {
        let mut ids: Vec<ContentId> = events
            .into_iter()
            .map(|index| *self.arena.id(index))
            .collect();
        ids.sort_unstable();
        ids
    }

    /// The ids of all added events, sorted.
    pub fn ids(&mut self) -> Vec<ContentId> {
        self.settle();
        let placed = self.arena.by_id.keys();
        let mut ids: Vec<ContentId> = placed.chain(self.pending.waiting_ids()).copied().collect();
        ids.sort_unstable();
        ids
    }

    /// The ids that a writer puts in `seen`, sorted: the latest applied events, ignoring revokes
    /// and fork proofs.
    pub fn heads(&mut self) -> Vec<ContentId> {
        self.settle();
        self.sorted_ids(self.heads.iter().copied())
    }

    /// Whether `event` saw `ancestor`, directly or not. False unless both are placed.
    pub fn saw(&mut self, event: &ContentId, ancestor: &ContentId) -> bool {
        self.settle();
        let indices = self
            .arena
            .by_id
            .get(event)
            .zip(self.arena.by_id.get(ancestor));
        indices.is_some_and(|(event, ancestor)| self.arena.saw(*event, *ancestor))
    }

    /// The applied reductions, sorted. Includes revokes, fork proofs and invite closings.
    pub fn reductions(&mut self) -> Vec<ContentId> {
        self.settle();
        let is_reduction = |index: &EventIndex| match self.arena.event(*index).change {
            Change::Remove { .. }
            | Change::Revoke { .. }
            | Change::Fork { .. }
            | Change::Assign {
                assigned: false, ..
            }
            | Change::Invite { open: false, .. } => true,
            Change::StepDown { .. } => !self.strike_index.disarmed.contains(*index),
            _ => false,
        };
        self.sorted_ids(self.validity.valid.iter().filter(is_reduction))
    }

    /// The events that were allowed in their own views, but are struck or disarmed now, sorted.
    /// While these and the [reductions](History::reductions) stay the same, so does the verdict on
    /// every record whose `seen` heads are known.
    pub fn overruled(&mut self) -> Vec<ContentId> {
        self.settle();
        let is_overruled = |index: &EventIndex| {
            !self.validity.valid.contains(*index) || self.strike_index.disarmed.contains(*index)
        };
        self.sorted_ids(self.arena.allowed.iter().filter(is_overruled))
    }

    /// Whether `seen` includes a disarmed stepdown, directly or not. Disarming is the only way
    /// a later event can change `seenAs(seen)` (03 §4.3 step 3).
    pub fn includes_disarmed_stepdown(&mut self, seen: &[ContentId]) -> bool {
        self.settle();
        let heads = resolve_heads(&self.arena, seen).unwrap_or_default();
        closure(&self.arena, &heads).intersects(&self.strike_index.disarmed)
    }

    /// The groups of two or more reductions that strike each other in a cycle. Strikes within a
    /// group have no effect. Each group is sorted, and so is the list.
    pub fn strike_cycles(&mut self) -> Vec<Vec<ContentId>> {
        self.settle();
        let components = self.validity.struck.cycles.iter();
        let mut cycles: Vec<Vec<ContentId>> = components
            .map(|component| self.sorted_ids(component.iter().copied()))
            .collect();
        cycles.sort_unstable();
        cycles
    }

    /// Every applied revoke as `(key, account, event)`, sorted.
    pub fn revokes(&mut self) -> Vec<(Text, Text, ContentId)> {
        self.settle();
        let arena = &self.arena;
        let revokes = self.validity.valid.iter().map(|index| arena.event(index));
        let revokes = revokes.filter_map(|event| match event.change {
            Change::Revoke { target } => {
                let text = |name| arena.names.resolve(name).clone();
                Some((text(target), text(event.root), event.event.id))
            }
            _ => None,
        });
        let mut revokes: Vec<_> = revokes.collect();
        revokes.sort_unstable();
        revokes
    }

    /// The ids of the applied revokes of `key` by `account`, sorted.
    pub fn revoked(&mut self, key: &Did, account: &Did) -> Vec<ContentId> {
        self.settle();
        let names = &self.arena.names;
        let pair = names.get_did(key).zip(names.get_did(account));
        let revokes = pair.and_then(|pair| self.strike_index.revokes.get(&pair));
        let revokes = revokes.into_iter().flatten().copied();
        self.sorted_ids(revokes.filter(|index| self.validity.valid.contains(*index)))
    }

    /// Every applied fork proof as `(key, collection, log position, event)`, sorted.
    pub fn forks(&mut self) -> Vec<(Text, Text, u64, ContentId)> {
        self.settle();
        let arena = &self.arena;
        let forks = self.validity.valid.iter().map(|index| arena.event(index));
        let forks = forks.filter_map(|event| match event.change {
            Change::Fork {
                writer,
                collection,
                from,
            } => {
                let text = |name| arena.names.resolve(name).clone();
                Some((text(writer), text(collection), from, event.event.id))
            }
            _ => None,
        });
        let mut forks: Vec<_> = forks.collect();
        forks.sort_unstable();
        forks
    }
}
