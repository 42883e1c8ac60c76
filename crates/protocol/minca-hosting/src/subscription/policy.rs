//! The operator's hosting policy: allowlist, prices, free tier, grace period and default quota.

use std::collections::BTreeSet;
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

use crate::billing::{Money, Tariff, Terms};
use minca_record::did::Did;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::closing::Closing;
use super::commitments::{Commitments, Price, PriceChanges};
use super::retention::deletion_date;
use super::{Subscription, SubscriptionId};
use crate::constants::DAY;

/// Default grace period after the paid period ends.
pub(crate) const DEFAULT_GRACE_SECONDS: u64 = 30 * DAY;

/// Default number of days for which data is kept after its service has ended.
pub(crate) const DEFAULT_RETENTION_DAYS: u64 = 30;

/// Default storage quota per subscription on a paid host.
pub const DEFAULT_QUOTA_BYTES: u64 = 10 << 30;

/// Which accounts the host serves, and their quota and grace period.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Policy {
    /// Whether every subscription counts as paid.
    pub is_free: bool,
    /// Grace period after the paid period ends.
    pub grace_seconds: u64,
    /// Days for which data is kept after its service has ended, for whatever cause.
    pub retention_days: u64,
    /// When a formerly free host started charging, in Unix seconds, or 0 if it always charged.
    /// Older subscriptions count as paid until then, so that they get a grace period instead of
    /// lapsing immediately.
    pub charges_since: u64,
    /// When the free tier was turned off, in Unix seconds, or 0 if it is on or never was. It has
    /// the effect of `charges_since`, but only on accounts.
    pub free_tier_ended_at: u64,
    /// Default storage quota per subscription, in bytes. `None` means unlimited.
    pub quota: Option<u64>,
    /// The only accounts that may use the host. `None` allows all accounts.
    #[serde(with = "allowlist")]
    pub allowlist: Option<BTreeSet<Did>>,
    /// The prices, if subscriptions have prepaid balances. `None` on a free host.
    pub pricing: Option<Pricing>,
    /// The free tier. Requires `pricing`.
    pub free_tier: Option<FreeTier>,
    /// The former and the coming prices, which [`Commitments::apply`] adds.
    #[serde(skip)]
    pub price_changes: PriceChanges,
    /// Until when the accounts keep their service that were excluded when the host became private,
    /// in Unix seconds, or 0. [`Commitments::apply`] adds it.
    #[serde(skip)]
    pub open_until: u64,
    /// The decision on closing down, which [`Closing::apply`] adds.
    #[serde(skip)]
    pub closing: Closing,
}

/// The prices of a host with prepaid balances (08 §18).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pricing {
    /// The price of 10⁹ bytes for 30 days.
    pub per_gb: Money,
    /// The smallest payment.
    pub min_payment: Money,
}

/// The limits within which every account is hosted without paying (08 §17).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FreeTier {
    /// The storage quota of an account that does not pay.
    pub account_bytes: u64,
    /// A shared space with more writers than this is over the shared-space limit.
    pub space_writers: u64,
    /// A space with several writers and more bytes than this is over the shared-space limit.
    pub space_bytes: u64,
    /// The period over which writers are counted, and after which a notice clears. At least 1.
    pub window_days: u64,
    /// The time between a notice and its enforcement.
    pub grace_days: u64,
    /// The host's [`Policy::retention_days`], which its description states here.
    pub keep_days: u64,
    /// A free subscription is idle after this long without a sync or a signed request. `None` if it
    /// never is.
    pub idle_days: Option<u64>,
}

/// The policy would offer free hosting to anyone who can reach the host (08 §17.2).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("a free host that is reachable from other machines requires an account allowlist")]
pub struct MissingAllowlistError;

