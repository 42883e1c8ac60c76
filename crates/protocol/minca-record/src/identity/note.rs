//! Notes: signed delegations with which an account authorizes a key to act for it (01 §7).

use thiserror::Error;

use super::did::Did;
use super::signature::{PublicKey, Signature, normalize_s, parse_signature};
use super::signing::SigningKey;
use crate::encoding::base64url::{self, is_base64url};
use crate::json::{Object, Text, Value};
use crate::policy::command::{covers, is_command};
use crate::policy::{Policy, is_within_literal_depth};

/// A note's `type`.
pub const NOTE_TYPE: &str = "minca/ucan/dlg@1";
/// Maximum size of a note's canonical form.
pub const MAX_NOTE_BYTES: usize = 16_384;
/// Maximum length of a note's `nonce`, in characters.
pub const MAX_NONCE_LENGTH: usize = 64;
/// Maximum length of the space id in a note's `sub`, in characters.
const MAX_SUBJECT_SPACE: usize = 128;

const PAYLOAD_MEMBERS: [&str; 9] = [
    "iss", "aud", "sub", "cmd", "pol", "nonce", "meta", "exp", "nbf",
];

/// Why a note is invalid. Reports the first step of 01 §7.5 that failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum NoteError {
    /// The note is malformed (01 §7.1).
    #[error(transparent)]
    Shape(#[from] NoteShapeError),
    /// The subject is an account other than the issuer.
    #[error("note: expected sub to be iss or space:<id>")]
    Subject,
    /// The audience is a different key.
    #[error("note: expected aud to be the key that presents the note")]
    Audience,
    /// The signature does not verify under `iss`, or has a high `s`.
    #[error("note: the signature is invalid or not in low-S form")]
    Signature,
}

/// A violation of the note format (01 §7.1).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("note: expected {expected}")]
pub struct NoteShapeError {
    /// A description of the expected content.
    pub expected: &'static str,
}

/// A requirement that a note must satisfy (01 §7.5).
#[derive(Clone, Debug, PartialEq)]
pub struct Requirement<'a> {
    /// The command path.
    pub command: &'a str,
    /// The id of the space that the command runs in, or `None` for the account as a whole.
    pub space: Option<&'a str>,
    /// The arguments that the note's policy reads.
    pub arguments: Object,
}

/// A verified note: it is well-formed, is signed by its issuer, and has either the issuer or a
/// space as its subject. Its time bounds are checked separately, by [`Note::is_valid_at`].
#[derive(Clone, Debug, PartialEq)]
pub struct Note {
    issuer: Did,
    audience: Did,
    /// The space that the note is restricted to, or `None` if it covers the whole account.
    space: Option<Box<str>>,
    command: Text,
    policy: Policy,
    expires_at: u64,
    not_before: u64,
}

/// A well-formed note whose subject, audience and signature have not been checked.
#[derive(Clone, Debug)]
pub struct UnverifiedNote {
    note: Note,
    issuer_key: PublicKey,
    is_subject_valid: bool,
    signed: Vec<u8>,
    signature: Signature,
}

impl Note {
    /// Verifies a note presented by the key `author`, in the order of 01 §7.5. Time bounds are not
    /// checked.
    ///
    /// # Errors
    /// [`NoteError`] for the first step that fails.
    pub fn check(value: &Value, author: &Did) -> Result<Note, NoteError> {
        UnverifiedNote::parse_for_author(value, Some(author))?.verify(author)
    }

    /// The issuing account, which the audience acts for.
    pub fn root(&self) -> Did {
        self.issuer
    }

    /// Whether the note delegates the whole account, with command `/` and no policy (04 §5.2).
    pub fn is_unrestricted(&self) -> bool {
        self.space.is_none() && self.command.as_str() == Some("/") && self.policy.is_empty()
    }

    /// The authorized key.
    pub fn audience(&self) -> Did {
        self.audience
    }

    /// Whether the note is valid at `at`, in Unix seconds (01 §7.6).
    pub fn is_valid_at(&self, at: u64) -> bool {
        (self.not_before..self.expires_at).contains(&at)
    }

    /// Whether neither the subject nor the policy excludes `space` (01 §8). The command and any
    /// restriction to collections are ignored, because they do not limit reading.
    pub fn applies_to(&self, space: &str) -> bool {
        let arguments = Object::from([("space", space)]);
        self.space.as_deref().is_none_or(|subject| subject == space)
            && self.policy.holds_without("collection", &arguments)
    }

    /// Whether the note satisfies `required` (01 §7.5). Time bounds are not checked.
    pub fn grants(&self, required: &Requirement<'_>) -> bool {
        (self.space.is_none() || self.space.as_deref() == required.space)
            && covers(&self.command, required.command)
            && self.policy.holds(&required.arguments)
    }
}

impl UnverifiedNote {
    /// Parses a note and checks its format (01 §7.5, step 1).
    ///
    /// # Errors
    /// [`NoteShapeError`] if the note is malformed or too large.
    pub fn from_json(value: &Value) -> Result<UnverifiedNote, NoteShapeError> {
        UnverifiedNote::parse_for_author(value, None)
    }

    /// The claimed issuer.
    pub fn issuer(&self) -> Did {
        self.note.issuer
    }

