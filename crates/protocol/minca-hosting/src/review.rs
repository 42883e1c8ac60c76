//! Decides the outcome of a subscription's review: which spaces are withheld, which services end,
//! and when to look again (08 §11.2, §17). All times are in Unix seconds.

use minca_record::content_id::ContentId;

use crate::constants::{DAY, HOUR};
use crate::policy::{FreeTier, Policy};
use crate::projection::Projection;
use crate::quota::{BlockingLimit, Limits, PassState, QuotaReport, RequestedSpace};
use crate::retention::{Cause, Clocks, Ending, NOTICE_SECONDS};
use crate::shared_space_limit::SharedSpaceLimit;
use crate::status::QuotaNotice;
use crate::subscription::{Plan, Subscription};

/// A notice opens 30 days before the service ends, and is withdrawn only if the end moves to more
/// than 33 days away. Without this margin, small changes in size would withdraw and reopen the
/// notice.
const HYSTERESIS_SECONDS: u64 = 3 * DAY;

/// The storage used by a carry space and the spaces that its passes reference.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// The size of the carry space itself, in bytes.
    pub carry_space_bytes: u64,
    /// The spaces that its passes reference, in the order they were first seen.
    pub passed: Vec<RequestedSpace>,
    /// The spaces that are retained although their passes were deleted, with the time of that.
    pub withdrawn: Vec<(ContentId, u64)>,
    /// The quota notice of the account that owns the carry space.
    pub notice: Option<QuotaNotice>,
}

/// A change to a pass that is, or is about to be, withheld.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PassChange {
    /// Stop hosting the space, but retain it.
    Withhold {
        /// The space's size.
        bytes: u64,
        /// The reason and the time.
        ending: Ending,
    },
    /// Stop retaining the space, because its notice has come due.
    Release,
    /// Host the space again.
    Resume,
}

/// The effect of the quota on one carry space.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QuotaReview {
    /// The usage and the state of each space.
    pub report: QuotaReport,
    /// The account's quota notice while it is over its quota, with the time at which it clears
    /// unless a later review renews it.
    pub notice: Option<(QuotaNotice, u64)>,
    /// The passes to withhold or resume.
    pub changes: Vec<(ContentId, PassChange)>,
    /// When to review again even if nothing changes.
    pub next_at: Option<u64>,
}

/// Everything that can end a subscription's service, after its [`QuotaReview`] was applied.
#[derive(Clone, Copy, Debug)]
pub struct Outlook<'a> {
    /// The subscription, after [`Subscription::update_service`].
    pub subscription: &'a Subscription,
    /// The usage of its carry space.
    pub usage: &'a Usage,
    /// The limits of that carry space.
    pub limits: &'a Limits,
    /// The shared-space limits of its spaces.
    pub shared_limits: &'a [(ContentId, SharedSpaceLimit)],
    /// A free account's idle deadline.
    pub idle_at: Option<u64>,
    /// The host's policy.
    pub policy: &'a Policy,
    /// The time.
    pub clocks: Clocks,
}

impl Usage {
    /// Applies `limits`, and the quota notice if it has ended at `now`.
    pub fn evaluate(&self, limits: &Limits, now: u64) -> QuotaReport {
        let limits = Limits {
            has_notice_ended: self
                .notice
                .is_some_and(|notice| notice.until.max(limits.spared_until) <= now),
            ..*limits
        };
        QuotaReport::evaluate(&limits, self.carry_space_bytes, &self.passed)
    }

    /// The spaces whose passes host them while the subscription is in service.
    pub fn hosted(&self) -> impl Iterator<Item = ContentId> {
        let hosted = self
            .passed
            .iter()
            .filter(|passed| passed.state == PassState::Hosted);
        hosted.map(|passed| passed.space)
    }

    /// When the shared-space `limit` will withhold `space`, if it is hosted now. A space that pays
    /// for itself stays until its own balance runs out.
    pub fn shared_space_ending(
        &self,
        space: &ContentId,
        limit: &SharedSpaceLimit,
    ) -> Option<Ending> {
        let stops_at = limit
            .stops_at()
            .or(limit.is_stopped().then_some(limit.until))?;
        Some(Ending {
            cause: Cause::SharedSpaceLimit,
            at: stops_at.max(self.hosted_space(space)?.self_funded_until),
        })
    }

    fn hosted_space(&self, space: &ContentId) -> Option<&RequestedSpace> {
        let mut passed = self.passed.iter();
        passed.find(|passed| passed.space == *space && passed.state == PassState::Hosted)
    }

