//! [`ControlStore`] on Postgres.

use async_trait::async_trait;
use hosting::subscription::SubscriptionId;
use minca_record::content_id::ContentId;
use sqlx::{AssertSqlSafe, PgConnection};
use tokio::sync::RwLock;

use super::error::store_error;
use super::holding::{lock, lock_reasons};
use super::read::digests;
use super::transaction::Transaction;
use super::{PostgresStore, deleting, spaces};
use crate::codec::{to_integer, to_limit};
use crate::control::sql;
use crate::{
    ChangeKind, ControlStore, FlushStatus, Holder, HostedSpace, NewSpace, PauseState, Scope,
    SpaceChange, StoreError,
};

const ENQUEUE: &str = "INSERT INTO outbox (shard, space, kind)
    SELECT shard, id, $2 FROM spaces WHERE id = ANY ($1)";

/// Adds an outbox row for each space, in the transaction that changes it.
pub(super) async fn enqueue(
    connection: &mut PgConnection,
    spaces: &[ContentId],
    kind: ChangeKind,
) -> Result<(), StoreError> {
    if !spaces.is_empty() {
        let query = sqlx::query(ENQUEUE).bind(digests(spaces)).bind(kind as i16);
        query.execute(connection).await.map_err(store_error)?;
    }
    Ok(())
}

const TAG_DETACHED: &str = "INSERT INTO outbox (shard, space, kind, detached_by)
    SELECT DISTINCT shard, space, 0, $2 FROM outbox
    WHERE space = ANY ($1)";

/// Keeps the spaces that have pending changes in the [`Scope`] of the subscription that detached them.
pub(super) async fn tag_detached(
    connection: &mut PgConnection,
    spaces: &[ContentId],
    subscription: &SubscriptionId,
) -> Result<(), StoreError> {
    let query = sqlx::query(TAG_DETACHED)
        .bind(digests(spaces))
        .bind(subscription.to_string());
    query.execute(connection).await.map_err(store_error)?;
    Ok(())
}

impl PostgresStore {
    /// Begins a transaction with the locks that a change to a space's references needs.
    async fn begin_locked(&self, space: &ContentId) -> Result<Transaction<'_>, StoreError> {
        let mut transaction = Transaction::begin(&self.pool, &lock_reasons()).await?;
        lock(&mut transaction, &[*space]).await?;
        Ok(transaction)
    }
}

#[async_trait]
impl ControlStore for PostgresStore {
    async fn add_space(&self, space: &NewSpace) -> Result<HostedSpace, StoreError> {
        self.within(async {
            let mut transaction = self.begin_locked(&space.space).await?;
            let carried = spaces::add(&mut transaction, self.shards, space).await?;
            transaction.commit().await?;
            Ok(carried)
        })
        .await
    }

    async fn remove_space(&self, space: &ContentId) -> Result<bool, StoreError> {
        self.within(async {
            let mut transaction = self.begin_locked(space).await?;
            let is_removed = spaces::remove(&mut transaction, self.shards, space).await?;
            transaction.commit().await?;
            Ok(is_removed)
        })
        .await
    }

    async fn delete_space(&self, space: &ContentId) -> Result<bool, StoreError> {
        self.within(async {
            let mut transaction = self.begin_locked(space).await?;
            spaces::remove(&mut transaction, self.shards, space).await?;
            let is_marked = deleting::mark(&mut transaction, space).await?;
            if is_marked {
                enqueue(&mut transaction, &[*space], ChangeKind::Reset).await?;
            }
            transaction.commit().await?;
            Ok(is_marked)
        })
        .await
    }

    async fn import_space(&self, space: &NewSpace, now: u64) -> Result<bool, StoreError> {
        self.within(async {
            let mut transaction = self.begin_locked(&space.space).await?;
            let id = space.space.digest().as_slice();
            let query = sqlx::query_scalar(sql::IS_RESTORING).bind(id);
            let is_restoring: Option<bool> = query
                .fetch_optional(&mut *transaction)
                .await
                .map_err(store_error)?;
            // A hosted space may have a later read key.
            if is_restoring.is_none() {
                spaces::add(&mut transaction, self.shards, space).await?;
            }
            let is_scheduled = is_restoring != Some(true);
            if is_scheduled {
                for query in [
                    sqlx::query(sql::SCHEDULE_RESTORE)
                        .bind(id)
                        .bind(to_integer(now)),
                    sqlx::query(sql::RESET_IN_BUCKET).bind(id),
                ] {
                    query
                        .execute(&mut *transaction)
                        .await
                        .map_err(store_error)?;
                }
                enqueue(&mut transaction, &[space.space], ChangeKind::Reset).await?;
            }
            transaction.commit().await?;
            Ok(is_scheduled)
        })
        .await
    }

