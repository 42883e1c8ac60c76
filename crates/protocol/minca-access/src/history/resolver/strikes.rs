//! Builds the strike graph and determines which events are struck (03 §4.3 steps 2 to 4).

use std::collections::HashMap;

use super::arena::{Arena, Change, PlacedEvent};
use crate::history::collections::EventIndex;
use crate::history::collections::bit_set::BitSet;
use crate::history::collections::interner::Name;

/// Indexes allowed events to find the reductions that reach an event, and the events that a
/// reduction reaches.
#[derive(Debug, Default)]
pub(crate) struct StrikeIndex {
    /// Strike targets by account, by signing key and by invite. Stepdowns are targets by
    /// account only, because revokes and fork proofs disarm them instead.
    by_root: HashMap<Name, Vec<EventIndex>>,
    by_author: HashMap<Name, Vec<EventIndex>>,
    joins: HashMap<Name, Vec<EventIndex>>,
    /// Stepdowns, by signing key.
    step_downs: HashMap<Name, Vec<EventIndex>>,
    /// Removals, unassignments and stepdowns, by affected account.
    pub(crate) account_reductions: HashMap<Name, Vec<EventIndex>>,
    /// Revokes, by revoked key and account.
    pub(crate) revokes: HashMap<(Name, Name), Vec<EventIndex>>,
    /// Fork proofs, by key and collection.
    pub(crate) forks: HashMap<(Name, Name), Vec<EventIndex>>,
    invite_closings: HashMap<Name, Vec<EventIndex>>,
    /// The events that strike at least one other event.
    pub(crate) strikers: BitSet,
    /// Stepdowns that a revoke or fork proof applies to and that its cutoff does not cover. A
    /// disarmed stepdown strikes no events and withdraws no records, even in views that lack the
    /// revoke or proof.
    pub(crate) disarmed: BitSet,
}

/// Whether the reduction's cutoff covers the event (03 §6.3).
fn covers(arena: &Arena, reduction: &PlacedEvent, event: &PlacedEvent) -> bool {
    let cutoff = &reduction.event.cutoff;
    !cutoff.is_empty()
        && cutoff.covers(
            arena.names.resolve(event.author),
            arena.names.resolve(event.collection),
            event.event.log_position,
        )
}

/// A stepdown is never struck, but strikes on it still count when strongly connected components are
/// computed: a concurrent reduction of the same account can form a cycle with it, and then both
/// stand.
pub(crate) fn is_step_down(arena: &Arena, index: EventIndex) -> bool {
    matches!(arena.event(index).change, Change::StepDown { .. })
}

impl StrikeIndex {
    /// Indexes a newly placed, allowed event and adds its strike edges in both directions. Returns
    /// true if it strikes or disarms an earlier event.
    pub(crate) fn insert(&mut self, arena: &mut Arena, index: EventIndex, spent: &mut u64) -> bool {
        let strikers = self.find_strikers(arena, index, spent);
        let struck = self.find_targets(arena, index, spent);
        let disarmed = self.find_disarmed(arena, index);
        for striker in &strikers {
            arena.events[*striker as usize].strikes.insert(index);
            arena.events[index as usize].struck_by.insert(*striker);
            self.strikers.insert(*striker);
        }
        for event in &struck {
            arena.events[index as usize].strikes.insert(*event);
            arena.events[*event as usize].struck_by.insert(index);
            self.strikers.insert(index);
        }
        for step_down in &disarmed {
            arena.events[*step_down as usize].disarmed_by.insert(index);
            self.disarmed.insert(*step_down);
        }
        self.register(arena, index);
        !struck.is_empty() || !disarmed.is_empty()
    }

    /// Finds the earlier events that strike this one. If it is a stepdown, also records the events
    /// that disarm it, which has no effect on earlier events.
    fn find_strikers(
        &mut self,
        arena: &mut Arena,
        index: EventIndex,
        spent: &mut u64,
    ) -> Vec<EventIndex> {
        let event = arena.event(index);
        let revokes = self.revokes.get(&(event.author, event.root));
        let revokes = revokes.into_iter().flatten().copied();
        let forks = self.forks.get(&(event.author, event.collection));
        let forks = forks.into_iter().flatten().copied();
        let forks = forks.filter(|fork| fork_position(arena, *fork) <= event.event.log_position);
        if event.change.is_revoke_or_fork() {
            return Vec::new();
        }

        let is_unseen = |other: &EventIndex| !event.ancestors.contains(*other);
        let is_uncovered = |other: &EventIndex| !covers(arena, arena.event(*other), event);
        let reductions = self
            .account_reductions
            .get(&event.root)
            .into_iter()
            .flatten()
            .copied();
        let closings =
            via_invite(&event.change).and_then(|invite| self.invite_closings.get(&invite));
        let closings = closings.into_iter().flatten().copied();
        let unseen = reductions.chain(closings).filter(is_unseen);
        let mut strikers: Vec<EventIndex> = unseen.filter(is_uncovered).collect();
        let by_key: Vec<EventIndex> = revokes.chain(forks).filter(is_uncovered).collect();
        *spent += (strikers.len() + by_key.len()) as u64 + 4;

        if !is_step_down(arena, index) {
            strikers.extend(by_key);
        } else if !by_key.is_empty() {
            self.disarmed.insert(index);
            arena.events[index as usize].disarmed_by = by_key.into_iter().collect();
        }
        strikers
    }

