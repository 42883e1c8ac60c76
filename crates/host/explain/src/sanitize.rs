//! Makes text from devices safe to print on a terminal.

use minca_record::json::Text;
use terminal::escape_control;

/// Untrusted text is truncated to this many characters.
const MAX_DISPLAY_CHARS: usize = 200;

/// Truncates untrusted text and escapes the characters that a terminal would interpret.
pub(super) fn sanitize(text: &str) -> String {
    match text.char_indices().nth(MAX_DISPLAY_CHARS) {
        Some((end, _)) => escape_control(&text[..end]) + "…",
        None => escape_control(text),
    }
}

pub(super) fn sanitize_text(text: &Text) -> String {
    sanitize(&String::from_utf8_lossy(text.as_wtf8()))
}
