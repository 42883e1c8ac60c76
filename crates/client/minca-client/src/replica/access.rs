//! Builders for access changes (03 §3.1).
//!
//! Each function returns an ordinary [`Write`] with the change's collection, record key and body.
//! The space's access history decides later whether the author may make the change.

use minca_access::{BOXES, MEMBER_KEYS, join_body, member_key_body, record_keys};
use minca_record::agreement::AgreementPublicKey;
use minca_record::base64url;
use minca_record::content_id::ContentId;
use minca_record::definition::DEFINITION_KEY_PREFIX;
use minca_record::derive::SpaceKey;
use minca_record::did::Did;
use minca_record::json::{Object, Value};

use super::{Role, Write, WriteError};
use crate::model::identity::randomness::{Randomness, random_bytes};
use crate::model::space::{Space, SpaceError};

/// Assigns a role to an account.
pub fn assign(account: &str, role: &str) -> Write {
    assignment(account, role, true, Object::new())
}

/// Removes a role from an account. An account leaves a role by unassigning itself. Versions covered
/// by `cutoff` keep standing.
pub fn unassign(account: &str, role: &str, cutoff: Object) -> Write {
    assignment(account, role, false, cutoff)
}

fn assignment(account: &str, role: &str, assigned: bool, cutoff: Object) -> Write {
    let key = record_keys::assign(&account.into(), &role.into());
    let body = Object::from([
        ("did", Value::from(account)),
        ("role", Value::from(role)),
        ("assigned", Value::from(assigned)),
    ]);
    access_write("sys.assign", key, with_cutoff(body, cutoff))
}

/// Joins a space with an invite's secret, by assigning the invite's role to `account` (03 §7.3).
pub fn join(space: ContentId, account: &Did, role: &str, secret: &[u8; 32]) -> Write {
    let key = record_keys::assign(&account.to_string().into(), &role.into());
    access_write("sys.assign", key, join_body(space, account, role, secret))
}

/// Removes an account from the space. An account leaves by removing itself.
pub fn remove(account: &str, cutoff: Object) -> Write {
    let body = with_cutoff(Object::from([("did", account)]), cutoff);
    access_write("sys.remove", record_keys::remove(&account.into()), body)
}

/// Steps down as a founder.
pub fn step_down(account: &str, cutoff: Object) -> Write {
    let body = with_cutoff(Object::from([("did", account)]), cutoff);
    access_write(
        "sys.stepdown",
        record_keys::step_down(&account.into()),
        body,
    )
}

/// Opens an invite to a role, or closes it.
pub fn invite(invite: &str, role: &str, open: bool) -> Write {
    let body = Object::from([
        ("key", Value::from(invite)),
        ("role", Value::from(role)),
        ("open", Value::from(open)),
    ]);
    access_write("sys.invite", record_keys::invite(&invite.into()), body)
}

/// Revokes one of an account's keys.
pub fn revoke(key: &Did, account: &Did, cutoff: Object) -> Write {
    let key = key.to_string();
    let record = record_keys::revoke(&key.as_str().into(), account);
    access_write(
        "sys.revoke",
        record,
        with_cutoff(Object::from([("key", key)]), cutoff),
    )
}

/// Defines or redefines a role. `issuer` is the account that writes the definition.
///
/// # Errors
/// [`SpaceError::Randomness`].
pub fn define_role(
    space: ContentId,
    issuer: &Did,
    role: &Role,
    randomness: &mut dyn Randomness,
) -> Result<Write, SpaceError> {
    let key = record_keys::role(&role.name);
    let mut delegations = Vec::new();
    for grant in &role.grants {
        let mut delegation = grant.to_json();
        delegation.insert("iss", issuer.to_string());
        delegation.insert("aud", key.as_str());
        delegation.insert("sub", format!("space:{space}"));
        delegation.insert("nonce", base64url::encode(&random_bytes::<12>(randomness)?));
        delegations.push(delegation);
    }
    let mut body = role.to_json();
    body.insert("grants", Value::array(delegations));
    Ok(access_write("sys.role", key, body))
}

/// Defines the collection named by the `name` field of `definition` (02 §6.1).
///
/// `name`, `version` and `schema` are required, as in
/// `{"name": "app.note", "version": 1, "schema": {"type": "object"}, "rules": {"final": true}}`.
/// Writing an invalid definition fails with [`WriteError::InvalidDefinition`] or
/// [`WriteError::InvalidSchema`].
pub fn define_collection(definition: Object) -> Write {
    let name = definition.str_member("name").unwrap_or_default();
    let key = format!("{DEFINITION_KEY_PREFIX}{name}");
    access_write("sys.collection", key, definition)
}

/// Sets the space's keepers, given as `(DID, name)` pairs, and the desired number of copies.
pub fn keepers(keepers: &[(&str, &str)], copies: Option<u64>) -> Write {
    let keepers = keepers
        .iter()
        .map(|(did, name)| Object::from([("did", *did), ("name", *name)]));
    let body = Object::from([
        ("keepers", Value::array(keepers)),
        ("copies", copies.map_or(Value::Null, Value::from)),
    ]);
    access_write("sys.keepers", record_keys::KEEPERS.to_owned(), body)
}

/// Sets the space's relays.
pub fn relays(urls: &[&str]) -> Write {
    let body = Object::from([("relays", Value::array(urls.iter().copied()))]);
    access_write("sys.relays", record_keys::RELAYS.to_owned(), body)
}

/// Declares a successor of this space.
pub fn succeed(successor: ContentId) -> Write {
    let body = Object::from([("space", successor.to_string())]);
    access_write("sys.succeed", record_keys::succeed(successor), body)
}

/// Proves that `writer` forked its line. `a` and `b` are the two conflicting versions without their
/// bodies, lower id first (03 §6.5).
pub fn fork(writer: &Did, a: Object, b: Object) -> Write {
    let body = Object::from([("a", a), ("b", b)]);
    access_write("sys.fork", record_keys::fork(writer), body)
}

/// Changes a private space's key to `new` (03 §9.3, steps 2 and 3). Use [`key_box`] to share it
/// with the readers.
///
/// # Errors
/// [`SpaceError::Key`] in a public space, [`WriteError::ChangeKey`] if the device lacks the first
/// key, or [`SpaceError::Randomness`].
pub fn change_key(
    space: &Space,
    new: &SpaceKey,
    randomness: &mut dyn Randomness,
) -> Result<Write, WriteError> {
    let first_key_id = space.constitution().encryption_key_id();
    let first_key_id = first_key_id.ok_or(SpaceError::Key)?;
    let nonce = random_bytes(randomness)?;
    let body = minca_access::change_key(space.id(), new, space.space_keys(), first_key_id, nonce)?;
    Ok(access_write(
        "sys.key",
        record_keys::SPACE_KEY.to_owned(),
        body,
    ))
}

/// Shares a space key with a reader. `sealed` is the output of
/// [`seal_box`](minca_access::seal_box).
pub fn key_box(to: &Did, key_id: &str, by: &Did, sealed: Object) -> Write {
    access_write(BOXES, record_keys::key_box(to, key_id, by), sealed)
}

/// Publishes an account's member key.
pub fn member_key(account: &Did, key: &AgreementPublicKey) -> Write {
    access_write(
        MEMBER_KEYS,
        record_keys::member_key(account),
        member_key_body(key),
    )
}

fn with_cutoff(mut body: Object, cutoff: Object) -> Object {
    if !cutoff.is_empty() {
        body.insert("cutoff", cutoff);
    }
    body
}

fn access_write(collection: &str, key: String, body: Object) -> Write {
    Write::new(collection, Some(key), Some(body.into()))
}
