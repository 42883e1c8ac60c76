//! A round of candidates and the rows read for them.

use std::collections::{HashMap, VecDeque};

use minca_record::content_id::ContentId;
use minca_record::json::{self, Value};

use crate::event::JobId;
use crate::pipeline::Candidate;
use crate::rows::RowSet;

/// The state of the current round.
#[derive(Debug)]
pub(crate) enum RoundState {
    /// Its rows are being read.
    Reading(JobId, Vec<Candidate>),
    /// Its rows have been read.
    Ready(Round),
}

/// The remaining candidates of a round, with their rows.
#[derive(Debug)]
pub(crate) struct Round {
    pub(crate) candidates: VecDeque<Candidate>,
    pub(crate) rows: Box<RowSet>,
    /// Parsed bodies of first versions.
    first_bodies: HashMap<ContentId, Value>,
}

impl Round {
    pub(crate) fn new(candidates: Vec<Candidate>, rows: RowSet) -> Round {
        Round {
            candidates: candidates.into(),
            rows: Box::new(rows),
            first_bodies: HashMap::new(),
        }
    }

    /// Parses the body of a candidate's first version, once for all candidates that need it.
    pub(crate) fn parse_first_body(&mut self, candidate: &Candidate) {
        let first = candidate.version().genesis();
        if let Some(first) = first.filter(|_| candidate.has_first)
            && let Some(body) = self.rows.bodies.remove(&first)
            && let Ok(body) = json::from_slice(&body, json::MAX_MESSAGE_DEPTH)
        {
            self.first_bodies.insert(first, body);
        }
    }

    /// The parsed body of a first version, if it is stored.
    pub(crate) fn first_body(&self, first: &ContentId) -> Option<&Value> {
        self.first_bodies.get(first)
    }
}
