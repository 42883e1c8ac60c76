//! Sends each version to a partial copy about once (05 §9).
//!
//! The reference client sorts a message by `seq`, and takes in one version at a time. A partial
//! copy at once asks for each predecessor that it lacks, even if that version is later in the same
//! message or is still in transit.
//!
//! The host therefore puts each message in the order of the writers' lines, which prevents most of
//! those requests. It predicts the others, and sends such a version only the first time that it is
//! due. A wrong prediction costs one round trip: after an empty answer, the host sends the version
//! again.

use std::collections::{HashMap, HashSet};

use minca_record::content_id::ContentId;
use minca_record::json::{self, Object, Value};
use rows::StoredVersion;

use crate::event::Millis;
use crate::memory;

/// The most predictions per peer. Above it, the host starts again, and some versions are sent
/// twice.
const MAX_PREDICTIONS: usize = 32_768;

/// The predictions for a level peer are dropped after this long without a transfer.
const LIFETIME: Millis = 10_000;

/// The state of a version that the peer is expected to ask for in addition to its ordinary
/// transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Prediction {
    Unsent,
    Sent,
}

/// A version's place in its record and in its writer's line.
#[derive(Debug, Default)]
struct Place {
    seq: u64,
    line_position: u64,
    line_prev: Option<ContentId>,
    /// `genesis` and `prev`, without which the client cannot store the version.
    dependencies: [Option<ContentId>; 2],
}

impl Place {
    /// `None` for a damaged row.
    fn of(version: &StoredVersion) -> Option<Place> {
        let envelope = json::from_slice(&version.envelope, json::MAX_MESSAGE_DEPTH).ok()?;
        let envelope = envelope.as_object()?;
        let log = envelope.get("log").and_then(Value::as_object)?;
        let id = |object: &Object, name| ContentId::parse(object.str_member(name)?).ok();
        Some(Place {
            seq: envelope.get("seq")?.as_u64()?,
            line_position: log.get("n")?.as_u64()?,
            line_prev: id(log, "prev"),
            dependencies: [id(envelope, "genesis"), id(envelope, "prev")],
        })
    }
}

/// The versions that one partial copy would otherwise receive twice.
#[derive(Debug, Default)]
pub(super) struct Deliveries {
    predictions: HashMap<ContentId, Prediction>,
    last_sent_at: Millis,
}

impl Deliveries {
    /// Approximate heap memory in bytes.
    pub(super) fn memory(&self) -> usize {
        self.predictions.len() * memory::TRACKED_ID
    }

    /// Returns the `versions` that the peer has not been sent, in the order in which it should take
    /// them in, and records them as sent.
    pub(super) fn select<'a>(
        &mut self,
        versions: &'a [StoredVersion],
        now: Millis,
    ) -> Vec<&'a StoredVersion> {
        let mut selected: Vec<(Place, &StoredVersion)> = versions
            .iter()
            .filter(|version| self.predictions.get(&version.id) != Some(&Prediction::Sent))
            .map(|version| (Place::of(version).unwrap_or_default(), version))
            .collect();
        if selected.is_empty() {
            for version in versions {
                self.predictions.remove(&version.id);
            }
        }
        selected.sort_by_key(|(place, _)| (place.seq, place.line_position));
        self.predict(&selected);
        self.last_sent_at = now;
        selected.into_iter().map(|(_, version)| version).collect()
    }

    /// Records what the peer asks for while it takes in `message`.
    fn predict(&mut self, message: &[(Place, &StoredVersion)]) {
        if self.predictions.len() > MAX_PREDICTIONS {
            self.predictions.clear();
        }
        let mut stored = HashSet::new();
        for (place, version) in message {
            let dependencies = place.dependencies.iter().flatten();
            for id in dependencies.clone().chain(&place.line_prev) {
                if !stored.contains(id) {
                    self.predictions.entry(*id).or_insert(Prediction::Unsent);
                }
            }
            // The client also asks for a version that it has received, but cannot store yet.
            let may_wait = dependencies.clone().any(|id| !stored.contains(id));
            if may_wait || self.predictions.contains_key(&version.id) {
                self.predictions.insert(version.id, Prediction::Sent);
            }
            if !may_wait {
                stored.insert(version.id);
            }
        }
    }

    /// Records that the peer's hello shows no difference.
    pub(super) fn on_level(&mut self, now: Millis) {
        if now >= self.last_sent_at + LIFETIME {
            self.predictions = HashMap::new();
        }
    }
}