    /// The spaces that are retained but not hosted, each with the end of its service.
    pub fn retained(&self) -> impl Iterator<Item = (ContentId, Ending)> {
        let withheld = self.passed.iter().filter_map(|passed| match passed.state {
            PassState::Withheld { retained } => Some((passed.space, retained?)),
            PassState::Waiting | PassState::Hosted => None,
        });
        let cause = Cause::PassDeleted;
        let withdrawn = self.withdrawn.iter();
        withheld.chain(withdrawn.map(move |&(space, at)| (space, Ending { cause, at })))
    }
}

impl QuotaReview {
    /// Reviews a carry space. A quota notice's date never changes.
    pub fn decide(
        usage: &Usage,
        limits: &Limits,
        tier: Option<FreeTier>,
        clocks: Clocks,
    ) -> QuotaReview {
        let report = usage.evaluate(limits, clocks.trusted);
        let after_days = |days: u64| clocks.latest.saturating_add(days.saturating_mul(DAY));
        let mut deadlines = Vec::new();

        let notice = tier.filter(|_| report.needs_notice).map(|tier| {
            let notice = usage.notice.unwrap_or(QuotaNotice {
                since: clocks.latest,
                until: after_days(tier.grace_days),
            });
            // The account may fit from any time before its next daily review, so a whole window
            // must follow that review.
            deadlines.push(clocks.now.saturating_add(DAY));
            if usage.notice.is_none() && notice.until <= clocks.latest {
                // A notice without grace has ended before it is stored. The next review applies it.
                deadlines.push(clocks.now);
            } else if notice.until > clocks.trusted {
                deadlines.push(poll(notice.until, clocks));
            }
            (notice, after_days(tier.window_days.saturating_add(1)))
        });

        let change = |passed: &RequestedSpace| {
            let withheld = report.withheld.iter().find(|(id, _)| *id == passed.space);
            let change = match (passed.state, withheld) {
                (PassState::Hosted, Some((_, limit))) => PassChange::Withhold {
                    bytes: passed.bytes,
                    ending: Ending {
                        cause: limit.cause(),
                        at: clocks.latest,
                    },
                },
                (PassState::Withheld { .. }, None) => PassChange::Resume,
                _ => return None,
            };
            Some((passed.space, change))
        };

        QuotaReview {
            changes: usage.passed.iter().filter_map(change).collect(),
            report,
            notice,
            next_at: deadlines.into_iter().min(),
        }
    }
}

