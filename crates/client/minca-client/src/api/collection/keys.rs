//! Derives record keys from names. Both kinds use the HMAC of `onePer` (02 §7.3), so that the host
//! of a private space cannot test a guessed name.

use minca_record::definition::KeyPart;
use minca_record::did::Did;
use minca_record::json::Object;
use minca_record::one_per::derived_key;

use crate::replica::{Replica, WriteError};

/// Returns the key that only `account` can create.
pub(super) fn owned(
    replica: &Replica,
    collection: &str,
    account: &Did,
    name: &str,
) -> Result<String, WriteError> {
    let parts = [KeyPart::Author, KeyPart::Field("@name".into())];
    let key = derive(
        replica,
        collection,
        &parts,
        account,
        Object::from([("@name", name)]),
    )?;
    // The prefix `one:` is reserved for collections that have the rule (02 §4.1).
    let key = key.replacen(".one:", ".name:", 1);
    Ok(replica.live_key_of(account, collection, &key))
}

/// Returns the key of the record whose single `onePer` field is `name`.
pub(super) fn shared(
    replica: &Replica,
    collection: &str,
    name: &str,
) -> Result<String, WriteError> {
    let seen = replica.heads(collection);
    let status = replica
        .gatekeeper()
        .definition(collection, &seen, replica.store());
    let parts = status
        .definition()
        .and_then(|definition| definition.rules.one_per.as_deref());
    let Some(parts @ [KeyPart::Field(field)]) = parts else {
        return Err(WriteError::NoSharedKeys);
    };
    let account = replica.device().account().did();
    let fields = Object::from([(field.clone(), name)]);
    let key = derive(replica, collection, parts, &account, fields)?;
    Ok(replica.live_key_of(&account, collection, &key))
}

fn derive(
    replica: &Replica,
    collection: &str,
    parts: &[KeyPart],
    account: &Did,
    fields: Object,
) -> Result<String, WriteError> {
    let secret = replica
        .space()
        .one_per_key()
        .ok_or(WriteError::FirstKeyMissing)?;
    derived_key(
        &secret,
        collection,
        parts,
        &account.to_string(),
        &fields.into(),
        &[],
    )
    .ok_or(WriteError::NoOnePerKey)
}
