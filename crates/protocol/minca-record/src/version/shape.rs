//! Parses a version and checks its shape, that is, its structure and size (02 §4.6).

use super::body::EncodedBody;
use super::links::are_links;
use super::record_key::is_record_key;
use super::{Chain, LogPosition, UNSIGNED, Version};
use crate::crypto::content_id::ContentId;
use crate::crypto::hash::sha256_of_parts;
use crate::identity::signature::{Signature, parse_signature};
use crate::json::{Object, Text, Value};

/// Maximum nesting depth of a version, counting the version itself as 1. The protocol has no limit
/// (02 §10). This one leaves room for the enclosing message within
/// [`MAX_MESSAGE_DEPTH`](crate::json::MAX_MESSAGE_DEPTH).
pub const MAX_DEPTH: usize = 120;

/// Maximum size of a version's canonical form. The protocol has no limit (02 §10). This one fits in
/// a 16 MiB message.
pub const MAX_VERSION_BYTES: usize = 15 << 20;

/// Maximum number of heads in `seen` (03 §3.2).
pub const MAX_SEEN: usize = 64;

/// Initial buffer capacity. It fits the signed part of most versions, including the note.
const SIGNED_PART_CAPACITY: usize = 2048;

/// Maximum length of `bodyHash`, `log.prev` or an entry of `seen`, in UTF-16 code units.
const MAX_REFERENCE: usize = 128;

/// Why a JSON value is not a well-formed version. Reports the first check of 02 §4.6 that failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ShapeError {
    /// The value is not an object.
    #[error("a version must be a JSON object")]
    NotObject,
    /// The version is nested too deeply.
    #[error("a version must be nested at most {MAX_DEPTH} levels deep, got {0}")]
    TooDeep(usize),
    /// The version is too large.
    #[error("a version must be at most {MAX_VERSION_BYTES} bytes in canonical form, got {0}")]
    TooLarge(usize),
    /// `id` is not a content id.
    #[error("`id` must be a content id")]
    Id,
    /// `author` is not a string.
    #[error("`author` must be a string")]
    Author,
    /// `collection` is not a string, or has a lone surrogate. Peers cannot store such a name,
    /// because their store keys hold it percent-encoded (05 §10).
    #[error("`collection` must be a string without lone surrogates")]
    Collection,
    /// `createdAt` is not a string.
    #[error("`createdAt` must be a string")]
    CreatedAt,
    /// `key` is not a valid record key.
    #[error("`key` must be 1 to 128 of the characters a-z, 0-9, `:`, `.`, `_` and `-`")]
    Key,
    /// `seq` is not an integer in range.
    #[error("`seq` must be an integer from 0 to 2^53 - 1")]
    Seq,
    /// `prev` and `genesis` are invalid or inconsistent with `seq`.
    #[error(
        "`prev` and `genesis` must be absent when `seq` is 0, and otherwise must both be ids of other versions"
    )]
    Chain,
    /// `seen` is malformed or too long.
    #[error(
        "`seen` must be a list of at most {MAX_SEEN} strings of 1 to {MAX_REFERENCE} characters"
    )]
    Seen,
    /// `deleted` or `retain` is present but not `true`.
    #[error("`deleted` and `retain` must be `true` or absent")]
    Flag,
    /// `body` and `bodyHash` are inconsistent with `deleted`.
    #[error(
        "a deletion must have no `bodyHash` and a null or absent `body`; any other version must \
         have a `bodyHash` of 1 to {MAX_REFERENCE} characters"
    )]
    Body,
    /// `links` is malformed or too long.
    #[error("`links` must be a list of at most 32 objects with exactly `rel` and `to`")]
    Links,
    /// `log` is missing or malformed.
    #[error(
        "`log` must be an object with an integer `n` from 0 to 2^53 - 1 and, unless `n` is 0, a \
         `prev` of 1 to {MAX_REFERENCE} characters that is not the version's own id; no other \
         member is allowed"
    )]
    Log,
    /// `proof` is not an object.
    #[error("`proof` must be an object")]
    Proof,
    /// `signature` is not 64 bytes in canonical base64url.
    #[error("`signature` must be 64 bytes as base64url: 86 characters, no padding")]
    SignatureForm,
}

