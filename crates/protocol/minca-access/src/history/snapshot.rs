//! An owned snapshot of an access state, and its JSON form as used by the test cases.

use std::collections::BTreeMap;

use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::json::{self, Object, Text, Value};

use super::collections::interner::Name;
use super::resolver::refusal::key_change_fields;
use super::resolver::view::{DefinitionState, View};
use super::resolver::work::Work;
use crate::event::{Grant, Keeper, Kind, RoleDefinition};

/// A state of the access history (03 §4.1).
#[derive(Clone, Debug, PartialEq)]
pub struct State {
    /// The remaining founders, sorted. No other account can remove them.
    pub founders: Vec<Text>,
    /// Each role's definitions, sorted by id. Multiple definitions are rivals.
    pub roles: BTreeMap<Text, Vec<RoleState>>,
    /// The assigning event by account and role, or the space id for the constitution's assignments.
    /// Accounts without roles are omitted.
    pub assigned: BTreeMap<Text, BTreeMap<Text, ContentId>>,
    /// The invites, by invite key.
    pub invites: BTreeMap<Text, Invite>,
    /// The definition in force for each collection.
    pub definitions: BTreeMap<Text, DefinitionInForce>,
    /// For each contested collection, the ids of its latest definitions, sorted.
    pub contested: BTreeMap<Text, Vec<ContentId>>,
    /// The keys of a private space, with the current one last.
    pub keys: Vec<SpaceKey>,
    /// Whether the key is due for a change. Computed only for the current state.
    pub key_due: bool,
    /// The relays through which members connect.
    pub relays: Vec<Text>,
    /// The nodes that keep a full copy of the space.
    pub keepers: Vec<Keeper>,
    /// The number of keepers that a write should reach.
    pub copies: Option<u8>,
    /// For each successor space, the accounts that named it, sorted.
    pub successors: BTreeMap<Text, Vec<Text>>,
}

/// One definition of a role.
#[derive(Clone, Debug, PartialEq)]
pub struct RoleState {
    /// The defining event, or the space id for a founding role.
    pub event: ContentId,
    /// The defining account, or `None` for a founding role.
    pub by: Option<Did>,
    /// The display name.
    pub title: Option<Text>,
    /// The grants, as written.
    pub grants: Vec<Grant>,
    /// The nested roles, as written.
    pub nests: Vec<Box<str>>,
}

/// The merged state of an invite.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Invite {
    /// The role that the invite grants.
    pub role: Text,
    /// Whether the invite accepts joins.
    pub open: bool,
    /// The lowest id among the latest events that close the invite, or among all latest events if
    /// none does.
    pub event: ContentId,
    /// The roots of the latest events, sorted.
    pub by: Vec<Text>,
}

/// A collection's definition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DefinitionInForce {
    /// The defining event.
    pub event: ContentId,
    /// The collection's first definer, if there is exactly one.
    pub defined_by: Option<Text>,
}

/// A key of a private space.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SpaceKey {
    /// The key's id.
    pub key_id: Text,
    /// The DID of its read key.
    pub read_key: Text,
    /// The key change that introduced it, or the space id for the first key.
    pub event: ContentId,
}

impl State {
    pub(super) fn from_view(view: View<'_>, work: &mut Work) -> State {
        let arena = view.arena;
        let keepers_event = view.latest_with_lowest_id(arena.keepers_key);
        let (keepers, copies) = match keepers_event.map(|index| &arena.event(index).event.kind) {
            Some(Kind::Keepers { keepers, copies }) => (keepers.clone(), *copies),
            _ => (Vec::new(), None),
        };
        let relays_event = view.latest_with_lowest_id(arena.relays_key);
        let relays = match relays_event.map(|index| &arena.event(index).event.kind) {
            Some(Kind::Relays { relays }) => relays.clone(),
            _ => Vec::new(),
        };
        let (definitions, contested) = definitions(view, work);

        State {
            founders: sorted_accounts(view, view.founders()),
            roles: roles(view),
            assigned: assigned(view, work),
            invites: invites(view),
            definitions,
            contested,
            keys: keys(view, work),
            key_due: false,
            relays,
            keepers,
            copies,
            successors: successors(view, work),
        }
    }

