//! Builds the status that a device is sent (08 §7).

use minca_hosting::retention::Cause;
use minca_hosting::status::{Fund, Quote, RestoreState, StatedRise, Status};
use minca_hosting::subscription::{Plan, State, SubscriptionId};
use minca_record::did::Did;

use crate::customer::Customer;
use crate::ledger;
use crate::policy::Policy;
use crate::quota::QuotaReport;
use crate::statement::Statement;
use crate::subscription::Subscription;
use crate::time::DAY;

/// Apps show an account's `paidUntil` without its year, so an estimate is at most this far ahead.
const SHOWN_HORIZON_SECONDS: u64 = 300 * DAY;

/// That horizon advances in steps, because apps answer each new date with a write.
const SHOWN_STEP_SECONDS: u64 = 30 * DAY;

/// Builds the status of `id` at `now`, in Unix seconds. `keys` are that subscription and then its
/// customer's other keys, or none if it does not exist.
///
/// `usage` is the latest measurement. The caller sets `full`, `read_key`, `over`, `usage`,
/// `notices`, `offline`, `taken_down`, `quote` and `has_reminders`.
pub fn build(
    id: SubscriptionId,
    keys: &[&Subscription],
    usage: Option<&QuotaReport>,
    policy: &Policy,
    host: Did,
    now: u64,
) -> Status {
    let mut status = Status {
        subscription: id,
        host,
        state: State::None,
        paid_until: 0,
        shown_until: None,
        renews: false,
        is_carrying: false,
        spaces: 0,
        at: now,
        bytes: None,
        quota: None,
        full: None,
        read_key: None,
        fund: None,
        plan: None,
        over: Vec::new(),
        usage: None,
        notices: Vec::new(),
        offline: None,
        is_suspended: false,
        taken_down: Vec::new(),
        ceiling: None,
        allowances: None,
        quote: Quote::default(),
        deleted_at: None,
        has_reminders: None,
        restore: RestoreState::default(),
        rise: None,
        closes_at: policy.schedule().closes_at(),
    };

    let Some(subscription) = keys.first() else {
        return status;
    };
    status.state = subscription.state(policy, now);
    let projection = subscription.project(policy, now);
    status.paid_until = projection.paid_until;
    status.plan = subscription.plan(policy, now);
    let lifecycle = &subscription.lifecycle;
    let customer = Customer::new(keys.iter().copied(), now);
    let statement = Statement::new(&customer, subscription, Vec::new(), policy, now);
    status.renews = statement.renews;

    let bytes = usage.map_or(0, |usage| usage.bytes);
    let rise = policy.schedule().announced_rise();
    let rise = rise.filter(|rise| rise.affects(subscription, bytes, policy));
    status.rise = rise.and_then(|rise| {
        let free_bytes = rise.price.free_tier.map_or(0, |tier| tier.account_bytes);
        let tier = policy.free_tier_for(&id);
        Some(StatedRise {
            at: rise.at,
            per_gb: rise.price.pricing?.per_gb,
            free_bytes: tier
                .and_then(|tier| (tier.account_bytes != free_bytes).then_some(free_bytes)),
            ends_at: projection
                .lapses_at
                .filter(|_| status.plan == Some(Plan::Free)),
        })
    });

    let mut daily_rate = statement.daily_rate.micros();
    if statement.is_selling && subscription.ledger.balance().state(now) == ledger::State::Lapsed {
        // Apps show what the service would cost, although a lapsed balance is not charged.
        daily_rate = daily_rate.max(policy.terms(&id, bytes).monthly_rate.micros() / 30);
    }
    status.fund = policy.pricing.map(|_| Fund {
        balance: statement.balance.micros(),
        daily: daily_rate.unsigned_abs(),
    });

    match id {
        SubscriptionId::Account(_) => {
            let horizon = (now - now % SHOWN_STEP_SECONDS).saturating_add(SHOWN_HORIZON_SECONDS);
            let shown_until = horizon.max(status.closes_at.unwrap_or(subscription.paid_until));
            status.shown_until = (shown_until < status.paid_until).then_some(shown_until);

            // True during the retention after a lapse too, so that apps keep the subscription.
            status.is_carrying = subscription.carry.is_some() && lifecycle.left_at.is_none();
            status.quota = status.plan.and(subscription.quota(policy, now));
            if let Some(usage) = usage.filter(|_| status.is_carrying) {
                status.spaces = usage.hosted.len() as u64;
                status.bytes = Some(usage.bytes);
                status.quota = usage.quota;
            }
        }
        SubscriptionId::Space(_) => {
            status.is_carrying = subscription.pass.is_some()
                && status.state != State::Lapsed
                && lifecycle.stopped.is_none();
            status.spaces = status.is_carrying.into();
            // Anyone who knows the space id can request this status, so it gives the size only
            // where that determines the charge.
            status.bytes = policy.pricing.and(usage).map(|usage| usage.bytes);
        }
    }

    status.is_suspended = lifecycle.is_on_hold();
    // Apps show only `lapsed` as a service that is off. They keep the subscription for as long
    // as it is carrying.
    let is_short = lifecycle
        .stopped
        .is_some_and(|stop| matches!(stop.cause, Cause::Lapsed | Cause::Closed));
    if is_short || (status.is_carrying && (status.is_suspended || lifecycle.is_not_allowed())) {
        status.state = State::Lapsed;
    }
    status.deleted_at = subscription.data_deleted_at();
    status
}
