//! Output and error formatting that several commands share.

use crate::member::program::Advice;
use anyhow::{Result, anyhow};
use minca_record::json::Object;

use minca_client::advanced::folder::entry::SpaceEntry;
use minca_client::advanced::replica::Replica;
use minca_client::advanced::space::SpaceError;
use minca_client::error::WriteError;
use minca_client::{Notice, Record};

/// The destination of a command's output.
pub(super) type Output<'a> = &'a mut (dyn std::io::Write + Send + 'a);

/// Printed after every local write.
pub(super) const SAVED_LOCALLY: Advice =
    Advice("Saved locally. Run `holdfast member sync` to upload it.");

/// The error context for a write that reached the database but not the data folder.
pub(super) const NOT_IN_FOLDER: &str = "the change is saved on this device, and the next command \
     will try again to write it to the data folder";

/// Prints `object` as one line of JSON.
pub(super) fn print_json(out: Output<'_>, object: &Object) -> Result<()> {
    out.write_all(&object.canonical())?;
    writeln!(out)?;
    Ok(())
}

pub(super) fn visibility_label(entry: &SpaceEntry) -> &'static str {
    if entry.space.is_private() {
        "private"
    } else {
        "public"
    }
}

/// Returns the space's name with control characters escaped, since the name is untrusted.
pub(super) fn display_name(entry: &SpaceEntry) -> String {
    let name = entry.space.constitution().name();
    escape_control(name.as_str().unwrap_or("(unreadable)"))
}

/// Returns all records outside the `sys.*` collections.
pub(super) fn app_records(replica: &Replica) -> Vec<Record> {
    let mut records = replica.records(None);
    records.retain(|record| !record.collection.starts_with("sys."));
    records
}

/// Adds a hint on how to recover from a write error.
pub(super) fn with_hint<T>(result: Result<T, WriteError>) -> Result<T> {
    result.map_err(|error| match write_hint(&error) {
        Some(hint) => anyhow!("{error}. {hint}"),
        None => error.into(),
    })
}

pub(super) fn write_hint(error: &WriteError) -> Option<&'static str> {
    Some(match error {
        WriteError::DeviceKeyReused => "Run `holdfast member sync` to give this device a new key",
        WriteError::FileKeyMissing(_) => {
            "Nothing was written. Keep the file's object, which `holdfast member list` shows. To discard the \
             file, delete the record first"
        }
        WriteError::ContentUnavailable | WriteError::DefinitionUnreadable => {
            "Nothing was written. Run `holdfast member sync` to fetch missing keys"
        }
        WriteError::NotMember => {
            "Nothing was written. If you have just joined, run `holdfast member sync` first"
        }
        WriteError::ChangeRefused(_)
        | WriteError::ChangeNotGranted { .. }
        | WriteError::NotGranted { .. } => {
            "Nothing was written. Run `holdfast member access` to see the permissions known to \
             this device"
        }
        WriteError::Space(SpaceError::CurrentKeyMissing) => {
            "Nothing was written. Run `holdfast member sync` to fetch it, or pass another member's \
             invite to `holdfast member join`. If no member has it, run `holdfast member key change`"
        }
        WriteError::KeyChangeDue => {
            "Nothing was written. Run `holdfast member sync` or `holdfast member key change`"
        }
        _ => return None,
    })
}

/// Warns a member if the space's key needs a change that this device cannot make.
pub(super) fn warn_if_key_due(replica: &Replica, out: Output<'_>) -> Result<()> {
    if let Some(notice) = Notice::for_exposed_key(replica) {
        writeln!(out, "{notice}")?;
    }
    Ok(())
}

/// Formats an error with its chain of causes. A cause is skipped if the text already ends with it.
pub fn format_error(error: &anyhow::Error) -> String {
    let mut text = String::new();
    for cause in error.chain() {
        let message = cause.to_string();
        if text.is_empty() {
            text = message;
        } else if !text.ends_with(&message) {
            text = format!("{text}: {message}");
        }
    }
    text
}

/// Like [`format_error`], with control characters escaped, since an error may quote a host.
pub(super) fn display_error(error: &anyhow::Error) -> String {
    escape_control(&format_error(error))
}

/// Escapes control characters in untrusted text.
pub fn escape_control(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        if character.is_control() {
            escaped.extend(character.escape_default())
        } else {
            escaped.push(character)
        }
    }
    escaped
}
