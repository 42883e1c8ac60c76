//! Finds what keeps Postgres's vacuum from removing old row versions or freezing transaction ids.

use std::time::Duration;

use store_macros::operation;

use crate::error::StoreResult;
use crate::model::{OldestSnapshot, TransactionAges};
use crate::sql::Store;
use crate::sql::dialect::Sql;
use crate::sql::row::{FromRow, Row};

const OLDEST_ID: Sql = Sql::PerDatabase {
    postgres: "SELECT max(age(datfrozenxid))::bigint FROM pg_database",
    sqlite: "SELECT 0 WHERE false",
};

/// Selects the [`OldestSnapshot`]. A snapshot in another database holds back nothing here, but a
/// transaction id does. A plain `VACUUM` holds back nothing either.
///
/// Every new snapshot is as old as the oldest running transaction. Among equally old holders, the
/// statement therefore prefers the one with that transaction's id.
const OLDEST_SNAPSHOT: Sql = Sql::PerDatabase {
    postgres: "SELECT holder, greatest(id_age, snapshot_age, 0)::bigint AS transactions,
            extract(epoch FROM now() - min(began) OVER ())::bigint
        FROM (
            SELECT concat(CASE WHEN datid IS NULL THEN 'the standby of ' END, 'process ', pid,
                    ' (' || nullif(application_name, '') || ')'),
                age(backend_xid),
                CASE WHEN datid IS NULL OR datname = current_database() THEN age(backend_xmin) END,
                xact_start
            FROM pg_stat_activity
            WHERE pid <> pg_backend_pid() AND pid NOT IN (SELECT pid FROM pg_stat_progress_vacuum)
            UNION ALL
            SELECT 'the replication slot ' || slot_name, NULL, age(xmin), NULL
            FROM pg_replication_slots
            UNION ALL
            SELECT 'the prepared transaction ' || gid, age(transaction), NULL, prepared
            FROM pg_prepared_xacts
        ) holders (holder, id_age, snapshot_age, began)
        WHERE coalesce(id_age, snapshot_age) IS NOT NULL
        ORDER BY transactions DESC, id_age DESC NULLS LAST, began LIMIT 1",
    sqlite: "SELECT '', 0, 0 WHERE false",
};

impl Store {
    /// Returns the ages of the oldest snapshot and transaction id, or `None` on SQLite. Reads no
    /// table's rows.
    #[operation("maintenance")]
    pub async fn transaction_ages(&self) -> StoreResult<Option<TransactionAges>> {
        let Some(oldest_id) = self.read_optional(OLDEST_ID, &[]).await? else {
            return Ok(None);
        };
        Ok(Some(TransactionAges {
            oldest_snapshot: self.read_optional(OLDEST_SNAPSHOT, &[]).await?,
            oldest_id,
        }))
    }
}

impl FromRow for OldestSnapshot {
    fn from_row(row: Row) -> StoreResult<OldestSnapshot> {
        // The time is negative for a transaction that began after this statement.
        let to_duration = |seconds: i64| Duration::from_secs(seconds.try_into().unwrap_or(0));
        Ok(OldestSnapshot {
            holder: row.get(0)?,
            transactions: row.get(1)?,
            duration: row.get::<Option<i64>>(2)?.map(to_duration),
        })
    }
}
