//! Append-only storage for placed events, with their ancestor sets and indexes by record key.
//! Nothing here depends on which events are valid.

use std::collections::HashMap;
use std::sync::Arc;

use minca_record::constitution::Constitution;
use minca_record::content_id::ContentId;
use minca_record::json::Text;
use minca_record::policy::Policy;

use super::refusal::Refusal;
use super::state::MergedState;
use crate::event::record_keys;
use crate::event::{Event, Grant, Kind, RoleDefinition};
use crate::history::collections::bit_set::BitSet;
use crate::history::collections::interner::{Interner, Name, NameMap};
use crate::history::collections::{EventIndex, KeyIndex};

/// An interned grant. Grants with the same canonical `{ cmd, pol }` share an id.
pub(crate) type GrantId = u32;

/// An event that has been placed after all of its ancestors.
#[derive(Debug)]
pub(crate) struct PlacedEvent {
    pub(crate) event: Arc<Event>,
    pub(crate) key: KeyIndex,
    pub(crate) root: Name,
    pub(crate) author: Name,
    /// The access collection of the event, which identifies its author's line.
    pub(crate) collection: Name,
    pub(crate) change: Change,
    /// The events in `seen`, excluding the constitution and ancestors of other entries.
    pub(crate) heads: Box<[EventIndex]>,
    /// Every event that it saw, directly or transitively.
    pub(crate) ancestors: BitSet,
    pub(crate) ancestor_count: u32,
    /// Its own view, `V(e)`.
    pub(crate) own_view: MergedState,
    /// Why the event is not allowed in its own view.
    pub(crate) refusal: Option<Refusal>,
    /// The edges of the strike graph, in both directions. Only allowed events have any.
    pub(crate) strikes: BitSet,
    pub(crate) struck_by: BitSet,
    /// For a stepdown: the revokes and fork proofs that disarm it.
    pub(crate) disarmed_by: BitSet,
}

/// [`Kind`] with interned strings.
#[derive(Debug)]
pub(crate) enum Change {
    Role {
        role: Name,
        definition: RoleGrants,
    },
    Assign {
        did: Name,
        role: Name,
        assigned: bool,
        via_invite: Option<Name>,
    },
    Remove {
        did: Name,
    },
    Invite {
        invite: Name,
        role: Name,
        open: bool,
    },
    Revoke {
        target: Name,
    },
    Definition {
        name: Name,
        deleted: bool,
    },
    Key,
    Relays,
    Keepers,
    Fork {
        writer: Name,
        collection: Name,
        from: u64,
    },
    StepDown {
        did: Name,
    },
    Succeed,
}

impl Change {
    /// The account that a removal, stepdown or unassignment takes access from.
    pub(crate) fn reduced_account(&self) -> Option<Name> {
        match *self {
            Change::Remove { did }
            | Change::StepDown { did }
            | Change::Assign {
                did,
                assigned: false,
                ..
            } => Some(did),
            _ => None,
        }
    }

    /// Revokes and fork proofs are special because any member can create any number of them. They
    /// are never heads, and no reduction can strike them.
    pub(crate) fn is_revoke_or_fork(&self) -> bool {
        matches!(self, Change::Revoke { .. } | Change::Fork { .. })
    }
}

/// The grants and nested roles of a role definition.
#[derive(Debug)]
pub(crate) struct RoleGrants {
    /// Sorted and deduplicated.
    pub(crate) grants: Box<[GrantId]>,
    pub(crate) nests: Box<[Name]>,
}

/// The record key that stores one account's assignment of one role.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AssignmentSlot {
    pub(crate) role: Name,
    pub(crate) key: KeyIndex,
    /// Whether the constitution makes this assignment.
    pub(crate) is_founding: bool,
}

/// A grant's command and policy.
#[derive(Debug)]
pub(crate) struct InternedGrant {
    pub(crate) cmd: Text,
    pub(crate) pol: Policy,
    /// The cost in steps of evaluating the policy against one value.
    pub(crate) weight: u64,
    pub(crate) reads_body: bool,
}

/// The placed events in topological order, and lookup tables over them.
#[derive(Debug)]
pub(crate) struct Arena {
    pub(crate) space: ContentId,
    pub(crate) names: Interner,
    pub(crate) events: Vec<PlacedEvent>,
    pub(crate) by_id: HashMap<ContentId, EventIndex>,
    pub(crate) allowed: BitSet,

    /// There are at most 16 founders, so that a state can track them in a bitmask.
    pub(crate) founders: Vec<Name>,
    pub(crate) founding_roles: NameMap<RoleGrants>,
    /// The founding roles as written, for snapshots.
    pub(crate) founding_definitions: Vec<RoleDefinition>,
    pub(crate) is_private: bool,
    /// The constitution's key id and read key.
    pub(crate) first_key: Option<(Text, Text)>,

