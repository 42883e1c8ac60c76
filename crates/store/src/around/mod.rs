//! Store middleware, for metrics, outage tracking and fault injection.

mod forward;

use std::sync::Arc;

use crate::{Store, StoreError};

/// A class of [`Step`], ordered so that a success implies that the earlier classes work too.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum StepKind {
    /// A read.
    Read,
    /// Acquiring, renewing or releasing a lease.
    Lease,
    /// Recording the bucket's contents.
    Segment,
    /// Changing a space's row.
    Space,
    /// Writing versions.
    Commit,
}

/// A call of a [`Store`] or [`ClusterStore`](crate::ClusterStore) method.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Step {
    /// The class of the method.
    pub kind: StepKind,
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
pub trait Around: Send + Sync + 'static {
    /// Wraps a [`Step`].
    fn around<T: Send>(
        &self,
        step: Step,
        answer: impl Future<Output = Answer<T>> + Send,
    ) -> impl Future<Output = Answer<T>> + Send;

    /// Wraps a [`Call`]. Passes it through by default.
    fn around_call<T: Send>(
        &self,
        _call: Call,
        answer: impl Future<Output = Answer<T>> + Send,
    ) -> impl Future<Output = Answer<T>> + Send {
        answer
    }
}

/// The result of a store method.
pub type Answer<T> = Result<T, StoreError>;

/// A store with middleware. It implements the same store traits as `S`.
pub struct StoreAround<A, S: ?Sized = dyn Store> {
    /// The wrapped store.
    pub store: Arc<S>,
    /// The middleware.
    pub around: A,
}