    /// Validates the subject and the signature, and checks that the audience is `author`.
    ///
    /// # Errors
    /// [`NoteError`] for the first check that fails.
    pub fn verify(self, author: &Did) -> Result<Note, NoteError> {
        if !self.is_subject_valid {
            return Err(NoteError::Subject);
        }
        if self.note.audience != *author {
            return Err(NoteError::Audience);
        }
        if normalize_s(self.signature) != self.signature
            || !self.issuer_key.verify(&self.signed, &self.signature)
        {
            return Err(NoteError::Signature);
        }
        Ok(self.note)
    }

    /// Passing the already validated `author` avoids decompressing the audience's point again.
    fn parse_for_author(
        value: &Value,
        author: Option<&Did>,
    ) -> Result<UnverifiedNote, NoteShapeError> {
        let note = value.as_object().ok_or(expected("an object"))?;
        let has_type = note.str_member("type") == Some(NOTE_TYPE);
        let (Some(payload), Some(sig), true, 3) = (
            note.get("payload").and_then(Value::as_object),
            note.get("sig"),
            has_type,
            note.len(),
        ) else {
            return Err(expected(
                "only the members type (minca/ucan/dlg@1), payload and sig",
            ));
        };
        let signature = sig
            .as_str()
            .and_then(|sig| parse_signature(sig).ok())
            .ok_or(expected("sig to be base64url of 64 bytes"))?;
        let signed = signed_bytes(note);
        let size = signed.len() + r#","sig":"#.len() + sig.canonical().len();
        if size > MAX_NOTE_BYTES {
            return Err(expected("at most 16384 bytes"));
        }

        let issuer = payload
            .str_member("iss")
            .ok_or(expected("iss to be a P-256 DID"))?;
        let issuer_key = PublicKey::parse(issuer).map_err(|_| expected("iss to be a P-256 DID"))?;
        let audience = payload
            .str_member("aud")
            .and_then(|audience| parse_did_with_hint(audience, author))
            .ok_or(expected("aud to be a P-256 DID"))?;
        let subject = payload.str_member("sub");
        let space = subject.and_then(subject_space);
        let is_subject_valid = space.is_some()
            || subject
                .and_then(|subject| parse_did_with_hint(subject, Some(&issuer_key.did())))
                .ok_or(expected("sub to be a P-256 DID or space:<id>"))?
                == issuer_key.did();
        let command = payload
            .get("cmd")
            .and_then(Value::as_text)
            .filter(|cmd| is_command(cmd))
            .ok_or(expected("cmd to be a command path"))?;
        let policy = payload
            .get("pol")
            .and_then(|policy| Policy::from_json(policy).ok())
            .ok_or(expected("pol to be a policy"))?;
        if !payload.str_member("nonce").is_some_and(is_nonce) {
            return Err(expected(
                "nonce to be 1 to 64 characters of A-Z a-z 0-9 - _",
            ));
        }
        if !payload.get("meta").is_none_or(is_meta) {
            return Err(expected("meta to be an object at most 32 levels deep"));
        }
        let seconds = |name| payload.get(name).and_then(Value::as_u64);
        let expires_at = seconds("exp").ok_or(expected("exp to be whole seconds"))?;
        let not_before = seconds("nbf").ok_or(expected("nbf to be whole seconds"))?;
        if !payload.has_only(&PAYLOAD_MEMBERS) {
            return Err(expected("no unknown members in payload"));
        }

        let note = Note {
            issuer: issuer_key.did(),
            audience,
            space: space.map(Box::from),
            command: command.clone(),
            policy,
            expires_at,
            not_before,
        };
        Ok(UnverifiedNote {
            note,
            issuer_key,
            is_subject_valid,
            signed,
            signature,
        })
    }
}

/// The bytes a note's signature covers (01 §7.1): the note without `sig`, in canonical form.
fn signed_bytes(note: &Object) -> Vec<u8> {
    let mut signed = Vec::new();
    note.write_canonical_without(&["sig"], &mut signed);
    signed
}

/// Signs `payload` and returns the note as JSON. The payload is not validated.
pub fn sign_note(payload: Object, issuer: &SigningKey) -> Value {
    let mut note = Object::from([
        ("type", Value::from(NOTE_TYPE)),
        ("payload", Value::from(payload)),
    ]);
    let signature = normalize_s(issuer.sign(&signed_bytes(&note)));
    note.insert("sig", base64url::encode(&signature));
    note.into()
}

/// Whether `value` is a valid `meta` for a note or a role's grant (01 §7.1).
pub fn is_meta(value: &Value) -> bool {
    value.as_object().is_some() && is_within_literal_depth(value)
}

/// The id in a subject of the form `space:<id>` (01 §7.2).
fn subject_space(subject: &str) -> Option<&str> {
    let id = subject.strip_prefix("space:")?;
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._~-".contains(&byte);
    ((1..=MAX_SUBJECT_SPACE).contains(&id.len()) && id.bytes().all(is_allowed)).then_some(id)
}

/// Whether `nonce` is valid for a note or a role's grant: 1 to 64 base64url characters (01 §7.1).
pub fn is_nonce(nonce: &str) -> bool {
    (1..=MAX_NONCE_LENGTH).contains(&nonce.len()) && is_base64url(nonce, nonce.len())
}

/// Parses a DID, skipping the point check if it equals the already validated `known`.
fn parse_did_with_hint(text: &str, known: Option<&Did>) -> Option<Did> {
    let did = Did::parse_unchecked(text).ok()?;
    if Some(&did) == known {
        return Some(did);
    }
    Did::parse(text).ok()
}

fn expected(expected: &'static str) -> NoteShapeError {
    NoteShapeError { expected }
}
