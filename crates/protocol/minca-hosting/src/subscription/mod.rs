//! The subscription model and its lifecycle states (08 §4, §8). The submodules cover its policy,
//! status reports, backups, end of service and retention.

pub mod actions;
pub mod closing;
pub mod commitments;
pub mod debits;
pub mod document;
pub mod lifecycle;
pub mod policy;
pub mod pool;
pub mod projection;
pub mod reader;
pub mod references;
pub mod retention;
pub mod self_funded;
pub mod standing;
pub mod status;
pub mod wording;

use std::collections::BTreeMap;
use std::fmt;

use crate::billing::LedgerState;
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::json::{self, MAX_MESSAGE_DEPTH, Value};
use thiserror::Error;

use crate::constants::DAY;
use crate::json_writer::canonical_string;
use crate::pass::Pass;
use lifecycle::Lifecycle;
use policy::Policy;

const SPACE_PREFIX: &str = "space:";

/// How long an invoice remains payable.
pub const INVOICE_TTL_SECONDS: u64 = 7 * DAY;

/// Identifies a subscription by its owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum SubscriptionId {
    /// A key that an account created for this host only.
    Account(Did),
    /// A self-funded space.
    Space(ContentId),
}

/// The input is not a valid subscription id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("expected a P-256 DID or space:<space id>")]
pub struct SubscriptionIdError;

/// The host's record of one subscriber.
#[derive(Clone, Debug, PartialEq)]
pub struct Subscription {
    /// The subscription id.
    pub id: SubscriptionId,
    /// The date until which the operator has granted service regardless of the balance, in Unix
    /// seconds, or 0.
    pub paid_until: u64,
    /// The prepaid balance. The store derives it from the ledger, so it is not part of a revision
    /// or of the backup document, and writing a subscription ignores it.
    pub ledger: LedgerState,
    /// Creation time, in Unix seconds.
    pub created_at: u64,
    /// Incremented on every change, so that an older backup never overwrites a newer one.
    pub revision: u64,
    /// The operator's override of the default quota, in bytes.
    pub quota: Option<u64>,
    /// The attached carry space.
    pub carry: Option<Carry>,
    /// The pass of a self-funded space.
    pub pass: Option<JsonText>,
    /// The outstanding invoice.
    pub invoice: Option<ReferenceInvoice>,
    /// Whether the service has ended, and the dates that the subscriber was given.
    pub lifecycle: Lifecycle,
    /// Unrecognized members of the backup document, preserved when it is rewritten.
    pub unknown: BTreeMap<Box<str>, UnknownMember>,
}

/// An attached carry space.
#[derive(Clone, PartialEq, Eq)]
pub struct Carry {
    /// The account that owns the carry space.
    pub account: Did,
    /// The carry space's id.
    pub space: ContentId,
    /// The invite, which contains the space key.
    pub invite: Box<str>,
}

/// A wallet payment that the reference host requested, as stored in the backup document. Holdfast
/// keeps it, but matches no transfer with it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReferenceInvoice {
    /// When the invoice was issued, in Unix seconds.
    pub issued_at: u64,
    /// The complete `invoice` member.
    pub json: JsonText,
}

/// An unrecognized member of a backup document.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnknownMember {
    /// The raw value.
    pub json: JsonText,
    /// Whether the member was in the encrypted part.
    pub is_sealed: bool,
}

/// Raw JSON text, for values that the host stores verbatim.
#[derive(Clone, PartialEq, Eq)]
pub struct JsonText(Box<str>);

/// A subscription's lifecycle state (08 §8.1). Computed on demand and never stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum State {
    /// The host has no such subscription.
    None,
    /// The subscription is paid, or the host is free.
    Active,
    /// The paid period ended recently. Service continues.
    Grace,
    /// The grace period has ended, or the subscription was never paid.
    Lapsed,
}

/// An account's plan on a host with a free tier (08 §17).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Plan {
    /// The free quota applies.
    Free,
    /// The balance pays for storage beyond the free quota.
    Paid,
}

impl Plan {
    /// The plan's name in a status payload.
    pub fn as_str(self) -> &'static str {
        match self {
            Plan::Free => "free",
            Plan::Paid => "paid",
        }
    }

    /// The inverse of [`Plan::as_str`].
    pub fn parse(name: &str) -> Option<Plan> {
        let all = [Plan::Free, Plan::Paid];
        all.into_iter().find(|plan| plan.as_str() == name)
    }
}

