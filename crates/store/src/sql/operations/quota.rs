//! [`QuotaStore`]: storage usage and quota state of carry spaces (08 §17.1).

use std::collections::BTreeMap;

use async_trait::async_trait;
use hosting::quota::{QuotaLevel, RequestedSpace};
use minca_record::content_id::ContentId;

use super::hosting_state;
use crate::error::StoreResult;
use crate::middleware::Operation;
use crate::model::Usage;
use crate::sql::SqlStore;
use crate::sql::param::{Params, id_cursor};
use crate::sql::row::Row;
use crate::traits::QuotaStore;

/// `carry_spaces_under_quota` returns at most this many, to bound the cost of a popular space.
const MAX_UNDER_QUOTA: i64 = 8;

/// One row for the carry space itself, with NULL for `space`, and one per pass. The last column is
/// whether the space is exempt from freezing because another reference is not far over its quota.
pub(crate) const USAGE: &str = "SELECT 0, NULL, bytes + file_bytes, NULL, NULL
    FROM spaces WHERE id = $1
    UNION ALL
    SELECT p.pass, p.space, coalesce(s.bytes + s.file_bytes, 0), NOT p.is_waiting,
        coalesce(s.by_operator, false)
            OR (
                SELECT true FROM passes o INNER JOIN carry_spaces c ON c.carry_space = o.carry_space
                WHERE o.space = p.space AND o.is_waiting = false AND o.carry_space <> $1
                    AND NOT c.is_suspended AND c.quota_level < 2
                LIMIT 1
            ) IS NOT NULL
            OR (
                SELECT true FROM carry_spaces
                WHERE carry_space = p.space AND NOT is_suspended AND quota_level < 2
            ) IS NOT NULL
    FROM passes p LEFT JOIN spaces s ON s.id = p.space
    WHERE p.carry_space = $1";

pub(crate) const UNDER_QUOTA: &str = "SELECT p.carry_space FROM spaces s
    INNER JOIN passes p ON p.space = s.id
    INNER JOIN carry_spaces c USING (carry_space)
    WHERE s.id = $1 AND NOT s.by_operator AND p.is_waiting = false AND NOT c.is_suspended
        AND c.quota_level = 0
    LIMIT $2";

const SET_QUOTA_REACHED_AT: &str = "UPDATE carry_spaces
    SET quota_reached_at = CASE WHEN $2 THEN coalesce(quota_reached_at, $3) END
    WHERE carry_space = $1 RETURNING quota_reached_at";

pub(crate) const PAGE: &str =
    "SELECT carry_space FROM carry_spaces WHERE carry_space > $1 ORDER BY carry_space LIMIT $2";

/// A page of the carry spaces that can be restricted without a default quota: those that have or
/// had an individual quota, or have too many passes.
const PAGE_WITHOUT_DEFAULT_QUOTA: &str = "SELECT carry_space FROM (
        SELECT DISTINCT carry_space FROM subscriptions
        WHERE carry_space > $1 AND quota IS NOT NULL ORDER BY carry_space LIMIT $2
    ) AS with_quota
    UNION
    SELECT carry_space FROM (
        SELECT DISTINCT carry_space FROM passes
        WHERE carry_space > $1 AND (is_waiting OR is_frozen) ORDER BY carry_space LIMIT $2
    ) AS restricted
    UNION
    SELECT carry_space FROM (
        SELECT carry_space FROM carry_spaces
        WHERE carry_space > $1 AND quota_level > 0 ORDER BY carry_space LIMIT $2
    ) AS at_quota
    ORDER BY carry_space LIMIT $2";

/// Selects the carry spaces in `$1` that are at their quota or have waiting or frozen passes. `$2`
/// is the default quota, and an unlimited quota is never reached.
pub(crate) const TO_MEASURE: &str = "SELECT c.carry_space
    FROM unnest($1::bytea[]) AS requested (id) INNER JOIN carry_spaces c ON c.carry_space = requested.id
    WHERE c.quota_level > 0
        OR (
            SELECT true FROM passes p
            WHERE p.carry_space = c.carry_space AND (p.is_waiting OR p.is_frozen) LIMIT 1
        ) IS NOT NULL
        OR (
            SELECT max(coalesce(quota, $2, 9223372036854775807)) FROM subscriptions
            WHERE carry_space = c.carry_space
        ) <= (
            SELECT coalesce(sum(s.bytes + s.file_bytes), 0) FROM (
                SELECT c.carry_space AS id
                UNION ALL
                SELECT p.space FROM passes p WHERE p.carry_space = c.carry_space AND NOT p.is_waiting
            ) AS selected
            INNER JOIN spaces s ON s.id = selected.id
        )";

// In the next two statements, `$2` and `$3` are the waiting and frozen spaces.