    key_indexes: HashMap<Box<str>, KeyIndex>,
    /// The events on each record key, in placement order.
    pub(crate) events_by_key: Vec<Vec<EventIndex>>,
    pub(crate) role_keys: NameMap<KeyIndex>,
    /// Each account's assignment slots, sorted by role name.
    pub(crate) assignment_slots: NameMap<Vec<AssignmentSlot>>,
    pub(crate) remove_keys: NameMap<KeyIndex>,
    pub(crate) invite_keys: NameMap<KeyIndex>,
    pub(crate) definition_keys: NameMap<KeyIndex>,
    pub(crate) succeed_keys: HashMap<ContentId, KeyIndex>,
    pub(crate) key_change_key: KeyIndex,
    pub(crate) relays_key: KeyIndex,
    pub(crate) keepers_key: KeyIndex,

    /// The number of role definitions, and the total weight of their grants.
    pub(crate) role_definition_count: u64,
    pub(crate) total_grant_weight: u64,
    /// The total weight of distinct grants.
    pub(crate) distinct_grant_weight: u64,
    grant_ids: HashMap<Vec<u8>, GrantId>,
    pub(crate) grants: Vec<InternedGrant>,
}

impl Arena {
    pub(crate) fn new(constitution: &Constitution) -> Arena {
        let mut arena = Arena {
            space: constitution.id(),
            names: Interner::default(),
            events: Vec::new(),
            by_id: HashMap::new(),
            allowed: BitSet::default(),
            founders: Vec::new(),
            founding_roles: NameMap::default(),
            founding_definitions: constitution.roles().to_vec(),
            is_private: constitution.is_private(),
            first_key: constitution.first_keys().map(|keys| {
                let key_id = Text::from(&*keys.encryption_key_id);
                (key_id, Text::from(keys.read_key.to_string()))
            }),
            key_indexes: HashMap::new(),
            events_by_key: Vec::new(),
            role_keys: NameMap::default(),
            assignment_slots: NameMap::default(),
            remove_keys: NameMap::default(),
            invite_keys: NameMap::default(),
            definition_keys: NameMap::default(),
            succeed_keys: HashMap::new(),
            key_change_key: 0,
            relays_key: 0,
            keepers_key: 0,
            role_definition_count: 0,
            total_grant_weight: 0,
            distinct_grant_weight: 0,
            grant_ids: HashMap::new(),
            grants: Vec::new(),
        };

        arena.key_change_key = arena.intern_key(record_keys::SPACE_KEY);
        arena.relays_key = arena.intern_key(record_keys::RELAYS);
        arena.keepers_key = arena.intern_key(record_keys::KEEPERS);

        let founders = constitution.founders().iter();
        arena.founders = founders.map(|did| arena.names.intern(did)).collect();
        for role in constitution.roles() {
            let name = arena.names.intern_str(&role.name);
            let definition = arena.intern_definition(role);
            *arena.founding_roles.entry(name) = Some(definition);
        }

        for assigned in constitution.assigned() {
            let did = arena.names.intern(&assigned.account);
            for role in &assigned.roles {
                let role_name = arena.names.intern_str(role);
                let key = record_keys::assign(&assigned.account, &Text::from(&**role));
                let key = arena.intern_key(&key);
                arena.register_assignment(did, role_name, key, true);
            }
        }

        arena
    }

    fn intern_key(&mut self, key: &str) -> KeyIndex {
        if let Some(existing) = self.key_indexes.get(key) {
            return *existing;
        }
        let index = self.events_by_key.len() as KeyIndex;
        self.key_indexes.insert(key.into(), index);
        self.events_by_key.push(Vec::new());
        index
    }

    fn register_assignment(&mut self, did: Name, role: Name, key: KeyIndex, is_founding: bool) {
        let names = &self.names;
        let assignments = self.assignment_slots.entry(did).get_or_insert_default();
        let text = names.resolve(role);
        let found = assignments.binary_search_by(|other| names.resolve(other.role).cmp(text));
        if let Err(position) = found {
            let assignment = AssignmentSlot {
                role,
                key,
                is_founding,
            };
            assignments.insert(position, assignment);
        }
    }

    fn intern_definition(&mut self, role: &RoleDefinition) -> RoleGrants {
        let mut ids: Vec<GrantId> = role
            .grants
            .iter()
            .map(|grant| self.intern_grant(grant))
            .collect();
        ids.sort_unstable();
        ids.dedup();
        self.role_definition_count += 1;
        let weights = ids.iter().map(|id| self.grants[*id as usize].weight + 1);
        self.total_grant_weight += weights.sum::<u64>();
        RoleGrants {
            grants: ids.into(),
            nests: role
                .nests
                .iter()
                .map(|nest| self.names.intern_str(nest))
                .collect(),
        }
    }

    fn intern_grant(&mut self, grant: &Grant) -> GrantId {
        if let Some(existing) = self.grant_ids.get(&grant.canonical) {
            return *existing;
        }
        let id = self.grants.len() as GrantId;
        self.distinct_grant_weight += grant.pol.weight() as u64 + 1;
        self.grant_ids.insert(grant.canonical.clone(), id);
        self.grants.push(InternedGrant {
            cmd: grant.cmd.clone(),
            pol: grant.pol.clone(),
            weight: grant.pol.weight() as u64 + 1,
            reads_body: grant.pol.reads_body(),
        });
        id
    }

