//! Store middleware, for metrics, outage tracking and fault injection.

mod forward;

use std::sync::Arc;

use crate::{Store, StoreError};

/// A class of [`Step`], ordered so that a success implies that the earlier classes work too.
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

/// A call of a [`Store`] or [`ClusterStore`](crate::ClusterStore) method.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Operation {
    /// The class of the method.
    pub kind: OperationKind,
    /// The method's name.
    pub name: &'static str,
    /// The `operation` label in metrics.
    pub group: &'static str,
}

/// A call of a method of any other store trait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Call {
    /// The method's name.
    pub name: &'static str,
    /// The `operation` label in metrics.
    pub group: &'static str,
}

/// Middleware. A store method starts when its `answer` is first polled.
pub trait Middleware: Send + Sync + 'static {
    /// Wraps a [`Step`].
    fn call<T: Send>(
        &self,
        step: Operation,
        answer: impl Future<Output = StoreResult<T>> + Send,
    ) -> impl Future<Output = StoreResult<T>> + Send;

    /// Wraps a [`Call`]. Passes it through by default.
    fn around_call<T: Send>(
        &self,
        _call: Call,
        answer: impl Future<Output = StoreResult<T>> + Send,
    ) -> impl Future<Output = StoreResult<T>> + Send {
        answer
    }
}

/// The result of a store method.
pub type StoreResult<T> = Result<T, StoreError>;

/// A store with middleware. It implements the same store traits as `S`.
pub struct InstrumentedStore<A, S: ?Sized = dyn Store> {
    /// The wrapped store.
    pub store: Arc<S>,
    /// The middleware.
    pub middleware: A,
}