    /// Serializes the state in the format of the test cases.
    pub fn to_json(&self) -> Object {
        let assigned = map_to_json(&self.assigned, |roles| {
            map_to_json(roles, |id| (*id).into())
        });
        let keepers = self.keepers.iter().map(|keeper| {
            Object::from([("did", keeper.did.clone()), ("name", keeper.name.clone())])
        });
        let keys = self.keys.iter().map(|key| {
            Object::from([
                ("keyId", Value::from(key.key_id.clone())),
                ("readKey", key.read_key.clone().into()),
                ("event", key.event.into()),
            ])
        });
        let roles = map_to_json(&self.roles, |rivals| {
            Value::array(rivals.iter().map(RoleState::to_json))
        });
        let invites = map_to_json(&self.invites, |invite| {
            Value::Object(Object::from([
                ("role", Value::from(invite.role.clone())),
                ("open", invite.open.into()),
                ("event", invite.event.into()),
                ("by", list_to_json(&invite.by)),
            ]))
        });
        let definitions = map_to_json(&self.definitions, |definition| {
            Value::Object(Object::from([
                ("event", definition.event.into()),
                ("definedBy", or_null(definition.defined_by.clone())),
            ]))
        });
        let contested = map_to_json(&self.contested, |ids| list_to_json(ids));
        let successors = map_to_json(&self.successors, |by| list_to_json(by));

        Object::from([
            ("founders", list_to_json(&self.founders)),
            ("roles", roles),
            ("assigned", assigned),
            ("invites", invites),
            ("definitions", definitions),
            ("contested", contested),
            ("keys", Value::array(keys)),
            ("keyDue", self.key_due.into()),
            ("relays", list_to_json(&self.relays)),
            ("keepers", Value::array(keepers)),
            ("copies", or_null(self.copies.map(u32::from))),
            ("successors", successors),
        ])
    }
}

impl RoleState {
    fn new(event: ContentId, by: Option<Did>, role: &RoleDefinition) -> RoleState {
        RoleState {
            event,
            by,
            title: role.title.clone(),
            grants: role.grants.clone(),
            nests: role.nests.clone(),
        }
    }

    fn to_json(&self) -> Object {
        let grants = self.grants.iter().map(|grant| {
            json::from_slice(&grant.canonical, json::MAX_MESSAGE_DEPTH).unwrap_or(Value::Null)
        });
        Object::from([
            ("event", self.event.into()),
            ("by", or_null(self.by.map(|by| by.to_string()))),
            ("title", or_null(self.title.clone())),
            ("grants", Value::array(grants)),
            ("nests", Value::array(self.nests.iter().map(|nest| &**nest))),
        ])
    }
}

fn or_null(value: Option<impl Into<Value>>) -> Value {
    value.map_or(Value::Null, Into::into)
}

fn list_to_json(list: &[impl Clone + Into<Value>]) -> Value {
    Value::array(list.iter().cloned())
}

fn map_to_json<T>(map: &BTreeMap<Text, T>, to_json: impl Fn(&T) -> Value) -> Value {
    let members = map.iter().map(|(key, value)| (key.clone(), to_json(value)));
    Value::Object(members.collect())
}

fn roles(view: View<'_>) -> BTreeMap<Text, Vec<RoleState>> {
    let arena = view.arena;
    let mut roles = BTreeMap::new();
    for role in &arena.founding_definitions {
        let definition = RoleState::new(arena.space, None, role);
        roles.insert(Text::from(&*role.name), vec![definition]);
    }
    for (role, _) in arena.role_keys.iter() {
        let defined = view.role_definitions(role).into_iter().filter_map(|index| {
            let event = &arena.event(index).event;
            match &event.kind {
                Kind::Role(role) => Some(RoleState::new(event.id, Some(event.root), role)),
                _ => None,
            }
        });
        let defined: Vec<RoleState> = defined.collect();
        if !defined.is_empty() {
            roles.insert(view.text(role).clone(), defined);
        }
    }
    roles
}

