//! Storage for shared rate limits.

use std::time::Duration;

use async_trait::async_trait;
use sqlx::query::Query;

use super::PostgresStore;
use super::error::store_error;
use crate::codec::to_integer;
use crate::rate_limits::{CHARGE, PRUNE, SELECT};
use crate::{RateLimit, RateLimitStore, StoreError};

#[async_trait]
impl RateLimitStore for PostgresStore {
    async fn charge_rate_limit(
        &self,
        key: &[u8; 32],
        limit: RateLimit,
        now: u64,
    ) -> Result<Option<Duration>, StoreError> {
        self.within(async {
            let mut connection = self.pool.get().await?;
            let wait = loop {
                let stored = sqlx::query_scalar(SELECT)
                    .bind(key.as_slice())
                    .fetch_optional(&mut *connection);
                if let Some(wait) = limit.wait(stored.await.map_err(store_error)?, now) {
                    break Some(wait);
                }
                let charge = sqlx::query(CHARGE).bind(key.as_slice());
                let charge = limit.parameters(now).into_iter().fold(charge, Query::bind);
                let charged = charge
                    .execute(&mut *connection)
                    .await
                    .map_err(store_error)?;
                if charged.rows_affected() == 1 {
                    break None;
                }
            };
            connection.done();
            Ok(wait)
        })
        .await
    }

    async fn prune_rate_limits(&self, now: u64) -> Result<u64, StoreError> {
        self.within(async {
            let mut transaction = self.begin_hosting().await?;
            let prune = sqlx::query(PRUNE).bind(to_integer(now));
            let pruned = prune
                .execute(&mut *transaction)
                .await
                .map_err(store_error)?;
            transaction.commit().await?;
            Ok(pruned.rows_affected())
        })
        .await
    }
}
