//! Encodes key parts as file names and decodes them (05 §14.2, §14.4).

use minca_record::file_name::{decode_file_name, encode_file_name};

/// Marks temporary files and directories, which are not objects (05 §14.3).
pub(super) const TEMP_SUFFIX: &str = ".tmp";

/// The maximum depth of a key. The host's keys have up to five parts below the bucket prefix.
/// Without a limit, a planted directory tree could exhaust the process's file descriptors.
pub(super) const MAX_PARTS: usize = 64;

/// A key that cannot be stored in a folder. Messages do not include the key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum KeyError {
    /// The key has no parts.
    #[error("the key is empty")]
    Empty,
    /// A part is not a valid file name or would escape its directory (05 §14.4).
    #[error("a key segment is empty, `.` or `..`, or contains `/`, `\\` or NUL")]
    Unsafe,
    /// A part ends in `.tmp`, which readers ignore (05 §14.3).
    #[error("a key segment ends in `.tmp`, which is reserved for temporary files")]
    ReservedSuffix,
    /// The key has too many parts.
    #[error("the key has more than {MAX_PARTS} segments")]
    TooDeep,
}

/// How key parts map to file names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Naming {
    /// As in 05 §14.2.
    Encoded,
    /// Each key part is the file name itself.
    Verbatim,
}

impl Naming {
    /// The file name of a key part.
    pub(super) fn file_name(self, part: &str) -> Result<String, KeyError> {
        match self {
            Naming::Encoded => file_name(part),
            Naming::Verbatim => checked_name(part, part.to_owned()),
        }
    }

    /// The key part of a file name. `None` if no key part has that name.
    pub(super) fn key_part(self, name: &[u8]) -> Option<String> {
        match self {
            Naming::Encoded => key_part(name),
            Naming::Verbatim => self.file_name(std::str::from_utf8(name).ok()?).ok(),
        }
    }
}

/// Encodes a key part as a file name.
fn file_name(part: &str) -> Result<String, KeyError> {
    checked_name(part, encode_file_name(part))
}

/// Returns `name` if `part` may be stored under it.
fn checked_name(part: &str, name: String) -> Result<String, KeyError> {
    if is_unsafe(part) {
        return Err(KeyError::Unsafe);
    }
    if name.ends_with(TEMP_SUFFIX) {
        return Err(KeyError::ReservedSuffix);
    }
    Ok(name)
}

/// Decodes a file name to a key part. Returns `None` unless it is canonically encoded (05 §14).
fn key_part(name: &[u8]) -> Option<String> {
    let part = decode_file_name(std::str::from_utf8(name).ok()?)?;
    let is_canonical = file_name(&part).is_ok_and(|encoded| encoded.as_bytes() == name);
    is_canonical.then_some(part)
}

fn is_unsafe(part: &str) -> bool {
    matches!(part, "" | "." | "..") || part.contains(['/', '\\', '\0'])
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn path_traversal_is_rejected() {
        for part in ["", ".", "..", "a/b", "/", "a\\b", "\\", "a\0b", "\0"] {
            for naming in [Naming::Encoded, Naming::Verbatim] {
                assert_eq!(naming.file_name(part), Err(KeyError::Unsafe), "{part:?}");
            }
        }
    }

    #[test]
    fn temp_suffix_is_rejected() {
        assert_eq!(file_name("a.tmp"), Err(KeyError::ReservedSuffix));
        assert_eq!(file_name(".tmp"), Err(KeyError::ReservedSuffix));
        assert_eq!(file_name("a.TMP").as_deref(), Ok("a.%54%4D%50"));
        assert_eq!(file_name("a.tmp.seg").as_deref(), Ok("a.tmp.seg"));
    }

    #[test]
    fn dots_within_a_name_are_preserved() {
        assert_eq!(file_name("...").as_deref(), Ok("..."));
        assert_eq!(file_name("..a").as_deref(), Ok("..a"));
    }

    #[test]
    fn non_canonical_names_do_not_decode() {
        let names: [&[u8]; 11] = [
            b"", b".", b"..", b"Abc", b"%2f", b"%2F", b"%5C", b"%00", b"%zz", b"a%61", b"\xff",
        ];
        for name in names {
            assert_eq!(key_part(name), None, "{name:?}");
        }
        assert_eq!(key_part(b"a.tmp"), None);
    }

    proptest! {
        #[test]
        fn encoding_round_trips(part in "\\PC{0,24}") {
            if let Ok(name) = file_name(&part) {
                prop_assert!(name.bytes().all(|b| matches!(b, b'a'..=b'z' | b'0'..=b'9' | b'.' | b'_' | b'-' | b'%' | b'A'..=b'F')));
                prop_assert_eq!(key_part(name.as_bytes()), Some(part));
            }
        }

        #[test]
        fn only_canonical_names_decode(name in prop::collection::vec(any::<u8>(), 0..12)) {
            if let Some(part) = key_part(&name) {
                prop_assert_eq!(file_name(&part).unwrap().into_bytes(), name);
            }
        }
    }
}
