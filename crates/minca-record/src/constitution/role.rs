//! Founding roles and their grants (03 §2.1).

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

/// The initial definition of a role, from the constitution.
#[derive(Clone, Debug, PartialEq)]
pub struct FoundingRole {
    /// `^[a-z0-9][a-z0-9._-]{0,39}$`.
    pub name: Box<str>,
    /// Human-readable title.
    pub title: Option<Text>,
    /// At most 64 grants.
    pub grants: Vec<FoundingGrant>,
    /// Up to 16 other roles whose grants this role inherits. They need not be founding roles.
    pub nests: Vec<Box<str>>,
}

/// Permission to run a command with arguments that satisfy a policy.
#[derive(Clone, Debug, PartialEq)]
pub struct FoundingGrant {
    /// The command path. It need not be a known command.
    pub cmd: Text,
    /// The policy that the arguments must satisfy.
    pub pol: Policy,
}

/// Parses a founding role. Returns `None` if it is malformed.
pub(super) fn parse(value: &Value) -> Option<FoundingRole> {
    let object = value.as_object()?;
    let known = |name: &Text| {
        name.as_str()
            .is_some_and(|name| matches!(name, "name" | "title" | "grants" | "nests"))
    };
    if !object.iter().all(|(name, _)| known(name)) {
        return None;
    }
    let name = object
        .get("name")?
        .as_str()
        .filter(|name| is_role_name(name))?;
    let title = match object.get("title") {
        None => None,
        Some(title) => Some(title.as_text().filter(|title| is_title(title))?.clone()),
    };
    let grants = object.get("grants")?.as_array()?;
    if grants.len() > MAX_GRANTS {
        return None;
    }
    let grants = grants.iter().map(parse_grant).collect::<Option<_>>()?;
    let nests = match object.get("nests") {
        None => Vec::new(),
        Some(nests) => parse_nests(nests, name)?,
    };
    Some(FoundingRole {
        name: name.into(),
        title,
        grants,
        nests,
    })
}

fn parse_grant(value: &Value) -> Option<FoundingGrant> {
    let object: &Object = value.as_object().filter(|object| object.len() == 2)?;
    let cmd = object
        .get("cmd")?
        .as_text()
        .filter(|cmd| is_command(cmd))?
        .clone();
    let pol = Policy::from_json(object.get("pol")?).ok()?;
    Some(FoundingGrant { cmd, pol })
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
