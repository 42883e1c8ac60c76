//! Makes text from devices safe to print on a terminal.

use minca_record::json::Text;

/// Untrusted text is truncated to this many characters.
const MAX_DISPLAY_CHARS: usize = 200;

/// Truncates untrusted text and escapes the characters that a terminal would interpret.
pub(super) fn sanitize(text: &str) -> String {
    let mut sanitized = String::new();
    for (index, character) in text.chars().enumerate() {
        if index == MAX_DISPLAY_CHARS {
            sanitized.push('…');
            break;
        }
        match character {
            '"' | '\'' | '\\' => sanitized.push(character),
            _ => sanitized.extend(character.escape_debug()),
        }
    }
    sanitized
}

pub(super) fn sanitize_text(text: &Text) -> String {
    sanitize(&String::from_utf8_lossy(text.as_wtf8()))
}
