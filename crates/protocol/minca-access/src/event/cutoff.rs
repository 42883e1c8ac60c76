//! Cutoffs: the lists of an account's earlier versions that still stand after a reduction, such as
//! a removal or a revoke (03 §6.3).

use std::collections::BTreeMap;

use minca_record::json::{Object, Text, Value};

use super::error::EventError;
use super::fields::is_did_key;

/// The maximum number of positions in a cutoff, summed over all keys.
pub const MAX_CUTOFF_POSITIONS: usize = 1_024;

/// Maps each signing key and collection to the last log position that a reduction leaves standing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Cutoff {
    keys: BTreeMap<Text, BTreeMap<Text, u64>>,
}

impl Cutoff {
    /// Whether the version at `position` in `key`'s line for `collection` is left standing.
    pub fn covers(&self, key: &Text, collection: &Text, position: u64) -> bool {
        let covered = self.keys.get(key).and_then(|lines| lines.get(collection));
        covered.is_some_and(|last| position <= *last)
    }

    /// Whether the cutoff lists no keys.
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    /// Each listed key with its last covered position per collection. A key's map may be empty.
    pub fn keys(&self) -> impl Iterator<Item = (&Text, &BTreeMap<Text, u64>)> {
        self.keys.iter()
    }

    /// Parses the `cutoff` member of a body. An absent cutoff is empty. Keys must start with
    /// `did:key:`, and positions must be integers from 0 to 2^53 − 1 (03 §3.3).
    pub(crate) fn from_body(body: &Object) -> Result<Cutoff, EventError> {
        let Some(cutoff) = body.get("cutoff") else {
            return Ok(Cutoff::default());
        };
        parse(cutoff).ok_or(EventError::InvalidCutoff)
    }

    /// Returns an empty cutoff, or an error if the body has one.
    pub(crate) fn require_absent(body: &Object) -> Result<Cutoff, EventError> {
        if body.contains("cutoff") {
            return Err(EventError::InvalidCutoff);
        }
        Ok(Cutoff::default())
    }
}

impl From<BTreeMap<Text, BTreeMap<Text, u64>>> for Cutoff {
    /// Wraps a map of last covered positions. The caller must keep it within
    /// [`MAX_CUTOFF_POSITIONS`].
    fn from(keys: BTreeMap<Text, BTreeMap<Text, u64>>) -> Cutoff {
        Cutoff { keys }
    }
}

fn parse(cutoff: &Value) -> Option<Cutoff> {
    let mut positions = 0;
    let mut keys = BTreeMap::new();
    for (key, lines) in cutoff.as_object()?.iter() {
        let lines = lines.as_object()?;
        positions += lines.len();
        if positions > MAX_CUTOFF_POSITIONS || !is_did_key(key) {
            return None;
        }
        let lines = lines
            .iter()
            .map(|(collection, position)| Some((collection.clone(), position.as_u64()?)))
            .collect::<Option<_>>()?;
        keys.insert(key.clone(), lines);
    }
    Some(Cutoff { keys })
}
