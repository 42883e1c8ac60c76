//! What a key's note must grant for what the key does (01 §8).

use thiserror::Error;

use crate::definition::DEFINITION_KEY;
use crate::did::Did;
use crate::json::{Object, Text};
use crate::version::Version;

/// Defines a collection.
pub const COLLECTION_DEFINE: &str = "/collection/define";
/// Changes who may do what in a space.
pub const ACCESS_CHANGE: &str = "/access/change";
/// Writes a record.
pub const RECORD_WRITE: &str = "/record/write";
/// Deletes a record. Only role grants use it; a note needs [`RECORD_WRITE`] for a delete.
pub const RECORD_DELETE: &str = "/record/delete";
/// Reads a space's records.
pub const RECORD_READ: &str = "/record/read";
/// Writes about the account itself.
pub const ACCOUNT_WRITE: &str = "/account/write";

/// The collection of definitions.
pub const DEFINITIONS: &str = "sys.collection";

/// The access collections, the twelve that hold a space's access history (02 §6.4).
pub const ACCESS_COLLECTIONS: [&str; 12] = [
    "sys.role",
    "sys.assign",
    "sys.remove",
    "sys.invite",
    "sys.revoke",
    DEFINITIONS,
    "sys.key",
    "sys.relays",
    "sys.keepers",
    "sys.fork",
    "sys.stepdown",
    "sys.succeed",
];

/// A requirement that a note must satisfy (01 §7.5).
#[derive(Clone, Debug, PartialEq)]
pub struct Required<'a> {
    /// The command path.
    pub command: &'a str,
    /// The id of the space the command runs in; `None` for the account as a whole.
    pub space: Option<&'a str>,
    /// The arguments that the note's policy reads.
    pub arguments: Object,
}

/// A version in `sys.collection` defines nothing: its key doesn't start `collection:`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("a record key in sys.collection must start with `collection:`")]
pub struct NoDefinitionError;

/// Whether `collection` is one of [`ACCESS_COLLECTIONS`].
pub fn is_access_collection(collection: &Text) -> bool {
    ACCESS_COLLECTIONS.iter().any(|name| collection == name)
}

/// The requirements for the note of `version`, written for the account `root` in `space` (01 §8).
/// The account's own spaces also need [`required_for_account`].
///
/// # Errors
/// [`NoDefinitionError`].
pub fn required_of_version<'a>(
    version: &Version,
    root: &Did,
    space: &'a str,
) -> Result<Vec<Required<'a>>, NoDefinitionError> {
    let collection = version.collection();
    let mut required = vec![in_collection(RECORD_WRITE, space, collection)];
    if collection == DEFINITIONS {
        let defined = version.key().strip_prefix(DEFINITION_KEY);
        let defined = defined.ok_or(NoDefinitionError)?;
        required.push(in_collection(COLLECTION_DEFINE, space, defined));
    } else if ACCESS_COLLECTIONS.contains(&collection) {
        required.push(in_collection(ACCESS_CHANGE, space, collection));
    }
    if is_about_account(version, root) {
        required.push(required_for_account());
    }
    Ok(required)
}

/// The requirement for acting as the account itself (01 §8).
pub fn required_for_account() -> Required<'static> {
    Required {
        command: ACCOUNT_WRITE,
        space: None,
        arguments: Object::new(),
    }
}

/// The requirement for inviting to a role of `space` (03 §7.4).
pub fn required_to_invite(space: &str) -> Required<'_> {
    in_collection(ACCESS_CHANGE, space, "sys.invite")
}

/// The requirement for reading `space`, or sharing it to view (03 §7.4).
pub fn required_to_read(space: &str) -> Required<'_> {
    Required {
        command: RECORD_READ,
        space: Some(space),
        arguments: Object::from([("space", space)]),
    }
}

fn in_collection<'a>(command: &'a str, space: &'a str, collection: &str) -> Required<'a> {
    Required {
        command,
        space: Some(space),
        arguments: Object::from([("space", space), ("collection", collection)]),
    }
}

/// Whether the version changes its own account's membership, profile or other keys.
fn is_about_account(version: &Version, root: &Did) -> bool {
    let body = version.body().and_then(|body| body.as_object());
    let field = |name| body?.get(name)?.as_text();
    match version.collection() {
        "sys.stepdown" | "sys.memberkey" | "sys.profile" => true,
        "sys.assign" | "sys.remove" => field("did").is_some_and(|did| *did == *root.to_string()),
        "sys.revoke" => body.is_some() && field("key") != Some(version.author()),
        _ => false,
    }
}
