//! The database as open spaces use it: loading, reads and commits.

use std::sync::Arc;

use backup::HistoryError;
use engine::{Judge, StoreFailure, memory_to_open};
use minca_record::content_id::ContentId;
use minca_sync::close::Close;
use rows::{
    Batch, IngestMode, IngestPolicy, LoadSize, OpenedSpace, RowQuery, RowSet, StoredVersion,
};
use store::{
    Bounded, CarrySpaceState, Lease, SMALL_CONSTITUTION_BYTES, SpaceBatch, Store, StoreError,
};
use tracing::Span;

use crate::accounts::{Accounts, PeerMeter, SpaceAccount, Urgency};
use crate::batcher::{Batcher, Cost};
use crate::damage::{Damage, DamageQueue};
use crate::database::{GroupedReader, to_store_failure};
use crate::history::HistoryLoader;
use crate::hosting::PassApplier;
use crate::scheduling::{FairSemaphore, Submitter};

/// The most bytes of versions that are read at a time for a peer that is limited to the minimum
/// rate. At that rate, this amount can be sent before the peer's request times out.
const SLOWED_READ_BYTES: usize = 64 << 10;

/// The size of the largest batch that the space's own task encodes for the database, in bytes.
/// Encoding a batch of this size takes less time than handing it to the CPU pool.
const MAX_INLINE_PACK_BYTES: u64 = 16 << 10;
const PACKED_BYTES_PER_MICRO: u64 = 100;

/// The most spaces that one statement measures.
const MAX_MEASURED_GROUP: usize = 128;

/// The most memory, in bytes, that a space may need to be loaded together with other spaces. The
/// limit is below the size at which an access history is loaded in pages.
const MAX_SMALL_SPACE_BYTES: usize = 512 << 10;

/// A statement that loads small spaces takes no more of them once they need this many bytes.
const MAX_LOADED_GROUP_BYTES: usize = 4 << 20;

/// Why a space was not opened.
#[derive(Clone, Copy)]
pub(super) enum Rejection {
    /// This worker does not own the space's shard, or cannot serve the space at the moment. The
    /// front-end holds the handshake and retries.
    NotOwner,
    /// The space would need more memory than any one space may use.
    TooLarge,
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

/// A space whose size and payers are known.
pub(super) struct MeasuredSpace {
    pub(super) account: Arc<SpaceAccount>,
    pub(super) size: LoadSize,
    /// Whether the space can be loaded together with other spaces.
    is_small: bool,
}

/// The initial state of a space's task.
pub(super) struct LoadedSpace {
    /// The space's stored state. The versions of the access history have been taken out to build
    /// `judge`.
    pub(super) stored: OpenedSpace,
    /// Decides write permissions according to the space's access history.
    pub(super) judge: Judge,
}

/// The store as open spaces use it. This type groups small loads, reads and commits across spaces,
/// shares large loads and reads fairly between submitters, and applies the passes of carry spaces.
pub(crate) struct SpaceStorage {
    store: Arc<Store>,
    batcher: Batcher,
    bulk_reads: FairSemaphore,
    small_sizes: GroupedReader<ContentId, Option<Bounded<LoadSize>>>,
    small_loads: GroupedReader<ContentId, Option<OpenedSpace>>,
    carry_states: GroupedReader<ContentId, Option<CarrySpaceState>>,
    /// Limits the concurrent statements that measure or load one large space.
    large_loads: FairSemaphore,
    accounts: Arc<Accounts>,
    histories: Arc<HistoryLoader>,
    /// Applies the passes of carry spaces. `None` if the host does not offer subscriptions.
    passes: Option<Arc<PassApplier>>,
    damage: DamageQueue,
}

impl SpaceStorage {
    pub(crate) fn new(
        store: Arc<Store>,
        batcher: Batcher,
        max_reads: usize,
        accounts: Arc<Accounts>,
        histories: Arc<HistoryLoader>,
        passes: Option<Arc<PassApplier>>,
        damage: DamageQueue,
    ) -> SpaceStorage {
        SpaceStorage {
            small_sizes: GroupedReader::start(&store, Store::small_load_sizes, MAX_MEASURED_GROUP),
            small_loads: GroupedReader::start(&store, Store::open_spaces, MAX_LOADED_GROUP_BYTES),
            carry_states: GroupedReader::start(
                &store,
                Store::carry_space_states,
                MAX_MEASURED_GROUP,
            ),
            store,
            batcher,
            bulk_reads: FairSemaphore::new(max_reads, accounts.index()),
            large_loads: FairSemaphore::new(max_reads, accounts.index()),
            accounts,
            histories,
            passes,
            damage,
        }
    }

    /// Reports suspected damage to the repair job.
    pub(super) fn report(&self, space: ContentId, damage: Damage) {
        self.damage.trigger((space, damage));
    }

