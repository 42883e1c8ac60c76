//! Serializes, signs and verifies subscription status reports (08 §7).

use minca_record::base64url;
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::json::{self, MAX_MESSAGE_DEPTH, Object, Value};
use minca_record::signature::{Signature, parse_signature};
use minca_record::signing::SigningKey;
use thiserror::Error;

use crate::billing::Money;
use crate::constants::STATUS_LABEL;
use crate::json_writer::{ObjectWriter, canonical_string};
use crate::limits_report::LimitsReport;
use crate::retention::{Cause, Notice};
use crate::subscription::{Plan, State, SubscriptionId};

/// A subscription's status, as reported by the host.
#[derive(Clone, Debug, PartialEq)]
pub struct Status {
    /// The subscription id.
    pub subscription: SubscriptionId,
    /// The reporting host.
    pub host: Did,
    /// The lifecycle state.
    pub state: State,
    /// End of the paid period, in Unix seconds, or 0 before any payment.
    pub paid_until: u64,
    /// The earlier date that apps are given instead, if they could not show `paid_until`. The
    /// payload then has this as `paidUntil`, and `paid_until` as `lastsUntil`.
    pub shown_until: Option<u64>,
    /// Whether payment renews automatically.
    pub renews: bool,
    /// Whether a carry space is attached or, for a self-funded space, whether the space is hosted.
    pub is_carrying: bool,
    /// Number of hosted spaces, excluding the carry space.
    pub spaces: u64,
    /// When the status was issued, in Unix seconds.
    pub at: u64,
    /// Storage used by the subscription's spaces.
    pub bytes: Option<u64>,
    /// The storage quota, in bytes.
    pub quota: Option<u64>,
    /// The free tier's notice. Elsewhere, set while usage is at or over the quota.
    pub full: Option<QuotaNotice>,
    /// The space's current read key according to the host. Set only for a private, self-funded
    /// space (08 §7).
    pub read_key: Option<Did>,
    /// The balance, if the host accepts payments.
    pub fund: Option<Fund>,
    /// An account's plan, if the host has a free tier.
    pub plan: Option<Plan>,
    /// The subscription's spaces that are over the shared-space limit, or stopped by it.
    pub over: Vec<OverSpace>,
    /// The usage of the space, in a space's status on a host with a free tier.
    pub usage: Option<SpaceUsage>,
    /// The open notices. The payload's `deleteAt` is the earliest of their dates.
    pub notices: Vec<StatedNotice>,
    /// Why the space is retained but not served, in a space's status. The notice may be that of an
    /// account.
    pub offline: Option<Notice>,
    /// Whether the operator has suspended the account, or the space that pays for itself.
    pub is_suspended: bool,
    /// The subscription's spaces that the operator has taken down.
    pub taken_down: Vec<ContentId>,
    /// The storage ceiling in bytes, if the subscription is so close to it that writes may not fit.
    pub ceiling: Option<u64>,
    /// Each allowance and its use, if the subscription has limits.
    pub allowances: Option<LimitsReport>,
    /// The payments that bring retained spaces back online.
    pub quote: Quote,
    /// When the retention ended, in Unix seconds, if the host has deleted the subscription or the
    /// space.
    pub deleted_at: Option<u64>,
    /// Whether reminders reach an address, in an account's status on a host that sends them.
    pub has_reminders: Option<bool>,
    /// How a restore affects the space, in a space's status.
    pub restore: RestoreState,
    /// The announced rise, if it affects the subscription.
    pub rise: Option<StatedRise>,
    /// The last second of service, if the host is closing or has closed.
    pub closes_at: Option<u64>,
}

/// The payments that bring a subscription's spaces back online, at any time until their deletion.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Quote {
    /// The payment that resumes the service and the spaces that it hosted. `None` if none is
    /// needed.
    pub amount_due: Option<Money>,
    /// The payment that also brings back the listed spaces, which are new to the subscriber.
    pub offer: Option<(Money, Vec<ContentId>)>,
}

