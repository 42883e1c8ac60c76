//! [`Unfit`], a record that cannot be read as an app's type.

use std::fmt;

use thiserror::Error;

use crate::replica::Record;

/// A record that cannot be read as the collection's type. `Display` and `Debug` show none of its
/// content.
#[derive(Clone, PartialEq, Error)]
#[error("{reason}")]
#[non_exhaustive]
pub struct Unfit {
    /// The untyped record.
    pub record: Box<Record>,
    /// Why it cannot be read.
    pub reason: UnfitReason,
}

impl fmt::Debug for Unfit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Unfit")
            .field("reason", &self.reason.to_string())
            .finish_non_exhaustive()
    }
}

/// The reason that a record is [`Unfit`].
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum UnfitReason {
    /// The body has another shape. The field is serde's message, which may quote the body.
    #[error("the record does not fit the type")]
    Mismatch(String),
    /// This device does not have the body. A sync may bring it.
    #[error("this device does not have the record's content")]
    Stub,
    /// This device's keys do not decrypt the body. A sync may bring the key.
    #[error("this device cannot decrypt the record")]
    Unreadable,
}
