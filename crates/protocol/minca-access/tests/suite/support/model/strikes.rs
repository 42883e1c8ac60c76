//! Reference model: strikes (03 §4.3 steps 2 to 4).

use std::collections::BTreeMap;

use minca_access::Kind;
use minca_record::json::Text;

use super::{Model, Set, did_text};

impl Model {
    /// Whether an allowed event is a reduction. Allowed events of these kinds always are, except
    /// for a stepdown that is disarmed: a revoke or fork proof anywhere in the history applies to
    /// it, and that event's cutoff does not cover it.
    pub(super) fn is_reduction(&self, event: usize) -> bool {
        match self.kind(event) {
            Kind::Remove { .. }
            | Kind::Assign {
                assigned: false, ..
            }
            | Kind::Revoke { .. }
            | Kind::Fork { .. }
            | Kind::Invite { open: false, .. } => true,
            Kind::StepDown { .. } => !self.allowed.iter().any(|other| {
                matches!(self.kind(*other), Kind::Revoke { .. } | Kind::Fork { .. })
                    && self.reaches(*other, event)
                    && !self.covers(*other, event)
            }),
            _ => false,
        }
    }

    /// The account that an event reduces, if any.
    pub(super) fn reduced_account(&self, event: usize) -> Option<&Text> {
        match self.kind(event) {
            Kind::Remove { did }
            | Kind::StepDown { did }
            | Kind::Assign {
                did,
                assigned: false,
                ..
            } => Some(did),
            _ => None,
        }
    }

    fn reaches(&self, reduction: usize, event: usize) -> bool {
        let reached = &self.events[event];
        match self.kind(reduction) {
            Kind::Revoke { target } => {
                self.fields[event].author == *target && reached.root == self.events[reduction].root
            }
            Kind::Fork {
                writer,
                collection,
                from,
            } => {
                reached.author == *writer
                    && self.fields[event].collection == **collection
                    && reached.log_position >= *from
            }
            Kind::Invite { invite_key, .. } => matches!(
                self.kind(event),
                Kind::Assign { via_invite: Some(key), .. } if did_text(*key) == *invite_key
            ),
            _ => self.reduced_account(reduction) == Some(self.root(event)),
        }
    }

    /// Whether `reduction` would strike `event`, without checking that it really is a reduction.
    fn would_strike(&self, reduction: usize, event: usize) -> bool {
        let ignores_ancestry = matches!(
            self.kind(reduction),
            Kind::Revoke { .. } | Kind::Fork { .. }
        );
        let is_exempt = match self.kind(event) {
            Kind::Revoke { .. } | Kind::Fork { .. } => true,
            Kind::StepDown { .. } => ignores_ancestry,
            _ => false,
        };
        let are_concurrent = !self.saw(reduction, event) && !self.saw(event, reduction);
        reduction != event
            && !is_exempt
            && (ignores_ancestry || are_concurrent)
            && self.reaches(reduction, event)
            && !self.covers(reduction, event)
    }

    /// For each allowed event, the allowed events that would strike it if they are reductions.
    pub(super) fn possible_strikers(&self) -> BTreeMap<usize, Set> {
        let strikers_of = |event: usize| {
            let strikers = self.allowed.iter().copied();
            strikers
                .filter(|other| self.would_strike(*other, event))
                .collect()
        };
        self.allowed
            .iter()
            .map(|other| (*other, strikers_of(*other)))
            .collect()
    }

    fn covers(&self, reduction: usize, event: usize) -> bool {
        let position = self.events[event].log_position;
        let fields = &self.fields[event];
        self.events[reduction]
            .cutoff
            .covers(&fields.author, &fields.collection, position)
    }

    /// The strike graph within the allowed events `among`, as a map from each event to its
    /// strikers.
    fn strikers(&self, among: &Set) -> BTreeMap<usize, Set> {
        let reductions: Set = among
            .iter()
            .copied()
            .filter(|other| self.is_reduction(*other))
            .collect();
        let strikers_of = |event: &usize| &self.strikers[event] & &reductions;
        among
            .iter()
            .map(|event| (*event, strikers_of(event)))
            .collect()
    }

    /// The allowed events in `among` that no unstruck event from another component strikes.
    pub(super) fn unstruck(&self, among: &Set) -> Set {
        let strikers = self.strikers(among);
        // Strikes on a stepdown shape the components, but never take effect.
        let step_downs = among
            .iter()
            .filter(|other| matches!(self.kind(**other), Kind::StepDown { .. }));
        let mut memo = step_downs.map(|other| (*other, true)).collect();
        for event in among {
            is_unstruck(*event, &strikers, &mut memo);
        }
        among.iter().copied().filter(|other| memo[other]).collect()
    }

    /// The groups of two or more events that strike each other in a cycle.
    pub fn strike_cycles(&self) -> Vec<Set> {
        let strikers = self.strikers(&self.allowed);
        let mut groups: Vec<Set> = self
            .allowed
            .iter()
            .map(|other| component(*other, &strikers))
            .collect();
        groups.retain(|group| group.len() > 1);
        groups.sort();
        groups.dedup();
        groups
    }

    /// The applied reductions of the whole history.
    pub(super) fn applied_reductions(&self) -> Set {
        let is_reduction = |event: &usize| self.is_reduction(*event);
        self.valid.iter().copied().filter(is_reduction).collect()
    }
}

fn is_unstruck(
    event: usize,
    strikers: &BTreeMap<usize, Set>,
    memo: &mut BTreeMap<usize, bool>,
) -> bool {
    if let Some(unstruck) = memo.get(&event) {
        return *unstruck;
    }
    let others = &strikers[&event] - &component(event, strikers);
    let unstruck = !others
        .iter()
        .any(|other| is_unstruck(*other, strikers, memo));
    memo.insert(event, unstruck);
    unstruck
}

/// The strongly connected component of `event` in the strike graph.
fn component(event: usize, strikers: &BTreeMap<usize, Set>) -> Set {
    let reaching = transitive_strikers(event, strikers);
    let mut component: Set = reaching
        .into_iter()
        .filter(|other| transitive_strikers(*other, strikers).contains(&event))
        .collect();
    component.insert(event);
    component
}

/// All events that strike `event`, directly or transitively.
fn transitive_strikers(event: usize, strikers: &BTreeMap<usize, Set>) -> Set {
    let mut reaching = Set::new();
    let mut next: Vec<usize> = strikers[&event].iter().copied().collect();
    while let Some(striker) = next.pop() {
        if reaching.insert(striker) {
            next.extend(&strikers[&striker]);
        }
    }
    reaching
}
