//! Finds out whether part of a body has members that a type does not know.
//!
//! A round trip through the type also loses known members (`skip_serializing_if`, `alias`). A
//! member is therefore unknown only if the type ignores its value.

use minca_record::json::Value;

/// A known field either refuses an array with this text, or writes the text back.
const PROBE: &str = "holdfast-unknown-member-probe";

/// A longer array is a list, whose elements all have one type. Serde's tuples and arrays are at
/// most this long.
const MAX_TUPLE_LENGTH: usize = 32;

/// One part of a body, whose members can be tested.
#[derive(Clone)]
pub(super) struct Part<'a> {
    /// The body, and the references that lead from it to the part.
    path: Vec<&'a Value>,
    /// Returns a body after a round trip through the type, or `None` if the body does not fit.
    read: &'a dyn Fn(&Value) -> Option<Value>,
}

impl<'a> Part<'a> {
    pub(super) fn whole(body: &'a Value, read: &'a dyn Fn(&Value) -> Option<Value>) -> Part<'a> {
        let path = vec![body];
        Part { path, read }
    }

    /// `child` is a reference to one of this part's members or elements.
    pub(super) fn child(&self, child: &'a Value) -> Part<'a> {
        let path = [&self.path[..], &[child]].concat();
        Part { path, ..*self }
    }

    pub(super) fn value(&self) -> &'a Value {
        self.path[self.path.len() - 1]
    }

    /// `known` is this part after a round trip, and only saves probes.
    pub(super) fn has_unknown_members(&self, known: Option<&Value>) -> bool {
        match self.value() {
            Value::Object(members) => members.iter().any(|(name, member)| {
                let known = known.and_then(|known| known.as_object()?.get_text(name));
                let member = self.child(member);
                (known.is_none() && member.is_unknown()) || member.has_unknown_members(known)
            }),
            Value::Array(elements) => elements.iter().enumerate().any(|(index, element)| {
                let known = known.and_then(|known| known.as_array()?.get(index));
                self.child(element).has_unknown_members(known)
            }),
            _ => false,
        }
    }

    /// Probing the whole body for each element of a list would take quadratic time. A member is
    /// therefore first tested in a body with shortened lists, which proves that it is known if the
    /// type also reads it as absent.
    fn is_unknown(&self) -> bool {
        let read = |member: Option<&Value>, max_length: usize| {
            (self.read)(&copy(self.path[0], &self.path, member, max_length)?)
        };
        let is_ignored = |max_length: usize| {
            let probed = read(Some(&Value::Array(vec![PROBE.into()])), max_length);
            probed.is_some_and(|body| {
                memchr::memmem::find(&body.canonical(), PROBE.as_bytes()).is_none()
            })
        };
        let short = read(Some(self.value()), MAX_TUPLE_LENGTH);
        let is_known = short.is_some()
            && short == read(None, MAX_TUPLE_LENGTH)
            && !is_ignored(MAX_TUPLE_LENGTH);
        !is_known && is_ignored(usize::MAX)
    }
}

/// Copies `value` with `replacement` at the end of `path`. An array that exceeds `max_length` keeps
/// one element.
fn copy(
    value: &Value,
    path: &[&Value],
    replacement: Option<&Value>,
    max_length: usize,
) -> Option<Value> {
    let rest = match path {
        [last] if std::ptr::eq(value, *last) => return replacement.cloned(),
        [first, rest @ ..] if std::ptr::eq(value, *first) => rest,
        _ => &[],
    };
    let copy = |child: &Value| copy(child, rest, replacement, max_length);
    Some(match value {
        Value::Object(members) => {
            let members = members.iter();
            Value::Object(
                members
                    .filter_map(|(name, member)| Some((name.clone(), copy(member)?)))
                    .collect(),
            )
        }
        Value::Array(elements) if elements.len() > max_length => {
            Value::array(copy(rest.first().copied().or(elements.first())?))
        }
        Value::Array(elements) => Value::array(elements.iter().filter_map(copy)),
        other => other.clone(),
    })
}
