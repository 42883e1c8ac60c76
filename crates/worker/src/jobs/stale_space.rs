//! Restores a space whose segments hold versions that the database lacks.

use bucket::schedule_restore;
use minca_record::content_id::ContentId;
use store::StoreError;
use tokio::sync::oneshot;

use crate::connection::RouterCommand;
use crate::shared::Shared;
use crate::space::DisconnectCause;

/// Returns after one attempt. If that fails, the restore job retries.
pub(crate) async fn restore(shared: &Shared, space: ContentId) -> Result<(), StoreError> {
    tracing::warn!("the bucket holds versions that the database lacks; restoring the space");
    let lease = shared.lease_for(&space).ok_or(StoreError::Fenced)?;
    schedule_restore(&*shared.store, &lease, &space).await?;
    // Both commands fail only during shutdown.
    let (done, closed) = oneshot::channel();
    let cause = DisconnectCause::RestoreNeeded;
    let _ = shared
        .router
        .send(RouterCommand::Disconnect { space, cause, done })
        .await;
    let _ = closed.await;
    shared.queues.restore.scan(lease.shard);
    let (done, restored) = oneshot::channel();
    let _ = shared
        .router
        .send(RouterCommand::Restore { space, done })
        .await;
    let _ = restored.await;
    Ok(())
}
