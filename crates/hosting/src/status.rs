//! Signed statuses: how a subscription stands, in the host's own words (08 §7).

use minca_record::base64url;
use minca_record::did::Did;
use minca_record::json::{self, MESSAGE_DEPTH, Object, Value};
use minca_record::signature::{Signature, parse_signature};
use minca_record::signing::SigningKey;
use thiserror::Error;

use crate::names::STATUS_LABEL;
use crate::ordered::{Ordered, text_of};
use crate::policy::Policy;
use crate::room::{Fullness, Room};
use crate::subscription::{State, Subscription, SubscriptionId};

/// How a subscription stands.
#[derive(Clone, Debug, PartialEq)]
pub struct Status {
    /// The subscription.
    pub subscription: SubscriptionId,
    /// The host that says so.
    pub host: Did,
    /// How it stands.
    pub state: State,
    /// Until when it is paid, in seconds since 1970; 0 before any payment.
    pub paid_until: u64,
    /// Whether it is paid through something that renews by itself.
    pub renews: bool,
    /// Whether a carry space is attached; of a space's own, whether the space is carried.
    pub is_carrying: bool,
    /// How many spaces it has carried, its carry space aside.
    pub spaces: u64,
    /// When the host said it, in seconds since 1970.
    pub at: u64,
    /// What its spaces take, in bytes.
    pub bytes: Option<u64>,
    /// What they may take, in bytes.
    pub quota: Option<u64>,
    /// Set while its spaces are at or over the quota.
    pub full: Option<QuotaNotice>,
    /// For a private space's own subscription: the current read key in the host's history (08 §7).
    pub read_key: Option<Did>,
    /// The balance, at a host that takes payments.
    pub fund: Option<Fund>,
}

/// The `full` member of a status (08 §17.1). Times are in seconds since 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QuotaNotice {
    /// When the quota was reached.
    pub since: u64,
    /// When the grace period ends.
    pub until: u64,
}

/// A subscription's balance, in millionths of a dollar.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fund {
    /// Negative when overdrawn.
    pub balance: i64,
    /// What is spent in a day.
    pub daily: u64,
}

/// A status as the host signed it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SignedStatus {
    /// The status, byte for byte as it was signed.
    pub payload: String,
    /// The host key's signature.
    pub signature: Signature,
}

/// Why a device doesn't take a status.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum StatusRefusal {
    /// The host didn't sign it.
    #[error("the host's signature on the status is invalid")]
    Signature,
    /// It isn't written as a status is.
    #[error("the status is malformed")]
    Malformed,
    /// It is of another host.
    #[error("the status is from a different host")]
    Host,
    /// It is of another subscription.
    #[error("the status is for a different subscription")]
    Subscription,
}

impl Status {
    /// The status at `now`, in seconds since 1970, of `id`, which may have no `subscription` here.
    /// `room` is as last measured, and told of an account's alone. The caller sets `full` and `read_key`.
    pub fn of(
        id: SubscriptionId,
        subscription: Option<&Subscription>,
        room: Option<&Room>,
        policy: &Policy,
        host: Did,
        now: u64,
    ) -> Status {
        let mut status = Status {
            subscription: id,
            host,
            state: State::None,
            paid_until: 0,
            renews: false,
            is_carrying: false,
            spaces: 0,
            at: now,
            bytes: None,
            quota: None,
            full: None,
            read_key: None,
            fund: None,
        };
        let Some(subscription) = subscription else {
            return status;
        };
        status.state = subscription.state(policy, now);
        status.paid_until = subscription.paid_until;
        match id {
            SubscriptionId::Account(_) => {
                status.is_carrying = subscription.carry.is_some();
                if let Some(room) = room.filter(|_| subscription.carry.is_some()) {
                    status.spaces = room.carried.len() as u64;
                    status.bytes = Some(room.bytes);
                    status.quota = room.quota;
                }
            }
            // Whoever knows the space's id may ask, and is told nothing of how large it is.
            SubscriptionId::Space(_) => {
                status.is_carrying = subscription.pass.is_some() && status.state != State::Lapsed;
                status.spaces = status.is_carrying.into();
            }
        }
        status
    }

