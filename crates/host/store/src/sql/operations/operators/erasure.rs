//! Erases subscriptions and spaces at an operator's request.
//!
//! An erasure is a decision that lists what it deletes. [`apply`] performs the deletions when the
//! operator makes the decision, and again when a restore finds the decision in the bucket, so no
//! older copy of the data comes back.

use std::collections::{BTreeMap, BTreeSet};

use billing::subscription::Subscription;
use minca_hosting::subscription::SubscriptionId;
use minca_record::content_id::ContentId;
use store_macros::operation;

use super::decisions;
use crate::error::StoreResult;
use crate::model::{
    ChangeKind, DecisionContent, DecisionKey, ErasedRecipient, ErasedSpace, ErasedSubscription,
    Erasure, ErasurePlan, KeepReason, PlannedSpace, RecordKey,
};
use crate::permit::DeletionPermit;
use crate::sql::Store;
use crate::sql::backend::TransactionKind;
use crate::sql::operations::backup::records;
use crate::sql::operations::cluster::outbox;
use crate::sql::operations::hosting::{hosting_state, recipients, subscriptions};
use crate::sql::operations::spaces::tombstones;
use crate::sql::param::{Params, column};
use crate::sql::row::{FromRow, Row};
use crate::sql::states::pass_retains_space;
use crate::sql::transaction::Transaction;

/// An erasure records a revision limit for each subscription and space: its current revision plus
/// this margin. Rows above the limit are not erased. The margin is needed because a database
/// rollback brings the erased rows back, and their revisions may rise a few times before the
/// erasure is applied again.
const REVISION_MARGIN: u64 = 1_000;

/// Selects a [`PlannedSpace`] for each of `$1`. `$2` has the carry spaces that lose their last
/// subscription.
pub(crate) const PLANNED_SPACES: &str = concat!(
    "SELECT s.id, s.bytes + s.file_bytes AS bytes,
        (
            SELECT true FROM passes p WHERE p.space = s.id
                AND ",
    pass_retains_space!(p),
    " AND NOT (p.carry_space = ANY ($2))
            LIMIT 1
        ) IS NOT NULL OR (s.is_carry_space AND NOT (s.id = ANY ($2))) AS has_other_subscriber,
        s.by_operator,
        (SELECT true FROM decisions WHERE suspended_space = s.id) IS NOT NULL AS is_suspended,
        coalesce(s.retain_until, 0) AS retain_until
    FROM unnest($1::bytea[]) AS requested (id) INNER JOIN spaces s ON s.id = requested.id"
);

const SPACES_IN_RANGE: &str = "SELECT id, revision FROM spaces WHERE id > $1 AND id <= $2";

/// Starts erasing the space `$1`. The first statement marks the space for deletion, even if it is
/// still referenced. The others clear the tables that refer to the space by its id. The tables that
/// refer to it by its row number are cleared later, when the marked space is deleted.
const ERASE_SPACE: [&str; 4] = [
    "UPDATE spaces SET by_operator = false, is_unclaimed = false, is_deletion_confirmed = true,
        deleting_since = coalesce(deleting_since, clock_timestamp()) WHERE id = $1",
    "DELETE FROM readers WHERE space = $1",
    "DELETE FROM space_users WHERE is_writer IN (false, true) AND space = $1",
    "DELETE FROM shared_space_limits WHERE space = $1",
];

/// Deletes the usage data about the subscription `$1`. The subscription's own row and its ledger
/// are not affected.
const ERASE_USAGE: [&str; 3] = [
    "DELETE FROM payer_usage WHERE id = $1",
    "DELETE FROM usage_history WHERE id = $1",
    "UPDATE spaces SET last_payer = NULL WHERE last_payer = $1",
];

/// Erasure on request.
impl Store {
    /// Returns what [`Store::erase_subscriptions`] would delete and keep now, for `ids` and the
    /// other keys of their customers. Changes nothing.
    /// The store does not read access histories, so the caller adds [`KeepReason::NotAMember`] and
    /// [`KeepReason::Retained`].
    #[operation("subscriptions")]
    pub async fn plan_erasure(&self, ids: &[SubscriptionId]) -> StoreResult<ErasurePlan> {
        let mut tx = self.begin(TransactionKind::Plain).await?;
        let plan = plan(&mut tx, ids).await?;
        tx.roll_back().await?;
        Ok(plan)
    }

