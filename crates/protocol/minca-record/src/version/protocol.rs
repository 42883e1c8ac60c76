//! The supported versions of the protocol, and the record keys of each (02 §4.1).
//!
//! [`Protocol::ALL`] is the only place that names a version's number. Parsers accept every row, and
//! writers use the last. A space has no version, because an upgraded app keeps writing to its
//! existing spaces.

use data_encoding::BASE32_NOPAD;

use super::record_key::{is_tag, owner_part};
use crate::crypto::hash::sha256_of_parts;
use crate::encoding::hex::is_hex;

/// One version of the sync protocol and of the segment format, with its rule for record keys.
#[derive(Clone, Copy, Debug)]
pub struct Protocol {
    /// The `v` of its sync messages and segments.
    pub number: u64,
    /// Derives the owner part from an account and a collection.
    owner: fn(&str, &str) -> String,
    /// The text between `one:` and the digest in a collection's shared keys.
    shared_infix: fn(&str) -> String,
    /// Whether text could be the `shared_infix` of some collection.
    is_shared_infix: fn(&str) -> bool,
    /// Whether an owned key with this name is a line's (09 §7).
    is_line_name: fn(&str) -> bool,
    /// Whether only a collection with a `onePer` rule may use that rule's forms of key.
    reserves_one_per_keys: bool,
}

impl PartialEq for Protocol {
    fn eq(&self, other: &Self) -> bool {
        self.number == other.number
    }
}

impl Eq for Protocol {}

impl Protocol {
    /// The supported versions, oldest first.
    pub const ALL: [Protocol; 2] = [
        Protocol {
            number: 8,
            owner: |root, _| tag(&["minca/record-owner/v1|", root]),
            shared_infix: |_| String::new(),
            is_shared_infix: str::is_empty,
            is_line_name: |name| name.strip_prefix("line:").is_some_and(is_tag),
            reserves_one_per_keys: true,
        },
        Protocol {
            number: 9,
            owner: |root, collection| tag(&["minca/record-owner/v2|", root, "|", collection]),
            shared_infix: |collection| tag(&["minca/shared-key/v1|", collection]) + ".",
            is_shared_infix: |text| text.strip_suffix('.').is_some_and(is_tag),
            is_line_name: |name| name == "line",
            reserves_one_per_keys: false,
        },
    ];

    /// The version that this release writes.
    pub const LATEST: Protocol = Self::ALL[Self::ALL.len() - 1];

    /// The version with this number, if it is supported.
    pub fn from_number(number: u64) -> Option<Protocol> {
        Self::ALL.into_iter().find(|known| known.number == number)
    }

    /// The supported numbers as a phrase for messages, such as `8 and 9`.
    pub fn supported() -> String {
        let [earlier @ .., latest] = Self::ALL.map(|protocol| protocol.number.to_string());
        format!("{} and {latest}", earlier.join(", "))
    }

    /// The version under whose rule the account `root` may create a record at `key` in
    /// `collection`. `None` if no rule allows it.
    pub fn allowing(key: &str, root: &str, collection: &str) -> Option<Protocol> {
        let allows = |protocol: &Protocol| match owner_part(key) {
            Some(owner) => owner == protocol.owner_part(root, collection),
            None => {
                shared_infix(key).is_some_and(|infix| infix == (protocol.shared_infix)(collection))
            }
        };
        Self::ALL.into_iter().rev().find(allows)
    }

    /// Derives the prefix that marks a key in `collection` as owned by the account `root`.
    pub fn owner_part(&self, root: &str, collection: &str) -> String {
        (self.owner)(root, collection)
    }

    /// Builds the key `<owner>.<name>` of the account `root` in `collection`.
    pub fn owned_key(&self, root: &str, collection: &str, name: &str) -> String {
        format!("{}.{name}", self.owner_part(root, collection))
    }

    /// Builds the shared key of `collection` for a `onePer` digest in hex (02 §7.3).
    pub fn shared_key(&self, collection: &str, digest: &str) -> String {
        format!("one:{}{digest}", (self.shared_infix)(collection))
    }

    /// Whether `key` has the form of a shared key, of any collection.
    pub(crate) fn has_shared_form(&self, key: &str) -> bool {
        shared_infix(key).is_some_and(self.is_shared_infix)
    }

    /// Whether `key` has the form of a line's key, of any account and collection.
    pub(crate) fn has_line_form(&self, key: &str) -> bool {
        owned_name(key).is_some_and(self.is_line_name)
    }

    /// Whether `key`, or the name in it, has a form that only a `onePer` rule may give.
    pub(crate) fn reserves(&self, key: &str) -> bool {
        self.reserves_one_per_keys && self.has_shared_form(owned_name(key).unwrap_or(key))
    }
}

/// The number of hex digits that end a shared key.
const DIGEST_DIGITS: usize = 40;

/// The text between `one:` and the digest, if `key` has both.
fn shared_infix(key: &str) -> Option<&str> {
    let rest = key.strip_prefix("one:")?;
    let (infix, digest) = rest.split_at_checked(rest.len().checked_sub(DIGEST_DIGITS)?)?;
    is_hex(digest, DIGEST_DIGITS).then_some(infix)
}

fn owned_name(key: &str) -> Option<&str> {
    key.get(owner_part(key)?.len() + 1..)
}

/// The first 16 bytes of a hash, in lower-case base32.
fn tag<const N: usize>(parts: &[&str; N]) -> String {
    let digest = sha256_of_parts(&parts.map(str::as_bytes));
    BASE32_NOPAD.encode(&digest[..16]).to_ascii_lowercase()
}
