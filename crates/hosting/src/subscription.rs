//! Subscriptions: what a host knows of one payer (08 §4, §8).

use std::collections::BTreeMap;
use std::fmt;

use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::json::{self, MESSAGE_DEPTH, Value};
use thiserror::Error;

use crate::ordered::text_of;
use crate::pass::Pass;
use crate::policy::Policy;

const SPACE: &str = "space:";

/// How long a payment that was asked for may be made, in seconds.
pub const INVOICE_SECONDS: u64 = 7 * 24 * 60 * 60;

/// Who a subscription is of.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum SubscriptionId {
    /// A key that an account made for this host alone.
    Account(Did),
    /// A space that pays for itself.
    Space(ContentId),
}

/// A text names no subscription.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("expected a P-256 DID or space:<space id>")]
pub struct NoSubscriptionId;

/// What a host knows of one payer.
#[derive(Clone, Debug, PartialEq)]
pub struct Subscription {
    /// Who it is of.
    pub id: SubscriptionId,
    /// Until when it is paid, in seconds since 1970; 0 before any payment.
    pub paid_until: u64,
    /// When it was made, in seconds since 1970.
    pub since: u64,
    /// Counts its changes, so that the bucket's copy never goes back.
    pub revision: u64,
    /// What its spaces may take, in bytes, where the operator said something else than for all.
    pub quota: Option<u64>,
    /// The carry space attached to it.
    pub carry: Option<Carry>,
    /// The pass of a space that pays for itself.
    pub pass: Option<JsonText>,
    /// A payment that was asked for.
    pub invoice: Option<Invoice>,
    /// Members of its document that this host doesn't know, to be written back.
    pub unknown: BTreeMap<Box<str>, UnknownMember>,
}

/// An attached carry space.
#[derive(Clone, PartialEq, Eq)]
pub struct Carry {
    /// The account whose it is.
    pub account: Did,
    /// The carry space.
    pub space: ContentId,
    /// The invite to it, which holds its key.
    pub invite: Box<str>,
}

/// A payment that was asked for, as the document has it, and when that was.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Invoice {
    /// In seconds since 1970.
    pub at: u64,
    /// The whole member.
    pub json: JsonText,
}

/// A member of a document that this host doesn't know.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnknownMember {
    /// Its value.
    pub json: JsonText,
    /// Whether it was sealed.
    pub is_sealed: bool,
}

/// A JSON value as it was written. What a host only keeps it keeps so.
#[derive(Clone, PartialEq, Eq)]
pub struct JsonText(Box<str>);

/// How a subscription stands (08 §8.1). Worked out whenever it is asked for, never kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum State {
    /// The host has no such subscription.
    None,
    /// It is paid, or the host is free.
    Active,
    /// It isn't, but lately was: all goes on.
    Grace,
    /// It is over, or was never paid.
    Lapsed,
}

impl Subscription {
    /// A subscription that was never paid, made at `now`. Its revision begins with that time: the
    /// bucket may have the document of one that was forgotten, or lost with the database, and
    /// whose revisions were lower.
    pub fn new(id: SubscriptionId, now: u64) -> Subscription {
        Subscription {
            id,
            paid_until: 0,
            since: now,
            revision: now,
            quota: None,
            carry: None,
            pass: None,
            invoice: None,
            unknown: BTreeMap::new(),
        }
    }

    /// How it stands at `now`, in seconds since 1970.
    pub fn state(&self, policy: &Policy, now: u64) -> State {
        let was_free = self.since < policy.charges_since;
        let free_until = if was_free { policy.charges_since } else { 0 };
        let paid_until = self.paid_until.max(free_until);
        if policy.is_free || paid_until >= now {
            return State::Active;
        }
        let is_in_grace = paid_until.saturating_add(policy.grace_seconds) >= now;
        if paid_until > 0 && is_in_grace {
            return State::Grace;
        }
        State::Lapsed
    }

    /// What its spaces may take, in bytes; `None` for any.
    pub fn quota(&self, policy: &Policy) -> Option<u64> {
        self.quota.or(policy.quota)
    }

