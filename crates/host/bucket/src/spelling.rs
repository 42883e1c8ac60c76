//! The two spellings of a key.
//!
//! Object storage names an object by its key. A folder encodes the key (05 §14.2), so `did%3Akey`
//! is the file `did%253%41key`. Tools that copy between the two keep the names as they are, so a
//! bucket of either kind can have objects of both spellings.

use minca_record::file_name::{decode_file_name, encode_file_name};

/// How an object's name in the storage derives from its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Spelling {
    /// The name is the key. Object storage is written this way.
    Plain,
    /// Each part of the key is encoded as a file name. A folder is written this way.
    Encoded,
}

impl Spelling {
    pub(crate) fn other(self) -> Spelling {
        match self {
            Spelling::Plain => Spelling::Encoded,
            Spelling::Encoded => Spelling::Plain,
        }
    }

    /// The name of `key` in this spelling.
    pub(crate) fn name(self, key: &str) -> String {
        match self {
            Spelling::Plain => key.to_owned(),
            Spelling::Encoded => {
                let parts: Vec<String> = key.split('/').map(encode_file_name).collect();
                parts.join("/")
            }
        }
    }
}

/// The keys that an object's name can stand for, the decoded one first. A name such as `a%3Ab` is
/// valid in both spellings, and only the layout of the keys can tell which one is meant.
pub fn possible_keys(name: &str) -> impl Iterator<Item = String> {
    let decoded = decode_file_name(name);
    let decoded = decoded.filter(|key| key != name && Spelling::Encoded.name(key) == name);
    decoded.into_iter().chain([name.to_owned()])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_canonical_encodings_are_decoded() {
        let keys = |name| possible_keys(name).collect::<Vec<_>>();
        assert_eq!(keys("a/b.json"), ["a/b.json"]);
        assert_eq!(keys("a/%253%41"), ["a/%3A", "a/%253%41"]);
        for name in ["%3AzD", "%3a", "a%2Fb", "%41/B", "%zz"] {
            assert_eq!(keys(name), [name]);
        }
    }
}
