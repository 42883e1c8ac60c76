//! The entries of the audit log as host records.

use async_trait::async_trait;
use billing::document::BucketSecret;
use store::{AuditEntry, RecordKind, RecordRow, StoreError};

use super::history::TOO_LARGE;
use super::kind::{Kind, Row};
use super::pass::write_all;
use super::{RecordMode, Records};
use crate::error::BucketError;
use crate::keys::AUDIT_LOG;

pub(super) struct AuditEntries;

#[async_trait]
impl Kind for AuditEntries {
    type Id = u64;
    type Value = AuditEntry;

    const KIND: RecordKind = RecordKind::AuditEntry;
    const PREFIX: &str = AUDIT_LOG;

    fn parse_id(id: &str) -> Option<u64> {
        id.parse().ok()
    }

    fn revision(entry: &AuditEntry) -> u64 {
        entry.revision()
    }

    fn encode(entry: &AuditEntry, _: &BucketSecret) -> Result<Vec<u8>, BucketError> {
        serde_json::to_vec(entry).map_err(|_| TOO_LARGE)
    }

    fn decode(_: &u64, document: &[u8], _: &BucketSecret) -> Option<AuditEntry> {
        serde_json::from_slice(document).ok()
    }

    async fn load(records: &Records<'_>, number: &u64) -> Result<Row<AuditEntry>, StoreError> {
        match records.store.audit_entry(*number).await {
            Err(StoreError::Corrupt(_)) => Ok(Row::Damaged(0)),
            row => Ok(row?.map_or(Row::Missing, Row::Present)),
        }
    }

    fn intact_value(_: &Records<'_>, _: &u64, row: RecordRow) -> Option<AuditEntry> {
        match row {
            RecordRow::AuditEntry(value) => Some(value),
            _ => None,
        }
    }

    async fn insert(
        records: &Records<'_>,
        backups: &[(u64, AuditEntry)],
        _: RecordMode,
    ) -> Result<(), StoreError> {
        let writes = backups
            .iter()
            .map(|(_, entry)| records.store.restore_audit_entry(entry));
        write_all(writes.collect()).await
    }

    async fn merge_tombstone(
        records: &Records<'_>,
        number: &u64,
        _: AuditEntry,
        _: u64,
    ) -> Result<(), StoreError> {
        records.store.remove_audit_entry(*number).await
    }
}
