//! What judging a version takes that costs signatures: done in the driver's pool,
//! never on the engine's own thread (design line 6).

use std::sync::Arc;

use minca_access::{Event, NoEvent, event_of};
use minca_record::content_id::ContentId;
use minca_record::definition::{DEFINITIONS, DefinitionStatus};
use minca_record::did::Did;
use minca_record::hash::sha256;
use minca_record::json::{Text, Value};
use minca_record::note::Note;
use minca_record::required::is_access_collection;
use minca_record::signature::PublicKey;
use minca_record::version::{
    Checked, Refusal, Version, author_key, check_body, check_id, check_owner, check_place,
    check_scope, check_scope_in_own_space, check_signature,
};

use crate::remembered::Remembered;

/// Keys one vetter remembers, of some hundred bytes each.
const KEYS: usize = 4_096;

/// Bytes of the notes one vetter remembers.
const NOTE_BYTES: usize = 8 << 20;

/// What a note takes beside its canonical form, twice of which its policy may take.
const NOTE_OVERHEAD: usize = 512;

/// A version that passed 02 §9 steps 1–6.
#[derive(Clone, Debug)]
pub struct Vetted {
    /// The version, its author and its root.
    pub checked: Checked,
    /// The access event it yields, or why none; `None` outside the access
    /// collections. Invites and fork proofs hold signatures of their own.
    pub event: Option<Result<Arc<Event>, NoEvent>>,
    /// The definition it carries, in `sys.collection`.
    pub definition: Option<DefinitionStatus>,
}

/// What a version defines; `None` outside `sys.collection`.
pub(crate) fn definition_of(version: &Version) -> Option<DefinitionStatus> {
    (version.collection() == DEFINITIONS).then(|| DefinitionStatus::read(version, version.body()))
}

/// Checks versions, and remembers keys made ready and notes that passed: a note costs as
/// much to check as a version, and most versions of a space show the same few. One for
/// each thread, so that nobody waits for it.
#[derive(Debug)]
pub struct Vetter {
    keys: Remembered<Box<str>, PublicKey>,
    /// By the hash of a note's canonical form, and the key that showed it.
    notes: Remembered<([u8; 32], Did), Arc<Note>>,
    notes_checked: u64,
}

impl Default for Vetter {
    fn default() -> Vetter {
        Vetter {
            keys: Remembered::new(KEYS),
            notes: Remembered::new(NOTE_BYTES),
            notes_checked: 0,
        }
    }
}

impl Vetter {
    /// Checks a version that arrived in a space (02 §9 steps 1–6), and reads the access
    /// event it yields (03 §3.3). What the driver of an engine does for
    /// [`Effect::Verify`](crate::Effect::Verify).
    ///
    /// # Errors
    /// The first step that refuses it: what `minca_record::version::check` says.
    pub fn vet(&mut self, version: Value, space: ContentId) -> Result<Vetted, Refusal> {
        self.vet_in(version, space, false)
    }

    /// The same in an account's carry space, where who writes with a note must be let write about
    /// the account itself (08 §10.1).
    ///
    /// # Errors
    /// As [`Vetter::vet`], and [`Refusal::NotForAccount`].
    pub fn vet_in_carry_space(
        &mut self,
        version: Value,
        space: ContentId,
    ) -> Result<Vetted, Refusal> {
        self.vet_in(version, space, true)
    }

    /// Notes checked since this was last asked, those that failed too; others were remembered. Access
    /// changes count as one each: some hold signatures of their own.
    pub fn notes_checked(&mut self) -> u64 {
        std::mem::take(&mut self.notes_checked)
    }

    fn vet_in(
        &mut self,
        version: Value,
        space: ContentId,
        is_carry_space: bool,
    ) -> Result<Vetted, Refusal> {
        let checked = self.check(version, space, is_carry_space)?;
        let collection = Text::from(checked.version.collection());
        let is_change = is_access_collection(&collection);
        self.notes_checked += u64::from(is_change);
        let event = is_change.then(|| event_of(&checked, space).map(Arc::new));
        let definition = definition_of(&checked.version);
        Ok(Vetted {
            checked,
            event,
            definition,
        })
    }

    fn check(
        &mut self,
        version: Value,
        space: ContentId,
        is_carry_space: bool,
    ) -> Result<Checked, Refusal> {
        let version = Version::shape(version)?;
        check_place(&version, space)?;
        check_id(&version)?;
        let key = self.author_key(&version)?;
        check_signature(&version, &key)?;
        check_body(&version)?;
        let author = key.did();
        let root = self.check_note(&version, &author, space, is_carry_space)?;
        check_owner(&version, &root)?;
        Ok(Checked {
            version,
            author,
            root,
        })
    }

    fn author_key(&mut self, version: &Version) -> Result<PublicKey, Refusal> {
        let author = version.author().as_str();
        if let Some(known) = author.and_then(|author| self.keys.get(author)) {
            return Ok(known);
        }
        let key = author_key(version)?;
        if let Some(author) = author {
            self.keys.put(author.into(), key.clone(), 1);
        }
        Ok(key)
    }

    fn check_note(
        &mut self,
        version: &Version,
        author: &Did,
        space: ContentId,
        is_carry_space: bool,
    ) -> Result<Did, Refusal> {
        let Some(proof) = version.proof() else {
            return Ok(*author);
        };
        let canonical = proof.canonical();
        let named = (sha256(&canonical), *author);
        let note = match self.notes.get(&named) {
            Some(known) => known,
            None => {
                self.notes_checked += 1;
                let note = Arc::new(Note::check(proof, author)?);
                let weight = 3 * canonical.len() + NOTE_OVERHEAD;
                self.notes.put(named, Arc::clone(&note), weight);
                note
            }
        };
        check_scope(version, &note, space)?;
        if is_carry_space {
            check_scope_in_own_space(version, &note)?;
        }
        Ok(note.root())
    }
}
