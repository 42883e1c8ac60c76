//! Turns steps into events by choosing the author, its view and the kind of change.

use std::collections::BTreeMap;

use minca_access::{Event, Kind, record_keys};
use minca_record::constitution::Constitution;
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::json::Object;

use super::Step;
use super::identities::{accounts, signing_keys};
use super::rng::TestRng;
use crate::support::model::may::Invocation;
use crate::support::model::refusal::is_granted;
use crate::support::model::state::State;
use crate::support::model::{Model, Set, did_text};

/// The kinds of change, each with the percentage of steps that try it first.
const KINDS: [(&str, u8); 14] = [
    ("assign", 20),
    ("unassign", 8),
    ("remove", 7),
    ("role", 15),
    ("open", 6),
    ("close", 5),
    ("join", 10),
    ("revoke", 5),
    ("definition", 9),
    ("key", 4),
    ("settings", 3),
    ("fork", 2),
    ("stepdown", 3),
    ("succeed", 3),
];

/// The kinds to try when the writer is not allowed to make its first choice.
const FALLBACK_KINDS: [&str; 6] = ["assign", "assign", "role", "definition", "open", "unassign"];

/// The percentage of steps that ignore the writer's permissions.
const UNCHECKED_PERCENT: usize = 8;
const ATTEMPTS: usize = 10;

/// Builds a random history one event at a time.
pub struct Generator {
    space: ContentId,
    /// Tracks only which events are allowed, not which are valid.
    model: Model,
    /// The events known to each key's node.
    known_events: BTreeMap<Did, Set>,
    /// The next log position of each line. Positions are occasionally reused.
    pub(super) line_lengths: BTreeMap<(Did, &'static str), u64>,
    /// The accounts that the history names.
    named: Vec<Did>,
}

impl Generator {
    pub fn new(constitution: &Constitution) -> Generator {
        let model = Model::without_events(constitution);
        let is_named = |did: &&Did| model.is_named(&did_text(**did));
        let named = accounts().iter().filter(is_named).copied().collect();
        Generator {
            space: constitution.id(),
            model,
            known_events: BTreeMap::new(),
            line_lengths: BTreeMap::new(),
            named,
        }
    }

    pub fn into_events(self) -> Vec<Event> {
        self.model.events().to_vec()
    }

    pub fn events(&self) -> &[Event] {
        self.model.events()
    }

    /// Writes one event.
    pub fn write(&mut self, step: &Step) {
        let mut rng = TestRng::new(step.seed);
        let mut remaining = step.kind;
        let name = KINDS.iter().find(|(_, share)| {
            let is_selected = remaining < *share;
            remaining = remaining.wrapping_sub(*share);
            is_selected
        });
        let name = name.map_or("assign", |(name, _)| *name);

        let mut root = match self
            .named
            .get(usize::from(step.account) % (self.named.len() + 1))
        {
            Some(named) if name != "join" => *named,
            _ => *rng.pick(accounts()).unwrap(),
        };
        let mut author = signing_keys(&root)[usize::from(step.device)];

        let seen = self.choose_seen(&author, step.view, &mut rng);
        // If the event would wait, use the start state as its view.
        let view = self.model.own_view(&seen);
        let view = view.unwrap_or_else(|| self.model.own_view(&[]).unwrap());

        let ignores_permissions = rng.chance(UNCHECKED_PERCENT);
        if !ignores_permissions && name != "join" && !view.is_member(&did_text(root)) {
            root = random_member(&view, &mut rng).unwrap_or(root);
            author = signing_keys(&root)[usize::from(step.device)];
        }

        let mut kind = self.change(name, &root, &view, &mut rng);
        let root_text = did_text(root);
        for attempt in 0..2 * ATTEMPTS {
            if ignores_permissions || is_granted(&kind, &root_text, &view) {
                break;
            }
            let name = if attempt < ATTEMPTS {
                name
            } else {
                rng.pick(&FALLBACK_KINDS).unwrap()
            };
            kind = self.change(name, &root, &view, &mut rng);
        }

        self.add(root, author, seen, kind, step.seed, &mut rng);
    }

    fn add(
        &mut self,
        root: Did,
        author: Did,
        seen: Vec<ContentId>,
        kind: Kind,
        seed: u64,
        rng: &mut TestRng,
    ) {
        let collection = kind.collection();
        let next = self.line_lengths.entry((author, collection)).or_default();
        let log_position = if *next > 0 && rng.chance(5) {
            *next - 1
        } else {
            *next
        };
        *next = log_position + 1;

        let cutoff = self.cutoff(&kind, &root, rng);
        let event = Event {
            id: ContentId::of(format!("{seed} {}", self.model.events().len()).as_bytes()),
            key: record_keys::for_change(&kind, &root).into(),
            root,
            author,
            seen,
            log_position,
            cutoff,
            kind,
        };

        if let Kind::Assign {
            did,
            assigned: true,
            ..
        } = &event.kind
        {
            let did = did.as_str().and_then(|did| Did::parse(did).ok());
            let did = did.filter(|did| !self.named.contains(did));
            self.named.extend(did);
        }

        let index = self.model.events().len();
        self.model.push(&event);
        let own_events = self.known_events.entry(author).or_default();
        own_events.extend(self.model.ancestors_of(index).into_iter().flatten());
        own_events.insert(index);
    }

