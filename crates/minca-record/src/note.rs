//! Notes: an account lets one key act for it (01 §7).

use thiserror::Error;

use crate::base64url::{self, is_base64url};
use crate::command::{covers, is_command};
use crate::did::Did;
use crate::json::{Object, Text, Value};
use crate::policy::{Policy, is_within_literal_depth};
use crate::required::Required;
use crate::signature::{PublicKey, Signature, normalize_s, parse_signature};
use crate::signing::SigningKey;

/// A note's `type`.
pub const NOTE_TYPE: &str = "minca/ucan/dlg@1";
/// The largest a note may be, in bytes of its canonical form.
pub const GREATEST_NOTE: usize = 16_384;
/// The longest a note's `nonce` may be.
pub const GREATEST_NONCE: usize = 64;
/// The longest space id in a note's `sub`, in characters.
const MAX_SUBJECT_SPACE: usize = 128;

/// Why a note doesn't check out: the first step of 01 §7.5 that fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum NoteError {
    /// It is not formed as 01 §7.1 says.
    #[error(transparent)]
    Shape(#[from] NoteShapeError),
    /// Its subject is an account other than its issuer.
    #[error("note: expected sub to be iss or space:<id>")]
    Subject,
    /// It is for another key.
    #[error("note: expected aud to be the key that presents the note")]
    Audience,
    /// Its signature doesn't verify under `iss`, or has a high `s`.
    #[error("note: the signature is invalid or not in low-S form")]
    Signature,
}

/// What in a note is not formed as 01 §7.1 says.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("note: expected {expected}")]
pub struct NoteShapeError {
    /// What should be there.
    pub expected: &'static str,
}

/// A verified note: well-formed, about its issuer or one space, and signed by its issuer.
/// Its time bounds are checked separately, by [`Note::in_time`].
#[derive(Clone, Debug, PartialEq)]
pub struct Note {
    issuer: Did,
    audience: Did,
    /// The only space the note applies in; `None` if it is about the whole account.
    space: Option<Box<str>>,
    command: Text,
    policy: Policy,
    expires: u64,
    not_before: u64,
}

/// A note of the right form, of which nothing else was checked.
#[derive(Clone, Debug)]
pub struct UnverifiedNote {
    note: Note,
    issuer_key: PublicKey,
    is_subject_valid: bool,
    signed: Vec<u8>,
    signature: Signature,
}

impl Note {
    /// Checks a note shown by the key `author`, in the order of 01 §7.5. No time is read.
    pub fn check(value: &Value, author: &Did) -> Result<Note, NoteError> {
        UnverifiedNote::read_shown_by(value, Some(author))?.verify(author)
    }

    /// The account the note's audience speaks for: the note's issuer.
    pub fn root(&self) -> Did {
        self.issuer
    }

    /// Whether the note delegates the whole account, with command `/` and no policy (04 §5.2).
    pub fn is_unrestricted(&self) -> bool {
        self.space.is_none() && self.command.as_str() == Some("/") && self.policy.is_empty()
    }

    /// The key that may act.
    pub fn audience(&self) -> Did {
        self.audience
    }

    /// Whether the note is in time at `at`, whole seconds since 1970 (01 §7.6).
    pub fn in_time(&self, at: u64) -> bool {
        (self.not_before..self.expires).contains(&at)
    }

    /// Whether the note satisfies `required` (01 §7.5). Time bounds are not checked.
    pub fn grants(&self, required: &Required<'_>) -> bool {
        (self.space.is_none() || self.space.as_deref() == required.space)
            && covers(&self.command, required.command)
            && self.policy.holds(&required.arguments)
    }
}

impl UnverifiedNote {
    /// Checks a note's form (01 §7.5, step 1).
    pub fn read(value: &Value) -> Result<UnverifiedNote, NoteShapeError> {
        UnverifiedNote::read_shown_by(value, None)
    }

    /// The account that issued it, if it checks out.
    pub fn issuer(&self) -> Did {
        self.note.issuer
    }

