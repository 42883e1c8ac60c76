//! Role definitions and their grants (03 §2.1), as found in a constitution or a `sys.role` record.

use crate::json::{Object, Text, Value};
use crate::policy::Policy;
use crate::policy::command::is_command;

/// Maximum number of grants per role.
pub const MAX_GRANTS: usize = 64;

/// Maximum number of roles that one role nests.
pub const MAX_NESTS: usize = 16;

/// Maximum length of a role's title, in UTF-16 code units.
pub const MAX_TITLE: usize = 80;

const MAX_ROLE_NAME: usize = 40;

/// A role's definition: its grants and nested roles (03 §2.4).
#[derive(Clone, Debug, PartialEq)]
pub struct RoleDefinition {
    /// `^[a-z0-9][a-z0-9._-]{0,39}$`.
    pub name: Box<str>,
    /// The display name.
    pub title: Option<Text>,
    /// At most 64 grants.
    pub grants: Vec<Grant>,
    /// Up to 16 other roles whose grants this role inherits. They need not exist.
    pub nests: Vec<Box<str>>,
}

/// Permission to run a command with arguments that satisfy a policy.
#[derive(Clone, Debug, PartialEq)]
pub struct Grant {
    /// The command path, which may be application-defined.
    pub cmd: Text,
    /// The policy that the arguments must satisfy.
    pub pol: Policy,
    /// The canonical JSON of `{ cmd, pol }`, used to compare the grants of rival definitions (03
    /// §2.4).
    pub canonical: Vec<u8>,
}

impl RoleDefinition {
    /// Parses a definition. Returns `None` if it is malformed or `is_valid_grant` rejects a grant.
    /// Only a grant's `cmd` and `pol` are validated here; `is_valid_grant` must check its other
    /// members.
    pub fn from_json(
        object: &Object,
        is_valid_grant: impl Fn(&Object) -> bool,
    ) -> Option<RoleDefinition> {
        if !object.has_only(&["name", "title", "grants", "nests"]) {
            return None;
        }
        let name = object
            .str_member("name")
            .filter(|name| is_role_name(name))?;
        let title = match object.get("title") {
            None => None,
            Some(title) => Some(title.as_text().filter(|title| is_title(title))?.clone()),
        };
        let grants = object.get("grants")?.as_array()?;
        if grants.len() > MAX_GRANTS {
            return None;
        }
        let parse_grant = |grant: &Value| {
            Grant::from_json(grant.as_object().filter(|grant| is_valid_grant(grant))?)
        };
        let grants = grants.iter().map(parse_grant).collect::<Option<_>>()?;
        let nests = match object.get("nests") {
            None | Some(Value::Null) => Vec::new(),
            Some(nests) => parse_nests(nests, name)?,
        };
        Some(RoleDefinition {
            name: name.into(),
            title,
            grants,
            nests,
        })
    }
}

impl Grant {
    /// Parses the members `cmd` and `pol`, ignoring any others. Returns `None` if either is missing
    /// or malformed.
    pub fn from_json(object: &Object) -> Option<Grant> {
        let cmd = object.get("cmd")?;
        let pol = object.get("pol")?;
        Some(Grant {
            cmd: cmd.as_text().filter(|cmd| is_command(cmd))?.clone(),
            pol: Policy::from_json(pol).ok()?,
            canonical: Object::from([("cmd", cmd.clone()), ("pol", pol.clone())]).canonical(),
        })
    }
}

/// Whether `text` is a valid role name: `^[a-z0-9][a-z0-9._-]{0,39}$`.
pub fn is_role_name(text: &str) -> bool {
    let is_first = |byte: u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9');
    let mut bytes = text.bytes();
    text.len() <= MAX_ROLE_NAME
        && bytes.next().is_some_and(is_first)
        && bytes.all(|byte| is_first(byte) || matches!(byte, b'.' | b'_' | b'-'))
}

/// Whether `text` is a valid role title.
pub fn is_title(text: &Text) -> bool {
    text.utf16_len() <= MAX_TITLE
}

/// Parses the `nests` member of the role `role_name`: at most 16 distinct role names, excluding its
/// own.
pub fn parse_nests(value: &Value, role_name: &str) -> Option<Vec<Box<str>>> {
    let list = value.as_array()?;
    if list.len() > MAX_NESTS {
        return None;
    }
    let mut nests: Vec<Box<str>> = Vec::with_capacity(list.len());
    for name in list {
        let name = name
            .as_str()
            .filter(|name| is_role_name(name) && *name != role_name)?;
        if nests.iter().any(|other| **other == *name) {
            return None;
        }
        nests.push(name.into());
    }
    Some(nests)
}
