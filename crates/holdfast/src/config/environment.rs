//! The environment's settings.

use std::collections::BTreeMap;
use std::ffi::OsString;

use clap::{Args, FromArgMatches};
use toml::{Table, Value};

use super::error::ConfigError;
use super::keys;
use super::settings::Config;

/// The variable that names the configuration file.
pub(super) const FILE_VARIABLE: &str = "HOLDFAST_CONFIG";

/// Prefixes of the settings that select data or restrict access.
const RESERVED: [&str; 9] = [
    "ADMIN", "BUCKET", "CONFIG", "DATA", "HOST_KEY", "HOSTING", "LINK", "PROXY", "STORE",
];

/// Whether Kubernetes sets this variable for a Service named `holdfast` or `holdfast-…`.
fn is_service_link(name: &str) -> bool {
    name.ends_with("_SERVICE_HOST") || name.split('_').any(|word| word == "PORT")
}

/// The environment's variables that begin with `HOLDFAST_`.
#[derive(Clone, Debug, Default)]
pub struct Environment {
    variables: BTreeMap<String, OsString>,
}

impl Environment {
    /// Those of this process.
    pub fn of_process() -> Self {
        std::env::vars_os().collect()
    }

    pub(super) fn get(&self, name: &str) -> Option<&OsString> {
        self.variables.get(name)
    }

    /// Variables that are not settings, apart from those Kubernetes injects.
    ///
    /// # Errors
    /// One looks like a misspelled setting, whose default would silently apply.
    pub(super) fn unknown(&self, keys: &[String]) -> Result<Vec<String>, ConfigError> {
        let mut settings: Vec<_> = keys.iter().map(|key| keys::variable(key)).collect();
        settings.push(FILE_VARIABLE.to_owned());
        let mut unknown = Vec::new();
        for name in self.variables.keys() {
            if settings.contains(name) || is_service_link(name) {
                continue;
            }
            let upper = name.to_ascii_uppercase();
            let rest = upper.trim_start_matches(keys::PREFIX);
            let is_typo = |setting: &String| strsim::osa_distance(setting, &upper) <= 1;
            if RESERVED.iter().any(|prefix| rest.starts_with(prefix))
                || settings.iter().any(is_typo)
            {
                return Err(ConfigError::Variable {
                    variable: name.clone(),
                    reason: "there is no such setting; correct its name (see `holdfast serve --help`), or unset it".to_owned(),
                });
            }
            unknown.push(name.clone());
        }
        Ok(unknown)
    }

    /// The value a variable gives a setting, read as its flag's would be.
    pub(super) fn value(&self, key: &str) -> Result<Option<Value>, ConfigError> {
        let variable = keys::variable(key);
        let Some(value) = self.variables.get(&variable) else {
            return Ok(None);
        };
        let mut argument = OsString::from(keys::flag(key));
        argument.push("=");
        argument.push(value);
        let command = Config::augment_args(clap::Command::new("environment").no_binary_name(true));
        let read = command
            .try_get_matches_from([argument])
            .and_then(|matches| Config::from_arg_matches(&matches));
        let config = read.map_err(|error| ConfigError::Variable {
            variable: variable.clone(),
            reason: reason(&error),
        })?;
        let table = Table::try_from(config).map_err(|error| ConfigError::Variable {
            variable,
            reason: error.to_string(),
        })?;
        Ok(keys::get(&table, key).cloned())
    }
}

impl FromIterator<(OsString, OsString)> for Environment {
    fn from_iter<I: IntoIterator<Item = (OsString, OsString)>>(variables: I) -> Self {
        let ours = variables.into_iter().filter_map(|(name, value)| {
            let name = name.into_string().ok()?;
            name.starts_with(keys::PREFIX).then_some((name, value))
        });
        Self {
            variables: ours.collect(),
        }
    }
}

/// What was wrong with a value, in clap's words without its frame.
fn reason(error: &clap::Error) -> String {
    if let Some(source) = std::error::Error::source(error) {
        return source.to_string();
    }
    let text = error.to_string();
    let first = text.lines().next().unwrap_or_default();
    let possible = text.lines().find(|line| line.contains("possible values"));
    let first = first.strip_prefix("error: ").unwrap_or(first);
    match possible {
        Some(possible) => format!("{first} {}", possible.trim()),
        None => first.to_owned(),
    }
}
