//! Merges the file, the environment and the flags, and records the source of each value.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::path::PathBuf;

use clap::error::{ContextKind, ContextValue};
use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Args, Command, FromArgMatches};
use minca_record::hash::sha256;
use store::postgres::has_password;

use super::environment::Environment;
use super::error::ConfigError;
use super::settings::Config;
use super::source::Source;
use super::{file, keys};

/// Settings for which an empty value is meaningful.
const MAY_BE_EMPTY: [&str; 2] = ["hosting.price", "hosting.terms"];
/// Settings that locate data. Almost any text is valid, so a mistake silently selects other data.
const LOCATIONS: [&str; 4] = ["data", "host-key", "bucket.folder", "bucket.url"];
const PLACEHOLDERS: [&str; 5] = ["$(", "${", "{{", "<no value>", "<nil>"];
const EMPTY: &str = "the value is empty; set one, or remove the setting";

/// Declares the settings' flags on a command. Read the values with [`LoadedConfig::load`].
///
/// The flags are added only when the command is parsed, because a program has dozens of such commands.
#[derive(Clone, Debug)]
pub struct ConfigArgs;

impl ConfigArgs {
    /// Adds the flags to a command that has these arguments now, so that its help can be laid out.
    pub fn add_flags(command: Command) -> Command {
        // The derived code would replace the command's description with that of `Config`.
        let flags = keys::command();
        let flags = flags
            .get_arguments()
            .map(|flag| flag.clone().display_order(None));
        command.args(flags).defer(std::convert::identity)
    }
}

impl Args for ConfigArgs {
    fn augment_args(command: Command) -> Command {
        let file = Arg::new("config")
            .long("config")
            .value_name("FILE")
            .value_parser(clap::value_parser!(PathBuf))
            .help("Configuration file in TOML [env: HOLDFAST_CONFIG]");
        command.arg(file).defer(ConfigArgs::add_flags)
    }

    fn augment_args_for_update(command: Command) -> Command {
        ConfigArgs::augment_args(command)
    }
}

impl FromArgMatches for ConfigArgs {
    fn from_arg_matches(_: &ArgMatches) -> Result<Self, clap::Error> {
        Ok(ConfigArgs)
    }

    fn update_from_arg_matches(&mut self, _: &ArgMatches) -> Result<(), clap::Error> {
        Ok(())
    }
}

/// The source and the SHA-256 of each setting's text, by name. Omits settings that have their
/// default.
pub(crate) type GivenSettings = BTreeMap<String, (Source, [u8; 32])>;

/// The effective settings and their sources.
#[derive(Clone, Debug, Default)]
pub struct LoadedConfig {
    /// The effective settings.
    pub config: Config,
    /// The configuration file, if any.
    pub file: Option<PathBuf>,
    sources: GivenSettings,
    /// `HOLDFAST_` variables that were ignored because they resemble no setting.
    pub unknown_variables: Vec<String>,
}