impl Subscription {
    /// Creates an unpaid subscription at `now`, in Unix seconds.
    ///
    /// The revision starts at `now` so that it exceeds the revision of any stale backup in the
    /// bucket. Such a backup can remain if an earlier subscription with this id was deleted, or was
    /// lost with the database.
    pub fn new(id: SubscriptionId, now: u64) -> Subscription {
        Subscription {
            id,
            paid_until: 0,
            ledger: LedgerState::default(),
            created_at: now,
            revision: now,
            quota: None,
            carry: None,
            pass: None,
            invoice: None,
            lifecycle: Lifecycle::default(),
            unknown: BTreeMap::new(),
        }
    }

    /// The subscription that a request may add spaces to: `existing` unless it has lapsed, or a new
    /// one on a free host or the free tier. Returns `None` if a payment is required first.
    pub(crate) fn paid_or_free(
        id: SubscriptionId,
        existing: Option<&Subscription>,
        policy: &Policy,
        now: u64,
    ) -> Option<Subscription> {
        match existing {
            Some(existing) if existing.state(policy, now) == State::Lapsed => None,
            Some(existing) => Some(existing.clone()),
            None => {
                let is_free = policy.is_free || policy.free_tier_for(&id).is_some();
                (is_free && policy.closing.date().is_none()).then(|| Subscription::new(id, now))
            }
        }
    }

    /// The state at `now`, in Unix seconds.
    pub fn state(&self, policy: &Policy, now: u64) -> State {
        if policy.closing.date().is_some_and(|date| date < now) {
            return State::Lapsed;
        }

        let paid_until = self.granted_until(policy);
        let is_free = policy.is_free || policy.free_tier_for(&self.id).is_some();
        let balance = self.ledger.balance();
        let pool = self.lifecycle.pool;
        if is_free
            || paid_until >= now
            || balance.depleted_at() > now
            || pool.is_some_and(|pool| pool.paid_until > now)
        {
            return State::Active;
        }
        let is_in_grace = paid_until.saturating_add(policy.grace_seconds) >= now;
        if (paid_until > 0 && is_in_grace)
            || balance.lapses_at() > now
            || pool.is_some_and(|pool| pool.lapses_at > now)
        {
            return State::Grace;
        }
        State::Lapsed
    }

    /// The operator's date, or the end of free hosting if that is later.
    pub(crate) fn granted_until(&self, policy: &Policy) -> u64 {
        let since = match self.id {
            SubscriptionId::Account(_) => policy.charges_accounts_since(),
            SubscriptionId::Space(_) => policy.charges_since,
        };
        let free_until = if self.created_at < since { since } else { 0 };
        self.paid_until.max(free_until)
    }

    /// When the grace period ends or ended, in Unix seconds. 0 if there never was one.
    pub fn lapses_at(&self, policy: &Policy) -> u64 {
        let pooled = self.lifecycle.pool.map_or(0, |pool| pool.lapses_at);
        self.own_lapses_at(policy).max(pooled)
    }

    fn own_lapses_at(&self, policy: &Policy) -> u64 {
        let granted = self.granted_grace_ends_at(policy);
        granted.max(self.ledger.balance().lapses_at())
    }

    /// The end of the grace period after the granted time, or 0 if none was granted.
    fn granted_grace_ends_at(&self, policy: &Policy) -> u64 {
        match self.granted_until(policy) {
            0 => 0,
            until => until.saturating_add(policy.grace_seconds),
        }
    }

    /// The plan at `now`, if the free tier applies. The operator's date counts as payment.
    pub fn plan(&self, policy: &Policy, now: u64) -> Option<Plan> {
        let is_paid = self.unpaid_from() > now;
        let plan = if is_paid { Plan::Paid } else { Plan::Free };
        policy.free_tier_for(&self.id).map(|_| plan)
    }

    /// The first second that neither the operator's date nor the balance nor the pool covers, with
    /// a few more days while a monthly payment is due.
    pub fn unpaid_from(&self) -> u64 {
        let pooled = self.lifecycle.pool.map_or(0, |pool| pool.unpaid_from);
        self.own_unpaid_from().max(pooled)
    }

    fn own_unpaid_from(&self) -> u64 {
        let granted = self.paid_until.saturating_add(1);
        granted.max(self.covered_until(self.ledger.balance().depleted_at()))
    }

    /// The effective quota in bytes at `now`. `None` means unlimited.
    pub fn quota(&self, policy: &Policy, now: u64) -> Option<u64> {
        match policy.free_tier_for(&self.id) {
            Some(_) if self.unpaid_from() > now => None,
            Some(tier) => self.quota.or(Some(tier.account_bytes)),
            None => self.quota.or(policy.quota),
        }
    }

