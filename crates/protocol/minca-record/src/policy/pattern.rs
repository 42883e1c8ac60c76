//! Glob patterns for the `like` operator (01 §7.4).

use memchr::memmem;

use crate::json::Text;

/// A glob pattern. `*` matches zero or more characters and `\*` matches an asterisk. Everything
/// else, including any other backslash, matches itself.
///
/// Patterns and texts are untrusted, so matching is linear in their combined length.
#[derive(Clone, Debug, PartialEq)]
pub struct Pattern {
    /// The literal before the first `*`.
    prefix: Vec<u8>,
    /// The literal after each `*`. The last one must match the end of the text. The others are
    /// non-empty, so each consumes some input.
    after_stars: Vec<Vec<u8>>,
}

impl Pattern {
    /// Compiles a pattern. Every string is a valid pattern.
    pub fn new(pattern: &Text) -> Pattern {
        let mut pieces = vec![Vec::new()];
        let mut rest = pattern.as_wtf8();
        loop {
            let (next, after) = match rest {
                [b'\\', b'*', after @ ..] => (Some(b'*'), after),
                [b'*', after @ ..] => (None, after),
                [byte, after @ ..] => (Some(*byte), after),
                [] => break,
            };
            match (next, pieces.last_mut()) {
                (Some(byte), Some(piece)) => piece.push(byte),
                _ => pieces.push(Vec::new()),
            }
            rest = after;
        }
        let mut after_stars = pieces.split_off(1);
        let end = after_stars.pop();
        after_stars.retain(|piece| !piece.is_empty());
        after_stars.extend(end);
        Pattern {
            prefix: pieces.concat(),
            after_stars,
        }
    }

    /// Whether the pattern matches the whole of `text`.
    pub fn matches(&self, text: &Text) -> bool {
        let Some(rest) = text.as_wtf8().strip_prefix(self.prefix.as_slice()) else {
            return false;
        };
        let Some((end, middle)) = self.after_stars.split_last() else {
            return rest.is_empty();
        };
        let Some(mut rest) = rest.strip_suffix(end.as_slice()) else {
            return false;
        };
        for piece in middle {
            // Search setup is linear in the needle, which may be far longer than the text.
            if piece.len() > rest.len() {
                return false;
            }
            // The leftmost match leaves the most input for the remaining pieces.
            let Some(index) = memmem::find(rest, piece) else {
                return false;
            };
            rest = &rest[index + piece.len()..];
        }
        true
    }
}
