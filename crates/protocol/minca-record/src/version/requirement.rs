//! The permissions that a key's note must grant for each action (01 §8).

use thiserror::Error;

use super::Version;
use crate::identity::did::Did;
use crate::json::{Object, Text};

pub use crate::identity::note::Requirement;

/// The command to define a collection.
pub const COLLECTION_DEFINE: &str = "/collection/define";
/// The command to change a space's permissions.
pub const ACCESS_CHANGE: &str = "/access/change";
/// The command to write a record.
pub const RECORD_WRITE: &str = "/record/write";
/// The command to delete a record. Only role grants use it; a note needs [`RECORD_WRITE`] for a
/// delete.
pub const RECORD_DELETE: &str = "/record/delete";
/// The command to read a space's records.
pub(crate) const RECORD_READ: &str = "/record/read";
/// The command to write on behalf of the account as a whole.
pub(crate) const ACCOUNT_WRITE: &str = "/account/write";

/// The collection of definitions.
pub const DEFINITIONS: &str = "sys.collection";

/// Prefix of a definition's record key. The collection name follows it.
pub const DEFINITION_KEY_PREFIX: &str = "collection:";

/// The collections that hold a space's access history (02 §6.4).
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

/// A record key in `sys.collection` does not start with `collection:`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("a record key in sys.collection must start with `collection:`")]
pub struct DefinitionKeyError;

/// Whether `collection` is one of [`ACCESS_COLLECTIONS`].
pub fn is_access_collection(collection: &Text) -> bool {
    ACCESS_COLLECTIONS.iter().any(|name| collection == name)
}

/// The requirements for the note of `version`, written for the account `root` in `space` (01 §8).
/// The account's own spaces also need [`required_for_account`].
///
/// # Errors
/// Returns [`DefinitionKeyError`] for a definition with a malformed key.
pub fn required_for_version<'a>(
    version: &Version,
    root: &Did,
    space: &'a str,
) -> Result<Vec<Requirement<'a>>, DefinitionKeyError> {
    let collection = version.collection();
    let mut required = vec![in_collection(RECORD_WRITE, space, collection)];
    if collection == DEFINITIONS {
        let defined = version.key().strip_prefix(DEFINITION_KEY_PREFIX);
        let defined = defined.ok_or(DefinitionKeyError)?;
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
pub fn required_for_account() -> Requirement<'static> {
    Requirement {
        command: ACCOUNT_WRITE,
        space: None,
        arguments: Object::new(),
    }
}

/// The requirement for inviting to a role of `space` (03 §7.4).
pub fn required_to_invite(space: &str) -> Requirement<'_> {
    in_collection(ACCESS_CHANGE, space, "sys.invite")
}

/// The requirement for reading `space` or issuing a view-only invite to it (03 §7.4).
pub fn required_to_read(space: &str) -> Requirement<'_> {
    Requirement {
        command: RECORD_READ,
        space: Some(space),
        arguments: Object::from([("space", space)]),
    }
}

fn in_collection<'a>(command: &'a str, space: &'a str, collection: &str) -> Requirement<'a> {
    Requirement {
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
