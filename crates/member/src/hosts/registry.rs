//! What an account's registry says of the hosts it uses (08 §4.2).

use std::fmt;

use hosting::device::{carrier_key, hosting_key};
use hosting::status::{SignedStatus, Status};
use hosting::subscription::SubscriptionId;
use minca_record::base64url;
use minca_record::content_id::ContentId;
use minca_record::derive::identity_key;
use minca_record::did::Did;
use minca_record::json::{Object, Value};
use minca_record::signing::SigningKey;
use minca_record::url::NodeUrl;
use minca_record::version::Version;
use zeroize::Zeroizing;

use crate::clock::UnixTime;
use crate::folder::pinned;
use crate::replica::{Replica, WriteError};
use crate::space::Opened;

const HOSTING: &str = "sys.hosting";
const CARRIERS: &str = "sys.carrier";

/// A host the account uses.
#[derive(Clone)]
pub struct UsedHost {
    /// Its origin, as [`hosting::device::origin`] has it.
    pub url: String,
    /// The host key, when it was first used.
    pub host: Did,
    /// What the subscription's key is made from: whoever has it asks the host in the account's name.
    pub seed: Zeroizing<[u8; 32]>,
    /// The generation of its carry space, as [`carry_generation`] gives it.
    pub generation: u64,
    /// When it was first used.
    pub since: String,
    /// Its name, as it last described itself.
    pub name: String,
    /// Where it takes peers.
    pub peer: Option<NodeUrl>,
    /// The latest word of the host on the subscription that said something new.
    pub receipt: Option<SignedStatus>,
}

impl UsedHost {
    /// The subscription's key.
    pub fn key(&self) -> SigningKey {
        identity_key(&*self.seed)
    }

    /// The node to sync with, pinned.
    pub fn node(&self) -> Option<String> {
        Some(pinned(self.peer.as_ref()?, self.host))
    }

    /// What the host last said, as far as it is kept.
    pub fn status(&self) -> Option<Status> {
        let subscription = SubscriptionId::Account(self.key().did());
        let receipt = self.receipt.as_ref()?;
        receipt.check(&self.host, &subscription).ok()
    }

    /// Keeps what the host says now, if it says something new (08 §4.3) or nothing was kept.
    pub fn take_receipt(&mut self, receipt: &SignedStatus, status: &Status) {
        let says = |status: &Status| {
            let paid = (status.state, status.paid_until, status.renews);
            (paid, status.is_carrying)
        };
        let known = self.status();
        let is_new =
            known.is_none_or(|known| known.at <= status.at && says(&known) != says(status));
        if is_new {
            self.receipt = Some(receipt.clone());
        }
    }

    fn read(registry: &Replica, body: &Value) -> Option<UsedHost> {
        let body = body.as_object()?;
        let text = |name| body.get(name).and_then(Value::as_str);
        let owned = |name| text(name).map(str::to_owned);
        let host = Did::parse(text("host")?).ok()?;
        Some(UsedHost {
            url: owned("url")?,
            host,
            generation: carry_generation(registry, &host),
            seed: Zeroizing::new(base64url::decode_exact(text("seed")?).ok()?),
            since: owned("since").unwrap_or_default(),
            name: owned("name").unwrap_or_default(),
            peer: text("peer").and_then(|peer| NodeUrl::parse_typed(peer).ok()),
            receipt: body.get("receipt").and_then(SignedStatus::read),
        })
    }

    fn body(&self) -> Object {
        let mut body = Object::from([
            ("url", self.url.clone()),
            ("host", self.host.to_string()),
            ("seed", base64url::encode(&*self.seed)),
            ("since", self.since.clone()),
            ("name", self.name.clone()),
        ]);
        if let Some(peer) = &self.peer {
            body.insert("peer", peer.address());
        }
        if let Some(receipt) = &self.receipt {
            let signature = base64url::encode(&receipt.signature);
            let receipt = [("payload", receipt.payload.clone()), ("sig", signature)];
            body.insert("receipt", Object::from(receipt));
        }
        body
    }
}