/// The `rise` member of a status. Times are in Unix seconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StatedRise {
    /// When the new terms apply.
    pub at: u64,
    /// The price of 10⁹ bytes for 30 days from then on.
    pub per_gb: Money,
    /// The bytes that an account stores for free from then on, if the free tier shrinks or ends.
    pub free_bytes: Option<u64>,
    /// When the service of an account on the free plan ends without a payment.
    pub ends_at: Option<u64>,
}

impl StatedRise {
    /// The member as `{at, perGb, freeBytes?, endsAt?}`.
    pub fn to_json(self) -> Object {
        let per_gb = self.per_gb.micros().unsigned_abs();
        let mut json = Object::from([("at", self.at), ("perGb", per_gb)]);
        for (name, value) in [("freeBytes", self.free_bytes), ("endsAt", self.ends_at)] {
            if let Some(value) = value {
                json.insert(name, value);
            }
        }
        json
    }

    fn parse(rise: &Value) -> Option<StatedRise> {
        let number = |name| rise.as_object()?.get(name)?.as_u64();
        Some(StatedRise {
            at: number("at")?,
            per_gb: Money::from_micros(number("perGb")?.try_into().ok()?),
            free_bytes: number("freeBytes"),
            ends_at: number("endsAt"),
        })
    }
}

/// How the restore of a host's backup affects a space.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RestoreState {
    /// Whether the space is still being restored, so that a refused handshake proves nothing.
    pub is_space_restoring: bool,
    /// Whether the host is still restoring any data, so that it may lack short links.
    pub is_host_restoring: bool,
    /// Whether a recent restore could not read some of the space's versions.
    pub has_lost_versions: bool,
}

/// An entry of a status's `notices` (08 §11.2).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StatedNotice {
    /// The cause and the dates.
    pub notice: Notice,
    /// Some of the affected spaces. Empty if all are affected, or if they are not yet known.
    pub spaces: Vec<ContentId>,
}

impl StatedNotice {
    /// The entry as `{cause, endsAt, deleteAt, spaces?}`.
    pub fn to_json(&self) -> Object {
        let mut json = notice_json(self.notice);
        if !self.spaces.is_empty() {
            let spaces = self.spaces.iter().map(ToString::to_string);
            json.insert("spaces", Value::array(spaces));
        }
        json
    }

    fn parse(entry: &Value) -> Option<StatedNotice> {
        let spaces = entry.as_object()?.get("spaces").and_then(Value::as_array);
        let parse_id = |space: &Value| ContentId::parse(space.as_str()?).ok();
        Some(StatedNotice {
            notice: parse_notice(entry)?,
            spaces: spaces.into_iter().flatten().filter_map(parse_id).collect(),
        })
    }
}

fn notice_json(notice: Notice) -> Object {
    Object::from([
        ("cause", Value::from(notice.cause.as_str())),
        ("endsAt", notice.ends_at.into()),
        ("deleteAt", notice.delete_at.into()),
    ])
}

fn parse_notice(notice: &Value) -> Option<Notice> {
    let notice = notice.as_object()?;
    Some(Notice {
        cause: Cause::parse(notice.get("cause")?.as_str()?)?,
        ends_at: notice.get("endsAt")?.as_u64()?,
        delete_at: notice.get("deleteAt")?.as_u64()?,
    })
}

/// The limits that a space exceeds. At least one is set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reasons {
    /// It has too many writers.
    pub writers: bool,
    /// It is too large.
    pub bytes: bool,
}

impl Reasons {
    /// The protocol's names of the exceeded limits.
    pub fn names(self) -> impl Iterator<Item = &'static str> {
        let names = [(self.writers, "writers"), (self.bytes, "bytes")];
        let names = names.into_iter();
        names.filter_map(|(is_set, name)| is_set.then_some(name))
    }
}

/// An entry of a status's `over` (08 §17). Times are in Unix seconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OverSpace {
    /// The space's id.
    pub space: ContentId,
    /// When it went over the limit.
    pub since: u64,
    /// When accounts' passes stop, or stopped, hosting it.
    pub until: u64,
    /// The limits that it exceeds.
    pub reasons: Reasons,
}