    /// Checks the rest: its subject, that its audience is `author`, and its signature.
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

    /// Knowing `author`, whose point was checked already, saves a square root.
    fn read_shown_by(
        value: &Value,
        author: Option<&Did>,
    ) -> Result<UnverifiedNote, NoteShapeError> {
        let note = value.as_object().ok_or(expected("an object"))?;
        let of_type = note
            .get("type")
            .is_some_and(|kind| kind.as_text().is_some_and(|kind| kind == NOTE_TYPE));
        let (Some(payload), Some(sig), true, 3) = (
            note.get("payload").and_then(Value::as_object),
            note.get("sig"),
            of_type,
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
        if size > GREATEST_NOTE {
            return Err(expected("at most 16384 bytes"));
        }

        let required = |name: &str| payload.get(name).and_then(Value::as_text);
        let issuer = payload
            .get("iss")
            .and_then(Value::as_str)
            .ok_or(expected("iss to be a P-256 DID"))?;
        let issuer_key = PublicKey::parse(issuer).map_err(|_| expected("iss to be a P-256 DID"))?;
        let audience = payload
            .get("aud")
            .and_then(Value::as_str)
            .and_then(|audience| parse_knowing(audience, author))
            .ok_or(expected("aud to be a P-256 DID"))?;
        let subject = payload.get("sub").and_then(Value::as_str);
        let space = subject.and_then(subject_space);
        let is_subject_valid = space.is_some()
            || subject
                .and_then(|subject| parse_knowing(subject, Some(&issuer_key.did())))
                .ok_or(expected("sub to be a P-256 DID or space:<id>"))?
                == issuer_key.did();
        let command = required("cmd")
            .filter(|cmd| is_command(cmd))
            .ok_or(expected("cmd to be a command path"))?;
        let policy = payload
            .get("pol")
            .and_then(|policy| Policy::read(policy).ok())
            .ok_or(expected("pol to be a policy"))?;
        if !required("nonce").is_some_and(is_nonce) {
            return Err(expected(
                "nonce to be 1 to 64 characters of A-Z a-z 0-9 - _",
            ));
        }
        if !payload.get("meta").is_none_or(is_meta) {
            return Err(expected("meta to be an object at most 32 levels deep"));
        }
        let seconds = |name| payload.get(name).and_then(Value::whole_number);
        let expires = seconds("exp").ok_or(expected("exp to be whole seconds"))?;
        let not_before = seconds("nbf").ok_or(expected("nbf to be whole seconds"))?;
        if payload.iter().any(|(name, _)| !is_payload_member(name)) {
            return Err(expected("no unknown members in payload"));
        }

        let note = Note {
            issuer: issuer_key.did(),
            audience,
            space: space.map(Box::from),
            command: command.clone(),
            policy,
            expires,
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

/// Signs a note over `payload`, as a member does: the note as JSON has it. Nothing of the payload
/// is checked; a reader will.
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

fn is_payload_member(name: &Text) -> bool {
    const MEMBERS: [&str; 9] = [
        "iss", "aud", "sub", "cmd", "pol", "nonce", "meta", "exp", "nbf",
    ];
    MEMBERS.iter().any(|member| name == member)
}

fn is_nonce(nonce: &Text) -> bool {
    let of_the_alphabet = |nonce: &str| is_base64url(nonce, nonce.len());
    (1..=GREATEST_NONCE).contains(&nonce.utf16_len()) && nonce.as_str().is_some_and(of_the_alphabet)
}

/// Reads a DID that may well be `known`, whose point needn't be checked again.
fn parse_knowing(text: &str, known: Option<&Did>) -> Option<Did> {
    let did = Did::parse_unchecked(text).ok()?;
    if Some(&did) == known {
        return Some(did);
    }
    Did::parse(text).ok()
}

fn expected(expected: &'static str) -> NoteShapeError {
    NoteShapeError { expected }
}
