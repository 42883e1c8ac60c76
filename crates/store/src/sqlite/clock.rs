//! Storage for the retention clock.

use async_trait::async_trait;

use super::SqliteStore;
use super::error::store_error;
use crate::clock::{CLAMP, NEWEST_SUBSCRIPTION, SELECT, SWAP};
use crate::{ClockState, ClockStore, StoreError, SubscriptionStore};

const CLAMP_SCHEDULES: [(&str, i64); 2] = [
    ("UPDATE spaces SET proven = $1 WHERE proven > $1", 0),
    (
        "UPDATE spaces SET to_compact_since = $1 * 1000 WHERE to_compact_since > $1 * 1000",
        0,
    ),
];

#[async_trait]
impl ClockStore for SqliteStore {
    async fn read_clock(&self) -> Result<(ClockState, u64), StoreError> {
        let now = self.database_clock().await?;
        let stored = sqlx::query_as(SELECT).fetch_optional(&self.readers);
        let state = match stored.await.map_err(store_error)? {
            Some(state) => state,
            None => {
                let newest = sqlx::query_scalar(NEWEST_SUBSCRIPTION).fetch_one(&self.readers);
                ClockState::initial(now, newest.await.map_err(store_error)?)
            }
        };
        Ok((state, now))
    }

    async fn swap_clock(&self, next: &ClockState) -> Result<bool, StoreError> {
        let swap = next
            .columns()
            .into_iter()
            .fold(sqlx::query(SWAP), sqlx::query::Query::bind);
        let swapped = swap.execute(&self.writer).await.map_err(store_error)?;
        Ok(swapped.rows_affected() == 1)
    }

    async fn clamp_timestamps(&self, now: i64) -> Result<(), StoreError> {
        for (statement, ahead) in CLAMP.into_iter().chain(CLAMP_SCHEDULES) {
            let clamp = sqlx::query(statement).bind(now.saturating_add(ahead));
            clamp.execute(&self.writer).await.map_err(store_error)?;
        }
        Ok(())
    }
}
