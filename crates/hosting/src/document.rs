//! Subscriptions as the bucket keeps them (08 §14.2).

use std::collections::BTreeMap;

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

use crate::names::{BUCKET_SECRET, SEALED_SUBSCRIPTION};
use crate::ordered::Ordered;
use crate::subscription::{Carry, Invoice, JsonText, Subscription, SubscriptionId, UnknownMember};

/// Where subscriptions are in the bucket.
pub const SUBSCRIPTIONS: &str = "host/subscriptions";

/// What a host seals its documents in the bucket with. Derived from the host key's seed, so that a
/// restore needs nothing more. Its memory is overwritten when it is dropped.
pub struct BucketSecret(Zeroizing<[u8; 32]>);

/// Why an object in the bucket is no subscription.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum NoSubscription {
    /// It isn't a JSON object.
    #[error("expected a JSON object")]
    Json,
    /// A member is missing or isn't what it should be.
    #[error("`{0}` is missing or invalid")]
    Member(&'static str),
    /// It is of another subscription than its name says.
    #[error("the subscription id does not match the document's name")]
    Name,
    /// What is sealed in it doesn't open.
    #[error("the document cannot be decrypted with this host key")]
    Sealed,
}

impl BucketSecret {
    /// That of the host whose key was made from `host_seed`.
    pub fn of_host(host_seed: &[u8; 32]) -> BucketSecret {
        BucketSecret(Zeroizing::new(hkdf(host_seed, BUCKET_SECRET)))
    }

    /// A pseudonym for `name` that cannot be computed or reversed without the host key.
    pub fn keyed_hash(&self, name: &str) -> [u8; 32] {
        hkdf(&*self.0, &format!("holdfast/keyed-hash/{name}"))
    }

    fn seal(&self, name: &str, text: &str, nonce: [u8; 12]) -> Result<String, SealError> {
        let bound = Object::from([("key", name)]);
        let sealed = envelope::seal(&self.0, SEALED_SUBSCRIPTION, &bound, text.as_bytes(), nonce)?;
        Ok(base64url::encode(&sealed))
    }

    fn open(&self, name: &str, sealed: &str) -> Option<Members> {
        let bound = Object::from([("key", name)]);
        let sealed = base64url::decode(sealed).ok()?;
        let opened = envelope::open(&self.0, SEALED_SUBSCRIPTION, &bound, &sealed).ok()?;
        members(&Zeroizing::new(opened))
    }
}

/// The name of a subscription's document.
pub fn document_name(id: &SubscriptionId) -> String {
    let id = encode_uri_component(&id.to_string());
    format!("{SUBSCRIPTIONS}/{id}.json")
}

/// Merges a subscription's database row with its backup. Returns `row` if the backup adds nothing.
///
/// `is_linear` says that the database recorded a backup of the lower of the two revisions, so the higher
/// one descends from it. Otherwise they may have diverged after a database rollback, and the result keeps
/// the paid time of both.
pub fn merge(row: &Subscription, backup: &Subscription, is_linear: bool) -> Subscription {
    let (newer, older) = match backup.revision > row.revision {
        true => (backup, row),
        false => (row, backup),
    };
    let is_tie = row.revision == backup.revision;
    let mut merged = newer.clone();
    if row == backup || (is_linear && !is_tie) {
        return merged;
    }
    merged.paid_until = newer.paid_until.max(older.paid_until);
    // Neither side saw the other's attachment, so its absence is not a detach.
    if is_tie || row.since != backup.since {
        merged.quota = newer.quota.or(older.quota);
        if newer.asks_by().is_none() {
            merged.carry.clone_from(&older.carry);
            merged.pass.clone_from(&older.pass);
        }
    }
    if is_tie || merged != *newer {
        merged.revision += 1;
    }
    merged
}

/// A subscription's document. What lets anyone take part in the spaces carried, and what tells of
/// the payer, is sealed if there is a secret to do it with; the nonce beside it is random, and never
/// used again.
///
/// # Errors
/// [`SealError`], for gigabytes.
pub fn write(
    subscription: &Subscription,
    secret: Option<(&BucketSecret, [u8; 12])>,
) -> Result<Vec<u8>, SealError> {
    let mut out = Ordered::new();
    out.add("id", subscription.id.to_string());
    out.add("paidUntil", subscription.paid_until);
    out.add("since", subscription.since);
    out.add_some(
        "rev",
        Some(subscription.revision).filter(|count| *count > 0),
    );
    out.add_some("quota", subscription.quota);
    match secret {
        None => {
            write_secrets(subscription, &mut out);
            write_unknown(subscription, true, &mut out);
        }
        Some((secret, nonce)) => {
            let mut inside = Ordered::new();
            write_secrets(subscription, &mut inside);
            write_unknown(subscription, true, &mut inside);
            if !inside.is_empty() {
                let inside = Zeroizing::new(inside.finish());
                let name = document_name(&subscription.id);
                out.add("sealed", secret.seal(&name, &inside, nonce)?);
            }
        }
    }
    write_unknown(subscription, false, &mut out);
    Ok(out.finish().into_bytes())
}

