//! The references that keep spaces hosted (08 §11).
//!
//! A space is hosted while the operator references it, a subscription has attached it as its carry
//! space, or a pass within the quota names it. A suspended space is never hosted. A carry space is
//! *paused* while its service has ended or its account is suspended. A self-funded space has a
//! synthetic carry space, [`Subscription::referrer_id`], with a single pass.
//!
//! Every change to a reference updates the hosting state in the same transaction. A space that
//! loses its last reference is *orphaned*, and is deleted after a retention period. A restored
//! space is *unclaimed* until a subscription references it. A *withheld* pass and the references of
//! a *paused* carry space host nothing, but retain their spaces until the sweep releases them.
//!
//! [`Subscription::referrer_id`]: billing::subscription::Subscription::referrer_id

use std::collections::HashMap;

use billing::subscription::Reference;
use minca_hosting::subscription::SubscriptionId;
use minca_record::content_id::ContentId;
use store_macros::operation;

use super::hosting_state;
use crate::error::StoreResult;
use crate::model::{HostingState, Lease, Shard, SpaceReferences};
use crate::permit::DeletionPermit;
use crate::sql::Store;
use crate::sql::operations::spaces::strip;
use crate::sql::param::column;
use crate::sql::row::Row;

pub(crate) const HOSTING_STATES: &str = "SELECT id, read_key, is_carry_space, ingest_mode
    FROM spaces WHERE id = ANY ($1) AND is_hosted";

/// Selects one row about the space `$1` itself, whose `subscription` is NULL, and one row per
/// subscription that references the space. In a subscription's row, `is_carry_space` and
/// `is_waiting` describe the reference.
pub(crate) const REFERENCES: &str = "SELECT CAST(NULL AS text) AS subscription,
        false AS is_carry_space, false AS is_waiting, s.space IS NOT NULL AS has_row,
        coalesce(s.is_hosted, false) AS is_hosted, coalesce(s.by_operator, false) AS by_operator,
        EXISTS (SELECT 1 FROM decisions WHERE suspended_space = $1) AS is_suspended,
        CASE WHEN NOT s.is_hosted THEN s.delete_at END AS delete_at
    FROM (SELECT 1) AS one LEFT JOIN spaces s ON s.id = $1
    UNION ALL
    SELECT s.id, true, false, NULL, NULL, NULL, NULL, NULL
    FROM carry_spaces c INNER JOIN subscriptions s ON s.carry_space = c.carry_space
    WHERE c.carry_space = $1
    UNION ALL
    SELECT s.id, false, p.is_waiting, NULL, NULL, NULL, NULL, NULL
    FROM passes p INNER JOIN subscriptions s ON s.carry_space = p.carry_space
    WHERE p.space = $1 AND NOT p.is_withdrawn";

pub(crate) const ORPHANED: &str = "SELECT id FROM spaces
    WHERE shard = $1 AND delete_at <= $2 AND NOT is_hosted ORDER BY delete_at, space LIMIT $3";

/// Marks an orphaned space for deletion if its retention has ended at the time `$2`. The columns
/// `delete_at` and `retain_until` both hold the end of the retention. Both must have passed, so
/// that damage to one column cannot delete the space early.
const BEGIN_DELETING_ORPHAN: &str = "UPDATE spaces
    SET delete_at = NULL, deleting_since = coalesce(deleting_since, clock_timestamp()),
        is_deletion_confirmed = true
    WHERE space = $1 AND NOT is_hosted
        AND ((delete_at <= $2 AND retain_until <= $2) OR (deleting_since IS NOT NULL AND is_deletion_confirmed))";

// The next statements add `shard = 0` on SQLite, so that it can use the index `spaces_to_restore`.

pub(crate) const IS_RESTORE_COMPLETE: &str = "SELECT NOT EXISTS (
        SELECT 1 FROM spaces WHERE is_hosted AND restore_priority IS NOT NULL /*sqlite AND shard = 0*/
            AND (SELECT true FROM deferred_spaces d WHERE d.id = spaces.id) IS NULL
    )";

