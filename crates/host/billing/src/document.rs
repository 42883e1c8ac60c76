//! Encodes, decodes and merges subscription documents, the backups of subscriptions in the bucket
//! (08 §14.2).

use std::collections::BTreeMap;

use minca_hosting::constants::{BUCKET_SECRET_LABEL, SEALED_SUBSCRIPTION_LABEL};
use minca_hosting::json_writer::ObjectWriter;
use minca_hosting::subscription::{Carry, SubscriptionId};
use minca_record::base64url;
use minca_record::content_id::ContentId;
use minca_record::derive::hkdf;
use minca_record::did::Did;
use minca_record::envelope::{self, SealError};
use minca_record::file_name::encode_uri_component;
use minca_record::json::{Object, Value};
use serde_json::value::RawValue;
use thiserror::Error;
use zeroize::Zeroizing;

use crate::subscription::{JsonText, Lifecycle, ReferenceInvoice, Subscription, UnknownMember};

/// Bucket prefix of subscription documents.
pub const SUBSCRIPTIONS_PREFIX: &str = "host/subscriptions";

/// The key that encrypts the host's documents in the bucket. It is derived from the host key's
/// seed, so a restore needs no other secret. Zeroized on drop.
#[derive(Clone)]
pub struct BucketSecret(Zeroizing<[u8; 32]>);

// The key must not reach a log.
impl std::fmt::Debug for BucketSecret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("BucketSecret").finish_non_exhaustive()
    }
}

/// Why a bucket object is not a valid subscription document.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum DocumentError {
    /// The document is not a JSON object.
    #[error("expected a JSON object")]
    Json,
    /// The named member is missing or invalid.
    #[error("`{0}` is missing or invalid")]
    Member(&'static str),
    /// The subscription id does not match the object's name.
    #[error("the subscription id does not match the document's name")]
    NameMismatch,
    /// The sealed part cannot be decrypted.
    #[error("the document cannot be decrypted with this host key")]
    Undecryptable,
}

impl BucketSecret {
    /// Derives the secret from the host key's seed.
    pub fn from_host_seed(host_seed: &[u8; 32]) -> BucketSecret {
        BucketSecret(Zeroizing::new(hkdf(host_seed, BUCKET_SECRET_LABEL)))
    }

    /// A pseudonym for `name` that cannot be computed or reversed without the host key.
    pub fn keyed_hash(&self, name: &str) -> [u8; 32] {
        hkdf(&*self.0, &format!("holdfast/keyed-hash/{name}"))
    }

    /// Encrypts `plaintext` and binds it to the object name `name`. `nonce` must be random and
    /// never reused.
    ///
    /// # Errors
    /// Returns [`SealError`] only if the plaintext exceeds the AES-GCM size limit.
    pub fn encrypt(
        &self,
        name: &str,
        plaintext: &[u8],
        nonce: [u8; 12],
    ) -> Result<Vec<u8>, SealError> {
        let bound = Object::from([("key", name)]);
        envelope::seal(&self.0, SEALED_SUBSCRIPTION_LABEL, &bound, plaintext, nonce)
    }

    /// The inverse of [`Self::encrypt`]. `None` if the data, the name or the host key differs.
    pub fn decrypt(&self, name: &str, sealed: &[u8]) -> Option<Vec<u8>> {
        let bound = Object::from([("key", name)]);
        envelope::open(&self.0, SEALED_SUBSCRIPTION_LABEL, &bound, sealed).ok()
    }

    fn seal(&self, name: &str, text: &str, nonce: [u8; 12]) -> Result<String, SealError> {
        Ok(base64url::encode(&self.encrypt(
            name,
            text.as_bytes(),
            nonce,
        )?))
    }

    fn open(&self, name: &str, sealed: &str) -> Option<Members> {
        let plaintext = self.decrypt(name, &base64url::decode(sealed).ok()?)?;
        parse_members(&Zeroizing::new(plaintext))
    }
}

/// The bucket object name of a subscription's document.
pub fn document_name(id: &SubscriptionId) -> String {
    let id = encode_uri_component(&id.to_string());
    format!("{SUBSCRIPTIONS_PREFIX}/{id}.json")
}

