//! Decides whether the host may delete tenants' data now.
//!
//! After a restore, the database can lack what would keep a space or a file. Every operation that
//! deletes subscriptions, spaces, versions or files therefore requires a [`DeletionPermit`].

use minca_hosting::lifecycle::MAX_CLOCK_SKEW_SECONDS;

use crate::Store;
use crate::error::StoreResult;
use crate::model::Shard;
use crate::retention_clock::ClockStatus;

/// The longest time for which a backlog of unprocessed passes delays the deletion of spaces, in
/// seconds. Passes are processed in order, so the passes that began the backlog are expected to be
/// done after this time. Without the limit, one account that keeps writing passes could block all
/// deletions.
const MAX_BACKLOG_SECONDS: u64 = 60 * 60;

/// What a caller is about to delete.
#[derive(Clone, Copy, Debug)]
pub enum Deletion {
    /// Subscriptions and references whose notices are due by this reading of the clock.
    Sweep(ClockStatus),
    /// Spaces and versions whose retention has ended by this reading of the clock.
    Expiry(ClockStatus),
    /// A subscription and its spaces, at an operator's request.
    Erasure,
    /// A shard's unreferenced files, and its spaces that are already marked for deletion.
    Garbage(Shard),
}

/// Shows that [`may_delete`] has allowed a deletion. Use it for one run of a job, and never store
/// it.
#[derive(Clone, Copy, Debug)]
pub struct DeletionPermit(());

impl DeletionPermit {
    /// For the tests of the deleting operations themselves.
    pub const FOR_TESTS: DeletionPermit = DeletionPermit(());
}

/// Returns a permit for `deletion`, or `None` if it must wait.
pub async fn may_delete(store: &Store, deletion: Deletion) -> StoreResult<Option<DeletionPermit>> {
    let is_allowed = match deletion {
        // A deferral can last for ever, so the sweep and an erasure skip only the subscriptions
        // that it concerns.
        Deletion::Sweep(clock) => may_act_on_dates(store, clock).await?,
        // An orphan has no subscription, and may belong to any deferred account.
        Deletion::Expiry(clock) => {
            may_act_on_dates(store, clock).await? && !store.may_deferrals_hide_references().await?
        }
        // An erasure does not wait for single passes or spaces, of which a busy host always has
        // some pending.
        Deletion::Erasure => !is_recovering(store).await?,
        // A version that is not yet restored may reference a file that looks unreferenced (08 §15).
        // The restore of the subscriptions does not count: a host without hosting never ends it.
        Deletion::Garbage(shard) => store.spaces_to_restore(shard, 1).await?.is_empty(),
    };
    Ok(is_allowed.then_some(DeletionPermit(())))
}

/// Whether a date that has passed justifies a deletion: all references are known, the clocks agree,
/// and all processes compute dates from the same settings.
async fn may_act_on_dates(store: &Store, clock: ClockStatus) -> StoreResult<bool> {
    if !are_references_known(store, clock.trusted()).await?
        || clock.skew() > MAX_CLOCK_SKEW_SECONDS
        || store.is_restoring().await?
    {
        return Ok(false);
    }
    let cluster = store.cluster_snapshot().await?;
    Ok(cluster.differing_settings().is_empty())
}

async fn is_recovering(store: &Store) -> StoreResult<bool> {
    Ok(store.is_restoring().await? || store.is_backstop_pending().await?)
}

/// Whether the references to spaces are known, so that a restore can end. Two conditions must hold.
/// Neither a space's restore nor the backstop may be pending. Also, either no pass waits to be
/// processed, or passes have been waiting without a break for at least an hour. `now` is the
/// retention clock's reading.
pub async fn are_references_known(store: &Store, now: u64) -> StoreResult<bool> {
    let is_restored = store.is_restore_complete().await? && !store.is_backstop_pending().await?;
    let has_backlog = is_restored && !store.are_references_current().await?;
    let since = store.track_pass_backlog(has_backlog.then_some(now)).await?;
    Ok(is_restored && since.is_none_or(|since| now.saturating_sub(since) >= MAX_BACKLOG_SECONDS))
}
