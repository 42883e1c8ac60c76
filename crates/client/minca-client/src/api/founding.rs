//! [`ConstitutionDraft`], the founders and roles of a new space (03 §1.1).

use std::collections::{BTreeMap, BTreeSet};

use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::json::{Object, Value};

use crate::model::space::{Space, Visibility};
use crate::replica::Role;

/// The input to [`Client::found_with`](crate::Client::found_with). It can express every
/// constitution (03 §1.1).
///
/// A constitution is not encrypted, so hosts can read all of it, including the space's name.
#[derive(Clone, Debug)]
#[must_use]
pub struct ConstitutionDraft {
    name: String,
    visibility: Visibility,
    founders: BTreeSet<Did>,
    roles: Vec<Role>,
    assigned: BTreeMap<Did, BTreeSet<String>>,
    predecessor: Option<ContentId>,
}

impl ConstitutionDraft {
    /// Starts a constitution without founders or roles. `name` has at most 100 code points.
    pub fn new(name: &str, visibility: Visibility) -> ConstitutionDraft {
        ConstitutionDraft {
            name: name.to_owned(),
            visibility,
            founders: BTreeSet::new(),
            roles: Vec::new(),
            assigned: BTreeMap::new(),
            predecessor: None,
        }
    }

    /// Adds one of at most 16 founders. A founder may do everything, and no other member can remove
    /// a founder. **Founders cannot be added later.** Without founders, members can only ever do
    /// what their roles grant.
    pub fn founder(mut self, account: Did) -> ConstitutionDraft {
        self.founders.insert(account);
        self
    }

    /// Adds one of at most 64 roles. More can be [defined later](crate::Members::define_role).
    pub fn role(mut self, role: Role) -> ConstitutionDraft {
        self.roles.push(role);
        self
    }

    /// Assigns one of the constitution's roles to an account. At most 64 accounts can have 16 roles
    /// each.
    pub fn assign(mut self, account: Did, role: &str) -> ConstitutionDraft {
        self.assigned
            .entry(account)
            .or_default()
            .insert(role.to_owned());
        self
    }

    /// Names the space that this one replaces. No records are copied. The claim counts once that
    /// space [names this one](crate::access::succeed) (03 §2.7).
    pub fn succeeds(mut self, predecessor: ContentId) -> ConstitutionDraft {
        self.predecessor = Some(predecessor);
        self
    }

    pub(super) fn visibility(&self) -> Visibility {
        self.visibility
    }

    /// Returns the fields that [`Space::found_with`] takes.
    pub(super) fn to_json(&self) -> Object {
        let top = if self.founders.is_empty() {
            Value::from("none")
        } else {
            let founders = Value::array(self.founders.iter().map(Did::to_string));
            Object::from([("founders", founders)]).into()
        };
        let roles = Value::array(self.roles.iter().map(Role::to_json));
        let mut json = Space::constitution_fields(&self.name, top, roles);
        if !self.assigned.is_empty() {
            let mut assigned = Object::new();
            for (account, roles) in &self.assigned {
                assigned.insert(account.to_string(), Value::array(roles.clone()));
            }
            json.insert("assigned", assigned);
        }
        if let Some(predecessor) = self.predecessor {
            json.insert("succeeds", predecessor.to_string());
        }
        json
    }
}