/// Merges a subscription's database row with its backup. Returns `row` if the backup adds nothing.
///
/// `is_linear` means that the higher revision is known to descend from the lower one, because the
/// database recorded a backup of the lower one. Otherwise the two may have diverged after a
/// database rollback, and the result has the later `paid_until` and deletion dates.
pub fn merge(row: &Subscription, backup: &Subscription, is_linear: bool) -> Subscription {
    let (newer, older) = if backup.revision > row.revision {
        (backup, row)
    } else {
        (row, backup)
    };
    let is_tie = row.revision == backup.revision;
    let mut merged = newer.clone();
    if row == backup || (is_linear && !is_tie) {
        return merged;
    }

    merged.paid_until = newer.paid_until.max(older.paid_until);
    merged.lifecycle.retention.merge(&older.lifecycle.retention);
    // The two copies were written independently, so a carry space or pass that is missing from one
    // of them was not detached.
    if is_tie || row.created_at != backup.created_at {
        merged.quota = newer.quota.or(older.quota);
        if newer.referrer_id().is_none() {
            merged.carry.clone_from(&older.carry);
            merged.pass.clone_from(&older.pass);
        }
    }

    if is_tie || merged != *newer {
        merged.revision += 1;
    }
    merged
}

/// Like [`merge`], for a row that was changed while its backup could not be read. Credits raise
/// such a row's revision, so that revision does not show that its attachment and quota are newer.
pub fn merge_deferred(row: &Subscription, backup: &Subscription) -> Subscription {
    let mut merged = merge(row, backup, false);
    if row.revision > backup.revision && row.created_at == backup.created_at {
        merged.quota = backup.quota;
        merged.carry.clone_from(&backup.carry);
        merged.pass.clone_from(&backup.pass);
        merged.revision = row.revision;
        merged.revision += u64::from(merged != *row);
    }
    merged
}

/// Serializes a subscription as a bucket document.
///
/// If `secret` is given, the members that grant access to hosted spaces or identify the payer are
/// encrypted. The nonce passed with it must be random and never reused.
///
/// # Errors
/// Returns [`SealError`] only if the plaintext exceeds the AES-GCM size limit.
pub fn encode(
    subscription: &Subscription,
    secret: Option<(&BucketSecret, [u8; 12])>,
) -> Result<Vec<u8>, SealError> {
    let mut out = ObjectWriter::new();
    out.add("id", subscription.id.to_string());
    out.add("paidUntil", subscription.paid_until);
    out.add("since", subscription.created_at);
    out.add_optional(
        "rev",
        Some(subscription.revision).filter(|revision| *revision > 0),
    );
    out.add_optional("quota", subscription.quota);

    match secret {
        None => write_secrets(subscription, &mut out),
        Some((secret, nonce)) => {
            let mut secrets = ObjectWriter::new();
            write_secrets(subscription, &mut secrets);
            if !secrets.is_empty() {
                let plaintext = Zeroizing::new(secrets.finish());
                let name = document_name(&subscription.id);
                out.add("sealed", secret.seal(&name, &plaintext, nonce)?);
            }
        }
    }

    write_unknown(subscription, |member| !member.is_sealed, &mut out);
    Ok(out.finish().into_bytes())
}

/// Writes the members that are encrypted if there is a secret.
fn write_secrets(subscription: &Subscription, out: &mut ObjectWriter) {
    if let Some(carry) = &subscription.carry {
        let mut member = ObjectWriter::new();
        member.add("account", carry.account.to_string());
        member.add("space", carry.space.to_string());
        member.add("invite", &*carry.invite);
        out.add_raw("carry", &member.finish());
    }
    if let Some(pass) = &subscription.pass {
        out.add_raw("pass", pass.as_str());
    }
    if let Some(invoice) = &subscription.invoice {
        out.add_raw("invoice", invoice.json.as_str());
    }
    if subscription.lifecycle != Lifecycle::default() {
        out.add_raw(
            "lifecycle",
            &serde_json::json!(subscription.lifecycle).to_string(),
        );
    }
    write_unknown(subscription, |member| member.is_sealed, out);
}

fn write_unknown(
    subscription: &Subscription,
    filter: fn(&UnknownMember) -> bool,
    out: &mut ObjectWriter,
) {
    for (name, member) in &subscription.unknown {
        if filter(member) {
            out.add_raw(name, member.json.as_str());
        }
    }
}