    /// Finds the earlier events that this one strikes.
    fn find_targets(&self, arena: &Arena, index: EventIndex, spent: &mut u64) -> Vec<EventIndex> {
        let event = arena.event(index);
        let (reached, reaches_ancestors) = match event.change {
            Change::Invite {
                invite,
                open: false,
                ..
            } => (self.joins.get(&invite), false),
            Change::Revoke { target } => (self.by_author.get(&target), true),
            Change::Fork { writer, .. } => (self.by_author.get(&writer), true),
            _ => match event.change.reduced_account() {
                Some(account) => (self.by_root.get(&account), false),
                None => return Vec::new(),
            },
        };
        let reached = reached.map_or(&[][..], Vec::as_slice);
        *spent += reached.len() as u64;
        let is_struck = |other: &EventIndex| {
            (reaches_ancestors || !event.ancestors.contains(*other))
                && reaches(event, arena.event(*other))
                && !covers(arena, event, arena.event(*other))
        };
        reached.iter().copied().filter(is_struck).collect()
    }

    /// Finds the earlier stepdowns that this event disarms, if it is a revoke or fork proof.
    fn find_disarmed(&self, arena: &Arena, index: EventIndex) -> Vec<EventIndex> {
        let event = arena.event(index);
        let key = match event.change {
            Change::Revoke { target } => target,
            Change::Fork { writer, .. } => writer,
            _ => return Vec::new(),
        };
        let step_downs = self.step_downs.get(&key).into_iter().flatten().copied();
        let is_disarmed = |other: &EventIndex| {
            let step_down = arena.event(*other);
            reaches(event, step_down) && !covers(arena, event, step_down)
        };
        step_downs.filter(is_disarmed).collect()
    }

    fn register(&mut self, arena: &Arena, index: EventIndex) {
        let event = arena.event(index);
        if !event.change.is_revoke_or_fork() {
            self.by_root.entry(event.root).or_default().push(index);
            let by_author = match event.change {
                Change::StepDown { .. } => &mut self.step_downs,
                _ => &mut self.by_author,
            };
            by_author.entry(event.author).or_default().push(index);
        }

        if let Some(invite) = via_invite(&event.change) {
            self.joins.entry(invite).or_default().push(index);
        }
        if let Some(account) = event.change.reduced_account() {
            self.account_reductions
                .entry(account)
                .or_default()
                .push(index);
        }

        match event.change {
            Change::Invite {
                invite,
                open: false,
                ..
            } => self.invite_closings.entry(invite).or_default().push(index),
            Change::Revoke { target } => self
                .revokes
                .entry((target, event.root))
                .or_default()
                .push(index),
            Change::Fork {
                writer, collection, ..
            } => self
                .forks
                .entry((writer, collection))
                .or_default()
                .push(index),
            _ => {}
        }
    }

    /// Whether every striker of an event in `scope` is itself in `scope`. If so, validity within
    /// `scope` matches the whole history's.
    pub(crate) fn is_self_contained(&self, arena: &Arena, scope: &BitSet, spent: &mut u64) -> bool {
        for striker in self.strikers.difference(scope) {
            *spent += scope.words();
            if arena.event(striker).strikes.intersects(scope) {
                return false;
            }
        }
        true
    }
}

/// Whether a revoke or fork proof reaches an event signed by the key that it names. For other
/// reductions the index lookup is already exact.
fn reaches(reduction: &PlacedEvent, event: &PlacedEvent) -> bool {
    match reduction.change {
        Change::Revoke { .. } => event.root == reduction.root,
        Change::Fork {
            collection, from, ..
        } => event.collection == collection && event.event.log_position >= from,
        _ => true,
    }
}

fn fork_position(arena: &Arena, fork: EventIndex) -> u64 {
    match arena.event(fork).change {
        Change::Fork { from, .. } => from,
        _ => u64::MAX,
    }
}

fn via_invite(change: &Change) -> Option<Name> {
    match change {
        Change::Assign { via_invite, .. } => *via_invite,
        _ => None,
    }
}