    /// Chooses the `seen` of a new event.
    fn choose_seen(&mut self, author: &Did, view: u8, rng: &mut TestRng) -> Vec<ContentId> {
        let all: Set = (0..self.model.events().len()).collect();
        let others: Vec<Did> = self.known_events.keys().copied().collect();
        let own_events = self.known_events.entry(*author).or_default().clone();

        let known = match view {
            // Fully synced.
            0..30 => all,
            // Synced with one other node.
            30..50 => {
                let other = rng.pick(&others).and_then(|key| self.known_events.get(key));
                other
                    .map(|events| events | &own_events)
                    .unwrap_or(own_events)
            }
            // Offline.
            50..72 => own_events,
            // Backdated to an earlier event.
            72..93 => match rng.pick(&all.iter().collect::<Vec<_>>()) {
                Some(index) => {
                    let mut old = self
                        .model
                        .ancestors_of(**index)
                        .cloned()
                        .unwrap_or_default();
                    old.insert(**index);
                    old
                }
                None => Set::new(),
            },
            93..97 => Set::new(),
            _ => {
                let mut seen = self.heads(&all, true);
                seen.truncate(2);
                seen.push(ContentId::of(b"a missing event"));
                return seen;
            }
        };

        let stored = self.known_events.entry(*author).or_default();
        stored.extend(&known);

        let include_dropped = rng.chance(25);
        let mut seen = self.heads(&known, include_dropped);
        if seen.is_empty() && rng.chance(50) {
            seen.push(self.space);
        }
        // Sometimes omit a known head.
        if seen.len() > 1 && rng.chance(10) {
            seen.remove(rng.below(seen.len()));
        }
        seen
    }

    /// The heads of `known`. Unless `include_dropped` is set, only allowed events other than
    /// revokes and fork proofs are considered.
    fn heads(&self, known: &Set, include_dropped: bool) -> Vec<ContentId> {
        let is_citable = |index: &usize| {
            let is_revoke_or_fork = matches!(
                self.model.events()[*index].kind,
                Kind::Revoke { .. } | Kind::Fork { .. }
            );
            // Never cite waiting events, to keep them as rare as missing ones.
            let is_placed = self.model.ancestors_of(*index).is_some();
            is_placed && (include_dropped || !is_revoke_or_fork && self.model.is_allowed(*index))
        };
        let known: Set = known.iter().copied().filter(is_citable).collect();
        let ancestors: Set = known
            .iter()
            .filter_map(|index| self.model.ancestors_of(*index))
            .flatten()
            .copied()
            .collect();
        let heads = known.difference(&ancestors);
        heads.map(|index| self.model.events()[*index].id).collect()
    }

    /// A random `seen` for a record: the current heads, the author's heads, earlier events or a
    /// missing event.
    pub fn random_seen(&self, author: &Did, rng: &mut TestRng) -> Vec<ContentId> {
        let all: Set = (0..self.model.events().len()).collect();
        let own_events = self.known_events.get(author).cloned().unwrap_or_default();
        let include_dropped = rng.chance(25);
        match rng.below(100) {
            0..30 => self.heads(&all, include_dropped),
            30..55 => self.heads(&own_events, include_dropped),
            55..88 => {
                let sample = all.iter().copied().filter(|_| rng.chance(12));
                let sample: Vec<usize> = sample.take(3).collect();
                sample
                    .iter()
                    .map(|index| self.model.events()[*index].id)
                    .collect()
            }
            88..91 => vec![self.space],
            91..94 => Vec::new(),
            _ => vec![ContentId::of(b"a missing event")],
        }
    }

    /// A random assignment, as its assignee and event id.
    pub fn random_assignment(&self, rng: &mut TestRng) -> Option<(Did, ContentId)> {
        let assignment = |event: &Event| match &event.kind {
            Kind::Assign {
                did,
                assigned: true,
                ..
            } => Some((Did::parse(did.as_str()?).ok()?, event.id)),
            _ => None,
        };
        let all: Vec<_> = self.model.events().iter().filter_map(assignment).collect();
        rng.pick(&all).copied()
    }

    /// A random member as of `seen`, preferably one that may write to `collection`. Returns `None`
    /// if `seen` cannot be resolved.
    pub fn random_writer(
        &self,
        seen: &[ContentId],
        collection: &str,
        rng: &mut TestRng,
    ) -> Option<Did> {
        let view = self.model.own_view(seen)?;
        let arguments = Object::from([("collection", collection), ("body", "text")]);
        let write = Invocation::new("/record/write", arguments);
        let mut writer = None;
        for _ in 0..6 {
            writer = random_member(&view, rng);
            if writer.is_some_and(|did| view.may(&did_text(did), &write)) {
                break;
            }
        }
        writer
    }
}

/// A random member of the view among [`accounts`], if there is one.
pub fn random_member(view: &State, rng: &mut TestRng) -> Option<Did> {
    let is_member = |did: &&Did| view.is_member(&did_text(**did));
    let members: Vec<Did> = accounts().iter().filter(is_member).copied().collect();
    rng.pick(&members).copied()
}
