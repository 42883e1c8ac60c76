//! Storage usage and remaining quota of carry spaces, and payers' use of their limits (08 §17).

use billing::allowances::Allowances;
use billing::policy::Policy;
use billing::quota::{Limits, QuotaReport};
use billing::subscription::Subscription;
use minca_hosting::limits_report::{LimitsReport, REFUSAL_SECONDS};
use minca_record::content_id::ContentId;

use crate::Store;
use crate::error::StoreResult;
use crate::model::Usage;

/// Returns the usage and quota state of a carry space at `now`, in seconds since 1970. A
/// self-funded space has no carry space, so for such a space `carry_space` is the stand-in id from
/// `Subscription::referrer_id`.
pub async fn quota_usage(
    store: &Store,
    policy: &Policy,
    carry_space: &ContentId,
    now: u64,
) -> StoreResult<(Usage, QuotaReport)> {
    let limits = Limits::new(&store.subscriptions_for(carry_space).await?, policy, now);
    let usage = store.usage(carry_space).await?;
    let report = usage.evaluate(&limits, now);
    Ok((usage, report))
}

/// Returns how many bytes of new files a space may add at `now`, under the most generous quota
/// among its payers. `None` means no limit, for example if the operator references the space or a
/// payer is billed by size.
pub async fn remaining_quota(
    store: &Store,
    policy: &Policy,
    space: &ContentId,
    now: u64,
) -> StoreResult<Option<u64>> {
    let mut max = None;
    let mut payers = store.payers(space).await?;
    payers.retain(|payer| payer.subscription.is_served());
    for carry_space in payers
        .iter()
        .filter_map(|payer| payer.subscription.referrer_id())
    {
        let limits = Limits::new(&store.subscriptions_for(&carry_space).await?, policy, now);
        let Some(quota) = limits.file_quota() else {
            return Ok(None);
        };
        let report = store.usage(&carry_space).await?.evaluate(&limits, now);
        max = max.max(Some(quota.saturating_sub(report.bytes)));
    }
    Ok(max)
}

/// Reports how much of its limits a subscription uses at `now`. `bytes` is the size for which the
/// subscription is billed. Returns `None` if the subscription has no limits or is not in service.
pub async fn limits_report(
    store: &Store,
    policy: &Policy,
    subscription: &Subscription,
    bytes: u64,
    now: u64,
) -> StoreResult<Option<LimitsReport>> {
    let allowances = Allowances::of(subscription, bytes, policy, now);
    let Some(allowances) = allowances.filter(|_| subscription.is_served()) else {
        return Ok(None);
    };
    let usage = store.recent_usage(&subscription.payer()).await?;
    let mut storage = None;
    if let Some(ceiling) = allowances.ceiling {
        let ended_at = allowances.paid_plan_ended_at;
        let mut report = store
            .storage_report(subscription, ceiling, ended_at)
            .await?;
        // Estimate how many more bytes of files fit. If there is no file quota, the estimate is the
        // storage limit minus the used bytes and minus half of the ceiling. That margin is needed
        // because shared spaces may use only a part of the ceiling, so their files may have to wait
        // before the whole ceiling is used.
        let room = match Limits::new(std::slice::from_ref(subscription), policy, now).file_quota() {
            Some(quota) => quota.saturating_sub(bytes),
            None => (report.limit - ceiling / 2).saturating_sub(report.used),
        };
        if report.waiting_files <= room {
            report.waiting_files = 0;
        }
        report.is_full = now.saturating_sub(usage.hits.refused_at) < REFUSAL_SECONDS;
        storage = Some(report);
    }
    Ok(Some(allowances.report(&usage, storage)))
}
