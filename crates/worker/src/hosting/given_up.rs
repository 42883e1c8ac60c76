//! Having deleted what was given up long enough ago (08 §16).

use minca_record::content_id::ContentId;
use store::{Lease, StoreError, are_references_known};

use super::Carrying;

/// The time by which it is told what is given up; `None` where nobody can tell yet what is asked for.
async fn time_to_give_up(carrying: &Carrying) -> Result<Option<u64>, StoreError> {
    let store = &carrying.hosting.store;
    let now = carrying.retention.read().await?.trusted();
    let are_known = carrying.read(are_references_known(&**store, now)).await?;
    Ok(are_known.then_some(now))
}

/// Begins to delete spaces of a shard that nobody asks for any more, at most `limit`, and says how
/// many; `None` where nobody can tell yet what is asked for.
///
/// # Errors
/// The store's.
pub(crate) async fn begin_deleting_given_up(
    carrying: &Carrying,
    lease: &Lease,
    limit: usize,
) -> Result<Option<usize>, StoreError> {
    let store = &carrying.hosting.store;
    let Some(now) = time_to_give_up(carrying).await? else {
        return Ok(None);
    };
    let given_up = store.spaces_given_up(lease.shard, now, limit);
    let given_up = carrying.read(given_up).await?;
    let mut count = 0;
    for space in &given_up {
        let begun = store.begin_deleting_given_up(lease, space, now);
        // One that fails holds up no other, and is found again.
        let begun = carrying.write(begun).await;
        count += usize::from(begun.unwrap_or(false));
    }
    Ok(Some(count))
}

/// Spaces of a shard, at most `limit`, that are held for their `sys.*` alone and have others that nobody
/// asks for any more.
///
/// # Errors
/// The store's.
pub(crate) async fn spaces_to_narrow(
    carrying: &Carrying,
    lease: &Lease,
    limit: usize,
) -> Result<Vec<ContentId>, StoreError> {
    let Some(now) = time_to_give_up(carrying).await? else {
        return Ok(Vec::new());
    };
    let store = &carrying.hosting.store;
    let found = store.spaces_to_narrow(lease.shard, now, limit);
    carrying.read(found).await
}

/// Removes some of those others. True once there are none.
///
/// # Errors
/// The store's.
pub(crate) async fn narrow(
    carrying: &Carrying,
    lease: &Lease,
    space: &ContentId,
) -> Result<bool, StoreError> {
    let Some(now) = time_to_give_up(carrying).await? else {
        return Ok(true);
    };
    let store = &carrying.hosting.store;
    carrying.write(store.narrow(lease, space, now)).await
}
