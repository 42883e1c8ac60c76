//! What is taken in of a space: everything, all but new files, its `sys.*` collections alone, or those and
//! what takes next to no room (08 §10.1, §17.1).
//!
//! Any other version that comes is passed over: not checked, not stored, and its sender hears
//! nothing of it. What is read back from the bucket is taken in all the same, by whomever it was
//! written: the host held it before.

use std::collections::BTreeSet;

use minca_record::json::{Object, Value};
use minca_record::required::is_access_collection;
use minca_sync::message::{Holds, is_system};

use crate::Engine;
use crate::confirmation::Unconfirmed;
use crate::event::{Count, JobId, Millis, PeerId, StoreFailure};
use crate::intake::{claimed_id_of, is_a_change};
use crate::reads::ReadFor;
use crate::rows::{Batch, Takes, Terms, VersionRow};

/// Why a version isn't taken in: the space isn't held for it,
const NOT_HELD: &str = "not_hosted";

/// whoever has the space carried takes all the room they may, so that files wait,
const FULL: &str = "quota_full";

/// or far more than that,
const FROZEN: &str = "quota_frozen";

/// or there is no room in a carry space.
const NO_ROOM: &str = "carry_space_bytes";

/// The terms a space is held on, and how far it fills them.
#[derive(Debug)]
pub(crate) struct Taking {
    terms: Terms,
    /// What peers are told that is held.
    holds: Holds,
    /// Commits dropped bodies since the bytes were last counted: there may be fewer of them.
    may_be_less: bool,
    /// Bytes that landed since the store was asked how many there are, while it is.
    since_asked: Option<u64>,
}

impl Taking {
    pub(crate) fn new(terms: Terms) -> Taking {
        let holds = match terms.takes {
            Takes::All | Takes::AllButFiles | Takes::Frozen => Holds::All,
            Takes::System { .. } => Holds::Only(BTreeSet::new()),
        };
        Taking {
            terms,
            holds,
            may_be_less: false,
            since_asked: None,
        }
    }

    /// What peers are told that is held, and what is compared with them.
    pub(crate) fn holds(&self) -> &Holds {
        &self.holds
    }

    pub(crate) fn is_carry_space(&self) -> bool {
        self.terms.is_carry_space
    }

    /// Whether versions of a collection are asked for.
    pub(crate) fn asks_for(&self, collection: &str) -> bool {
        self.holds.includes(collection)
    }

    /// Whether a quota may discard versions of a collection that peers are told is held.
    pub(crate) fn may_discard(&self, collection: &str) -> bool {
        match is_system(collection) {
            true => self.is_full() && !is_access_collection(&collection.into()),
            false => self.terms.takes == Takes::Frozen,
        }
    }

    /// Why no file is fetched, by the name of the limit.
    pub(crate) fn fetches_no_files(&self) -> Option<&'static str> {
        match self.terms.takes {
            Takes::All | Takes::AllButFiles => None,
            Takes::System { .. } => Some(NOT_HELD),
            Takes::Frozen => Some(FROZEN),
        }
    }

    /// Why no file is begun of which the bucket has nothing, by the name of the limit. What is begun
    /// counts, and is of use to nobody before it is whole.
    pub(crate) fn begins_no_files(&self) -> Option<&'static str> {
        matches!(self.terms.takes, Takes::AllButFiles).then_some(FULL)
    }

    /// Why a version isn't taken in, by the name of the limit.
    fn passes_over(&self, version: &Object) -> Option<&'static str> {
        let is_system = is_system(collection_of(version));
        match self.terms.takes {
            Takes::System { .. } if !is_system => Some(NOT_HELD),
            Takes::System { .. } if self.is_full() && !is_a_change(version) => Some(NO_ROOM),
            // A delete makes room, and may rest on versions of which there are only stubs left.
            Takes::Frozen if !is_system && has_body(version) => Some(FROZEN),
            Takes::All | Takes::AllButFiles | Takes::System { .. } | Takes::Frozen => None,
        }
    }

    fn is_full(&self) -> bool {
        match self.terms.takes {
            Takes::System { most_bytes, bytes } => bytes >= most_bytes,
            Takes::All | Takes::AllButFiles | Takes::Frozen => false,
        }
    }

    /// Counts what a commit wrote. What a dropped body took isn't known here.
    pub(crate) fn landed<'a>(&mut self, batch: &Batch, rows: impl Iterator<Item = &'a VersionRow>) {
        let Takes::System { bytes, .. } = &mut self.terms.takes else {
            return;
        };
        let filled = batch.fill.iter().map(|(_, body)| body.len() as u64);
        let more: u64 = rows.map(VersionRow::stored_bytes).chain(filled).sum();
        *bytes = bytes.saturating_add(more);
        if let Some(since) = &mut self.since_asked {
            *since = since.saturating_add(more);
        }
        self.may_be_less |= !batch.drop_bodies.is_empty();
    }

    /// Whether the store is to be asked how many bytes there are. It is from now on.
    fn asks(&mut self) -> bool {
        if !self.may_be_less || self.since_asked.is_some() {
            return false;
        }
        self.may_be_less = false;
        self.since_asked = Some(0);
        true
    }

    /// The store counted the bytes. What landed meanwhile may be among them, or not.
    fn counted(&mut self, count: u64) {
        let since = self.since_asked.take().unwrap_or_default();
        if let Takes::System { bytes, .. } = &mut self.terms.takes {
            *bytes = count.saturating_add(since);
        }
    }
}

fn collection_of(version: &Object) -> &str {
    let collection = version.get("collection").and_then(Value::as_str);
    collection.unwrap_or_default()
}

fn has_body(version: &Object) -> bool {
    let is_delete = version.get("deleted").and_then(Value::as_bool) == Some(true);
    !is_delete && version.get("body").is_some()
}

impl Engine {
    /// Of versions that a peer sent, those that are taken in.
    pub(crate) fn taken_in(&mut self, id: PeerId, mut versions: Vec<Object>) -> Vec<Object> {
        if id == PeerId::BUCKET {
            return versions;
        }
        let mut unconfirmed = self.peers.get_mut(&id).map(|peer| &mut peer.unconfirmed);
        let taking = &self.taking;
        let mut passed_over = Vec::new();
        versions.retain(|version| {
            let limit = taking.passes_over(version);
            passed_over.extend(limit);
            let collection = collection_of(version);
            if taking.may_discard(collection)
                && let (Some(unconfirmed), Some(id)) = (&mut unconfirmed, claimed_id_of(version))
            {
                match limit {
                    Some(_) => unconfirmed.discard(id, collection),
                    None => unconfirmed.accept(&id),
                }
            }
            limit.is_none()
        });
        for limit in passed_over {
            self.count(Count::Limited(limit));
        }
        if self.taking.is_full() && self.taking.asks() {
            self.read(ReadFor::Bytes);
        }
        versions
    }

    /// The store said how many bytes of versions it has.
    pub(crate) fn bytes_counted(
        &mut self,
        job: JobId,
        bytes: Result<u64, StoreFailure>,
        now: Millis,
    ) {
        let Some(read) = self.reads.remove(&job) else {
            return;
        };
        let Some(bytes) = self.worked(bytes, now) else {
            self.put_off(read);
            return;
        };
        self.taking.counted(bytes);
        if self.taking.is_full() {
            return;
        }
        // There is room again: what was passed over is found in the next round.
        let due = now + self.config.hello_after_skip;
        for peer in self.peers.values_mut() {
            peer.unconfirmed = Unconfirmed::default();
            peer.hello_by(due);
        }
    }
}