impl Policy {
    /// A paid host with the protocol's defaults.
    pub fn paid() -> Policy {
        Policy {
            is_free: false,
            grace_seconds: DEFAULT_GRACE_SECONDS,
            retention_days: DEFAULT_RETENTION_DAYS,
            charges_since: 0,
            free_tier_ended_at: 0,
            quota: Some(DEFAULT_QUOTA_BYTES),
            allowlist: None,
            pricing: None,
            free_tier: None,
            price_changes: PriceChanges::default(),
            open_until: 0,
            closing: Closing::default(),
        }
    }

    /// A free host without a quota. An `allowlist` of `None` allows all accounts.
    pub fn free(allowlist: Option<BTreeSet<Did>>) -> Policy {
        Policy {
            is_free: true,
            quota: None,
            allowlist,
            ..Policy::paid()
        }
    }

    /// Validates the policy. `is_reachable` is whether other machines can connect to the host.
    ///
    /// # Errors
    /// Returns [`MissingAllowlistError`] for a free, reachable host without an allowlist.
    pub fn check(&self, is_reachable: bool) -> Result<(), MissingAllowlistError> {
        if is_reachable && self.is_free && self.allowlist.is_none() {
            return Err(MissingAllowlistError);
        }
        Ok(())
    }

    /// The policy that takes nothing from a subscriber which either `self` or `other` would grant.
    /// It applies while the processes of a host disagree.
    #[must_use]
    pub fn most_generous(&self, other: &Policy) -> Policy {
        let is_free = self.is_free || other.is_free;
        let retention_days = self.retention_days.max(other.retention_days);
        let pricing = [self.pricing, other.pricing].into_iter().flatten();
        let pricing = pricing.reduce(|a, b| Pricing {
            per_gb: a.per_gb.min(b.per_gb),
            min_payment: a.min_payment.min(b.min_payment),
        });
        let tiers = [self.free_tier, other.free_tier].into_iter().flatten();
        let free_tier = tiers.reduce(|a, b| FreeTier {
            account_bytes: a.account_bytes.max(b.account_bytes),
            space_writers: a.space_writers.max(b.space_writers),
            space_bytes: a.space_bytes.max(b.space_bytes),
            window_days: a.window_days.min(b.window_days),
            grace_days: a.grace_days.max(b.grace_days),
            keep_days: retention_days,
            idle_days: a.idle_days.zip(b.idle_days).map(|(a, b)| a.max(b)),
        });
        let allowlists = self.allowlist.as_ref().zip(other.allowlist.as_ref());
        Policy {
            is_free,
            grace_seconds: self.grace_seconds.max(other.grace_seconds),
            retention_days,
            charges_since: self.charges_since.max(other.charges_since),
            free_tier_ended_at: self.free_tier_ended_at.max(other.free_tier_ended_at),
            quota: self.quota.zip(other.quota).map(|(a, b)| a.max(b)),
            allowlist: allowlists.map(|(a, b)| a | b),
            pricing: pricing.filter(|_| !is_free),
            free_tier: free_tier.filter(|_| !is_free),
            price_changes: PriceChanges::default(),
            open_until: 0,
            closing: Closing::default(),
        }
    }

    /// The free tier, if it applies to this subscription. Self-funded spaces always pay.
    pub fn free_tier_for(&self, id: &SubscriptionId) -> Option<FreeTier> {
        self.free_tier
            .filter(|_| matches!(id, SubscriptionId::Account(_)))
    }

    /// When accounts last stopped being hosted for free, in Unix seconds, or 0.
    pub fn charges_accounts_since(&self) -> u64 {
        self.charges_since.max(self.free_tier_ended_at)
    }

    /// After how long without activity a free account is idle. `None` if it never is.
    pub fn idle_seconds(&self) -> Option<u64> {
        Some(self.free_tier?.idle_days?.saturating_mul(DAY))
    }

    /// The deletion date for a service that ends at `end`, both in Unix seconds.
    pub fn deletion_date(&self, end: u64) -> u64 {
        deletion_date(end, self.retention_days)
    }

