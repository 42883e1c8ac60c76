//! [`ControlStore`] on SQLite.

use async_trait::async_trait;
use hosting::subscription::SubscriptionId;
use minca_record::content_id::ContentId;
use sqlx::{AssertSqlSafe, SqliteConnection};
use tokio::sync::RwLock;

use super::arrays::ids_json;
use super::error::store_error;
use super::lease::begin;
use super::{SqliteStore, deleting, spaces};
use crate::codec::{to_integer, to_limit};
use crate::control::sql;
use crate::{
    ChangeKind, ControlStore, FlushStatus, Holder, HostedSpace, NewSpace, PauseState, Scope,
    SpaceChange, StoreError,
};

const ENQUEUE: &str = "INSERT INTO outbox (shard, space, kind)
    SELECT shard, id, $2 FROM spaces WHERE id IN (SELECT unhex(value) FROM json_each($1))";

/// Adds an outbox row for each space, in the transaction that changes it.
pub(super) async fn enqueue(
    connection: &mut SqliteConnection,
    spaces: &[ContentId],
    kind: ChangeKind,
) -> Result<(), StoreError> {
    if !spaces.is_empty() {
        let query = sqlx::query(ENQUEUE)
            .bind(ids_json(spaces))
            .bind(kind as i16);
        query.execute(connection).await.map_err(store_error)?;
    }
    Ok(())
}

const TAG_DETACHED: &str = "INSERT INTO outbox (shard, space, kind, detached_by)
    SELECT DISTINCT shard, space, 0, $2 FROM outbox
    WHERE space IN (SELECT unhex(value) FROM json_each($1))";

/// Keeps the spaces that have pending changes in the [`Scope`] of the subscription that detached them.
pub(super) async fn tag_detached(
    connection: &mut SqliteConnection,
    spaces: &[ContentId],
    subscription: &SubscriptionId,
) -> Result<(), StoreError> {
    let query = sqlx::query(TAG_DETACHED)
        .bind(ids_json(spaces))
        .bind(subscription.to_string());
    query.execute(connection).await.map_err(store_error)?;
    Ok(())
}

#[async_trait]
impl ControlStore for SqliteStore {
    async fn add_space(&self, space: &NewSpace) -> Result<HostedSpace, StoreError> {
        let mut transaction = begin(&self.writer).await?;
        let carried = spaces::add(&mut transaction, space).await?;
        transaction.commit().await.map_err(store_error)?;
        Ok(carried)
    }

    async fn remove_space(&self, space: &ContentId) -> Result<bool, StoreError> {
        let mut transaction = begin(&self.writer).await?;
        let is_removed = spaces::remove(&mut transaction, space).await?;
        transaction.commit().await.map_err(store_error)?;
        Ok(is_removed)
    }

    async fn delete_space(&self, space: &ContentId) -> Result<bool, StoreError> {
        let mut transaction = begin(&self.writer).await?;
        spaces::remove(&mut transaction, space).await?;
        let is_marked = deleting::mark(&mut transaction, space).await?;
        if is_marked {
            enqueue(&mut transaction, &[*space], ChangeKind::Reset).await?;
        }
        transaction.commit().await.map_err(store_error)?;
        Ok(is_marked)
    }

    async fn import_space(&self, space: &NewSpace, now: u64) -> Result<bool, StoreError> {
        let mut transaction = begin(&self.writer).await?;
        let id = space.space.digest().as_slice();
        let query = sqlx::query_scalar(sql::IS_RESTORING).bind(id);
        let is_restoring: Option<bool> = query
            .fetch_optional(&mut *transaction)
            .await
            .map_err(store_error)?;
        // A hosted space may have a later read key.
        if is_restoring.is_none() {
            spaces::add(&mut transaction, space).await?;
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
        transaction.commit().await.map_err(store_error)?;
        Ok(is_scheduled)
    }

    async fn pending_changes(
        &self,
        owner: Holder,
        space: Option<ContentId>,
        limit: usize,
    ) -> Result<Vec<SpaceChange>, StoreError> {
        let mut query = sqlx::query_as(AssertSqlSafe(sql::pending_changes(space.is_some())))
            .bind(owner.0.as_slice())
            .bind(to_limit(limit));
        if let Some(space) = &space {
            query = query.bind(space.digest().as_slice());
        }
        let rows = query.fetch_all(&self.readers).await.map_err(store_error)?;
        rows.into_iter().map(sql::space_change).collect()
    }

    async fn complete_changes(&self, ids: &[i64]) -> Result<(), StoreError> {
        let query = sqlx::query("DELETE FROM outbox WHERE id IN (SELECT value FROM json_each($1))")
            .bind(serde_json::Value::from(ids).to_string());
        query.execute(&self.writer).await.map_err(store_error)?;
        Ok(())
    }

    async fn has_pending(&self, scope: Scope) -> Result<bool, StoreError> {
        let (space, account, subscription) = sql::scope_parameters(scope);
        let query = sqlx::query_scalar(sql::HAS_PENDING)
            .bind(space)
            .bind(account)
            .bind(subscription);
        let has_pending = query.fetch_one(&self.readers).await.map_err(store_error)?;
        Ok(has_pending)
    }

    async fn request_flush(&self) -> Result<Vec<FlushStatus>, StoreError> {
        let query = sqlx::query_as(AssertSqlSafe(sql::request_flush("carried = 1")));
        let rows = query.fetch_all(&self.writer).await.map_err(store_error)?;
        rows.into_iter().map(sql::flush_status).collect()
    }

    async fn flush_status(&self) -> Result<Vec<FlushStatus>, StoreError> {
        let query = sqlx::query_as(sql::FLUSH_STATUS);
        let rows = query.fetch_all(&self.readers).await.map_err(store_error)?;
        rows.into_iter().map(sql::flush_status).collect()
    }

    async fn finish_flush(
        &self,
        request: &FlushStatus,
        is_flushed: bool,
    ) -> Result<(), StoreError> {
        let query = sqlx::query(sql::FINISH_FLUSH)
            .bind(i64::from(request.shard.0))
            .bind(request.requested)
            .bind(is_flushed);
        query.execute(&self.writer).await.map_err(store_error)?;
        Ok(())
    }

    async fn pause_state(&self) -> Result<PauseState, StoreError> {
        let query = sqlx::query_as(sql::PAUSE_STATE);
        let state = query.fetch_one(&self.readers).await.map_err(store_error)?;
        Ok(state)
    }

    async fn set_paused(&self, is_paused: bool) -> Result<i64, StoreError> {
        let mut transaction = begin(&self.writer).await?;
        let query = sqlx::query_scalar(sql::SET_PAUSED).bind(is_paused);
        let version = query
            .fetch_one(&mut *transaction)
            .await
            .map_err(store_error)?;
        transaction.commit().await.map_err(store_error)?;
        Ok(version)
    }

    async fn acknowledge_pause(&self, worker: Holder, version: i64) -> Result<(), StoreError> {
        let query = sqlx::query(sql::ACKNOWLEDGE_PAUSE)
            .bind(worker.0.as_slice())
            .bind(version);
        query.execute(&self.writer).await.map_err(store_error)?;
        Ok(())
    }

    async fn workers_behind(&self, version: i64) -> Result<Vec<Holder>, StoreError> {
        let query = sqlx::query_scalar(sql::WORKERS_BEHIND).bind(version);
        let rows = query.fetch_all(&self.readers).await.map_err(store_error)?;
        rows.into_iter().map(sql::worker_id).collect()
    }

    fn maintenance_lock(&self) -> &RwLock<()> {
        &self.maintenance
    }
}
