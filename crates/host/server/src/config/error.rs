//! Errors of loading the configuration.

use std::path::PathBuf;

/// The configuration cannot be loaded. Messages never quote the file, which may contain a secret.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The file is unreadable.
    #[error("cannot read the configuration file {}: {source}", path.display())]
    Unreadable {
        /// The file.
        path: PathBuf,
        /// The cause.
        source: std::io::Error,
    },
    /// The file is blank, as when a template produced nothing.
    #[error("the configuration file {} is empty: add settings, or remove `--config` or HOLDFAST_CONFIG", .0.display())]
    EmptyFile(PathBuf),
    /// The file is not valid TOML.
    #[error("invalid TOML in {}, line {line}: {reason}", path.display())]
    Syntax {
        /// The file.
        path: PathBuf,
        /// Counted from 1.
        line: usize,
        /// The parser's message.
        reason: String,
    },
    /// A key or a variable is not a setting.
    #[error("unknown setting `{name}` in {origin}: {}", hint(.suggestion.as_deref()))]
    Unknown {
        /// The key or variable.
        name: String,
        /// The file's path, or "the environment".
        origin: String,
        /// The most similar valid name.
        suggestion: Option<String>,
    },
    /// A setting has an invalid value.
    #[error("invalid `{key}` ({origin}): {reason}")]
    Invalid {
        /// The setting.
        key: String,
        /// The source of the value.
        origin: String,
        /// The cause and the remedy.
        reason: String,
    },
    /// The command line is invalid.
    #[error(transparent)]
    Flag(#[from] clap::Error),
}

fn hint(suggestion: Option<&str>) -> String {
    match suggestion {
        Some(name) => format!("did you mean `{name}`?"),
        None => "docs/reference/settings.md lists all settings".to_owned(),
    }
}
