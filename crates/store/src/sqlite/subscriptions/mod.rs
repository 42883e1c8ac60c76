//! Subscriptions and the requests about them.

pub(super) mod writing;

use async_trait::async_trait;
use hosting::request::ReplayKey;
use hosting::subscription::{Subscription, SubscriptionId};
use hosting::sweep::OverdueFilter;

use super::error::store_error;
use super::facts;
use super::lease::begin;
use super::{SqliteStore, requests};
use crate::codec::{count, to_integer, to_limit};
use crate::subscriptions::{Columns, id as subscription_id, overdue, page_start};
use crate::{
    AcceptedRequest, NewSpace, OverdueSubscription, StoreError, SubscriptionChange,
    SubscriptionStore, WriteOutcome,
};

pub(super) const ONE: &str =
    "SELECT id, paid_until, since, revision, invoice_at, quota, carry, details
    FROM subscriptions WHERE id = ?1";

/// Off the index alone, however many there are.
pub(super) const OVERDUE: &str = "SELECT id, paid_until FROM subscriptions
    WHERE (paid_until, id) > (?4, ?5) AND paid_until < ?1
        AND (carry IS NOT NULL
            OR (coalesce(invoice_at < ?2, 1) AND (paid_until > 0 OR since < ?3)))
    ORDER BY paid_until, id LIMIT ?6";

pub(super) const TO_DOCUMENT: &str =
    "SELECT id, paid_until, since, revision, invoice_at, quota, carry, details
    FROM subscriptions WHERE documented IS NOT revision AND (since, id) > (?1, ?2)
    ORDER BY since, id LIMIT ?3";

/// A page of all.
pub(super) const ALL: &str =
    "SELECT id, paid_until, since, revision, invoice_at, quota, carry, details
    FROM subscriptions WHERE id > ?1 ORDER BY id LIMIT ?2";

pub(super) const OF_CARRY_SPACE: &str =
    "SELECT id, paid_until, since, revision, invoice_at, quota, carry, details
    FROM subscriptions WHERE carry = ?1 ORDER BY id";

#[async_trait]
impl SubscriptionStore for SqliteStore {
    async fn subscription(&self, id: &SubscriptionId) -> Result<Option<Subscription>, StoreError> {
        let found: Option<Columns> = sqlx::query_as(ONE)
            .bind(id.to_string())
            .fetch_optional(&self.readers)
            .await
            .map_err(store_error)?;
        found.map(Columns::read).transpose()
    }

    async fn write_subscription(
        &self,
        change: &SubscriptionChange<'_>,
    ) -> Result<WriteOutcome, StoreError> {
        writing::write(self, change).await
    }

    async fn accept_request(&self, request: &AcceptedRequest) -> Result<(), StoreError> {
        let mut transaction = begin(&self.writer).await?;
        requests::remember(&mut transaction, request).await?;
        transaction.commit().await.map_err(store_error)
    }

    async fn has_accepted(&self, request: &ReplayKey, now: u64) -> Result<bool, StoreError> {
        requests::has_accepted(&self.readers, request, now).await
    }

    async fn overdue_subscriptions(
        &self,
        times: &OverdueFilter,
        after: Option<&OverdueSubscription>,
        limit: usize,
    ) -> Result<Vec<OverdueSubscription>, StoreError> {
        let (paid_until, id) = page_start(after.map(|last| (last.paid_until, last.id)));
        let found: Vec<(String, i64)> = sqlx::query_as(OVERDUE)
            .bind(to_integer(times.paid_before))
            .bind(to_integer(times.invoiced_before))
            .bind(to_integer(times.created_before))
            .bind(paid_until)
            .bind(id)
            .bind(to_limit(limit))
            .fetch_all(&self.readers)
            .await
            .map_err(store_error)?;
        found.into_iter().map(overdue).collect()
    }

