//! Resolves the definition that a version is judged by, which may be absent, unreadable or
//! contested (02 §6.3).

use std::sync::Arc;

use super::rules::{RuleError, has_rules};
use super::{Definition, KeyPart, is_sealed_body, parse_definition};
use crate::crypto::content_id::ContentId;
use crate::json::Value;
use crate::version::Version;
use crate::version::record_key::owner_part;

/// The state of a collection's definition, as seen by this peer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum DefinitionStatus {
    /// Never defined, deleted or invalid.
    #[default]
    Absent,
    /// The body is sealed or `null`. Only peers that can read it enforce its rules.
    Unreadable,
    /// Concurrent definitions disagree.
    Contested,
    /// In force. The hash of the canonical body is used to compare concurrent definitions.
    Valid(Arc<Definition>, ContentId),
}

impl DefinitionStatus {
    /// Classifies a `sys.collection` version. `body` is its body, decrypted if possible.
    pub fn from_version(version: &Version, body: Option<&Value>) -> DefinitionStatus {
        if version.deleted() {
            return DefinitionStatus::Absent;
        }
        let Some(body) = body.filter(|body| !body.is_null() && !is_sealed_body(body)) else {
            return DefinitionStatus::Unreadable;
        };
        match parse_definition(version.key(), body) {
            Ok(valid) => DefinitionStatus::Valid(Arc::new(valid), ContentId::of(&body.canonical())),
            Err(_) => DefinitionStatus::Absent,
        }
    }

    /// Combines the concurrent candidates from the access history. A single candidate is returned
    /// unchanged. With several, the result is `Unreadable` if any candidate is unreadable, `Valid`
    /// if all are valid and equal, and `Contested` otherwise.
    pub fn resolve(candidates: impl IntoIterator<Item = DefinitionStatus>) -> DefinitionStatus {
        use DefinitionStatus::{Contested, Unreadable, Valid};
        let combine = |one, other| match (one, other) {
            (Unreadable, _) | (_, Unreadable) => Unreadable,
            (Valid(definition, hash), Valid(_, rival)) if hash == rival => Valid(definition, hash),
            _ => Contested,
        };
        candidates.into_iter().reduce(combine).unwrap_or_default()
    }

    /// The definition, if one is in force and readable.
    pub fn definition(&self) -> Option<&Definition> {
        match self {
            DefinitionStatus::Valid(definition, _) => Some(definition),
            _ => None,
        }
    }

    /// Runs the checks that need neither body nor grants, and so also apply to stubs and deletes
    /// (02 §4.1, §6.3).
    ///
    /// # Errors
    /// Returns [`RuleError::OnePerKey`] or [`RuleError::Contested`].
    pub fn check(&self, version: &Version) -> Result<(), RuleError> {
        let is_new = version.seq() == 0 && has_rules(version.collection());
        match self {
            DefinitionStatus::Unreadable => Ok(()),
            _ if is_new && !self.allows_key(version) => Err(RuleError::OnePerKey),
            DefinitionStatus::Contested => Err(RuleError::Contested),
            _ => Ok(()),
        }
    }

    /// Whether a new record may use its key. A key that does not name its collection is reserved
    /// for `onePer` rules if it has their form: `<owner>.one:…` for rules that include `@author`,
    /// and `one:…` for all others.
    fn allows_key(&self, version: &Version) -> bool {
        let key = version.key();
        let parts = self
            .definition()
            .and_then(|definition| definition.rules.one_per.as_ref());
        let is_owned = owner_part(key).is_some();
        // Finding the key's rule costs a hash, so the cheap tests come first.
        !key.contains("one:")
            || parts.is_some_and(|parts| parts.contains(&KeyPart::Author) == is_owned)
            || !version
                .key_protocol()
                .is_some_and(|protocol| protocol.reserves(key))
    }
}