    /// Converts the error of a store read into the failure type that the engine takes. If the error
    /// is corrupt data, also reports the space to the repair job.
    pub(super) fn failure(&self, space: ContentId, error: StoreError) -> StoreFailure {
        if let StoreError::Corrupt(_) = error {
            self.report(space, Damage::CorruptRows);
        }
        to_store_failure(error)
    }

    /// Returns the store itself, for small reads that need not wait in the fair queue for large
    /// reads.
    pub(super) fn store(&self) -> &Store {
        &self.store
    }

    /// Reads a space's payers and the amount of data to load. The caller must have obtained `lease`
    /// before this call. No other worker can write to the space while the lease lasts, so no other
    /// worker's commit can make the result outdated.
    pub(super) async fn measure(
        &self,
        space: ContentId,
        lease: Lease,
    ) -> Result<MeasuredSpace, Rejection> {
        let settled = self.batcher.settle_space(lease.shard, space).await;
        settled.map_err(|_| Close::CouldNotOpen)?;

        let (size, account) = tokio::join!(
            self.small_sizes.read(space, 1),
            SpaceAccount::open(&self.accounts, space)
        );
        let (size, is_small) = match size?.ok_or(Close::NotAReader)? {
            Bounded::Within(size) => (size, memory_to_open(&size) <= MAX_SMALL_SPACE_BYTES),
            Bounded::TooLarge => {
                let _permit = self.large_loads.acquire(Submitter::host(space), 1).await;
                let size = self.store.load_size(&space).await?;
                (size.ok_or(Close::NotAReader)?, false)
            }
        };

        if size.is_deferred {
            return Err(Close::CouldNotOpen.into());
        }
        if size.is_damaged {
            self.report(space, Damage::MissingRows);
            return Err(Rejection::NotOwner);
        }
        Ok(MeasuredSpace {
            account: account?,
            size,
            is_small,
        })
    }

    /// Loads a space for which memory is reserved.
    pub(super) async fn load(
        &self,
        measured: &MeasuredSpace,
        lease: Lease,
    ) -> Result<LoadedSpace, Rejection> {
        let account = &measured.account;
        let size = &measured.size;
        let space = account.space();
        let bytes = memory_to_open(size);
        let stored = if measured.is_small {
            let weight = bytes + SMALL_CONSTITUTION_BYTES;
            self.small_loads.read(space, weight).await
        } else {
            let cost = 1 + bytes / 65_536;
            let _permit = self.large_loads.acquire(Submitter::host(space), cost).await;
            self.histories.read(account, size).await
        };
        if let Err(StoreError::Corrupt(_)) = stored {
            self.report(space, Damage::CorruptRows);
        }
        let mut stored = stored?.ok_or(Close::NotAReader)?;

        if stored.policy.is_carry_space || stored.policy.mode == IngestMode::SystemOnly {
            self.prepare_carry_space(account, stored.policy, lease)
                .await?;
        }

        let judge = match self.histories.replay(account, size, &mut stored).await {
            Ok(judge) => judge,
            Err(HistoryError::Store(error)) => return Err(error.into()),
            Err(error) => {
                tracing::error!(%error, "a space could not be opened");
                if matches!(error, HistoryError::Corrupt) {
                    self.report(space, Damage::CorruptRows);
                }
                return Err(Close::CouldNotOpen.into());
            }
        };
        Ok(LoadedSpace { stored, judge })
    }

    /// Measures a carry space for its size limit, and applies its pending passes.
    async fn prepare_carry_space(
        &self,
        account: &SpaceAccount,
        policy: IngestPolicy,
        lease: Lease,
    ) -> Result<(), Rejection> {
        let space = account.space();
        let state = self.carry_states.read(space, 1).await?;
        let state = state.ok_or(Close::NotAReader)?;

        if policy.mode == IngestMode::SystemOnly {
            match state.bytes_used {
                Some(bytes) => account.set_carry_space_size(bytes),
                None => {
                    account.measure_carry_space().await?;
                }
            }
        }

        if policy.is_carry_space
            && state.has_changed_passes
            && let Some(passes) = &self.passes
        {
            // Apply pending passes before any peer is admitted. A peer that finds itself level with
            // the host assumes that its passes are in effect.
            passes.apply(lease, space).await?;
        }
        Ok(())
    }

    /// Reads rows, together with those of other spaces if the query is small.
    pub(super) async fn read(
        &self,
        space: ContentId,
        query: RowQuery,
        cost: Cost,
    ) -> Result<RowSet, StoreFailure> {
        let rows = self.batcher.read(space, query, cost).await?;
        if !rows.damaged.is_empty() {
            self.report(space, Damage::CorruptRows);
        }
        Ok(rows)
    }

