//! The proof with which an inbox's owner deletes its blobs (07 §5).

use aws_lc_rs::signature::{ECDSA_P256_SHA256_FIXED, ParsedPublicKey};
use minca_record::base64url;
use minca_record::hash::sha256;
use minca_record::json::{Object, Value};
use minca_record::signature::{Signature, parse_signature};

use super::{MAX_BLOBS_PER_TOPIC, Refusal};

const MAX_ID_LENGTH: usize = 64;

/// A well-formed purge that has not been verified.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Purge {
    /// The inbox's public key, as a compressed point.
    key: [u8; 33],
    ids: Option<Vec<String>>,
    signature: Signature,
}

impl Purge {
    pub(super) fn parse(message: &Object) -> Option<Purge> {
        let parse_id = |id: &Value| {
            let id = id.as_str().filter(|id| id.len() <= MAX_ID_LENGTH);
            id.map(str::to_owned)
        };
        let ids = match message.get("ids") {
            None | Some(Value::Null) => None,
            Some(ids) => {
                let ids = ids
                    .as_array()
                    .filter(|ids| ids.len() <= MAX_BLOBS_PER_TOPIC)?;
                Some(ids.iter().map(parse_id).collect::<Option<_>>()?)
            }
        };
        Some(Purge {
            key: base64url::decode_exact(message.str_member("sign")?).ok()?,
            ids,
            signature: parse_signature(message.str_member("sig")?).ok()?,
        })
    }

    /// Checks that the owner of `topic` signed the challenge `nonce`. Returns the hashes of the
    /// blobs to delete, or `None` for all of them.
    ///
    /// # Errors
    /// [`Refusal::NotOwner`].
    pub fn verify(&self, topic: &str, nonce: &str) -> Result<Option<Vec<[u8; 32]>>, Refusal> {
        let label = purge_label(topic, nonce, self.ids.as_deref());
        let is_valid = inbox_topic(&base64url::encode(&self.key)) == topic
            && ParsedPublicKey::new(&ECDSA_P256_SHA256_FIXED, self.key)
                .is_ok_and(|key| key.verify_sig(label.as_bytes(), &self.signature).is_ok());
        if !is_valid {
            return Err(Refusal::NotOwner);
        }
        let hash = |id: &String| base64url::decode_exact(id).ok();
        let ids = self.ids.as_ref();
        Ok(ids.map(|ids| ids.iter().filter_map(hash).collect()))
    }
}

/// The topic of the inbox whose public signing key is `sign`, in base64url (07 §4).
pub fn inbox_topic(sign: &str) -> String {
    base64url::encode(&sha256(format!("minca/inbox-topic/v1|{sign}").as_bytes()))
}

/// The text that a purge signs. Without `ids`, it deletes all blobs of the topic.
pub fn purge_label(topic: &str, nonce: &str, ids: Option<&[String]>) -> String {
    let ids = ids.map_or("*".to_owned(), |ids| {
        let mut ids = ids.to_vec();
        ids.sort_unstable();
        ids.join(",")
    });
    format!("minca/inbox-purge/v1|{topic}|{nonce}|{ids}")
}
