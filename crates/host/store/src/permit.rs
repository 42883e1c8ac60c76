//! Decides what the host may do while its database is in doubt.
//!
//! After a restore or a rollback, the database can lack a payment, a pass or a whole subscription.
//! A caller therefore asks [`Store::permit`] before it reports, charges, notifies, changes or
//! deletes. The table is in `Purpose::blockers`, and `docs/design/store.md` summarizes it.

use std::marker::PhantomData;

use billing::time::MAX_CLOCK_SKEW_SECONDS;
use minca_hosting::subscription::SubscriptionId;
use minca_record::content_id::ContentId;

use crate::error::{StoreFuture, StoreResult};
use crate::middleware::Operation;
use crate::model::{BACKSTOP_PROGRESS, RecordKey, RecordKind, Shard};
use crate::sql::operations::{backup::deferrals, hosting::references};
use crate::{ClockStatus, Store};

/// The longest time for which a backlog of unprocessed passes delays the deletion of spaces, in
/// seconds. Passes are processed in order, so the passes that began the backlog are expected to be
/// done after this time. Without the limit, one account that keeps writing passes could block all
/// deletions.
const MAX_BACKLOG_SECONDS: u64 = 60 * 60;

const IS_RESTORING: &str = "SELECT EXISTS (SELECT 1 FROM host_properties WHERE name = 'restoring')";

const UNVERIFIED: &str = "this process has not reached the bucket since it started, so its \
    database may be out of date: restore its access to the bucket";
const RESTORING: &str = "a restore is running, so the subscribers, their ledgers and their spaces \
    are not all known yet: try again when it has finished";
const DEFERRED: &str = "the restore of this data waits for an object that is damaged, or that the \
    bucket fails to read: `holdfast doctor` prints its key";

/// What a caller is about to do.
#[derive(Clone, Copy, Debug)]
pub enum Purpose {
    /// Export the books, or another table of all subscriptions.
    ReportTotals,
    /// Export an account.
    ReportAccount,
    /// Show a subscription or its ledger without a warning.
    ReportSubscription(SubscriptionId),
    /// Trust a ledger without merging its backup first.
    ReportBalance,
    /// Say that a subscription has ended or does not exist, without reading its backup.
    ReportAbsence,
    /// Lower a subscription's rate, because it seems to store less.
    ChargeLess(SubscriptionId),
    /// Put changed prices and terms in force, or change the closing date.
    ChargeNewPrices,
    /// Add an operator's credit or deduction, which could repeat an entry that is still missing.
    Credit(SubscriptionId),
    /// Give a notice, end a service or cancel a monthly payment.
    Notify(SubscriptionId),
    /// Accept a request that changes data, credit a transfer, or maintain the bucket.
    Change,
    /// Delete tenants' data.
    Delete(Deletion),
    /// Rely on one subscription's rows, for any of the above.
    UseSubscription(SubscriptionId),
    /// Rely on one space's rows, for any of the above.
    UseSpace(ContentId),
}

/// What a caller is about to delete.
#[derive(Clone, Copy, Debug)]
pub enum Deletion {
    /// Subscriptions and references whose notices are due by this reading of the clock.
    Sweep(ClockStatus),
    /// Spaces and versions whose retention has ended by this reading of the clock.
    Expiry(ClockStatus),
    /// A subscription and its spaces, or an address, at an operator's request.
    Erasure,
    /// As part of an erasure, a space that may have other members.
    SharedSpace,
    /// A shard's unreferenced files, and its spaces that are already marked for deletion.
    Garbage(Shard),
}

