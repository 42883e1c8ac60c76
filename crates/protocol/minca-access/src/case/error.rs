//! Errors from parsing a JSON test case, with the path of the offending value.

use std::fmt;

use minca_record::constitution::ConstitutionError;
use minca_record::json::Value;

/// Why a JSON value is not a valid case.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CaseError {
    /// A value is missing or does not match the format.
    #[error("{path}: expected {expected}, found {found}")]
    Mismatch {
        /// The path of the value, such as `events[3].did`.
        path: String,
        /// A description of the expected value.
        expected: &'static str,
        /// The type of the actual value.
        found: JsonType,
    },
    /// The constitution is invalid or does not hash to the case's space id.
    #[error("constitution: {0}")]
    Constitution(#[from] ConstitutionError),
}

/// The type of a JSON value, for error messages that must not reveal its content.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JsonType {
    /// The member is missing.
    Missing,
    /// `null`.
    Null,
    /// A boolean.
    Boolean,
    /// A number.
    Number,
    /// A string.
    String,
    /// An array.
    Array,
    /// An object.
    Object,
}

impl JsonType {
    pub(super) fn of(value: Option<&Value>) -> JsonType {
        match value {
            None => JsonType::Missing,
            Some(Value::Null) => JsonType::Null,
            Some(Value::Bool(_)) => JsonType::Boolean,
            Some(Value::Number(_)) => JsonType::Number,
            Some(Value::String(_)) => JsonType::String,
            Some(Value::Array(_)) => JsonType::Array,
            Some(Value::Object(_)) => JsonType::Object,
        }
    }
}

/// Completes "found …" in an error message.
impl fmt::Display for JsonType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            JsonType::Missing => "nothing",
            JsonType::Null => "null",
            JsonType::Boolean => "a boolean",
            JsonType::Number => "a number",
            JsonType::String => "a string",
            JsonType::Array => "an array",
            JsonType::Object => "an object",
        })
    }
}

/// A path into a case, formatted only when an error is reported.
#[derive(Clone, Debug)]
pub(super) struct JsonPath<'a> {
    element: Option<(&'a str, usize)>,
    parent: Option<&'a JsonPath<'a>>,
}

impl<'a> JsonPath<'a> {
    pub(super) fn root() -> JsonPath<'static> {
        JsonPath {
            element: None,
            parent: None,
        }
    }

    /// The path of element `index` of the array `name`.
    pub(super) fn element(&'a self, name: &'a str, index: usize) -> JsonPath<'a> {
        JsonPath {
            element: Some((name, index)),
            parent: Some(self),
        }
    }

    /// Formats the path of the member `name`.
    pub(super) fn member(&self, name: &str) -> String {
        let prefix = self.render();
        match (prefix.is_empty(), name.is_empty()) {
            (true, true) => "the case".to_owned(),
            (true, false) => name.to_owned(),
            (false, true) => prefix,
            (false, false) => format!("{prefix}.{name}"),
        }
    }

    fn render(&self) -> String {
        let Some((name, index)) = self.element else {
            return String::new();
        };
        let parent = self.parent.map(JsonPath::render).unwrap_or_default();
        if parent.is_empty() {
            format!("{name}[{index}]")
        } else {
            format!("{parent}.{name}[{index}]")
        }
    }
}
