//! Checks that apply only to local writes. Peers store a version that fails them (05 §8), but
//! readers could not use it as its writer intended.

use minca_access::BOXES;
use minca_record::content_id::ContentId;
use minca_record::definition::{
    DEFINITIONS, DefinitionError, DefinitionStatus, is_sealed_body, parse_definition,
};
use minca_record::files::MAX_FILES;
use minca_record::json::{Object, Text, Value};
use minca_record::links::are_links;
use minca_record::record_key::owner_part;
use minca_record::rules::has_rules;
use minca_record::version::{MAX_DEPTH, ShapeError, Version};
use thiserror::Error;

use super::schema::{self, pointer_to};
use super::{Replica, Write, WriteError};
use crate::model::space::{Space, SpaceError};

/// The version itself is one level. Encrypted bodies have the same limit as public ones.
const MAX_BODY_DEPTH: usize = MAX_DEPTH - 1;

/// The reason that readers would not get a body back as it was written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum BodyError {
    /// Arrays and objects are nested more than 119 levels deep.
    #[error("the content must be nested at most {MAX_BODY_DEPTH} levels deep")]
    TooDeep,
    /// A number is infinite or NaN, which would be stored as `null`.
    #[error("the content has a number that is infinite or NaN")]
    NotFinite,
    /// Readers would take the body for a ciphertext (02 §7.2).
    #[error("the content must not have strings named both `sealed` and `keyId` at its top level")]
    ReservedMembers,
}

/// Checks a write before it is encrypted and signed. The version's shape check limits its size.
pub(super) fn check_write(replica: &Replica, write: &Write) -> Result<(), WriteError> {
    if let Some(body) = &write.body {
        check_body(replica.space(), &write.collection, body)?;
        // The shape check cannot see encrypted links, and readers drop all if one is malformed.
        if !are_links(&write.links.clone().into()) {
            return Err(ShapeError::Links.into());
        }
        if write.files.len() > MAX_FILES {
            return Err(WriteError::TooManyFiles);
        }
        if write.collection == DEFINITIONS {
            check_definition(write.key.as_deref().unwrap_or_default(), body)?;
        }
    }
    if has_rules(&write.collection) {
        check_key_is_free(replica, write)?;
        check_against_definition(replica, write)?;
    }
    Ok(())
}

/// Returns whether a version is under a contract, or under an unreadable definition that may have
/// one.
pub(super) fn is_unchecked(replica: &Replica, version: &Version) -> bool {
    has_rules(version.collection())
        && match definition_body(replica, version.collection(), version.seen()) {
            Ok(definition) => definition.as_ref().is_some_and(has_contract),
            Err(_) => true,
        }
}

fn check_body(space: &Space, collection: &str, body: &Value) -> Result<(), BodyError> {
    // Readers test a definition again after they decrypt it. A key box has its own format.
    let is_tested = collection == DEFINITIONS || (!space.seals(collection) && collection != BOXES);
    if is_tested && is_sealed_body(body) {
        return Err(BodyError::ReservedMembers);
    }
    check_value(body, MAX_BODY_DEPTH)
}

fn check_value(value: &Value, levels_left: usize) -> Result<(), BodyError> {
    let check_child = |child| check_value(child, levels_left - 1);
    match value {
        Value::Number(number) if !number.is_finite() => Err(BodyError::NotFinite),
        Value::Array(_) | Value::Object(_) if levels_left == 0 => Err(BodyError::TooDeep),
        Value::Array(elements) => elements.iter().try_for_each(check_child),
        Value::Object(object) => object.iter().try_for_each(|(_, child)| check_child(child)),
        _ => Ok(()),
    }
}

/// Keys are unique in a space, so one of two records with the same key would hide the other
/// (02 §4.1).
fn check_key_is_free(replica: &Replica, write: &Write) -> Result<(), WriteError> {
    let key = write.key.as_deref().filter(|key| owner_part(key).is_some());
    match key.and_then(|key| replica.store.current(key)) {
        Some(current) if current.collection() != write.collection => Err(WriteError::KeyInUse {
            collection: current.collection().to_owned(),
        }),
        _ => Ok(()),
    }
}

fn check_definition(key: &str, body: &Value) -> Result<(), WriteError> {
    let Err(error) = parse_definition(key, body) else {
        return Ok(());
    };
    let schema = body.as_object().and_then(|body| body.get("schema"));
    let schema = schema.filter(|_| error == DefinitionError::Schema);
    Err(match schema.and_then(find_invalid_keyword) {
        Some(path) => WriteError::InvalidSchema { path },
        None => WriteError::InvalidDefinition(error),
    })
}

/// Returns a JSON Pointer to the first part of a schema that is outside the dialect.
fn find_invalid_keyword(schema: &Value) -> Option<String> {
    let Some(schema) = schema.as_object() else {
        return Some(String::new());
    };
    schema.iter().find_map(|(keyword, argument)| {
        let rest = match (keyword.as_str(), argument) {
            (Some("items"), _) => find_invalid_keyword(argument),
            (Some("properties"), Value::Object(properties)) => properties
                .iter()
                .find_map(|(name, schema)| Some(pointer_to(name) + &find_invalid_keyword(schema)?)),
            _ => (!is_in_dialect(keyword, argument)).then(String::new),
        };
        Some(pointer_to(keyword) + &rest?)
    })
}

/// Parses a definition that has only this keyword, so that the dialect is specified in one place.
fn is_in_dialect(keyword: &Text, argument: &Value) -> bool {
    let schema = Object::from([(keyword.clone(), argument.clone())]);
    let definition = Object::from([
        ("name", Value::from("app.probe")),
        ("version", 1_u32.into()),
        ("schema", schema.into()),
    ]);
    parse_definition("collection:app.probe", &definition.into()).is_ok()
}

fn check_against_definition(replica: &Replica, write: &Write) -> Result<(), WriteError> {
    let seen = write.seen.clone();
    let seen = seen.unwrap_or_else(|| replica.heads(&write.collection));
    let Some(definition) = definition_body(replica, &write.collection, &seen)? else {
        return Ok(());
    };
    if has_contract(&definition) {
        return Err(WriteError::Contract);
    }
    if let (Some(schema), Some(body)) = (definition.get("schema"), &write.body) {
        schema::validate(schema, body)?;
    }
    Ok(())
}

/// Returns the body of the definition in force as of `seen`. Fails if this device cannot read it.
fn definition_body(
    replica: &Replica,
    collection: &str,
    seen: &[ContentId],
) -> Result<Option<Object>, WriteError> {
    let space = replica.space();
    let (status, body) =
        replica
            .gatekeeper()
            .definition_with_body(collection, seen, &replica.store);
    match status {
        DefinitionStatus::Valid(..) => Ok(body),
        // The gatekeeper refuses a version under contested definitions.
        DefinitionStatus::Absent | DefinitionStatus::Contested => Ok(None),
        DefinitionStatus::Unreadable if space.is_private() && space.current_key().is_none() => {
            Err(SpaceError::CurrentKeyMissing.into())
        }
        DefinitionStatus::Unreadable => Err(WriteError::DefinitionUnreadable),
    }
}

/// Returns whether a definition has a contract. `{}` and `{"check": []}` count as none (02 §6.1).
fn has_contract(definition: &Object) -> bool {
    match definition.get("contract") {
        None => false,
        Some(Value::Object(contract)) => contract
            .iter()
            .any(|(name, value)| name != "check" || value.as_array() != Some(&[])),
        Some(_) => true,
    }
}
