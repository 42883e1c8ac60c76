//! Storage for the retention clock.

use async_trait::async_trait;

use super::PostgresStore;
use super::error::store_error;
use crate::clock::{CLAMP, NEWEST_SUBSCRIPTION, SELECT, SWAP};
use crate::{ClockState, ClockStore, StoreError, SubscriptionStore};

const CLAMP_SCHEDULES: [(&str, i64); 2] = [
    (
        "UPDATE spaces SET proven = to_timestamp($1) WHERE proven > to_timestamp($1)",
        0,
    ),
    (
        "UPDATE spaces SET to_compact_since = to_timestamp($1) WHERE to_compact_since > to_timestamp($1)",
        0,
    ),
];

#[async_trait]
impl ClockStore for PostgresStore {
    async fn read_clock(&self) -> Result<(ClockState, u64), StoreError> {
        let now = self.database_clock().await?;
        self.within(async {
            let mut connection = self.pool.get().await?;
            let stored = sqlx::query_as(SELECT).fetch_optional(&mut *connection);
            let state = match stored.await.map_err(store_error)? {
                Some(state) => state,
                None => {
                    let newest =
                        sqlx::query_scalar(NEWEST_SUBSCRIPTION).fetch_one(&mut *connection);
                    ClockState::initial(now, newest.await.map_err(store_error)?)
                }
            };
            connection.done();
            Ok((state, now))
        })
        .await
    }

    async fn swap_clock(&self, next: &ClockState) -> Result<bool, StoreError> {
        self.within(async {
            let mut connection = self.pool.get().await?;
            let swap = next
                .columns()
                .into_iter()
                .fold(sqlx::query(SWAP), sqlx::query::Query::bind);
            let swapped = swap.execute(&mut *connection).await.map_err(store_error)?;
            connection.done();
            Ok(swapped.rows_affected() == 1)
        })
        .await
    }

    async fn clamp_timestamps(&self, now: i64) -> Result<(), StoreError> {
        self.within(async {
            let mut connection = self.pool.get().await?;
            for (statement, ahead) in CLAMP.into_iter().chain(CLAMP_SCHEDULES) {
                let clamp = sqlx::query(statement).bind(now.saturating_add(ahead));
                clamp.execute(&mut *connection).await.map_err(store_error)?;
            }
            connection.done();
            Ok(())
        })
        .await
    }
}
