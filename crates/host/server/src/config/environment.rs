//! Settings from environment variables.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};

use super::error::ConfigError;
use super::keys;

/// Whether Kubernetes sets this variable for a Service named `holdfast` or `holdfast-…`.
pub(super) fn is_service_link(name: &str) -> bool {
    name.ends_with("_SERVICE_HOST") || name.split('_').any(|word| word == "PORT")
}

/// The environment variables that begin with `HOLDFAST_`.
#[derive(Clone, Debug, Default)]
pub struct Environment {
    variables: BTreeMap<String, OsString>,
}

impl Environment {
    /// Reads the variables of this process.
    pub fn from_process() -> Self {
        std::env::vars_os().collect()
    }

    /// The value of the variable for `key`.
    pub(super) fn get(&self, key: &str) -> Option<&OsStr> {
        let value = self.variables.get(&keys::variable(key));
        value.map(OsString::as_os_str)
    }

    /// Variables that are not settings, apart from those Kubernetes injects.
    ///
    /// # Errors
    /// A variable looks like a misspelled setting, whose default would silently apply.
    pub(super) fn unknown(&self) -> Result<Vec<String>, ConfigError> {
        let mut known = keys::all();
        known.push("config".to_owned());
        let mut unknown = Vec::new();
        for name in self.variables.keys() {
            if known.iter().any(|key| keys::variable(key) == *name) || is_service_link(name) {
                continue;
            }
            let rest = name.trim_start_matches(keys::PREFIX).to_ascii_lowercase();
            let mut first_words = known.iter().filter_map(|key| key.split(['.', '-']).next());
            let suggestion = keys::nearest(&rest);
            if suggestion.is_some() || first_words.any(|word| rest.starts_with(word)) {
                return Err(ConfigError::Unknown {
                    name: name.clone(),
                    origin: "the environment".to_owned(),
                    suggestion: suggestion.as_deref().map(keys::variable),
                });
            }
            unknown.push(name.clone());
        }
        Ok(unknown)
    }
}

impl FromIterator<(OsString, OsString)> for Environment {
    fn from_iter<I: IntoIterator<Item = (OsString, OsString)>>(variables: I) -> Self {
        let prefixed = variables.into_iter().filter_map(|(name, value)| {
            let name = name.into_string().ok()?;
            name.starts_with(keys::PREFIX).then_some((name, value))
        });
        Self {
            variables: prefixed.collect(),
        }
    }
}
