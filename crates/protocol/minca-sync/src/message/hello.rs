//! Parsing of the sync `hello`, which lists a peer's collections and their fingerprints (05 §4,
//! §5).

use std::collections::{BTreeMap, BTreeSet};

use minca_record::{
    hex,
    json::{Object, Text, Value},
};

use super::MessageError;
use crate::shallow::Depth;
use crate::sum::FINGERPRINT_BYTES;

/// Maximum number of collections in each of a hello's `sums` and `holds` (05 §4).
pub const MAX_HELLO_COLLECTIONS: usize = 1000;

/// A peer's sync hello. Names with lone surrogates are skipped, because no collection can have one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Hello {
    /// The collections the peer holds.
    pub holds: Holds,
    /// The fingerprint of each non-empty collection. An invalid fingerprint is `None` and never
    /// matches.
    pub sums: BTreeMap<Box<str>, Option<[u8; FINGERPRINT_BYTES]>>,
    /// Whether this hello is a reply to ours. A reply never triggers another hello.
    pub reply: bool,
    /// The item sets the peer asks to compare (05 §5.1).
    pub depth: Depth,
    /// Holdfast's extension: the sender asks about each file before it counts it as kept, so a host
    /// may confirm a version whose files it has no room for.
    pub checks_files: bool,
    /// Holdfast's extension: the sender is still loading the space's versions from its backup, so
    /// `sums` are incomplete.
    pub is_restoring: bool,
}

/// The collections a node holds (05 §5).
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Holds {
    /// Every collection.
    All,
    /// The listed collections, plus `sys.*`.
    Only(BTreeSet<Box<str>>),
}

impl Holds {
    /// Whether the node holds `collection`. Every node holds `sys.*`.
    pub fn includes(&self, collection: &str) -> bool {
        match self {
            Self::All => true,
            Self::Only(names) => is_system(collection) || names.contains(collection),
        }
    }

    fn from_json(holds: Option<&Value>) -> Self {
        match holds {
            None => Self::All,
            Some(Value::String(word)) if word == "all" => Self::All,
            Some(Value::Array(list)) if list.len() <= MAX_HELLO_COLLECTIONS => Self::Only(
                list.iter()
                    .filter_map(|name| parse_collection(name.as_text()?))
                    .collect(),
            ),
            Some(_) => Self::Only(BTreeSet::new()),
        }
    }
}

/// Whether `collection` is a system collection (`sys.*`), which every node holds.
pub fn is_system(collection: &str) -> bool {
    collection.starts_with("sys.")
}

impl Hello {
    pub(super) fn from_json(object: &Object) -> Result<Self, MessageError> {
        let sums = object.get("sums").and_then(Value::as_object);
        let sums = sums.ok_or(MessageError::InvalidSums)?;
        if sums.len() > MAX_HELLO_COLLECTIONS {
            return Err(MessageError::TooManyCollections(sums.len()));
        }
        Ok(Self {
            holds: Holds::from_json(object.get("holds")),
            sums: sums
                .iter()
                .filter_map(|(name, sum)| Some((parse_collection(name)?, parse_fingerprint(sum))))
                .collect(),
            reply: object.get("reply").and_then(Value::as_bool) == Some(true),
            depth: Depth::from_json(object),
            checks_files: object.get("checksFiles").and_then(Value::as_bool) == Some(true),
            is_restoring: object.get("restoring").and_then(Value::as_bool) == Some(true),
        })
    }
}

/// Returns `None` for a name with lone surrogates, which no collection can have (02 §10).
fn parse_collection(name: &Text) -> Option<Box<str>> {
    name.as_str().map(Box::from)
}

fn parse_fingerprint(sum: &Value) -> Option<[u8; FINGERPRINT_BYTES]> {
    hex::decode_exact(sum.as_str()?)
}
