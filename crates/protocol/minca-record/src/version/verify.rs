//! Stateless validation of a version: steps 1 to 6 of 02 §9. These depend only on the version and
//! the space id, so they can run on any thread and their result never changes.

use std::sync::Arc;

use super::record_key::{is_shared_key, owner_part};
use super::requirement::{is_access_collection, required_for_account, required_for_version};
use super::{ShapeError, Version};
use crate::crypto::content_id::ContentId;
use crate::encoding::time::may_be_time;
use crate::identity::did::{Did, DidCache};
use crate::identity::note::{Note, NoteError};
use crate::identity::signature::PublicKey;
use crate::json::{Text, Value};

/// A version that passed [`check`], with its author and account.
#[derive(Clone, Debug, PartialEq)]
pub struct VerifiedVersion {
    /// The version.
    pub version: Version,
    /// The signing key.
    pub author: Did,
    /// The account that the author acts for: the note's issuer, or the author itself.
    pub root: Did,
}

impl VerifiedVersion {
    /// Rebuilds a version from trusted storage. It must have passed [`check`] on ingest, because
    /// hashes and signatures are not verified again. Returns `None` if the author or issuer is
    /// malformed.
    pub fn from_stored(version: Version, dids: &mut DidCache) -> Option<VerifiedVersion> {
        let author = dids.parse(version.author().as_str()?).ok()?;
        let root = dids.parse(version.claimed_root()?).ok()?;
        Some(VerifiedVersion {
            version,
            author,
            root,
        })
    }
}

/// Why a copy of a version is permanently refused. Reports the first of steps 1 to 6 of 02 §9 that
/// failed. Other copies with the same id may still be valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum VersionError {
    /// The version is malformed.
    #[error(transparent)]
    Shape(#[from] ShapeError),
    /// `space` is missing or names a different space.
    #[error("`space` must be the id of the space it was sent to")]
    WrongSpace,
    /// The version has `retain` but no body.
    #[error("a version with `retain` must be sent with its body")]
    RetainedStub,
    /// The id is not the hash of the signed part.
    #[error("`id` must be the content id of the version without `id`, `signature` and `body`")]
    IdMismatch,
    /// `author` is not a valid key.
    #[error("`author` must be a P-256 did:key")]
    AuthorNotAKey,
    /// The signature does not verify.
    #[error("`signature` is not a valid signature by `author`")]
    SignatureInvalid,
    /// The body does not match `bodyHash`.
    #[error("`bodyHash` must be the content id of `body`")]
    BodyMismatch,
    /// The note is invalid.
    #[error(transparent)]
    Note(#[from] NoteError),
    /// The version has a note, and its `createdAt` is not a time.
    #[error("a version with a note must have a valid time in `createdAt`")]
    NoteTime,
    /// The note does not grant the required permissions.
    #[error(
        "the note must grant /record/write for this space and collection, and also \
         /collection/define for a definition, /access/change for another access change, and \
         /account/write for a change to the account itself"
    )]
    NoteScope,
    /// The version is in the account's own space, and its note lacks account-wide authority.
    #[error("a write to an account's own space requires a note that covers the account itself")]
    NotForAccount,
    /// This is a first version, and its account may not use the record key in this collection.
    #[error(
        "a first version's key must be `<owner>.<name>` with its own account's owner part for \
         its collection, or a shared `one:` key of its collection; in `sys.*` it must have neither \
         form"
    )]
    KeyOwner,
}

