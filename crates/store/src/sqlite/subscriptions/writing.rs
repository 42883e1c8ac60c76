//! Writing subscriptions, with what follows for the spaces they ask for.

use hosting::subscription::{Subscription, SubscriptionId};
use minca_record::content_id::ContentId;
use sqlx::query::Query;
use sqlx::sqlite::SqliteArguments;
use sqlx::{Sqlite, SqliteConnection, SqlitePool};

use super::super::SqliteStore;
use super::super::attaching::{attach, detach};
use super::super::error::store_error;
use super::super::lease::begin;
use super::super::requests;
use crate::codec::{id as space_id, to_integer};
use crate::subscriptions::Columns;
use crate::{NewSpace, StoreError, SubscriptionChange, WriteOutcome};

/// One made anew goes on where the forgotten one was: the bucket may have that yet.
const MAKE: &str = "INSERT INTO subscriptions
        (id, paid_until, since, revision, invoice_at, quota, carry, details)
    VALUES (?1, ?2, ?3, max(?4, coalesce(
        (SELECT revision + 1 FROM forgotten_subscriptions WHERE id = ?1), 0
    )), ?5, ?6, ?7, ?8) ON CONFLICT (id) DO NOTHING";

/// One that the bucket has the document of, and that wasn't forgotten since.
const RESTORE: &str = "INSERT INTO subscriptions
        (id, paid_until, since, revision, documented, invoice_at, quota, carry, details)
    SELECT ?1, ?2, ?3, ?4, ?4, ?5, ?6, ?7, ?8
    WHERE NOT EXISTS (SELECT 1 FROM forgotten_subscriptions WHERE id = ?1 AND revision >= ?4)
    ON CONFLICT (id) DO NOTHING";

pub(in crate::sqlite) const REPLACE: &str = "UPDATE subscriptions
    SET paid_until = ?2, since = ?3, revision = ?4, invoice_at = ?5, quota = ?6, carry = ?7,
        details = ?8
    WHERE id = ?1 AND revision = ?9 AND revision < ?4";

pub(super) async fn write(
    store: &SqliteStore,
    change: &SubscriptionChange<'_>,
) -> Result<WriteOutcome, StoreError> {
    let columns = Columns::of(change.subscription)?;
    let mut transaction = store.begin_hosting().await?;
    let is_new = match change.request {
        Some(request) => requests::remember(&mut transaction, request).await?,
        None => true,
    };
    if !is_new {
        transaction.rollback().await.map_err(store_error)?;
        return Ok(WriteOutcome::Replayed);
    }
    let before = asked_by(&mut transaction, &columns.id).await?;
    if !write_row(&mut transaction, columns, change.replaces).await? {
        transaction.rollback().await.map_err(store_error)?;
        return Ok(WriteOutcome::Conflict);
    }
    change_asked(&mut transaction, change, before).await?;
    transaction.commit().await.map_err(store_error)?;
    Ok(WriteOutcome::Written)
}

pub(super) async fn forget(
    store: &SqliteStore,
    id: &SubscriptionId,
    revision: u64,
    delete_at: u64,
) -> Result<bool, StoreError> {
    let mut transaction = store.begin_hosting().await?;
    let forgotten: Option<Option<Vec<u8>>> = sqlx::query_scalar(
        "DELETE FROM subscriptions WHERE id = ?1 AND revision = ?2 RETURNING carry",
    )
    .bind(id.to_string())
    .bind(to_integer(revision))
    .fetch_optional(&mut *transaction)
    .await
    .map_err(store_error)?;
    let Some(carry) = forgotten else {
        transaction.rollback().await.map_err(store_error)?;
        return Ok(false);
    };
    sqlx::query("REPLACE INTO forgotten_subscriptions (id, revision) VALUES (?1, ?2)")
        .bind(id.to_string())
        .bind(to_integer(revision))
        .execute(&mut *transaction)
        .await
        .map_err(store_error)?;
    if let Some(carry) = carry {
        detach(&mut transaction, id, &space_id(&carry)?, delete_at).await?;
    }
    transaction.commit().await.map_err(store_error)?;
    Ok(true)
}

pub(super) async fn restore(
    writer: &SqlitePool,
    known: &[(Subscription, Option<NewSpace>)],
) -> Result<u64, StoreError> {
    let mut transaction = begin(writer).await?;
    let mut restored = 0;
    for (subscription, space) in known {
        let made = bound(RESTORE, Columns::of(subscription)?);
        let made = made.execute(&mut *transaction).await.map_err(store_error)?;
        if made.rows_affected() == 0 {
            continue;
        }
        restored += 1;
        if space.is_some() {
            attach(&mut transaction, subscription, space.as_ref(), true).await?;
        }
    }
    transaction.commit().await.map_err(store_error)?;
    Ok(restored)
}

/// What a subscription [asks by](Subscription::asks_by) so far.
async fn asked_by(
    connection: &mut SqliteConnection,
    id: &str,
) -> Result<Option<ContentId>, StoreError> {
    let carry: Option<Option<Vec<u8>>> =
        sqlx::query_scalar("SELECT carry FROM subscriptions WHERE id = ?1")
            .bind(id)
            .fetch_optional(connection)
            .await
            .map_err(store_error)?;
    carry.flatten().map(|carry| space_id(&carry)).transpose()
}

/// False where the subscription isn't at the revision that this one takes the place of.
async fn write_row(
    connection: &mut SqliteConnection,
    columns: Columns,
    replaces: Option<u64>,
) -> Result<bool, StoreError> {
    let id = columns.id.clone();
    let write = match replaces {
        Some(revision) => bound(REPLACE, columns).bind(to_integer(revision)),
        None => bound(MAKE, columns),
    };
    let written = write.execute(&mut *connection).await.map_err(store_error)?;
    if written.rows_affected() == 0 {
        return Ok(false);
    }
    if replaces.is_none() {
        // Its document takes the place of the one that was to be deleted.
        sqlx::query("DELETE FROM forgotten_subscriptions WHERE id = ?1")
            .bind(id)
            .execute(connection)
            .await
            .map_err(store_error)?;
    }
    Ok(true)
}

/// A statement with a subscription's columns as its first eight values.
fn bound(statement: &'static str, columns: Columns) -> Query<'static, Sqlite, SqliteArguments> {
    sqlx::query(statement)
        .bind(columns.id)
        .bind(columns.paid_until)
        .bind(columns.since)
        .bind(columns.revision)
        .bind(columns.invoice_at)
        .bind(columns.quota)
        .bind(columns.carry)
        .bind(columns.details)
}

/// Has what is held follow where a subscription asks by another carry space than `before`, or by one
/// that is given anew.
async fn change_asked(
    connection: &mut SqliteConnection,
    change: &SubscriptionChange<'_>,
    before: Option<ContentId>,
) -> Result<(), StoreError> {
    let is_same = change.subscription.referrer_id() == before;
    if !is_same || change.space.is_some() {
        let is_lost = change.is_from_bucket;
        attach(connection, change.subscription, change.space, is_lost).await?;
    }
    match before {
        Some(before) if !is_same => {
            detach(
                connection,
                &change.subscription.id,
                &before,
                change.delete_at,
            )
            .await
        }
        _ => Ok(()),
    }
}
