//! Having deleted what was given up long enough ago (08 §16).

use minca_record::content_id::ContentId;
use store::{Lease, StoreError, are_references_known};

use super::HostingContext;

/// The time by which it is told what is given up; `None` where nobody can tell yet what is asked for.
async fn expiry_cutoff(hosting: &HostingContext) -> Result<Option<u64>, StoreError> {
    let store = &hosting.store;
    let now = hosting.retention.read().await?.trusted();
    let are_known = hosting.read(are_references_known(&**store, now)).await?;
    Ok(are_known.then_some(now))
}

/// Begins to delete spaces of a shard that nobody asks for any more, at most `limit`, and says how
/// many; `None` where nobody can tell yet what is asked for.
///
/// # Errors
/// The store's.
pub(crate) async fn expire_orphans(
    hosting: &HostingContext,
    lease: &Lease,
    limit: usize,
) -> Result<Option<usize>, StoreError> {
    let store = &hosting.store;
    let Some(now) = expiry_cutoff(hosting).await? else {
        return Ok(None);
    };
    let orphans = store.spaces_given_up(lease.shard, now, limit);
    let orphans = hosting.read(orphans).await?;
    let mut count = 0;
    for space in &orphans {
        let begun = store.begin_deleting_given_up(lease, space, now);
        // One that fails holds up no other, and is found again.
        let begun = hosting.write(begun).await;
        count += usize::from(begun.unwrap_or(false));
    }
    Ok(Some(count))
}

/// Spaces of a shard, at most `limit`, that are held for their `sys.*` alone and have others that nobody
/// asks for any more.
///
/// # Errors
/// The store's.
pub(crate) async fn spaces_to_prune(
    hosting: &HostingContext,
    lease: &Lease,
    limit: usize,
) -> Result<Vec<ContentId>, StoreError> {
    let Some(now) = expiry_cutoff(hosting).await? else {
        return Ok(Vec::new());
    };
    let store = &hosting.store;
    let found = store.spaces_to_narrow(lease.shard, now, limit);
    hosting.read(found).await
}

/// Removes some of those others. True once there are none.
///
/// # Errors
/// The store's.
pub(crate) async fn prune(
    hosting: &HostingContext,
    lease: &Lease,
    space: &ContentId,
) -> Result<bool, StoreError> {
    let Some(now) = expiry_cutoff(hosting).await? else {
        return Ok(true);
    };
    let store = &hosting.store;
    hosting.write(store.narrow(lease, space, now)).await
}