pub(crate) const ARE_REFERENCES_CURRENT: &str = "SELECT NOT EXISTS (
        SELECT 1 FROM spaces WHERE is_hosted AND restore_priority IS NOT NULL /*sqlite AND shard = 0*/
            AND (SELECT true FROM deferred_spaces d WHERE d.id = spaces.id) IS NULL
    ) AND NOT EXISTS (
        SELECT 1 FROM changed_passes queued INNER JOIN spaces s ON s.id = queued.carry_space
        WHERE s.is_hosted AND (SELECT true FROM deferred_spaces d WHERE d.id = s.id) IS NULL
    )";

/// Selects up to `$1` unclaimed spaces: restored spaces that no subscription has referenced yet.
/// Selects none while any carry space awaits a restore or has unprocessed passes, because those
/// passes may reference the spaces. That includes the carry space of a suspended account. Its
/// passes are processed only when the suspension ends, and its spaces must not be deleted in the
/// meantime.
pub(crate) const UNCLAIMED: &str = "SELECT id FROM spaces
    WHERE is_unclaimed AND NOT EXISTS (SELECT 1 FROM changed_passes queued) AND NOT EXISTS (
        SELECT 1 FROM spaces
        WHERE restore_priority IS NOT NULL AND is_carry_space /*sqlite AND shard = 0*/
    )
    ORDER BY space LIMIT $1";

pub(crate) const ORPHAN_UNCLAIMED: &str = "UPDATE spaces
    SET is_unclaimed = false, retain_until = greatest(coalesce(retain_until, 0), $2)
    WHERE id = ANY ($1) AND is_unclaimed";

/// The references to spaces, and the cleanup of spaces that have lost them.
impl Store {
    /// Returns the state of each space, in order, or `None` for one that is not hosted. Costs one
    /// index lookup per space.
    #[operation("subscriptions")]
    pub async fn hosting_states(
        &self,
        spaces: &[ContentId],
    ) -> StoreResult<Vec<Option<HostingState>>> {
        let mut states: HashMap<ContentId, HostingState> = HashMap::new();
        for row in self.read_all::<Row>(HOSTING_STATES, &[&spaces]).await? {
            states.insert(row.get("id")?, hosting_state::decode(&row)?);
        }
        Ok(column(spaces, |space| states.get(space).copied()))
    }

    /// Returns the references to a space, or `None` if the host knows nothing about it.
    #[operation("subscriptions")]
    pub async fn references(&self, space: &ContentId) -> StoreResult<Option<SpaceReferences>> {
        decode_references(space, self.read_all(REFERENCES, &[space]).await?)
    }

    /// Whether any restored space is still hosted without a subscription that references it.
    #[operation("subscriptions")]
    pub async fn has_unclaimed_spaces(&self) -> StoreResult<bool> {
        let sql = "SELECT EXISTS (SELECT 1 FROM spaces WHERE is_unclaimed)";
        self.read_one(sql, &[]).await
    }

    /// Stops hosting at most `limit` restored spaces that no subscription has referenced since
    /// their restore, and returns their number. Does nothing while any carry space needs a restore
    /// or has unprocessed passes. Unlike [`crate::Doubt::PendingPasses`], this check also covers
    /// carry spaces that are not hosted at present.
    ///
    /// The spaces are retained until `delete_at` (seconds since 1970), or until the latest deletion
    /// date that any subscription was given, if that is later. The dates of all subscriptions are
    /// considered, because the host does not know which subscriptions used to host these spaces.
    #[operation("subscriptions")]
    pub async fn orphan_unclaimed_spaces(
        &self,
        _permit: DeletionPermit,
        delete_at: u64,
        limit: usize,
    ) -> StoreResult<u64> {
        let mut tx = self.begin_hosting().await?;
        let spaces: Vec<ContentId> = tx.fetch_all(UNCLAIMED, &[&limit]).await?;
        let locked = tx.lock_spaces(&spaces).await?;
        let sql = "SELECT coalesce(max(kept_until), 0) FROM subscriptions WHERE kept_until > 0";
        let delete_at = delete_at.max(tx.fetch_one(sql, &[]).await?);
        let orphaned = tx.execute(ORPHAN_UNCLAIMED, &[&spaces, &delete_at]).await?;
        hosting_state::recompute(&mut tx, &spaces, &locked).await?;
        tx.commit().await?;
        Ok(orphaned)
    }

