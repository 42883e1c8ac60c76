//! Compares the outcome of a replay with a test case's `expect` object.

use std::fmt;

use minca_record::json::{Object, Value};

/// Informational members of an event's status, which the comparison ignores.
const INFORMATIONAL_MEMBERS: [&str; 3] = ["why", "by", "rests"];

/// A mismatch between `expect` and the actual outcome.
#[derive(Clone, Debug, PartialEq)]
pub struct Difference {
    /// The path of the value, such as `/status/<id>/status`.
    pub path: String,
    /// The expected value, or `None` if none was expected.
    pub expected: Option<Value>,
    /// The actual value, or `None` if it is missing.
    pub actual: Option<Value>,
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Difference {
            path,
            expected,
            actual,
        } = self;
        write!(
            f,
            "{path}: expected {}, got {}",
            describe(expected),
            describe(actual)
        )
    }
}

fn describe(value: &Option<Value>) -> String {
    match value {
        None => "nothing".to_owned(),
        Some(value) => String::from_utf8_lossy(&value.canonical()).into_owned(),
    }
}

/// Returns the differences between `expected` and `actual`, ordered by path. Informational members
/// of event statuses are ignored on both sides.
pub fn differences(expected: &Object, actual: &Object) -> Vec<Difference> {
    let mut differences = Vec::new();
    let expected = strip_informational(expected.clone());
    let actual = strip_informational(actual.clone());
    compare_objects("", &expected, &actual, &mut differences);
    differences
}

fn strip_informational(mut expect: Object) -> Object {
    let Some(Value::Object(statuses)) = expect.get("status") else {
        return expect;
    };
    let strip = |status: &Value| match status {
        Value::Object(status) => {
            let mut status = status.clone();
            for name in INFORMATIONAL_MEMBERS {
                status.remove(name);
            }
            Value::Object(status)
        }
        other => other.clone(),
    };
    let statuses = statuses
        .iter()
        .map(|(id, status)| (id.clone(), strip(status)));
    let statuses: Object = statuses.collect();
    expect.insert("status", statuses);
    expect
}

/// The recursion is bounded by the JSON parser's depth limit.
fn compare(path: &str, expected: &Value, actual: &Value, differences: &mut Vec<Difference>) {
    match (expected, actual) {
        (Value::Object(expected), Value::Object(actual)) => {
            compare_objects(path, expected, actual, differences);
        }
        _ if expected == actual => {}
        _ => differences.push(Difference {
            path: path.to_owned(),
            expected: Some(expected.clone()),
            actual: Some(actual.clone()),
        }),
    }
}

fn compare_objects(
    path: &str,
    expected: &Object,
    actual: &Object,
    differences: &mut Vec<Difference>,
) {
    let child_path = |name: &minca_record::json::Text| {
        format!("{path}/{}", String::from_utf8_lossy(name.as_wtf8()))
    };
    for (name, value) in expected.iter() {
        match actual.get_text(name) {
            Some(actual) => compare(&child_path(name), value, actual, differences),
            None => differences.push(Difference {
                path: child_path(name),
                expected: Some(value.clone()),
                actual: None,
            }),
        }
    }
    let unexpected = actual.iter();
    let unexpected = unexpected.filter(|(name, _)| expected.get_text(name).is_none());
    differences.extend(unexpected.map(|(name, value)| Difference {
        path: child_path(name),
        expected: None,
        actual: Some(value.clone()),
    }));
}

#[cfg(test)]
mod tests {
    use super::*;
    use minca_record::json::{MAX_MESSAGE_DEPTH, from_slice};

    fn object(text: &str) -> Object {
        let value = from_slice(text.as_bytes(), MAX_MESSAGE_DEPTH).unwrap();
        value.into_object().unwrap()
    }

    fn messages(expected: &str, actual: &str) -> Vec<String> {
        let differences = differences(&object(expected), &object(actual));
        differences.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn only_informational_members_are_ignored() {
        let expected = r#"{"status":{"a":{"status":"dropped","class":"struck","by":["x"]}}}"#;
        let informational = r#"{"status":{"a":{"status":"dropped","class":"struck","rests":"y"}}}"#;
        assert_eq!(messages(expected, informational), Vec::<String>::new());
        let other = r#"{"status":{"a":{"status":"applied"}},"by":1}"#;
        assert_eq!(
            messages(expected, other),
            [
                r#"/status/a/class: expected "struck", got nothing"#,
                r#"/status/a/status: expected "dropped", got "applied""#,
                "/by: expected nothing, got 1",
            ]
        );
    }

    #[test]
    fn non_object_status_is_reported_as_a_difference() {
        assert_eq!(
            messages(r#"{"status":{"a":1}}"#, r#"{"status":[]}"#),
            [r#"/status: expected {"a":1}, got []"#]
        );
    }
}
