//! Escaping of collection names. A name may contain NUL although Postgres `text` cannot.
//!
//! The escapes are those of a `bytea` literal, so `name::bytea` is the original name.

/// The stored form of a name.
pub(crate) fn escape(name: &str) -> String {
    name.replace('\\', r"\134").replace('\0', r"\000")
}

/// The inverse of [`escape`].
pub(crate) fn unescape(stored: &str) -> String {
    if !stored.contains('\\') {
        return stored.to_owned();
    }
    stored.replace(r"\000", "\0").replace(r"\134", "\\")
}