    /// Returns at most `limit` unreferenced spaces whose retention has ended at `now`, oldest
    /// first.
    #[operation("maintenance")]
    pub async fn orphaned_spaces(
        &self,
        shard: Shard,
        now: u64,
        limit: usize,
    ) -> StoreResult<Vec<ContentId>> {
        self.read_all(ORPHANED, &[&shard, &now, &limit]).await
    }

    /// Marks an orphaned space for deletion, like
    /// [`Store::begin_deleting`](crate::Store::begin_deleting). Returns false if it is referenced
    /// again or its retention has not ended.
    #[operation("maintenance")]
    pub async fn begin_deleting_orphan(
        &self,
        _permit: DeletionPermit,
        lease: &Lease,
        space: &ContentId,
        now: u64,
    ) -> StoreResult<bool> {
        let (mut tx, number) = self.begin_for_space(lease, space).await?;
        let is_marked = tx.execute(BEGIN_DELETING_ORPHAN, &[&number, &now]).await? == 1;
        if !is_marked {
            // The space was listed as due for deletion but is not, so its `delete_at` may be
            // damaged. Recompute `delete_at`, because otherwise the space would stay at the
            // head of the queue of orphaned spaces.
            hosting_state::recompute_locked(&mut tx, &[*space]).await?;
        }
        tx.commit().await?;
        Ok(is_marked)
    }

    /// Returns at most `limit` spaces that are hosted only as carry spaces and have collections
    /// outside `sys.*` whose retention has ended at `now`, oldest first.
    #[operation("maintenance")]
    pub async fn spaces_to_strip(
        &self,
        shard: Shard,
        now: u64,
        limit: usize,
    ) -> StoreResult<Vec<ContentId>> {
        self.read_all(strip::TO_STRIP, &[&shard, &now, &limit])
            .await
    }

    /// Removes one run of versions outside `sys.*` from a space that [`Self::spaces_to_strip`] has
    /// returned (05 §10.1). Returns true once no such version is left, or if the versions must be
    /// kept after all.
    #[operation("maintenance")]
    pub async fn strip(
        &self,
        _permit: DeletionPermit,
        lease: &Lease,
        space: &ContentId,
        now: u64,
    ) -> StoreResult<bool> {
        strip::strip_one_run(self, lease, space, now).await
    }
}

fn decode_references(space: &ContentId, rows: Vec<Row>) -> StoreResult<Option<SpaceReferences>> {
    let mut references = SpaceReferences::default();
    let mut has_row = false;
    for row in rows {
        let Some(id) = row.get("subscription")? else {
            has_row = row.get("has_row")?;
            references.is_hosted = row.get("is_hosted")?;
            references.by_operator = row.get("by_operator")?;
            references.is_suspended = row.get("is_suspended")?;
            references.delete_at = row.get("delete_at")?;
            continue;
        };
        let reference = match row.get("is_carry_space")? {
            true => Reference::CarrySpace(id),
            false if id == SubscriptionId::Space(*space) => Reference::SelfFunded,
            false => Reference::Pass(id),
        };
        references
            .by_subscriptions
            .push((reference, row.get("is_waiting")?));
    }
    references.by_subscriptions.sort_unstable();
    let is_known = has_row || references.is_suspended || !references.by_subscriptions.is_empty();
    Ok(is_known.then_some(references))
}
