//! The database as open spaces use it: loading, reads and commits.

use std::sync::Arc;

use engine::{Judge, StoreFailure};
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_sync::close::Close;
use rows::{Batch, OpenedSpace, RowQuery, RowSet, StoredVersion};
use store::{Lease, Store, StoreError};
use tokio::sync::Semaphore;
use tracing::Span;

use crate::batcher::{Batcher, Cost};
use crate::database::{parse_constitution, to_store_failure};
use crate::hosting::{HostingContext, PassApplier};
use crate::scheduling::{FairSemaphore, Submitter};

/// Why a space was not opened.
#[derive(Clone, Copy)]
pub(super) enum Rejection {
    /// The front-end holds the handshake and retries.
    NotOwner,
    Refused(Close),
}

impl From<Close> for Rejection {
    fn from(close: Close) -> Rejection {
        Rejection::Refused(close)
    }
}

impl From<StoreError> for Rejection {
    fn from(error: StoreError) -> Rejection {
        match error {
            StoreError::Unavailable(_) | StoreError::Aborted(_) | StoreError::Fenced => {
                Rejection::NotOwner
            }
            _ => Close::CouldNotOpen.into(),
        }
    }
}

/// The initial state of a space's task.
pub(super) struct LoadedSpace {
    /// The stored state, without the access versions.
    pub(super) stored: OpenedSpace,
    /// Write permissions according to the access versions.
    pub(super) judge: Judge,
    /// The key that readers of a private space must prove.
    pub(super) read_key: Option<Did>,
}

/// Adds grouped reads and commits, fair bulk reads and pass processing to the store.
pub(crate) struct SpaceStorage {
    store: Arc<Store>,
    batcher: Batcher,
    bulk_reads: FairSemaphore,
    loads: Semaphore,
    /// `None` if the host does not offer subscriptions.
    passes: Option<Arc<PassApplier>>,
    hosting: Option<Arc<HostingContext>>,
}

impl SpaceStorage {
    pub(crate) fn new(
        store: Arc<Store>,
        batcher: Batcher,
        max_reads: usize,
        passes: Option<Arc<PassApplier>>,
        hosting: Option<Arc<HostingContext>>,
    ) -> SpaceStorage {
        SpaceStorage {
            store,
            batcher,
            bulk_reads: FairSemaphore::new(max_reads),
            loads: Semaphore::new(max_reads.max(1)),
            passes,
            hosting,
        }
    }

    /// For small reads, which need no permit.
    pub(super) fn store(&self) -> &Store {
        &self.store
    }

    /// Loads a space. `lease` predates the first read, so the result is current for as long as it
    /// lasts.
    pub(super) async fn load(
        &self,
        space: ContentId,
        lease: Lease,
    ) -> Result<LoadedSpace, Rejection> {
        let settled = self.batcher.settle_space(lease.shard, space).await;
        settled.map_err(|_| Close::CouldNotOpen)?;
        let permit = self.loads.acquire().await;
        let read_policy = self.store.read_policy(&space).await?;
        let read_key = read_policy.ok_or(Close::NotAReader)?.read_key;
        let stored = self.store.open_space(&space).await?;
        drop(permit);
        let mut stored = stored.ok_or(Close::NotAReader)?;
        if stored.policy.is_carry_space
            && let Some(passes) = &self.passes
        {
            // Apply passes first: a peer whose sums match assumes that its passes are in effect.
            passes.apply(lease, space).await?;
        }
        let constitution = parse_constitution(space, &stored.constitution).ok_or_else(|| {
            tracing::error!("a space's stored constitution is invalid");
            Close::CouldNotOpen
        })?;
        // Replaying a long history would block the runtime.
        let access = std::mem::take(&mut stored.access);
        let judge = tokio::task::spawn_blocking(move || Judge::open(constitution, &access));
        let judge = judge.await.map_err(|error| {
            tracing::error!(%error, "a space's history could not be replayed");
            Close::CouldNotOpen
        })?;
        let judge = judge.map_err(|error| {
            tracing::error!(%error, "a space could not be opened");
            Close::CouldNotOpen
        })?;
        Ok(LoadedSpace {
            stored,
            judge,
            read_key,
        })
    }

    /// Reads rows, together with those of other spaces if the query is small.
    pub(super) async fn read(
        &self,
        space: ContentId,
        query: RowQuery,
        cost: Cost,
    ) -> Result<RowSet, StoreFailure> {
        self.batcher.read(space, query, cost).await
    }

    /// Commits a batch. If it `has_passes`, they are applied before the engine can acknowledge it.
    pub(super) async fn commit(
        &self,
        lease: Lease,
        space: ContentId,
        batch: Arc<Batch>,
        cost: Cost,
        has_passes: bool,
        span: Span,
    ) -> Result<(), StoreFailure> {
        // The store may queue every pass of the space.
        let cost = if has_passes { Cost::Unbounded } else { cost };
        let outcome = self.batcher.commit(lease, space, batch, cost, span).await;
        // A commit that reported failure may have succeeded.
        if has_passes && let Some(passes) = &self.passes {
            passes.apply_with_retry(lease, space).await;
        }
        outcome
    }

    /// Reads versions of the submitter's space under a bulk read permit.
    pub(super) async fn versions(
        &self,
        from: Submitter,
        ids: &[ContentId],
        max_bytes: usize,
    ) -> Result<Vec<StoredVersion>, StoreFailure> {
        let _permit = self.bulk_reads.acquire(from, ids.len()).await;
        let versions = self.store.versions(&from.space, ids, max_bytes).await;
        versions.map_err(to_store_failure)
    }

    /// The next versions whose files are withheld.
    pub(super) async fn withheld_versions(
        &self,
        space: ContentId,
        after: Option<ContentId>,
        max: usize,
        max_bytes: usize,
    ) -> Result<Vec<StoredVersion>, StoreFailure> {
        let ids = self
            .store
            .withheld_versions(&space, after.as_ref(), max)
            .await;
        let ids = ids.map_err(to_store_failure)?;
        if ids.is_empty() {
            return Ok(Vec::new());
        }
        self.versions(Submitter::host(space), &ids, max_bytes).await
    }

    /// The bytes that a space may still add; `None` if unlimited.
    pub(super) async fn remaining_quota(
        &self,
        space: &ContentId,
    ) -> Result<Option<u64>, StoreError> {
        match &self.hosting {
            Some(hosting) => hosting.remaining_quota(space).await,
            None => Ok(None),
        }
    }
}
