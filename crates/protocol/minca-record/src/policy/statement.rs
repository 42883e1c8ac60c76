//! Parses policy statements and evaluates them in three-valued logic (01 §7.4).

use thiserror::Error;

use super::pattern::Pattern;
use super::selector::{Selection, Selector, SelectorError};
use crate::json::{Object, Value};

/// Maximum number of statements in a policy, including nested ones.
pub const MAX_POLICY_STATEMENTS: usize = 256;
/// Maximum nesting depth of statements. Top-level statements have depth 1.
pub const MAX_POLICY_DEPTH: usize = 32;

/// Why a value is not a valid policy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum PolicyError {
    /// The policy, or the operand of `and` or `or`, is not a list.
    #[error("expected a list of statements")]
    NotAList,
    /// A statement is not a list of a known operator and its operands.
    #[error("expected a statement: [operator, ...] in one of the known shapes")]
    Statement,
    /// A selector is ill-formed.
    #[error("selector: {0}")]
    Selector(#[from] SelectorError),
    /// An operand has the wrong type for its operator.
    #[error("expected {0} as the third member of the statement")]
    Operand(&'static str),
    /// There are more than [`MAX_POLICY_STATEMENTS`] statements.
    #[error("more than {MAX_POLICY_STATEMENTS} statements")]
    TooMany,
    /// A statement is nested deeper than [`MAX_POLICY_DEPTH`].
    #[error("statements nested deeper than {MAX_POLICY_DEPTH}")]
    TooDeep,
}

/// The result of evaluating a statement. The statement holds only if it is `True`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The statement is true.
    True,
    /// The statement is false.
    False,
    /// A selector found no data. The statement does not hold, and neither does its negation.
    NoData,
}

/// One statement of a policy.
#[derive(Clone, Debug, PartialEq)]
pub struct Statement(Kind);

#[derive(Clone, Debug, PartialEq)]
enum Kind {
    Equal(Selector, Value),
    Unequal(Selector, Value),
    Compare(Selector, Comparison, f64),
    Like(Selector, Pattern),
    And(Vec<Statement>),
    Or(Vec<Statement>),
    Not(Box<Statement>),
    All(Selector, Box<Statement>),
    Any(Selector, Box<Statement>),
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Comparison {
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
}

/// Parses the statements of one policy and enforces the limit on their number.
#[derive(Default)]
pub(super) struct Parser {
    statements: usize,
}

impl Parser {
    pub(super) fn parse(&mut self, value: &Value, depth: usize) -> Result<Statement, PolicyError> {
        self.statements += 1;
        if self.statements > MAX_POLICY_STATEMENTS {
            return Err(PolicyError::TooMany);
        }
        if depth > MAX_POLICY_DEPTH {
            return Err(PolicyError::TooDeep);
        }

        let (operator, operands) = match value.as_array() {
            Some([operator, operands @ ..]) => (operator.as_str(), operands),
            _ => return Err(PolicyError::Statement),
        };

        let kind = match (operator, operands) {
            (Some("=="), [selector, value]) => {
                Kind::Equal(parse_selector(selector)?, parse_literal(value)?)
            }
            (Some("!="), [selector, value]) => {
                Kind::Unequal(parse_selector(selector)?, parse_literal(value)?)
            }
            (Some("<"), [selector, value]) => compare(selector, Comparison::Less, value)?,
            (Some("<="), [selector, value]) => compare(selector, Comparison::LessOrEqual, value)?,
            (Some(">"), [selector, value]) => compare(selector, Comparison::Greater, value)?,
            (Some(">="), [selector, value]) => {
                compare(selector, Comparison::GreaterOrEqual, value)?
            }
            (Some("like"), [selector, pattern]) => {
                let pattern = pattern.as_text().ok_or(PolicyError::Operand("a string"))?;
                Kind::Like(parse_selector(selector)?, Pattern::new(pattern))
            }
            (Some("and"), [list]) => Kind::And(self.parse_list(list, depth)?),
            (Some("or"), [list]) => Kind::Or(self.parse_list(list, depth)?),
            (Some("not"), [inner]) => Kind::Not(Box::new(self.parse(inner, depth + 1)?)),
            (Some("all"), [selector, inner]) => Kind::All(
                parse_selector(selector)?,
                Box::new(self.parse(inner, depth + 1)?),
            ),
            (Some("any"), [selector, inner]) => Kind::Any(
                parse_selector(selector)?,
                Box::new(self.parse(inner, depth + 1)?),
            ),
            _ => return Err(PolicyError::Statement),
        };
        Ok(Statement(kind))
    }