impl ShapeError {
    /// The protocol's reason code (02 §4.6).
    pub fn reason(&self) -> &'static str {
        match self {
            ShapeError::NotObject => "not-object",
            ShapeError::TooDeep(_) => "too-deep",
            ShapeError::TooLarge(_) => "too-large",
            ShapeError::Id => "bad-id",
            ShapeError::Author => "bad-author",
            ShapeError::Collection => "bad-collection",
            ShapeError::CreatedAt => "bad-created-at",
            ShapeError::Key => "bad-key",
            ShapeError::Seq => "bad-seq",
            ShapeError::Chain => "bad-chain",
            ShapeError::Seen => "bad-seen",
            ShapeError::Flag => "bad-flag",
            ShapeError::Body => "bad-body",
            ShapeError::Links => "bad-links",
            ShapeError::Log => "bad-log",
            ShapeError::Proof => "bad-proof",
            ShapeError::SignatureForm => "bad-signature-form",
        }
    }
}

/// Whether `log` is required (check 16 of 02 §4.6). A version of a space must have a `log`. A loose
/// version must not, which is checked separately.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum LogRule {
    Required,
    Ignored,
}

/// Runs the checks of 02 §4.6 in order.
pub(super) fn parse(value: Value, log_rule: LogRule) -> Result<Version, ShapeError> {
    let object = value.into_object().ok_or(ShapeError::NotObject)?;
    let depth = object.depth();
    if depth > MAX_DEPTH {
        return Err(ShapeError::TooDeep(depth));
    }
    let mut signed_part = Vec::with_capacity(SIGNED_PART_CAPACITY);
    object.write_canonical_without(&UNSIGNED, &mut signed_part);
    let encoded_body = object.get("body").map(EncodedBody::new);
    let body_size = encoded_body.as_ref().map_or(0, |body| body.json.len());
    let size = canonical_size(&object, &signed_part, body_size);
    if size > MAX_VERSION_BYTES {
        return Err(ShapeError::TooLarge(size));
    }

    let id = object
        .get("id")
        .and_then(ContentId::from_json)
        .ok_or(ShapeError::Id)?;
    let author = object
        .get("author")
        .and_then(Value::as_text)
        .cloned()
        .ok_or(ShapeError::Author)?;
    let collection = object.str_member("collection");
    let collection = collection.ok_or(ShapeError::Collection)?.into();
    let created_at = object.get("createdAt").and_then(Value::as_text);
    let created_at = created_at.ok_or(ShapeError::CreatedAt)?.clone();
    let key = key(&object).ok_or(ShapeError::Key)?;
    let seq = object
        .get("seq")
        .and_then(Value::as_u64)
        .ok_or(ShapeError::Seq)?;
    let chain = chain(&object, seq, id)?;
    let seen = seen(&object)?;
    let deleted = flag(&object, "deleted")?;
    let retain = flag(&object, "retain")?;
    check_body(&object, deleted)?;
    if object.get("links").is_some_and(|links| !are_links(links)) {
        return Err(ShapeError::Links);
    }
    let log = match log_rule {
        LogRule::Required => log(&object, id).ok_or(ShapeError::Log)?,
        LogRule::Ignored => LogPosition { n: 0, prev: None },
    };
    if object
        .get("proof")
        .is_some_and(|proof| proof.as_object().is_none())
    {
        return Err(ShapeError::Proof);
    }
    let signature = signature(&object).ok_or(ShapeError::SignatureForm)?;

    Ok(Version {
        object,
        signed_part,
        encoded_body,
        id,
        author,
        collection,
        key,
        created_at,
        seq,
        chain,
        seen,
        retain,
        deleted,
        log,
        signature,
    })
}