    async fn subscriptions_to_back_up(
        &self,
        after: Option<&Subscription>,
        limit: usize,
    ) -> Result<Vec<Subscription>, StoreError> {
        let (since, id) = page_start(after.map(|last| (last.created_at, last.id)));
        let found: Vec<Columns> = sqlx::query_as(TO_DOCUMENT)
            .bind(since)
            .bind(id)
            .bind(to_limit(limit))
            .fetch_all(&self.readers)
            .await
            .map_err(store_error)?;
        found.into_iter().map(Columns::read).collect()
    }

    async fn mark_subscription_backed_up(
        &self,
        id: &SubscriptionId,
        revision: u64,
    ) -> Result<(), StoreError> {
        let mut transaction = self.begin_hosting().await?;
        sqlx::query(
            "UPDATE subscriptions SET documented = ?2
             WHERE id = ?1 AND documented IS NOT ?2",
        )
        .bind(id.to_string())
        .bind(to_integer(revision))
        .execute(&mut *transaction)
        .await
        .map_err(store_error)?;
        transaction.commit().await.map_err(store_error)
    }

    async fn is_subscription_backed_up(
        &self,
        id: &SubscriptionId,
        revision: u64,
    ) -> Result<bool, StoreError> {
        sqlx::query_scalar(
            "SELECT EXISTS (SELECT 1 FROM subscriptions WHERE id = ?1 AND documented >= ?2)",
        )
        .bind(id.to_string())
        .bind(to_integer(revision))
        .fetch_one(&self.readers)
        .await
        .map_err(store_error)
    }

    async fn delete_subscription(
        &self,
        id: &SubscriptionId,
        revision: u64,
        delete_at: u64,
    ) -> Result<bool, StoreError> {
        writing::forget(self, id, revision, delete_at).await
    }

    async fn subscriptions(
        &self,
        after: Option<&SubscriptionId>,
        limit: usize,
    ) -> Result<Vec<Subscription>, StoreError> {
        let found: Vec<Columns> = sqlx::query_as(ALL)
            .bind(after.map(ToString::to_string).unwrap_or_default())
            .bind(to_limit(limit))
            .fetch_all(&self.readers)
            .await
            .map_err(store_error)?;
        found.into_iter().map(Columns::read).collect()
    }

    async fn restore_subscriptions(
        &self,
        known: &[(Subscription, Option<NewSpace>)],
    ) -> Result<u64, StoreError> {
        writing::restore(&self.writer, known).await
    }

    async fn subscription_backups_to_delete(
        &self,
        limit: usize,
    ) -> Result<Vec<(SubscriptionId, u64)>, StoreError> {
        let found: Vec<(String, i64)> =
            sqlx::query_as("SELECT id, revision FROM forgotten_subscriptions ORDER BY id LIMIT ?1")
                .bind(to_limit(limit))
                .fetch_all(&self.readers)
                .await
                .map_err(store_error)?;
        let found = found.iter();
        let found = found.map(|(id, revision)| Ok((subscription_id(id)?, count(*revision)?)));
        found.collect()
    }

    async fn mark_subscription_backup_deleted(
        &self,
        id: &SubscriptionId,
        revision: u64,
    ) -> Result<(), StoreError> {
        let mut transaction = self.begin_hosting().await?;
        sqlx::query("DELETE FROM forgotten_subscriptions WHERE id = ?1 AND revision <= ?2")
            .bind(id.to_string())
            .bind(to_integer(revision))
            .execute(&mut *transaction)
            .await
            .map_err(store_error)?;
        transaction.commit().await.map_err(store_error)
    }

    async fn record_billing_mode(&self, is_free: bool, now: u64) -> Result<u64, StoreError> {
        facts::note_terms(&self.writer, is_free, now).await
    }

    async fn database_clock(&self) -> Result<u64, StoreError> {
        let now = sqlx::query_scalar("SELECT unixepoch()").fetch_one(&self.readers);
        count(now.await.map_err(store_error)?)
    }
}
