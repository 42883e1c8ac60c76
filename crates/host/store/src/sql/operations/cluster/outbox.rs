//! Adds rows to the outbox, in the transaction that changes how spaces are hosted.

use minca_hosting::subscription::SubscriptionId;
use minca_record::content_id::ContentId;

use crate::error::StoreResult;
use crate::model::ChangeKind;
use crate::sql::transaction::Transaction;

const ENQUEUE: &str = "INSERT INTO outbox (shard, space, kind)
    SELECT shard, id, $2 FROM spaces WHERE id = ANY ($1)";

const TAG_DETACHED: &str = "INSERT INTO outbox (shard, space, kind, detached_by)
    SELECT DISTINCT shard, space, 0, $2 FROM outbox WHERE space = ANY ($1)";

/// Adds an outbox row of the given kind for each of `spaces`.
pub(in crate::sql) async fn enqueue(
    tx: &mut Transaction<'_>,
    spaces: &[ContentId],
    kind: ChangeKind,
) -> StoreResult<()> {
    if !spaces.is_empty() {
        tx.execute(ENQUEUE, &[&spaces, &(kind as i16)]).await?;
    }
    Ok(())
}

/// Tags the pending changes of `spaces` with the subscription that has just detached them. The
/// subscription no longer references the spaces, so without the tag its [`Scope`](crate::Scope) would not
/// cover those changes.
pub(in crate::sql) async fn tag_detached(
    tx: &mut Transaction<'_>,
    spaces: &[ContentId],
    subscription: &SubscriptionId,
) -> StoreResult<()> {
    tx.execute(TAG_DETACHED, &[&spaces, subscription]).await?;
    Ok(())
}
