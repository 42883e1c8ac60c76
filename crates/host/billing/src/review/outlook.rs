//! Finds everything that ends a service, and when its notice opens (08 §11.2, §17). All times are in
//! Unix seconds.

use minca_hosting::retention::{Cause, Ending};
use minca_hosting::subscription::Plan;
use minca_record::content_id::ContentId;

use crate::policy::Policy;
use crate::quota::{BlockingLimit, Limits, QuotaReport};
use crate::retention::NOTICE_SECONDS;
use crate::shared_space_limit::SharedSpaceLimit;
use crate::subscription::{Projection, Subscription};
use crate::time::{Clocks, DAY, poll};
use crate::usage::Usage;

/// A notice opens 30 days before the service ends, and is withdrawn only if the end moves to more
/// than 33 days away. Without this margin, small changes in size would withdraw and reopen the
/// notice.
const HYSTERESIS_SECONDS: u64 = 3 * DAY;

/// Everything that can end a subscription's service, after its quota was applied.
#[derive(Clone, Copy, Debug)]
pub(super) struct Outlook<'a> {
    /// The subscription, after [`Subscription::update_service`].
    pub(super) subscription: &'a Subscription,
    /// The usage of its carry space.
    pub(super) usage: &'a Usage,
    /// The limits of that carry space.
    pub(super) limits: &'a Limits,
    /// The shared-space limits of its spaces.
    pub(super) shared_limits: &'a [(ContentId, SharedSpaceLimit)],
    /// A free account's idle deadline.
    pub(super) idle_at: Option<u64>,
    /// The host's policy.
    pub(super) policy: &'a Policy,
    /// The time.
    pub(super) clocks: Clocks,
}

impl Outlook<'_> {
    /// The endings that need a notice, and when that may next change by itself. A suspension has
    /// none, so nothing is deleted while it lasts.
    pub(super) fn endings(&self) -> (Vec<Ending>, Option<u64>) {
        let subscription = self.subscription;
        let clocks = self.clocks;
        let lifecycle = &subscription.lifecycle;
        if lifecycle.is_on_hold() || subscription.referrer_id().is_none() {
            return (Vec::new(), None);
        }

        let mut endings: Vec<_> = self.usage.retained().map(|(_, ending)| ending).collect();
        endings.extend(lifecycle.ending());
        let policy = self.policy;
        if let Some(end) = policy.schedule().common_end() {
            // Nothing else ends a service before that, except the end of its admission.
            let excluded = self.exclusion().filter(|exclusion| exclusion.at < end.at);
            let ending = excluded.unwrap_or(end);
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
        let moves_at = [projection.runs_out_at, policy.schedule().spares_until()];
        deadlines.extend(moves_at.into_iter().filter(|at| *at > clocks.now));

        let limits = self
            .idleness()
            .into_iter()
            .chain(self.quota(&projection))
            .chain(self.shared_spaces())
            .filter(|limit| policy.schedule().free_tier_at(limit.at).is_some())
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
        let quota = quota.unwrap_or(policy.schedule().free_tier_at(at)?.account_bytes);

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
