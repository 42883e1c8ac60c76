//! Settings that may contain a secret.

use std::{fmt, fs, io};

use serde::Serialize;

/// A string that `Debug` redacts.
#[derive(Clone, PartialEq, Eq, Serialize)]
#[serde(transparent)]
pub(crate) struct SecretString(String);

impl SecretString {
    pub(super) fn expose(&self) -> &str {
        &self.0
    }
}

impl From<String> for SecretString {
    fn from(text: String) -> Self {
        Self(text)
    }
}

impl fmt::Debug for SecretString {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("(not shown)")
    }
}

/// A secret setting is unusable. Messages never quote the secret.
#[derive(Debug, thiserror::Error)]
pub enum SecretError {
    /// The setting and its file are both given.
    #[error("`{0}` and `{0}-file` are both set: remove one of them")]
    Both(&'static str),
    /// The setting's file is unreadable or empty.
    #[error("cannot read `{0}-file` {1}: {2}")]
    File(&'static str, String, io::Error),
}

/// The value of the setting `key`, or the content of `<key>-file`, without surrounding whitespace.
pub(super) fn read_secret(
    key: &'static str,
    value: &Option<SecretString>,
    file: &Option<String>,
) -> Result<Option<String>, SecretError> {
    let path = match (value, file) {
        (value, None) => return Ok(value.as_ref().map(|value| value.0.trim().to_owned())),
        (Some(_), Some(_)) => return Err(SecretError::Both(key)),
        (None, Some(path)) => path,
    };
    let secret = fs::read_to_string(path).and_then(|text| match text.trim() {
        "" => Err(io::Error::other("the file is empty")),
        secret => Ok(Some(secret.to_owned())),
    });
    secret.map_err(|error| SecretError::File(key, path.clone(), error))
}
