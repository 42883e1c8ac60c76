//! The output of `holdfast config check`.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::time::Duration;

use clap::Arg;
use toml::{Table, Value};

use super::load::LoadedConfig;
use super::settings::Config;
use super::{file, keys};
use units::{format_duration, format_size};

const SECRETS: &[&str] = &[
    "store.url",
    "bucket.secret",
    "mail.url",
    "mailbox.turn-secret",
    "stripe.secret-key",
    "stripe.webhook-secret",
    "wallet.rpc-url",
];

impl LoadedConfig {
    /// Formats the settings as a TOML file that loads to the same configuration, with each value's
    /// source in a comment. Unset settings are commented out. Secrets are written as `""`, so that
    /// the file fails to load unless the environment supplies them.
    pub fn to_toml(&self) -> String {
        let derived = values(&self.config.resolved());
        let values = values(&self.config);
        let mut text = String::new();
        if let Some(path) = &self.file {
            let _ = writeln!(text, "# file: {}", path.display());
        }
        let command = keys::command();
        let mut settings: Vec<_> = command.get_arguments().collect();
        // TOML needs the top-level keys first.
        settings.sort_by_key(|setting| setting.get_id().as_str().contains('.'));
        let mut current_table = "";
        for setting in settings {
            let key = setting.get_id().as_str();
            let (table, name) = key.split_once('.').unwrap_or(("", key));
            if table != current_table {
                current_table = table;
                let _ = writeln!(text, "\n[{table}]");
            }
            let mut source = self.source(key).describe(key);
            let line = match (values.get(key), derived.get(key)) {
                (Some(_), _) if SECRETS.contains(&key) => {
                    source += ", not shown";
                    format!(r#"{name} = """#)
                }
                (Some(value), _) => format!("{name} = {}", with_unit(setting, value)),
                (None, Some(value)) => format!("# {name} = {}", with_unit(setting, value)),
                (None, None) => format!("# {name} = (unset)"),
            };
            let _ = writeln!(text, "{line:<48} # {source}");
        }
        for name in &self.unknown_variables {
            let _ = writeln!(text, "\n# {name} is not a setting and is ignored");
        }
        text
    }
}

/// The values that are neither `None` nor empty, by key.
fn values(config: &Config) -> BTreeMap<String, Value> {
    // Cannot fail: loading rejects non-UTF-8 paths and integers beyond TOML's range.
    let mut values = file::flatten(Table::try_from(config).unwrap_or_default());
    values.retain(|_, value| match value {
        Value::String(text) => !text.is_empty(),
        Value::Array(items) => !items.is_empty(),
        _ => true,
    });
    values
}

fn with_unit(setting: &Arg, value: &Value) -> Value {
    let formatted = match setting.get_value_names() {
        Some([name]) if name == "DURATION" => {
            let duration = value.clone().try_into::<Duration>();
            duration.ok().map(format_duration)
        }
        Some([name]) if name == "SIZE" => value.clone().try_into::<u64>().ok().map(format_size),
        _ => None,
    };
    formatted.map_or_else(|| value.clone(), Value::String)
}
