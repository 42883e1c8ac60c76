//! Expires orphaned spaces and waiting versions after their retention period, and strips spaces
//! (08 §16).

use minca_record::content_id::ContentId;
use store::{Lease, StoreError};

use super::context::HostingContext;

/// Marks at most `limit` of a shard's orphaned spaces for deletion, if their retention period is
/// over. Returns how many were marked, or `None` while nothing may expire.
pub(crate) async fn expire_orphans(
    hosting: &HostingContext,
    lease: &Lease,
    limit: usize,
) -> Result<Option<usize>, StoreError> {
    let store = hosting.store();
    let Some((permit, now)) = hosting.expiry_permit().await? else {
        return Ok(None);
    };
    let orphans = store.orphaned_spaces(lease.shard, now, limit);
    let orphans = hosting.read(orphans).await?;
    let mut count = 0;
    for space in &orphans {
        let marking = store.begin_deleting_orphan(permit, lease, space, now);
        // A failure must not block the other spaces. The next scan retries it.
        let is_marked = hosting.write(marking).await;
        count += usize::from(is_marked.unwrap_or(false));
    }
    Ok(Some(count))
}

/// Deletes the waiting versions that are older than the retention period, in at most `limit` spaces
/// of a shard. Returns the number of spaces that were processed successfully.
pub(crate) async fn expire_waiting(
    hosting: &HostingContext,
    lease: &Lease,
    limit: usize,
) -> Result<usize, StoreError> {
    let Some((permit, now)) = hosting.expiry_permit().await? else {
        return Ok(0);
    };
    let before = now.saturating_sub(hosting.policy().deletion_date(now) - now);
    let store = hosting.store();
    let spaces = store.spaces_waiting_since(lease.shard, before, limit);
    let mut count = 0;
    for space in &hosting.read(spaces).await? {
        let deleted = hosting.write(store.expire_waiting(permit, lease, space, before));
        count += usize::from(deleted.await.is_ok());
    }
    Ok(count)
}

/// Returns at most `limit` spaces of a shard that are now hosted only for their `sys.*`
/// collections, and still have application records whose retention period is over. Returns
/// `None` while nothing may expire.
pub(crate) async fn spaces_to_strip(
    hosting: &HostingContext,
    lease: &Lease,
    limit: usize,
) -> Result<Option<Vec<ContentId>>, StoreError> {
    let Some((_, now)) = hosting.expiry_permit().await? else {
        return Ok(None);
    };
    let store = hosting.store();
    let spaces = store.spaces_to_strip(lease.shard, now, limit);
    hosting.read(spaces).await.map(Some)
}

/// Removes one batch of the records outside `sys.*` from a space that is now hosted only as a carry
/// space. Returns whether nothing is left to remove, or `None` while nothing may expire.
pub(crate) async fn strip(
    hosting: &HostingContext,
    lease: &Lease,
    space: &ContentId,
) -> Result<Option<bool>, StoreError> {
    let Some((permit, now)) = hosting.expiry_permit().await? else {
        return Ok(None);
    };
    let store = hosting.store();
    let is_finished = hosting
        .write(store.strip(permit, lease, space, now))
        .await?;
    Ok(Some(is_finished))
}
