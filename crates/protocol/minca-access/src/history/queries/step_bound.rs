//! An upper bound on the cost of placing an event, which the tests and the fuzzer check.

use crate::event::{Event, Kind, RoleDefinition};
use crate::history::History;

impl History {
    /// An upper bound on the steps ([`History::steps_spent`]) needed to place `event` after all
    /// events added so far. It uses only the size of the history and evaluates no state. It also
    /// bounds how far [`History::advance`] can exceed its fuel.
    ///
    /// If the event strikes others, each affected descendant may cost as much again, one event at a
    /// time.
    pub fn max_steps_to_place(&self, event: &Event) -> u64 {
        let HistorySize {
            events,
            definitions,
            grant_weight,
            max_roles,
        } = self.size();
        let words = (events / 2_048 + 1) * 32;
        // Cost of the event's own view: the union of its heads' ancestors, then a merge of every
        // event.
        let view = words * (event.seen.len() as u64 + 3) + events * (words + 24);
        // Cost of looking up one account's roles: each latest assignment is checked against the
        // account's removals, and each role against its definitions' grants.
        let roles = max_roles + events * (words + 3) + definitions + 1;
        let grant_checks = definitions * 24 + grant_weight * (max_roles + 8);
        // Cost of one permission check, which visits each definition's author once.
        let permission_check = (definitions + 1) * (roles + grant_checks + 8);
        let on_key = events * (words + 4);
        let refusal_check = match &event.kind {
            Kind::Revoke { .. } | Kind::Fork { .. } | Kind::StepDown { .. } => roles,
            // One permission check per opener of the invite.
            Kind::Assign {
                via_invite: Some(_),
                ..
            } => events * permission_check,
            // Each latest definition scans all definitions, twice for a delete.
            Kind::Definition { .. } => permission_check + 2 * events * on_key,
            // Looks up the roles of every member.
            Kind::Succeed { .. } => 2 * permission_check + (events + 1) * roles,
            _ => 2 * permission_check + on_key,
        };
        // Doubled because the event's view of the valid events may differ from its own view. The
        // remaining terms cover strikes in both directions.
        2 * (view + refusal_check) + 4 * events + view + 16
    }

    fn size(&self) -> HistorySize {
        let arena = &self.arena;
        let role_counts = arena
            .assignment_slots
            .iter()
            .map(|(_, slots)| slots.len() as u64);
        let ready_roles = self.pending.ready().filter_map(|event| match &event.kind {
            Kind::Role(role) => Some(role),
            _ => None,
        });
        let role_weight = |role: &RoleDefinition| {
            let weights = role
                .grants
                .iter()
                .map(|grant| grant.pol.weight() as u64 + 2);
            weights.sum::<u64>()
        };
        HistorySize {
            events: (arena.events.len() + self.pending.ready().len()) as u64 + 1,
            definitions: arena.role_definition_count + ready_roles.clone().count() as u64,
            grant_weight: arena.total_grant_weight + ready_roles.map(role_weight).sum::<u64>(),
            max_roles: role_counts.max().unwrap_or(0) + self.pending.ready().len() as u64 + 1,
        }
    }
}

/// The quantities that determine the cost of placing an event.
struct HistorySize {
    events: u64,
    /// Role definitions, including the constitution's.
    definitions: u64,
    /// The policy weight of all grants, plus one per grant.
    grant_weight: u64,
    /// The largest number of roles ever assigned to one account.
    max_roles: u64,
}
