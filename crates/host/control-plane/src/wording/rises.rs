//! Describes the changes of settings that are not in force yet, for subscribers and for staff.

use std::time::Duration;

use minca_hosting::commitments::{Price, Rise};
use minca_hosting::policy::{FreeTier, Policy};
use minca_hosting::subscription::SubscriptionId;

use super::{FormatMoney, FormatNumber};

/// Tells staff that the host cannot become private until its paying accounts are admitted.
pub const APPROVAL_DELAYED: &str = "The host still admits every account, because `hosting.approval` \
    and `hosting.accounts` wait until the paying accounts are admitted: run `holdfast admin allow \
    --paying`.";

/// The sentence about the announced rise, if there is one.
pub(crate) fn describe_announced_rise(policy: &Policy) -> Option<String> {
    Some(describe(&policy.price_changes.announced?, policy))
}

/// Tells staff of each coming rise, even before it is announced.
pub fn describe_rises_for_staff(policy: &Policy) -> Vec<String> {
    let changes = &policy.price_changes;
    let announced = changes.announced.map(|rise| (rise, "This is announced."));
    let proposed = changes
        .proposed
        .map(|rise| (rise, "This is not announced yet."));
    let rises = announced.into_iter().chain(proposed);
    rises
        .map(|(rise, state)| format!("{} {state}", describe(&rise, policy)))
        .collect()
}

/// Tells the subscription `id`, which stores `bytes`, what `rise` means for it.
pub(crate) fn describe_own_rise(
    rise: &Rise,
    policy: &Policy,
    id: &SubscriptionId,
    bytes: u64,
) -> String {
    let general = describe(rise, policy);
    let [old, new] = [Price::of(policy), rise.price].map(|price| price.monthly_rate(id, bytes));
    if new == old {
        return general;
    }

    // Show more decimals if the two amounts differ by less than a cent.
    let decimals = if (new - old).cents() > 0 { 2 } else { 6 };
    format!(
        "{general} With {} stored, 30 days then cost {} instead of {}. Until that day, the \
         paid-until date assumes today's price. A monthly payment keeps its amount.",
        bytes.size(),
        new.micros().dollars(decimals),
        old.micros().dollars(decimals)
    )
}

fn describe(rise: &Rise, policy: &Policy) -> String {
    let old = Price::of(policy);
    let new = rise.price;
    let mut changes = Vec::new();

    if let Some((old, new)) = old.pricing.zip(new.pricing) {
        if new.per_gb != old.per_gb {
            changes.push(format!("storage costs ${} per GB for 30 days", new.per_gb));
        }
        if new.min_payment != old.min_payment {
            changes.push(format!("the smallest payment is ${}", new.min_payment));
        }
    }
    match (old.free_tier, new.free_tier) {
        (Some(_), None) => changes.push("there is no free tier".to_owned()),
        (Some(old), Some(new)) => {
            let account_bytes = new.account_bytes;
            if account_bytes != old.account_bytes {
                changes.push(format!(
                    "an account stores {} for free",
                    account_bytes.size()
                ));
            }
            if new
                != (FreeTier {
                    account_bytes,
                    ..old
                })
            {
                changes.push("the free tier's other limits are stricter".to_owned());
            }
        }
        (None, _) => {}
    }
    if new.grace_seconds != old.grace_seconds {
        let grace = units::describe_duration(Duration::from_secs(new.grace_seconds));
        changes.push(format!("hosting outlasts the paid time by at most {grace}"));
    }

    if changes.is_empty() {
        // The settings have just been changed back, and the next billing round withdraws the rise.
        changes.push("the price stays as it is".to_owned());
    }
    format!("From {}, {}.", rise.at.long_date(), changes.join(", and "))
}
