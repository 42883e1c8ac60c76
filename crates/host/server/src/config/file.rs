//! Settings from a TOML file.

use std::any::TypeId;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use clap::Arg;
use toml::{Table, Value};

use super::error::ConfigError;
use super::keys;
use super::secret::SecretString;
use super::source::Source;

/// Reads the file's values by key, each written as it would be in a flag.
pub(super) fn read(path: &Path) -> Result<BTreeMap<String, String>, ConfigError> {
    let text = std::fs::read_to_string(path).map_err(|source| ConfigError::Unreadable {
        path: path.to_owned(),
        source,
    })?;
    if text.trim().is_empty() {
        return Err(ConfigError::EmptyFile(path.to_owned()));
    }

    let file: Table = toml::from_str(&text).map_err(|error| {
        let offset = error.span().map_or(0, |span| span.start);
        ConfigError::Syntax {
            path: path.to_owned(),
            line: text
                .bytes()
                .take(offset)
                .filter(|byte| *byte == b'\n')
                .count()
                + 1,
            reason: error.message().to_owned(),
        }
    })?;

    let command = keys::command();
    let mut values = BTreeMap::new();
    for (key, value) in flatten(file) {
        let Some(setting) = command
            .get_arguments()
            .find(|setting| *setting.get_id() == *key)
        else {
            // In TOML, a top-level key that follows a table header belongs to that table.
            let misplaced = key.split_once('.').map(|(_, name)| name.to_owned());
            let misplaced = misplaced.filter(|name| keys::all().contains(name));
            return Err(ConfigError::Unknown {
                origin: path.display().to_string(),
                suggestion: keys::nearest(&key).or(misplaced),
                name: key,
            });
        };
        let text = to_text(setting, &value).map_err(|reason| Source::File.invalid(&key, reason))?;
        values.insert(key, text);
    }
    Ok(values)
}

/// Replaces each table with its entries under dotted keys.
pub(super) fn flatten(file: Table) -> BTreeMap<String, Value> {
    let tables = keys::all();
    let tables: Vec<_> = tables
        .iter()
        .filter_map(|key| key.split_once('.'))
        .collect();
    let mut values = BTreeMap::new();
    for (name, value) in file {
        match value {
            Value::Table(table) if tables.iter().any(|(known, _)| *known == name) => {
                for (key, value) in table {
                    values.insert(format!("{name}.{key}"), value);
                }
            }
            value => drop(values.insert(name, value)),
        }
    }
    values
}

fn to_text(setting: &Arg, value: &Value) -> Result<String, String> {
    // These types accept any text, so their parsers would not notice `data = true`.
    let text_types = [
        TypeId::of::<String>(),
        TypeId::of::<PathBuf>(),
        TypeId::of::<SecretString>(),
    ];
    let parsed_type = setting.get_value_parser().type_id();
    let is_text = text_types.iter().any(|id| parsed_type == *id);
    match value {
        Value::String(text) => Ok(text.clone()),
        Value::Array(items) if setting.get_value_delimiter().is_some() => {
            let items: Option<Vec<_>> = items.iter().map(Value::as_str).collect();
            Ok(items.ok_or("expected an array of strings")?.join(","))
        }
        _ if is_text => Err("expected a quoted string".to_owned()),
        Value::Integer(_) | Value::Float(_) | Value::Boolean(_) => Ok(value.to_string()),
        _ => Err(format!("unexpected {}", value.type_str())),
    }
}
