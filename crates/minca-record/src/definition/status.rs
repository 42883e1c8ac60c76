//! Which definition a version is judged by, when it may be unreadable or contested (02 §6.3).

use std::sync::Arc;

use super::{Definition, KeyPart, is_sealed_body, read_definition};
use crate::content_id::ContentId;
use crate::json::Value;
use crate::record_key::{is_shared_key, owner_part};
use crate::rules::{RuleRefusal, has_rules};
use crate::version::Version;

/// A collection's definition, as far as this peer can read it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum DefinitionStatus {
    /// Never defined, deleted or invalid.
    #[default]
    Absent,
    /// Sealed or `null`. Its rules are left to peers that can read it.
    Unreadable,
    /// Concurrent definitions disagree.
    Contested,
    /// In force, with the hash of its canonical body, by which rivals are compared.
    Valid(Arc<Definition>, ContentId),
}

impl DefinitionStatus {
    /// Reads a version of `sys.collection`. `body` is its body, decrypted if this peer can.
    pub fn read(version: &Version, body: Option<&Value>) -> DefinitionStatus {
        if version.deleted() {
            return DefinitionStatus::Absent;
        }
        let Some(body) = body.filter(|body| !body.is_null() && !is_sealed_body(body)) else {
            return DefinitionStatus::Unreadable;
        };
        match read_definition(version.key(), body) {
            Ok(valid) => DefinitionStatus::Valid(Arc::new(valid), ContentId::of(&body.canonical())),
            Err(_) => DefinitionStatus::Absent,
        }
    }

    /// Combines the candidates that the access history gives: none, one, or several rivals.
    /// Rivals are unreadable if any is, in force if all are valid and equal, and otherwise contested.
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

    /// The checks that need neither body nor grants, and so apply to stubs and deletes too
    /// (02 §4.1, §6.3).
    ///
    /// # Errors
    /// [`RuleRefusal::OnePerKey`] or [`RuleRefusal::Contested`].
    pub fn check(&self, version: &Version) -> Result<(), RuleRefusal> {
        let is_new = version.seq() == 0 && has_rules(version.collection());
        match self {
            DefinitionStatus::Unreadable => Ok(()),
            _ if is_new && !self.allows_key(version.key()) => Err(RuleRefusal::OnePerKey),
            DefinitionStatus::Contested => Err(RuleRefusal::Contested),
            _ => Ok(()),
        }
    }

    /// A key shaped like a derived one needs a `onePer` rule that derives keys of that shape.
    fn allows_key(&self, key: &str) -> bool {
        let owned_name = owner_part(key).and_then(|owner| key.get(owner.len() + 1..));
        let parts = self.definition().and_then(|it| it.rules.one_per.as_ref());
        !is_shared_key(owned_name.unwrap_or(key))
            || parts.is_some_and(|parts| parts.contains(&KeyPart::Author) == owned_name.is_some())
    }
}