    async fn pending_changes(
        &self,
        owner: Holder,
        space: Option<ContentId>,
        limit: usize,
    ) -> Result<Vec<SpaceChange>, StoreError> {
        self.within(async {
            let mut query = sqlx::query_as(AssertSqlSafe(sql::pending_changes(space.is_some())))
                .bind(owner.0.as_slice())
                .bind(to_limit(limit));
            if let Some(space) = &space {
                query = query.bind(space.digest().as_slice());
            }
            let mut connection = self.pool.get().await?;
            let rows = query
                .fetch_all(&mut *connection)
                .await
                .map_err(store_error)?;
            connection.done();
            rows.into_iter().map(sql::space_change).collect()
        })
        .await
    }

    async fn complete_changes(&self, ids: &[i64]) -> Result<(), StoreError> {
        self.within(async {
            let query = sqlx::query("DELETE FROM outbox WHERE id = ANY ($1)").bind(ids);
            let mut connection = self.pool.get().await?;
            query.execute(&mut *connection).await.map_err(store_error)?;
            connection.done();
            Ok(())
        })
        .await
    }

    async fn has_pending(&self, scope: Scope) -> Result<bool, StoreError> {
        self.within(async {
            let (space, account, subscription) = sql::scope_parameters(scope);
            let query = sqlx::query_scalar(sql::HAS_PENDING)
                .bind(space)
                .bind(account)
                .bind(subscription);
            let mut connection = self.pool.get().await?;
            let has_pending = query
                .fetch_one(&mut *connection)
                .await
                .map_err(store_error)?;
            connection.done();
            Ok(has_pending)
        })
        .await
    }

    async fn request_flush(&self) -> Result<Vec<FlushStatus>, StoreError> {
        self.within(async {
            let query = sqlx::query_as(AssertSqlSafe(sql::request_flush("carried")));
            let mut connection = self.pool.get().await?;
            let rows = query
                .fetch_all(&mut *connection)
                .await
                .map_err(store_error)?;
            connection.done();
            rows.into_iter().map(sql::flush_status).collect()
        })
        .await
    }

    async fn flush_status(&self) -> Result<Vec<FlushStatus>, StoreError> {
        self.within(async {
            let query = sqlx::query_as(sql::FLUSH_STATUS);
            let mut connection = self.pool.get().await?;
            let rows = query
                .fetch_all(&mut *connection)
                .await
                .map_err(store_error)?;
            connection.done();
            rows.into_iter().map(sql::flush_status).collect()
        })
        .await
    }

    async fn finish_flush(
        &self,
        request: &FlushStatus,
        is_flushed: bool,
    ) -> Result<(), StoreError> {
        self.within(async {
            let query = sqlx::query(sql::FINISH_FLUSH)
                .bind(i64::from(request.shard.0))
                .bind(request.requested)
                .bind(is_flushed);
            let mut connection = self.pool.get().await?;
            query.execute(&mut *connection).await.map_err(store_error)?;
            connection.done();
            Ok(())
        })
        .await
    }

    async fn pause_state(&self) -> Result<PauseState, StoreError> {
        self.within(async {
            let query = sqlx::query_as(sql::PAUSE_STATE);
            let mut connection = self.pool.get().await?;
            let state = query
                .fetch_one(&mut *connection)
                .await
                .map_err(store_error)?;
            connection.done();
            Ok(state)
        })
        .await
    }

    async fn set_paused(&self, is_paused: bool) -> Result<i64, StoreError> {
        self.within(async {
            let mut transaction = Transaction::begin(&self.pool, "").await?;
            let query = sqlx::query_scalar(sql::SET_PAUSED).bind(is_paused);
            let version = query
                .fetch_one(&mut *transaction)
                .await
                .map_err(store_error)?;
            transaction.commit().await?;
            Ok(version)
        })
        .await
    }

    async fn acknowledge_pause(&self, worker: Holder, version: i64) -> Result<(), StoreError> {
        self.within(async {
            let query = sqlx::query(sql::ACKNOWLEDGE_PAUSE)
                .bind(worker.0.as_slice())
                .bind(version);
            let mut connection = self.pool.get().await?;
            query.execute(&mut *connection).await.map_err(store_error)?;
            connection.done();
            Ok(())
        })
        .await
    }

    async fn workers_behind(&self, version: i64) -> Result<Vec<Holder>, StoreError> {
        self.within(async {
            let query = sqlx::query_scalar(sql::WORKERS_BEHIND).bind(version);
            let mut connection = self.pool.get().await?;
            let rows = query
                .fetch_all(&mut *connection)
                .await
                .map_err(store_error)?;
            connection.done();
            rows.into_iter().map(sql::worker_id).collect()
        })
        .await
    }

    fn maintenance_lock(&self) -> &RwLock<()> {
        &self.maintenance
    }
}
