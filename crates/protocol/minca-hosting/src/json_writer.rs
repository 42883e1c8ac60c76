//! A JSON object writer that preserves insertion order. Part 08 signs and stores some objects as
//! text in a fixed, human-readable order instead of the canonical one.

use minca_record::json::Value;

/// Builds a JSON object, member by member.
pub(crate) struct ObjectWriter(String);

impl ObjectWriter {
    pub(crate) fn new() -> ObjectWriter {
        ObjectWriter(String::from("{"))
    }

    /// Adds a member.
    pub(crate) fn add(&mut self, name: &str, value: impl Into<Value>) {
        self.add_raw(name, &canonical_string(&value.into()));
    }

    /// Adds a member if `value` is `Some`.
    pub(crate) fn add_optional(&mut self, name: &str, value: Option<impl Into<Value>>) {
        if let Some(value) = value {
            self.add(name, value);
        }
    }

    /// Adds a member whose value is already serialized.
    pub(crate) fn add_raw(&mut self, name: &str, json: &str) {
        if self.0.len() > 1 {
            self.0.push(',');
        }
        self.0.push_str(&canonical_string(&name.into()));
        self.0.push(':');
        self.0.push_str(json);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.len() == 1
    }

    pub(crate) fn finish(mut self) -> String {
        self.0.push('}');
        self.0
    }
}

/// Serializes `value` in canonical form, which is always valid UTF-8.
pub(crate) fn canonical_string(value: &Value) -> String {
    String::from_utf8_lossy(&value.canonical()).into_owned()
}
