//! Reference model: judges a record (03 §5.1, and §5.2 steps 5 to 8 and 10).

use minca_access::Kind;
use minca_access::case::{Probe, ProbeBody};
use minca_record::json::{Object, Text, Value};

use super::may::{BodyMode, Invocation};
use super::state::State;
use super::{Model, Set, did_text};

/// The prefix of collections that any member may write to, regardless of its roles.
const SYSTEM_PREFIX: &str = "sys.";

/// A verdict and the step that produced it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Verdict {
    pub verdict: &'static str,
    pub step: u32,
}

fn verdict(verdict: &'static str, step: u32) -> Verdict {
    Verdict { verdict, step }
}

impl Model {
    /// `judge` from 03 §5.1.
    pub fn judge(&self, record: &Probe) -> Verdict {
        let body_mode = body_mode(record);
        let (Some(seen), Some(within)) = (
            self.closure(&record.seen),
            self.closure(record.within.as_deref().unwrap_or_default()),
        ) else {
            return verdict("not-yet", 1);
        };

        let counts = |event: usize| record.within.is_none() || within.contains(&event);
        let root = did_text(record.root);
        for &event in self.valid.iter().filter(|event| counts(**event)) {
            let is_withdrawn = match self.kind(event) {
                Kind::Revoke { target } => {
                    self.events[event].root == record.root
                        && *target == did_text(record.author)
                        && !self.covers_record(event, record)
                }
                Kind::Fork {
                    writer,
                    collection,
                    from,
                } => {
                    *writer == record.author
                        && *collection == record.collection
                        && *from <= record.log_position
                }
                _ => false,
            };
            if is_withdrawn {
                return verdict("withdrawn", 2);
            }
        }

        if !needs(&self.merge_valid_among(&seen, &seen), record, body_mode) {
            return verdict("refused", 3);
        }

        for &event in self
            .applied_reductions()
            .iter()
            .filter(|event| counts(**event))
        {
            if self.reduced_account(event) == Some(&root)
                && !seen.contains(&event)
                && !self.covers_record(event, record)
            {
                return verdict("withdrawn", 4);
            }
        }

        let at = if record.within.is_some() {
            self.merge_valid_among(&seen, &(&seen | &within))
        } else {
            self.merge(&(&seen & &self.valid), &self.valid_views)
        };
        if !needs(&at, record, body_mode) {
            return verdict("withdrawn", 5);
        }
        verdict("stands", 6)
    }

    /// The standing check of 03 §5.2. The step is formatted as `5.2.7`, or as `5.1.4` if §5.1
    /// decided.
    pub fn standing(&self, record: &Probe) -> (&'static str, String) {
        let Some(seen) = self.closure(&record.seen) else {
            return ("not-yet", "5.2.5".to_owned());
        };
        let body_mode = body_mode(record);
        let state = self.merge_valid_among(&seen, &seen);
        if !state.is_member(&did_text(record.root)) || !needs(&state, record, body_mode) {
            return ("refused", "5.2.7".to_owned());
        }
        if record.body == ProbeBody::Stub && !needs(&state, record, BodyMode::Missing) {
            return ("not-yet", "5.2.8".to_owned());
        }
        let judged = self.judge(record);
        (judged.verdict, format!("5.1.{}", judged.step))
    }

    /// Merges the events of `set` that are valid within `among`.
    fn merge_valid_among(&self, set: &Set, among: &Set) -> State {
        let mut cache = self.validity_cache.borrow_mut();
        let (valid, views) = cache
            .entry(among.clone())
            .or_insert_with(|| self.valid_among(among));
        self.merge(&(set & valid), views)
    }

    /// `seenAs(seen)`: the state as a record's writer saw it.
    #[allow(dead_code, reason = "used by the history fuzz target")]
    pub fn seen_as(&self, seen: &[minca_record::content_id::ContentId]) -> Option<State> {
        let seen = self.closure(seen)?;
        Some(self.merge_valid_among(&seen, &seen))
    }

    fn covers_record(&self, event: usize, record: &Probe) -> bool {
        let key = did_text(record.author);
        let collection = Text::from(&*record.collection);
        let cutoff = &self.events[event].cutoff;
        cutoff.covers(&key, &collection, record.log_position)
    }
}

/// `needs(S)` from 03 §5.2: whether the record's root may make its invocation in `state`.
fn needs(state: &State, record: &Probe, body: BodyMode) -> bool {
    let root = did_text(record.root);
    if record.collection.starts_with(SYSTEM_PREFIX) {
        return state.is_member(&root);
    }
    let mut arguments = Object::from([
        ("collection", Value::from(&*record.collection)),
        ("byCreator", record.by_creator.into()),
    ]);
    if record.deletes {
        return state.may(&root, &Invocation::new("/record/delete", arguments));
    }
    if let ProbeBody::Readable(Some(body)) = &record.body {
        arguments.insert("body", body.clone());
    }
    let write = Invocation {
        command: "/record/write",
        arguments,
        body,
    };
    state.may(&root, &write)
}

fn body_mode(record: &Probe) -> BodyMode {
    match record.body {
        ProbeBody::Readable(_) => BodyMode::Readable,
        ProbeBody::Sealed | ProbeBody::Stub => BodyMode::Trusted,
    }
}