    /// The tariff of accounts, which includes the free allowance. Without prices its rates are
    /// zero.
    pub fn account_tariff(&self) -> Tariff {
        Tariff {
            free_account_bytes: self.free_tier.map_or(0, |tier| tier.account_bytes),
            ..self.space_tariff()
        }
    }

    /// The tariff of self-funded spaces. Without prices its rates are zero.
    pub fn space_tariff(&self) -> Tariff {
        Tariff {
            per_gb: self.pricing.map_or(Money::ZERO, |pricing| pricing.per_gb),
            free_account_bytes: 0,
        }
    }

    fn tariff(&self, id: &SubscriptionId) -> Tariff {
        match id {
            SubscriptionId::Account(_) => self.account_tariff(),
            SubscriptionId::Space(_) => self.space_tariff(),
        }
    }

    /// The terms for a subscription whose spaces total `bytes`. Without prices the rate is zero.
    pub fn terms(&self, id: &SubscriptionId, bytes: u64) -> Terms {
        let free_tier = self.free_tier_for(id);
        let tariff = self.tariff(id);
        Terms {
            bytes,
            monthly_rate: match id {
                SubscriptionId::Account(_) => tariff.account_rate(bytes),
                SubscriptionId::Space(_) => tariff.space_rate(bytes),
            },
            // On the free tier, the quota notice takes the place of an overdraft.
            grace_seconds: free_tier.map_or(self.grace_seconds, |_| 0),
            is_paused: false,
        }
    }

    /// Whether `account` may use the host.
    pub fn allows_account(&self, account: &Did) -> bool {
        let allowlist = self.allowlist.as_ref();
        allowlist.is_none_or(|allowlist| allowlist.contains(account))
    }

    /// Whether the host accepts new self-funded spaces. They have no account, so an allowlist
    /// excludes them.
    pub fn allows_self_funded(&self) -> bool {
        self.allowlist.is_none()
    }

    /// Whether a space may fund itself, given its `existing` subscription. On a paid host, that
    /// continues under an allowlist.
    pub fn allows_space(&self, existing: Option<&Subscription>) -> bool {
        self.allows_self_funded()
            || (!self.is_free && existing.is_some_and(|existing| !existing.is_unused()))
    }
}

/// The policy in force, which can change while the host runs. Clones share it.
#[derive(Clone, Debug)]
pub struct SharedPolicy(Arc<RwLock<Shared>>);

#[derive(Debug)]
struct Shared {
    settings: Arc<Policy>,
    commitments: Option<Commitments>,
    /// Whether the latest read of the stored commitments found them damaged.
    is_damaged: bool,
    /// `None` if the stored decision is damaged, and was never read.
    closing: Option<Closing>,
    has_read_closing: bool,
    in_force: Arc<Policy>,
    is_closed: bool,
}

impl Shared {
    fn update(&mut self) {
        self.in_force = Arc::new(self.apply(&self.settings));
    }

    fn apply(&self, settings: &Policy) -> Policy {
        let policy = match &self.commitments {
            Some(commitments) => commitments.apply(settings),
            None => settings.clone(),
        };
        match self.closing {
            Some(closing) if closing != Closing::default() => closing.apply(policy),
            _ => policy,
        }
    }
}

impl SharedPolicy {
    /// The policy at this moment.
    pub fn get(&self) -> Arc<Policy> {
        Arc::clone(&self.read().in_force)
    }

    /// The settings on which the processes agree. Some may not be in force yet.
    pub fn settings(&self) -> Arc<Policy> {
        Arc::clone(&self.read().settings)
    }

    /// Replaces the settings for all clones.
    pub fn set(&self, settings: Policy) {
        let mut shared = self.write();
        shared.settings = Arc::new(settings);
        shared.update();
    }