/// Parses the document stored under the object name `name`.
///
/// # Errors
/// Returns [`DocumentError`] if the document is invalid. A restore skips and counts such documents.
pub fn decode(
    name: &str,
    document: &[u8],
    secret: &BucketSecret,
) -> Result<Subscription, DocumentError> {
    let mut clear = parse_members(document).ok_or(DocumentError::Json)?;
    let id = clear.string("id")?.ok_or(DocumentError::Member("id"))?;
    let id = SubscriptionId::parse(&id).map_err(|_| DocumentError::Member("id"))?;
    if document_name(&id) != name {
        return Err(DocumentError::NameMismatch);
    }

    let required = |number: Option<u64>, name| number.ok_or(DocumentError::Member(name));
    let mut subscription = Subscription {
        paid_until: required(clear.number("paidUntil")?, "paidUntil")?,
        revision: clear.number("rev")?.unwrap_or_default(),
        quota: clear.number("quota")?,
        ..Subscription::new(id, required(clear.number("since")?, "since")?)
    };

    let sealed = clear.string("sealed")?;
    let is_sealed = sealed.is_some();
    let mut secrets = match sealed {
        None => Members::default(),
        Some(sealed) => secret
            .open(name, &sealed)
            .ok_or(DocumentError::Undecryptable)?,
    };
    secrets
        .0
        .retain(|name, _| !CLEAR_MEMBERS.contains(&&**name));
    // If there is a sealed part, cleartext copies of secret members were not written by this host,
    // so they are ignored.
    for name in SECRET_MEMBERS {
        let cleartext = clear.0.remove(name);
        if let Some(text) = cleartext.filter(|_| !is_sealed) {
            secrets.0.insert(name.into(), text);
        }
    }

    subscription.carry = secrets.carry()?;
    subscription.pass = secrets.take("pass");
    subscription.invoice = secrets.invoice()?;
    if let Some(json) = secrets.take("lifecycle") {
        subscription.lifecycle =
            serde_json::from_str(json.as_str()).map_err(|_| DocumentError::Member("lifecycle"))?;
    }

    let unknown = |is_sealed| {
        move |(name, json): (Box<str>, JsonText)| (name, UnknownMember { json, is_sealed })
    };
    subscription.unknown = clear.0.into_iter().map(unknown(false)).collect();
    subscription
        .unknown
        .extend(secrets.0.into_iter().map(unknown(true)));
    Ok(subscription)
}

/// Members that are never encrypted.
const CLEAR_MEMBERS: [&str; 6] = ["id", "paidUntil", "since", "rev", "quota", "sealed"];

/// Members that are encrypted.
const SECRET_MEMBERS: [&str; 4] = ["carry", "pass", "invoice", "lifecycle"];

/// The members of a JSON object that have not been consumed yet, as raw JSON.
#[derive(Default)]
struct Members(BTreeMap<Box<str>, JsonText>);

fn parse_members(text: &[u8]) -> Option<Members> {
    let members: BTreeMap<Box<str>, Box<RawValue>> = serde_json::from_slice(text).ok()?;
    let parse =
        |(name, text): (Box<str>, Box<RawValue>)| Some((name, JsonText::parse(text.get())?));
    members
        .into_iter()
        .map(parse)
        .collect::<Option<_>>()
        .map(Members)
}

impl Members {
    fn take(&mut self, name: &str) -> Option<JsonText> {
        self.0.remove(name)
    }

    fn take_with<T>(
        &mut self,
        name: &'static str,
        parse: impl Fn(&Value) -> Option<T>,
    ) -> Result<Option<T>, DocumentError> {
        let Some(text) = self.take(name) else {
            return Ok(None);
        };
        let parsed = parse(&text.value());
        parsed.map(Some).ok_or(DocumentError::Member(name))
    }

    fn string(&mut self, name: &'static str) -> Result<Option<Box<str>>, DocumentError> {
        self.take_with(name, |value| value.as_str().map(Box::from))
    }

    fn number(&mut self, name: &'static str) -> Result<Option<u64>, DocumentError> {
        self.take_with(name, Value::as_u64)
    }

    fn carry(&mut self) -> Result<Option<Carry>, DocumentError> {
        self.take_with("carry", |value| {
            let string = |name| value.as_object()?.get(name)?.as_str();
            Some(Carry {
                account: Did::parse(string("account")?).ok()?,
                space: ContentId::parse(string("space")?).ok()?,
                invite: string("invite")?.into(),
            })
        })
    }

    fn invoice(&mut self) -> Result<Option<ReferenceInvoice>, DocumentError> {
        let json = self.0.get("invoice").cloned();
        let at = self.take_with("invoice", |value| value.as_object()?.get("at")?.as_u64())?;
        Ok(json
            .zip(at)
            .map(|(json, issued_at)| ReferenceInvoice { issued_at, json }))
    }
}
