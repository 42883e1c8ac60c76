//! [`RecoveryStore`] on Postgres.

use async_trait::async_trait;
use futures::TryFutureExt;
use minca_record::content_id::ContentId;
use sqlx::PgConnection;

use super::PostgresStore;
use super::error::store_error;
use super::holding::settle;
use super::lease::{begin_fenced, begin_fenced_for_reasons};
use super::transaction::Transaction;
use crate::codec::{count, to_integer};
use crate::recovery::{self as sql, RecoveryStore, RollbackDetector, Watermark};
use crate::{BackedUpSpace, Lease, StoreError};

pub(super) async fn check_counters(
    connection: &mut PgConnection,
    detector: &RollbackDetector,
) -> Result<(), StoreError> {
    let query = sqlx::query_as(sql::COUNTERS).fetch_all(connection);
    detector.check(query.map_err(store_error)).await
}

#[async_trait]
impl RecoveryStore for PostgresStore {
    fn detector(&self) -> &RollbackDetector {
        self.pool.detector()
    }

    async fn watermark(&self) -> Result<Watermark, StoreError> {
        self.within(async {
            let mut connection = self.pool.get().await?;
            let row = sqlx::query_as(sql::WATERMARK).fetch_one(&mut *connection);
            let row = row.await.map_err(store_error)?;
            connection.done();
            Watermark::from_row(row)
        })
        .await
    }

    async fn check_counters(&self) -> Result<(), StoreError> {
        self.within(async {
            let mut connection = self.pool.get().await?;
            check_counters(&mut connection, self.detector()).await?;
            connection.done();
            Ok(())
        })
        .await
    }

    async fn advance_checkpoint(&self) -> Result<u64, StoreError> {
        self.within(async {
            let mut transaction = Transaction::begin(&self.pool, "").await?;
            check_counters(&mut transaction, self.detector()).await?;
            let checkpoint = transaction.commit_with(sql::ADVANCE).await?;
            self.detector().record_checkpoint(checkpoint);
            count(checkpoint)
        })
        .await
    }

    async fn begin_recovery(&self, epoch: u64, checkpoint: u64) -> Result<(), StoreError> {
        self.within(async {
            let mut transaction = Transaction::begin(&self.pool, "").await?;
            let begun = sqlx::query(sql::BEGIN_RECOVERY)
                .bind(to_integer(epoch))
                .bind(to_integer(checkpoint))
                .execute(&mut *transaction);
            if begun.await.map_err(store_error)?.rows_affected() == 1 {
                let revoked = sqlx::query(sql::REVOKE_LEASES).execute(&mut *transaction);
                revoked.await.map_err(store_error)?;
            }
            transaction.commit().await
        })
        .await
    }

    async fn invalidate_shard(&self, lease: &Lease) -> Result<(), StoreError> {
        self.within(async {
            let (mut transaction, _) = begin_fenced(&self.pool, lease, &[]).await?;
            for statement in sql::INVALIDATE_SHARD {
                let query = sqlx::query(statement).bind(i64::from(lease.shard.0));
                query
                    .execute(&mut *transaction)
                    .await
                    .map_err(store_error)?;
            }
            transaction.commit().await
        })
        .await
    }

    async fn update_stale_spaces(
        &self,
        lease: &Lease,
        spaces: &[BackedUpSpace],
    ) -> Result<Vec<ContentId>, StoreError> {
        self.within(async {
            let ids: Vec<_> = spaces.iter().map(|lost| lost.space.space).collect();
            let (mut transaction, locked) =
                begin_fenced_for_reasons(&self.pool, lease, &ids).await?;
            let (mut updated, mut deleting) = (Vec::new(), Vec::new());
            for lost in spaces {
                if !locked.contains_key(&lost.space.space) {
                    continue;
                }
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
            let locked = locked.into_keys().collect();
            settle(&mut transaction, self.shards, &updated, &locked).await?;
            transaction.commit().await?;
            Ok(deleting)
        })
        .await
    }

    async fn finish_recovery(&self, epoch: u64) -> Result<(), StoreError> {
        self.within(async {
            let mut transaction = Transaction::begin(&self.pool, "").await?;
            let query = sqlx::query(sql::FINISH_RECOVERY).bind(to_integer(epoch));
            query
                .execute(&mut *transaction)
                .await
                .map_err(store_error)?;
            transaction.commit().await
        })
        .await
    }
}