impl Outlook<'_> {
    /// The endings that need a notice, and when that may next change by itself. A suspension has
    /// none, so nothing is deleted while it lasts.
    pub fn endings(&self) -> (Vec<Ending>, Option<u64>) {
        let subscription = self.subscription;
        let clocks = self.clocks;
        let lifecycle = &subscription.lifecycle;
        if lifecycle.is_on_hold() || subscription.referrer_id().is_none() {
            return (Vec::new(), None);
        }

        let mut endings: Vec<_> = self.usage.retained().map(|(_, ending)| ending).collect();
        endings.extend(lifecycle.ending());
        let policy = self.policy;
        if let Some(at) = policy.closing.date() {
            // Nothing else ends a service before that, except the end of its admission.
            let cause = Cause::Closed;
            let excluded = self.exclusion().filter(|exclusion| exclusion.at < at);
            let ending = excluded.unwrap_or(Ending { cause, at });
            if lifecycle.ending().is_some() {
                return (endings, None);
            }
            endings.push(ending);
            return (endings, Some(poll(ending.at.saturating_add(1), clocks)));
        }

        let projection = subscription.project(policy, clocks.now);
        let lapse = projection.lapses_at.map(|at| Ending {
            cause: Cause::Lapsed,
            at,
        });
        let ends = lapse.into_iter().chain(self.exclusion());
        let end = ends.min_by_key(|end| end.at);
        let end = end.filter(|_| lifecycle.stopped.is_none());
        let mut deadlines: Vec<_> = end.iter().map(|end| end.at.saturating_add(1)).collect();
        // A rise that is late moves the dates once the first of them has passed.
        let moves_at = [projection.runs_out_at, policy.spares_until()];
        deadlines.extend(moves_at.into_iter().filter(|at| *at > clocks.now));

        let limits = self
            .idleness()
            .into_iter()
            .chain(self.quota(&projection))
            .chain(self.shared_spaces())
            .filter(|limit| policy.free_tier_at(limit.at).is_some())
            .filter(|limit| end.is_none_or(|end| limit.at < end.at));
        let forecasts = end.into_iter().chain(limits);
        for forecast in forecasts.filter(|_| lifecycle.ending().is_none()) {
            let (opens_at, now) = self.opening_time(forecast, &projection);
            if opens_at <= now {
                endings.push(forecast);
            } else {
                deadlines.push(opens_at);
            }
        }

        deadlines.retain(|at| *at < u64::MAX / 2);
        let deadlines = deadlines.into_iter().map(|at| poll(at, clocks));
        (endings, deadlines.min())
    }

    /// When the notice for `forecast` opens, and the clock that this is compared with.
    fn opening_time(&self, forecast: Ending, projection: &Projection) -> (u64, u64) {
        if forecast.cause == Cause::NotAllowed {
            return (0, self.clocks.now);
        }
        if forecast.cause == Cause::Idle {
            // Nobody could sync during an outage, and the account must not be warned while in use.
            let lead = NOTICE_SECONDS.min(self.policy.idle_seconds().unwrap_or(0) / 2);
            return (forecast.at.saturating_sub(lead), self.clocks.passed());
        }
        let mut open = self.subscription.lifecycle.retention.notices();
        let is_open = open.any(|notice| notice.cause == forecast.cause);
        let lead = NOTICE_SECONDS + if is_open { HYSTERESIS_SECONDS } else { 0 };
        let is_paid_plan = self.subscription.plan(self.policy, self.clocks.now) == Some(Plan::Paid);
        let renewed_until = match forecast.cause {
            Cause::Lapsed => projection.renewed_until(forecast.at),
            Cause::Quota if is_paid_plan => projection.renewed_until(forecast.at),
            _ => None,
        };
        // A renewal that does not arrive must leave time for a warning.
        let renewed_until = renewed_until.map_or(0, |at| at.min(forecast.at.saturating_sub(DAY)));
        let opens_at = forecast.at.saturating_sub(lead).max(renewed_until);
        (opens_at, self.clocks.now)
    }

    fn exclusion(&self) -> Option<Ending> {
        Some(Ending {
            cause: Cause::NotAllowed,
            at: self.subscription.excluded_from(self.policy)?,
        })
    }

    fn idleness(&self) -> Option<Ending> {
        Some(Ending {
            cause: Cause::Idle,
            at: self.subscription.idle_from(self.idle_at, self.policy)?,
        })
    }

    /// When the free quota will withhold a space that is hosted now.
    fn quota(&self, projection: &Projection) -> Option<Ending> {
        let subscription = self.subscription;
        let usage = self.usage;
        let policy = self.policy;
        policy.free_tier_for(&subscription.id)?;

        let at = match (usage.notice, self.limits.quota) {
            (Some(notice), Some(_)) => notice.until,
            (Some(notice), None) => notice.until.max(projection.unpaid_from),
            (None, Some(_)) => return None,
            (None, None) => {
                let bytes = usage.evaluate(self.limits, self.clocks.trusted).bytes;
                projection.quota_applies_at(bytes, policy)?
            }
        };
        let at = at.max(self.limits.spared_until);
        let quota = self.limits.quota.or(subscription.quota);
        let quota = quota.unwrap_or(policy.free_tier_at(at)?.account_bytes);

        let limits = Limits {
            quota: Some(quota),
            has_notice_ended: true,
            ..*self.limits
        };
        let report = QuotaReport::evaluate(&limits, usage.carry_space_bytes, &usage.passed);
        let is_lost = |(space, limit): &(ContentId, BlockingLimit)| {
            *limit == BlockingLimit::Bytes && usage.hosted_space(space).is_some()
        };
        let cause = Cause::Quota;
        report
            .withheld
            .iter()
            .any(is_lost)
            .then_some(Ending { cause, at })
    }

    /// When the shared-space limit will withhold each space that is hosted now.
    fn shared_spaces(&self) -> impl Iterator<Item = Ending> {
        let limits = self.shared_limits.iter();
        limits.filter_map(|(space, limit)| self.usage.shared_space_ending(space, limit))
    }
}

/// When to look at the deadline `at` next. One that only the retention clock has not reached is
/// polled.
pub fn poll(at: u64, clocks: Clocks) -> u64 {
    if at > clocks.now {
        at
    } else {
        clocks.now.saturating_add(HOUR)
    }
}