impl VersionError {
    /// The step of part 02 that failed, from `9.1` to `9.6`.
    pub fn step(&self) -> &'static str {
        match self {
            VersionError::Shape(_) => "9.1",
            VersionError::WrongSpace => "9.2",
            VersionError::RetainedStub => "9.3",
            VersionError::IdMismatch
            | VersionError::AuthorNotAKey
            | VersionError::SignatureInvalid
            | VersionError::BodyMismatch => "9.4",
            VersionError::Note(_)
            | VersionError::NoteTime
            | VersionError::NoteScope
            | VersionError::NotForAccount => "9.5",
            VersionError::KeyOwner => "9.6",
        }
    }

    /// The protocol's reason code (02 §9).
    pub fn reason(&self) -> &'static str {
        match self {
            VersionError::Shape(error) => error.reason(),
            VersionError::WrongSpace => "wrong-space",
            VersionError::RetainedStub => "retained-stub",
            VersionError::IdMismatch => "id-mismatch",
            VersionError::AuthorNotAKey => "author-not-a-key",
            VersionError::SignatureInvalid => "signature-invalid",
            VersionError::BodyMismatch => "body-mismatch",
            VersionError::Note(NoteError::Shape(_)) => "note-shape",
            VersionError::Note(NoteError::Subject) => "note-subject",
            VersionError::Note(NoteError::Audience) => "note-audience",
            VersionError::Note(NoteError::Signature) => "note-signature",
            VersionError::NoteTime => "note-time",
            VersionError::NoteScope => "note-scope",
            VersionError::NotForAccount => "not-allowed",
            VersionError::KeyOwner => "key-owner",
        }
    }
}

/// What a caller of [`check_with`] may cache or knows about the space. The default methods cache
/// nothing.
pub trait CheckContext {
    /// Returns the result of [`author_key`].
    ///
    /// # Errors
    /// [`VersionError::AuthorNotAKey`].
    fn author_key(&mut self, version: &Version) -> Result<PublicKey, VersionError> {
        author_key(version)
    }

    /// Returns the result of [`Note::check`].
    ///
    /// # Errors
    /// The note is invalid.
    fn note(&mut self, proof: &Value, author: &Did) -> Result<Arc<Note>, NoteError> {
        Note::check(proof, author).map(Arc::new)
    }

    /// Whether the space is known to be the account's own, so that [`check_scope_in_own_space`]
    /// applies.
    fn is_own_space(&self) -> bool {
        false
    }
}

struct NoContext;

impl CheckContext for NoContext {}

/// Validates one copy of a version received for `space`, running steps 1 to 6 of 02 §9 in order.
///
/// A successful result may be cached by (id, signature), but never by id alone, and [`check_body`]
/// must still run on every copy (02 §3.2, §3.3).
///
/// # Errors
/// [`VersionError`] for the first step that fails.
pub fn check(value: Value, space: ContentId) -> Result<VerifiedVersion, VersionError> {
    check_with(value, space, &mut NoContext)
}

/// Like [`check`], for a caller that caches keys and notes. This is the only list of the steps.
///
/// # Errors
/// [`VersionError`] for the first step that fails.
pub fn check_with(
    value: Value,
    space: ContentId,
    context: &mut impl CheckContext,
) -> Result<VerifiedVersion, VersionError> {
    let version = Version::from_json(value)?;
    check_space_and_form(&version, space)?;
    check_id(&version)?;
    let key = context.author_key(&version)?;
    check_signature(&version, &key)?;
    check_body(&version)?;
    let author = key.did();
    let root = check_note_with(&version, &author, space, context)?;
    check_owner(&version)?;
    Ok(VerifiedVersion {
        version,
        author,
        root,
    })
}

/// Steps 2 and 3: the version belongs to `space` and is not a stub of a retained version.
///
/// # Errors
/// [`VersionError::WrongSpace`], [`VersionError::RetainedStub`].
pub fn check_space_and_form(version: &Version, space: ContentId) -> Result<(), VersionError> {
    if version.space() != Some(space) {
        return Err(VersionError::WrongSpace);
    }
    if version.retain() && version.is_stub() {
        return Err(VersionError::RetainedStub);
    }
    Ok(())
}

/// Checks that the id is the hash of the signed part (02 §3.3, step 1).
///
/// # Errors
/// [`VersionError::IdMismatch`].
pub fn check_id(version: &Version) -> Result<(), VersionError> {
    if ContentId::of(version.signed_part()) == version.id() {
        return Ok(());
    }
    Err(VersionError::IdMismatch)
}

/// Parses the author's public key (02 §3.3, step 2).
///
/// # Errors
/// [`VersionError::AuthorNotAKey`].
pub fn author_key(version: &Version) -> Result<PublicKey, VersionError> {
    let author = version
        .author()
        .as_str()
        .ok_or(VersionError::AuthorNotAKey)?;
    PublicKey::parse_author(author).map_err(|_| VersionError::AuthorNotAKey)
}

