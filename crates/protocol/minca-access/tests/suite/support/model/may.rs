//! Reference model: the permission check `may` (03 §4.1, §2.2, §2.3).

use minca_record::command::covers;
use minca_record::json::{Object, Text, Value};
use minca_record::policy::Policy;

use super::state::{Definition, ModelGrant, State};

/// A command with its arguments.
#[derive(Clone)]
pub struct Invocation {
    pub command: &'static str,
    pub arguments: Object,
    pub body: BodyMode,
}

/// How policy statements about the `body` argument are evaluated.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum BodyMode {
    /// The arguments contain the body, if there is one.
    Readable,
    /// The body is unavailable. A statement that reads it and finds no data is assumed to hold.
    Trusted,
    /// The body is unavailable, and no statement is assumed to hold.
    Missing,
}

impl Invocation {
    pub fn new(command: &'static str, arguments: impl Into<Object>) -> Invocation {
        Invocation {
            command,
            arguments: arguments.into(),
            body: BodyMode::Readable,
        }
    }
}

impl State {
    pub fn may(&self, account: &Text, invocation: &Invocation) -> bool {
        self.founders.contains(account)
            || self
                .assigned_roles(account)
                .iter()
                .any(|role| self.holds(role, invocation, &[]))
    }

    /// Whether a role holds the invocation. `visiting` lists the enclosing roles, to break cycles.
    fn holds(&self, role: &Text, invocation: &Invocation, visiting: &[&Text]) -> bool {
        if visiting.contains(&role) {
            return false;
        }
        let visiting = &[visiting, &[role]].concat();
        let Some((first, others)) = self
            .roles
            .get(role)
            .and_then(|definitions| definitions.split_first())
        else {
            return false;
        };
        let granted = first.grants.iter().any(|grant| {
            fits(grant, invocation) && others.iter().all(|other| has_grant(other, grant))
        });
        let is_held = granted
            || first.nests.iter().any(|nest| {
                nest != role
                    && others.iter().all(|other| other.nests.contains(nest))
                    && self.holds(nest, invocation, visiting)
            });
        is_held
            && self.roles[role]
                .iter()
                .all(|definition| match (&definition.by, &definition.view) {
                    (Some(by), Some(view)) => view.may(by, invocation),
                    _ => true,
                })
    }
}

fn has_grant(definition: &Definition, grant: &ModelGrant) -> bool {
    let mut grants = definition.grants.iter();
    grants.any(|own| own.canonical == grant.canonical)
}

fn fits(grant: &ModelGrant, invocation: &Invocation) -> bool {
    if !covers(&grant.cmd, invocation.command) {
        return false;
    }
    match invocation.body {
        BodyMode::Readable => grant.pol.holds(&invocation.arguments),
        BodyMode::Trusted => grant.pol.holds_without_body(&invocation.arguments),
        BodyMode::Missing => statements(grant).iter().all(|statement| {
            // A statement that is only assumed to hold also holds when negated, which distinguishes
            // it from one that is really true.
            let holds = |statement: Value| {
                let policy = Policy::from_json(&Value::Array(vec![statement])).unwrap();
                policy.holds_without_body(&invocation.arguments)
            };
            holds(statement.clone()) && !holds(vec!["not".into(), statement.clone()].into())
        }),
    }
}

fn statements(grant: &ModelGrant) -> &[Value] {
    let pol = grant.json.as_object().and_then(|object| object.get("pol"));
    pol.and_then(Value::as_array).unwrap_or_default()
}
