//! Parsing of the sync `hello`, which lists a peer's collections and their fingerprints (05 §4,
//! §5).

use std::collections::{BTreeMap, BTreeSet};

use minca_record::protocol::Protocol;
use minca_record::{
    hex,
    json::{Object, Text, Value},
};

use super::MessageError;
use crate::shallow::Depth;
use crate::sum::FINGERPRINT_BYTES;

/// The most collections in a hello's `sums` or `holds` that every peer accepts (05 §4). The
/// reference client sends longer hellos all the same, so the parser accepts them.
pub const MAX_HELLO_COLLECTIONS: usize = 1000;

/// A longer `holds` list is read as [`Holds::All`], which takes no memory and withholds nothing.
const MAX_LISTED_HOLDS: usize = 100_000;

/// A peer's sync hello. Names with lone surrogates are skipped, because no collection can have one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Hello {
    /// The sync version that the peer speaks.
    pub protocol: Protocol,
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
    /// Holdfast's extension: how many of the sender's collections `sums` has.
    pub extent: Extent,
}

/// Which of its sender's collections a hello lists. A sender that states this also reads hellos of
/// any length, and their pages.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Extent {
    /// The sender lacks the extension.
    #[default]
    Unstated,
    /// Only some, because the sender does not know that the receiver has the extension.
    Excerpt,
    /// One page of a complete list. [`HelloPages`](super::HelloPages) joins the pages.
    Page {
        /// Counts from 0.
        index: u64,
        /// Whether this page completes the list.
        is_last: bool,
    },
}

impl Extent {
    /// A complete list in one message.
    pub const WHOLE: Self = Self::Page {
        index: 0,
        is_last: true,
    };

    /// Whether the sender reads hellos of any length.
    pub fn is_stated(self) -> bool {
        self != Self::Unstated
    }

    fn from_json(object: &Object) -> Self {
        let is_set = |name| object.get(name).and_then(Value::as_bool) == Some(true);
        match object.get("page").and_then(Value::as_u64) {
            _ if !is_set("longHellos") => Self::Unstated,
            None => Self::Excerpt,
            Some(index) => Self::Page {
                index,
                is_last: is_set("lastPage"),
            },
        }
    }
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
            Some(Value::Array(list)) if list.len() > MAX_LISTED_HOLDS => Self::All,
            Some(Value::Array(list)) => Self::Only(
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
    pub(super) fn from_json(object: &Object, protocol: Protocol) -> Result<Self, MessageError> {
        let sums = object.get("sums").and_then(Value::as_object);
        let sums = sums.ok_or(MessageError::InvalidSums)?;
        Ok(Self {
            protocol,
            holds: Holds::from_json(object.get("holds")),
            sums: sums
                .iter()
                .filter_map(|(name, sum)| Some((parse_collection(name)?, parse_fingerprint(sum))))
                .collect(),
            reply: object.get("reply").and_then(Value::as_bool) == Some(true),
            depth: Depth::from_json(object),
            checks_files: object.get("checksFiles").and_then(Value::as_bool) == Some(true),
            is_restoring: object.get("restoring").and_then(Value::as_bool) == Some(true),
            extent: Extent::from_json(object),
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
