//! A builder for small hand-written histories. Event ids ascend in the order the events are added.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use minca_access::case::{Case, Probe, ProbeBody};
use minca_access::history::History;
use minca_access::{Cutoff, Event, Grant, Kind, RoleDefinition, record_keys};
use minca_record::constitution::Constitution;
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::json::{MAX_MESSAGE_DEPTH, Object, Text, Value, from_slice};

use minca_record::signing::SigningKey;

use crate::support::cases::differences;
use crate::support::model::Model;
use crate::support::model::dump::Queries;

/// An account in a scenario.
pub type Person = usize;
pub const ALICE: Person = 0;
pub const ANN: Person = 1;
pub const BOB: Person = 2;
pub const CAROL: Person = 3;
pub const DAN: Person = 4;
const PEOPLE: usize = 5;
const DEVICES: usize = 3;

/// The collection that scenarios define and write to.
const COLLECTION: &str = "app.chat";

static KEYS: LazyLock<Vec<Did>> = LazyLock::new(|| {
    let key = |number: usize| SigningKey::from_uniform(&[number as u8 + 1; 48]).did();
    (0..PEOPLE * DEVICES + 5).map(key).collect()
});

/// The key of a person's device. Device 0 is the account itself.
fn did(person: Person, device: usize) -> Did {
    KEYS[device * PEOPLE + person]
}

pub fn text(person: Person) -> Text {
    did(person, 0).to_string().into()
}

fn invite() -> Did {
    KEYS[PEOPLE * DEVICES]
}

fn read_key(number: usize) -> Did {
    KEYS[PEOPLE * DEVICES + 1 + number]
}

pub fn assign(person: Person, role: &str) -> Kind {
    assign_text(&text(person), role)
}

/// Like [`assign`], but the assignee can be any string.
pub fn assign_text(did: &Text, role: &str) -> Kind {
    Kind::Assign {
        did: did.clone(),
        role: role.into(),
        assigned: true,
        via_invite: None,
    }
}

pub fn unassign(person: Person, role: &str) -> Kind {
    Kind::Assign {
        did: text(person),
        role: role.into(),
        assigned: false,
        via_invite: None,
    }
}

pub fn join(person: Person, role: &str) -> Kind {
    Kind::Assign {
        did: text(person),
        role: role.into(),
        assigned: true,
        via_invite: Some(invite()),
    }
}

pub fn open_invite(role: &str, open: bool) -> Kind {
    Kind::Invite {
        invite_key: invite().to_string().into(),
        role: role.into(),
        open,
    }
}

pub fn remove(person: Person) -> Kind {
    Kind::Remove { did: text(person) }
}

pub fn step_down(person: Person) -> Kind {
    Kind::StepDown { did: text(person) }
}

pub fn revoke(person: Person, device: usize) -> Kind {
    Kind::Revoke {
        target: did(person, device).to_string().into(),
    }
}

pub fn define() -> Kind {
    Kind::Definition {
        name: COLLECTION.into(),
        deleted: false,
    }
}

pub fn delete() -> Kind {
    Kind::Definition {
        name: COLLECTION.into(),
        deleted: true,
    }
}

pub fn key(id: &str, number: usize) -> Kind {
    Kind::Key {
        key_id: id.into(),
        read_key: read_key(number).to_string().into(),
    }
}

pub fn succeed() -> Kind {
    Kind::Succeed {
        space: ContentId::of(b"a successor"),
    }
}

/// A role definition that grants `commands` unconditionally.
pub fn role(name: &str, commands: &[&str]) -> Kind {
    role_definition(name, commands.iter().map(|cmd| (*cmd, "[]")))
}

/// A role definition that grants one command under a policy.
pub fn role_with_policy(name: &str, cmd: &str, pol: &str) -> Kind {
    role_definition(name, [(cmd, pol)])
}

fn role_definition<'a>(name: &str, grants: impl IntoIterator<Item = (&'a str, &'a str)>) -> Kind {
    let grants = grants
        .into_iter()
        .map(|(cmd, pol)| Grant::from_json(grant_json(cmd, pol).as_object().unwrap()).unwrap());
    Kind::Role(RoleDefinition {
        name: name.into(),
        title: None,
        grants: grants.collect(),
        nests: Vec::new(),
    })
}

