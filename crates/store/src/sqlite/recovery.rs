//! [`RecoveryStore`] on SQLite.

use async_trait::async_trait;
use futures::TryFutureExt;
use minca_record::content_id::ContentId;
use sqlx::{Sqlite, SqliteConnection, Transaction};

use super::SqliteStore;
use super::error::store_error;
use super::holding::settle;
use super::lease::{begin, begin_fenced};
use crate::codec::{count, to_integer};
use crate::recovery::{self as sql, RecoveryStore, RollbackDetector, Watermark};
use crate::{BackedUpSpace, Lease, Shard, StoreError};

async fn check_counters(
    connection: &mut SqliteConnection,
    detector: &RollbackDetector,
) -> Result<(), StoreError> {
    let query = sqlx::query_as(sql::COUNTERS).fetch_all(connection);
    detector.check(query.map_err(store_error)).await
}

/// Commits and increments the shard's write count, unless the database was rolled back.
pub(super) async fn commit_counted(
    mut transaction: Transaction<'_, Sqlite>,
    detector: &RollbackDetector,
    shard: Shard,
) -> Result<(), StoreError> {
    let statement = "INSERT INTO shard_writes (shard, writes) VALUES (?1, 1)
        ON CONFLICT (shard) DO UPDATE SET writes = writes + 1 RETURNING writes";
    let query = sqlx::query_scalar(statement).bind(shard.0);
    let writes: i64 = query
        .fetch_one(&mut *transaction)
        .await
        .map_err(store_error)?;
    detector.ensure(writes > detector.writes(shard))?;
    transaction.commit().await.map_err(store_error)?;
    detector.record_writes(shard, writes);
    Ok(())
}

#[async_trait]
impl RecoveryStore for SqliteStore {
    fn detector(&self) -> &RollbackDetector {
        &self.detector
    }

    async fn watermark(&self) -> Result<Watermark, StoreError> {
        let row = sqlx::query_as(sql::WATERMARK).fetch_one(&self.readers);
        Watermark::from_row(row.await.map_err(store_error)?)
    }

    async fn check_counters(&self) -> Result<(), StoreError> {
        let mut connection = self.readers.acquire().await.map_err(store_error)?;
        check_counters(&mut connection, &self.detector).await
    }

    async fn advance_checkpoint(&self) -> Result<u64, StoreError> {
        let mut transaction = begin(&self.writer).await?;
        check_counters(&mut transaction, self.detector()).await?;
        let checkpoint = sqlx::query_scalar(sql::ADVANCE).fetch_one(&mut *transaction);
        let checkpoint = checkpoint.await.map_err(store_error)?;
        transaction.commit().await.map_err(store_error)?;
        self.detector().record_checkpoint(checkpoint);
        count(checkpoint)
    }

    async fn begin_recovery(&self, epoch: u64, checkpoint: u64) -> Result<(), StoreError> {
        let mut transaction = begin(&self.writer).await?;
        let begun = sqlx::query(sql::BEGIN_RECOVERY)
            .bind(to_integer(epoch))
            .bind(to_integer(checkpoint))
            .execute(&mut *transaction);
        if begun.await.map_err(store_error)?.rows_affected() == 1 {
            let revoked = sqlx::query(sql::REVOKE_LEASES).execute(&mut *transaction);
            revoked.await.map_err(store_error)?;
        }
        transaction.commit().await.map_err(store_error)
    }

    async fn invalidate_shard(&self, lease: &Lease) -> Result<(), StoreError> {
        let mut transaction = begin_fenced(&self.writer, lease).await?;
        for statement in sql::INVALIDATE_SHARD {
            let query = sqlx::query(statement).bind(i64::from(lease.shard.0));
            query
                .execute(&mut *transaction)
                .await
                .map_err(store_error)?;
        }
        transaction.commit().await.map_err(store_error)
    }

    async fn update_stale_spaces(
        &self,
        lease: &Lease,
        spaces: &[BackedUpSpace],
    ) -> Result<Vec<ContentId>, StoreError> {
        let mut transaction = begin_fenced(&self.writer, lease).await?;
        let (mut updated, mut deleting) = (Vec::new(), Vec::new());
        for lost in spaces {
            let is_deleting = sqlx::query_scalar(sql::UPDATE_STALE_SPACE)
                .bind(lost.space.space.digest().as_slice())
                .bind(to_integer(lost.revision))
                .bind(lost.space.read_key.map(|key| key.to_string()))
                .bind(lost.by_operator)
                .fetch_optional(&mut *transaction);
            match is_deleting.await.map_err(store_error)? {
                Some(true) => deleting.push(lost.space.space),
                Some(false) => updated.push(lost.space.space),
                None => {}
            }
        }
        settle(&mut transaction, &updated).await?;
        transaction.commit().await.map_err(store_error)?;
        Ok(deleting)
    }

    async fn finish_recovery(&self, epoch: u64) -> Result<(), StoreError> {
        let mut transaction = begin(&self.writer).await?;
        let query = sqlx::query(sql::FINISH_RECOVERY).bind(to_integer(epoch));
        query
            .execute(&mut *transaction)
            .await
            .map_err(store_error)?;
        transaction.commit().await.map_err(store_error)
    }
}
