//! Shallow sets: a collection without the stubs of intermediate versions (05 §5.1).

use minca_record::json::{Object, Value};
use minca_record::record_key::is_line_key;

use crate::sum::Sum;

/// Which of a collection's two item sets is compared.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Depth {
    /// Every stored version.
    #[default]
    Full,
    /// Versions stored with their body, and those that are [always shallow](is_always_shallow).
    Shallow,
}

impl Depth {
    /// Both depths.
    pub const ALL: [Self; 2] = [Self::Full, Self::Shallow];

    /// The depth that a `hello` or `reconcile` asks for.
    pub(crate) fn from_json(message: &Object) -> Self {
        match message.get("shallow").and_then(Value::as_bool) {
            Some(true) => Self::Shallow,
            _ => Self::Full,
        }
    }
}

/// Whether a version is in the shallow set even without a body: a first version, a retained
/// version, a delete, or a version whose record key has the form of a line's (05 §5.1, 09 §7).
pub fn is_always_shallow(key: &str, seq: u64, retain: bool, deleted: bool) -> bool {
    seq == 0 || retain || deleted || is_line_key(key)
}

/// The sums of a set of versions at both depths, or a delta to such sums.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Sums {
    full: Sum,
    shallow: Sum,
}

impl Sums {
    /// The sums of a full set and of its shallow subset.
    pub fn new(full: Sum, shallow: Sum) -> Self {
        Self { full, shallow }
    }

    /// The sums of a single version.
    pub fn for_version(id: &[u8; 32], is_shallow: bool) -> Self {
        let sum = Sum::from_parts(*id, 1);
        Self::new(sum, if is_shallow { sum } else { Sum::EMPTY })
    }

    /// The delta for a stored version that gains or loses its body. It does not apply to versions
    /// that are always shallow.
    pub fn for_body_change(id: &[u8; 32], has_body: bool) -> Self {
        let mut change = Self::for_version(id, has_body);
        change.subtract(&Self::for_version(id, !has_body));
        change
    }

    /// The sum at one depth.
    pub fn at(&self, depth: Depth) -> Sum {
        match depth {
            Depth::Full => self.full,
            Depth::Shallow => self.shallow,
        }
    }

    /// Adds the sums of other versions, or applies a delta.
    pub fn merge(&mut self, other: &Self) {
        self.full.merge(&other.full);
        self.shallow.merge(&other.shallow);
    }

    /// Reverses [`merge`](Self::merge).
    pub fn subtract(&mut self, other: &Self) {
        self.full.subtract(&other.full);
        self.shallow.subtract(&other.shallow);
    }
}