/// A state in which the database may mislead. The message gives an operator the cause.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Doubt {
    #[error("{UNVERIFIED}")]
    Unverified,
    #[error("the database was rolled back")]
    RolledBack,
    /// From the start of a restore until [`are_references_known`].
    #[error("{RESTORING}")]
    Restoring,
    /// The backstop may still merge ledger entries, and records that a stale listing hid.
    #[error("{RESTORING}")]
    Backstop,
    #[error("a hosted space that is not deferred waits for its restore")]
    SpacesToRestore,
    #[error("a space of the shard waits for its restore")]
    ShardToRestore(Shard),
    #[error("a hosted space that is not deferred waits for its restore, or has unprocessed passes")]
    PendingPasses,
    /// See [`are_references_known`].
    #[error("a space that looks unreferenced may have a reference")]
    UnknownReferences { now: u64 },
    #[error("no subscription references a restored space, so a subscription may be missing")]
    UnclaimedSpaces,
    #[error("the clocks or the processes' settings disagree")]
    UnreliableDates { skew: u64 },
    #[error("{DEFERRED}")]
    DeferredRecords,
    /// The subscription, its ledger or its carry space is deferred.
    #[error("{DEFERRED}")]
    DeferredSubscription(SubscriptionId),
    /// The ledger lacks an entry whose backup is damaged. Only an operator can end this state, so
    /// it holds back no service, charge or deletion.
    #[error("{DEFERRED}")]
    DamagedLedger(SubscriptionId),
    #[error("{DEFERRED}")]
    DeferredSpace(ContentId),
    #[error("a deferred account may reference any space")]
    DeferredPasses,
}

impl Purpose {
    /// The states that block this purpose, in the order in which they are checked. A deferral comes
    /// after the restore that could still begin it.
    fn blockers(self) -> Vec<Doubt> {
        use {Deletion::*, Doubt::*, Purpose::*};

        let by_date = |clock: ClockStatus| {
            let references = UnknownReferences {
                now: clock.trusted(),
            };
            let dates = UnreliableDates { skew: clock.skew() };
            vec![Unverified, references, Restoring, dates]
        };
        match self {
            ReportTotals => vec![Unverified, Backstop, DeferredRecords],
            ReportAccount | Delete(Erasure) => vec![Unverified, Restoring, Backstop],
            ReportSubscription(id) => [vec![Unverified, Backstop], Credit(id).blockers()].concat(),
            ReportBalance => vec![Backstop],
            ReportAbsence => vec![Unverified, RolledBack, Restoring, UnclaimedSpaces],
            ChargeLess(id) => vec![SpacesToRestore, DeferredSubscription(id)],
            ChargeNewPrices => vec![Unverified, RolledBack, Restoring],
            Credit(id) => vec![DeferredSubscription(id), DamagedLedger(id)],
            Notify(id) => vec![Restoring, DeferredSubscription(id)],
            Change => vec![Unverified],
            // A deferral can last for ever, so the sweep skips only the deferred subscriptions.
            Delete(Sweep(clock)) => by_date(clock),
            Delete(Expiry(clock)) => [by_date(clock), vec![DeferredPasses]].concat(),
            Delete(SharedSpace) => vec![DeferredPasses],
            // A version that is not yet restored may reference a file (08 §15). `Restoring` does
            // not count, because a host without hosting never ends it.
            Delete(Garbage(shard)) => vec![Unverified, ShardToRestore(shard)],
            UseSubscription(id) => vec![DeferredSubscription(id)],
            UseSpace(space) => vec![DeferredSpace(space)],
        }
    }
}

impl From<Deletion> for Purpose {
    fn from(deletion: Deletion) -> Purpose {
        Purpose::Delete(deletion)
    }
}

/// Shows that [`Store::permit`] has allowed a `P`. Use it for one run of a job, and never store it.
#[derive(Clone, Copy, Debug)]
pub struct Permit<P>(PhantomData<P>);

/// Required by every operation that deletes subscriptions, spaces, versions or files.
pub type DeletionPermit = Permit<Deletion>;

impl DeletionPermit {
    /// For the tests of the deleting operations themselves.
    pub const FOR_TESTS: DeletionPermit = Permit(PhantomData);
}