    /// Atomically deletes the subscriptions of the plan `expected` with their reminder addresses,
    /// and starts deleting their spaces. Ledgers remain. As for [`Store::decide`], `by` is the
    /// operator and `at` is the time in seconds since 1970.
    ///
    /// Returns the key of the new decision. Returns `None`, and changes nothing, if the plan is out
    /// of date or a subscription has a monthly payment.
    #[operation("subscriptions")]
    pub async fn erase_subscriptions(
        &self,
        _permit: DeletionPermit,
        expected: &ErasurePlan,
        by: &str,
        at: u64,
    ) -> StoreResult<Option<DecisionKey>> {
        let mut tx = self.begin(TransactionKind::ChangeAllReferences).await?;
        let mut plan = plan(&mut tx, &expected.ids).await?;
        let kept: BTreeMap<ContentId, KeepReason> = expected
            .spaces
            .iter()
            .filter_map(|planned| Some((planned.space, planned.kept_because?)))
            .filter(|(_, reason)| matches!(reason, KeepReason::NotAMember | KeepReason::Retained))
            .collect();
        for planned in &mut plan.spaces {
            planned.kept_because = planned.kept_because.or(kept.get(&planned.space).copied());
        }

        let renews = |subscription: &Subscription| !subscription.lifecycle.renewals.is_empty();
        if plan.fingerprint() != expected.fingerprint() || plan.subscriptions.iter().any(renews) {
            tx.roll_back().await?;
            return Ok(None);
        }

        let spaces: Vec<_> = plan.deleted_spaces().map(|planned| planned.space).collect();
        let erasure = Erasure {
            subscriptions: column(&plan.subscriptions, |subscription| ErasedSubscription {
                id: subscription.id,
                revision: subscription.revision.saturating_add(REVISION_MARGIN),
            }),
            recipients: column(&plan.recipients, |id| ErasedRecipient(*id)),
            spaces: describe_spaces(&mut tx, &spaces).await?,
        };

        // Erasing an account's last subscription also ends the account's admission. But a
        // stranger's subscription can name any account, and erasing that one must not end the
        // admission. Only the account can write a pass, so consider only the carry spaces that
        // have one.
        let mut proven = Vec::new();
        for carry in plan.subscriptions.iter().flat_map(|erased| &erased.carry) {
            let sql = "SELECT EXISTS (SELECT 1 FROM passes WHERE carry_space = $1)";
            if tx.fetch_one::<bool>(sql, &[&carry.space]).await? {
                proven.push(carry);
            }
        }

        let key = decisions::make(&mut tx, DecisionContent::Erasure(erasure), None, by, at).await?;
        for carry in proven {
            let sql = "SELECT EXISTS (SELECT 1 FROM carry_spaces WHERE account = $1)";
            if !tx.fetch_one::<bool>(sql, &[&carry.account]).await? {
                let admission = DecisionContent::Admission(carry.account);
                decisions::withdraw(&mut tx, &admission, None).await?;
            }
        }

        tx.commit().await?;
        Ok(Some(key))
    }

    /// Starts deleting a space's data, even if the space is still referenced. Returns the key of
    /// the new decision, or `None` if the space has no row. Suspend the space first, or its devices
    /// will upload it again.
    #[operation("subscriptions")]
    pub async fn erase_space(
        &self,
        space: &ContentId,
        by: &str,
        at: u64,
    ) -> StoreResult<Option<DecisionKey>> {
        let mut tx = self.begin(TransactionKind::ChangeAllReferences).await?;
        let erasure = Erasure {
            spaces: describe_spaces(&mut tx, &[*space]).await?,
            ..Erasure::default()
        };
        let mut key = None;
        if !erasure.spaces.is_empty() {
            let content = DecisionContent::Erasure(erasure);
            key = Some(decisions::make(&mut tx, content, None, by, at).await?);
        }
        tx.commit().await?;
        Ok(key)
    }
}

async fn plan(tx: &mut Transaction<'_>, ids: &[SubscriptionId]) -> StoreResult<ErasurePlan> {
    // The keys with one carry space are one customer. A key that joins after a preview changes this
    // list, and so the plan's fingerprint.
    let mut all: BTreeSet<SubscriptionId> = ids.iter().copied().collect();
    for id in ids {
        let sql = "SELECT id FROM subscriptions
            WHERE carry_space = (SELECT carry_space FROM subscriptions WHERE id = $1)";
        all.extend(tx.fetch_all::<SubscriptionId>(sql, &[id]).await?);
    }

    let mut found = Vec::new();
    let mut addresses = Vec::new();
    let mut held = BTreeSet::<ContentId>::new();
    let mut detached = Vec::new();
    for id in &all {
        let subscription: Option<Subscription> =
            tx.fetch_optional(subscriptions::BY_ID, &[id]).await?;
        let referrer = subscription.as_ref().and_then(Subscription::referrer_id);
        held.extend(
            tx.fetch_all::<ContentId>(subscriptions::HELD_SPACES, &[&referrer, id])
                .await?,
        );
        detached.extend(referrer);
        let sql = "SELECT id FROM recipients WHERE subscription = $1";
        addresses.extend(tx.fetch_all::<ContentId>(sql, &[id]).await?);
        found.extend(subscription);
    }
    let params: Params = &[&held.into_iter().collect::<Vec<_>>(), &detached];
    let mut spaces: Vec<PlannedSpace> = tx.fetch_all(PLANNED_SPACES, params).await?;
    spaces.sort_unstable_by_key(|planned| planned.space);
    Ok(ErasurePlan {
        ids: all.into_iter().collect(),
        subscriptions: found,
        recipients: addresses,
        spaces,
    })
}

