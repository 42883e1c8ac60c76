//! Writing subscriptions, with what follows for the spaces they ask for.

use hosting::subscription::{Subscription, SubscriptionId};
use minca_record::content_id::ContentId;
use sqlx::postgres::PgArguments;
use sqlx::query::Query;
use sqlx::{PgConnection, Postgres};

use super::super::PostgresStore;
use super::super::attaching::{asked_by, attach, detach};
use super::super::control::tag_detached;
use super::super::error::store_error;
use super::super::holding::{lock, lock_all_reasons, lock_carry_spaces};
use super::super::pool::Pool;
use super::super::requests;
use super::super::transaction::Transaction;
use crate::codec::{optional_id, to_integer};
use crate::subscriptions::Columns;
use crate::{NewSpace, StoreError, SubscriptionChange, WriteOutcome};

/// One made anew goes on where the forgotten one was: the bucket may have that yet.
const MAKE: &str = "INSERT INTO subscriptions
        (id, paid_until, since, revision, invoice_at, quota, carry, details)
    VALUES ($1, $2, $3, greatest($4, (
        SELECT revision + 1 FROM forgotten_subscriptions WHERE id = $1
    )), $5, $6, $7, $8) ON CONFLICT (id) DO NOTHING";

/// One that the bucket has the document of, and that wasn't forgotten since.
const RESTORE: &str = "INSERT INTO subscriptions
        (id, paid_until, since, revision, documented, invoice_at, quota, carry, details)
    SELECT $1, $2, $3, $4, $4, $5, $6, $7, $8
    WHERE NOT EXISTS (SELECT FROM forgotten_subscriptions WHERE id = $1 AND revision >= $4)
    ON CONFLICT (id) DO NOTHING";

const REPLACE: &str = "UPDATE subscriptions
    SET paid_until = $2, since = $3, revision = $4, invoice_at = $5, quota = $6, carry = $7,
        details = $8
    WHERE id = $1 AND revision = $9 AND revision < $4";

pub(super) async fn write(
    store: &PostgresStore,
    change: &SubscriptionChange<'_>,
) -> Result<WriteOutcome, StoreError> {
    let columns = Columns::of(change.subscription)?;
    let mut transaction = store.begin_hosting().await?;
    let is_new = match change.request {
        Some(request) => requests::remember(&mut transaction, request).await?,
        None => true,
    };
    if !is_new {
        transaction.roll_back().await?;
        return Ok(WriteOutcome::Replayed);
    }
    // Locked, since by which carry space it asks so far says what is to be locked next.
    let before: Option<Option<Vec<u8>>> =
        sqlx::query_scalar("SELECT carry FROM subscriptions WHERE id = $1 FOR UPDATE")
            .bind(columns.id.as_str())
            .fetch_optional(&mut *transaction)
            .await
            .map_err(store_error)?;
    let before = optional_id(before.flatten().as_deref())?;
    let asks_by = change.subscription.referrer_id();
    let is_same = asks_by == before;
    let attached = asks_by.filter(|_| !is_same || change.space.is_some());
    let detached = before.filter(|_| !is_same);
    let mut touched: Vec<ContentId> = change.space.iter().map(|asked| asked.space).collect();
    let mut asked = Vec::new();
    if attached.is_some() || detached.is_some() {
        let both: Vec<ContentId> = attached.into_iter().chain(detached).collect();
        lock_carry_spaces(&mut transaction, &both).await?;
    }
    if let Some(carry) = &detached {
        asked = asked_by(&mut transaction, carry, &change.subscription.id).await?;
        touched.extend(&asked);
    }
    let locked = lock(&mut transaction, &touched).await?;
    if !write_row(&mut transaction, columns, change.replaces).await? {
        transaction.roll_back().await?;
        return Ok(WriteOutcome::Conflict);
    }
    if attached.is_some() {
        let subscription = change.subscription;
        attach(
            &mut transaction,
            store.shards,
            subscription,
            change.space,
            change.is_from_bucket,
            &locked,
        )
        .await?;
    }
    if let Some(carry) = detached.filter(|_| !asked.is_empty()) {
        let delete_at = change.delete_at;
        detach(
            &mut transaction,
            store.shards,
            &carry,
            &asked,
            delete_at,
            &locked,
        )
        .await?;
        tag_detached(&mut transaction, &asked, &change.subscription.id).await?;
    }
    transaction.commit().await?;
    Ok(WriteOutcome::Written)
}

/// False where the subscription isn't at the revision that this one takes the place of.
async fn write_row(
    connection: &mut PgConnection,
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
        sqlx::query("DELETE FROM forgotten_subscriptions WHERE id = $1")
            .bind(id)
            .execute(connection)
            .await
            .map_err(store_error)?;
    }
    Ok(true)
}

/// A statement with a subscription's columns as its first eight values.
fn bound(statement: &'static str, columns: Columns) -> Query<'static, Postgres, PgArguments> {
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

pub(super) async fn forget(
    store: &PostgresStore,
    id: &SubscriptionId,
    revision: u64,
    delete_at: u64,
) -> Result<bool, StoreError> {
    let mut transaction = store.begin_hosting().await?;
    let forgotten: Option<Option<Vec<u8>>> = sqlx::query_scalar(
        "WITH forgotten AS (
             DELETE FROM subscriptions WHERE id = $1 AND revision = $2 RETURNING id, revision, carry
         ), noted AS (
             INSERT INTO forgotten_subscriptions (id, revision) SELECT id, revision FROM forgotten
             ON CONFLICT (id) DO UPDATE SET revision = excluded.revision
         )
         SELECT carry FROM forgotten",
    )
    .bind(id.to_string())
    .bind(to_integer(revision))
    .fetch_optional(&mut *transaction)
    .await
    .map_err(store_error)?;
    let Some(carry) = forgotten else {
        transaction.roll_back().await?;
        return Ok(false);
    };
    if let Some(carry) = optional_id(carry.as_deref())? {
        lock_carry_spaces(&mut transaction, &[carry]).await?;
        let asked = asked_by(&mut transaction, &carry, id).await?;
        let locked = lock(&mut transaction, &asked).await?;
        if !asked.is_empty() {
            detach(
                &mut transaction,
                store.shards,
                &carry,
                &asked,
                delete_at,
                &locked,
            )
            .await?;
        }
    }
    transaction.commit().await?;
    Ok(true)
}

/// Alone with the reasons, so that no carry space needs a lock of its own.
pub(super) async fn restore(
    pool: &Pool,
    shards: u32,
    known: &[(Subscription, Option<NewSpace>)],
) -> Result<u64, StoreError> {
    let mut transaction = Transaction::begin(pool, &lock_all_reasons()).await?;
    let mut restored = 0;
    let mut attached = Vec::new();
    for (subscription, space) in known {
        let made = bound(RESTORE, Columns::of(subscription)?);
        let made = made.execute(&mut *transaction).await.map_err(store_error)?;
        if made.rows_affected() == 0 {
            continue;
        }
        restored += 1;
        attached.extend(space.as_ref().map(|space| (subscription, space)));
    }
    let touched: Vec<ContentId> = attached.iter().map(|(_, space)| space.space).collect();
    let locked = lock(&mut transaction, &touched).await?;
    for (subscription, space) in attached {
        attach(
            &mut transaction,
            shards,
            subscription,
            Some(space),
            true,
            &locked,
        )
        .await?;
    }
    transaction.commit().await?;
    Ok(restored)
}
