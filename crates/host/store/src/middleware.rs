//! Hooks around every store operation, for metrics, outage tracking and fault injection.

use async_trait::async_trait;
use futures::future::BoxFuture;

use crate::error::StoreResult;

/// The class of an operation, for outage tracking. The classes are ordered: if an operation succeeds,
/// operations of all earlier classes are assumed to work too.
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

/// The rest of a middleware chain: the inner middleware and the operation itself. The operation starts
/// when this future is first polled. The future yields only success or failure; the operation's value is
/// passed to the caller separately.
pub type Next<'a> = BoxFuture<'a, StoreResult<()>>;

/// A hook installed with [`Store::with_middleware`](crate::Store::with_middleware).
#[async_trait]
pub trait Middleware: Send + Sync + 'static {
    /// Wraps one operation. Must return an error unless `next` succeeded.
    async fn call(&self, operation: Operation, next: Next<'_>) -> StoreResult<()>;
}