    fn parse_list(&mut self, list: &Value, depth: usize) -> Result<Vec<Statement>, PolicyError> {
        let list = list.as_array().ok_or(PolicyError::NotAList)?;
        list.iter()
            .map(|statement| self.parse(statement, depth + 1))
            .collect()
    }
}

fn parse_selector(value: &Value) -> Result<Selector, PolicyError> {
    let text = value.as_text().ok_or(PolicyError::Statement)?;
    if let Some(text) = text.as_str() {
        return Ok(Selector::parse(text)?);
    }
    // A lone surrogate is valid only inside a quoted name, where its escape is equivalent.
    let mut escaped = String::new();
    for character in char::decode_utf16(text.utf16_units()) {
        match character {
            Ok(character) => escaped.push(character),
            Err(lone) => escaped += &format!("\\u{:04x}", lone.unpaired_surrogate()),
        }
    }
    Ok(Selector::parse(&escaped)?)
}

fn parse_literal(value: &Value) -> Result<Value, PolicyError> {
    if !is_within_literal_depth(value) {
        return Err(PolicyError::Operand("a value at most 32 levels deep"));
    }
    Ok(value.clone())
}

/// Whether `value` is nested at most [`MAX_POLICY_DEPTH`] levels deep.
pub(crate) fn is_within_literal_depth(value: &Value) -> bool {
    fn fits(value: &Value, levels: usize) -> bool {
        let child_fits = |child| levels > 0 && fits(child, levels - 1);
        match value {
            Value::Array(list) => list.iter().all(child_fits),
            Value::Object(object) => object.iter().all(|(_, child)| child_fits(child)),
            _ => true,
        }
    }
    fits(value, MAX_POLICY_DEPTH)
}

fn compare(selector: &Value, comparison: Comparison, number: &Value) -> Result<Kind, PolicyError> {
    let number = number.as_f64().ok_or(PolicyError::Operand("a number"))?;
    Ok(Kind::Compare(parse_selector(selector)?, comparison, number))
}

/// The value that selectors are evaluated against.
#[derive(Clone, Copy)]
enum Scope<'a> {
    Arguments(&'a Object),
    /// Like `Arguments`, but the named argument is unknown.
    Without(&'a str, &'a Object),
    /// The current element inside `all` or `any`.
    Element(&'a Selection<'a>),
}

impl<'a> Scope<'a> {
    fn find(self, selector: &Selector) -> Option<Selection<'a>> {
        match self {
            Scope::Arguments(arguments) => selector.find(Selection::Object(arguments)),
            Scope::Without(name, _) if selector.reads(name) => None,
            Scope::Without(_, arguments) => selector.find(Selection::Object(arguments)),
            Scope::Element(element) => selector.find(element.clone()),
        }
    }
}

impl Statement {
    /// Evaluates the statement on `arguments`.
    pub fn outcome(&self, arguments: &Object) -> Outcome {
        self.evaluate(Scope::Arguments(arguments))
    }

    pub(super) fn outcome_without(&self, name: &str, arguments: &Object) -> Outcome {
        self.evaluate(Scope::Without(name, arguments))
    }

    /// The number of statements and selector steps, including this statement.
    pub(super) fn weight(&self) -> usize {
        let nested = match &self.0 {
            Kind::Equal(selector, _)
            | Kind::Unequal(selector, _)
            | Kind::Compare(selector, _, _)
            | Kind::Like(selector, _) => selector.steps(),
            Kind::All(selector, inner) | Kind::Any(selector, inner) => {
                selector.steps() + inner.weight()
            }
            Kind::And(list) | Kind::Or(list) => list.iter().map(Statement::weight).sum(),
            Kind::Not(inner) => inner.weight(),
        };
        1 + nested
    }