fn assigned(view: View<'_>, work: &mut Work) -> BTreeMap<Text, BTreeMap<Text, ContentId>> {
    let arena = view.arena;
    let mut assigned: BTreeMap<Text, BTreeMap<Text, ContentId>> = BTreeMap::new();
    for (account, _) in arena.assignment_slots.iter() {
        for (slot, by) in view.assignments(account, work) {
            let by = by.map_or(arena.space, |index| *arena.id(index));
            let roles = assigned.entry(view.text(account).clone()).or_default();
            roles.insert(view.text(slot.role).clone(), by);
        }
    }
    assigned
}

fn invites(view: View<'_>) -> BTreeMap<Text, Invite> {
    let arena = view.arena;
    let keys = arena.invite_keys.iter().map(|(name, _)| name);
    let known = keys.filter_map(|invite| Some((invite, view.invite(invite)?)));
    let invites = known.map(|(key, invite)| {
        let invite = Invite {
            role: view.text(invite.role).clone(),
            open: invite.is_open,
            event: *arena.id(invite.event),
            by: sorted_accounts(view, invite.openers(arena).into_iter()),
        };
        (view.text(key).clone(), invite)
    });
    invites.collect()
}

/// The accounts' DIDs, sorted and deduplicated.
fn sorted_accounts(view: View<'_>, accounts: impl Iterator<Item = Name>) -> Vec<Text> {
    let mut texts: Vec<Text> = accounts.map(|account| view.text(account).clone()).collect();
    texts.sort();
    texts.dedup();
    texts
}

type Definitions = (
    BTreeMap<Text, DefinitionInForce>,
    BTreeMap<Text, Vec<ContentId>>,
);

fn definitions(view: View<'_>, work: &mut Work) -> Definitions {
    let arena = view.arena;
    let mut in_force = BTreeMap::new();
    let mut contested = BTreeMap::new();
    for (name, key) in arena.definition_keys.iter() {
        let text = view.text(name).clone();
        match view.definition_by_key(*key, work) {
            DefinitionState::None => {}
            DefinitionState::InForce { event, defined_by } => {
                let definition = DefinitionInForce {
                    event: *arena.id(event),
                    defined_by: defined_by.map(|name| view.text(name).clone()),
                };
                in_force.insert(text, definition);
            }
            DefinitionState::Contested(events) => {
                let ids = events.into_iter().map(|index| *arena.id(index));
                contested.insert(text, ids.collect());
            }
        }
    }
    (in_force, contested)
}

fn keys(view: View<'_>, work: &mut Work) -> Vec<SpaceKey> {
    let arena = view.arena;
    let Some((key_id, read_key)) = &arena.first_key else {
        return Vec::new();
    };
    let first = SpaceKey {
        key_id: key_id.clone(),
        read_key: read_key.clone(),
        event: arena.space,
    };
    let changes = view.key_changes(work).into_iter().filter_map(|index| {
        let event = arena.event(index);
        let (key_id, read_key) = key_change_fields(event)?;
        Some(SpaceKey {
            key_id: key_id.clone(),
            read_key: read_key.clone(),
            event: event.event.id,
        })
    });
    std::iter::once(first).chain(changes).collect()
}

fn successors(view: View<'_>, work: &mut Work) -> BTreeMap<Text, Vec<Text>> {
    let arena = view.arena;
    let mut successors = BTreeMap::new();
    for (space, key) in &arena.succeed_keys {
        let named_by = view.events_on(*key, work);
        if !named_by.is_empty() {
            let roots = named_by.iter().map(|index| arena.event(*index).root);
            successors.insert(Text::from(space.to_string()), sorted_accounts(view, roots));
        }
    }
    successors
}
