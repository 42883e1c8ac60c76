//! Conversions between an app's serde types and record bodies.

mod finite;
mod merge;
mod moves;
mod unknown;

use minca_record::json::{MAX_SAFE_INTEGER, Object, Value};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value as SerdeValue;
use thiserror::Error;

pub(crate) use merge::merge_edit;

/// The reason that an app's value cannot be stored as it is.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum EncodeError {
    /// An integer's magnitude exceeds 2^53 − 1, so readers could round it (02 §1).
    #[error("an integer is too large for a JSON number: store it as a string")]
    IntegerTooLarge,
    /// The value has no JSON form. For example, a number is infinite or NaN, or a map's keys are
    /// tuples.
    #[error("the value has no JSON form: {0}")]
    NotJson(#[from] serde_json::Error),
    /// The type would not read the new body as the value that was written. For example, a member
    /// that another app added selects a different variant of an untagged enum.
    #[error("the record would not be read back as the value that was written")]
    NotReadBack,
    /// An array element with unknown members was either changed or replaced, and no `id` shows
    /// which.
    #[error(
        "the edit could drop data that another app or release stored in an array element: change, add, remove \
         and move elements in separate edits, or give each element a unique `id`"
    )]
    AmbiguousElement,
    /// The edit may have moved an object with unknown members to another field or array.
    #[error(
        "the edit could drop data that another app or release stored in an object that it moves: leave the \
         object in its place, or keep its other members in a `#[serde(flatten)]` field"
    )]
    MovedObject,
}

/// Converts a value to a body, with the representation that `serde_json` uses.
///
/// # Errors
/// [`EncodeError`] if JSON cannot represent the value exactly.
pub fn to_body<T: Serialize + ?Sized>(value: &T) -> Result<Value, EncodeError> {
    value.serialize(finite::FiniteCheck)?;
    from_serde(serde_json::to_value(value)?)
}

/// Converts a body to a value. A lone surrogate in a string is read as U+FFFD.
///
/// # Errors
/// The type's error if the body does not fit. Its message may quote the body.
pub fn from_body<T: DeserializeOwned>(body: &Value) -> Result<T, serde_json::Error> {
    serde_json::from_value(to_serde(body))
}

fn from_serde(value: SerdeValue) -> Result<Value, EncodeError> {
    Ok(match value {
        SerdeValue::Null => Value::Null,
        SerdeValue::Bool(value) => value.into(),
        SerdeValue::String(text) => text.into(),
        SerdeValue::Number(number) => match number.as_f64() {
            Some(float) if number.is_f64() || is_safe_integer(float) => Value::Number(float),
            _ => return Err(EncodeError::IntegerTooLarge),
        },
        SerdeValue::Array(elements) => {
            let elements = elements.into_iter().map(from_serde);
            Value::Array(elements.collect::<Result<_, _>>()?)
        }
        SerdeValue::Object(members) => {
            let members = members
                .into_iter()
                .map(|(name, value)| Ok((name, from_serde(value)?)));
            members.collect::<Result<Object, EncodeError>>()?.into()
        }
    })
}

fn to_serde(value: &Value) -> SerdeValue {
    match value {
        Value::Null => SerdeValue::Null,
        Value::Bool(value) => (*value).into(),
        Value::Number(number) if is_safe_integer(*number) => (*number as i64).into(),
        // Integer types refuse a larger number, which may have been rounded.
        Value::Number(number) => (*number).into(),
        Value::String(text) => text.to_string_lossy().into(),
        Value::Array(elements) => elements.iter().map(to_serde).collect(),
        // A name with a lone surrogate counts as unknown, so an edit keeps its member.
        Value::Object(object) => object
            .iter()
            .filter_map(|(name, value)| Some((name.as_str()?, to_serde(value))))
            .collect(),
    }
}

fn is_safe_integer(number: f64) -> bool {
    number.fract() == 0.0 && number.abs() <= MAX_SAFE_INTEGER as f64
}