/// Shows where it is: the seed belongs in no log.
impl fmt::Debug for UsedHost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("UsedHost")
            .field("url", &self.url)
            .finish_non_exhaustive()
    }
}

/// The hosts the account uses, by their records' keys.
pub fn used_hosts(registry: &Replica) -> Vec<UsedHost> {
    let records = registry.records(Some(HOSTING)).into_iter();
    let hosts = records.filter_map(|record| {
        let host = read(&record.body, |body| UsedHost::read(registry, body))?;
        (record.key == hosting_key(&host.url)).then_some(host)
    });
    hosts.collect()
}

/// The host at `origin`, if the account uses it.
pub fn used_host(registry: &Replica, origin: &str) -> Option<UsedHost> {
    let record = registry.record(&hosting_key(origin))?;
    read(&record.body, |body| UsedHost::read(registry, body)).filter(|host| host.url == origin)
}

/// Keeps what there is to keep of a host; `None` where the registry says it already.
///
/// # Errors
/// [`WriteError`].
pub fn keep_host(
    registry: &mut Replica,
    host: &UsedHost,
    now: UnixTime,
) -> Result<Option<Version>, WriteError> {
    let body = Some(host.body().into());
    registry.settle(HOSTING, &hosting_key(&host.url), body, now)
}

/// Uses a host no more.
///
/// # Errors
/// [`WriteError`].
pub fn drop_host(
    registry: &mut Replica,
    origin: &str,
    now: UnixTime,
) -> Result<Option<Version>, WriteError> {
    registry.settle(HOSTING, &hosting_key(origin), None, now)
}

/// The generation of the carry space to use with a host: the latest, or the next if that was removed.
pub fn carry_generation(registry: &Replica, host: &Did) -> u64 {
    let host = host.to_string();
    let generation = |body: &Value| {
        let body = body.as_object()?;
        let generation = body.get("gen").and_then(Value::whole_number).unwrap_or(0);
        (body.get("did")?.as_str()? == host)
            .then(|| generation + u64::from(body.contains("removed")))
    };
    let records = registry.records(Some(CARRIERS)).into_iter();
    records
        .filter_map(|it| read(&it.body, generation))
        .max()
        .unwrap_or(0)
}

/// Records a host as a carrier (06 §4.2).
///
/// # Errors
/// [`WriteError`].
pub fn keep_carrier(
    registry: &mut Replica,
    carry_space: &ContentId,
    host: &UsedHost,
    now: UnixTime,
) -> Result<Option<Version>, WriteError> {
    let mut body = Object::from([
        ("did", host.host.to_string()),
        ("name", host.name.clone()),
        ("since", host.since.clone()),
    ]);
    if host.generation > 0 {
        body.insert("gen", host.generation);
    }
    registry.settle(CARRIERS, &carrier_key(carry_space), Some(body.into()), now)
}

/// Marks a carrier as removed. The record stays, so that its generation is not reused.
///
/// # Errors
/// [`WriteError`].
pub fn drop_carrier(
    registry: &mut Replica,
    carry_space: &ContentId,
    now: UnixTime,
) -> Result<Option<Version>, WriteError> {
    let key = carrier_key(carry_space);
    let body = registry
        .record(&key)
        .and_then(|it| read(&it.body, |body| body.as_object().cloned()));
    let Some(mut body) = body.filter(|body| !body.contains("removed")) else {
        return Ok(None);
    };
    body.insert("removed", now.to_string());
    registry.settle(CARRIERS, &key, Some(body.into()), now)
}

fn read<T>(body: &Opened, read: impl FnOnce(&Value) -> Option<T>) -> Option<T> {
    match body {
        Opened::Body(body) => read(body),
        _ => None,
    }
}
