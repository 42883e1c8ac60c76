//! [`Role`] and [`Grant`], which describe what a space's members may do (03 §2).

use std::collections::BTreeSet;

use minca_access::history::RoleState;
use minca_record::command::covers;
use minca_record::json::{Object, Text, Value};

use crate::storage::registry::parse_object;

/// Permission to run a command, optionally only with certain arguments (03 §2.3).
///
/// | Command | Permits | Arguments |
/// | --- | --- | --- |
/// | `/record/write` | Creating and editing records | `collection`, `byCreator`, `body` |
/// | `/record/delete` | Deleting records | `collection`, `byCreator` |
/// | `/collection/define` | Defining a collection | `collection` |
/// | `/role/define` | Defining a role, including the holder's own | `role` |
/// | `/role/assign` | Assigning a role, and opening and closing its invites | `role`, `self`, `roles` |
/// | `/role/unassign` | Taking a role from a member | `role`, `self`, `roles` |
/// | `/member/remove` | Removing a member | `self`, `roles` |
/// | `/key/change` | Changing the space's key, which ends a removed member's ability to decrypt | |
///
/// A command includes those below it, so `/record` permits writing and deleting. `byCreator` is
/// true if the account created the record. `self` is true if the account is the target, and `roles`
/// are the target's roles.
#[derive(Clone, Debug, PartialEq)]
pub struct Grant {
    /// The command's path.
    pub command: String,
    /// The statements that the arguments must all satisfy, such as
    /// `["==", ".collection", "app.note"]` (03 §2.2).
    pub policy: Vec<Value>,
}

impl Grant {
    /// Permits `command` with any arguments.
    pub fn new(command: &str) -> Grant {
        Grant {
            command: command.to_owned(),
            policy: Vec::new(),
        }
    }

    /// Also requires that an argument, such as `collection` or `body.status`, equals `value`.
    #[must_use]
    pub fn only_if(mut self, argument: &str, value: impl Into<Value>) -> Grant {
        let statement = [
            Value::from("=="),
            format!(".{argument}").into(),
            value.into(),
        ];
        self.policy.push(Value::array(statement));
        self
    }

    /// Returns whether this grant permits all that `other` does. Statements are compared literally,
    /// so a doubt gives `false`.
    fn includes(&self, other: &Grant) -> bool {
        covers(&Text::from(self.command.as_str()), &other.command)
            && self
                .policy
                .iter()
                .all(|statement| other.policy.contains(statement))
    }

    fn parse(json: &[u8]) -> Option<Grant> {
        let grant = parse_object(json)?;
        Some(Grant {
            command: grant.str_member("cmd")?.to_owned(),
            policy: grant.get("pol")?.as_array()?.to_vec(),
        })
    }

    pub(super) fn to_json(&self) -> Object {
        Object::from([
            ("cmd", Value::from(self.command.as_str())),
            ("pol", self.policy.clone().into()),
        ])
    }
}

/// A named set of permissions. Every member can read the whole space, even with a role that has no
/// grants.
#[derive(Clone, Debug, PartialEq)]
pub struct Role {
    /// 1 to 40 characters of `a-z`, `0-9`, `.`, `_` and `-`. The first is a letter or a digit.
    pub name: String,
    /// The display name, of at most 80 UTF-16 code units. **Names and titles are not encrypted.**
    pub title: Option<String>,
    /// At most 64 grants.
    pub grants: Vec<Grant>,
    /// At most 16 other roles whose permissions this role includes.
    pub nests: Vec<String>,
}

impl Role {
    /// Creates a role without a title or nested roles.
    pub fn new(name: &str, grants: impl IntoIterator<Item = Grant>) -> Role {
        Role {
            name: name.to_owned(),
            title: None,
            grants: grants.into_iter().collect(),
            nests: Vec::new(),
        }
    }

    /// Returns what a role's concurrent definitions have in common (03 §2.4).
    pub(super) fn merge(name: &str, definitions: &[RoleState]) -> Option<Role> {
        let (first, rivals) = definitions.split_first()?;
        let mut common = first.clone();
        for rival in rivals {
            common.grants.retain(|grant| rival.grants.contains(grant));
            common.nests.retain(|nested| rival.nests.contains(nested));
        }
        Some(Role::from_state(name, &common))
    }

    pub(super) fn from_state(name: &str, state: &RoleState) -> Role {
        let title = state.title.as_ref().map(Text::to_string_lossy);
        let grants = state.grants.iter().map(|grant| &grant.canonical);
        Role {
            name: name.to_owned(),
            title: title.map(String::from),
            grants: grants.filter_map(|json| Grant::parse(json)).collect(),
            nests: state.nests.iter().map(ToString::to_string).collect(),
        }
    }

    /// Returns the role as an element of a constitution's `roles`.
    pub(crate) fn to_json(&self) -> Object {
        let mut role = Object::from([
            ("name", Value::from(self.name.as_str())),
            (
                "grants",
                Value::array(self.grants.iter().map(Grant::to_json)),
            ),
            ("nests", Value::array(self.nests.clone())),
        ]);
        if let Some(title) = &self.title {
            role.insert("title", title.as_str());
        }
        role
    }
}

/// Returns whether the roles with the names `held` make an account a member, and include every
/// grant of `role`.
pub(super) fn includes_role<'a>(roles: &'a [Role], held: Vec<&'a str>, role: &'a str) -> bool {
    let is_member = !held.is_empty();
    let kept = grants_of(roles, held);
    let needed = grants_of(roles, vec![role]);
    is_member
        && needed
            .iter()
            .all(|needed| kept.iter().any(|grant| grant.includes(needed)))
}

/// Returns the grants of the roles with these names, and of the roles that they nest.
fn grants_of<'a>(roles: &'a [Role], mut names: Vec<&'a str>) -> Vec<&'a Grant> {
    let mut visited = BTreeSet::new();
    let mut grants = Vec::new();
    while let Some(name) = names.pop() {
        if visited.insert(name)
            && let Some(role) = roles.iter().find(|role| role.name == name)
        {
            grants.extend(&role.grants);
            names.extend(role.nests.iter().map(String::as_str));
        }
    }
    grants
}