    /// Extends the paid period to `until` and returns whether it changed.
    ///
    /// Payment notifications can be late, duplicated or reordered, so the date never moves
    /// backwards (08 §8.2).
    pub fn extend_paid_until(&mut self, until: u64) -> bool {
        if until <= self.paid_until {
            return false;
        }
        self.paid_until = until;
        self.revision += 1;
        true
    }

    /// Removes the carry space, or the pass of a self-funded space, and returns whether there was
    /// one. The spaces lose their references, so only a notice that has come due may cause this.
    pub fn detach(&mut self) -> bool {
        let removed = (self.carry.take(), self.pass.take());
        if removed == (None, None) {
            return false;
        }
        (self.lifecycle.left_at, self.lifecycle.stopped) = (None, None);
        self.lifecycle.pool = None;
        self.revision += 1;
        true
    }

    /// Whether it has ever had a balance, or time from the operator.
    pub fn was_paid(&self) -> bool {
        self.paid_until > 0 || self.ledger.balance().lapses_at() > 0
    }

    /// Whether it was never paid for and has nothing attached, as after an abandoned checkout.
    pub fn is_unused(&self) -> bool {
        self.referrer_id().is_none() && !self.was_paid()
    }

    /// The pass of a self-funded space, if a valid one is stored.
    pub fn self_funded_pass(&self) -> Option<Pass> {
        let SubscriptionId::Space(space) = self.id else {
            return None;
        };
        let pass = Pass::from_json(&self.pass.as_ref()?.value()).ok()?;
        (pass.space().id() == space).then_some(pass)
    }

    /// The id under which this subscription's references are stored, or `None` if it has neither a
    /// carry space nor a pass.
    ///
    /// This is the id of the attached carry space. A self-funded space has no carry space, so it
    /// uses a synthetic id that no real space can have.
    pub fn referrer_id(&self) -> Option<ContentId> {
        if let Some(carry) = &self.carry {
            return Some(carry.space);
        }
        let is_self_funded = matches!(self.id, SubscriptionId::Space(_)) && self.pass.is_some();
        // A space id is the hash of a constitution, and no constitution starts with `space:`.
        is_self_funded.then(|| ContentId::of(self.id.to_string().as_bytes()))
    }
}

impl State {
    /// The state's name in a status payload.
    pub fn as_str(self) -> &'static str {
        match self {
            State::None => "none",
            State::Active => "active",
            State::Grace => "grace",
            State::Lapsed => "lapsed",
        }
    }

    /// The inverse of [`State::as_str`].
    pub fn parse(name: &str) -> Option<State> {
        let all = [State::None, State::Active, State::Grace, State::Lapsed];
        all.into_iter().find(|state| state.as_str() == name)
    }
}

impl SubscriptionId {
    /// Parses an id in canonical form.
    ///
    /// # Errors
    /// [`SubscriptionIdError`] for any other text.
    pub fn parse(text: &str) -> Result<SubscriptionId, SubscriptionIdError> {
        let id = match text.strip_prefix(SPACE_PREFIX) {
            Some(space) => ContentId::parse(space).ok().map(SubscriptionId::Space),
            None => Did::parse(text).ok().map(SubscriptionId::Account),
        };
        id.ok_or(SubscriptionIdError)
    }
}

impl std::str::FromStr for SubscriptionId {
    type Err = SubscriptionIdError;

    fn from_str(text: &str) -> Result<SubscriptionId, SubscriptionIdError> {
        SubscriptionId::parse(text)
    }
}

impl serde::Serialize for SubscriptionId {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> serde::Deserialize<'de> for SubscriptionId {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        SubscriptionId::parse(&String::deserialize(deserializer)?).map_err(serde::de::Error::custom)
    }
}

impl fmt::Display for SubscriptionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            SubscriptionId::Account(did) => did.fmt(f),
            SubscriptionId::Space(space) => write!(f, "{SPACE_PREFIX}{space}"),
        }
    }
}

impl JsonText {
    /// Wraps `text` if it is valid protocol JSON (02 §1).
    pub fn parse(text: &str) -> Option<JsonText> {
        json::from_slice(text.as_bytes(), MAX_MESSAGE_DEPTH).ok()?;
        Some(JsonText(text.into()))
    }

    /// The raw text.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// The parsed value.
    pub fn value(&self) -> Value {
        json::from_slice(self.0.as_bytes(), MAX_MESSAGE_DEPTH).unwrap_or(Value::Null)
    }
}

impl From<&Value> for JsonText {
    fn from(value: &Value) -> JsonText {
        JsonText(canonical_string(value).into())
    }
}

/// Redacted, because the text may contain a secret.
impl fmt::Debug for JsonText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JsonText(..)")
    }
}

/// Redacted, because the invite is a secret and the account and space are private.
impl fmt::Debug for Carry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Carry(..)")
    }
}
