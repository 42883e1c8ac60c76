//! The admin API's representations of a subscription.

use hosting::policy::Policy;
use hosting::quota::{BlockingLimit, QuotaReport};
use hosting::subscription::Subscription;
use serde::{Deserialize, Serialize};
use store::Usage;
use utoipa::ToSchema;

/// A subscription's summary.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SubscriptionView {
    /// A DID, or `space:<id>` for a space's own subscription.
    pub id: String,
    /// `active`, `grace` or `lapsed`.
    pub state: String,
    /// The end of the paid period, in seconds since 1970; 0 before any payment.
    pub paid_until: u64,
    /// The creation time, in seconds since 1970.
    pub created_at: u64,
    /// The storage quota in bytes; null if unlimited.
    pub quota: Option<u64>,
    /// Whether the quota overrides the host's default.
    pub has_custom_quota: bool,
    /// The account that attached a carry space, if any.
    pub account: Option<String>,
    /// That account's carry space.
    pub carry_space: Option<String>,
}

impl SubscriptionView {
    pub(super) fn new(subscription: &Subscription, policy: &Policy, now: u64) -> SubscriptionView {
        let carry = subscription.carry.as_ref();
        SubscriptionView {
            id: subscription.id.to_string(),
            state: subscription.state(policy, now).as_str().to_owned(),
            paid_until: subscription.paid_until,
            created_at: subscription.created_at,
            quota: subscription.quota(policy),
            has_custom_quota: subscription.quota.is_some(),
            account: carry.map(|carry| carry.account.to_string()),
            carry_space: carry.map(|carry| carry.space.to_string()),
        }
    }
}

/// A subscription and its storage usage.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SubscriptionDetails {
    /// The subscription.
    pub subscription: SubscriptionView,
    /// The usage; null if neither a carry space nor a space's own pass is attached.
    pub usage: Option<UsageView>,
}

/// A subscription's storage usage and quota.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct UsageView {
    /// Whether the subscribing account or space is suspended.
    pub is_suspended: bool,
    /// Bytes that count against the quota.
    pub bytes: u64,
    /// The quota in bytes; null if unlimited. If several subscriptions share the carry space, the
    /// largest quota applies.
    pub quota: Option<u64>,
    /// Whether a further space would have to wait for quota.
    pub is_full: bool,
    /// Bytes of the carry space itself, if there is one.
    pub carry_space_bytes: u64,
    /// The spaces named by passes, in the order they were first seen.
    pub spaces: Vec<SpaceUsageView>,
}

/// The usage of one space that a subscription references.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SpaceUsageView {
    /// The space's id.
    pub space: String,
    /// Bytes stored.
    pub bytes: u64,
    /// The quota's effect. A `frozen` space accepts only `sys.*` records. A space that would exceed
    /// the quota or the limit on spaces is not hosted yet.
    pub state: QuotaState,
}

/// The effect of a subscription's quota on one space.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum QuotaState {
    /// The space is hosted normally.
    Hosted,
    /// Only `sys.*` records are accepted, because usage is far above the quota.
    Frozen,
    /// Not hosted yet, because the byte quota is used up.
    QuotaReached,
    /// Not hosted yet, because the limit on the number of spaces is reached.
    SpaceLimitReached,
}

impl UsageView {
    pub(super) fn new(report: &QuotaReport, usage: &Usage, is_suspended: bool) -> UsageView {
        let state = |space| {
            let blocked = report.waiting.iter().find(|(waiting, _)| *waiting == space);
            match blocked {
                Some((_, BlockingLimit::Bytes)) => QuotaState::QuotaReached,
                Some((_, BlockingLimit::Spaces)) => QuotaState::SpaceLimitReached,
                None if report.frozen.contains(&space) => QuotaState::Frozen,
                None => QuotaState::Hosted,
            }
        };
        let spaces = usage.passed.iter().map(|requested| SpaceUsageView {
            space: requested.space.to_string(),
            bytes: requested.bytes,
            state: state(requested.space),
        });
        UsageView {
            is_suspended,
            bytes: report.bytes,
            quota: report.quota,
            is_full: report.is_full,
            carry_space_bytes: usage.carry_space_bytes,
            spaces: spaces.collect(),
        }
    }
}