    /// Whether any selector reads the argument `name`. Selectors inside `all` or `any` are relative
    /// to an element and do not count.
    pub(super) fn reads(&self, name: &str) -> bool {
        match &self.0 {
            Kind::Equal(selector, _)
            | Kind::Unequal(selector, _)
            | Kind::Compare(selector, _, _)
            | Kind::Like(selector, _)
            | Kind::All(selector, _)
            | Kind::Any(selector, _) => selector.reads(name),
            Kind::And(list) | Kind::Or(list) => list.iter().any(|inner| inner.reads(name)),
            Kind::Not(inner) => inner.reads(name),
        }
    }

    fn evaluate(&self, scope: Scope<'_>) -> Outcome {
        let test = |selector: &Selector, predicate: &dyn Fn(Selection<'_>) -> bool| match scope
            .find(selector)
        {
            Some(selection) => Outcome::from(predicate(selection)),
            None => Outcome::NoData,
        };
        match &self.0 {
            Kind::Equal(selector, value) => test(selector, &|selection| selection.equals(value)),
            Kind::Unequal(selector, value) => test(selector, &|selection| !selection.equals(value)),
            Kind::Compare(selector, comparison, number) => test(selector, &|selection| {
                selection
                    .scalar()
                    .and_then(Value::as_f64)
                    .is_some_and(|actual| comparison.holds(actual, *number))
            }),
            Kind::Like(selector, pattern) => test(selector, &|selection| {
                selection
                    .scalar()
                    .and_then(Value::as_text)
                    .is_some_and(|text| pattern.matches(text))
            }),
            Kind::And(list) => conjunction(list.iter().map(|statement| statement.evaluate(scope))),
            Kind::Or(list) if list.is_empty() => Outcome::True,
            Kind::Or(list) => disjunction(list.iter().map(|statement| statement.evaluate(scope))),
            Kind::Not(inner) => inner.evaluate(scope).negated(),
            Kind::All(selector, inner) | Kind::Any(selector, inner) => {
                let Some(selection) = scope.find(selector) else {
                    return Outcome::NoData;
                };
                let Some(elements) = selection.elements() else {
                    return Outcome::False;
                };
                let outcomes = elements
                    .iter()
                    .map(|element| inner.evaluate(Scope::Element(element)));
                match self.0 {
                    Kind::All(..) => conjunction(outcomes),
                    _ => disjunction(outcomes),
                }
            }
        }
    }
}

/// Three-valued AND: false if any outcome is false, otherwise no data if any has no data, otherwise
/// true.
fn conjunction(outcomes: impl Iterator<Item = Outcome>) -> Outcome {
    let mut verdict = Outcome::True;
    for outcome in outcomes {
        match outcome {
            Outcome::False => return Outcome::False,
            Outcome::NoData => verdict = Outcome::NoData,
            Outcome::True => {}
        }
    }
    verdict
}

/// Three-valued OR: true if any outcome is true, otherwise no data if any has no data, otherwise
/// false.
fn disjunction(outcomes: impl Iterator<Item = Outcome>) -> Outcome {
    conjunction(outcomes.map(Outcome::negated)).negated()
}

impl Outcome {
    fn negated(self) -> Outcome {
        match self {
            Outcome::True => Outcome::False,
            Outcome::False => Outcome::True,
            Outcome::NoData => Outcome::NoData,
        }
    }
}

impl From<bool> for Outcome {
    fn from(value: bool) -> Outcome {
        if value { Outcome::True } else { Outcome::False }
    }
}

impl Comparison {
    fn holds(self, left: f64, right: f64) -> bool {
        match self {
            Comparison::Less => left < right,
            Comparison::LessOrEqual => left <= right,
            Comparison::Greater => left > right,
            Comparison::GreaterOrEqual => left >= right,
        }
    }
}