    pub(crate) fn event(&self, index: EventIndex) -> &PlacedEvent {
        &self.events[index as usize]
    }

    pub(crate) fn id(&self, index: EventIndex) -> &ContentId {
        &self.event(index).event.id
    }

    /// Whether `other` is an ancestor of `index`.
    pub(crate) fn saw(&self, index: EventIndex, other: EventIndex) -> bool {
        self.event(index).ancestors.contains(other)
    }

    /// Returns the event's `assigned` flag if it assigns or unassigns `target_role` for `account`.
    ///
    /// The record key is not enough to tell. It hashes the account and role joined by `|`, so
    /// (`a|b`, `c`) collides with (`a`, `b|c`).
    pub(crate) fn assigns(
        &self,
        index: EventIndex,
        account: Name,
        target_role: Name,
    ) -> Option<bool> {
        match self.event(index).change {
            Change::Assign {
                did,
                role,
                assigned,
                ..
            } if did == account && role == target_role => Some(assigned),
            _ => None,
        }
    }

    pub(crate) fn min_by_id(
        &self,
        events: impl IntoIterator<Item = EventIndex>,
    ) -> Option<EventIndex> {
        let events = events.into_iter();
        events.min_by(|a, b| self.id(*a).cmp(self.id(*b)))
    }

    pub(crate) fn sort_by_id(&self, events: &mut [EventIndex]) {
        events.sort_by_key(|index| self.id(*index));
    }

    /// Interns an event's names and computes its ancestors. The caller must fill in its own view
    /// and refusal, then call [`Arena::push`].
    pub(crate) fn prepare(&mut self, event: Arc<Event>, heads: Vec<EventIndex>) -> PlacedEvent {
        let key = self.intern_key(&event.key);
        let change = self.intern_change(&event.kind, key);

        let mut ancestors = BitSet::default();
        let largest = heads
            .iter()
            .max_by_key(|head| self.event(**head).ancestor_count);
        if let Some(largest) = largest {
            ancestors = self.event(*largest).ancestors.clone();
        }
        for head in &heads {
            if Some(head) != largest {
                ancestors.union_with(&self.event(*head).ancestors);
            }
            ancestors.insert(*head);
        }

        PlacedEvent {
            key,
            root: self.names.intern_did(&event.root),
            author: self.names.intern_did(&event.author),
            collection: self.names.intern_str(event.kind.collection()),
            change,
            heads: heads.into(),
            ancestor_count: ancestors.len() as u32,
            ancestors,
            own_view: MergedState::start(self.founders.len()),
            refusal: None,
            strikes: BitSet::default(),
            struck_by: BitSet::default(),
            disarmed_by: BitSet::default(),
            event,
        }
    }

    /// Appends a prepared event and returns its index.
    pub(crate) fn push(&mut self, placed: PlacedEvent) -> EventIndex {
        let index = self.events.len() as EventIndex;
        self.by_id.insert(placed.event.id, index);
        self.events_by_key[placed.key as usize].push(index);
        if placed.refusal.is_none() {
            self.allowed.insert(index);
        }
        self.events.push(placed);
        index
    }

    fn intern_change(&mut self, kind: &Kind, key: KeyIndex) -> Change {
        match kind {
            Kind::Role(role) => {
                let definition = self.intern_definition(role);
                let role = self.names.intern_str(&role.name);
                *self.role_keys.entry(role) = Some(key);
                Change::Role { role, definition }
            }
            Kind::Assign {
                did,
                role,
                assigned,
                via_invite,
            } => {
                let did = self.names.intern(did);
                let role = self.names.intern(role);
                self.register_assignment(did, role, key, false);
                Change::Assign {
                    did,
                    role,
                    assigned: *assigned,
                    via_invite: via_invite.map(|invite| self.names.intern_did(&invite)),
                }
            }
            Kind::Remove { did } => {
                let did = self.names.intern(did);
                *self.remove_keys.entry(did) = Some(key);
                Change::Remove { did }
            }
            Kind::Invite {
                invite_key,
                role,
                open,
            } => {
                let invite = self.names.intern(invite_key);
                *self.invite_keys.entry(invite) = Some(key);
                Change::Invite {
                    invite,
                    role: self.names.intern(role),
                    open: *open,
                }
            }
            Kind::Revoke { target } => Change::Revoke {
                target: self.names.intern(target),
            },
            Kind::Definition { name, deleted } => {
                let name = self.names.intern_str(name);
                *self.definition_keys.entry(name) = Some(key);
                Change::Definition {
                    name,
                    deleted: *deleted,
                }
            }
            Kind::Key { .. } => Change::Key,
            Kind::Relays { .. } => Change::Relays,
            Kind::Keepers { .. } => Change::Keepers,
            Kind::Fork {
                writer,
                collection,
                from,
            } => Change::Fork {
                writer: self.names.intern_did(writer),
                collection: self.names.intern_str(collection),
                from: *from,
            },
            Kind::StepDown { did } => Change::StepDown {
                did: self.names.intern(did),
            },
            Kind::Succeed { space } => {
                self.succeed_keys.insert(*space, key);
                Change::Succeed
            }
        }
    }
}