/// Computes the size of the full canonical form without serializing it again. Each unsigned member
/// adds its quoted name, a colon, its value and a comma.
fn canonical_size(object: &Object, signed_part: &[u8], body_size: usize) -> usize {
    let mut size = signed_part.len();
    let mut members = 0;
    for name in UNSIGNED {
        let value_size = match (name, object.get(name)) {
            (_, None) => continue,
            ("body", Some(_)) => body_size,
            (_, Some(value)) => value.canonical().len(),
        };
        size += name.len() + "\"\":,".len() + value_size;
        members += 1;
    }
    // If there are no signed members, there is one comma fewer.
    if members > 0 && members == object.len() {
        size -= 1;
    }
    size
}

fn key(object: &Object) -> Option<Box<str>> {
    let key = object.str_member("key")?;
    is_record_key(key).then(|| key.into())
}

fn reference_text(value: &Value) -> Option<&Text> {
    let text = value.as_text()?;
    (1..=MAX_REFERENCE)
        .contains(&text.utf16_len())
        .then_some(text)
}

/// Parses `log.prev` or an entry of `seen`. A string that is not a content id is allowed but
/// matches no version, so it is mapped to an id that no version can have: the hash of bytes that
/// are not JSON.
fn reference(value: &Value) -> Option<ContentId> {
    ContentId::from_json(value).or_else(|| {
        let digest = sha256_of_parts(&[b"\0", reference_text(value)?.as_wtf8()]);
        Some(ContentId::from_digest(digest))
    })
}

fn chain(object: &Object, seq: u64, own_id: ContentId) -> Result<Option<Chain>, ShapeError> {
    match (seq, object.get("prev"), object.get("genesis")) {
        (0, None, None) => Ok(None),
        (1.., Some(prev), Some(genesis)) => {
            let prev = other_id(prev, own_id).ok_or(ShapeError::Chain)?;
            let genesis = other_id(genesis, own_id).ok_or(ShapeError::Chain)?;
            Ok(Some(Chain { prev, genesis }))
        }
        _ => Err(ShapeError::Chain),
    }
}

/// Parses an id, rejecting the version's own.
fn other_id(value: &Value, own_id: ContentId) -> Option<ContentId> {
    ContentId::from_json(value).filter(|id| *id != own_id)
}

fn seen(object: &Object) -> Result<Vec<ContentId>, ShapeError> {
    let Some(seen) = object.get("seen") else {
        return Ok(Vec::new());
    };
    let list = seen.as_array().ok_or(ShapeError::Seen)?;
    if list.len() > MAX_SEEN {
        return Err(ShapeError::Seen);
    }
    list.iter()
        .map(|id| reference(id).ok_or(ShapeError::Seen))
        .collect()
}

fn flag(object: &Object, name: &str) -> Result<bool, ShapeError> {
    match object.get(name) {
        None => Ok(false),
        Some(Value::Bool(true)) => Ok(true),
        Some(_) => Err(ShapeError::Flag),
    }
}

fn check_body(object: &Object, deleted: bool) -> Result<(), ShapeError> {
    let is_valid = if deleted {
        let no_content = matches!(object.get("body"), None | Some(Value::Null));
        no_content && object.get("bodyHash").is_none()
    } else {
        object.get("bodyHash").and_then(reference_text).is_some()
    };
    is_valid.then_some(()).ok_or(ShapeError::Body)
}

fn log(object: &Object, own_id: ContentId) -> Option<LogPosition> {
    let log = object.get("log")?.as_object()?;
    let n = log.get("n").and_then(Value::as_u64)?;
    let prev = match (n, log.get("prev"), log.len()) {
        (0, None, 1) => None,
        (1.., Some(prev), 2) => Some(reference(prev).filter(|prev| *prev != own_id)?),
        _ => return None,
    };
    Some(LogPosition { n, prev })
}

fn signature(object: &Object) -> Option<Signature> {
    parse_signature(object.str_member("signature")?).ok()
}
