//! A round: the validated versions (candidates) that are judged after one store read.

use std::collections::{HashMap, VecDeque};

use minca_record::content_id::ContentId;
use minca_record::json::{self, Value};

use super::candidates::Candidate;
use rows::RowSet;

/// The remaining candidates of a round, with their rows.
#[derive(Debug)]
pub(super) struct Round {
    candidates: VecDeque<Candidate>,
    rows: Box<RowSet>,
    /// Parsed bodies of first versions.
    first_bodies: HashMap<ContentId, Value>,
}

impl Round {
    pub(super) fn new(candidates: Vec<Candidate>, rows: RowSet) -> Round {
        Round {
            candidates: candidates.into(),
            rows: Box::new(rows),
            first_bodies: HashMap::new(),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.candidates.is_empty()
    }

    pub(super) fn rows(&self) -> &RowSet {
        &self.rows
    }

    /// The body of a first version, if it is stored and a popped candidate needs it.
    pub(super) fn first_body(&self, first: &ContentId) -> Option<&Value> {
        self.first_bodies.get(first)
    }

    /// Takes the next candidate and parses the body of its first version, unless it is already
    /// parsed.
    pub(super) fn pop(&mut self) -> Option<Candidate> {
        let candidate = self.candidates.pop_front()?;
        if candidate.has_first
            && let Some(first) = candidate.version().genesis()
            && let Some(body) = self.rows.bodies.remove(&first)
            && let Ok(body) = json::from_slice(&body, json::MAX_MESSAGE_DEPTH)
        {
            self.first_bodies.insert(first, body);
        }
        Some(candidate)
    }

    pub(super) fn push_front(&mut self, candidate: Candidate) {
        self.candidates.push_front(candidate);
    }

    pub(super) fn into_candidates(self) -> Vec<Candidate> {
        self.candidates.into()
    }
}
