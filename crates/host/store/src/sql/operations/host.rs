//! [`Store`] and [`MaintenanceStore`]: host properties, totals and derived handles.

use std::sync::Arc;

use async_trait::async_trait;
use minca_hosting::policy::Policy;

use crate::error::StoreResult;
use crate::middleware::OperationKind::{Commit, Read, Space};
use crate::middleware::{Middleware, Operation};
use crate::model::{LeaderLease, Totals};
use crate::sql::SqlStore;
use crate::sql::param::Params;
use crate::sql::row::{self, FromRow, Row};
use crate::traits::{HostingStore, MaintenanceStore, Store};

/// The no-op update makes `RETURNING` yield an existing row.
const INIT_PROPERTY: &str = "INSERT INTO host_properties (name, value) VALUES ($1, $2)
    ON CONFLICT (name) DO UPDATE SET value = host_properties.value
    RETURNING value";

/// Keeps the earlier time, which also corrects one recorded by a clock that was ahead.
const RECORD_BACKLOG: &str = "INSERT INTO host_properties (name, value)
    VALUES ('pass_backlog_since', CAST($1 AS text))
    ON CONFLICT (name) DO UPDATE SET value = CASE
        WHEN CAST(host_properties.value AS bigint) < $1 THEN host_properties.value
        ELSE excluded.value END
    RETURNING CAST(value AS bigint)";

const CLEAR_BACKLOG: &str = "DELETE FROM host_properties WHERE name = 'pass_backlog_since'";

/// Scans `spaces` and `subscriptions` once each. The filters mirror `Subscription::state`. `$1` is
/// when charging began; `$2` and `$3` are the earliest ends of an active subscription and of one in
/// its grace period. `$4` is the current time, and `$5` is whether accounts have a free tier.
/// `$6` replaces `$1` for accounts.
const TOTALS: &str = "SELECT s.*, u.*,
        (SELECT count(*) FROM quota_notices),
        (SELECT count(*) FROM reviews WHERE due_at <= $4),
        (SELECT count(*) FROM ledger_entries WHERE NOT is_backed_up),
        l.*
    FROM (
        SELECT count(*) AS spaces, CAST(coalesce(sum(bytes), 0) AS bigint) AS record_bytes,
            CAST(coalesce(sum(file_bytes), 0) AS bigint) AS file_bytes
        FROM spaces
    ) s, (
        SELECT count(*) FILTER (WHERE is_active) AS active,
            count(*) FILTER (WHERE NOT is_active AND is_in_service) AS grace,
            count(*) FILTER (WHERE NOT is_active AND NOT is_in_service) AS lapsed,
            count(*) FILTER (WHERE has_plan AND NOT is_paid) AS free_plan,
            count(*) FILTER (WHERE has_plan AND is_paid) AS paid_plan
        FROM (
            SELECT ends >= $2 OR depleted_at > $4 OR has_plan AS is_active, has_plan,
                paid_until >= $4 OR depleted_at > $4 AS is_paid,
                ends >= $3 OR lapses_at > $4 AS is_in_service
            FROM (
                SELECT $5 AND id LIKE 'did:%' AS has_plan, paid_until, depleted_at, lapses_at,
                    greatest(paid_until, CASE WHEN id LIKE 'did:%' AND created_at < $6 THEN $6
                        WHEN created_at < $1 THEN $1 ELSE 0 END) AS ends
                FROM subscriptions
            ) terms
        ) states
    ) u, (
        SELECT count(*) FILTER (WHERE NOT is_stopped AND under_since IS NULL) AS over_line,
            count(*) FILTER (WHERE is_stopped) AS stopped
        FROM space_lines
    ) l";

#[async_trait]
impl Store for SqlStore {
    fn with_middleware(&self, middleware: Arc<dyn Middleware>) -> Arc<dyn Store> {
        let mut store = self.clone();
        store.middleware.push(middleware);
        Arc::new(store)
    }

    async fn host_property(&self, name: &str) -> StoreResult<Option<String>> {
        let op = Operation::new("host_property", "control").with_kind(Read);
        let sql = "SELECT value FROM host_properties WHERE name = $1";
        self.run(op, self.read_optional(sql, &[&name])).await
    }

    async fn init_host_property(&self, name: &str, value: &str) -> StoreResult<String> {
        let op = Operation::new("init_host_property", "control").with_kind(Space);
        self.run(op, async {
            let mut stored = self
                .write_returning(INIT_PROPERTY, &[&name, &value])
                .await?;
            row::required(stored.pop())
        })
        .await
    }

    async fn probe(&self) -> StoreResult<()> {
        let op = Operation::new("probe", "probe").with_kind(Commit);
        self.run(op, self.backend.probe()).await
    }

    async fn close(&self) {
        self.backend.close().await;
    }
}

impl HostingStore for SqlStore {}

#[async_trait]
impl MaintenanceStore for SqlStore {
    fn fenced(&self, leader: LeaderLease) -> Arc<dyn HostingStore> {
        Arc::new(SqlStore {
            leader: Some(leader),
            ..self.clone()
        })
    }

    async fn track_pass_backlog(&self, seen_at: Option<u64>) -> StoreResult<Option<u64>> {
        let op = Operation::new("track_pass_backlog", "maintenance");
        self.run(op, async {
            let mut tx = self.begin_hosting().await?;
            let since = match seen_at {
                Some(now) => tx.fetch_optional(RECORD_BACKLOG, &[&now]).await?,
                None => tx.fetch_optional(CLEAR_BACKLOG, &[]).await?,
            };
            tx.commit().await?;
            Ok(since)
        })
        .await
    }

    async fn totals(&self, policy: &Policy, now: u64) -> StoreResult<Totals> {
        let op = Operation::new("totals", "maintenance");
        let active_from = if policy.is_free { 0 } else { now };
        // A subscription that was never paid has no grace period.
        let grace_from = now.saturating_sub(policy.grace_seconds).max(1);
        let params: Params = &[
            &policy.charges_since,
            &active_from,
            &grace_from,
            &now,
            &policy.free_tier.is_some(),
            &policy.charges_accounts_since(),
        ];
        self.run(op, self.read_one(TOTALS, params)).await
    }
}

impl FromRow for Totals {
    fn from_row(row: Row) -> StoreResult<Totals> {
        Ok(Totals {
            spaces: row.get(0)?,
            record_bytes: row.get(1)?,
            file_bytes: row.get(2)?,
            active: row.get(3)?,
            grace: row.get(4)?,
            lapsed: row.get(5)?,
            free_plan: row.get(6)?,
            paid_plan: row.get(7)?,
            quota_notices: row.get(8)?,
            due_reviews: row.get(9)?,
            ledger_backlog: row.get(10)?,
            over_line: row.get(11)?,
            stopped_by_line: row.get(12)?,
        })
    }
}
