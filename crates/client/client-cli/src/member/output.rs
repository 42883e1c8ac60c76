//! Output and error formatting that several commands share.

use crate::member::program::Advice;
use anyhow::{Context, Result};
use minca_record::json::Object;
use terminal::escape_control;

use minca_client::advanced::folder::entry::SpaceEntry;
use minca_client::advanced::replica::Replica;
use minca_client::{Notice, Record, SpaceHandle};

/// The destination of a command's output.
pub(super) type Output<'a> = &'a mut (dyn std::io::Write + Send + 'a);

/// Printed after every local write.
pub(super) const SAVED_LOCALLY: Advice =
    Advice("Saved locally. Run `holdfast member sync` to upload it.");

/// Writes a space's new versions to the data folder.
pub(super) fn save_to_folder(space: &SpaceHandle) -> Result<()> {
    space.sync_folder().context(
        "the change is saved on this device, and the next command will try again to write it to the data folder",
    )
}

/// Prints a line that may quote untrusted text, with control characters escaped.
pub(super) fn print_line(out: Output<'_>, line: &str) -> Result<()> {
    Ok(writeln!(out, "{}", escape_control(line))?)
}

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

/// Returns a space's quoted name and its visibility.
pub(super) fn describe_space(entry: &SpaceEntry) -> String {
    let name = display_name(entry);
    format!("{name:?}, a {} space", visibility_label(entry))
}

/// Returns all records outside the `sys.*` collections.
pub(super) fn app_records(replica: &Replica) -> Vec<Record> {
    let mut records = replica.records(None);
    records.retain(|record| !record.collection.starts_with("sys."));
    records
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