impl LoadedConfig {
    /// Loads the configuration. `matches` belong to a command with [`ConfigArgs`].
    ///
    /// # Errors
    /// The file is unreadable, or a setting is unknown or invalid.
    pub fn load(matches: &ArgMatches, environment: &Environment) -> Result<Self, ConfigError> {
        let unknown_variables = environment.unknown()?;
        let path = matches.get_one::<PathBuf>("config").cloned();
        let path = path.or_else(|| environment.get("config").map(PathBuf::from));
        let in_file = match &path {
            Some(path) if path.as_os_str().is_empty() => {
                return Err(Source::Environment.invalid("config", EMPTY));
            }
            Some(path) => file::read(path)?,
            None => BTreeMap::new(),
        };

        let mut command = keys::command();
        let mut flags = Vec::new();
        let mut sources = BTreeMap::new();
        for key in keys::all() {
            let on_command_line = matches
                .get_raw(&key)
                .filter(|_| matches.value_source(&key) == Some(ValueSource::CommandLine))
                .map(|values| values.collect::<Vec<_>>().join(OsStr::new(",")));
            let mut effective = None;
            for (source, value) in [
                (Source::File, in_file.get(&key).map(OsStr::new)),
                (Source::Environment, environment.get(&key)),
                (Source::Flag, on_command_line.as_deref()),
            ] {
                let Some(value) = value else { continue };
                let text = value.to_str();
                let text = text.ok_or_else(|| source.invalid(&key, "expected UTF-8"))?;
                // Overridden values are parsed too, so that a bad one does not go unnoticed.
                let flag = format!("{}={text}", keys::flag(&key));
                if let Err(error) = command.try_get_matches_from_mut([&flag]) {
                    let is_empty = text.trim().is_empty();
                    let reason = if is_empty {
                        EMPTY.to_owned()
                    } else {
                        reason(&error)
                    };
                    return Err(source.invalid(&key, reason));
                }
                effective = Some((source, text, flag));
            }
            if let Some((source, text, flag)) = effective {
                check(&key, text, source).map_err(|reason| source.invalid(&key, reason))?;
                flags.push(flag);
                sources.insert(key, (source, sha256(text.as_bytes())));
            }
        }

        let mut config = Config::from_arg_matches(&command.try_get_matches_from(flags)?)?;
        config.apply_domain_defaults(|key| !sources.contains_key(key));
        config.apply_hosting_defaults(|key| !sources.contains_key(key));
        config.apply_cluster_defaults(|key| !sources.contains_key(key));
        Ok(Self {
            config,
            file: path,
            sources,
            unknown_variables,
        })
    }

    /// Loads the configuration from flags such as `--data=/tmp/host`, ignoring the environment.
    ///
    /// # Errors
    /// A flag is unknown or invalid.
    pub fn from_flags(flags: &[&str]) -> Result<Self, ConfigError> {
        let command = ConfigArgs::augment_args(clap::Command::new("").no_binary_name(true));
        Self::load(
            &command.try_get_matches_from(flags)?,
            &Environment::default(),
        )
    }

    /// The source of the setting's value.
    pub fn source(&self, key: &str) -> Source {
        self.sources
            .get(key)
            .map_or(Source::Default, |(source, _)| *source)
    }

    pub(crate) fn given(&self) -> &GivenSettings {
        &self.sources
    }
}

/// Rejects secrets outside the environment, and the values that a template leaves when its input is
/// missing. Falling back to the default would select other data or be less safe.
fn check(key: &str, text: &str, source: Source) -> Result<(), &'static str> {
    let is_empty = text.split(',').all(|item| item.trim().is_empty());
    let is_location = LOCATIONS.contains(&key);
    let is_exposed = source != Source::Environment;
    Err(match key {
        _ if is_empty && !MAY_BE_EMPTY.contains(&key) => EMPTY,
        _ if is_location
            && PLACEHOLDERS
                .iter()
                .any(|placeholder| text.contains(placeholder)) =>
        {
            "the value contains an unexpanded placeholder"
        }
        _ if is_location && text != text.trim() => "the value begins or ends with whitespace",
        "store.url" if is_exposed && has_password(text) => {
            "other users could read the password; use HOLDFAST_STORE_URL, `store.url-file` or a \
             Postgres password file"
        }
        "mail.url" if is_exposed && text.contains('@') => {
            "other users could read the password; use HOLDFAST_MAIL_URL or `mail.url-file`"
        }
        "bucket.secret" if is_exposed => {
            "other users could read the secret; use HOLDFAST_BUCKET_SECRET or `bucket.secret-file`"
        }
        "stripe.secret-key" | "stripe.webhook-secret" | "mailbox.turn-secret" if is_exposed => {
            "other users could read the secret; use its environment variable or its `-file` setting"
        }
        _ => return Ok(()),
    })
}

/// The cause of a parse error, without clap's mention of a flag.
fn reason(error: &clap::Error) -> String {
    match (
        std::error::Error::source(error),
        error.get(ContextKind::ValidValue),
    ) {
        (Some(cause), _) => cause.to_string(),
        (_, Some(ContextValue::Strings(valid))) if !valid.is_empty() => {
            format!("expected one of {}", valid.join(", "))
        }
        _ => error.kind().to_string(),
    }
}
