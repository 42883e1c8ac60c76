//! Backup batches: the changes to the backup state that are waiting at one time share a transaction.
//!
//! No change waits for others to arrive. A batch takes those that accumulated during the previous
//! one. A change that cannot take part, because its space is locked or because the batch failed for a
//! reason that may concern another change, is repeated by its caller in a separate transaction.

use std::collections::HashSet;

use minca_record::content_id::ContentId;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::Store;
use super::backend::{Fence, LockPolicy, TransactionKind};
use super::backup_writes::{self, BackupChange, Outcome, Request};
use super::param::column;
use super::transaction::Transaction;
use crate::error::{StoreError, StoreResult};
use crate::middleware::{Operation, OperationKind};
use crate::model::Lease;

/// The number of version ids after which a batch takes no more changes. It bounds how long the spaces
/// of a batch are locked.
const MAX_VERSIONS: usize = 10_000;

/// The reply gives the request back if it must be repeated alone.
type QueuedRequest = (Request, oneshot::Sender<Result<Outcome, Request>>);

/// The changes that wait for the next batch. `None` while no task runs batches.
#[derive(Default)]
pub(super) struct BackupBatchQueue(Mutex<Option<Vec<QueuedRequest>>>);

impl BackupBatchQueue {
    /// Returns whether the caller must start the task.
    fn push(&self, waiting: QueuedRequest) -> bool {
        let mut queue = self.0.lock();
        let is_idle = queue.is_none();
        queue.get_or_insert_default().push(waiting);
        is_idle
    }

    /// Takes at most one change per space, so that they are independent. `None` ends the task.
    fn take(&self) -> Option<Vec<QueuedRequest>> {
        let mut queue = self.0.lock();
        let mut waiting = queue.take()?;
        waiting.retain(|(_, reply)| !reply.is_closed());
        if waiting.is_empty() {
            return None;
        }
        let mut spaces = HashSet::new();
        let mut versions = 0;
        let batch = waiting.extract_if(.., |(request, _)| {
            let joins = versions < MAX_VERSIONS && spaces.insert(request.space);
            versions += request.change.versions();
            joins
        });
        let batch = batch.collect();
        *queue = Some(waiting);
        Some(batch)
    }
}

/// Lets the next change start a new task if this one panics or its runtime ends.
struct ResetOnDrop<'a>(Option<&'a BackupBatchQueue>);

impl Drop for ResetOnDrop<'_> {
    fn drop(&mut self) {
        if let Some(queue) = self.0 {
            queue.0.lock().take();
        }
    }
}

impl Store {
    /// Applies a change in the next batch.
    pub(super) async fn change_backup(
        &self,
        lease: &Lease,
        space: &ContentId,
        change: BackupChange,
    ) -> Outcome {
        let request = Request {
            lease: *lease,
            space: *space,
            change,
        };
        let (reply, outcome) = oneshot::channel();
        if self.backup_batches.push((request, reply)) {
            // In a task, so that a caller that is cancelled does not fail the others.
            tokio::spawn(self.clone().run_backup_batches());
        }
        let aborted = || crate::error::unavailable("the transaction of a backup batch was aborted");
        match outcome.await.map_err(|_| aborted())? {
            Ok(outcome) => outcome,
            Err(request) => {
                let mut outcomes = self
                    .write_backup_batch(&[&request], LockPolicy::Wait)
                    .await?;
                outcomes
                    .pop()
                    .flatten()
                    .unwrap_or(Err(StoreError::NotHosted))
            }
        }
    }

    async fn run_backup_batches(self) {
        let mut reset = ResetOnDrop(Some(&self.backup_batches));
        while let Some(batch) = self.backup_batches.take() {
            let requests = column(&batch, |(request, _)| request);
            let mut outcomes = Vec::new();
            let write = Box::pin(async {
                outcomes = self.write_backup_batch(&requests, LockPolicy::Skip).await?;
                Ok(())
            });
            let operation =
                Operation::new("backup_batch", "backup").with_kind(OperationKind::Backup);
            let error = self.backend.supervise(operation, write).await.err();
            let is_shared = |error: &StoreError| matches!(error, StoreError::Unavailable(_));
            let is_alone = batch.len() == 1;
            let mut outcomes = outcomes.into_iter();
            for (request, reply) in batch {
                let outcome = match &error {
                    Some(error) => (is_alone || is_shared(error)).then(|| Err(error.clone())),
                    None => outcomes.next().flatten(),
                };
                // The caller may have been cancelled.
                let _ = reply.send(outcome.ok_or(request));
            }
        }
        reset.0 = None;
    }

    /// Returns the outcome of each request, or `None` if its space is missing or was skipped.
    async fn write_backup_batch(
        &self,
        requests: &[&Request],
        lock_policy: LockPolicy,
    ) -> StoreResult<Vec<Option<Outcome>>> {
        let mut leases = column(requests, |request| request.lease);
        leases.sort_by_key(|lease| (lease.shard, lease.term));
        leases.dedup();
        let spaces = &column(requests, |request| request.space);
        let fence = Fence {
            leases: &leases,
            spaces,
            lock_policy,
        };
        let inner = self.backend.begin(TransactionKind::Plain, Some(fence));
        let mut tx = Transaction::new(inner.await?, self);
        let locked = tx.fenced_spaces(spaces).await?;
        let is_owned =
            |request: &Request| Some(locked.get(&request.space)?.shard == request.lease.shard);
        let owned = requests
            .iter()
            .filter(|request| is_owned(request) == Some(true));
        let owned: Vec<_> = owned
            .map(|request| (locked[&request.space].space, *request))
            .collect();
        let mut outcomes = backup_writes::apply(&mut tx, &owned).await?.into_iter();
        tx.commit().await?;
        let outcome = |request: &&Request| {
            if is_owned(request)? {
                outcomes.next()
            } else {
                Some(Err(StoreError::Fenced))
            }
        };
        Ok(requests.iter().map(outcome).collect())
    }
}
