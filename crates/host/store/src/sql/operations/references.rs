//! [`SpaceRefStore`]: the references to spaces, and spaces that have lost them.

use std::collections::HashMap;

use async_trait::async_trait;
use minca_hosting::references::Reference;
use minca_hosting::subscription::SubscriptionId;
use minca_record::content_id::ContentId;

use super::{hosting_state, prune};
use crate::error::StoreResult;
use crate::middleware::Operation;
use crate::model::{HostingState, Lease, Shard, SpaceReferences};
use crate::sql::SqlStore;
use crate::sql::param::column;
use crate::sql::row::Row;
use crate::traits::SpaceRefStore;

pub(crate) const HOSTING_STATES: &str = "SELECT id, read_key, is_carry_space, ingest_mode, bytes
    FROM spaces WHERE id = ANY ($1) AND is_hosted";

/// One row about the space itself, whose first column is NULL, and one per subscription that
/// references it. In the subscription rows, columns 1 and 2 are `is_carry_space` and `is_waiting`.
pub(crate) const REFERENCES: &str = "SELECT CAST(NULL AS text), false, false,
        s.space IS NOT NULL, coalesce(s.is_hosted, false), coalesce(s.by_operator, false),
        EXISTS (SELECT 1 FROM suspensions WHERE space = $1),
        CASE WHEN s.is_hosted THEN s.ingest_mode END, CASE WHEN NOT s.is_hosted THEN s.delete_at END
    FROM (SELECT 1) AS one LEFT JOIN spaces s ON s.id = $1
    UNION ALL
    SELECT s.id, true, false, NULL, NULL, NULL, NULL, NULL, NULL
    FROM carry_spaces c INNER JOIN subscriptions s ON s.carry_space = c.carry_space
    WHERE c.carry_space = $1
    UNION ALL
    SELECT s.id, false, p.is_waiting, NULL, NULL, NULL, NULL, NULL, NULL
    FROM passes p INNER JOIN subscriptions s ON s.carry_space = p.carry_space
    WHERE p.space = $1";

pub(crate) const ORPHANED: &str = "SELECT id FROM spaces
    WHERE shard = $1 AND delete_at <= $2 AND NOT is_hosted ORDER BY delete_at, space LIMIT $3";

const BEGIN_DELETING_ORPHAN: &str = "UPDATE spaces
    SET delete_at = NULL, deleting_since = coalesce(deleting_since, clock_timestamp())
    WHERE space = $1 AND NOT is_hosted AND (delete_at <= $2 OR deleting_since IS NOT NULL)";

// The next statements add `shard = 0` on SQLite, so that it can use the index `spaces_to_restore`.

pub(crate) const IS_RESTORE_COMPLETE: &str = "SELECT NOT EXISTS (
        SELECT 1 FROM spaces WHERE is_hosted AND restore_priority IS NOT NULL /*sqlite AND shard = 0*/
    )";

pub(crate) const ARE_REFERENCES_CURRENT: &str = "SELECT NOT EXISTS (
        SELECT 1 FROM spaces WHERE is_hosted AND restore_priority IS NOT NULL /*sqlite AND shard = 0*/
    ) AND NOT EXISTS (
        SELECT 1 FROM changed_passes queued INNER JOIN spaces s ON s.id = queued.carry_space
        WHERE s.is_hosted
    )";

/// Selects nothing while any carry space is unprocessed. A suspended account's carry space is
/// processed only when the suspension ends, and its spaces must not be deleted in the meantime.
pub(crate) const UNCLAIMED: &str = "SELECT id FROM spaces
    WHERE is_unclaimed AND NOT EXISTS (SELECT 1 FROM changed_passes queued) AND NOT EXISTS (
        SELECT 1 FROM spaces
        WHERE restore_priority IS NOT NULL AND is_carry_space /*sqlite AND shard = 0*/
    )
    ORDER BY space LIMIT $1";

pub(crate) const ORPHAN_UNCLAIMED: &str = "UPDATE spaces
    SET is_unclaimed = false, retain_until = greatest(coalesce(retain_until, 0), $2)
    WHERE id = ANY ($1) AND is_unclaimed";

#[async_trait]
impl SpaceRefStore for SqlStore {
    async fn hosting_states(&self, spaces: &[ContentId]) -> StoreResult<Vec<Option<HostingState>>> {
        self.run(Operation::new("hosting_states", "subscriptions"), async {
            let mut states: HashMap<ContentId, HostingState> = HashMap::new();
            for row in self.read_all::<Row>(HOSTING_STATES, &[&spaces]).await? {
                states.insert(row.get(0)?, hosting_state::decode(&row)?);
            }
            Ok(column(spaces, |space| states.get(space).copied()))
        })
        .await
    }

