//! The leader's fence on hosting writes, and the pass backlog.

use std::sync::Arc;

use async_trait::async_trait;
use hosting::policy::Policy;

use super::PostgresStore;
use super::error::store_error;
use super::holding::lock_reasons;
use super::lease::begin_fenced_for_reasons;
use super::transaction::Transaction;
use crate::codec::{count, to_integer};
use crate::maintenance::{CLEAR_BACKLOG, RECORD_BACKLOG};
use crate::totals::{self, TOTALS, Totals};
use crate::{HostingStore, LeaderLease, MaintenanceStore, StoreError};

impl PostgresStore {
    /// Begins a hosting write, which is fenced if this is the leader's handle.
    pub(super) async fn begin_hosting(&self) -> Result<Transaction<'_>, StoreError> {
        match &self.leader {
            Some(leader) => {
                let (transaction, _) =
                    begin_fenced_for_reasons(&self.pool, leader.lease(), &[]).await?;
                Ok(transaction)
            }
            None => Transaction::begin(&self.pool, &lock_reasons()).await,
        }
    }
}

#[async_trait]
impl MaintenanceStore for PostgresStore {
    fn fenced(&self, leader: LeaderLease) -> Arc<dyn HostingStore> {
        Arc::new(PostgresStore {
            leader: Some(leader),
            ..self.clone()
        })
    }

    async fn track_pass_backlog(&self, seen_at: Option<u64>) -> Result<Option<u64>, StoreError> {
        self.within(async {
            let mut transaction = self.begin_hosting().await?;
            let query = match seen_at {
                Some(now) => sqlx::query_scalar(RECORD_BACKLOG).bind(to_integer(now)),
                None => sqlx::query_scalar(CLEAR_BACKLOG),
            };
            let mut since = query
                .fetch_all(&mut *transaction)
                .await
                .map_err(store_error)?;
            transaction.commit().await?;
            since.pop().map(count).transpose()
        })
        .await
    }

    async fn totals(&self, policy: &Policy, now: u64) -> Result<Totals, StoreError> {
        let [charges_since, active_from, grace_from] = totals::parameters(policy, now);
        let query = sqlx::query_as(TOTALS)
            .bind(charges_since)
            .bind(active_from)
            .bind(grace_from);
        self.within(async {
            let mut connection = self.pool.get().await?;
            let row = query
                .fetch_one(&mut *connection)
                .await
                .map_err(store_error)?;
            connection.done();
            Totals::from_row(row)
        })
        .await
    }
}
