//! The `sys.link` records of the account's short links. The registry has the originals (03 §13.2),
//! and each carry space has copies for its host to serve (06 §4.2).

use clock::UnixTime;
use minca_access::SealedInvite;
use minca_record::content_id::ContentId;
use minca_record::derive::invite_topic;
use minca_record::json::{Object, Value};
use minca_record::version::Version;
use minca_record::{base64url, hex};

use crate::replica::{Record, Replica, WriteError};

const LINKS: &str = "sys.link";
const KEY_PREFIX: &str = "link:";

/// A short link of the account. It does not include the link's secret.
pub(crate) struct LinkRecord {
    pub(crate) space: ContentId,
    pub(crate) sealed: SealedInvite,
    /// The invite's DID, for a role link.
    pub(crate) invite: Option<String>,
    /// The id of the space key in the invite, for a private space.
    pub(crate) key_id: Option<String>,
    /// When the link expires, in Unix milliseconds.
    pub(crate) until: Option<u64>,
}

impl LinkRecord {
    /// Returns the mailbox topic of the sealed invite.
    pub(crate) fn topic(&self) -> String {
        base64url::encode(&invite_topic(&self.sealed.pin))
    }

    /// Returns whether the link has expired or its key was replaced. A key that `replica` does not
    /// know may be a newer one.
    pub(crate) fn has_ended(&self, replica: &Replica, now: UnixTime) -> bool {
        let keys = replica.gatekeeper().history().current().keys;
        let mut earlier_keys = keys.iter().rev().skip(1);
        self.until.is_some_and(|until| until <= now.milliseconds())
            || earlier_keys.any(|key| key.key_id.as_str() == self.key_id.as_deref())
    }

    pub(crate) fn save(&self, registry: &mut Replica, now: UnixTime) -> Result<(), WriteError> {
        let mut body = Object::from([
            ("space", self.space.to_string()),
            ("blob", self.sealed.blob.clone()),
        ]);
        let optional = [
            ("invite", self.invite.as_deref().map(Value::from)),
            ("keyId", self.key_id.as_deref().map(Value::from)),
            ("until", self.until.map(Value::from)),
        ];
        for (name, value) in optional {
            if let Some(value) = value {
                body.insert(name, value);
            }
        }
        registry.write_if_changed(LINKS, &self.key(), Some(body.into()), now)?;
        Ok(())
    }

    pub(crate) fn delete(&self, registry: &mut Replica, now: UnixTime) -> Result<(), WriteError> {
        registry.write_if_changed(LINKS, &self.key(), None, now)?;
        Ok(())
    }

    fn key(&self) -> String {
        format!("{KEY_PREFIX}{}", hex::encode(&self.sealed.pin))
    }

    fn from_record(record: &Record) -> Option<LinkRecord> {
        let body = record.body.as_object()?;
        let text = |name| body.str_member(name).map(str::to_owned);
        Some(LinkRecord {
            space: ContentId::parse(body.str_member("space")?).ok()?,
            sealed: SealedInvite {
                blob: text("blob")?,
                pin: hex::decode_exact(record.key.strip_prefix(KEY_PREFIX)?)?,
            },
            invite: text("invite"),
            key_id: text("keyId"),
            until: body.get("until").and_then(Value::as_u64),
        })
    }
}

/// Returns the account's links to a space.
pub(crate) fn list(registry: &Replica, space: ContentId) -> Vec<LinkRecord> {
    let records = registry.records(Some(LINKS));
    let links = records.iter().filter_map(LinkRecord::from_record);
    links.filter(|link| link.space == space).collect()
}

/// Makes a carry space's links equal to the registry's. Returns the new versions.
pub(crate) fn copy_to_carry_space(
    registry: &Replica,
    carry_space: &mut Replica,
    now: UnixTime,
) -> Result<Vec<Version>, WriteError> {
    let mut written = Vec::new();
    // A link that the registry has never had may be another device's, still on its way.
    let originals = registry.store().current_versions();
    for original in originals.filter(|version| version.collection() == LINKS) {
        let record = registry.record(original.key());
        let body = record.and_then(|record| record.body.as_object().cloned());
        let body = registry
            .store()
            .checked(body.map(Value::from))?
            .into_inner();
        written.extend(carry_space.write_if_changed(LINKS, original.key(), body, now)?);
    }
    Ok(written)
}
