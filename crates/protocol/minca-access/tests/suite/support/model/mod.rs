//! A deliberately naive reference model of `strong-remove/1` and of judging records. It follows 03
//! §4 and §5 literally.
//!
//! Every query is recomputed from plain sets. Only results that depend solely on ancestry are
//! cached: own views (03 §4.3 step 1), potential strikes, and validity within a set.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    unreachable_pub,
    dead_code,
    reason = "shared test support, partly unused in some targets"
)]

pub mod dump;
mod judge;
mod key_due;
pub mod may;
mod merge;
pub mod refusal;
pub mod state;
mod strikes;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use minca_access::{Event, Kind};
use minca_record::constitution::Constitution;
use minca_record::content_id::ContentId;
use minca_record::json::{MAX_MESSAGE_DEPTH, Text, from_slice};

use merge::Views;
use refusal::is_granted;
use state::{ModelGrant, State};

/// A set of indexes into the model's event list.
pub type Set = BTreeSet<usize>;

/// The outcome of the replay for one event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Status {
    Applied,
    /// Not allowed.
    Refused,
    /// Allowed but not valid.
    Struck,
    Waiting,
}

/// Fields of an event, converted to the types that bodies and states use.
struct EventFields {
    root: Text,
    author: Text,
    collection: Text,
    /// Empty unless the event is a role definition.
    grants: Vec<Rc<ModelGrant>>,
}

/// A replayed history.
pub struct Model {
    space: ContentId,
    is_private: bool,
    start: Rc<State>,
    /// Deduplicated by id, keeping the first.
    events: Vec<Event>,
    /// Parallel to `events`.
    fields: Vec<EventFields>,
    by_id: BTreeMap<ContentId, usize>,
    /// The placeable events in topological order.
    order: Vec<usize>,
    /// The ancestors of each placeable event.
    ancestors: BTreeMap<usize, Set>,
    /// `V(e)` of each placeable event.
    own_views: Views,
    allowed: Set,
    /// For each allowed event, the events that would strike it if they are reductions.
    strikers: BTreeMap<usize, Set>,
    /// The events that are valid in the whole history, and their `W(e)`.
    valid: Set,
    valid_views: Views,
    current: Rc<State>,
    /// Memoized results of `valid_among`.
    validity_cache: RefCell<BTreeMap<Set, (Set, Views)>>,
}

impl Model {
    /// Replays a history.
    pub fn replay(constitution: &Constitution, events: &[Event]) -> Model {
        let mut model = Model::without_events(constitution);
        for event in events {
            model.insert_unique(event);
        }
        model.place_events();
        model.strikers = model.possible_strikers();
        let everything = model.order.iter().copied().collect();
        (model.valid, model.valid_views) = model.valid_among(&everything);
        model.current = Rc::new(model.merge(&model.valid, &model.valid_views));
        model
    }

    /// An empty history, to be extended with [`Model::push`].
    pub fn without_events(constitution: &Constitution) -> Model {
        let start = Rc::new(State::start(constitution));
        Model {
            space: constitution.id(),
            is_private: constitution.is_private(),
            current: Rc::clone(&start),
            start,
            events: Vec::new(),
            fields: Vec::new(),
            by_id: BTreeMap::new(),
            order: Vec::new(),
            ancestors: BTreeMap::new(),
            own_views: Views::new(),
            allowed: Set::new(),
            strikers: BTreeMap::new(),
            valid: Set::new(),
            valid_views: Views::new(),
            validity_cache: RefCell::default(),
        }
    }

    /// Adds an event that cites no future event. Updates only which events are allowed.
    pub fn push(&mut self, event: &Event) {
        self.insert_unique(event);
        self.place_events();
    }

    /// The own view of an event with this `seen`, or `None` if it would wait.
    pub fn own_view(&self, seen: &[ContentId]) -> Option<State> {
        let seen = self.closure(seen)?;
        Some(self.merge(&(&seen & &self.allowed), &self.own_views))
    }

    /// An event's ancestors, or `None` if it is waiting.
    pub fn ancestors_of(&self, event: usize) -> Option<&Set> {
        self.ancestors.get(&event)
    }

    /// Whether an event is allowed (03 §4.3 step 1).
    pub fn is_allowed(&self, event: usize) -> bool {
        self.allowed.contains(&event)
    }

