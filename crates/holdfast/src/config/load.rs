//! Putting the settings together, and where each comes from.

use std::collections::BTreeMap;
use std::path::PathBuf;

use axum::http::HeaderName;
use clap::parser::ValueSource;
use clap::{ArgMatches, Args, FromArgMatches};
use store::postgres::has_password;
use toml::{Table, Value};

use super::environment::{Environment, FILE_VARIABLE};
use super::error::ConfigError;
use super::settings::Config;
use super::{file, keys};
use crate::telemetry;

/// The flags of every command that needs the configuration.
///
/// Only a description for clap: what is in force comes from [`Loaded::load`].
#[derive(Clone, Debug, Args)]
pub struct ConfigArgs {
    /// Configuration file, in TOML [env: HOLDFAST_CONFIG]
    #[arg(id = "config", long = "config", value_name = "FILE")]
    pub config: Option<PathBuf>,

    /// The flags of the settings.
    #[command(flatten)]
    pub settings: Config,
}

/// Where a setting's value comes from, weakest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Source {
    /// Nowhere: it is the program's own.
    Default,
    /// The configuration file.
    File,
    /// A variable that begins with `HOLDFAST_`.
    Environment,
    /// The command line.
    Flag,
}

impl Source {
    /// This source, with the name that `key` has in it.
    pub(super) fn describe(self, key: &str) -> String {
        match self {
            Self::Environment => format!("{self}: {}", keys::variable(key)),
            Self::Flag => format!("{self}: {}", keys::flag(key)),
            Self::Default | Self::File => self.to_string(),
        }
    }
}

impl std::fmt::Display for Source {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str(match self {
            Self::Default => "default",
            Self::File => "file",
            Self::Environment => "environment",
            Self::Flag => "flag",
        })
    }
}

/// The settings in force.
#[derive(Clone, Debug)]
pub struct Loaded {
    /// The settings themselves.
    pub config: Config,
    /// The file that was read, if one was named.
    pub file: Option<PathBuf>,
    pub(super) sources: BTreeMap<String, Source>,
    /// Variables beginning with `HOLDFAST_` that are no settings.
    pub unknown_variables: Vec<String>,
}

impl Default for Loaded {
    fn default() -> Self {
        Self {
            config: defaults(),
            file: None,
            sources: keys::all()
                .into_iter()
                .map(|key| (key, Source::Default))
                .collect(),
            unknown_variables: Vec::new(),
        }
    }
}

impl Loaded {
    /// Reads the configuration: `matches` are those of a command with [`ConfigArgs`].
    ///
    /// # Errors
    ///
    /// Anything that is not understood, and any value out of range, named by its
    /// key and by where it stands.
    pub fn load(matches: &ArgMatches, environment: &Environment) -> Result<Self, ConfigError> {
        let arguments = ConfigArgs::from_arg_matches(matches)?;
        let known = keys::all();
        let mut table = to_table(&arguments.settings);

        let from_environment = || environment.get(FILE_VARIABLE).map(PathBuf::from);
        let path = arguments.config.or_else(from_environment);
        if path
            .as_ref()
            .is_some_and(|path| path.as_os_str().is_empty())
        {
            return Err(ConfigError::Variable {
                variable: FILE_VARIABLE.to_owned(),
                reason: "it is set but empty; name a file, or unset it".to_owned(),
            });
        }
        let in_file = match &path {
            Some(path) => file::read(path, &known, &to_table(&defaults()))?,
            None => BTreeMap::new(),
        };

        let mut sources = BTreeMap::new();
        for key in &known {
            // Read even where a flag is stronger, so that a bad value never goes unseen.
            let variable = environment.value(key)?;
            let (source, value) = if matches.value_source(key) == Some(ValueSource::CommandLine) {
                (Source::Flag, None)
            } else if let Some(value) = variable {
                (Source::Environment, Some(value))
            } else if let Some(value) = in_file.get(key) {
                (Source::File, Some(value.clone()))
            } else {
                (Source::Default, None)
            };
            sources.insert(key.clone(), source);
            if let Some(value) = value {
                keys::set(&mut table, key, value);
            }
        }
        check_filled(&table, &sources)?;
        check_ranges(&table, &sources)?;
        check_texts(&table, &sources)?;

        // Every value has been tried by itself, so this fails for no input.
        let mut config = table
            .try_into::<Config>()
            .map_err(|error| ConfigError::OutOfRange {
                key: "configuration".to_owned(),
                from: "all together".to_owned(),
                expected: "settings that fit together".to_owned(),
                got: error.message().to_owned(),
            })?;
        config.apply_hosting_defaults(|key| sources.get(key) == Some(&Source::Default));
        config.apply_cluster_defaults(|key| sources.get(key) == Some(&Source::Default));
        Ok(Self {
            config,
            file: path,
            sources,
            unknown_variables: environment.unknown(&known)?,
        })
    }

    /// Where the value of a setting comes from; `None` for what is no setting's key.
    pub fn source(&self, key: &str) -> Option<Source> {
        self.sources.get(key).copied()
    }
}

/// The settings where nothing is set.
pub(super) fn defaults() -> Config {
    let command = Config::augment_args(clap::Command::new("defaults").no_binary_name(true));
    let matches = command.get_matches_from(std::iter::empty::<&str>());
    match Config::from_arg_matches(&matches) {
        Ok(config) => config,
        // Every setting has a default or is optional.
        Err(error) => error.exit(),
    }
}

