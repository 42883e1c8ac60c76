//! Which subscriptions' documents the bucket is to have anew, or no longer.

use hosting::subscription::{Subscription, SubscriptionId};

use super::super::PostgresStore;
use super::super::error::store_error;
use super::super::pool::Pool;
use crate::StoreError;
use crate::codec::{count, to_integer, to_limit};
use crate::subscriptions::{Columns, id as subscription_id, page_start};

const TO_DOCUMENT: &str =
    "SELECT id, paid_until, since, revision, invoice_at, quota, carry, details
    FROM subscriptions WHERE documented IS DISTINCT FROM revision AND (since, id) > ($1, $2)
    ORDER BY since, id LIMIT $3";

pub(super) async fn to_document(
    pool: &Pool,
    after: Option<&Subscription>,
    limit: usize,
) -> Result<Vec<Subscription>, StoreError> {
    let (since, id) = page_start(after.map(|last| (last.created_at, last.id)));
    let mut connection = pool.get().await?;
    let found: Vec<Columns> = sqlx::query_as(TO_DOCUMENT)
        .bind(since)
        .bind(id)
        .bind(to_limit(limit))
        .fetch_all(&mut *connection)
        .await
        .map_err(store_error)?;
    connection.done();
    found.into_iter().map(Columns::read).collect()
}

pub(super) async fn mark_documented(
    store: &PostgresStore,
    id: &SubscriptionId,
    revision: u64,
) -> Result<(), StoreError> {
    let mut transaction = store.begin_hosting().await?;
    sqlx::query(
        "UPDATE subscriptions SET documented = $2
         WHERE id = $1 AND documented IS DISTINCT FROM $2",
    )
    .bind(id.to_string())
    .bind(to_integer(revision))
    .execute(&mut *transaction)
    .await
    .map_err(store_error)?;
    transaction.commit().await
}

pub(super) async fn is_documented(
    pool: &Pool,
    id: &SubscriptionId,
    revision: u64,
) -> Result<bool, StoreError> {
    let mut connection = pool.get().await?;
    let is_documented = sqlx::query_scalar(
        "SELECT EXISTS (SELECT FROM subscriptions WHERE id = $1 AND documented >= $2)",
    )
    .bind(id.to_string())
    .bind(to_integer(revision))
    .fetch_one(&mut *connection)
    .await
    .map_err(store_error)?;
    connection.done();
    Ok(is_documented)
}

pub(super) async fn documents_to_delete(
    pool: &Pool,
    limit: usize,
) -> Result<Vec<(SubscriptionId, u64)>, StoreError> {
    let mut connection = pool.get().await?;
    let found: Vec<(String, i64)> =
        sqlx::query_as("SELECT id, revision FROM forgotten_subscriptions ORDER BY id LIMIT $1")
            .bind(to_limit(limit))
            .fetch_all(&mut *connection)
            .await
            .map_err(store_error)?;
    connection.done();
    let found = found.iter();
    let found = found.map(|(id, revision)| Ok((subscription_id(id)?, count(*revision)?)));
    found.collect()
}

pub(super) async fn mark_document_deleted(
    store: &PostgresStore,
    id: &SubscriptionId,
    revision: u64,
) -> Result<(), StoreError> {
    let mut transaction = store.begin_hosting().await?;
    sqlx::query("DELETE FROM forgotten_subscriptions WHERE id = $1 AND revision <= $2")
        .bind(id.to_string())
        .bind(to_integer(revision))
        .execute(&mut *transaction)
        .await
        .map_err(store_error)?;
    transaction.commit().await
}