impl OverSpace {
    /// The entry as `{space, since, until, reasons}`.
    pub fn to_json(self) -> Value {
        let reasons: Vec<Value> = self.reasons.names().map(Value::from).collect();
        Value::from(Object::from([
            ("space", Value::from(self.space.to_string())),
            ("since", self.since.into()),
            ("until", self.until.into()),
            ("reasons", reasons.into()),
        ]))
    }

    fn parse(entry: &Value) -> Option<OverSpace> {
        let entry = entry.as_object()?;
        let names = entry.get("reasons")?.as_array()?;
        let has = |name| names.iter().any(|other| other.as_str() == Some(name));
        let is_known = |name: &Value| matches!(name.as_str(), Some("writers" | "bytes"));
        if names.is_empty() || !names.iter().all(is_known) {
            return None;
        }
        Some(OverSpace {
            space: ContentId::parse(entry.get("space")?.as_str()?).ok()?,
            since: entry.get("since")?.as_u64()?,
            until: entry.get("until")?.as_u64()?,
            reasons: Reasons {
                writers: has("writers"),
                bytes: has("bytes"),
            },
        })
    }
}

/// The `usage` member of a space's status (08 §17).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SpaceUsage {
    /// Distinct members that wrote within the window.
    pub writers: u64,
    /// Distinct sessions that connected within the window.
    pub readers: u64,
    /// The size of the space.
    pub bytes: u64,
    /// The length of the window.
    pub window_days: u64,
}

impl SpaceUsage {
    fn to_json(self) -> Object {
        Object::from([
            ("writers", self.writers),
            ("readers", self.readers),
            ("bytes", self.bytes),
            ("windowDays", self.window_days),
        ])
    }

    fn parse(usage: &Value) -> Option<SpaceUsage> {
        let number = |name| usage.as_object()?.get(name)?.as_u64();
        Some(SpaceUsage {
            writers: number("writers")?,
            readers: number("readers")?,
            bytes: number("bytes")?,
            window_days: number("windowDays")?,
        })
    }
}

/// The `full` member of a status (08 §17.1). Times are in Unix seconds.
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
    /// Daily cost. For a lapsed or unpaid balance, the cost after a payment.
    pub daily: u64,
}

/// A serialized status and the host's signature over it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SignedStatus {
    /// The status JSON, exactly as signed.
    pub payload: String,
    /// The host key's signature.
    pub signature: Signature,
}

/// Why a signed status failed verification.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum StatusError {
    /// The signature does not verify against the host key.
    #[error("the host's signature on the status is invalid")]
    Signature,
    /// The payload is malformed.
    #[error("the status is malformed")]
    Malformed,
    /// The status names a different host.
    #[error("the status is from a different host")]
    WrongHost,
    /// The status names a different subscription.
    #[error("the status is for a different subscription")]
    WrongSubscription,
}

impl Status {
    /// Adds the subscription's limits. Apps read neither `allowances` nor `ceiling`, so while
    /// something does not fit, `bytes` is at least `quota`.
    pub fn set_limits(&mut self, report: LimitsReport) {
        if let Some(storage) = report.storage {
            self.ceiling = storage.is_nearly_full().then_some(storage.limit);
            if storage.is_full || storage.waiting_files > 0 {
                self.bytes = self.bytes.max(self.quota);
            }
        }
        self.allowances = Some(report);
    }

