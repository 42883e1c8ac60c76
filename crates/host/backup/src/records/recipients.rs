//! Reminder addresses as host records (08 §20).
//!
//! The removal of a recipient is final, because its tombstone has the highest possible revision.
//! The tombstone does not contain the address.

use async_trait::async_trait;
use billing::document::BucketSecret;
use bytes::Bytes;
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use minca_record::base64url::is_base64url;
use minca_record::content_id::ContentId;
use store::{RecipientRow, RecordKind, RecordRow, StoreError};

use super::history::{Backup, History};
use super::kind::{Kind, Row};
use super::pass::write_all;
use super::recipient_document::ReferenceRequest;
use super::{Recipient, RecordMode, Records};
use crate::error::{BackupError, BucketError};
use crate::host_bucket::{FailedObjects, HostBucket, ReadOutcome, failed_object};
use crate::keys::{DOCUMENT_SUFFIX, RECIPIENTS, REFERENCE_REMINDERS};

/// The protocol's reference implementation stores each request for reminders in an object that is
/// named after a token. This is the token's length in characters.
const REFERENCE_TOKEN_CHARACTERS: usize = 32;

const MAX_REFERENCE_BYTES: u64 = 64 << 10;

pub(super) struct Recipients;

#[async_trait]
impl Kind for Recipients {
    type Id = ContentId;
    type Value = RecipientRow;

    const KIND: RecordKind = RecordKind::Recipient;
    const PREFIX: &str = RECIPIENTS;

    fn parse_id(id: &str) -> Option<ContentId> {
        ContentId::parse(id).ok()
    }

    fn revision(row: &RecipientRow) -> u64 {
        row.revision
    }

    fn encode(row: &RecipientRow, _: &BucketSecret) -> Result<Vec<u8>, BucketError> {
        Ok(row.sealed.clone())
    }

    fn decode(id: &ContentId, sealed: &[u8], secret: &BucketSecret) -> Option<RecipientRow> {
        Some(Recipient::open(id, sealed, secret)?.to_row(*id, sealed.to_vec(), secret))
    }

    async fn load(records: &Records<'_>, id: &ContentId) -> Result<Row<RecipientRow>, StoreError> {
        let row = match records.store.recipient(id).await {
            Ok(Some(row)) => row,
            Ok(None) => return Ok(Row::Missing),
            Err(StoreError::Corrupt(_)) => return Ok(Row::Damaged(0)),
            Err(error) => return Err(error),
        };
        // The encrypted document is authenticated and determines all other columns, so a column
        // that disagrees with it is damaged.
        Ok(match Self::decode(id, &row.sealed, records.secret) {
            Some(decoded) if decoded == row => Row::Present(row),
            decoded => Row::Damaged(decoded.unwrap_or(row).revision),
        })
    }

    fn intact_value(records: &Records<'_>, id: &ContentId, row: RecordRow) -> Option<RecipientRow> {
        match row {
            RecordRow::Recipient(value) => {
                Self::decode(id, &value.sealed, records.secret).filter(|decoded| *decoded == value)
            }
            _ => None,
        }
    }

    async fn insert(
        records: &Records<'_>,
        backups: &[(ContentId, RecipientRow)],
        _: RecordMode,
    ) -> Result<(), StoreError> {
        let store = records.store;
        let writes = backups
            .iter()
            .map(|(_, row)| store.restore_recipient(row, store::BackupState::BackedUp));
        write_all(writes.collect()).await
    }

    async fn merge_tombstone(
        records: &Records<'_>,
        id: &ContentId,
        _: RecipientRow,
        _: u64,
    ) -> Result<(), StoreError> {
        records.store.remove_recipients(id).await.map(drop)
    }
}

impl HostBucket {
    /// Deletes the reminder requests from which the recipients `ids` were imported. The protocol's
    /// reference implementation wrote those objects, and they contain the email addresses in plain
    /// text.
    pub async fn delete_reference_recipients(&self, ids: &[ContentId]) -> Result<(), BucketError> {
        let mut tokens = self.reference_tokens();
        while let Some(token) = tokens.try_next().await? {
            if ids.contains(&ContentId::of(token.as_bytes())) {
                self.delete(&reference_key(&token)).await?;
            }
        }
        Ok(())
    }

    fn reference_tokens(&self) -> BoxStream<'static, Result<String, BucketError>> {
        self.objects()
            .list_parsed(REFERENCE_REMINDERS, |name, _| parse_reference_token(name))
    }

    /// Whether the bucket has a tombstone for recipient `id`.
    pub async fn is_recipient_removed(
        &self,
        id: &ContentId,
        secret: &BucketSecret,
    ) -> Result<bool, BucketError> {
        let history = History::<Recipients>::new(self, secret, &id.to_string())?;
        Ok(matches!(history.read().await?.backup, Backup::Deleted(_)))
    }
}

impl Records<'_> {
    /// Imports the confirmed reminder addresses that the protocol's reference implementation left
    /// in the bucket. Skips any that this host has already stored or removed. Returns the number of
    /// damaged documents, and adds those that cannot be read to `failed`.
    pub(crate) async fn import_reference_recipients(
        &self,
        failed: &mut FailedObjects,
    ) -> Result<u64, BackupError> {
        let tokens = self.bucket.reference_tokens().err_into::<BackupError>();
        let import = |token: String| async move {
            let import = || self.import_reference_recipient(token.clone());
            self.bucket.read_objects(import).await
        };
        let imports = tokens.map_ok(import);
        let mut imports = imports.try_buffer_unordered(self.bucket.concurrent_reads());

        let mut damaged = 0;
        while let Some(imported) = imports.next().await {
            match imported {
                Err(BackupError::Bucket(BucketError::ObjectFailed(failure))) => {
                    failed.add(failed_object(&failure));
                }
                is_readable => damaged += u64::from(!is_readable?),
            }
        }
        Ok(damaged)
    }

    /// Imports one reminder request. Returns `false` if its document is unreadable.
    async fn import_reference_recipient(&self, token: String) -> Result<bool, BackupError> {
        let objects = self.bucket.objects();
        let secret = self.secret;
        let id = ContentId::of(token.as_bytes());
        let history = History::<Recipients>::new(self.bucket, secret, &id.to_string())?;
        if Recipients::load(self, &id).await? != Row::Missing
            || history.read().await?.backup != Backup::Missing
        {
            return Ok(true);
        }

        let key = reference_key(&token);
        let parse = |json: Bytes| serde_json::from_slice::<ReferenceRequest>(&json).ok();
        let read = objects.get_parsed(&key, MAX_REFERENCE_BYTES, parse).await?;
        let ReadOutcome::Valid(request) = read else {
            return Ok(false);
        };
        if let Some(recipient) = request.into_recipient() {
            let sealed = recipient.seal(&id, secret);
            let sealed =
                sealed.map_err(|error| BucketError::Unavailable(error.to_string().into()))?;
            let row = recipient.to_row(id, sealed, secret);
            self.store
                .restore_recipient(&row, store::BackupState::NeedsBackup)
                .await?;
        }
        Ok(true)
    }
}

/// Parses the token from the object name of a reminder request that the protocol's reference
/// implementation wrote.
pub(crate) fn parse_reference_token(name: &str) -> Option<String> {
    let token = name.strip_suffix(DOCUMENT_SUFFIX)?;
    is_base64url(token, REFERENCE_TOKEN_CHARACTERS).then(|| token.to_owned())
}

fn reference_key(token: &str) -> String {
    format!("{REFERENCE_REMINDERS}/{token}{DOCUMENT_SUFFIX}")
}