/// The result of resolving the strikes within a set of events.
#[derive(Clone, Debug, Default)]
pub(crate) struct StruckSet {
    /// The struck events.
    pub(crate) events: BitSet,
    /// The unstruck reductions that strike at least one event.
    pub(crate) strikers: BitSet,
    /// The strongly connected components with two or more reductions. Strikes within one have no
    /// effect.
    pub(crate) cycles: Vec<Vec<EventIndex>>,
}

impl StruckSet {
    /// Resolves the strikes within `scope`, which must be closed under ancestors.
    ///
    /// Kosaraju's algorithm yields the strongly connected components in topological order, so each
    /// comes after the components that strike its events. Both passes scan for unvisited nodes a
    /// word at a time, so the cost does not depend on the number of edges.
    pub(crate) fn resolve(
        arena: &Arena,
        strike_index: &StrikeIndex,
        scope: &BitSet,
        spent: &mut u64,
    ) -> StruckSet {
        let nodes: BitSet = strike_index
            .strikers
            .intersection(scope)
            .difference(&strike_index.disarmed)
            .collect();
        let mut struck = StruckSet::default();
        if nodes.is_empty() {
            return struck;
        }

        *spent += 4 * nodes.len() as u64 * nodes.words();
        for component in strongly_connected_components(arena, &nodes) {
            let members: BitSet = component.iter().copied().collect();
            let standing: Vec<EventIndex> = component
                .iter()
                .copied()
                .filter(|index| !struck.is_struck(arena, *index))
                .collect();
            if standing.len() < component.len() {
                struck.events.union_with(&members);
                standing
                    .iter()
                    .for_each(|index| struck.events.remove(*index));
            }
            struck.strikers.union_with(&standing.into_iter().collect());
            if component.len() > 1 {
                struck.cycles.push(component);
            }
        }

        let mut reached = BitSet::default();
        for striker in struck.strikers.iter() {
            reached.union_with(&arena.event(striker).strikes);
        }
        let reached = reached.intersection(scope);
        let others = reached.difference(&nodes);
        let others = others.filter(|index| !is_step_down(arena, *index));
        struck.events.union_with(&others.collect());
        struck
    }

    fn is_struck(&self, arena: &Arena, index: EventIndex) -> bool {
        !is_step_down(arena, index) && arena.event(index).struck_by.intersects(&self.strikers)
    }

    /// Adds an event that strikes and disarms nothing.
    pub(crate) fn extend(&mut self, arena: &Arena, index: EventIndex) {
        let event = arena.event(index);
        // An earlier reduction becomes a striker if this event is its first target.
        for striker in event.struck_by.iter() {
            let is_armed = arena.event(striker).disarmed_by.is_empty();
            if is_armed && !self.events.contains(striker) {
                self.strikers.insert(striker);
            }
        }
        if self.is_struck(arena, index) {
            self.events.insert(index);
        }
    }

    pub(crate) fn bytes(&self) -> usize {
        let cycle_members: usize = self.cycles.iter().map(Vec::len).sum();
        self.events.bytes() + self.strikers.bytes() + 4 * cycle_members
    }
}

/// Kosaraju's algorithm on the strike graph restricted to `nodes`. Returns the components in
/// topological order, each sorted ascending.
fn strongly_connected_components(arena: &Arena, nodes: &BitSet) -> Vec<Vec<EventIndex>> {
    let mut visited = BitSet::default();
    let mut finished = Vec::new();
    for start in nodes.iter() {
        finished.extend(post_order(start, nodes, &mut visited, |index| {
            &arena.event(index).strikes
        }));
    }
    let mut visited = BitSet::default();
    let mut components = Vec::new();
    for start in finished.into_iter().rev() {
        let mut component = post_order(start, nodes, &mut visited, |index| {
            &arena.event(index).struck_by
        });
        if !component.is_empty() {
            component.sort_unstable();
            components.push(component);
        }
    }
    components
}

/// Iterative depth-first search from `start` over the unvisited `nodes`. Returns the nodes in the
/// order they were finished, which is empty if `start` was already visited.
fn post_order<'a>(
    start: EventIndex,
    nodes: &BitSet,
    visited: &mut BitSet,
    edges: impl Fn(EventIndex) -> &'a BitSet,
) -> Vec<EventIndex> {
    let mut finished = Vec::new();
    if visited.contains(start) {
        return finished;
    }
    visited.insert(start);
    let mut path = vec![start];
    while let Some(top) = path.last() {
        match edges(*top).last_common(nodes, visited) {
            Some(next) => {
                visited.insert(next);
                path.push(next);
            }
            None => finished.extend(path.pop()),
        }
    }
    finished
}