    /// Serializes the status as the JSON payload to sign.
    pub fn payload(&self) -> String {
        let mut out = ObjectWriter::new();
        out.add("subscription", self.subscription.to_string());
        out.add("host", self.host.to_string());
        out.add("state", self.state.as_str());
        out.add("paidUntil", self.shown_until.unwrap_or(self.paid_until));
        out.add("renews", self.renews);
        out.add("carrying", self.is_carrying);
        out.add("spaces", self.spaces);
        out.add("at", self.at);
        out.add_optional("bytes", self.bytes);
        out.add_optional("quota", self.quota);
        let to_object =
            |notice: QuotaNotice| Object::from([("since", notice.since), ("until", notice.until)]);
        out.add_optional("full", self.full.map(to_object));
        out.add_optional("readKey", self.read_key.map(|key| key.to_string()));

        if let Some(fund) = self.fund {
            out.add_raw("balance", &fund.balance.to_string());
            out.add("daily", fund.daily);
        }
        out.add_optional("plan", self.plan.map(Plan::as_str));
        let over: Vec<Value> = self.over.iter().map(|entry| entry.to_json()).collect();
        out.add_optional("over", (!over.is_empty()).then_some(over));
        out.add_optional("usage", self.usage.map(SpaceUsage::to_json));

        out.add_optional("lastsUntil", self.shown_until.and(Some(self.paid_until)));
        out.add_optional("deleteAt", self.delete_at());
        let notices = Value::array(self.notices.iter().map(StatedNotice::to_json));
        out.add_optional("notices", (!self.notices.is_empty()).then_some(notices));
        out.add_optional("offline", self.offline.map(notice_json));
        out.add_optional("suspended", self.is_suspended.then_some(true));
        let taken_down = Value::array(self.taken_down.iter().map(ToString::to_string));
        out.add_optional(
            "takenDown",
            (!self.taken_down.is_empty()).then_some(taken_down),
        );

        out.add_optional("ceiling", self.ceiling);
        out.add_optional(
            "allowances",
            self.allowances.as_ref().map(LimitsReport::to_json),
        );

        let micros = |amount: Money| amount.micros().unsigned_abs();
        out.add_optional("amountDue", self.quote.amount_due.map(micros));
        let offer = self.quote.offer.as_ref().map(|(amount, spaces)| {
            let spaces = Value::array(spaces.iter().map(ToString::to_string));
            Object::from([("amount", micros(*amount).into()), ("spaces", spaces)])
        });
        out.add_optional("offer", offer);
        out.add_optional("deletedAt", self.deleted_at);
        out.add_optional("reminders", self.has_reminders);
        out.add_optional("rise", self.rise.map(StatedRise::to_json));
        out.add_optional("closesAt", self.closes_at);
        for (name, is_set) in [
            ("restoring", self.restore.is_space_restoring),
            ("hostRestoring", self.restore.is_host_restoring),
            ("lostVersions", self.restore.has_lost_versions),
        ] {
            out.add_optional(name, is_set.then_some(true));
        }
        out.finish()
    }

    /// The date before which none of the subscription's data is deleted, if a deletion is planned.
    pub fn delete_at(&self) -> Option<u64> {
        self.notices
            .iter()
            .map(|entry| entry.notice.delete_at)
            .min()
    }

    /// Signs the status with the host key.
    pub fn sign(&self, host: &SigningKey) -> SignedStatus {
        let payload = self.payload();
        let signature = host.sign(signed_text(&payload).as_bytes());
        SignedStatus { payload, signature }
    }

