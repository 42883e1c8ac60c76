//! Formats untrusted names for messages: as a short list, or as a word of a shell command.

use terminal::{escape_control, shell_word};

use std::path::Path;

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
