//! Applies a collection's definition to a new version: derives the `onePer` record key and the
//! topic tags (02 §7.3, §8).

use minca_record::definition::{Definition, DefinitionStatus};
use minca_record::did::Did;
use minca_record::json::Value;
use minca_record::links::Link;
use minca_record::one_per::derived_key;
use minca_record::topics::{TagKey, tags};

use super::{Replica, Write, WriteError};
use crate::model::space::{Space, SpaceError};

/// Returns the definition that applies to this device's next write in `collection`.
pub(super) fn current_definition(replica: &Replica, collection: &str) -> DefinitionStatus {
    let seen = replica.heads(collection);
    let gatekeeper = replica.gatekeeper();
    gatekeeper.definition(collection, &seen, &replica.store)
}

pub(super) fn is_final(status: &DefinitionStatus) -> bool {
    let definition = status.definition();
    definition.is_some_and(|definition| definition.rules.is_final)
}

/// Derives the record key under a `onePer` rule, which is an existing twin's if there is one.
/// Returns `None` without such a rule, or for a delete.
pub(super) fn one_per_key(
    replica: &Replica,
    definition: &Definition,
    write: &Write,
    root: &Did,
) -> Result<Option<String>, WriteError> {
    let (Some(parts), Some(body)) = (&definition.rules.one_per, &write.body) else {
        return Ok(None);
    };
    let secret = replica
        .space()
        .one_per_key()
        .ok_or(WriteError::FirstKeyMissing)?;
    let links = parse_links(write);
    let key = derived_key(
        &secret,
        &write.collection,
        parts,
        &root.to_string(),
        body,
        &links,
    )
    .ok_or(WriteError::NoOnePerKey)?;
    Ok(Some(replica.live_key_of(root, &write.collection, &key)))
}

/// Computes the tags that the definition's topics require.
pub(super) fn required_tags(
    space: &Space,
    definition: &Definition,
    write: &Write,
) -> Result<Vec<Value>, WriteError> {
    let Some(body) = write
        .body
        .as_ref()
        .filter(|_| !definition.topics.is_empty())
    else {
        return Ok(Vec::new());
    };
    let key = match (space.is_private(), space.current_key()) {
        (false, _) => TagKey::for_public_space(space.id()),
        (true, Some(key)) => TagKey::from_space_key(key),
        (true, None) => return Err(SpaceError::CurrentKeyMissing.into()),
    };
    let computed = tags(
        &key,
        &write.collection,
        &definition.topics,
        body,
        &parse_links(write),
    );
    Ok(computed.into_iter().map(Value::from).collect())
}

fn parse_links(write: &Write) -> Vec<Link<'_>> {
    write.links.iter().filter_map(Link::from_json).collect()
}
