//! Loose versions: signed statements that belong to no space, such as invitations (02 §3.5).

use super::{
    ShapeError, UNSIGNED, Version, VersionError, author_key, check_body, check_id, check_signature,
};
use crate::crypto::content_id::ContentId;
use crate::encoding::base64url;
use crate::encoding::time::parse_date_time;
use crate::identity::did::Did;
use crate::identity::note::{Note, NoteError};
use crate::identity::signing::SigningKey;
use crate::json::{Object, Text, Value};

/// The collection of invitations (03 §7.4).
pub const INVITATIONS: &str = "sys.invitation";

/// Members that a loose version must not have.
const FORBIDDEN_MEMBERS: [&str; 9] = [
    "space", "prev", "genesis", "seen", "log", "retain", "deleted", "links", "tags",
];

/// Maximum length of `to`, in UTF-16 code units.
const MAX_RECIPIENT: usize = 128;

/// How far `createdAt` may be ahead of the reader's clock, in seconds.
const MAX_CLOCK_SKEW: u64 = 300;

/// A verified loose version. It is never stored as a record of a space.
#[derive(Clone, Debug)]
pub struct LooseVersion {
    version: Version,
    author: Did,
    note: Option<Note>,
}

/// Why a value is not a valid loose version (02 §3.5).
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum LooseVersionError {
    /// The version is malformed.
    #[error(transparent)]
    Shape(#[from] ShapeError),
    /// The version has a forbidden member, a non-zero `seq` or no body.
    #[error(
        "a loose version must have a body, `seq` 0, and none of `space`, `prev`, `genesis`, \
         `seen`, `log`, `retain`, `deleted`, `links` and `tags`"
    )]
    NotLoose,
    /// `to` is malformed.
    #[error("`to` must be a string of at most {MAX_RECIPIENT} characters")]
    Recipient,
    /// `createdAt` is not a time.
    #[error("`createdAt` must be an ISO 8601 time")]
    CreatedAt,
    /// `createdAt` is in the future.
    #[error("`createdAt` is more than 5 minutes in the future: check the signing device's clock")]
    Future,
    /// The id, author, signature or body hash is invalid.
    #[error(transparent)]
    Signature(VersionError),
    /// The note is invalid.
    #[error(transparent)]
    Note(#[from] NoteError),
    /// The note was not valid at `createdAt`.
    #[error("`createdAt` is outside the note's validity period")]
    NoteTime,
}

impl LooseVersionError {
    /// A short reason code, which is the protocol's where it defines one.
    pub fn reason(&self) -> &'static str {
        match self {
            LooseVersionError::Shape(error) => error.reason(),
            LooseVersionError::NotLoose => "not-loose",
            LooseVersionError::Recipient => "bad-to",
            LooseVersionError::CreatedAt => "bad-created-at",
            LooseVersionError::Future => "future",
            LooseVersionError::Signature(error) => error.reason(),
            LooseVersionError::Note(error) => VersionError::Note(*error).reason(),
            LooseVersionError::NoteTime => "note-time",
        }
    }
}

impl LooseVersion {
    /// Verifies a loose version (02 §3.5). `now_seconds` is Unix time.
    ///
    /// The caller must check that the [note](LooseVersion::note) grants what the particular use
    /// requires.
    ///
    /// # Errors
    /// [`LooseVersionError`] for the first check that fails.
    pub fn check(value: Value, now_seconds: u64) -> Result<LooseVersion, LooseVersionError> {
        let version = Version::from_loose_json(value)?;
        let has_forbidden_member = FORBIDDEN_MEMBERS
            .iter()
            .any(|name| version.object().contains(name));
        if has_forbidden_member || version.seq() > 0 || version.body().is_none() {
            return Err(LooseVersionError::NotLoose);
        }
        let is_recipient = |to: &Value| {
            to.as_text()
                .is_some_and(|to| to.utf16_len() <= MAX_RECIPIENT)
        };
        if !version.member("to").is_none_or(is_recipient) {
            return Err(LooseVersionError::Recipient);
        }
        let created_ms = version.created_at().as_str().and_then(parse_date_time);
        let created_ms = created_ms.ok_or(LooseVersionError::CreatedAt)?;
        // A time before 1970 becomes `None`. No note is valid at such a time.
        let created = u64::try_from(created_ms.div_euclid(1000)).ok();
        let author = check_signed(&version).map_err(LooseVersionError::Signature)?;
        if created.is_some_and(|at| at > now_seconds.saturating_add(MAX_CLOCK_SKEW)) {
            return Err(LooseVersionError::Future);
        }
        let note = match version.proof() {
            None => None,
            Some(proof) => Some(Note::check(proof, &author)?),
        };
        if note
            .as_ref()
            .is_some_and(|note| !created.is_some_and(|at| note.is_valid_at(at)))
        {
            return Err(LooseVersionError::NoteTime);
        }
        Ok(LooseVersion {
            version,
            author,
            note,
        })
    }

    /// The collection, which identifies the kind of statement.
    pub fn collection(&self) -> &str {
        self.version.collection()
    }

    /// The body.
    pub fn body(&self) -> &Value {
        self.version.body().unwrap_or(&Value::Null)
    }

    /// The creation time according to the writer's clock.
    pub fn created_at(&self) -> &Text {
        self.version.created_at()
    }

    /// The signing key.
    pub fn author(&self) -> Did {
        self.author
    }

    /// The account that the author acts for.
    pub fn root(&self) -> Did {
        self.note.as_ref().map_or(self.author, Note::root)
    }

    /// The author's note, which was valid at `createdAt`. `None` if the author is the account
    /// itself.
    pub fn note(&self) -> Option<&Note> {
        self.note.as_ref()
    }
}

/// An unsigned loose version. Its fields are not validated.
#[derive(Clone, Debug)]
pub struct LooseDraft<'a> {
    /// The collection.
    pub collection: &'a str,
    /// The record key, which must be unique.
    pub key: &'a str,
    /// The signing time, in `toISOString` format.
    pub created_at: &'a str,
    /// The note to sign under, or `None` if the account itself signs.
    pub note: Option<Value>,
    /// The body.
    pub body: Value,
}

impl LooseDraft<'_> {
    /// Signs the draft as `author` (02 §3.2).
    pub fn sign(self, author: &SigningKey) -> Object {
        let body_hash = ContentId::of(&self.body.canonical());
        let mut version = Object::from([
            ("author", Value::from(author.did().to_string())),
            ("collection", self.collection.into()),
            ("createdAt", self.created_at.into()),
            ("key", self.key.into()),
            ("seq", 0u32.into()),
            ("bodyHash", body_hash.to_string().into()),
            ("body", self.body),
        ]);
        if let Some(note) = self.note {
            version.insert("proof", note);
        }
        let mut signed = Vec::new();
        version.write_canonical_without(&UNSIGNED, &mut signed);
        version.insert("id", ContentId::of(&signed).to_string());
        version.insert("signature", base64url::encode(&author.sign(&signed)));
        version
    }
}

fn check_signed(version: &Version) -> Result<Did, VersionError> {
    check_id(version)?;
    let key = author_key(version)?;
    check_signature(version, &key)?;
    check_body(version)?;
    Ok(key.did())
}
