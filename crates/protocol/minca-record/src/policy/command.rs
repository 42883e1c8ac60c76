//! Command paths such as `/record/write`: syntax and prefix matching (01 §7.3).

use crate::json::Text;

/// Maximum length of a command path, in characters.
pub(crate) const MAX_COMMAND_LENGTH: usize = 256;

/// Whether `text` is a command path: `^/$|^(/[a-z0-9._-]+)+$`.
pub fn is_command(text: &Text) -> bool {
    let bytes = text.as_wtf8();
    if bytes.len() > MAX_COMMAND_LENGTH {
        return false;
    }
    if bytes == b"/" {
        return true;
    }
    let Some(segments) = bytes.strip_prefix(b"/") else {
        return false;
    };
    segments.split(|&byte| byte == b'/').all(is_segment)
}

fn is_segment(segment: &[u8]) -> bool {
    let allowed = |byte: &u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'.' | b'_' | b'-');
    !segment.is_empty() && segment.iter().all(allowed)
}

/// Whether a grant of `granted` permits `command`: `granted` is `/`, the same path or an ancestor.
pub fn covers(granted: &Text, command: &str) -> bool {
    if granted == "/" {
        return true;
    }
    match command.as_bytes().strip_prefix(granted.as_wtf8()) {
        Some(rest) => rest.is_empty() || rest.starts_with(b"/"),
        None => false,
    }
}
