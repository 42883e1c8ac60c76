//! Typed access to the members of an access change's body.

use minca_record::json::{Object, Text};

use super::error::EventError;

pub(crate) fn text(body: &Object, name: &str) -> Result<Text, EventError> {
    let text = body.get(name).and_then(|value| value.as_text());
    text.cloned().ok_or(EventError::InvalidField)
}

/// A string member that starts with `did:key:`. It need not be a valid P-256 key.
pub(crate) fn did_key(body: &Object, name: &str) -> Result<Text, EventError> {
    let text = text(body, name)?;
    if is_did_key(&text) {
        Ok(text)
    } else {
        Err(EventError::InvalidField)
    }
}

pub(crate) fn boolean(body: &Object, name: &str) -> Result<bool, EventError> {
    let value = body.get(name).and_then(|value| value.as_bool());
    value.ok_or(EventError::InvalidField)
}

/// Checks only the `did:key:` prefix.
pub(crate) fn is_did_key(text: &Text) -> bool {
    text.as_wtf8().starts_with(b"did:key:")
}