    /// Whether there is a payment that was asked for and may still be made.
    pub fn awaits_payment(&self, now: u64) -> bool {
        let invoice = self.invoice.as_ref();
        invoice.is_some_and(|invoice| invoice.at.saturating_add(INVOICE_SECONDS) >= now)
    }

    /// A payment says that it is paid until `until`. Such words may come late, twice and in any
    /// order: the date never goes back (08 §8.2). Whether it moved.
    pub fn pay_until(&mut self, until: u64) -> bool {
        if until <= self.paid_until {
            return false;
        }
        self.paid_until = until;
        self.revision += 1;
        true
    }

    /// Takes from it what it asks to have carried by: its carry space, or the pass of a space that
    /// pays for itself. The subscription and its date stay. Whether there was any.
    pub fn detach(&mut self) -> bool {
        let had = (self.carry.take(), self.pass.take());
        if had == (None, None) {
            return false;
        }
        self.revision += 1;
        true
    }

    /// The pass of a space that pays for itself, if it holds one that opens.
    pub fn own_pass(&self) -> Option<Pass> {
        let SubscriptionId::Space(space) = self.id else {
            return None;
        };
        let pass = Pass::read(&self.pass.as_ref()?.value()).ok()?;
        (pass.space().id() == space).then_some(pass)
    }

    /// The id by which a host notes for whom it carries spaces: that of the carry space attached. A
    /// space that pays for itself has none; it goes by an id that no space has, while it holds a pass.
    /// `None` where nothing is asked for.
    pub fn asks_by(&self) -> Option<ContentId> {
        if let Some(carry) = &self.carry {
            return Some(carry.space);
        }
        let is_own = matches!(self.id, SubscriptionId::Space(_)) && self.pass.is_some();
        // A space's id is the hash of a constitution, and none begins as this text does.
        is_own.then(|| ContentId::of(self.id.to_string().as_bytes()))
    }
}

/// What a carry space may take that several subscriptions have attached, in bytes: as much as any
/// of them. `None` for any.
pub fn greatest_quota(of: &[Subscription], policy: &Policy) -> Option<u64> {
    let mut quotas = of.iter().map(|subscription| subscription.quota(policy));
    quotas.try_fold(0, |most: u64, quota| Some(most.max(quota?)))
}

impl State {
    /// As a status has it.
    pub fn word(self) -> &'static str {
        match self {
            State::None => "none",
            State::Active => "active",
            State::Grace => "grace",
            State::Lapsed => "lapsed",
        }
    }

    /// The state that `word` says.
    pub fn of_word(word: &str) -> Option<State> {
        let all = [State::None, State::Active, State::Grace, State::Lapsed];
        all.into_iter().find(|state| state.word() == word)
    }
}

impl SubscriptionId {
    /// Reads an id in its one spelling.
    ///
    /// # Errors
    /// [`NoSubscriptionId`].
    pub fn parse(text: &str) -> Result<SubscriptionId, NoSubscriptionId> {
        let id = match text.strip_prefix(SPACE) {
            Some(space) => ContentId::parse(space).ok().map(SubscriptionId::Space),
            None => Did::parse(text).ok().map(SubscriptionId::Account),
        };
        id.ok_or(NoSubscriptionId)
    }
}

impl fmt::Display for SubscriptionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            SubscriptionId::Account(did) => did.fmt(f),
            SubscriptionId::Space(space) => write!(f, "{SPACE}{space}"),
        }
    }
}

impl JsonText {
    /// Takes a text that is JSON of the protocol (02 §1).
    pub fn parse(text: &str) -> Option<JsonText> {
        json::read(text.as_bytes(), MESSAGE_DEPTH).ok()?;
        Some(JsonText(text.into()))
    }

    /// The text.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// The value it says.
    pub fn value(&self) -> Value {
        json::read(self.0.as_bytes(), MESSAGE_DEPTH).unwrap_or(Value::Null)
    }
}

impl From<&Value> for JsonText {
    fn from(value: &Value) -> JsonText {
        JsonText(text_of(value).into())
    }
}

/// Shows nothing: what the text says may be a secret.
impl fmt::Debug for JsonText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JsonText(..)")
    }
}

/// Shows nothing: the invite is a secret, and whose spaces are carried for whom is nobody's business.
impl fmt::Debug for Carry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Carry(..)")
    }
}
