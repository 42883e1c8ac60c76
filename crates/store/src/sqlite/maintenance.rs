//! The leader's fence on hosting writes, and the pass backlog.

use std::sync::Arc;

use async_trait::async_trait;
use hosting::policy::Policy;
use sqlx::{Sqlite, Transaction};

use super::SqliteStore;
use super::error::store_error;
use super::lease::{begin, begin_fenced};
use crate::codec::{count, to_integer};
use crate::maintenance::{CLEAR_BACKLOG, RECORD_BACKLOG};
use crate::totals::{self, TOTALS, Totals};
use crate::{HostingStore, LeaderLease, MaintenanceStore, StoreError};

impl SqliteStore {
    /// Begins a hosting write, which is fenced if this is the leader's handle.
    pub(super) async fn begin_hosting(&self) -> Result<Transaction<'static, Sqlite>, StoreError> {
        match &self.leader {
            Some(leader) => begin_fenced(&self.writer, leader.lease()).await,
            None => begin(&self.writer).await,
        }
    }
}

#[async_trait]
impl MaintenanceStore for SqliteStore {
    fn fenced(&self, leader: LeaderLease) -> Arc<dyn HostingStore> {
        Arc::new(SqliteStore {
            leader: Some(leader),
            ..self.clone()
        })
    }

    async fn track_pass_backlog(&self, seen_at: Option<u64>) -> Result<Option<u64>, StoreError> {
        let mut transaction = self.begin_hosting().await?;
        let query = match seen_at {
            Some(now) => sqlx::query_scalar(RECORD_BACKLOG).bind(to_integer(now)),
            None => sqlx::query_scalar(CLEAR_BACKLOG),
        };
        let mut since = query
            .fetch_all(&mut *transaction)
            .await
            .map_err(store_error)?;
        transaction.commit().await.map_err(store_error)?;
        since.pop().map(count).transpose()
    }

    async fn totals(&self, policy: &Policy, now: u64) -> Result<Totals, StoreError> {
        let [charges_since, active_from, grace_from] = totals::parameters(policy, now);
        let query = sqlx::query_as(TOTALS)
            .bind(charges_since)
            .bind(active_from)
            .bind(grace_from);
        Totals::from_row(query.fetch_one(&self.readers).await.map_err(store_error)?)
    }
}
