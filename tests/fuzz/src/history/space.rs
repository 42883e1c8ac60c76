//! Generates a constitution from fuzzer input.

use arbitrary::{Arbitrary, Result, Unstructured};
use minca_record::constitution::Constitution;
use minca_record::content_id::ContentId;
use minca_record::json::{Object, Value};

use super::pool::{ROLES, accounts, grant, read_keys};

/// Generates a constitution that is valid for any input.
pub(super) fn constitution(bytes: &mut Unstructured<'_>) -> Result<Constitution> {
    let shape = u8::arbitrary(bytes)?;
    let is_private = shape & 1 != 0;
    let founders = usize::from(shape >> 1) % 4;
    let roles: Vec<Value> = ROLES[..3]
        .iter()
        .map(|name| role(name, bytes))
        .collect::<Result<_>>()?;

    let mut assigned = Object::new();
    for (index, account) in accounts().iter().enumerate() {
        let mask = u8::arbitrary(bytes)?;
        // Without founders, at least one account needs a role.
        let mask = if founders == 0 && index == 0 {
            mask | 1
        } else {
            mask
        };
        let granted = ROLES[..3].iter().enumerate();
        let granted = granted.filter(|(bit, _)| mask & (1 << bit) != 0);
        let granted: Vec<Value> = granted.map(|(_, role)| Value::from(*role)).collect();
        if !granted.is_empty() {
            assigned.insert(account.to_string(), granted);
        }
    }

    let top = match founders {
        0 => Value::from("none"),
        _ => {
            let founders = accounts()[..founders].iter();
            let founders: Vec<Value> = founders.map(|founder| founder.to_string().into()).collect();
            Value::Object(Object::from([("founders", founders)]))
        }
    };

    let visibility = if is_private { "private" } else { "public" };
    let mut object = Object::from([
        ("minca", Value::from("constitution/1")),
        ("name", "A fuzzed space".into()),
        ("visibility", visibility.into()),
        ("resolver", "strong-remove/1".into()),
        ("top", top),
        ("roles", roles.into()),
        ("createdAt", "2026-01-01T00:00:00.000Z".into()),
        ("nonce", "AAECAwQFBgcICQoL".into()),
    ]);
    if !assigned.is_empty() {
        object.insert("assigned", assigned);
    }
    if is_private {
        object.insert("readKey", read_keys()[0].to_string());
        object.insert("encryptionKeyId", "A".repeat(22));
    }

    let id = ContentId::of(&object.canonical());
    object.insert("id", id.to_string());
    Ok(Constitution::check(object.into()).expect("a valid constitution"))
}

fn role(name: &str, bytes: &mut Unstructured<'_>) -> Result<Value> {
    let mut role = Object::from([("name", Value::from(name))]);
    role.insert("grants", grants(bytes)?);
    let nests: Vec<Value> = nests(name, bytes)?.into_iter().map(Value::from).collect();
    if !nests.is_empty() {
        role.insert("nests", nests);
    }
    Ok(role.into())
}

/// Up to three grants.
pub(super) fn grants(bytes: &mut Unstructured<'_>) -> Result<Vec<Value>> {
    let count = u8::arbitrary(bytes)? % 4;
    (0..count)
        .map(|_| Ok(grant(usize::from(u8::arbitrary(bytes)?))))
        .collect()
}

/// The roles nested in the role named `own`. Cycles through other roles are allowed.
pub(super) fn nests(own: &str, bytes: &mut Unstructured<'_>) -> Result<Vec<&'static str>> {
    let mask = u8::arbitrary(bytes)?;
    let nested = ROLES.iter().enumerate();
    let nested = nested.filter(|(bit, name)| mask & (1 << bit) != 0 && **name != own);
    Ok(nested.map(|(_, name)| *name).collect())
}