    fn insert_unique(&mut self, event: &Event) {
        if !self.by_id.contains_key(&event.id) {
            self.by_id.insert(event.id, self.events.len());
            self.events.push(event.clone());
            self.fields.push(EventFields::new(event));
        }
    }

    pub fn status(&self, id: ContentId) -> Option<Status> {
        let event = *self.by_id.get(&id)?;
        Some(if !self.ancestors.contains_key(&event) {
            Status::Waiting
        } else if !self.allowed.contains(&event) {
            Status::Refused
        } else if self.valid.contains(&event) {
            Status::Applied
        } else {
            Status::Struck
        })
    }

    /// The state of the whole history.
    pub fn current(&self) -> &State {
        &self.current
    }

    /// The events, without duplicates.
    pub fn events(&self) -> &[Event] {
        &self.events
    }

    /// Whether an account may invoke a command now.
    pub fn may(&self, account: &Text, command: &may::Invocation) -> bool {
        self.current.may(account, command)
    }

    /// Places every event whose `seen` is fully placed, until nothing changes (03 §4.2). Events in
    /// a cycle keep waiting.
    fn place_events(&mut self) {
        loop {
            let before = self.order.len();
            for index in 0..self.events.len() {
                if !self.ancestors.contains_key(&index)
                    && let Some(ancestors) = self.closure(&self.events[index].seen)
                {
                    self.ancestors.insert(index, ancestors);
                    self.order.push(index);
                    self.check_allowed(index);
                }
            }
            if self.order.len() == before {
                return;
            }
        }
    }

    /// The events in `seen` and their ancestors, excluding the constitution. Returns `None` if any
    /// is missing or waiting.
    fn closure(&self, seen: &[ContentId]) -> Option<Set> {
        let mut closure = Set::new();
        for id in seen.iter().filter(|id| **id != self.space) {
            let index = self.by_id.get(id)?;
            closure.extend(self.ancestors.get(index)?);
            closure.insert(*index);
        }
        Some(closure)
    }

    /// Whether `event` saw `other`.
    fn saw(&self, event: usize, other: usize) -> bool {
        self.ancestors[&event].contains(&other)
    }

    /// Computes an event's own view and whether it is allowed there (03 §4.3 step 1).
    fn check_allowed(&mut self, event: usize) {
        let visible = &self.ancestors[&event] & &self.allowed;
        let view = Rc::new(self.merge(&visible, &self.own_views));
        if is_granted(self.kind(event), self.root(event), &view) {
            self.allowed.insert(event);
        }
        self.own_views.insert(event, view);
    }

    /// The valid events of a set that is closed under ancestors, and their views `W` (03 §4.3 step
    /// 4).
    fn valid_among(&self, set: &Set) -> (Set, Views) {
        let unstruck = self.unstruck(&(set & &self.allowed));
        let mut valid = Set::new();
        let mut views = Views::new();
        for &event in self.order.iter().filter(|event| unstruck.contains(event)) {
            let visible = &self.ancestors[&event] & &valid;
            let view = Rc::new(self.merge(&visible, &views));
            if is_granted(self.kind(event), self.root(event), &view) {
                valid.insert(event);
                views.insert(event, view);
            }
        }
        (valid, views)
    }

    fn root(&self, event: usize) -> &Text {
        &self.fields[event].root
    }

    fn kind(&self, event: usize) -> &Kind {
        &self.events[event].kind
    }

    fn id(&self, event: usize) -> ContentId {
        self.events[event].id
    }
}

impl EventFields {
    fn new(event: &Event) -> EventFields {
        let grants = match &event.kind {
            Kind::Role(role) => &*role.grants,
            _ => &[],
        };
        let grants = grants
            .iter()
            .map(|grant| from_slice(&grant.canonical, MAX_MESSAGE_DEPTH).unwrap());
        EventFields {
            root: did_text(event.root),
            author: did_text(event.author),
            collection: event.kind.collection().into(),
            grants: grants
                .map(|grant| Rc::new(ModelGrant::from_json(grant)))
                .collect(),
        }
    }
}

/// A DID in the text form that bodies use.
pub fn did_text(did: minca_record::did::Did) -> Text {
    did.to_string().into()
}
