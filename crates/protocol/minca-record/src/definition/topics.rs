//! Topics and the blind tags (HMACs) derived from their values (02 §8).

use std::collections::BTreeSet;

use aws_lc_rs::hmac;

use crate::crypto::content_id::ContentId;
use crate::encoding::base64url;
use crate::identity::derive::{SpaceKey, hkdf};
use crate::json::Value;
use crate::version::links::{Link, is_rel};

/// Maximum number of tags per version (02 §8.3).
pub const MAX_TAGS: usize = 64;

/// Maximum number of parts in a field path.
const MAX_PATH_PARTS: usize = 4;

/// Maximum length of one part of a field path.
const MAX_PATH_PART: usize = 64;

/// The length of a tag, which is a truncated MAC.
const TAG_BYTES: usize = 16;

/// Key derivation labels (02 §8.2).
const PUBLIC_TOPICS: &str = "minca/public-topics/v1|";
const TOPIC_TAGS: &str = "minca/topic-tags/v1";

/// A body field or link role whose values are tagged, so that versions can be looked up by value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Topic {
    /// A dotted path of 1 to 4 field names.
    Path(Box<str>),
    /// A link role, without the `link:` prefix.
    Link(Box<str>),
}

impl Topic {
    /// Parses a dotted field path or `link:<role>` (02 §8.1).
    pub fn parse(text: &str) -> Option<Topic> {
        if let Some(rel) = text.strip_prefix("link:") {
            return is_rel(rel).then(|| Topic::Link(rel.into()));
        }
        let is_path =
            text.split('.').count() <= MAX_PATH_PARTS && text.split('.').all(is_path_part);
        is_path.then(|| Topic::Path(text.into()))
    }

    /// The topic as written in a definition.
    fn text(&self) -> String {
        match self {
            Topic::Path(path) => path.to_string(),
            Topic::Link(rel) => format!("link:{rel}"),
        }
    }

    /// The canonical forms of the topic's values in a version (02 §8.1).
    fn values(&self, body: &Value, links: &[Link<'_>]) -> Vec<Vec<u8>> {
        match self {
            Topic::Link(rel) => links
                .iter()
                .filter(|link| link.rel == &**rel)
                .map(|link| Value::from(link.to).canonical())
                .collect(),
            Topic::Path(path) => path_values(body, path),
        }
    }
}

fn is_path_part(part: &str) -> bool {
    let is_first = |byte: u8| byte.is_ascii_alphabetic() || byte == b'_';
    let mut bytes = part.bytes();
    part.len() <= MAX_PATH_PART
        && bytes.next().is_some_and(is_first)
        && bytes.all(|byte| is_first(byte) || byte.is_ascii_digit())
}

fn path_values(body: &Value, path: &str) -> Vec<Vec<u8>> {
    let mut value = body;
    for name in path.split('.') {
        match value.as_object().and_then(|object| object.get(name)) {
            Some(inner) => value = inner,
            None => return Vec::new(),
        }
    }
    let is_taggable =
        |value: &&Value| matches!(value, Value::String(_) | Value::Bool(_) | Value::Number(_));
    let values = value.as_array().unwrap_or(std::slice::from_ref(value));
    values
        .iter()
        .filter(is_taggable)
        .map(Value::canonical)
        .collect()
}

/// The HMAC key for tags (02 §8.2).
#[derive(Clone)]
pub struct TagKey([u8; 32]);

// The key must not reach a log.
impl std::fmt::Debug for TagKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("TagKey").finish_non_exhaustive()
    }
}

impl TagKey {
    /// Derives the tag key of a public space. It is not secret.
    pub fn for_public_space(space: ContentId) -> TagKey {
        TagKey::derive(format!("{PUBLIC_TOPICS}{space}").as_bytes())
    }

    /// Derives the tag key of a private space from the space key named by the body's `keyId`.
    pub fn from_space_key(space_key: &SpaceKey) -> TagKey {
        TagKey::derive(space_key.bytes())
    }

    /// The raw key.
    pub fn as_bytes(&self) -> &[u8; 32] {
        &self.0
    }

    fn derive(secret: &[u8]) -> TagKey {
        TagKey(hkdf(secret, TOPIC_TAGS))
    }
}

/// Computes a version's tags (02 §8.3): one per distinct value of each topic, limited to the lowest
/// 64.
pub fn tags(
    key: &TagKey,
    collection: &str,
    topics: &[Topic],
    body: &Value,
    links: &[Link<'_>],
) -> BTreeSet<String> {
    let key = hmac::Key::new(hmac::HMAC_SHA256, &key.0);
    let mut tags = BTreeSet::new();
    for topic in topics {
        let mut mac = hmac::Context::with_key(&key);
        mac.update(collection.as_bytes());
        mac.update(&[0]);
        mac.update(topic.text().as_bytes());
        mac.update(&[0]);
        for value in topic.values(body, links) {
            tags.insert(tag(mac.clone(), &value));
            // A body may have any number of values, so keep the set bounded.
            if tags.len() > MAX_TAGS {
                tags.pop_last();
            }
        }
    }
    tags
}

/// Computes the tag for `value`. `mac` has already absorbed the collection and the topic.
fn tag(mut mac: hmac::Context, value: &[u8]) -> String {
    mac.update(value);
    base64url::encode(mac.sign().as_ref().get(..TAG_BYTES).unwrap_or_default())
}
