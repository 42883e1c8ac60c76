//! Finds out whether part of a body has members that a type does not know.
//!
//! A round trip through the type also loses known members (`skip_serializing_if`, `alias`). A member is therefore
//! unknown only if the type ignores its value.

use minca_record::json::Value;

/// A known field either refuses an array with this text, or writes the text back.
const PROBE: &str = "holdfast-unknown-member-probe";

/// Tests the members of one body.
pub(super) struct UnknownMembers<'a> {
    pub(super) body: &'a Value,
    /// Returns a body after a round trip through the type, or `None` if the body does not fit.
    pub(super) read: &'a dyn Fn(&Value) -> Option<Value>,
}

impl UnknownMembers<'_> {
    /// `part` is a reference into the body. `known` is that part after a round trip, and only saves probes.
    pub(super) fn any_in(&self, part: &Value, known: Option<&Value>) -> bool {
        match part {
            Value::Object(members) => members.iter().any(|(name, member)| {
                let known = known.and_then(|known| known.as_object()?.get_text(name));
                (known.is_none() && self.is_ignored(member)) || self.any_in(member, known)
            }),
            Value::Array(elements) => elements.iter().enumerate().any(|(index, element)| {
                self.any_in(
                    element,
                    known.and_then(|known| known.as_array()?.get(index)),
                )
            }),
            _ => false,
        }
    }

    fn is_ignored(&self, member: &Value) -> bool {
        (self.read)(&with_probe(self.body, member))
            .is_some_and(|body| memchr::memmem::find(&body.canonical(), PROBE.as_bytes()).is_none())
    }
}

/// Copies `value` with the probe in the place of `target`, which is a reference into `value`.
fn with_probe(value: &Value, target: &Value) -> Value {
    match value {
        _ if std::ptr::eq(value, target) => Value::Array(vec![PROBE.into()]),
        Value::Object(members) => Value::Object(
            members
                .iter()
                .map(|(name, member)| (name.clone(), with_probe(member, target)))
                .collect(),
        ),
        Value::Array(elements) => {
            Value::array(elements.iter().map(|element| with_probe(element, target)))
        }
        other => other.clone(),
    }
}
