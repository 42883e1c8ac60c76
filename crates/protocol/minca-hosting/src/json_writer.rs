//! A JSON object writer that preserves insertion order. Part 08 signs and stores some objects as
//! text in a fixed, human-readable order instead of the canonical one.

use minca_record::json::Value;

/// Builds a JSON object, member by member.
pub struct ObjectWriter(String);

impl Default for ObjectWriter {
    fn default() -> ObjectWriter {
        ObjectWriter::new()
    }
}

/// Redacted, because the text may contain a secret.
impl std::fmt::Debug for ObjectWriter {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("ObjectWriter(..)")
    }
}

impl ObjectWriter {
    /// An empty object.
    pub fn new() -> ObjectWriter {
        ObjectWriter(String::from("{"))
    }

    /// Adds a member.
    pub fn add(&mut self, name: &str, value: impl Into<Value>) {
        self.add_raw(name, &canonical_string(&value.into()));
    }

    /// Adds a member if `value` is `Some`.
    pub fn add_optional(&mut self, name: &str, value: Option<impl Into<Value>>) {
        if let Some(value) = value {
            self.add(name, value);
        }
    }

    /// Adds a member whose value is already serialized.
    pub fn add_raw(&mut self, name: &str, json: &str) {
        if self.0.len() > 1 {
            self.0.push(',');
        }
        self.0.push_str(&canonical_string(&name.into()));
        self.0.push(':');
        self.0.push_str(json);
    }

    /// Whether it has no member yet.
    pub fn is_empty(&self) -> bool {
        self.0.len() == 1
    }

    /// The object's text.
    pub fn finish(mut self) -> String {
        self.0.push('}');
        self.0
    }
}

/// Serializes `value` in canonical form, which is always valid UTF-8.
pub fn canonical_string(value: &Value) -> String {
    String::from_utf8_lossy(&value.canonical()).into_owned()
}