    async fn references(&self, space: &ContentId) -> StoreResult<Option<SpaceReferences>> {
        self.run(Operation::new("references", "subscriptions"), async {
            decode_references(space, self.read_all(REFERENCES, &[space]).await?)
        })
        .await
    }

    async fn are_references_current(&self) -> StoreResult<bool> {
        let op = Operation::new("are_references_current", "subscriptions");
        self.run(op, self.read_one(ARE_REFERENCES_CURRENT, &[]))
            .await
    }

    async fn is_restore_complete(&self) -> StoreResult<bool> {
        let op = Operation::new("is_restore_complete", "subscriptions");
        self.run(op, self.read_one(IS_RESTORE_COMPLETE, &[])).await
    }

    async fn has_unclaimed_spaces(&self) -> StoreResult<bool> {
        let op = Operation::new("has_unclaimed_spaces", "subscriptions");
        let sql = "SELECT EXISTS (SELECT 1 FROM spaces WHERE is_unclaimed)";
        self.run(op, self.read_one(sql, &[])).await
    }

    async fn orphan_unclaimed_spaces(&self, delete_at: u64, limit: usize) -> StoreResult<u64> {
        let op = Operation::new("orphan_unclaimed_spaces", "subscriptions");
        self.run(op, async {
            let mut tx = self.begin_hosting().await?;
            let spaces: Vec<ContentId> = tx.fetch_all(UNCLAIMED, &[&limit]).await?;
            let locked = tx.lock_spaces(&spaces).await?;
            let orphaned = tx.execute(ORPHAN_UNCLAIMED, &[&spaces, &delete_at]).await?;
            hosting_state::recompute(&mut tx, &spaces, &locked).await?;
            tx.commit().await?;
            Ok(orphaned)
        })
        .await
    }

    async fn orphaned_spaces(
        &self,
        shard: Shard,
        now: u64,
        limit: usize,
    ) -> StoreResult<Vec<ContentId>> {
        let op = Operation::new("orphaned_spaces", "maintenance");
        self.run(op, self.read_all(ORPHANED, &[&shard, &now, &limit]))
            .await
    }

    async fn begin_deleting_orphan(
        &self,
        lease: &Lease,
        space: &ContentId,
        now: u64,
    ) -> StoreResult<bool> {
        let op = Operation::new("begin_deleting_orphan", "maintenance");
        self.run(op, async {
            let (tx, number) = self.begin_for_space(lease, space).await?;
            Ok(tx
                .execute_and_commit(BEGIN_DELETING_ORPHAN, &[&number, &now])
                .await?
                == 1)
        })
        .await
    }

    async fn spaces_to_prune(
        &self,
        shard: Shard,
        now: u64,
        limit: usize,
    ) -> StoreResult<Vec<ContentId>> {
        let op = Operation::new("spaces_to_prune", "maintenance");
        self.run(op, self.read_all(prune::TO_PRUNE, &[&shard, &now, &limit]))
            .await
    }

    async fn prune(&self, lease: &Lease, space: &ContentId, now: u64) -> StoreResult<bool> {
        let op = Operation::new("prune", "maintenance");
        self.run(op, prune::prune_one_run(self, lease, space, now))
            .await
    }
}

fn decode_references(space: &ContentId, rows: Vec<Row>) -> StoreResult<Option<SpaceReferences>> {
    let (mut references, mut has_row) = (SpaceReferences::default(), false);
    for row in rows {
        let Some(id) = row.get(0)? else {
            let ingest_mode: Option<i16> = row.get(7)?;
            has_row = row.get(3)?;
            references.is_hosted = row.get(4)?;
            references.by_operator = row.get(5)?;
            references.is_suspended = row.get(6)?;
            references.are_files_paused = ingest_mode == Some(hosting_state::NO_NEW_FILES);
            references.delete_at = row.get(8)?;
            continue;
        };
        let reference = match row.get(1)? {
            true => Reference::CarrySpace(id),
            false if id == SubscriptionId::Space(*space) => Reference::SelfFunded,
            false => Reference::Pass(id),
        };
        references.by_subscriptions.push((reference, row.get(2)?));
    }
    references.by_subscriptions.sort_unstable();
    let is_known = has_row || references.is_suspended || !references.by_subscriptions.is_empty();
    Ok(is_known.then_some(references))
}
