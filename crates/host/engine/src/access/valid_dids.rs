//! The valid DIDs among the accounts and read keys that an access history names.
//!
//! An access change can name any text that starts with `did:key:`. Validating a DID's curve point
//! costs a modular square root, so that happens once, when the history first names the DID.

use std::collections::HashMap;

use minca_access::{Event, Kind};
use minca_record::constitution::Constitution;
use minca_record::did::Did;
use minca_record::json::Text;

use crate::memory;

/// The valid DIDs by their text. Each access change adds at most one.
#[derive(Debug, Default)]
pub(super) struct ValidDids {
    by_text: HashMap<Text, Did>,
    #[cfg(test)]
    pub(super) validations: usize,
}

impl ValidDids {
    /// Starts with the constitution's accounts and read key.
    pub(super) fn new(constitution: &Constitution) -> ValidDids {
        let mut dids = ValidDids::default();
        if let Some(read_key) = constitution.read_key() {
            dids.by_text.insert(read_key.to_string().into(), *read_key);
        }

        let assignments = constitution.assigned().iter();
        let assigned = assignments.map(|assignment| &assignment.account);
        for account in constitution.founders().iter().chain(assigned) {
            dids.validate(account);
        }
        dids
    }

    /// Adds the account or the read key that `event` names, if it is valid.
    pub(super) fn add(&mut self, event: &Event) {
        match &event.kind {
            // A join names its own root, which was validated with the version.
            Kind::Assign { did, .. } if is_text_of(did, &event.root) => {
                self.by_text.insert(did.clone(), event.root);
            }
            Kind::Assign { did, .. } => self.validate(did),
            Kind::Key { read_key, .. } => self.validate(read_key),
            _ => {}
        }
    }

    fn validate(&mut self, text: &Text) {
        if self.by_text.contains_key(text) {
            return;
        }

        #[cfg(test)]
        {
            self.validations += 1;
        }
        if let Some(Ok(did)) = text.as_str().map(Did::parse) {
            self.by_text.insert(text.clone(), did);
        }
    }

    /// The DID of a named account or read key, or `None` if it is invalid.
    pub(super) fn get(&self, text: &Text) -> Option<Did> {
        self.by_text.get(text).copied()
    }

    /// Approximate memory use in bytes.
    pub(super) fn memory(&self) -> usize {
        self.by_text.len() * memory::VALID_DID
    }
}

/// Whether `text` is the canonical form of `did`.
fn is_text_of(text: &Text, did: &Did) -> bool {
    did.is_compressed() && text.as_str().and_then(Did::decode_point) == Some(*did.point())
}
