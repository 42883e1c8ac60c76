//! The JSON value type, with accessors and conversions.

use super::{Object, Text};

/// The largest integer that the protocol uses, 2^53 − 1.
pub const MAX_SAFE_INTEGER: u64 = (1 << 53) - 1;

/// A JSON value. Two values are equal if and only if their canonical forms are, so `-0` equals `0`.
///
/// Numbers are IEEE 754 binary64. The parser produces only finite numbers. A non-finite number
/// constructed in code is serialized as `null`, as in ECMAScript.
#[derive(Clone, Debug, PartialEq)]
pub enum Value {
    /// `null`.
    Null,
    /// `true` or `false`.
    Bool(bool),
    /// A finite number.
    Number(f64),
    /// A string.
    String(Text),
    /// An array.
    Array(Vec<Value>),
    /// An object.
    Object(Object),
}

impl Value {
    /// Builds an array.
    pub fn array(elements: impl IntoIterator<Item = impl Into<Value>>) -> Value {
        Value::Array(elements.into_iter().map(Into::into).collect())
    }

    /// Whether the value is `null`.
    pub fn is_null(&self) -> bool {
        matches!(self, Value::Null)
    }

    /// The value, if it is a boolean.
    pub fn as_bool(&self) -> Option<bool> {
        match self {
            Value::Bool(value) => Some(*value),
            _ => None,
        }
    }

    /// The value, if it is a number.
    pub fn as_f64(&self) -> Option<f64> {
        match self {
            Value::Number(value) => Some(*value),
            _ => None,
        }
    }

    /// The value, if it is a string without lone surrogates.
    pub fn as_str(&self) -> Option<&str> {
        self.as_text()?.as_str()
    }

    /// The value, if it is a string.
    pub fn as_text(&self) -> Option<&Text> {
        match self {
            Value::String(value) => Some(value),
            _ => None,
        }
    }

    /// The elements, if the value is an array.
    pub fn as_array(&self) -> Option<&[Value]> {
        match self {
            Value::Array(elements) => Some(elements),
            _ => None,
        }
    }

    /// The value, if it is an object.
    pub fn as_object(&self) -> Option<&Object> {
        match self {
            Value::Object(object) => Some(object),
            _ => None,
        }
    }

    /// The value, mutably, if it is an object.
    pub fn as_object_mut(&mut self) -> Option<&mut Object> {
        match self {
            Value::Object(object) => Some(object),
            _ => None,
        }
    }

    /// Consumes the value and returns it if it is an object.
    pub fn into_object(self) -> Option<Object> {
        match self {
            Value::Object(object) => Some(object),
            _ => None,
        }
    }

    /// The value, if it is an integer from 0 to 2^53 − 1 in any notation (`1.0` and `1e0` are both
    /// 1).
    pub fn as_u64(&self) -> Option<u64> {
        let number = self.as_f64()?;
        let fits = (0.0..=MAX_SAFE_INTEGER as f64).contains(&number) && number.trunc() == number;
        fits.then_some(number as u64)
    }

    /// The nesting depth: 0 for a scalar, and one more than the deepest child for an array or
    /// object (02 §10).
    pub fn depth(&self) -> usize {
        match self {
            Value::Array(elements) => 1 + elements.iter().map(Value::depth).max().unwrap_or(0),
            Value::Object(object) => object.depth(),
            _ => 0,
        }
    }
}

impl From<bool> for Value {
    fn from(value: bool) -> Value {
        Value::Bool(value)
    }
}

impl From<u32> for Value {
    fn from(value: u32) -> Value {
        Value::Number(f64::from(value))
    }
}

impl From<u64> for Value {
    /// Rounded to the nearest binary64, which is exact up to 2^53.
    fn from(value: u64) -> Value {
        Value::Number(value as f64)
    }
}

impl From<&str> for Value {
    fn from(value: &str) -> Value {
        Value::String(value.into())
    }
}

impl From<String> for Value {
    fn from(value: String) -> Value {
        Value::String(value.into())
    }
}

impl From<Text> for Value {
    fn from(value: Text) -> Value {
        Value::String(value)
    }
}

impl From<Vec<Value>> for Value {
    fn from(value: Vec<Value>) -> Value {
        Value::Array(value)
    }
}

impl From<Object> for Value {
    fn from(value: Object) -> Value {
        Value::Object(value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn as_u64_accepts_only_non_negative_safe_integers() {
        let as_u64 = |number: f64| Value::Number(number).as_u64();
        assert_eq!(as_u64(0.0), Some(0));
        assert_eq!(as_u64(-0.0), Some(0));
        assert_eq!(as_u64(1.0), Some(1));
        assert_eq!(as_u64(9_007_199_254_740_991.0), Some(MAX_SAFE_INTEGER));
        assert_eq!(as_u64(9_007_199_254_740_992.0), None);
        assert_eq!(as_u64(-1.0), None);
        assert_eq!(as_u64(0.5), None);
        assert_eq!(as_u64(f64::NAN), None);
        assert_eq!(as_u64(f64::INFINITY), None);
        assert_eq!(Value::from("1").as_u64(), None);
    }

    #[test]
    fn depth_counts_arrays_and_objects() {
        assert_eq!(Value::Null.depth(), 0);
        assert_eq!(Value::Array(vec![]).depth(), 1);
        assert_eq!(Value::from(Object::new()).depth(), 1);
        let inner = Value::from(Object::from([("a", Value::Array(vec![Value::Null]))]));
        assert_eq!(inner.depth(), 2);
        assert_eq!(
            Value::Array(vec![Value::Null, inner, Value::Null]).depth(),
            3
        );
    }
}