fn grant_json(cmd: &str, pol: &str) -> Value {
    let text = format!(r#"{{"cmd": "{cmd}", "pol": {pol}}}"#);
    from_slice(text.as_bytes(), MAX_MESSAGE_DEPTH).unwrap()
}

/// A private space in which `admin` may do everything, `mod` may remove members and `member` may
/// write records.
fn constitution(founders: &[Person]) -> Constitution {
    let founders: Vec<Value> = founders.iter().map(|person| text(*person).into()).collect();
    let role = |name: &str, cmd: &str| -> Value {
        let grants: Vec<Value> = vec![grant_json(cmd, "[]")];
        Object::from([("name", Value::from(name)), ("grants", grants.into())]).into()
    };
    let roles: Vec<Value> = vec![
        role("admin", "/"),
        role("mod", "/member/remove"),
        role("member", "/record"),
    ];
    let mut object = Object::from([
        ("minca", Value::from("constitution/1")),
        ("name", "A scenario".into()),
        ("visibility", "private".into()),
        ("resolver", "strong-remove/1".into()),
        ("top", Object::from([("founders", founders)]).into()),
        ("roles", roles.into()),
        ("createdAt", "2026-01-01T00:00:00.000Z".into()),
        ("nonce", "A".repeat(16).into()),
        ("readKey", read_key(0).to_string().into()),
        ("encryptionKeyId", "A".repeat(22).into()),
    ]);
    let id = ContentId::of(&object.canonical());
    object.insert("id", id.to_string());
    Constitution::check(object.into()).unwrap()
}

pub struct Scenario {
    case: Case,
    ids: Vec<ContentId>,
    /// A long-lived history, used to check incremental replay.
    incremental: History,
    /// The cutoff of the next event.
    cutoff: BTreeMap<Text, BTreeMap<Text, u64>>,
}

impl Scenario {
    /// The most recently added event.
    pub fn last_event(&self) -> Event {
        self.case.events.last().unwrap().clone()
    }

    pub fn new(founders: &[Person]) -> Scenario {
        let mut ids: Vec<_> = (0u8..32).map(|seed| ContentId::of(&[seed])).collect();
        ids.sort();
        let constitution = constitution(founders);
        Scenario {
            incremental: History::new(&constitution),
            case: Case {
                constitution,
                events: Vec::new(),
                probes: Vec::new(),
                expect: None,
            },
            ids,
            cutoff: BTreeMap::new(),
        }
    }

    /// The id of the next event.
    pub fn next_id(&self) -> ContentId {
        self.id_after(0)
    }

    /// The id of the event that follows `offset` further events.
    pub fn id_after(&self, offset: usize) -> ContentId {
        self.ids[self.case.events.len() + offset]
    }

    /// Adds a line to the next event's cutoff, up to `log_position`.
    pub fn cover(&mut self, person: Person, device: usize, collection: &str, log_position: u64) {
        let lines = self.cutoff.entry(did(person, device).to_string().into());
        lines.or_default().insert(collection.into(), log_position);
    }

    /// Adds an event signed by a person's account key.
    pub fn add(&mut self, by: Person, seen: &[ContentId], kind: Kind) -> ContentId {
        self.add_from_device(by, 0, seen, kind)
    }

    /// Adds an event signed by one of a person's devices. Every event has log position 0.
    pub fn add_from_device(
        &mut self,
        by: Person,
        device: usize,
        seen: &[ContentId],
        kind: Kind,
    ) -> ContentId {
        let id = self.next_id();
        let root = did(by, 0);
        self.case.events.push(Event {
            id,
            key: record_keys::for_change(&kind, &root).into(),
            root,
            author: did(by, device),
            seen: seen.to_vec(),
            log_position: 0,
            cutoff: Cutoff::from(std::mem::take(&mut self.cutoff)),
            kind,
        });
        id
    }

    /// Adds a record to judge, signed by one of a person's devices.
    pub fn record(
        &mut self,
        by: Person,
        device: usize,
        seen: &[ContentId],
        within: Option<&[ContentId]>,
    ) -> ContentId {
        self.record_in(COLLECTION, by, device, seen, within)
    }

    /// Like [`Scenario::record`], in the given collection.
    pub fn record_in(
        &mut self,
        collection: &str,
        by: Person,
        device: usize,
        seen: &[ContentId],
        within: Option<&[ContentId]>,
    ) -> ContentId {
        let id = ContentId::of(&[100, self.case.probes.len() as u8]);
        self.case.probes.push(Probe {
            id,
            root: did(by, 0),
            seen: seen.to_vec(),
            author: did(by, device),
            collection: collection.into(),
            log_position: 0,
            deletes: false,
            by_creator: true,
            body: ProbeBody::Readable(Some("text".into())),
            within: within.map(<[ContentId]>::to_vec),
        });
        id
    }

    /// The record at `index`, for tests that adjust it.
    pub fn probe_mut(&mut self, index: usize) -> &mut Probe {
        &mut self.case.probes[index]
    }

    /// A new history with the events added so far.
    pub fn history(&self) -> History {
        let mut history = History::new(&self.case.constitution);
        for event in &self.case.events {
            history.add(event.clone());
        }
        history
    }

    /// Returns the outcome, after asserting that a full replay, an incremental replay and the
    /// reference model agree.
    pub fn replay(&mut self) -> Outcome {
        let named: Vec<Text> = (0..PEOPLE).map(text).collect();
        let invites = Vec::new();
        let queried: Object = named.iter().map(|did| (did.clone(), Value::Null)).collect();
        self.case.expect = Some(Object::from([
            ("named", queried),
            ("knownInvites", Object::new()),
        ]));
        let outcome = self.case.outcome();
        for event in &self.case.events {
            self.incremental.add(event.clone());
        }
        assert_eq!(self.case.outcome_in(&mut self.incremental), outcome);
        let model = Model::replay(&self.case.constitution, &self.case.events);
        let expected = model.dump(&self.case.probes, &Queries { named, invites });
        assert_eq!(differences(&expected, &outcome), Vec::<String>::new());
        Outcome(outcome)
    }

    /// Asserts that every permutation of the events gives the same outcome.
    pub fn assert_order_independent(&self) {
        let events = &self.case.events;
        let expected = self.case.outcome();
        for mut permutation in 0..(1..=events.len()).product() {
            let mut history = History::new(&self.case.constitution);
            let mut remaining = events.clone();
            for count in (1..=events.len()).rev() {
                history.add(remaining.remove(permutation % count));
                history.advance(u64::MAX);
                permutation /= count;
            }
            assert_eq!(self.case.outcome_in(&mut history), expected);
        }
    }
}

/// The outcome of a scenario, in the format of a case's `expect`.
pub struct Outcome(Object);

impl Outcome {
    fn lookup<'a>(&'a self, path: &[&str]) -> Option<&'a Value> {
        let (first, rest) = path.split_first()?;
        let mut value = self.0.get(first)?;
        for name in rest {
            value = value.as_object()?.get(name)?;
        }
        Some(value)
    }

    fn str(&self, path: &[&str]) -> &str {
        self.lookup(path).and_then(Value::as_str).unwrap()
    }

    /// `applied`, `refused`, `struck` or `waiting`.
    pub fn status(&self, id: ContentId) -> &str {
        let id = &*id.to_string();
        match self.str(&["status", id, "status"]) {
            "dropped" => self.str(&["status", id, "class"]),
            status => status,
        }
    }

    /// A member of the current state, as JSON.
    pub fn current(&self, name: &str) -> String {
        let value = self.lookup(&["current", name]).unwrap();
        String::from_utf8(value.canonical()).unwrap()
    }

    /// A person's roles and the events that assign them, as JSON.
    pub fn assigned_roles(&self, person: Person) -> String {
        let did = did(person, 0).to_string();
        let roles = self.lookup(&["current", "assigned", &did]);
        roles.map_or("{}".into(), |roles| {
            String::from_utf8(roles.canonical()).unwrap()
        })
    }

    /// The collection's definition in force, and its first definer.
    pub fn definition(&self) -> (ContentId, Option<Person>) {
        let path = ["current", "definitions"];
        let definitions = self.lookup(&path).and_then(Value::as_object).unwrap();
        let definition = definitions.get(COLLECTION).and_then(Value::as_object);
        let definition = definition.unwrap();
        let event = definition.get("event").and_then(Value::as_str).unwrap();
        let by = definition.get("definedBy").unwrap();
        let by = (0..PEOPLE).find(|person| *by == Value::from(text(*person)));
        (ContentId::parse(event).unwrap(), by)
    }

    /// The ids of the space's keys in order. The constitution's key is shown as `first`.
    pub fn key_ids(&self) -> Vec<String> {
        let keys = self.lookup(&["current", "keys"]).and_then(Value::as_array);
        let id = |key: &Value| {
            let id = key.as_object().unwrap().get("keyId").unwrap();
            match id.as_str().unwrap() {
                id if id == "A".repeat(22) => "first".to_owned(),
                id => id.to_owned(),
            }
        };
        keys.unwrap().iter().map(id).collect()
    }

    pub fn key_due(&self) -> bool {
        self.lookup(&["current", "keyDue"])
            .and_then(Value::as_bool)
            .unwrap()
    }

    pub fn is_named(&self, person: Person) -> bool {
        let did = did(person, 0).to_string();
        self.lookup(&["named", &did])
            .and_then(Value::as_bool)
            .unwrap()
    }

    /// For each successor, the people who named it.
    pub fn successors(&self) -> Vec<Vec<Person>> {
        let successors = self.lookup(&["current", "successors"]);
        let successors = successors.and_then(Value::as_object).unwrap();
        let person = |did: &Value| (0..PEOPLE).find(|person| *did == Value::from(text(*person)));
        let people = |by: &Value| by.as_array().unwrap().iter().filter_map(person).collect();
        successors.iter().map(|(_, by)| people(by)).collect()
    }

    /// The verdict of `judge` for a record, with its step.
    pub fn verdict(&self, record: ContentId) -> String {
        let id = &*record.to_string();
        let step = self.lookup(&["probes", id, "judge", "step"]).unwrap();
        let verdict = self.str(&["probes", id, "judge", "verdict"]);
        format!("{verdict} at {}", step.as_u64().unwrap())
    }

    /// A record's standing, with its step.
    pub fn standing(&self, record: ContentId) -> String {
        let id = &*record.to_string();
        let verdict = self.str(&["probes", id, "standing", "verdict"]);
        format!(
            "{verdict} at {}",
            self.str(&["probes", id, "standing", "step"])
        )
    }
}