fn write_secrets(subscription: &Subscription, out: &mut Ordered) {
    if let Some(carry) = &subscription.carry {
        let mut member = Ordered::new();
        member.add("account", carry.account.to_string());
        member.add("space", carry.space.to_string());
        member.add("invite", &*carry.invite);
        out.add_json("carry", &member.finish());
    }
    if let Some(pass) = &subscription.pass {
        out.add_json("pass", pass.as_str());
    }
    if let Some(invoice) = &subscription.invoice {
        out.add_json("invoice", invoice.json.as_str());
    }
}

fn write_unknown(subscription: &Subscription, is_sealed: bool, out: &mut Ordered) {
    for (name, member) in &subscription.unknown {
        if member.is_sealed == is_sealed {
            out.add_json(name, member.json.as_str());
        }
    }
}

/// Reads the document called `name`.
///
/// # Errors
/// [`NoSubscription`]. A restore passes such documents over, and says how many.
pub fn read(
    name: &str,
    document: &[u8],
    secret: &BucketSecret,
) -> Result<Subscription, NoSubscription> {
    let mut open = members(document).ok_or(NoSubscription::Json)?;
    let id = open.string("id")?.ok_or(NoSubscription::Member("id"))?;
    let id = SubscriptionId::parse(&id).map_err(|_| NoSubscription::Member("id"))?;
    if document_name(&id) != name {
        return Err(NoSubscription::Name);
    }
    let required = |number: Option<u64>, name| number.ok_or(NoSubscription::Member(name));
    let mut subscription = Subscription {
        paid_until: required(open.number("paidUntil")?, "paidUntil")?,
        revision: open.number("rev")?.unwrap_or_default(),
        quota: open.number("quota")?,
        ..Subscription::new(id, required(open.number("since")?, "since")?)
    };
    let sealed = open.string("sealed")?;
    let is_sealed = sealed.is_some();
    let mut secrets = match sealed {
        None => Members::default(),
        Some(sealed) => secret.open(name, &sealed).ok_or(NoSubscription::Sealed)?,
    };
    secrets.0.retain(|name, _| !OPEN.contains(&&**name));
    // Beside what is sealed, the same in the clear is somebody else's.
    for name in SECRETS {
        let in_the_clear = open.0.remove(name);
        if let Some(text) = in_the_clear.filter(|_| !is_sealed) {
            secrets.0.insert(name.into(), text);
        }
    }
    subscription.carry = secrets.carry()?;
    subscription.pass = secrets.take("pass");
    subscription.invoice = secrets.invoice()?;
    let unknown = |is_sealed| {
        move |(name, json): (Box<str>, JsonText)| (name, UnknownMember { json, is_sealed })
    };
    subscription.unknown = open.0.into_iter().map(unknown(false)).collect();
    subscription
        .unknown
        .extend(secrets.0.into_iter().map(unknown(true)));
    Ok(subscription)
}

/// The members that a host never seals.
const OPEN: [&str; 6] = ["id", "paidUntil", "since", "rev", "quota", "sealed"];

/// The members that a host seals.
const SECRETS: [&str; 3] = ["carry", "pass", "invoice"];

/// The members of an object that weren't taken yet, each as it was written.
#[derive(Default)]
struct Members(BTreeMap<Box<str>, JsonText>);

fn members(text: &[u8]) -> Option<Members> {
    let members: BTreeMap<Box<str>, Box<RawValue>> = serde_json::from_slice(text).ok()?;
    let read = |(name, text): (Box<str>, Box<RawValue>)| Some((name, JsonText::parse(text.get())?));
    members
        .into_iter()
        .map(read)
        .collect::<Option<_>>()
        .map(Members)
}

impl Members {
    fn take(&mut self, name: &str) -> Option<JsonText> {
        self.0.remove(name)
    }

    fn read<T>(
        &mut self,
        name: &'static str,
        read: impl Fn(&Value) -> Option<T>,
    ) -> Result<Option<T>, NoSubscription> {
        let Some(text) = self.take(name) else {
            return Ok(None);
        };
        let read = read(&text.value());
        read.map(Some).ok_or(NoSubscription::Member(name))
    }

    fn string(&mut self, name: &'static str) -> Result<Option<Box<str>>, NoSubscription> {
        self.read(name, |value| value.as_str().map(Box::from))
    }

    fn number(&mut self, name: &'static str) -> Result<Option<u64>, NoSubscription> {
        self.read(name, Value::whole_number)
    }

    fn carry(&mut self) -> Result<Option<Carry>, NoSubscription> {
        self.read("carry", |value| {
            let string = |name| value.as_object()?.get(name)?.as_str();
            Some(Carry {
                account: Did::parse(string("account")?).ok()?,
                space: ContentId::parse(string("space")?).ok()?,
                invite: string("invite")?.into(),
            })
        })
    }

    fn invoice(&mut self) -> Result<Option<Invoice>, NoSubscription> {
        let json = self.0.get("invoice").cloned();
        let at = self.read("invoice", |value| {
            value.as_object()?.get("at")?.whole_number()
        })?;
        Ok(json.zip(at).map(|(json, at)| Invoice { at, json }))
    }
}
