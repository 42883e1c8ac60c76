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

/// Tags the pending changes of `spaces` with the subscription that has just detached them. A caller
/// can wait for the outbox rows in a subscription's [`Scope`](crate::Scope), which covers the
/// spaces that the subscription references and the rows with its tag. The subscription no longer
/// references `spaces`, so without the tag that caller would not wait for their changes.
pub(in crate::sql) async fn tag_detached(
    tx: &mut Transaction<'_>,
    spaces: &[ContentId],
    subscription: &SubscriptionId,
) -> StoreResult<()> {
    tx.execute(TAG_DETACHED, &[&spaces, subscription]).await?;
    Ok(())
}
