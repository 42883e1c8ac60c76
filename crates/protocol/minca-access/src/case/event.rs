//! Parses the events in a JSON test case.

use minca_record::command::is_command;
use minca_record::constitution::{MAX_GRANTS, is_role_name, is_title, parse_nests};
use minca_record::content_id::ContentId;

use super::error::CaseError;
use super::reader::ObjectReader;
use crate::event::cutoff::Cutoff;
use crate::event::parse::MAX_KEY_ID_LEN;
use crate::event::{Event, Grant, Kind, RoleDefinition};
use crate::event::{keepers, record_keys, relays};

/// Parses one event of `space`.
pub(super) fn parse_event(reader: &ObjectReader<'_>, space: ContentId) -> Result<Event, CaseError> {
    let root = reader.did("root")?;
    let kind = parse_kind(reader, space)?;
    let key = reader.str("key")?;
    if key != record_keys::for_change(&kind, &root) {
        return Err(reader.mismatch("key", "the record key derived from the event's fields"));
    }
    Ok(Event {
        id: reader.id("id")?,
        key: key.into(),
        root,
        author: reader.did("author")?,
        seen: reader.ids("seen")?,
        log_position: reader.log_position("n")?,
        cutoff: parse_cutoff(reader, &kind)?,
        kind,
    })
}

fn parse_kind(reader: &ObjectReader<'_>, space: ContentId) -> Result<Kind, CaseError> {
    Ok(match reader.str("kind")? {
        "role" => Kind::Role(parse_role(reader)?),
        "assign" => Kind::Assign {
            did: reader.did_key("did")?.clone(),
            role: reader.text("role")?.clone(),
            assigned: reader.boolean("assigned")?,
            via_invite: match reader.optional("viaInvite") {
                None => None,
                Some(_) => Some(reader.did("viaInvite")?),
            },
        },
        "remove" => Kind::Remove {
            did: reader.text("did")?.clone(),
        },
        "invite" => Kind::Invite {
            invite_key: reader.text("inviteKey")?.clone(),
            role: reader.text("role")?.clone(),
            open: reader.boolean("open")?,
        },
        "revoke" => Kind::Revoke {
            target: reader.did_key("target")?.clone(),
        },
        "definition" => Kind::Definition {
            name: reader.str("name")?.into(),
            deleted: reader.boolean("deleted")?,
        },
        "key" => parse_key_change(reader)?,
        "relays" => relays::parse_body(reader.as_object())
            .map_err(|_| reader.mismatch("relays", "an array of at most 8 strings"))?,
        "keepers" => keepers::parse_body(reader.as_object()).map_err(|_| {
            reader.mismatch("keepers", "at most 16 keepers, and copies null or 1 to 16")
        })?,
        "fork" => Kind::Fork {
            writer: reader.did("writer")?,
            collection: reader.str("collection")?.into(),
            from: reader.log_position("from")?,
        },
        "stepdown" => Kind::StepDown {
            did: reader.text("did")?.clone(),
        },
        "succeed" => Kind::Succeed {
            space: parse_successor(reader, space)?,
        },
        _ => return Err(reader.mismatch("kind", "a kind of event (03 §3.1)")),
    })
}

/// Kinds that do not support a cutoff must have an empty one.
fn parse_cutoff(reader: &ObjectReader<'_>, kind: &Kind) -> Result<Cutoff, CaseError> {
    let malformed = || {
        reader.mismatch(
            "cutoff",
            "a map of keys to collections to at most 1024 positions",
        )
    };
    let cutoff = Cutoff::from_body(reader.as_object()).map_err(|_| malformed())?;
    let supports_cutoff = matches!(
        kind,
        Kind::Assign { .. } | Kind::Remove { .. } | Kind::Revoke { .. } | Kind::StepDown { .. }
    );
    if supports_cutoff || cutoff.is_empty() {
        Ok(cutoff)
    } else {
        Err(reader.mismatch("cutoff", "an empty object, because this kind has no cutoff"))
    }
}

fn parse_role(reader: &ObjectReader<'_>) -> Result<RoleDefinition, CaseError> {
    let name = reader.str("name")?;
    if !is_role_name(name) {
        return Err(reader.mismatch("name", "the name of a role"));
    }

    let title = match reader.optional("title") {
        None => None,
        Some(_) => Some(reader.text("title")?.clone()),
    };
    if !title.as_ref().is_none_or(is_title) {
        return Err(reader.mismatch("title", "a string of at most 80 characters"));
    }

    let grants: Vec<Grant> = reader
        .objects("grants")?
        .map(|entry| parse_grant(&entry?))
        .collect::<Result<_, _>>()?;
    if grants.len() > MAX_GRANTS {
        return Err(reader.mismatch("grants", "at most 64 grants"));
    }

    let nests = match reader.optional("nests") {
        None => Vec::new(),
        Some(nests) => parse_nests(nests, name)
            .ok_or_else(|| reader.mismatch("nests", "at most 16 names of other roles"))?,
    };

    Ok(RoleDefinition {
        name: name.into(),
        title,
        grants,
        nests,
    })
}

fn parse_grant(reader: &ObjectReader<'_>) -> Result<Grant, CaseError> {
    if !is_command(reader.text("cmd")?) {
        return Err(reader.mismatch("cmd", "a command path"));
    }
    Grant::from_json(reader.as_object()).ok_or_else(|| reader.mismatch("pol", "a policy"))
}

fn parse_key_change(reader: &ObjectReader<'_>) -> Result<Kind, CaseError> {
    let key_id = reader.text("keyId")?;
    if key_id.utf16_len() > MAX_KEY_ID_LEN {
        return Err(reader.mismatch("keyId", "a string of at most 64 characters"));
    }
    Ok(Kind::Key {
        key_id: key_id.clone(),
        read_key: reader.did_key("readKey")?.clone(),
    })
}

fn parse_successor(
    reader: &ObjectReader<'_>,
    own_space: ContentId,
) -> Result<ContentId, CaseError> {
    let space = reader.id("space")?;
    if space == own_space {
        return Err(reader.mismatch("space", "the id of another space"));
    }
    Ok(space)
}