/// The settings as the file would have them. (Integers beyond TOML's are refused
/// by their flags, so every configuration has a table.)
pub(super) fn to_table(config: &Config) -> Table {
    Table::try_from(config).unwrap_or_default()
}

/// Settings for which an empty value is meaningful.
const MAY_BE_EMPTY: [&str; 2] = ["hosting.price", "hosting.terms"];
/// Settings for which almost any text is valid and selects different data.
const LOCATIONS: [&str; 4] = ["data", "host-key", "bucket.folder", "bucket.url"];

pub(super) fn is_blank(value: &Value) -> bool {
    match value {
        Value::String(text) => text.trim().is_empty(),
        Value::Array(values) => values.iter().all(is_blank),
        _ => false,
    }
}

/// Refuses the values that a template leaves when its input is missing. Falling back to the
/// default would select other data, or less safety.
fn check_filled(table: &Table, sources: &BTreeMap<String, Source>) -> Result<(), ConfigError> {
    for (key, source) in sources {
        let Some(value) = keys::get(table, key).filter(|_| *source != Source::Default) else {
            continue;
        };
        let location = value.as_str().filter(|_| LOCATIONS.contains(&key.as_str()));
        let location = location.unwrap_or_default();
        let placeholders = ["$(", "${", "{{", "<no value>", "<nil>"];
        let problem = if is_blank(value) && !MAY_BE_EMPTY.contains(&key.as_str()) {
            "is set but empty"
        } else if placeholders.iter().any(|text| location.contains(text)) {
            "contains an unexpanded placeholder"
        } else if location != location.trim() {
            "begins or ends with whitespace"
        } else {
            continue;
        };
        return Err(ConfigError::Unfilled {
            key: key.clone(),
            from: source.describe(key),
            problem,
        });
    }
    Ok(())
}

const LEAST_LEASE_SECONDS: i64 = 5;
/// At least one beside those reserved for leases and notifications.
const CONNECTIONS: std::ops::RangeInclusive<i64> =
    store::postgres::RESERVED_CONNECTIONS as i64 + 1..=1_000;
const SEGMENT_BYTES: std::ops::RangeInclusive<i64> = 4_096..=67_108_864;

/// All numbers we have but one count something there must be at least one of.
fn check_ranges(table: &Table, sources: &BTreeMap<String, Source>) -> Result<(), ConfigError> {
    for (key, source) in sources {
        let Some(Value::Integer(got)) = keys::get(table, key) else {
            continue;
        };
        let range = match key.as_str() {
            "lease-seconds" => LEAST_LEASE_SECONDS..=i64::MAX,
            "bucket.segment-bytes" => SEGMENT_BYTES,
            "store.connections" => CONNECTIONS,
            "bucket.pull-seconds" => 0..=i64::MAX,
            _ => 1..=i64::MAX,
        };
        if range.contains(got) {
            continue;
        }
        let expected = match *range.end() {
            i64::MAX => format!("at least {}", range.start()),
            end => format!("{} to {end}", range.start()),
        };
        return Err(ConfigError::OutOfRange {
            key: key.clone(),
            from: source.to_string(),
            expected,
            got: got.to_string(),
        });
    }
    Ok(())
}

/// Texts that have to be more than texts.
fn check_texts(table: &Table, sources: &BTreeMap<String, Source>) -> Result<(), ConfigError> {
    let is_filter = |text: &str| telemetry::parse_filter(text).is_ok();
    let is_header = |text: &str| text.parse::<HeaderName>().is_ok();
    let check =
        |key: &str, expected: &str, is_good: &dyn Fn(&str) -> bool| match keys::get(table, key) {
            Some(Value::String(text)) if !is_good(text) => Err(ConfigError::OutOfRange {
                key: key.to_owned(),
                from: sources.get(key).map(Source::to_string).unwrap_or_default(),
                expected: expected.to_owned(),
                got: format!("`{text}`"),
            }),
            _ => Ok(()),
        };
    check(
        "log.filter",
        "a filter such as `info` or `warn,worker=debug`",
        &is_filter,
    )?;
    check("proxy.header", "the name of a header", &is_header)?;
    check(
        "admin-url",
        "a URL such as `http://10.0.0.5:4442`",
        &|text| {
            text.is_empty()
                || reqwest::Url::parse(text)
                    .is_ok_and(|url| matches!(url.scheme(), "http" | "https"))
        },
    )?;
    check_secrets(table, sources)
}

/// A secret in the file or on the command line is read by more people than it is for.
fn check_secrets(table: &Table, sources: &BTreeMap<String, Source>) -> Result<(), ConfigError> {
    let check = |key: &str, is_secret: fn(&str) -> bool, expected: &str, got: &str| match (
        keys::get(table, key),
        sources.get(key),
    ) {
        (Some(Value::String(text)), Some(source @ (Source::File | Source::Flag)))
            if is_secret(text) =>
        {
            Err(ConfigError::OutOfRange {
                key: key.to_owned(),
                from: source.to_string(),
                expected: expected.to_owned(),
                got: got.to_owned(),
            })
        }
        _ => Ok(()),
    };
    check(
        "store.url",
        has_password,
        "an address without a password (it goes into the environment, the file that \
         `store.url-file` names, or Postgres' password file)",
        "one with a password",
    )?;
    check(
        "bucket.secret",
        |text| !text.is_empty(),
        "nothing (it goes into the environment or the file that `bucket.secret-file` names)",
        "a secret",
    )
}
