//! The state of the retention clock.

use store_macros::operation;

use crate::error::StoreResult;
use crate::model::ClockState;
use crate::sql::Store;
use crate::sql::dialect::Sql;
use crate::sql::param::Params;
use crate::sql::row::impl_from_row;
use crate::sql::states::file_is;
use crate::sql::transaction::Transaction;

/// The database's time, in seconds since 1970.
const NOW: Sql = Sql::PerDatabase {
    postgres: "SELECT extract(epoch FROM clock_timestamp())::bigint",
    sqlite: "SELECT unixepoch()",
};

const SELECT: &str = "SELECT version, uptime, period_end, trusted, candidate, high_water, observed
    FROM retention_clock WHERE id = 1";

const SWAP: &str = "INSERT INTO retention_clock
        (id, version, uptime, period_end, trusted, candidate, high_water, observed)
    VALUES (1, $1, $2, $3, $4, $5, $6, $7)
    ON CONFLICT (id) DO UPDATE SET version = $1, uptime = $2, period_end = $3, trusted = $4,
        candidate = $5, high_water = $6, observed = $7
    WHERE retention_clock.version = $1 - 1";

const CLAMP_PAST_TIMES: [&str; 4] = [
    "UPDATE spaces SET scrubbed_at = $1 WHERE scrubbed_at > $1",
    concat!(
        "UPDATE files SET since = $1 WHERE ",
        file_is!(ToDelete),
        " AND since > $1"
    ),
    "UPDATE spaces SET files_to_delete_since = $1 WHERE files_to_delete_since > $1",
    "UPDATE host_properties SET value = CAST(CAST($1 AS bigint) AS text)
     WHERE CASE WHEN name IN ('billing_mode', 'free_tier') AND value <> 'free'
        THEN CAST(value AS bigint) > $1 END",
];

const CLAMP_COMPACTIONS: Sql = Sql::PerDatabase {
    postgres: "UPDATE spaces SET needs_compaction_since = to_timestamp($1)
        WHERE needs_compaction_since > to_timestamp($1)",
    sqlite: "UPDATE spaces SET needs_compaction_since = $1 * 1000
        WHERE needs_compaction_since > $1 * 1000",
};

impl Transaction<'_> {
    /// The database's time, in seconds since 1970.
    pub(in crate::sql) async fn now(&mut self) -> StoreResult<u64> {
        match self.clock {
            Some(clock) => Ok(clock()),
            None => self.fetch_one(NOW, &[]).await,
        }
    }
}

/// Storage for the retention clock. Every method fails only if the database does.
impl Store {
    /// The database's time, in seconds since 1970.
    pub(in crate::sql) async fn now(&self) -> StoreResult<u64> {
        match self.clock {
            Some(clock) => Ok(clock()),
            None => self.read_one(NOW, &[]).await,
        }
    }

    /// Returns the clock's state, and the database's time in seconds since 1970.
    #[operation("maintenance")]
    pub async fn read_clock(&self) -> StoreResult<(ClockState, u64)> {
        let now = self.now().await?;
        if let Some(state) = self.read_optional(SELECT, &[]).await? {
            return Ok((state, now));
        }
        let newest = "SELECT max(created_at) FROM subscriptions";
        let newest = self.read_one(newest, &[]).await?;
        Ok((ClockState::initial(now, newest), now))
    }

    /// Stores a new state of the retention clock. `next.version` must be the version of the state
    /// that the caller read. Returns false if another process has stored a newer state since then.
    #[operation("maintenance")]
    pub async fn swap_clock(&self, next: &ClockState) -> StoreResult<bool> {
        let version = next.version + 1;
        let params: Params = &[
            &version,
            &next.uptime,
            &next.period_end,
            &next.trusted,
            &next.candidate,
            &next.high_water,
            &next.observed,
        ];
        Ok(self.write(SWAP, params).await? == 1)
    }

    /// Corrects the stored times of past events, such as a space's last scrub, that were written
    /// while the system clock was ahead. Each such time that is later than `now` (seconds
    /// since 1970) is set to `now`. Deletion dates are not changed, because subscribers may already
    /// have been told those dates.
    #[operation("maintenance")]
    pub async fn clamp_timestamps(&self, now: i64) -> StoreResult<()> {
        for sql in CLAMP_PAST_TIMES
            .map(Sql::from)
            .into_iter()
            .chain([CLAMP_COMPACTIONS])
        {
            self.write(sql, &[&now]).await?;
        }
        Ok(())
    }
}

impl_from_row!(ClockState {
    version,
    uptime,
    period_end,
    trusted,
    candidate,
    high_water,
    observed
});