    /// Commits a batch. If `has_passes` is set, the batch's passes are applied before this method
    /// returns, and so before the engine acknowledges the batch.
    pub(super) async fn commit(
        &self,
        lease: Lease,
        account: &Arc<SpaceAccount>,
        batch: Arc<Batch>,
        cost: Cost,
        has_passes: bool,
        span: Span,
    ) -> Result<(), StoreFailure> {
        // A batch that changes passes may be expensive, because the store may mark every pass of
        // the space as pending.
        let cost = if has_passes { Cost::Unbounded } else { cost };

        let space = account.space();
        let bytes = batch.bytes();
        let pack = move || SpaceBatch::new(space, batch);
        let batch = if bytes <= MAX_INLINE_PACK_BYTES {
            pack()
        } else {
            let packed = self
                .histories
                .run(account, bytes / PACKED_BYTES_PER_MICRO, pack);
            packed.await.ok_or(StoreFailure::Unavailable)?
        };

        let outcome = self.batcher.commit(lease, batch, cost, span).await;
        if outcome == Err(StoreFailure::Conflict) {
            // A conflict may mean that the counter that numbers the space's version rows is
            // damaged. Every new row would then get a number that is already in use, and every
            // commit would fail with a conflict. Have the repair job check the space.
            self.report(space, Damage::MissingRows);
        }

        // Apply the passes even after an error, because a commit that reported failure may have
        // succeeded.
        if has_passes && let Some(passes) = &self.passes {
            passes.apply_with_retry(lease, space).await;
        }
        outcome
    }

    /// Reads versions to send to a peer. If the peer is limited to the minimum rate, reads fewer
    /// versions and returns them only once that rate allows them to be sent. If `meter` is `None`,
    /// the peer has left and nothing is read.
    pub(super) async fn versions_for_peer(
        self: Arc<Self>,
        from: Submitter,
        ids: Vec<ContentId>,
        max_bytes: usize,
        meter: Option<Arc<PeerMeter>>,
    ) -> Result<Vec<StoredVersion>, StoreFailure> {
        let Some(meter) = meter else {
            return Ok(Vec::new());
        };

        let ids: Arc<[ContentId]> = ids.into();
        let read = async |max_bytes| {
            let storage = Arc::clone(&self);
            let ids = Arc::clone(&ids);
            // Read in a separate task. The read holds one of a limited number of permits, and if it
            // ran in a busy space's task, it would keep that permit for as long as the task did not
            // poll it.
            let read = tokio::spawn(async move { storage.versions(from, &ids, max_bytes).await });
            read.await.unwrap_or(Err(StoreFailure::Unavailable))
        };

        if !meter.is_slowed() {
            return read(max_bytes).await;
        }

        let mut versions = Some(read(SLOWED_READ_BYTES).await?);
        let bytes: usize = versions
            .iter()
            .flatten()
            .map(StoredVersion::stored_bytes)
            .sum();
        let is_system = |version: &StoredVersion| version.collection.starts_with("sys.");
        let urgency = if versions.iter().flatten().all(is_system) {
            Urgency::Urgent
        } else {
            Urgency::of_size(bytes as u64)
        };

        // Drop a large result while waiting for the minimum rate, and read it again afterwards, to
        // save memory.
        versions.take_if(|_| bytes > 2 * SLOWED_READ_BYTES);
        match (meter.pay(bytes as u64, urgency).await, versions) {
            (false, _) => Ok(Vec::new()),
            (true, Some(versions)) => Ok(versions),
            (true, None) => read(SLOWED_READ_BYTES).await,
        }
    }

    /// Reads the versions with these `ids` from the submitter's space. First waits for a permit of
    /// the fair semaphore that limits concurrent large reads.
    async fn versions(
        &self,
        from: Submitter,
        ids: &[ContentId],
        max_bytes: usize,
    ) -> Result<Vec<StoredVersion>, StoreFailure> {
        let _permit = self.bulk_reads.acquire(from, ids.len()).await;
        let versions = self.store.versions(&from.space, ids, max_bytes).await;
        let versions = versions.map_err(|error| self.failure(from.space, error))?;
        if versions.iter().any(StoredVersion::is_damaged) {
            self.report(from.space, Damage::CorruptRows);
        }
        Ok(versions)
    }

    /// Reads the next page of versions whose files are not fetched because the versions did not
    /// stand.
    pub(super) async fn embargoed_versions(
        &self,
        space: ContentId,
        after: Option<ContentId>,
        max: usize,
        max_bytes: usize,
    ) -> Result<Vec<StoredVersion>, StoreFailure> {
        let ids = self
            .store
            .embargoed_versions(&space, after.as_ref(), max)
            .await;
        let ids = ids.map_err(to_store_failure)?;
        if ids.is_empty() {
            return Ok(Vec::new());
        }
        self.versions(Submitter::host(space), &ids, max_bytes).await
    }
}
