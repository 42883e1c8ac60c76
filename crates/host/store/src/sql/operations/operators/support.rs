//! The lookups with which an operator answers a user's request.

use minca_hosting::subscription::SubscriptionId;
use minca_record::content_id::ContentId;
use store_macros::operation;

use crate::error::{StoreFuture, StoreResult};
use crate::middleware::Operation;
use crate::middleware::OperationKind::Read;
use crate::model::{SpaceCondition, SpaceFacts, SpaceStatus, StalledSpace};
use crate::sql::Store;
use crate::sql::operations::spaces::lifecycle;
use crate::sql::pages::{Pages, page_end};
use crate::sql::row::{self, FromRow, Row, impl_from_row};
use crate::sql::states::ingest_mode_is;

/// Selects the columns that [`SpaceFacts::from_row`] decodes, from the table `spaces s`.
macro_rules! select_facts {
    () => {
        concat!(
            "SELECT s.read_key IS NOT NULL AS is_private, s.versions, s.bytes + s.file_bytes AS bytes,
            s.written_at,
            (SELECT connected_at FROM last_connections WHERE space = s.space) AS connected_at,
            (SELECT count(*) FROM waiting WHERE space = s.space) AS waiting_versions,
            s.waiting_bytes > 0 AS has_waiting_bytes,
            s.unflushed_since IS NOT NULL AS is_backup_pending,
            s.files_to_fetch_since IS NOT NULL AS lacks_files,
            s.restore_priority IS NOT NULL OR s.is_damaged AS is_restoring,
            s.deleting_since IS NOT NULL AS is_deleting,
            s.scrub_result IS NOT NULL AS has_scrub_findings, ",
            ingest_mode_is!(s, SystemOnly),
            " AS is_only_carry_space, ",
            ingest_mode_is!(s, SystemOnly),
            " AND (
                SELECT true FROM collections c WHERE c.space = s.space
                    AND /*postgres*/ NOT starts_with(c.name, 'sys.') /*sqlite c.name NOT GLOB 'sys.*'*/ LIMIT 1
            ) IS NOT NULL AS has_offline_records"
        )
    };
}

const FACTS: &str = concat!(select_facts!(), " FROM spaces s WHERE s.id = $1");

const CONDITIONS: &str = concat!(
    select_facts!(),
    ", s.id, s.is_hosted,
        EXISTS (SELECT 1 FROM decisions WHERE suspended_space = s.id) AS is_suspended
    FROM unnest($1::bytea[]) AS requested (id) INNER JOIN spaces s ON s.id = requested.id"
);

/// Selects the stalled spaces in a page of `waiting` whose oldest waiting version arrived by the
/// time `$3`. A space must also have `waiting_bytes` above 0. That column counts only the waiting
/// versions of members, so non-members cannot make a space look stalled.
const STALLED: &str =
    "SELECT s.id AS space, counted.versions, counted.since, counted.is_behind_refusal
    FROM (
        SELECT space, count(*) AS versions, min(since) AS since,
            count(*) FILTER (WHERE is_behind_refusal) > 0 AS is_behind_refusal
        FROM waiting WHERE space > $1 AND space <= $2 GROUP BY space
    ) counted INNER JOIN spaces s ON s.space = counted.space
    WHERE s.is_hosted AND s.waiting_bytes > 0 AND counted.since <= $3";

/// Records the current time as the last connection to each of the spaces `$1`. Skips a space whose
/// time was recorded within the last minute.
const RECORD_CONNECTIONS: &str = "INSERT INTO last_connections (space, connected_at)
    SELECT s.space, extract(epoch FROM now())::bigint
    FROM unnest($1::bytea[]) AS requested (id) INNER JOIN spaces s ON s.id = requested.id
    WHERE s.is_hosted ORDER BY s.space
    ON CONFLICT (space) DO UPDATE SET connected_at = excluded.connected_at
    WHERE abs(excluded.connected_at - last_connections.connected_at) >= 60";

/// Lookups for support.
impl Store {
    /// Returns a space's row, or `None` if it is neither hosted nor retained.
    #[operation("lookup", Read)]
    pub async fn space_status(&self, space: &ContentId) -> StoreResult<Option<SpaceStatus>> {
        self.read_optional(lifecycle::STATUS, &[space]).await
    }

    /// Returns a summary of a space for an operator, such as its size, last activity and pending
    /// work. Returns `None` if the space has no row.
    #[operation("subscriptions", Read)]
    pub async fn space_facts(&self, space: &ContentId) -> StoreResult<Option<SpaceFacts>> {
        self.read_optional(FACTS, &[space]).await
    }

