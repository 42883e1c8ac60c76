//! The policy language, in which notes and grants restrict a command's arguments (01 §7.4).

pub mod command;
mod pattern;
mod selector;
mod statement;

pub use pattern::Pattern;
pub use selector::{Selector, SelectorError};
pub use statement::{MAX_POLICY_DEPTH, MAX_POLICY_STATEMENTS, Outcome, PolicyError, Statement};

use crate::json::{Object, Value};
use statement::Parser;
pub(crate) use statement::is_within_literal_depth;

/// The argument that a peer without the space key cannot read. Only `/record/write` has it.
pub const BODY_ARGUMENT: &str = "body";

/// A well-formed policy: a list of statements that must all hold.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Policy {
    statements: Vec<Statement>,
}

impl Policy {
    /// Whether the policy has no statements.
    pub(crate) fn is_empty(&self) -> bool {
        self.statements.is_empty()
    }

    /// Parses a policy. Any malformed part invalidates the whole policy.
    ///
    /// # Errors
    /// [`PolicyError`] if the policy is malformed or exceeds a limit.
    pub fn from_json(value: &Value) -> Result<Policy, PolicyError> {
        let list = value.as_array().ok_or(PolicyError::NotAList)?;
        let mut parser = Parser::default();
        let statements = list
            .iter()
            .map(|statement| parser.parse(statement, 1))
            .collect::<Result<_, _>>()?;
        Ok(Policy { statements })
    }

    /// The number of statements plus selector steps. The cost of evaluation is roughly this weight
    /// times the number of values in the arguments. Callers that evaluate untrusted policies on
    /// untrusted bodies must bound that product.
    pub fn weight(&self) -> usize {
        self.statements.iter().map(Statement::weight).sum()
    }

    /// Whether every statement is true without reading [`BODY_ARGUMENT`], so that the policy holds
    /// for any body.
    pub fn holds_for_any_body(&self, arguments: &Object) -> bool {
        self.statements
            .iter()
            .all(|statement| statement.outcome_without(BODY_ARGUMENT, arguments) == Outcome::True)
    }

    /// Whether any selector reads [`BODY_ARGUMENT`]. Selectors inside `all` or `any` are relative
    /// to an element and do not count.
    pub fn reads_body(&self) -> bool {
        self.statements
            .iter()
            .any(|statement| statement.reads(BODY_ARGUMENT))
    }

    /// The outcome of each statement, in order.
    pub fn outcomes(&self, arguments: &Object) -> Vec<Outcome> {
        self.statements
            .iter()
            .map(|statement| statement.outcome(arguments))
            .collect()
    }

    /// Whether every statement is true for `arguments`.
    pub fn holds(&self, arguments: &Object) -> bool {
        self.statements
            .iter()
            .all(|statement| statement.outcome(arguments) == Outcome::True)
    }

    /// Evaluates the policy as a peer that cannot read [`BODY_ARGUMENT`], ignoring any value that
    /// `arguments` has for it. A statement that reads the body and yields no data is treated as
    /// holding.
    pub fn holds_without_body(&self, arguments: &Object) -> bool {
        self.holds_without(BODY_ARGUMENT, arguments)
    }

    /// Like [`Policy::holds_without_body`], with `name` as the unknown argument.
    pub(crate) fn holds_without(&self, name: &str, arguments: &Object) -> bool {
        self.statements.iter().all(
            |statement| match statement.outcome_without(name, arguments) {
                Outcome::True => true,
                Outcome::False => false,
                Outcome::NoData => statement.reads(name),
            },
        )
    }
}