    /// How much the spaces take of what they may, as far as it was told.
    pub fn fullness(&self) -> Fullness {
        Fullness::of(self.quota, self.bytes.unwrap_or_default())
    }

    /// The text that is signed.
    pub fn payload(&self) -> String {
        let mut out = Ordered::new();
        out.add("subscription", self.subscription.to_string());
        out.add("host", self.host.to_string());
        out.add("state", self.state.word());
        out.add("paidUntil", self.paid_until);
        out.add("renews", self.renews);
        out.add("carrying", self.is_carrying);
        out.add("spaces", self.spaces);
        out.add("at", self.at);
        out.add_some("bytes", self.bytes);
        out.add_some("quota", self.quota);
        let notice = |it: QuotaNotice| Object::from([("since", it.since), ("until", it.until)]);
        out.add_some("full", self.full.map(notice));
        out.add_some("readKey", self.read_key.map(|key| key.to_string()));
        if let Some(fund) = self.fund {
            out.add_json("balance", &fund.balance.to_string());
            out.add("daily", fund.daily);
        }
        out.finish()
    }

    /// Signs it with the host key.
    pub fn sign(&self, host: &SigningKey) -> SignedStatus {
        let payload = self.payload();
        let signature = host.sign(signed_text(&payload).as_bytes());
        SignedStatus { payload, signature }
    }

    fn read(payload: &str) -> Option<Status> {
        let payload = json::read(payload.as_bytes(), MESSAGE_DEPTH).ok()?;
        let payload: &Object = payload.as_object()?;
        let string = |name| payload.get(name)?.as_str();
        let number = |name| payload.get(name)?.whole_number();
        let boolean = |name| payload.get(name)?.as_bool();
        let full = |name| payload.get("full")?.as_object()?.get(name)?.whole_number();
        let notice = |(since, until)| QuotaNotice { since, until };
        let balance = payload
            .get("balance")
            .and_then(|it| text_of(it).parse().ok());
        let fund = |(balance, daily)| Fund { balance, daily };
        Some(Status {
            subscription: SubscriptionId::parse(string("subscription")?).ok()?,
            host: Did::parse(string("host")?).ok()?,
            state: State::of_word(string("state")?)?,
            paid_until: number("paidUntil")?,
            renews: boolean("renews")?,
            is_carrying: boolean("carrying")?,
            spaces: number("spaces")?,
            at: number("at")?,
            bytes: number("bytes"),
            quota: number("quota"),
            full: full("since").zip(full("until")).map(notice),
            read_key: string("readKey").and_then(|key| Did::parse(key).ok()),
            fund: balance.zip(number("daily")).map(fund),
        })
    }
}

impl SignedStatus {
    /// As it is answered.
    pub fn to_json(&self) -> String {
        let mut out = Ordered::new();
        out.add("payload", &*self.payload);
        out.add("sig", base64url::encode(&self.signature));
        out.finish()
    }

    /// Reads an answer. Nothing of it is checked yet.
    pub fn parse(text: &[u8]) -> Option<SignedStatus> {
        SignedStatus::read(&json::read(text, MESSAGE_DEPTH).ok()?)
    }

    /// Reads one that was kept as JSON. Nothing of it is checked yet.
    pub fn read(signed: &Value) -> Option<SignedStatus> {
        let string = |name| signed.as_object()?.get(name)?.as_str();
        Some(SignedStatus {
            payload: string("payload")?.to_owned(),
            signature: parse_signature(string("sig")?).ok()?,
        })
    }

    /// The status, if it is `host`'s about `subscription`: what a device checks.
    ///
    /// # Errors
    /// The first check that fails.
    pub fn check(
        &self,
        host: &Did,
        subscription: &SubscriptionId,
    ) -> Result<Status, StatusRefusal> {
        let signed = signed_text(&self.payload);
        if !host.public_key().verify(signed.as_bytes(), &self.signature) {
            return Err(StatusRefusal::Signature);
        }
        let status = Status::read(&self.payload).ok_or(StatusRefusal::Malformed)?;
        if status.host != *host {
            return Err(StatusRefusal::Host);
        }
        if status.subscription != *subscription {
            return Err(StatusRefusal::Subscription);
        }
        Ok(status)
    }
}

fn signed_text(payload: &str) -> String {
    format!("{STATUS_LABEL}\n{payload}")
}
