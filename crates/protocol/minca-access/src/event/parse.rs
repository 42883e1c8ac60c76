//! Parses a version in an access collection into an event (03 §3.3).

use minca_record::content_id::ContentId;
use minca_record::definition::is_sealed_body;
use minca_record::fork::judge_pair;
use minca_record::json::{Object, Value};
use minca_record::requirement::{ACCESS_COLLECTIONS, DEFINITIONS};
use minca_record::version::VerifiedVersion;

use super::cutoff::Cutoff;
use super::error::EventError;
use super::fields::{boolean, did_key, text};
use super::join::SignatureCheck;
use super::{Event, Kind};
use super::{join, keepers, record_keys, relays, role};

/// The maximum length of a space key id, in UTF-16 code units.
pub const MAX_KEY_ID_LEN: usize = 64;

/// Parses a version of `space` into an event.
///
/// The version must have passed steps 1 to 6 of 02 §9 in that space. Its signature, body hash and
/// note are not checked again.
///
/// # Errors
/// Why the version yields no event. If several reasons apply, any of them may be returned.
pub fn parse_event(verified: &VerifiedVersion, space: ContentId) -> Result<Event, EventError> {
    parse_version(verified, space, SignatureCheck::Verify)
}

/// Like [`parse_event`], for a version that the caller has already validated and stored. Skips
/// verification of the invite signature.
///
/// # Errors
/// See [`parse_event`].
pub fn parse_stored_event(
    verified: &VerifiedVersion,
    space: ContentId,
) -> Result<Event, EventError> {
    parse_version(verified, space, SignatureCheck::Skip)
}

fn parse_version(
    verified: &VerifiedVersion,
    space: ContentId,
    signature_check: SignatureCheck,
) -> Result<Event, EventError> {
    let version = &verified.version;
    let name = record_name(version.collection(), version.key()).ok_or(EventError::WrongPrefix)?;
    if !version.retain() {
        return Err(EventError::NotRetained);
    }

    let (kind, cutoff) = if version.collection() == DEFINITIONS {
        let kind = Kind::Definition {
            name: name.into(),
            deleted: version.deleted(),
        };
        (kind, Cutoff::default())
    } else {
        parse_change(verified, space, signature_check)?
    };
    // The replay takes an event's collection from its kind, so the two must never differ.
    if kind.collection() != version.collection() {
        return Err(EventError::WrongPrefix);
    }

    Ok(Event {
        id: version.id(),
        key: version.key().into(),
        root: verified.root,
        author: verified.author,
        seen: version.seen().to_vec(),
        log_position: version.log().n,
        cutoff,
        kind,
    })
}

/// The part of `key` after its prefix, which is `name:` in the access collection `sys.name`.
fn record_name<'a>(collection: &str, key: &'a str) -> Option<&'a str> {
    let (prefix, name) = key.split_once(':')?;
    let has_prefix = collection.strip_prefix("sys.") == Some(prefix);
    (has_prefix && ACCESS_COLLECTIONS.contains(&collection)).then_some(name)
}

/// Parses the body of any access version other than a collection definition.
fn parse_change(
    verified: &VerifiedVersion,
    space: ContentId,
    signature_check: SignatureCheck,
) -> Result<(Kind, Cutoff), EventError> {
    let version = &verified.version;
    if version.deleted() {
        return Err(EventError::Deleted);
    }
    let body = version.body().ok_or(EventError::InvalidBody)?;
    if is_sealed_body(body) {
        return Err(EventError::Sealed);
    }
    let body = body.as_object().ok_or(EventError::InvalidBody)?;

    let cutoff = match version.collection() {
        "sys.assign" | "sys.remove" | "sys.revoke" | "sys.stepdown" => Cutoff::from_body(body)?,
        "sys.role" | "sys.invite" | "sys.succeed" => Cutoff::require_absent(body)?,
        // The other kinds ignore a cutoff, but it must still be well-formed.
        _ => Cutoff::from_body(body).map(|_| Cutoff::default())?,
    };

    let kind = match version.collection() {
        "sys.role" => {
            let definition = role::parse_body(body, &verified.root, space);
            Kind::Role(definition.ok_or(EventError::InvalidRoleDefinition)?)
        }
        "sys.assign" => {
            let kind = parse_assign(body, version.key(), space, signature_check)?;
            return Ok((kind, cutoff));
        }
        "sys.remove" => Kind::Remove {
            did: text(body, "did")?,
        },
        "sys.invite" => Kind::Invite {
            invite_key: text(body, "key")?,
            role: text(body, "role")?,
            open: boolean(body, "open")?,
        },
        "sys.revoke" => Kind::Revoke {
            target: did_key(body, "key")?,
        },
        "sys.key" => parse_key_change(body)?,
        "sys.relays" => relays::parse_body(body)?,
        "sys.keepers" => keepers::parse_body(body)?,
        "sys.fork" => parse_fork(body, space)?,
        "sys.stepdown" => Kind::StepDown {
            did: text(body, "did")?,
        },
        "sys.succeed" => parse_succeed(body, space)?,
        _ => return Err(EventError::WrongPrefix),
    };

    if version.key() != record_keys::for_change(&kind, &verified.root) {
        return Err(EventError::KeyMismatch);
    }
    Ok((kind, cutoff))
}

/// Checks the record key first, because verifying the signature is expensive.
fn parse_assign(
    body: &Object,
    key: &str,
    space: ContentId,
    signature_check: SignatureCheck,
) -> Result<Kind, EventError> {
    let did = did_key(body, "did")?;
    let role = text(body, "role")?;
    let assigned = boolean(body, "assigned")?;
    if key != record_keys::assign(&did, &role) {
        return Err(EventError::KeyMismatch);
    }
    let via_invite = join::parse_invite(body, space, &did, signature_check)?;
    Ok(Kind::Assign {
        did,
        role,
        assigned,
        via_invite,
    })
}

fn parse_key_change(body: &Object) -> Result<Kind, EventError> {
    let key_id = text(body, "keyId")?;
    if key_id.utf16_len() > MAX_KEY_ID_LEN {
        return Err(EventError::InvalidField);
    }
    let read_key = did_key(body, "readKey")?;
    Ok(Kind::Key { key_id, read_key })
}

fn parse_fork(body: &Object, space: ContentId) -> Result<Kind, EventError> {
    let member = |name| body.get(name).unwrap_or(&Value::Null);
    let proof =
        judge_pair(member("a"), member("b"), space).map_err(EventError::InvalidForkProof)?;
    Ok(Kind::Fork {
        writer: proof.writer,
        collection: proof.collection,
        from: proof.from,
    })
}

fn parse_succeed(body: &Object, own_space: ContentId) -> Result<Kind, EventError> {
    match body.get("space").and_then(ContentId::from_json) {
        Some(space) if space != own_space => Ok(Kind::Succeed { space }),
        _ => Err(EventError::InvalidField),
    }
}
