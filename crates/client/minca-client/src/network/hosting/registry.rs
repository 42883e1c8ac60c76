//! Reads and writes the host and carrier records in the account registry (08 §4.2).

use std::fmt;

use clock::UnixTime;
use minca_hosting::device::{carrier_key, hosting_key};
use minca_hosting::status::{SignedStatus, Status};
use minca_hosting::subscription::SubscriptionId;
use minca_record::base64url;
use minca_record::content_id::ContentId;
use minca_record::derive::identity_key;
use minca_record::did::Did;
use minca_record::json::{Object, Value};
use minca_record::signing::SigningKey;
use minca_record::url::NodeUrl;
use minca_record::version::Version;
use zeroize::Zeroizing;

use super::api::{HostClient, SubscriptionClient};
use crate::folder::entry::pinned_url;
use crate::replica::{Replica, WriteError};

const HOSTING: &str = "sys.hosting";
const CARRIERS: &str = "sys.carrier";

/// A host that the account has subscribed to.
#[derive(Clone)]
pub struct RegisteredHost {
    /// The origin, as returned by [`minca_hosting::device::origin`].
    pub url: String,
    /// The host's key, pinned on first use.
    pub host: Did,
    /// The seed of the subscription key. Anyone who has it can manage the subscription.
    pub seed: Zeroizing<[u8; 32]>,
    /// The generation of the carry space, from `carry_generation`.
    pub generation: u64,
    /// When the account first used the host.
    pub since: String,
    /// The name from the host's latest description.
    pub name: String,
    /// The host's sync endpoint.
    pub peer: Option<NodeUrl>,
    /// The signed status from the last time that the subscription changed.
    pub receipt: Option<SignedStatus>,
}

impl RegisteredHost {
    /// Derives the subscription's signing key.
    pub fn subscription_key(&self) -> SigningKey {
        identity_key(&*self.seed)
    }

    /// Returns a client for the subscription at this address.
    pub fn client(&self) -> SubscriptionClient {
        HostClient::new(&self.url).subscription(self.host, self.subscription_key())
    }

    /// Returns the pinned URL of the sync endpoint.
    pub fn node(&self) -> Option<String> {
        Some(pinned_url(self.peer.as_ref()?, self.host))
    }

    /// Returns the status in the stored receipt, if that is valid.
    pub fn last_status(&self) -> Option<Status> {
        let subscription = SubscriptionId::Account(self.subscription_key().did());
        let receipt = self.receipt.as_ref()?;
        receipt.verify(&self.host, &subscription).ok()
    }

    /// Returns whether the stored receipt says that the host carries the account's spaces.
    pub fn is_carrying(&self) -> bool {
        self.last_status().is_some_and(|status| status.is_carrying)
    }

    /// Returns whether both records name one subscription at one host, at whatever addresses.
    pub fn has_same_subscription(&self, other: &RegisteredHost) -> bool {
        self.host == other.host && *self.seed == *other.seed
    }

    /// Stores the receipt if it is the first, or if it is at least as recent and reports a change
    /// (08 §4.3).
    pub(crate) fn update_receipt(&mut self, receipt: &SignedStatus, status: &Status) {
        let significant_fields = |status: &Status| {
            let paid = (status.state, status.paid_until, status.renews);
            (paid, status.is_carrying)
        };
        let known = self.last_status();
        let is_new = known.is_none_or(|known| {
            known.at <= status.at && significant_fields(&known) != significant_fields(status)
        });
        if is_new {
            self.receipt = Some(receipt.clone());
        }
    }

    fn from_json(registry: &Replica, body: &Object) -> Option<RegisteredHost> {
        let text = |name| body.get(name).and_then(Value::as_str);
        let owned = |name| text(name).map(str::to_owned);
        let host = Did::parse(text("host")?).ok()?;
        Some(RegisteredHost {
            url: owned("url")?,
            host,
            generation: carry_generation(registry, &host),
            seed: Zeroizing::new(base64url::decode_exact(text("seed")?).ok()?),
            since: owned("since").unwrap_or_default(),
            name: owned("name").unwrap_or_default(),
            peer: text("peer").and_then(|peer| NodeUrl::parse_user_input(peer).ok()),
            receipt: body.get("receipt").and_then(SignedStatus::from_json),
        })
    }

    fn to_json(&self) -> Object {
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

/// Omits the seed so that it cannot reach a log.
impl fmt::Debug for RegisteredHost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RegisteredHost")
            .field("url", &self.url)
            .finish_non_exhaustive()
    }
}

/// Returns the account's hosts, ordered by record key.
pub fn list_hosts(registry: &Replica) -> Vec<RegisteredHost> {
    let records = registry.records(Some(HOSTING)).into_iter();
    let hosts = records.filter_map(|record| {
        let host = RegisteredHost::from_json(registry, record.body.as_object()?)?;
        (record.key == hosting_key(&host.url)).then_some(host)
    });
    hosts.collect()
}

/// Returns the host at `origin`, if the account uses it.
pub(crate) fn find_host(registry: &Replica, origin: &str) -> Option<RegisteredHost> {
    let record = registry.record(&hosting_key(origin))?;
    RegisteredHost::from_json(registry, record.body.as_object()?).filter(|host| host.url == origin)
}

/// Returns whether the account had a host at `origin` and has left that address.
pub(crate) fn has_left(registry: &Replica, origin: &str) -> bool {
    let key = hosting_key(origin);
    registry
        .store()
        .current(&key)
        .is_some_and(|version| version.deleted())
}

