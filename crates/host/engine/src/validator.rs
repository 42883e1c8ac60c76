//! Stateless validation of versions, including signatures. The driver runs it in a thread pool,
//! never on the engine's thread.

use std::sync::Arc;

use minca_access::{Event, EventError, Kind, parse_event};
use minca_record::content_id::ContentId;
use minca_record::definition::{DEFINITIONS, DefinitionStatus};
use minca_record::did::Did;
use minca_record::hash::sha256;
use minca_record::json::{Text, Value};
use minca_record::note::{Note, NoteError};
use minca_record::requirement::is_access_collection;
use minca_record::signature::PublicKey;
use minca_record::version::{
    CheckContext, VerifiedVersion, Version, VersionError, author_key, check_with,
};

use limits::Cache;

/// Capacity of the key cache, in keys of a few hundred bytes: about as many as cached notes.
const KEY_CACHE_SIZE: usize = 8_192;

/// Capacity of the note cache.
const NOTE_CACHE_BYTES: usize = 8 << 20;

/// Fixed memory per note. Its policy adds up to twice its canonical size.
const NOTE_OVERHEAD: usize = 512;

/// The approximate size of a version's id and signature in canonical JSON.
const ID_AND_SIGNATURE_BYTES: usize = 180;

/// Enough for a key change that is sealed to about a hundred members.
const MAX_SMALL_CHANGE_BYTES: usize = 32 << 10;

/// A version that passed 02 §9 steps 1–6.
#[derive(Clone, Debug)]
pub struct ValidatedVersion {
    /// The version, its author and its root.
    pub checked: VerifiedVersion,
    /// Its access event, or `None` outside the access collections. Parsed here because invites and
    /// fork proofs contain signatures of their own.
    pub event: Option<Result<Arc<Event>, EventError>>,
    /// The definition it carries, in `sys.collection`.
    pub definition: Option<DefinitionStatus>,
}

impl ValidatedVersion {
    /// Its approximate canonical size in bytes.
    pub fn bytes(&self) -> usize {
        let version = &self.checked.version;
        let body = version.body_json().map_or(0, <[u8]>::len);
        version.signed_part().len() + body + ID_AND_SIGNATURE_BYTES
    }

    /// Whether it may use the room that [`StorageGrant::CHANGES`](crate::StorageGrant::CHANGES)
    /// leaves: it is small, and an access change, a delete, or a stub that a delete may depend on.
    pub fn is_small_change(&self) -> bool {
        let version = &self.checked.version;
        (self.event.is_some() || version.deleted() || version.is_stub())
            && self.bytes() <= MAX_SMALL_CHANGE_BYTES
    }

    /// The key of the invite with which it joins, if it is a join.
    pub(crate) fn invite(&self) -> Option<Did> {
        match &self.event.as_ref()?.as_ref().ok()?.kind {
            Kind::Assign { via_invite, .. } => *via_invite,
            _ => None,
        }
    }
}

/// The definition in a version; `None` outside `sys.collection`.
pub(crate) fn parse_definition(version: &Version) -> Option<DefinitionStatus> {
    (version.collection() == DEFINITIONS)
        .then(|| DefinitionStatus::from_version(version, version.body()))
}

/// Validates versions, caching parsed keys and valid notes. A note costs as much to check as a
/// version, and most versions share a few. Use one validator per thread.
#[derive(Debug)]
pub struct Validator {
    keys: Cache<Box<str>, PublicKey>,
    /// Keyed by the hash of the note's canonical form and by the author that presented it.
    notes: Cache<([u8; 32], Did), Arc<Note>>,
    notes_checked: u64,
}

impl Default for Validator {
    fn default() -> Validator {
        Validator {
            keys: Cache::new(KEY_CACHE_SIZE),
            notes: Cache::new(NOTE_CACHE_BYTES),
            notes_checked: 0,
        }
    }
}

impl Validator {
    /// Validates a version for `space` (02 §9 steps 1–6) and parses its access event (03 §3.3).
    /// This implements [`Effect::Verify`](crate::Effect::Verify).
    ///
    /// # Errors
    /// The refusal of the first step that fails, as in `minca_record::version::check`.
    pub fn validate(
        &mut self,
        version: Value,
        space: ContentId,
    ) -> Result<ValidatedVersion, VersionError> {
        self.validate_in(version, space, false)
    }

    /// Validates a version for a carry space, where a note must grant write access to the account
    /// itself (08 §10.1).
    ///
    /// # Errors
    /// As [`Validator::validate`], and [`VersionError::NotForAccount`].
    pub fn validate_in_carry_space(
        &mut self,
        version: Value,
        space: ContentId,
    ) -> Result<ValidatedVersion, VersionError> {
        self.validate_in(version, space, true)
    }

    /// Returns and resets the number of note cache misses. Each access change also counts as one,
    /// since some contain signatures.
    pub fn take_notes_checked(&mut self) -> u64 {
        std::mem::take(&mut self.notes_checked)
    }

    fn validate_in(
        &mut self,
        version: Value,
        space: ContentId,
        is_carry_space: bool,
    ) -> Result<ValidatedVersion, VersionError> {
        let mut context = CachedContext {
            validator: self,
            is_carry_space,
        };
        let checked = check_with(version, space, &mut context)?;
        let collection = Text::from(checked.version.collection());
        let is_change = is_access_collection(&collection);
        self.notes_checked += u64::from(is_change);
        let event = is_change.then(|| parse_event(&checked, space).map(Arc::new));
        let definition = parse_definition(&checked.version);
        Ok(ValidatedVersion {
            checked,
            event,
            definition,
        })
    }
}

/// A validator's caches, and the kind of space that a version was sent to.
struct CachedContext<'a> {
    validator: &'a mut Validator,
    is_carry_space: bool,
}

impl CheckContext for CachedContext<'_> {
    fn author_key(&mut self, version: &Version) -> Result<PublicKey, VersionError> {
        let keys = &mut self.validator.keys;
        let author = version.author().as_str();
        if let Some(cached) = author.and_then(|author| keys.get(author)) {
            return Ok(cached);
        }
        let key = author_key(version)?;
        if let Some(author) = author {
            keys.insert(author.into(), key.clone(), 1);
        }
        Ok(key)
    }

    fn note(&mut self, proof: &Value, author: &Did) -> Result<Arc<Note>, NoteError> {
        let validator = &mut *self.validator;
        let canonical = proof.canonical();
        let cache_key = (sha256(&canonical), *author);
        if let Some(cached) = validator.notes.get(&cache_key) {
            return Ok(cached);
        }

        validator.notes_checked += 1;
        let note = Arc::new(Note::check(proof, author)?);
        let weight = 3 * canonical.len() + NOTE_OVERHEAD;
        validator.notes.insert(cache_key, Arc::clone(&note), weight);
        Ok(note)
    }

    fn is_own_space(&self) -> bool {
        self.is_carry_space
    }
}