impl Store {
    /// Returns a permit for `purpose`, or the first state that blocks it.
    pub async fn permit<P>(&self, purpose: P) -> StoreResult<Result<Permit<P>, Doubt>>
    where
        P: Into<Purpose>,
    {
        for doubt in purpose.into().blockers() {
            if self.has(doubt).await? {
                return Ok(Err(doubt));
            }
        }
        Ok(Ok(Permit(PhantomData)))
    }

    /// Returns the unfinished phases of a restore, for display. To decide, use [`Store::permit`].
    pub async fn restore_phases(&self) -> StoreResult<Vec<Doubt>> {
        use Doubt::{Backstop, PendingPasses, Restoring, SpacesToRestore};

        let mut phases = Vec::new();
        for phase in [Restoring, Backstop, SpacesToRestore, PendingPasses] {
            phases.extend(self.has(phase).await?.then_some(phase));
        }
        Ok(phases)
    }

    fn has(&self, doubt: Doubt) -> StoreFuture<'_, bool> {
        let op = Operation::new("permit", "recovery");
        let ask = move |sql: &'static str| self.run(op, self.read_one::<bool>(sql, &[]));
        Box::pin(async move {
            Ok(match doubt {
                Doubt::Unverified => self.detector().is_unverified(),
                Doubt::RolledBack => self.detector().has_tripped(),
                Doubt::Restoring => ask(IS_RESTORING).await?,
                Doubt::Backstop => self.host_property(BACKSTOP_PROGRESS).await?.is_some(),
                Doubt::SpacesToRestore => !ask(references::IS_RESTORE_COMPLETE).await?,
                Doubt::ShardToRestore(shard) => !self.spaces_to_restore(shard, 1).await?.is_empty(),
                Doubt::PendingPasses => !ask(references::ARE_REFERENCES_CURRENT).await?,
                Doubt::UnknownReferences { now } => !are_references_known(self, now).await?,
                Doubt::UnclaimedSpaces => self.has_unclaimed_spaces().await?,
                Doubt::UnreliableDates { skew } => {
                    let cluster = self.cluster_snapshot().await?;
                    skew > MAX_CLOCK_SKEW_SECONDS || !cluster.differing_settings().is_empty()
                }
                Doubt::DeferredRecords => !self.deferred_records(1).await?.is_empty(),
                Doubt::DeferredSubscription(id) => {
                    let key = RecordKey::subscription(&id).to_string();
                    let sql = deferrals::IS_SUBSCRIPTION_DEFERRED;
                    self.run(op, self.read_one(sql, &[&id, &key])).await?
                }
                Doubt::DamagedLedger(id) => {
                    let ledger = RecordKey::new(RecordKind::LedgerEntry, id);
                    let (start, end) = (format!("{ledger}/"), format!("{ledger}0"));
                    let sql = deferrals::HAS_RECORD_BETWEEN;
                    self.run(op, self.read_one(sql, &[&start, &end])).await?
                }
                Doubt::DeferredSpace(space) => self.deferred_space(&space).await?.is_some(),
                Doubt::DeferredPasses => ask(deferrals::MAY_HIDE_REFERENCES).await?,
            })
        })
    }
}

/// Whether the references to spaces are known, so that a restore can end. Two conditions must hold.
/// Neither a space's restore nor the backstop may be pending. Also, either no pass waits to be
/// processed, or passes have been waiting without a break for at least an hour. `now` is the
/// retention clock's reading.
pub async fn are_references_known(store: &Store, now: u64) -> StoreResult<bool> {
    let is_restored =
        !(store.has(Doubt::SpacesToRestore).await? || store.has(Doubt::Backstop).await?);
    let has_backlog = is_restored && store.has(Doubt::PendingPasses).await?;
    let since = store.track_pass_backlog(has_backlog.then_some(now)).await?;
    Ok(is_restored && since.is_none_or(|since| now.saturating_sub(since) >= MAX_BACKLOG_SECONDS))
}
