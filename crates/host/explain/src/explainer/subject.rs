//! Describes the subject of an access change: accounts, keys, roles, collections and spaces. No
//! other part of its body is exposed.

use minca_access::Kind;
use minca_record::json::{Object, Text, Value};

use crate::sanitize::{sanitize, sanitize_text};

/// The subject of a change as JSON, using the event's field names (03 §3.3).
pub(super) fn subject_json(kind: &Kind) -> Object {
    let account = |did: &Text| ("did", Value::from(did.clone()));
    match kind {
        Kind::Role(role) => Object::from([("name", &*role.name)]),
        Kind::Assign {
            did,
            role,
            assigned,
            via_invite,
        } => {
            let mut subject = Object::from([
                account(did),
                ("role", role.clone().into()),
                ("assigned", (*assigned).into()),
            ]);
            if let Some(invite) = via_invite {
                subject.insert("viaInvite", invite.to_string());
            }
            subject
        }
        Kind::Remove { did } | Kind::StepDown { did } => Object::from([account(did)]),
        Kind::Invite {
            invite_key,
            role,
            open,
        } => Object::from([
            ("inviteKey", Value::from(invite_key.clone())),
            ("role", role.clone().into()),
            ("open", (*open).into()),
        ]),
        Kind::Revoke { target } => Object::from([("target", target.clone())]),
        Kind::Definition { name, deleted } => Object::from([
            ("name", Value::from(&**name)),
            ("deleted", (*deleted).into()),
        ]),
        Kind::Key { key_id, .. } => Object::from([("keyId", key_id.clone())]),
        Kind::Relays { .. } | Kind::Keepers { .. } => Object::new(),
        Kind::Fork {
            writer,
            collection,
            from,
        } => Object::from([
            ("writer", Value::from(writer.to_string())),
            ("collection", (&**collection).into()),
            ("from", (*from).into()),
        ]),
        Kind::Succeed { space } => Object::from([("space", space.to_string())]),
    }
}

/// Describes a change as the predicate of a sentence, such as "defines the role editor".
pub(super) fn describe_change(kind: &Kind) -> String {
    match kind {
        Kind::Role(role) => format!("defines the role {}", role.name),
        Kind::Assign {
            did,
            role,
            assigned: true,
            via_invite: Some(invite),
        } => format!(
            "gives {} the role {} through the invite {invite}",
            sanitize_text(did),
            sanitize_text(role)
        ),
        Kind::Assign {
            did,
            role,
            assigned: true,
            via_invite: None,
        } => format!(
            "assigns the role {} to {}",
            sanitize_text(role),
            sanitize_text(did)
        ),
        Kind::Assign { did, role, .. } => format!(
            "removes the role {} from {}",
            sanitize_text(role),
            sanitize_text(did)
        ),
        Kind::Remove { did } => format!("removes {}", sanitize_text(did)),
        Kind::Invite {
            invite_key,
            role,
            open,
        } => format!(
            "{} the invite {} for the role {}",
            if *open { "opens" } else { "closes" },
            sanitize_text(invite_key),
            sanitize_text(role)
        ),
        Kind::Revoke { target } => format!("revokes the key {}", sanitize_text(target)),
        Kind::Definition { name, deleted } => format!(
            "{} {}",
            if *deleted {
                "deletes the definition of"
            } else {
                "defines the collection"
            },
            sanitize(name)
        ),
        Kind::Key { key_id, .. } => format!("changes the key to {}", sanitize_text(key_id)),
        Kind::Relays { .. } => "sets the space's relays".to_owned(),
        Kind::Keepers { .. } => "sets the space's keepers".to_owned(),
        Kind::Fork {
            writer,
            collection,
            from,
        } => format!(
            "proves that the line of {writer} in {} forks at position {from}",
            sanitize(collection)
        ),
        Kind::StepDown { did } => format!("ends the founder status of {}", sanitize_text(did)),
        Kind::Succeed { space } => format!("names the space {space} as a successor"),
    }
}
