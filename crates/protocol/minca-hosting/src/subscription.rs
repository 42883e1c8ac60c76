//! A subscription's id, its carry space, and the states that a status reports (08 §4, §8).

use std::fmt;

use minca_record::content_id::ContentId;
use minca_record::did::Did;
use thiserror::Error;

const SPACE_PREFIX: &str = "space:";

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

/// Redacted, because the invite is a secret and the account and space are private.
impl fmt::Debug for Carry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Carry(..)")
    }
}