    /// Returns the condition of each of `spaces` that has a row, in any order and with one
    /// statement.
    #[operation("subscriptions", Read)]
    pub async fn space_conditions(&self, spaces: &[ContentId]) -> StoreResult<Vec<SpaceCondition>> {
        self.read_all(CONDITIONS, &[&spaces]).await
    }

    /// Returns at most `limit` stalled spaces, beginning with the one that has waited longest.
    pub fn stalled_spaces(&self, limit: usize) -> StoreFuture<'_, Vec<StalledSpace>> {
        Box::pin(async move {
            let mut oldest = Vec::new();
            let merge = |page: Vec<StalledSpace>| {
                oldest.extend(page);
                oldest.sort_by_key(|stalled| (stalled.since, *stalled.space.digest()));
                oldest.truncate(limit);
            };
            self.visit_stalled_spaces(u64::MAX, merge).await?;
            Ok(oldest)
        })
    }

    /// Calls `visit` with each page of the spaces in which a member's version has waited since the
    /// time `since` (seconds since 1970) or longer.
    pub(in crate::sql) async fn visit_stalled_spaces(
        &self,
        since: u64,
        mut visit: impl FnMut(Vec<StalledSpace>) + Send,
    ) -> StoreResult<()> {
        let op = Operation::new("stalled_spaces", "subscriptions").with_kind(Read);
        let mut pages = Pages::<i64>::new(self, op, page_end!("waiting", "space"));
        while let Some(rows) = pages.read_next(STALLED, &[&since]).await? {
            visit(row::all(rows)?);
        }
        Ok(())
    }

    /// Records that a device has just connected to each of `spaces`, which must be distinct.
    #[operation("maintenance")]
    pub async fn record_connections(&self, spaces: &[ContentId]) -> StoreResult<()> {
        self.write(RECORD_CONNECTIONS, &[&spaces]).await.map(drop)
    }

    /// Returns at most `limit` subscriptions that send reminders to one email address.
    /// `address_key` is the keyed hash of that address.
    #[operation("subscriptions", Read)]
    pub async fn subscriptions_by_address(
        &self,
        address_key: &ContentId,
        limit: usize,
    ) -> StoreResult<Vec<SubscriptionId>> {
        let sql = "SELECT subscription FROM recipients WHERE address_key = $1 LIMIT $2";
        self.read_all(sql, &[address_key, &limit]).await
    }

    /// Returns the ids of at most `limit` subscriptions whose ledgers have an entry with the key
    /// `key`. A ledger outlives its subscription, so the subscriptions may no longer exist.
    #[operation("subscriptions", Read)]
    pub async fn subscriptions_by_ledger_key(
        &self,
        key: &str,
        limit: usize,
    ) -> StoreResult<Vec<SubscriptionId>> {
        let sql = "SELECT id FROM ledger_entries WHERE key = $1 LIMIT $2";
        self.read_all(sql, &[&key, &limit]).await
    }
}

impl FromRow for SpaceFacts {
    fn from_row(row: Row) -> StoreResult<SpaceFacts> {
        let waiting_versions = row.get("waiting_versions")?;
        Ok(SpaceFacts {
            is_private: row.get("is_private")?,
            versions: row.get("versions")?,
            bytes: row.get("bytes")?,
            written_at: row.get("written_at")?,
            connected_at: row.get("connected_at")?,
            waiting_versions,
            is_stalled: waiting_versions > 0 && row.get("has_waiting_bytes")?,
            is_backup_pending: row.get("is_backup_pending")?,
            lacks_files: row.get("lacks_files")?,
            is_restoring: row.get("is_restoring")?,
            is_deleting: row.get("is_deleting")?,
            has_scrub_findings: row.get("has_scrub_findings")?,
            is_only_carry_space: row.get("is_only_carry_space")?,
            has_offline_records: row.get("has_offline_records")?,
        })
    }
}

impl FromRow for SpaceCondition {
    fn from_row(row: Row) -> StoreResult<SpaceCondition> {
        Ok(SpaceCondition {
            space: row.get("id")?,
            is_hosted: row.get("is_hosted")?,
            is_suspended: row.get("is_suspended")?,
            facts: SpaceFacts::from_row(row)?,
        })
    }
}

impl_from_row!(StalledSpace {
    space,
    versions,
    since,
    is_behind_refusal
});
