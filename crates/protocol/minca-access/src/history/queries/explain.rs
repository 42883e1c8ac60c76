//! Diagnostics for a replay: an author's roles when its event was judged, the permission that the
//! event required, and the strikes that involve it.

use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::json::{Object, Text};
use minca_record::requirement::COLLECTION_DEFINE;

use crate::history::History;
use crate::history::collections::EventIndex;
use crate::history::collections::interner::Name;
use crate::history::resolver::arena::{Change, PlacedEvent};
use crate::history::resolver::refusal::{
    KEY_CHANGE, MEMBER_REMOVE, ROLE_ASSIGN, ROLE_DEFINE, ROLE_UNASSIGN, SPACE_KEEPERS,
    SPACE_RELAYS, SPACE_SUCCEED, target_arguments,
};
use crate::history::resolver::seen::{closure, resolve_heads};
use crate::history::resolver::strikes::is_step_down;
use crate::history::resolver::validity::ViewMode;
use crate::history::resolver::view::View;
use crate::history::resolver::work::Work;

/// An account's founder status and roles in one state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberStatus {
    /// Whether the account is a founder, and so holds every command.
    pub is_founder: bool,
    /// The account's roles, sorted by name.
    pub roles: Vec<AssignedRole>,
}

impl MemberStatus {
    /// Whether the account is a member (03 §4.1).
    pub fn is_member(&self) -> bool {
        self.is_founder || !self.roles.is_empty()
    }
}

/// A role assigned to an account.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AssignedRole {
    /// The role's name.
    pub role: Text,
    /// The assigning event, or the space id if the constitution assigns the role.
    pub assigned_by: ContentId,
}

/// The permission that a change requires (03 §4.5).
#[derive(Clone, Debug, PartialEq)]
pub enum Requirement {
    /// The author's roles must hold a command with these arguments (03 §2.3).
    Command {
        /// The command.
        command: &'static str,
        /// Its arguments.
        arguments: Object,
    },
    /// For a join: every account that opened the invite must be allowed to assign the role.
    OpenerCommand {
        /// The command.
        command: &'static str,
        /// Each opener with its arguments. Empty if the invite does not exist.
        openers: Vec<(Text, Object)>,
    },
    /// The author only has to be a member. Applies to revokes and fork proofs.
    Membership,
    /// An action that an account may always take on itself: leaving, leaving a role or stepping
    /// down.
    SelfAction,
}

/// The inputs from which an event was allowed or refused.
#[derive(Clone, Debug, PartialEq)]
pub struct EventExplanation {
    /// The author's status in the event's own view, which merges its allowed ancestors.
    pub author: MemberStatus,
    /// The author's status when only the valid ancestors are merged. `None` if all allowed
    /// ancestors are valid.
    pub author_among_valid: Option<MemberStatus>,
    /// The permission required in the event's own view.
    pub requirement: Requirement,
}

/// An edge of the strike graph (03 §4.3 step 3).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Strike {
    /// The event at the other end of the edge.
    pub event: ContentId,
    /// Whether both events are in a cycle of reductions. Strikes within a cycle have no effect (03
    /// §4.3 step 4).
    pub is_mutual: bool,
    /// Whether the strike takes effect: it is not mutual, and the striker is not itself struck.
    pub takes_effect: bool,
}

impl History {
    /// Explains how an event was judged. Returns `None` if it is unknown or waiting.
    pub fn explain_event(&mut self, id: &ContentId) -> Option<EventExplanation> {
        self.settle();
        let index = *self.arena.by_id.get(id)?;
        let arena = &self.arena;
        let work = &mut self.work;
        let event = arena.event(index);
        let author_among_valid = self.validity.states.contains_key(&index).then(|| {
            let valid = View::before(arena, ViewMode::Valid(&self.validity), index);
            member_status(valid, event.root, work)
        });
        let own = View::before(arena, ViewMode::Own, index);
        Some(EventExplanation {
            author: member_status(own, event.root, work),
            author_among_valid,
            requirement: requirement(own, event, work),
        })
    }

    /// Returns an account's status in `seenAs(seen)` and in `at(seen)`, in that order (03 §4.6).
    ///
    /// # Errors
    /// The ids in `seen` that are missing or waiting.
    pub fn member_status_at(
        &mut self,
        account: &Did,
        seen: &[ContentId],
    ) -> Result<(MemberStatus, MemberStatus), Vec<ContentId>> {
        self.settle();
        let heads = resolve_heads(&self.arena, seen)?;
        let seen = self.seen_view(&heads);
        let Some(account) = self.arena.names.get_did(account) else {
            return Ok((MemberStatus::default(), MemberStatus::default()));
        };
        let work = &mut self.work;
        let as_seen = member_status(seen.seen_as(&self.arena, &self.validity), account, work);
        let at = member_status(seen.at(&self.arena, &self.validity), account, work);
        Ok((as_seen, at))
    }

    /// The allowed but invalid events among `seen` and its ancestors, sorted. Each is struck or
    /// depends on a struck event. Ids that are not placed are ignored.
    pub fn struck_in_view(&mut self, seen: &[ContentId]) -> Vec<ContentId> {
        self.settle();
        let placed = seen.iter().filter_map(|id| self.arena.by_id.get(id));
        let heads: Vec<EventIndex> = placed.copied().collect();
        let ancestors = closure(&self.arena, &heads);
        let allowed = ancestors.intersection(&self.arena.allowed);
        self.sorted_ids(allowed.difference(&self.validity.valid))
    }