/// Verifies the signature (02 §3.3, step 3). `key` must be the result of [`author_key`], possibly
/// cached.
///
/// # Errors
/// [`VersionError::SignatureInvalid`].
pub fn check_signature(version: &Version, key: &PublicKey) -> Result<(), VersionError> {
    if key.verify(version.signed_part(), version.signature()) {
        return Ok(());
    }
    Err(VersionError::SignatureInvalid)
}

/// Checks that the body, if present, matches `bodyHash` (02 §3.3, step 4). The signature does not
/// cover the body, so this must run on every copy even if the signature result is cached.
///
/// # Errors
/// [`VersionError::BodyMismatch`].
pub fn check_body(version: &Version) -> Result<(), VersionError> {
    let Some(body) = version.body_canonical().filter(|_| !version.deleted()) else {
        return Ok(());
    };
    let claimed = version.body_hash().and_then(Text::as_str);
    let claimed = claimed.and_then(|hash| ContentId::parse(hash).ok());
    if claimed == Some(ContentId::of(&body)) {
        return Ok(());
    }
    Err(VersionError::BodyMismatch)
}

/// Step 5: verifies the note for `author` and checks its scope. Returns the root account, which is
/// the author if there is no note (02 §9.3).
///
/// # Errors
/// [`VersionError::Note`], [`VersionError::NoteTime`], [`VersionError::NoteScope`].
pub fn check_note(version: &Version, author: &Did, space: ContentId) -> Result<Did, VersionError> {
    check_note_with(version, author, space, &mut NoContext)
}

fn check_note_with(
    version: &Version,
    author: &Did,
    space: ContentId,
    context: &mut impl CheckContext,
) -> Result<Did, VersionError> {
    let Some(proof) = version.proof() else {
        return Ok(*author);
    };
    let note = context.note(proof, author)?;
    check_scope(version, &note, space)?;
    if context.is_own_space() {
        check_scope_in_own_space(version, &note)?;
    }
    Ok(note.root())
}

/// The second half of step 5, for a note already verified for the version's author. Checks that
/// `createdAt` is a time (02 §9.3) and that the note grants the required permissions (01 §8).
///
/// # Errors
/// [`VersionError::NoteTime`], [`VersionError::NoteScope`].
pub fn check_scope(version: &Version, note: &Note, space: ContentId) -> Result<(), VersionError> {
    if !may_be_time(version.created_at()) {
        return Err(VersionError::NoteTime);
    }
    match required_for_version(version, &note.root(), &space.to_string()) {
        Ok(required) if required.iter().all(|required| note.grants(required)) => Ok(()),
        _ => Err(VersionError::NoteScope),
    }
}

/// The additional check for a space known to be the account's own, such as a carry space (08
/// §10.1). The note must grant account-wide writes (03 §5.2, step 3). Access changes are exempt
/// because they have their own rule.
///
/// # Errors
/// [`VersionError::NotForAccount`].
pub fn check_scope_in_own_space(version: &Version, note: &Note) -> Result<(), VersionError> {
    if is_access_collection(&Text::from(version.collection()))
        || note.grants(&required_for_account())
    {
        return Ok(());
    }
    Err(VersionError::NotForAccount)
}

/// Step 6: a first version's record key must be a shared key or be owned by the version's account,
/// under the rule of any supported version. In `sys.*` collections, the forms of every rule are
/// refused (02 §4.1). The account is the [claimed root](Version::claimed_root), so a received
/// version must pass [`check_note`] first.
///
/// # Errors
/// [`VersionError::KeyOwner`].
pub fn check_owner(version: &Version) -> Result<(), VersionError> {
    if version.seq() > 0 {
        return Ok(());
    }
    let key = version.key();
    let is_allowed = if version.collection().starts_with("sys.") {
        !is_shared_key(key) && owner_part(key).is_none()
    } else {
        version.key_protocol().is_some()
    };
    is_allowed.then_some(()).ok_or(VersionError::KeyOwner)
}
