//! Formats names for messages: lists, words of shell commands, versions and addresses.

use std::fmt::Display;
use std::path::Path;

use hub_core::Frontier;
use terminal::{escape_control, shell_word};

/// Joins the first `limit` of `items` with commas, and counts the others.
pub(crate) fn list_some(items: &[impl ToString], limit: usize) -> String {
    let named: Vec<_> = items.iter().take(limit).map(ToString::to_string).collect();
    // Escape control characters, because a line break in a path would start a new line of the
    // message.
    let named = escape_control(&named.join(", "));
    match items.len().saturating_sub(limit) {
        0 => named,
        others => format!("{named} and {others} more"),
    }
}

/// Quotes a path as one shell word that no command mistakes for an option.
pub(crate) fn path_word(path: impl AsRef<Path>) -> String {
    match path.as_ref().to_string_lossy() {
        text if text.starts_with('-') => shell_word(&format!("./{text}")),
        text => shell_word(&text),
    }
}

/// Abbreviates the id of a folder version to twelve digits. That is almost always unique, even in a
/// history with millions of operations.
pub(crate) fn short(id: impl Display) -> String {
    format!("{id:.12}")
}

pub(crate) fn short_id(version: &Frontier) -> String {
    short(version.id())
}

/// Returns a node URL without the part after `#`, which pins the host's key. Messages show this
/// shorter form.
pub(crate) fn address(node: &str) -> &str {
    node.split_once('#').map_or(node, |(address, _)| address)
}
