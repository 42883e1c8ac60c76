//! Subscriptions and the requests about them.

mod documents;
mod writing;

use async_trait::async_trait;
use hosting::request::ReplayKey;
use hosting::subscription::{Subscription, SubscriptionId};
use hosting::sweep::OverdueFilter;
use minca_record::content_id::ContentId;

use super::error::store_error;
use super::pool::Pool;
use super::{PostgresStore, facts, requests};
use crate::codec::{count, to_integer, to_limit};
use crate::subscriptions::{Columns, overdue, page_start};
use crate::{
    AcceptedRequest, NewSpace, OverdueSubscription, StoreError, SubscriptionChange,
    SubscriptionStore, WriteOutcome,
};

const ONE: &str = "SELECT id, paid_until, since, revision, invoice_at, quota, carry, details
    FROM subscriptions WHERE id = $1";

/// Off the index alone, however many there are.
const OVERDUE: &str = "SELECT id, paid_until FROM subscriptions
    WHERE (paid_until, id) > ($4, $5) AND paid_until < $1
        AND (carry IS NOT NULL
            OR (coalesce(invoice_at < $2, true) AND (paid_until > 0 OR since < $3)))
    ORDER BY paid_until, id LIMIT $6";

/// A page of all.
const ALL: &str = "SELECT id, paid_until, since, revision, invoice_at, quota, carry, details
    FROM subscriptions WHERE id > $1 ORDER BY id LIMIT $2";

const OF_CARRY_SPACE: &str =
    "SELECT id, paid_until, since, revision, invoice_at, quota, carry, details
    FROM subscriptions WHERE carry = $1 ORDER BY id";

#[async_trait]
impl SubscriptionStore for PostgresStore {
    async fn subscription(&self, id: &SubscriptionId) -> Result<Option<Subscription>, StoreError> {
        self.within(one(&self.pool, id)).await
    }

    async fn write_subscription(
        &self,
        change: &SubscriptionChange<'_>,
    ) -> Result<WriteOutcome, StoreError> {
        self.within(writing::write(self, change)).await
    }

    async fn accept_request(&self, request: &AcceptedRequest) -> Result<(), StoreError> {
        self.within(requests::accept(&self.pool, request)).await
    }

    async fn has_accepted(&self, request: &ReplayKey, now: u64) -> Result<bool, StoreError> {
        self.within(requests::has_accepted(&self.pool, request, now))
            .await
    }

    async fn overdue_subscriptions(
        &self,
        times: &OverdueFilter,
        after: Option<&OverdueSubscription>,
        limit: usize,
    ) -> Result<Vec<OverdueSubscription>, StoreError> {
        self.within(all_overdue(&self.pool, times, after, limit))
            .await
    }

    async fn subscriptions_to_back_up(
        &self,
        after: Option<&Subscription>,
        limit: usize,
    ) -> Result<Vec<Subscription>, StoreError> {
        self.within(documents::to_document(&self.pool, after, limit))
            .await
    }

    async fn mark_subscription_backed_up(
        &self,
        id: &SubscriptionId,
        revision: u64,
    ) -> Result<(), StoreError> {
        self.within(documents::mark_documented(self, id, revision))
            .await
    }

    async fn is_subscription_backed_up(
        &self,
        id: &SubscriptionId,
        revision: u64,
    ) -> Result<bool, StoreError> {
        self.within(documents::is_documented(&self.pool, id, revision))
            .await
    }

    async fn delete_subscription(
        &self,
        id: &SubscriptionId,
        revision: u64,
        delete_at: u64,
    ) -> Result<bool, StoreError> {
        self.within(writing::forget(self, id, revision, delete_at))
            .await
    }

    async fn subscriptions(
        &self,
        after: Option<&SubscriptionId>,
        limit: usize,
    ) -> Result<Vec<Subscription>, StoreError> {
        self.within(all(&self.pool, after, limit)).await
    }

    async fn restore_subscriptions(
        &self,
        known: &[(Subscription, Option<NewSpace>)],
    ) -> Result<u64, StoreError> {
        self.within(writing::restore(&self.pool, self.shards, known))
            .await
    }

    async fn subscription_backups_to_delete(
        &self,
        limit: usize,
    ) -> Result<Vec<(SubscriptionId, u64)>, StoreError> {
        self.within(documents::documents_to_delete(&self.pool, limit))
            .await
    }

    async fn mark_subscription_backup_deleted(
        &self,
        id: &SubscriptionId,
        revision: u64,
    ) -> Result<(), StoreError> {
        self.within(documents::mark_document_deleted(self, id, revision))
            .await
    }

    async fn record_billing_mode(&self, is_free: bool, now: u64) -> Result<u64, StoreError> {
        self.within(facts::note_terms(&self.pool, is_free, now))
            .await
    }

    async fn database_clock(&self) -> Result<u64, StoreError> {
        self.within(clock(&self.pool)).await
    }
}

async fn one(pool: &Pool, id: &SubscriptionId) -> Result<Option<Subscription>, StoreError> {
    let mut connection = pool.get().await?;
    let found: Option<Columns> = sqlx::query_as(ONE)
        .bind(id.to_string())
        .fetch_optional(&mut *connection)
        .await
        .map_err(store_error)?;
    connection.done();
    found.map(Columns::read).transpose()
}

async fn all(
    pool: &Pool,
    after: Option<&SubscriptionId>,
    limit: usize,
) -> Result<Vec<Subscription>, StoreError> {
    let mut connection = pool.get().await?;
    let found: Vec<Columns> = sqlx::query_as(ALL)
        .bind(after.map(ToString::to_string).unwrap_or_default())
        .bind(to_limit(limit))
        .fetch_all(&mut *connection)
        .await
        .map_err(store_error)?;
    connection.done();
    found.into_iter().map(Columns::read).collect()
}

pub(super) async fn of_carry_space(
    pool: &Pool,
    carry: &ContentId,
) -> Result<Vec<Subscription>, StoreError> {
    let mut connection = pool.get().await?;
    let found: Vec<Columns> = sqlx::query_as(OF_CARRY_SPACE)
        .bind(carry.digest().as_slice())
        .fetch_all(&mut *connection)
        .await
        .map_err(store_error)?;
    connection.done();
    found.into_iter().map(Columns::read).collect()
}

async fn all_overdue(
    pool: &Pool,
    times: &OverdueFilter,
    after: Option<&OverdueSubscription>,
    limit: usize,
) -> Result<Vec<OverdueSubscription>, StoreError> {
    let (paid_until, id) = page_start(after.map(|last| (last.paid_until, last.id)));
    let mut connection = pool.get().await?;
    let found: Vec<(String, i64)> = sqlx::query_as(OVERDUE)
        .bind(to_integer(times.paid_before))
        .bind(to_integer(times.invoiced_before))
        .bind(to_integer(times.created_before))
        .bind(paid_until)
        .bind(id)
        .bind(to_limit(limit))
        .fetch_all(&mut *connection)
        .await
        .map_err(store_error)?;
    connection.done();
    found.into_iter().map(overdue).collect()
}

async fn clock(pool: &Pool) -> Result<u64, StoreError> {
    let mut connection = pool.get().await?;
    let now = sqlx::query_scalar("SELECT extract(epoch FROM clock_timestamp())::bigint");
    let now = now.fetch_one(&mut *connection).await.map_err(store_error)?;
    connection.done();
    count(now)
}
