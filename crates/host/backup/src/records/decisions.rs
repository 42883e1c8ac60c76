//! The operators' decisions as host records. Withdrawing a decision deletes its record.

use async_trait::async_trait;
use billing::document::BucketSecret;
use minca_record::content_id::ContentId;
use store::{Decision, RecordKind, RecordRow, StoreError};

use super::history::TOO_LARGE;
use super::kind::{Kind, Row};
use super::{RecordMode, Records};
use crate::error::BucketError;
use crate::keys::DECISIONS;

pub(super) struct Decisions;

#[async_trait]
impl Kind for Decisions {
    type Id = ContentId;
    type Value = Decision;

    const KIND: RecordKind = RecordKind::Decision;
    const PREFIX: &str = DECISIONS;

    fn parse_id(id: &str) -> Option<ContentId> {
        ContentId::parse(id).ok()
    }

    fn revision(decision: &Decision) -> u64 {
        decision.revision
    }

    fn encode(decision: &Decision, _: &BucketSecret) -> Result<Vec<u8>, BucketError> {
        decision.encode().map_err(|_| TOO_LARGE)
    }

    fn decode(_: &ContentId, document: &[u8], _: &BucketSecret) -> Option<Decision> {
        Decision::decode(document)
    }

    async fn load(records: &Records<'_>, id: &ContentId) -> Result<Row<Decision>, StoreError> {
        match records.store.decision(id).await {
            Err(StoreError::Corrupt(_)) => {
                let revision = records.store.decision_revision(id).await?;
                Ok(revision.map_or(Row::Missing, Row::Damaged))
            }
            row => Ok(row?.map_or(Row::Missing, Row::Present)),
        }
    }

    fn intact_value(_: &Records<'_>, _: &ContentId, row: RecordRow) -> Option<Decision> {
        match row {
            RecordRow::Decision(value) => Some(value),
            _ => None,
        }
    }

    async fn insert(
        records: &Records<'_>,
        backups: &[(ContentId, Decision)],
        _: RecordMode,
    ) -> Result<(), StoreError> {
        let delete_at = records.policy.deletion_date(records.now);
        for (_, decision) in backups {
            records.store.restore_decision(decision, delete_at).await?;
        }
        Ok(())
    }

    async fn merge_tombstone(
        records: &Records<'_>,
        _: &ContentId,
        row: Decision,
        revision: u64,
    ) -> Result<(), StoreError> {
        if let Some(space) = row.content.suspended_space() {
            // Withdrawing the decision ends the space's suspension. The space may have lost its
            // last reference while it was suspended, so retain it first to keep it from being
            // deleted at once.
            let until = records.policy.deletion_date(records.now);
            records.store.retain_space(&space, until).await?;
        }
        let withdrawal = records.store.withdraw_up_to(&row.content, Some(revision));
        withdrawal.await.map(drop)
    }
}
