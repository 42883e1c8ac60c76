//! Formats untrusted names for messages: as a short list, or as a word of a shell command.

use std::path::Path;

use client_cli::member::escape_control;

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

/// Quotes untrusted text as one shell word that is safe to print.
pub(crate) fn shell_word(text: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "/._-+,:@".contains(c);
    if !text.is_empty() && text.chars().all(is_plain) {
        text.to_owned()
    } else if text.chars().any(char::is_control) {
        format!("$'{}'", text.as_bytes().escape_ascii())
    } else {
        format!("'{}'", text.replace('\'', r"'\''"))
    }
}

/// Quotes a path as one shell word that no command mistakes for an option.
pub(crate) fn path_word(path: impl AsRef<Path>) -> String {
    match path.as_ref().to_string_lossy() {
        text if text.starts_with('-') => shell_word(&format!("./{text}")),
        text => shell_word(&text),
    }
}
