//! Hooks around every store operation, for metrics, outage tracking and fault injection.

use async_trait::async_trait;
use futures::future::BoxFuture;

use crate::error::StoreResult;

/// The class of an operation, for outage tracking. The order is such that a success implies that
/// the earlier classes work too.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum OperationKind {
    /// A read.
    Read,
    /// Acquiring, renewing or releasing a lease.
    Lease,
    /// Recording the bucket's contents.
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
    /// Set for the operations by which a worker detects an outage.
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

/// The rest of the chain: the inner middleware and the operation, which starts when this is first
/// polled. The operation's value bypasses the middleware.
pub type Next<'a> = BoxFuture<'a, StoreResult<()>>;

/// A hook installed with [`Store::with_middleware`](crate::Store::with_middleware).
#[async_trait]
pub trait Middleware: Send + Sync + 'static {
    /// Wraps one operation. Must return an error unless `next` succeeded.
    async fn call(&self, operation: Operation, next: Next<'_>) -> StoreResult<()>;
}
