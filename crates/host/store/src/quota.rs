//! Storage usage and remaining quota of carry spaces (08 §17.1).

use minca_hosting::policy::Policy;
use minca_hosting::quota::{Limits, QuotaReport};
use minca_record::content_id::ContentId;

use crate::Store;
use crate::error::StoreResult;
use crate::model::Usage;

/// The usage and quota state of a carry space at `now`, in seconds since 1970. A self-funded space
/// is identified by its synthetic carry space id.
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

/// The bytes of new files that the most generous quota among a space's payers allows at `now`. `None`
/// is unlimited, for example if the operator references the space, or a payer is billed by size.
pub async fn remaining_quota(
    store: &Store,
    policy: &Policy,
    space: &ContentId,
    now: u64,
) -> StoreResult<Option<u64>> {
    let mut max = None;
    let mut payers = store.payers(space).await?;
    payers.retain(|payer| payer.subscription.is_served());
    for carry_space in payers.iter().filter_map(|it| it.subscription.referrer_id()) {
        let limits = Limits::new(&store.subscriptions_for(&carry_space).await?, policy, now);
        let Some(quota) = limits.file_quota() else {
            return Ok(None);
        };
        let report = store.usage(&carry_space).await?.evaluate(&limits, now);
        max = max.max(Some(quota.saturating_sub(report.bytes)));
    }
    Ok(max)
}
