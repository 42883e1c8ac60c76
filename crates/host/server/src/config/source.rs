//! The places where a setting can be given.

use super::error::ConfigError;
use super::keys;

/// The source of a setting's value, in rising order of precedence.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source {
    /// The built-in default.
    Default,
    /// The configuration file.
    File,
    /// A `HOLDFAST_` variable.
    Environment,
    /// The command line.
    Flag,
}

impl Source {
    /// This source, with the name that `key` has in it.
    pub(super) fn describe(self, key: &str) -> String {
        match self {
            Self::Default => "default".to_owned(),
            Self::File => "file".to_owned(),
            Self::Environment => format!("environment: {}", keys::variable(key)),
            Self::Flag => format!("flag: {}", keys::flag(key)),
        }
    }

    pub(super) fn invalid(self, key: &str, reason: impl Into<String>) -> ConfigError {
        ConfigError::Invalid {
            key: key.to_owned(),
            origin: self.describe(key),
            reason: reason.into(),
        }
    }
}
