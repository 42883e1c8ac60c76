//! Backup batches: all queued changes to the spaces' backup state are written in one transaction.
//!
//! A change never waits for more changes to arrive: each batch takes the changes that were queued
//! while the previous batch ran. The caller repeats its change in a separate transaction in two
//! cases: if another transaction has locked the change's space, and if the batch fails with an
//! error that another change may have caused.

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

/// A backup batch takes no more changes once its changes list this many version ids in total. The
/// limit bounds how long the batch keeps its spaces locked.
const MAX_VERSIONS: usize = 10_000;

/// A request and the channel for its outcome. The channel returns the request itself as the error
/// if the caller must repeat the request in a separate transaction.
type QueuedRequest = (Request, oneshot::Sender<Result<Outcome, Request>>);

/// The changes that wait for the next batch. `None` while no task runs batches.
#[derive(Default)]
pub(super) struct BackupBatchQueue(Mutex<Option<Vec<QueuedRequest>>>);

impl BackupBatchQueue {
    /// Queues a request. Returns whether the caller must start the task that runs the batches.
    fn push(&self, waiting: QueuedRequest) -> bool {
        let mut queue = self.0.lock();
        let is_idle = queue.is_none();
        queue.get_or_insert_default().push(waiting);
        is_idle
    }

    /// Takes the requests for the next batch, at most one per space so that they are independent.
    /// Returns `None` if no request is left, and the task that runs the batches must then end.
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

/// Resets the queue if the task that runs the batches panics or is aborted, so that the next change
/// starts a new task.
struct ResetOnDrop<'a>(Option<&'a BackupBatchQueue>);

impl Drop for ResetOnDrop<'_> {
    fn drop(&mut self) {
        if let Some(queue) = self.0 {
            queue.0.lock().take();
        }
    }
}

impl Store {
    /// Queues a change to a space's backup state for the next backup batch, and waits for its
    /// outcome.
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
            // The batches run in their own task, so that cancelling one caller does not fail the
            // other callers.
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

    /// Applies `requests` in one transaction, and returns the outcome of each. An outcome is `None`
    /// if the request's space has no row, or if the row is locked and `lock_policy` is `Skip`.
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
        let mut tx = Transaction::begin(self, TransactionKind::Plain, Some(fence)).await?;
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