    /// The strikes on an event, sorted by the striker's id.
    pub fn struck_by(&mut self, id: &ContentId) -> Vec<Strike> {
        self.settle();
        let Some(index) = self.arena.by_id.get(id).copied() else {
            return Vec::new();
        };
        let strikers = self.arena.event(index).struck_by.iter();
        self.collect_strikes(strikers.map(|striker| (striker, striker, index)))
    }

    /// The strikes made by an event, sorted by the target's id.
    pub fn strikes(&mut self, id: &ContentId) -> Vec<Strike> {
        self.settle();
        let Some(index) = self.arena.by_id.get(id).copied() else {
            return Vec::new();
        };
        let reached = self.arena.event(index).strikes.iter();
        self.collect_strikes(reached.map(|event| (event, index, event)))
    }

    /// Converts `(reported event, striker, target)` triples into sorted [`Strike`]s.
    fn collect_strikes(
        &self,
        edges: impl Iterator<Item = (EventIndex, EventIndex, EventIndex)>,
    ) -> Vec<Strike> {
        // A strike on a stepdown matters only as part of a cycle.
        let edges = edges.filter(|(_, striker, event)| {
            !is_step_down(&self.arena, *event) || self.are_mutual(*striker, *event)
        });
        let strikes = edges.map(|(reported, striker, event)| {
            let is_mutual = self.are_mutual(striker, event);
            Strike {
                event: *self.arena.id(reported),
                is_mutual,
                takes_effect: !is_mutual && self.validity.struck.strikers.contains(striker),
            }
        });
        let mut strikes: Vec<Strike> = strikes.collect();
        strikes.sort_by_key(|strike| strike.event);
        strikes
    }

    /// The revokes and fork proofs that disarm a stepdown, sorted. A disarmed stepdown only ends
    /// founder status (03 §4.3). Empty for other events.
    pub fn disarmed_by(&mut self, id: &ContentId) -> Vec<ContentId> {
        self.settle();
        let Some(index) = self.arena.by_id.get(id) else {
            return Vec::new();
        };
        self.sorted_ids(self.arena.event(*index).disarmed_by.iter())
    }
}

fn member_status(view: View<'_>, account: Name, work: &mut Work) -> MemberStatus {
    let arena = view.arena;
    let roles = view
        .assignments(account, work)
        .map(|(slot, by)| AssignedRole {
            role: view.text(slot.role).clone(),
            assigned_by: by.map_or(arena.space, |index| *arena.id(index)),
        });
    MemberStatus {
        roles: roles.collect(),
        is_founder: view.is_founder(account),
    }
}

/// The permission that the grant rule in `resolver::refusal` checks for this event.
fn requirement(view: View<'_>, event: &PlacedEvent, work: &mut Work) -> Requirement {
    let requires = |command, arguments| Requirement::Command { command, arguments };
    match &event.change {
        Change::Role { role, .. } => {
            let role = view.text(*role).clone();
            requires(ROLE_DEFINE, Object::from([("role", role)]))
        }
        Change::Assign {
            did,
            role,
            assigned,
            via_invite,
        } => {
            let roles = view.assigned_roles(*did, work);
            let arguments = |by: Name| target_arguments(view, Some(*role), by == *did, &roles);
            match via_invite {
                Some(invite) => Requirement::OpenerCommand {
                    command: ROLE_ASSIGN,
                    openers: openers(view, *invite, arguments),
                },
                None if *assigned => requires(ROLE_ASSIGN, arguments(event.root)),
                None if event.root == *did => Requirement::SelfAction,
                None => requires(ROLE_UNASSIGN, arguments(event.root)),
            }
        }
        Change::Remove { did } if *did == event.root => Requirement::SelfAction,
        Change::Remove { did } => {
            let roles = view.assigned_roles(*did, work);
            requires(MEMBER_REMOVE, target_arguments(view, None, false, &roles))
        }
        Change::StepDown { .. } => Requirement::SelfAction,
        Change::Succeed => requires(SPACE_SUCCEED, Object::new()),
        Change::Invite { invite, role, open } => {
            let existing = view.invite(*invite).map(|invite| invite.role);
            let role = if *open {
                *role
            } else {
                existing.unwrap_or(*role)
            };
            requires(ROLE_ASSIGN, target_arguments(view, Some(role), false, &[]))
        }
        Change::Revoke { .. } | Change::Fork { .. } => Requirement::Membership,
        Change::Definition { name, .. } => {
            let collection = view.text(*name).clone();
            requires(
                COLLECTION_DEFINE,
                Object::from([("collection", collection)]),
            )
        }
        Change::Key => requires(KEY_CHANGE, Object::new()),
        Change::Relays => requires(SPACE_RELAYS, Object::new()),
        Change::Keepers => requires(SPACE_KEEPERS, Object::new()),
    }
}

fn openers(
    view: View<'_>,
    invite: Name,
    arguments: impl Fn(Name) -> Object,
) -> Vec<(Text, Object)> {
    let invite = view.invite(invite);
    let openers = invite.iter().flat_map(|invite| invite.openers(view.arena));
    let openers = openers.map(|opener| (view.text(opener).clone(), arguments(opener)));
    let mut openers: Vec<(Text, Object)> = openers.collect();
    openers.sort_by(|a, b| a.0.cmp(&b.0));
    openers
}