/// The spaces whose passes change, plus all hosted ones if the quota level (`$4`) changes.
pub(crate) const AFFECTED_SPACES: &str = "SELECT space FROM passes
    WHERE carry_space = $1 AND (
        (is_waiting AND NOT (space = ANY ($2)))
        OR is_frozen <> (space = ANY ($3))
        OR (NOT is_waiting AND (SELECT quota_level <> $4 FROM carry_spaces WHERE carry_space = $1))
    )";

pub(crate) const UPDATE_PASSES: &str = "UPDATE passes
    SET is_waiting = is_waiting AND space = ANY ($2), is_frozen = (space = ANY ($3))
    WHERE carry_space = $1
        AND ((is_waiting AND NOT (space = ANY ($2))) OR is_frozen <> (space = ANY ($3)))";

pub(crate) const UPDATE_LEVEL: &str =
    "UPDATE carry_spaces SET quota_level = $2 WHERE carry_space = $1 AND quota_level <> $2";

#[async_trait]
impl QuotaStore for SqlStore {
    async fn usage(&self, carry_space: &ContentId) -> StoreResult<Usage> {
        self.run(Operation::new("usage", "subscriptions"), async {
            let mut usage = Usage::default();
            let mut by_position: BTreeMap<i64, RequestedSpace> = BTreeMap::new();
            for row in self.read_all::<Row>(USAGE, &[carry_space]).await? {
                let Some(space) = row.get(1)? else {
                    usage.carry_space_bytes = row.get(2)?;
                    continue;
                };
                let requested = RequestedSpace {
                    space,
                    bytes: row.get(2)?,
                    is_hosted: row.get(3)?,
                    is_freeze_exempt: row.get(4)?,
                };
                by_position.insert(row.get(0)?, requested);
            }
            usage.passed = by_position.into_values().collect();
            Ok(usage)
        })
        .await
    }

    async fn carry_spaces_to_measure(
        &self,
        quota: Option<u64>,
        after: Option<ContentId>,
        limit: usize,
    ) -> StoreResult<(Vec<ContentId>, Option<ContentId>)> {
        let op = Operation::new("carry_spaces_to_measure", "subscriptions");
        self.run(op, async {
            let sql = quota.map_or(PAGE_WITHOUT_DEFAULT_QUOTA, |_| PAGE);
            // One extra row shows whether there is another page.
            let params: Params = &[&id_cursor(after.as_ref()), &limit.saturating_add(1)];
            let mut page: Vec<ContentId> = self.read_all(sql, params).await?;
            let has_more = page.len() > limit;
            page.truncate(limit);
            let cursor = page.last().copied().filter(|_| has_more);
            let mut found: Vec<ContentId> = self.read_all(TO_MEASURE, &[&page, &quota]).await?;
            found.sort_unstable_by_key(|id| *id.digest());
            Ok((found, cursor))
        })
        .await
    }

    async fn set_quota_state(
        &self,
        carry_space: &ContentId,
        waiting: &[ContentId],
        frozen: &[ContentId],
        level: QuotaLevel,
    ) -> StoreResult<()> {
        self.run(Operation::new("set_quota_state", "subscriptions"), async {
            let level: i64 = match level {
                QuotaLevel::Under => 0,
                QuotaLevel::Full => 1,
                QuotaLevel::FarOver => 2,
            };
            let mut tx = self.begin_hosting().await?;
            tx.lock_carry_spaces(&[*carry_space]).await?;
            let params: Params = &[carry_space, &waiting, &frozen, &level];
            let affected: Vec<ContentId> = tx.fetch_all(AFFECTED_SPACES, params).await?;
            let locked = tx.lock_spaces(&affected).await?;
            tx.execute(UPDATE_LEVEL, &[carry_space, &level]).await?;
            tx.execute(UPDATE_PASSES, &[carry_space, &waiting, &frozen])
                .await?;
            hosting_state::recompute(&mut tx, &affected, &locked).await?;
            tx.commit().await
        })
        .await
    }

    async fn track_quota_reached(
        &self,
        carry_space: &ContentId,
        is_full: bool,
        now: u64,
    ) -> StoreResult<Option<u64>> {
        self.run(
            Operation::new("track_quota_reached", "subscriptions"),
            async {
                let sql = "SELECT quota_reached_at FROM carry_spaces WHERE carry_space = $1";
                let mut row: Option<Option<u64>> = self.read_optional(sql, &[carry_space]).await?;
                if row.is_some_and(|since| since.is_some() != is_full) {
                    let params: Params = &[carry_space, &is_full, &now];
                    row = self
                        .write_returning(SET_QUOTA_REACHED_AT, params)
                        .await?
                        .pop();
                }
                Ok(row.flatten())
            },
        )
        .await
    }

    async fn carry_spaces_under_quota(&self, space: &ContentId) -> StoreResult<Vec<ContentId>> {
        let op = Operation::new("carry_spaces_under_quota", "subscriptions");
        self.run(op, self.read_all(UNDER_QUOTA, &[space, &MAX_UNDER_QUOTA]))
            .await
    }
}
