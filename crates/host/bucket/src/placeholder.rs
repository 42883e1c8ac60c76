//! Placeholders, which represent in a listing the entries that no key can address.
//!
//! A backend cannot list a symbolic link, or a name with a control character, as an object. But
//! such an entry may hold data that a restore needs, so the backend must not omit it either. It
//! lists a placeholder instead: the entry's escaped name, followed by a part that names the
//! [`Obstacle`]. [`Bucket::list_names`](crate::Bucket::list_names) reports placeholders, and other
//! listings drop them.

use object_store::path::{Path, PathPart};

/// The reason why an entry in the storage cannot be read as an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// No key has this name. For example, the name has a control character, or it is in a folder
    /// and ends in `.tmp`.
    InvalidName,
    /// The entry is a symbolic link or a special file.
    NotRegularFile,
    /// The entry is a directory that this process may not open, or that is nested too deeply.
    ClosedDirectory,
}

impl Obstacle {
    const ALL: [Obstacle; 3] = [
        Obstacle::InvalidName,
        Obstacle::NotRegularFile,
        Obstacle::ClosedDirectory,
    ];

    /// The last part of a placeholder's key. A folder refuses keys with a backslash, so a request
    /// for a placeholder can never reach a file.
    pub(crate) fn marker(self) -> &'static str {
        match self {
            Obstacle::InvalidName => "\\invalid-name",
            Obstacle::NotRegularFile => "\\not-regular-file",
            Obstacle::ClosedDirectory => "\\closed-directory",
        }
    }
}

/// Splits a listed name into the entry's name and, if it is a placeholder, the obstacle.
pub(crate) fn split(listed: &str) -> (&str, Option<Obstacle>) {
    for obstacle in Obstacle::ALL {
        let name = listed.strip_suffix(obstacle.marker());
        if let Some(name) = name.and_then(|name| name.strip_suffix('/')) {
            return (name, Some(obstacle));
        }
    }
    (listed, None)
}

/// Whether a listed path is a placeholder rather than an object.
pub(crate) fn is_placeholder(path: &Path) -> bool {
    split(path.as_ref()).1.is_some()
}

/// Converts one part of an entry's name, which contains no `/`, to a valid part of a path. A part
/// that is already valid stays unchanged.
pub(crate) fn escape_part(part: &[u8]) -> String {
    // The parser of a provider's listing trims white space from the start of a key.
    let is_valid = |text: &str| {
        !text.is_empty() && !text.starts_with(char::is_whitespace) && PathPart::parse(text).is_ok()
    };
    match std::str::from_utf8(part) {
        Ok(text) if is_valid(text) => text.to_owned(),
        Ok("" | "." | "..") => format!("\\{}", part.escape_ascii()),
        _ => part.escape_ascii().to_string().replace(' ', "\\x20"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn any_name_has_a_placeholder(mut part in prop::collection::vec(any::<u8>(), 0..4)) {
            part.retain(|byte| *byte != b'/');
            let name = escape_part(&part);
            for obstacle in Obstacle::ALL {
                let path = Path::parse(format!("{name}/{}", obstacle.marker())).unwrap();
                prop_assert_eq!(split(path.as_ref()), (name.as_str(), Some(obstacle)));
            }
        }
    }
}
