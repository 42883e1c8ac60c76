//! Spaces out the checkpoints of a cluster's processes, so that they share them.

use store_macros::operation;

use crate::error::{StoreFuture, StoreResult};
use crate::model::{CheckpointTurn, Milestone};
use crate::sql::Store;
use crate::sql::dialect::Sql;
use crate::sql::param::Params;
use crate::sql::row::impl_from_row;

/// The host property with the time of the last turn, in milliseconds since 1970.
const LAST_TURN: &str = "checkpoint_turn_at";

/// Selects the checkpoint, the host properties `$1` and `$2`, and the time in milliseconds.
macro_rules! select_turn {
    ($now:literal) => {
        concat!(
            "SELECT checkpoint AS taken,
                coalesce((SELECT CAST(value AS bigint) FROM host_properties WHERE name = $1), 0)
                    AS written,
                coalesce((SELECT CAST(value AS bigint) FROM host_properties WHERE name = $2), 0)
                    AS last_at, ",
            $now,
            " AS now FROM watermark WHERE one"
        )
    };
}

const READ: Sql = Sql::PerDatabase {
    postgres: select_turn!("(extract(epoch FROM clock_timestamp()) * 1000)::bigint"),
    sqlite: select_turn!("CAST(unixepoch('subsec') * 1000 AS INTEGER)"),
};

/// Sets the host property `$1` to `$2`, if it is still `$3`.
const CLAIM: &str = "INSERT INTO host_properties AS p (name, value) VALUES ($1, $2)
    ON CONFLICT (name) DO UPDATE SET value = excluded.value WHERE p.value = $3";

impl_from_row!(CheckpointTurn {
    taken,
    written,
    last_at,
    now
});

impl Store {
    /// Reads the state of the checkpoints.
    #[operation("recovery")]
    pub async fn checkpoint_turn(&self) -> StoreResult<CheckpointTurn> {
        let params: Params = &[&Milestone::BucketCheckpoint.name(), &LAST_TURN];
        self.read_one(READ, params).await
    }

    /// Takes a free turn. Returns false if another process has been faster.
    #[operation("recovery")]
    pub async fn claim_checkpoint_turn(&self, turn: CheckpointTurn) -> StoreResult<bool> {
        let params: Params = &[&LAST_TURN, &turn.now.to_string(), &turn.last_at.to_string()];
        Ok(self.write(CLAIM, params).await? == 1)
    }

    /// Relies on a checkpoint that another process has written. Fails after a rollback.
    pub fn share_checkpoint(&self, checkpoint: u64) -> StoreFuture<'_, ()> {
        let checkpoint = i64::try_from(checkpoint).unwrap_or(i64::MAX);
        self.detector().record_checkpoint(checkpoint);
        self.check_counters()
    }
}
