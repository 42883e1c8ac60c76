//! Hooks around every store operation, for metrics, outage tracking and fault injection.

use async_trait::async_trait;
use futures::future::BoxFuture;
use tokio::sync::Semaphore;

use crate::error::StoreResult;

/// The class of an operation, for outage tracking. The classes are ordered: if an operation
/// succeeds, operations of all earlier classes are assumed to work too.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum OperationKind {
    /// Reading rows, without any write.
    Read,
    /// Acquiring, renewing or releasing a lease.
    Lease,
    /// Recording in the database which backups the bucket contains.
    Backup,
    /// Changing a space's row.
    Space,
    /// Writing versions.
    Commit,
}

/// A call of a store method.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Operation {
    /// The method's name.
    pub name: &'static str,
    /// The `operation` label in metrics.
    pub group: &'static str,
    /// The operation's class, if workers use the operation to detect an outage of the database.
    pub kind: Option<OperationKind>,
}

impl Operation {
    pub(crate) fn new(name: &'static str, group: &'static str) -> Operation {
        let kind = None;
        Operation { name, group, kind }
    }

    pub(crate) fn with_kind(self, kind: OperationKind) -> Operation {
        let kind = Some(kind);
        Operation { kind, ..self }
    }
}

/// The rest of a middleware chain: the inner middleware and the operation itself. The operation
/// starts when this future is first polled. The future yields only success or failure; the
/// operation's value is passed to the caller separately.
pub type Next<'a> = BoxFuture<'a, StoreResult<()>>;

/// A hook installed with [`Store::with_middleware`](crate::Store::with_middleware).
#[async_trait]
pub trait Middleware: Send + Sync + 'static {
    /// Wraps one operation. Must return an error unless `next` succeeded.
    async fn call(&self, operation: Operation, next: Next<'_>) -> StoreResult<()>;
}

tokio::task_local! {
    /// Set within an operation that a [`ConcurrencyLimit`] has admitted.
    static ADMITTED: ();
}

/// A middleware that limits the number of concurrent operations. The other operations wait in
/// order, and their timeouts start only when they are admitted. Use it for batch work that would
/// otherwise time out waiting for a connection.
pub struct ConcurrencyLimit(Semaphore);

impl ConcurrencyLimit {
    /// Admits `operations` at a time, and at least one.
    pub fn new(operations: usize) -> ConcurrencyLimit {
        ConcurrencyLimit(Semaphore::new(operations.max(1)))
    }
}

#[async_trait]
impl Middleware for ConcurrencyLimit {
    async fn call(&self, _: Operation, next: Next<'_>) -> StoreResult<()> {
        // A nested operation uses its caller's permit, because waiting for another could deadlock.
        if ADMITTED.try_with(|()| ()).is_ok() {
            return next.await;
        }
        let _permit = self.0.acquire().await;
        ADMITTED.scope((), next).await
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicUsize;
    use std::sync::atomic::Ordering::SeqCst;

    use super::*;

    #[tokio::test]
    async fn the_limit_bounds_operations_and_admits_nested_ones() {
        let limit = ConcurrencyLimit::new(2);
        let operation = Operation::new("test", "test");
        let running = AtomicUsize::new(0);
        let peak = AtomicUsize::new(0);
        let body = || async {
            peak.fetch_max(running.fetch_add(1, SeqCst) + 1, SeqCst);
            tokio::task::yield_now().await;
            limit.call(operation, Box::pin(async { Ok(()) })).await?;
            running.fetch_sub(1, SeqCst);
            Ok(())
        };
        let calls = (0..16).map(|_| limit.call(operation, Box::pin(body())));
        futures::future::try_join_all(calls).await.unwrap();
        assert_eq!(peak.load(SeqCst), 2);
    }
}
