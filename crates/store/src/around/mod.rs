//! Something done around each step of a store: counting it, telling of failures, having it fail.

mod cluster;
mod store;

use std::sync::Arc;

use async_trait::async_trait;

use crate::{ClockState, ClockStore, Store, StoreError};

/// What is asked of a store, the least first: where one is done, those before it can be too.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum StepKind {
    /// Reading.
    Read,
    /// Taking, prolonging or giving back a lease.
    Lease,
    /// Noting what is in the bucket.
    Segment,
    /// Holding a space, or holding it no more.
    Space,
    /// Writing versions.
    Commit,
}

/// A step: one call of [`Store`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Step {
    /// Of what kind it is.
    pub kind: StepKind,
    /// The method of [`Store`].
    pub name: &'static str,
}

impl Step {
    pub(super) fn read(name: &'static str) -> Step {
        let kind = StepKind::Read;
        Step { kind, name }
    }

    pub(super) fn lease(name: &'static str) -> Step {
        let kind = StepKind::Lease;
        Step { kind, name }
    }

    pub(super) fn segment(name: &'static str) -> Step {
        let kind = StepKind::Segment;
        Step { kind, name }
    }

    pub(super) fn space(name: &'static str) -> Step {
        let kind = StepKind::Space;
        Step { kind, name }
    }

    pub(super) fn commit(name: &'static str) -> Step {
        let kind = StepKind::Commit;
        Step { kind, name }
    }
}

/// What is done around each step.
pub trait Around: Send + Sync + 'static {
    /// Takes a step, which begins once `answer` is awaited, and says how it went.
    fn around<T: Send>(
        &self,
        step: Step,
        answer: impl Future<Output = Answer<T>> + Send,
    ) -> impl Future<Output = Answer<T>> + Send;
}

/// How a step went.
pub type Answer<T> = Result<T, StoreError>;

/// A store with something done around each of its steps.
pub struct StoreAround<A> {
    /// The store.
    pub store: Arc<dyn Store>,
    /// What is done around its steps.
    pub around: A,
}

/// Passed through: the job that advances the clock reports its failures.
#[async_trait]
impl<A: Around> ClockStore for StoreAround<A> {
    async fn read_clock(&self) -> Answer<(ClockState, u64)> {
        self.store.read_clock().await
    }

    async fn swap_clock(&self, next: &ClockState) -> Answer<bool> {
        self.store.swap_clock(next).await
    }

    async fn clamp_timestamps(&self, now: i64) -> Answer<()> {
        self.store.clamp_timestamps(now).await
    }
}
