//! Storage usage and remaining quota of carry spaces (08 §17.1).

use hosting::policy::Policy;
use hosting::quota::QuotaReport;
use hosting::subscription::max_quota;
use minca_record::content_id::ContentId;

use crate::error::StoreResult;
use crate::model::Usage;
use crate::traits::HostingStore;

/// The usage and quota state of a carry space. A self-funded space is identified by its synthetic
/// carry space id.
///
/// # Errors
/// If the store fails.
pub async fn quota_usage(
    store: &dyn HostingStore,
    policy: &Policy,
    carry_space: &ContentId,
) -> StoreResult<(Usage, QuotaReport)> {
    let quota = max_quota(&store.subscriptions_for(carry_space).await?, policy);
    measure(store, quota, carry_space).await
}

/// The bytes by which a space may still grow: the largest remaining quota among a few of the carry
/// spaces that reference it and are under their quota. `None` is unlimited, for example if the
/// operator references the space.
///
/// # Errors
/// If the store fails.
pub async fn remaining_quota(
    store: &dyn HostingStore,
    policy: &Policy,
    space: &ContentId,
) -> StoreResult<Option<u64>> {
    let mut max = None;
    for carry_space in store.carry_spaces_under_quota(space).await? {
        let quota = max_quota(&store.subscriptions_for(&carry_space).await?, policy);
        let Some(quota) = quota else {
            return Ok(None);
        };
        let state = measure(store, Some(quota), &carry_space).await?.1;
        max = max.max(Some(quota.saturating_sub(state.bytes)));
    }
    Ok(max)
}

async fn measure(
    store: &dyn HostingStore,
    quota: Option<u64>,
    carry_space: &ContentId,
) -> StoreResult<(Usage, QuotaReport)> {
    let usage = store.usage(carry_space).await?;
    let state = QuotaReport::evaluate(quota, usage.carry_space_bytes, &usage.passed);
    Ok((usage, state))
}
