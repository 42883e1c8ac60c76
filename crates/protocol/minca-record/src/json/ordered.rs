//! Serializes JSON in the ordered form: the canonical form, except that the members of each object
//! keep the order in which they were parsed (02 §1). The two forms have the same length.

use super::canonical::{write_array, write_object};
use super::{Object, Text, Value};

impl Value {
    /// Appends the ordered form, which is always UTF-8, to `out`. Members that were added in code
    /// follow the parsed ones, in canonical order. Never hash or sign this form.
    pub fn write_ordered(&self, out: &mut Vec<u8>) {
        match self {
            Value::Array(elements) => write_array(elements, Value::write_ordered, out),
            Value::Object(object) => object.write_ordered(out),
            scalar => scalar.write_canonical(out),
        }
    }

    /// The ordered form. See [`Value::write_ordered`].
    pub fn ordered(&self) -> Vec<u8> {
        let mut out = Vec::new();
        self.write_ordered(&mut out);
        out
    }

    /// Whether the ordered form equals the canonical form. Serializes neither.
    pub(crate) fn has_canonical_order(&self) -> bool {
        match self {
            Value::Array(elements) => elements.iter().all(Value::has_canonical_order),
            Value::Object(object) => {
                object.is_in_canonical_order()
                    && object.iter().all(|(_, value)| value.has_canonical_order())
            }
            _ => true,
        }
    }
}

impl Object {
    /// Appends the ordered form to `out`. See [`Value::write_ordered`].
    pub fn write_ordered(&self, out: &mut Vec<u8>) {
        let write_value = |_: &Text, value: &Value, out: &mut Vec<u8>| value.write_ordered(out);
        if self.is_in_canonical_order() {
            // This case needs no allocation.
            write_object(self.iter(), write_value, out);
        } else {
            write_object(self.iter_ordered(), write_value, out);
        }
    }

    /// The ordered form. See [`Value::write_ordered`].
    pub fn ordered(&self) -> Vec<u8> {
        let mut out = Vec::new();
        self.write_ordered(&mut out);
        out
    }
}
