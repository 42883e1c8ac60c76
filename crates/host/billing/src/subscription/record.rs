//! The host's record of one subscription key (08 §4, §8).

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt;

use minca_hosting::json_writer::canonical_string;
use minca_hosting::pass::Pass;
use minca_hosting::subscription::{Carry, SubscriptionId};
use minca_record::content_id::ContentId;
use minca_record::json::{self, MAX_MESSAGE_DEPTH, Value};

use super::lifecycle::Lifecycle;
use super::pool::Pool;
use crate::ledger::{self, LedgerState};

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

    /// Whether it has a carry space or pass, and its service has neither ended nor been suspended.
    pub fn is_served(&self) -> bool {
        let lifecycle = &self.lifecycle;
        self.referrer_id().is_some() && lifecycle.ending().is_none() && !lifecycle.is_on_hold()
    }

    /// When the retention of all its data ended, unless it has attached a space since.
    pub fn data_deleted_at(&self) -> Option<u64> {
        Some(self.lifecycle.deleted_at).filter(|at| *at > 0 && self.referrer_id().is_none())
    }

    /// Orders an account's subscriptions by which pays first for what they have in common: the
    /// oldest with a positive balance, and then the oldest with an overdraft. Among the rest, the
    /// one that the operator has given the most comes first.
    pub fn payment_order(&self, now: u64) -> impl Ord + use<> {
        let state = self.ledger.balance().state(now);
        let grants = (self.quota, self.lifecycle.allowance_size, self.paid_until);
        (
            !self.is_served(),
            (state == ledger::State::Lapsed).then_some(Reverse(grants)),
            state == ledger::State::Grace,
            self.created_at,
            self.id,
        )
    }

    /// The subscription whose size and allowances count for this one's carry space.
    pub fn payer(&self) -> SubscriptionId {
        self.lifecycle.pool.map_or(self.id, |pool| pool.payer)
    }

    /// Its pool, if it is among the members in service, whose money the dates describe.
    pub(crate) fn active_pool(&self) -> Option<Pool> {
        self.lifecycle.pool.filter(|_| self.is_served())
    }

    /// The earliest end of service in its notices that has passed.
    pub(crate) fn ended_at(&self, now: u64) -> Option<u64> {
        let ends = self.lifecycle.retention.notices().map(|open| open.ends_at);
        ends.filter(|at| *at <= now).min()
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