    /// Replaces the commitments for all clones. Without any, the settings are in force.
    pub fn set_commitments(&self, commitments: Option<Commitments>) {
        let mut shared = self.write();
        shared.is_damaged = false;
        if shared.commitments != commitments {
            shared.commitments = commitments;
            shared.update();
        }
    }

    /// Records that the stored commitments are damaged. Any that were read earlier stay in force.
    pub fn set_commitments_damaged(&self) {
        self.write().is_damaged = true;
    }

    /// Replaces the decision on closing down for all clones. `None` means that it is damaged, and
    /// keeps any that was read earlier.
    pub fn set_closing(&self, closing: Option<Closing>) {
        let mut shared = self.write();
        if shared.closing != closing && (closing.is_some() || !shared.has_read_closing) {
            shared.closing = closing;
            shared.update();
        }
        shared.has_read_closing |= closing.is_some();
    }

    /// False if a decision on closing down is stored, but this process has never been able to read
    /// it. The process must then resume neither charges nor payments.
    pub fn is_closing_known(&self) -> bool {
        self.read().closing.is_some()
    }

    /// False if a price is stored, but this process has never been able to read it. The policy then
    /// has the settings' price, which may be a rise that is not due. So the process must change no
    /// rate, start no notice and stop no service. Also false unless [`Self::is_closing_known`].
    pub fn is_price_known(&self) -> bool {
        let shared = self.read();
        shared.closing.is_some()
            && (!shared.is_damaged || shared.commitments.is_some() || shared.settings.is_free)
    }

    /// What a process with the settings `own` offers newcomers: those settings, with the price in
    /// force, and without an approval that is delayed.
    pub fn offer(&self, own: &Policy) -> Policy {
        let shared = self.read();
        let mut offer = shared.apply(own);
        if offer.pricing.is_some() && shared.in_force.pricing.is_some() {
            offer = Price::of(&shared.in_force).set_in(offer);
        }
        offer
    }

    /// Whether the price in the settings `own` is the one on offer, so that a text in those settings
    /// can be trusted to describe it.
    pub fn is_offered(&self, own: &Policy) -> bool {
        Price::of(&self.offer(own)) == Price::of(own)
    }

    /// Whether sign-ups were closed when this process last looked. Only pages may rely on it.
    pub fn is_closed(&self) -> bool {
        self.read().is_closed
    }

    /// Sets the result of [`SharedPolicy::is_closed`].
    pub fn set_closed(&self, is_closed: bool) {
        self.write().is_closed = is_closed;
    }

    fn read(&self) -> RwLockReadGuard<'_, Shared> {
        self.0.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn write(&self) -> RwLockWriteGuard<'_, Shared> {
        self.0.write().unwrap_or_else(PoisonError::into_inner)
    }
}

impl From<Policy> for SharedPolicy {
    fn from(policy: Policy) -> SharedPolicy {
        let settings = Arc::new(policy);
        SharedPolicy(Arc::new(RwLock::new(Shared {
            in_force: Arc::clone(&settings),
            settings,
            commitments: None,
            is_damaged: false,
            closing: Some(Closing::default()),
            has_read_closing: false,
            is_closed: false,
        })))
    }
}

/// Serializes an allowlist as strings.
mod allowlist {
    use std::collections::BTreeSet;

    use minca_record::did::Did;
    use serde::de::Error;
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    type Allowlist = Option<BTreeSet<Did>>;

    pub(super) fn serialize<S: Serializer>(list: &Allowlist, to: S) -> Result<S::Ok, S::Error> {
        let texts = |list: &BTreeSet<Did>| list.iter().map(Did::to_string).collect::<Vec<_>>();
        list.as_ref().map(texts).serialize(to)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Allowlist, D::Error> {
        let parse = |text: &String| Did::parse(text).map_err(D::Error::custom);
        let texts = Option::<Vec<String>>::deserialize(from)?;
        texts
            .map(|texts| texts.iter().map(parse).collect())
            .transpose()
    }
}
