//! Loose versions: signed statements of no space, such as invitations (02
//! §3.5).

use crate::base64url;
use crate::content_id::ContentId;
use crate::did::Did;
use crate::json::{Object, Text, Value};
use crate::note::{Note, NoteError};
use crate::signing::SigningKey;
use crate::time::parse_date_time;
use crate::version::{
    Refusal, ShapeError, UNSIGNED, Version, author_key, check_body, check_id, check_signature,
};

/// The collection of invitations (03 §7.4).
pub const INVITATIONS: &str = "sys.invitation";

/// What only a version of a space has.
const NOT_IN_A_LOOSE_ONE: [&str; 9] = [
    "space", "prev", "genesis", "seen", "log", "retain", "deleted", "links", "tags",
];

/// The longest `to`, in UTF-16 code units.
const MAX_RECIPIENT: usize = 128;

/// How far `createdAt` may be ahead of the reader's clock, in seconds.
const MAX_CLOCK_SKEW: u64 = 300;

/// A loose version that is valid. It never joins a space's records.
#[derive(Clone, Debug)]
pub struct Loose {
    version: Version,
    author: Did,
    note: Option<Note>,
}

/// Why a value is no valid loose version (02 §3.5).
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LooseRefusal {
    /// It isn't well-formed.
    #[error(transparent)]
    Shape(#[from] ShapeError),
    /// It has what only a version of a space has, or lacks its body.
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
    /// It is dated in the future.
    #[error("`createdAt` is more than 5 minutes in the future: check the signing device's clock")]
    Future,
    /// Its signature or body don't check out.
    #[error(transparent)]
    Signature(Refusal),
    /// Its note doesn't check out.
    #[error(transparent)]
    Note(#[from] NoteError),
    /// Its note isn't in time.
    #[error("`createdAt` is outside the note's validity period")]
    NoteTime,
}

impl LooseRefusal {
    /// One word for it, the protocol's where it has one.
    pub fn reason(&self) -> &'static str {
        match self {
            LooseRefusal::Shape(error) => error.reason(),
            LooseRefusal::NotLoose => "not-loose",
            LooseRefusal::Recipient => "bad-to",
            LooseRefusal::CreatedAt => "bad-created-at",
            LooseRefusal::Future => "future",
            LooseRefusal::Signature(refusal) => refusal.reason(),
            LooseRefusal::Note(error) => Refusal::Note(*error).reason(),
            LooseRefusal::NoteTime => "note-time",
        }
    }
}

impl Loose {
    /// Checks a loose version (02 §3.5). What its note must grant depends on
    /// its use, and is left to the caller: [`Loose::note`]. `now_seconds` is Unix time.
    ///
    /// # Errors
    /// The first check that fails.
    pub fn check(value: Value, now_seconds: u64) -> Result<Loose, LooseRefusal> {
        let version = Version::loose_shape(value)?;
        let has_more = NOT_IN_A_LOOSE_ONE
            .iter()
            .any(|name| version.object().contains(name));
        if has_more || version.seq() > 0 || version.body().is_none() {
            return Err(LooseRefusal::NotLoose);
        }
        let is_recipient = |to: &Value| {
            to.as_text()
                .is_some_and(|to| to.utf16_len() <= MAX_RECIPIENT)
        };
        if !version.member("to").is_none_or(is_recipient) {
            return Err(LooseRefusal::Recipient);
        }
        let created_ms = version.created_at().as_str().and_then(parse_date_time);
        let created_ms = created_ms.ok_or(LooseRefusal::CreatedAt)?;
        // `None` before 1970, when no note is valid.
        let created = u64::try_from(created_ms.div_euclid(1000)).ok();
        let author = check_signed(&version).map_err(LooseRefusal::Signature)?;
        if created.is_some_and(|at| at > now_seconds.saturating_add(MAX_CLOCK_SKEW)) {
            return Err(LooseRefusal::Future);
        }
        let note = match version.proof() {
            None => None,
            Some(proof) => Some(Note::check(proof, &author)?),
        };
        if note
            .as_ref()
            .is_some_and(|note| !created.is_some_and(|at| note.in_time(at)))
        {
            return Err(LooseRefusal::NoteTime);
        }
        Ok(Loose {
            version,
            author,
            note,
        })
    }

    /// Its collection, which says what it is.
    pub fn collection(&self) -> &str {
        self.version.collection()
    }

    /// Its body.
    pub fn body(&self) -> &Value {
        self.version.body().unwrap_or(&Value::Null)
    }

    /// What the writer's clock said.
    pub fn created_at(&self) -> &Text {
        self.version.created_at()
    }

    /// The key that signed.
    pub fn author(&self) -> Did {
        self.author
    }

    /// The account it speaks for.
    pub fn root(&self) -> Did {
        self.note.as_ref().map_or(self.author, Note::root)
    }

    /// The note its author signed under, valid at `createdAt`; `None` when the
    /// author is the account itself.
    pub fn note(&self) -> Option<&Note> {
        self.note.as_ref()
    }
}

/// A loose version to be signed, as a member does. Nothing of it is checked; a
/// reader will.
#[derive(Clone, Debug)]
pub struct LooseDraft<'a> {
    /// Its collection.
    pub collection: &'a str,
    /// Its record key, which nobody else is to have.
    pub key: &'a str,
    /// When it is signed, as `toISOString` writes it.
    pub created_at: &'a str,
    /// The note to sign under; `None` for the account itself.
    pub note: Option<Value>,
    /// Its body.
    pub body: Value,
}

impl LooseDraft<'_> {
    /// Signs it as `author` (02 §3.2).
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

fn check_signed(version: &Version) -> Result<Did, Refusal> {
    check_id(version)?;
    let key = author_key(version)?;
    check_signature(version, &key)?;
    check_body(version)?;
    Ok(key.did())
}
