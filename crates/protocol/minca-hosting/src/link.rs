//! Short invite links that an account keeps in its carry space, for the host's mailbox to serve
//! (03 §7.7, 06 §4.2).

use minca_access::MAX_BLOB_CHARACTERS;
use minca_record::derive::invite_topic;
use minca_record::hash::sha256;
use minca_record::json::Value;
use minca_record::version::Version;
use minca_record::{base64url, hex};

use crate::constants::LINK_KEY_PREFIX;

/// The host serves this many of an account's links, newest first.
pub const MAX_LINKS: usize = 64;

/// The length of the hash prefix that identifies a sealed invite, in bytes.
const PIN_BYTES: usize = 16;

/// The sealed invite of a short link. The host cannot decrypt it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostedLink {
    /// The mailbox topic, which is derived from the blob.
    pub topic: String,
    /// The sealed invite, in base64url.
    pub blob: String,
    /// When the record was written, in Unix seconds.
    pub written_at: u64,
    /// When the host stops serving it, in Unix seconds.
    pub until: Option<u64>,
}

impl HostedLink {
    /// Parses the decrypted body of `version`. The record's key must match the blob's pin, so a
    /// carry space has one record per topic.
    pub(crate) fn parse(version: &Version, body: &Value) -> Option<HostedLink> {
        let body = body.as_object()?;
        let blob = body.str_member("blob")?;
        let pin = &sha256(blob.as_bytes())[..PIN_BYTES];
        let is_valid = (1..=MAX_BLOB_CHARACTERS).contains(&blob.len())
            && base64url::is_base64url(blob, blob.len())
            && version.key().strip_prefix(LINK_KEY_PREFIX)? == hex::encode(pin);
        let until = body.get("until").and_then(Value::as_f64);
        is_valid.then(|| HostedLink {
            topic: base64url::encode(&invite_topic(pin)),
            blob: blob.to_owned(),
            written_at: version.item().0,
            until: until.map(|milliseconds| (milliseconds / 1000.0).ceil() as u64),
        })
    }
}