/// Saves a host's record. Returns `None` if it is unchanged.
///
/// # Errors
/// [`WriteError`] if a version is not permitted or cannot be stored.
pub fn save_host(
    registry: &mut Replica,
    host: &RegisteredHost,
    now: UnixTime,
) -> Result<Option<Version>, WriteError> {
    let body = Some(host.to_json().into());
    registry.write_if_changed(HOSTING, &hosting_key(&host.url), body, now)
}

/// Deletes a host's record.
pub(crate) fn remove_host(
    registry: &mut Replica,
    origin: &str,
    now: UnixTime,
) -> Result<Option<Version>, WriteError> {
    registry.write_if_changed(HOSTING, &hosting_key(origin), None, now)
}

/// Returns the bodies of the carrier records that name `host`, each with its generation.
fn carriers(registry: &Replica, host: &Did) -> Vec<(u64, Object)> {
    let host = host.to_string();
    let records = registry.records(Some(CARRIERS)).into_iter();
    let bodies = records.filter_map(|record| record.body.as_object().cloned());
    let named = bodies.filter(|body| body.str_member("did") == Some(&host));
    named.map(|body| (generation(&body), body)).collect()
}

fn carrier(registry: &Replica, carry_space: &ContentId) -> Option<Object> {
    let record = registry.record(&carrier_key(carry_space))?;
    record.body.as_object().cloned()
}

fn generation(carrier: &Object) -> u64 {
    carrier.get("gen").and_then(Value::as_u64).unwrap_or(0)
}

/// Returns the carry space generation to use with a host. This is the latest generation, or the
/// following one if the latest was marked as removed.
pub(crate) fn carry_generation(registry: &Replica, host: &Did) -> u64 {
    let carriers = carriers(registry, host).into_iter();
    let next = carriers.map(|(generation, body)| generation + u64::from(body.contains("removed")));
    next.max().unwrap_or(0)
}

/// Returns whether `node` is pinned to a host that the account uses or has used.
pub(crate) fn is_carrier(registry: &Replica, node: &str) -> bool {
    let pin = NodeUrl::parse(node).ok().and_then(|url| url.pin());
    pin.is_some_and(|host| !carriers(registry, &host).is_empty())
}

/// Records that the account shares a carry space with a host, which makes the host a *carrier*
/// (06 §4.2).
pub(crate) fn save_carrier(
    registry: &mut Replica,
    carry_space: &ContentId,
    host: &RegisteredHost,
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
    if let Some(seed) = carrier(registry, carry_space).and_then(|mut known| known.remove("seed")) {
        body.insert("seed", seed);
    }
    registry.write_if_changed(CARRIERS, &carrier_key(carry_space), Some(body.into()), now)
}

/// Returns the record of a carrier, unless it was removed or has a later generation.
fn current_carrier(registry: &Replica, carry_space: &ContentId) -> Option<Object> {
    let body = carrier(registry, carry_space)?;
    let host = Did::parse(body.str_member("did")?).ok()?;
    // The removal of a carrier also advances the host's generation.
    (generation(&body) == carry_generation(registry, &host)).then_some(body)
}

/// Returns whether `space` is or was one of the account's carry spaces.
pub(crate) fn has_carrier(registry: &Replica, space: &ContentId) -> bool {
    registry.record(&carrier_key(space)).is_some()
}

/// Returns whether the account has a carrier for this carry space that no device has removed or
/// replaced.
pub(crate) fn is_current_carrier(registry: &Replica, carry_space: &ContentId) -> bool {
    current_carrier(registry, carry_space).is_some()
}

/// Rebuilds a host's record, without a receipt, for the address `origin` and its sync endpoint
/// `node`. Returns `None` unless the carrier is current and [has the seed](keep_seed).
pub(crate) fn host_from_carrier(
    registry: &Replica,
    carry_space: &ContentId,
    origin: &str,
    node: &str,
) -> Option<RegisteredHost> {
    let mut body = current_carrier(registry, carry_space)?;
    let host = body.str_member("did")?.to_owned();
    body.insert("host", host);
    body.insert("url", origin.to_owned());
    body.insert("peer", node.to_owned());
    RegisteredHost::from_json(registry, &body)
}

/// Saves the subscription's seed in its carrier's record, which outlives the host's record.
pub(crate) fn keep_seed(
    registry: &mut Replica,
    carry_space: &ContentId,
    host: &RegisteredHost,
    now: UnixTime,
) -> Result<Option<Version>, WriteError> {
    let Some(mut body) = carrier(registry, carry_space) else {
        return Ok(None);
    };
    body.insert("seed", base64url::encode(&*host.seed));
    registry.write_if_changed(CARRIERS, &carrier_key(carry_space), Some(body.into()), now)
}

/// Returns the seed of the subscription with which the account last left `host`. That subscription
/// has its balance, its reminder address and the notice about its data.
pub(crate) fn former_seed(registry: &Replica, host: &Did) -> Option<[u8; 32]> {
    let seeds = carriers(registry, host)
        .into_iter()
        .filter_map(|(generation, body)| {
            let seed = base64url::decode_exact(body.str_member("seed")?).ok()?;
            Some((generation, seed))
        });
    seeds.max().map(|(_, seed)| seed)
}

/// Marks a carrier as removed. The record stays, so that its generation is not reused.
pub(crate) fn remove_carrier(
    registry: &mut Replica,
    carry_space: &ContentId,
    now: UnixTime,
) -> Result<Option<Version>, WriteError> {
    let body = carrier(registry, carry_space);
    let Some(mut body) = body.filter(|body| !body.contains("removed")) else {
        return Ok(None);
    };
    body.insert("removed", now.to_string());
    registry.write_if_changed(CARRIERS, &carrier_key(carry_space), Some(body.into()), now)
}