async fn describe_spaces(
    tx: &mut Transaction<'_>,
    spaces: &[ContentId],
) -> StoreResult<Vec<ErasedSpace>> {
    let sql = "SELECT s.id, s.revision
        FROM unnest($1::bytea[]) AS requested (id) INNER JOIN spaces s ON s.id = requested.id";
    let rows: Vec<(ContentId, u64)> = tx.fetch_all(sql, &[&spaces]).await?;
    Ok(column(&rows, |(space, revision)| ErasedSpace {
        prefix: std::array::from_fn(|index| space.digest()[index]),
        digest: tombstones::digest(space),
        revision: revision.saturating_add(REVISION_MARGIN),
    }))
}

/// Deletes the erased subscriptions, reminder addresses and spaces from the database. Leaves
/// tombstones, so that a restore does not read them back from the bucket. Spaces that the
/// subscriptions referenced, but that are not erased, are retained until `delete_at` (seconds since
/// 1970).
pub(super) async fn apply(
    tx: &mut Transaction<'_>,
    erasure: &Erasure,
    delete_at: u64,
) -> StoreResult<()> {
    let mut spaces = Vec::new();
    for erased in &erasure.spaces {
        let start = &erased.prefix[..];
        let end = [&erased.prefix[..], &[0xff; 28]].concat();
        let rows: Vec<(ContentId, u64)> = tx.fetch_all(SPACES_IN_RANGE, &[&start, &end]).await?;
        let is_erased = |(space, revision): &(ContentId, u64)| {
            tombstones::digest(space) == erased.digest && *revision < erased.revision
        };
        spaces.extend(rows.into_iter().filter(is_erased).map(|(space, _)| space));
        tombstones::raise(tx, &erased.digest, erased.revision).await?;
    }

    // Collect all affected spaces first and lock them in one call. A single call takes the row
    // locks in the same order as commits do, so this transaction cannot deadlock with a commit.
    let mut affected = spaces.clone();
    let mut rows = Vec::new();
    for erased in &erasure.subscriptions {
        let sql = "SELECT revision, carry_space FROM subscriptions WHERE id = $1";
        let row: Option<(u64, Option<ContentId>)> = tx.fetch_optional(sql, &[&erased.id]).await?;
        if let Some((_, Some(carry_space))) = row {
            let sql = "SELECT space FROM passes WHERE carry_space = $1";
            affected.extend(tx.fetch_all::<ContentId>(sql, &[&carry_space]).await?);
            affected.push(carry_space);
        }
        rows.push((erased, row.map(|(revision, _)| revision)));
    }
    tx.lock_spaces(&affected).await?;

    for (erased, revision) in rows {
        if revision <= Some(erased.revision) {
            erase_subscription(tx, erased, revision, delete_at).await?;
        }
    }
    for ErasedRecipient(id) in &erasure.recipients {
        recipients::remove(tx, id).await?;
    }

    for space in &spaces {
        for sql in ERASE_SPACE {
            tx.execute(sql, &[space]).await?;
        }
    }

    hosting_state::recompute_locked(tx, &spaces).await?;
    outbox::enqueue(tx, &spaces, ChangeKind::Reset).await
}

/// Deletes a subscription with its usage data, and leaves a tombstone. `revision` is the revision
/// of the subscription's row, or `None` if there is no row.
async fn erase_subscription(
    tx: &mut Transaction<'_>,
    erased: &ErasedSubscription,
    revision: Option<u64>,
    delete_at: u64,
) -> StoreResult<()> {
    let id = &erased.id;
    let key = RecordKey::subscription(id);
    if let Some(revision) = revision {
        for sql in ERASE_USAGE {
            tx.execute(sql, &[id]).await?;
        }
        subscriptions::delete(tx, id, revision, delete_at).await?;
    }
    if records::deleted_revision(tx, &key).await? < Some(erased.revision) {
        records::queue_deletion(tx, &key, erased.revision).await?;
    }
    Ok(())
}

impl FromRow for PlannedSpace {
    fn from_row(row: Row) -> StoreResult<PlannedSpace> {
        let kept_because = if row.get("has_other_subscriber")? {
            Some(KeepReason::OtherSubscriber)
        } else if row.get("by_operator")? {
            Some(KeepReason::AddedByOperator)
        } else if row.get("is_suspended")? {
            Some(KeepReason::Suspended)
        } else {
            None
        };
        Ok(PlannedSpace {
            space: row.get("id")?,
            bytes: row.get("bytes")?,
            retain_until: row.get("retain_until")?,
            kept_because,
        })
    }
}