    fn parse(payload: &str) -> Option<Status> {
        let payload = json::from_slice(payload.as_bytes(), MAX_MESSAGE_DEPTH).ok()?;
        let payload: &Object = payload.as_object()?;
        let string = |name| payload.get(name)?.as_str();
        let number = |name| payload.get(name)?.as_u64();
        let boolean = |name| payload.get(name)?.as_bool();
        let full = |name| payload.get("full")?.as_object()?.get(name)?.as_u64();
        let notice = |(since, until)| QuotaNotice { since, until };

        let balance = payload
            .get("balance")
            .and_then(|balance| canonical_string(balance).parse().ok());
        let fund = |(balance, daily)| Fund { balance, daily };
        let over = payload.get("over").and_then(Value::as_array);
        let notices = payload.get("notices").and_then(Value::as_array);
        let taken_down = payload.get("takenDown").and_then(Value::as_array);
        let parse_id = |space: &Value| ContentId::parse(space.as_str()?).ok();
        let money = |amount: &Value| Some(Money::from_micros(amount.as_u64()?.try_into().ok()?));
        let offer = payload.get("offer").and_then(|offer| {
            let offer = offer.as_object()?;
            let spaces = offer.get("spaces")?.as_array()?.iter().filter_map(parse_id);
            Some((money(offer.get("amount")?)?, spaces.collect()))
        });

        Some(Status {
            quote: Quote {
                amount_due: payload.get("amountDue").and_then(money),
                offer,
            },
            deleted_at: number("deletedAt"),
            has_reminders: boolean("reminders"),
            rise: payload.get("rise").and_then(StatedRise::parse),
            closes_at: number("closesAt"),
            restore: RestoreState {
                is_space_restoring: boolean("restoring") == Some(true),
                is_host_restoring: boolean("hostRestoring") == Some(true),
                has_lost_versions: boolean("lostVersions") == Some(true),
            },
            subscription: SubscriptionId::parse(string("subscription")?).ok()?,
            host: Did::parse(string("host")?).ok()?,
            state: State::parse(string("state")?)?,
            paid_until: number("lastsUntil").unwrap_or(number("paidUntil")?),
            shown_until: number("lastsUntil").and(number("paidUntil")),
            renews: boolean("renews")?,
            is_carrying: boolean("carrying")?,
            spaces: number("spaces")?,
            at: number("at")?,
            bytes: number("bytes"),
            quota: number("quota"),
            full: full("since").zip(full("until")).map(notice),
            read_key: string("readKey").and_then(|key| Did::parse(key).ok()),
            fund: balance.zip(number("daily")).map(fund),
            plan: string("plan").and_then(Plan::parse),
            over: over
                .into_iter()
                .flatten()
                .filter_map(OverSpace::parse)
                .collect(),
            usage: payload.get("usage").and_then(SpaceUsage::parse),
            notices: notices
                .into_iter()
                .flatten()
                .filter_map(StatedNotice::parse)
                .collect(),
            offline: payload.get("offline").and_then(parse_notice),
            is_suspended: boolean("suspended") == Some(true),
            taken_down: taken_down
                .into_iter()
                .flatten()
                .filter_map(parse_id)
                .collect(),
            ceiling: payload.get("ceiling").and_then(Value::as_u64),
            allowances: payload
                .get("allowances")
                .and_then(|report| serde_json::from_str(&canonical_string(report)).ok()),
        })
    }
}

impl SignedStatus {
    /// Serializes the signed status as an HTTP response body.
    pub fn to_json(&self) -> String {
        let mut out = ObjectWriter::new();
        out.add("payload", &*self.payload);
        out.add("sig", base64url::encode(&self.signature));
        out.finish()
    }

    /// Parses an HTTP response body without verifying it.
    pub fn parse(text: &[u8]) -> Option<SignedStatus> {
        SignedStatus::from_json(&json::from_slice(text, MAX_MESSAGE_DEPTH).ok()?)
    }

    /// Converts a JSON value without verifying it.
    pub fn from_json(signed: &Value) -> Option<SignedStatus> {
        let string = |name| signed.as_object()?.get(name)?.as_str();
        Some(SignedStatus {
            payload: string("payload")?.to_owned(),
            signature: parse_signature(string("sig")?).ok()?,
        })
    }

    /// Verifies that `host` issued this status for `subscription`, and returns it.
    ///
    /// # Errors
    /// [`StatusError`] if the status is malformed, or is not from `host` or not for `subscription`.
    pub fn verify(&self, host: &Did, subscription: &SubscriptionId) -> Result<Status, StatusError> {
        let signed = signed_text(&self.payload);
        if !host.public_key().verify(signed.as_bytes(), &self.signature) {
            return Err(StatusError::Signature);
        }
        let status = Status::parse(&self.payload).ok_or(StatusError::Malformed)?;
        if status.host != *host {
            return Err(StatusError::WrongHost);
        }
        if status.subscription != *subscription {
            return Err(StatusError::WrongSubscription);
        }
        Ok(status)
    }
}

fn signed_text(payload: &str) -> String {
    format!("{STATUS_LABEL}\n{payload}")
}
