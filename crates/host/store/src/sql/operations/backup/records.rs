//! What all kinds of host record share: pending backups, tombstones and the result of their scrub.
//!
//! A transaction that changes a record calls [`queue_backup`] or [`queue_deletion`].

use std::collections::HashMap;

use minca_record::content_id::ContentId;
use minca_record::hash::sha256;
use store_macros::operation;

use crate::error::StoreResult;
use crate::model::{
    BackupFilter, BackupKind, PendingBackup, RecordKey, RecordKind, RecordRow, RecordScrub,
    RecordState,
};
use crate::sql::Store;
use crate::sql::backend::TransactionKind;
use crate::sql::dialect::Sql;
use crate::sql::operations::hosting::subscription_row::subscription_columns;
use crate::sql::param::{Params, column, id_cursor};
use crate::sql::row::{FromRow, Row};
use crate::sql::transaction::Transaction;

const SCRUB_PROPERTY: &str = "record_scrub";

/// Queues the backup of the revision `$2` of the host record `$1`, or the deletion of its backup if
/// `$4` is true. The column `backup_revision` is the revision that the bucket has, and a new row
/// takes it from `$3`. An existing row keeps its `backup_revision`, because its backup is still
/// pending and so the bucket has not changed. If `$3` is NULL, the column is cleared in either
/// case.
const QUEUE: &str = "INSERT INTO pending_backups (key, revision, backup_revision, is_deletion)
    VALUES ($1, $2, $3, $4)
    ON CONFLICT (key) DO UPDATE SET revision = excluded.revision, is_deletion = excluded.is_deletion,
        backup_revision = CASE WHEN excluded.backup_revision IS NOT NULL
            THEN pending_backups.backup_revision END";

pub(crate) const PENDING: &str = "SELECT key, revision, is_deletion FROM pending_backups
    WHERE key > $1 AND ($3 OR NOT is_deletion) ORDER BY key LIMIT $2";

const FINISH: &str =
    "DELETE FROM pending_backups WHERE key = $1 AND revision = $2 AND is_deletion = $3";

const ADVANCE: &str = "UPDATE pending_backups SET backup_revision = $2
    WHERE key = $1 AND NOT is_deletion AND coalesce(backup_revision, -1) < $2";

const TOMBSTONE: &str = "SELECT revision FROM tombstones WHERE digest = $1";

const LEAVE_TOMBSTONE: &str = "INSERT INTO tombstones (digest, revision, deleted_at) VALUES ($1, $2, $3)
    ON CONFLICT (digest) DO UPDATE SET revision = excluded.revision, deleted_at = excluded.deleted_at";

const ADOPT_TOMBSTONES: Sql = Sql::PerDatabase {
    postgres: "INSERT INTO tombstones (digest, revision)
        SELECT * FROM unnest($1::bytea[], $2::bigint[]) ON CONFLICT (digest) DO NOTHING",
    sqlite: "INSERT INTO tombstones (digest, revision) VALUES ($1, $2)
        ON CONFLICT (digest) DO NOTHING",
};

pub(crate) const LEDGER_ENTRY_IDS: &str = "SELECT id || '/' || name FROM ledger_entries
    WHERE (id, name) > ($1, $2) ORDER BY id, name LIMIT $3";

pub(crate) const PENDING_BY_KEYS: &str = "SELECT p.key, p.revision, p.is_deletion
    FROM unnest($1::text[]) AS requested (name) INNER JOIN pending_backups p ON p.key = requested.name";

pub(crate) const TOMBSTONES: &str = "SELECT t.digest, t.revision
    FROM unnest($1::bytea[]) AS requested (id) INNER JOIN tombstones t ON t.digest = requested.id";

/// Returns the statement that selects the rows of the records `$1`. The last column,
/// `requested_id`, holds the requested id. The earlier columns are those that the kind's type
/// decodes.
pub(crate) fn select_rows(kind: RecordKind) -> &'static str {
    match kind {
        RecordKind::Decision => {
            "SELECT document, revision, kind, name, d.id, suspended_space, requested.id AS requested_id
            FROM unnest($1::bytea[]) AS requested (id) INNER JOIN decisions d ON d.id = requested.id"
        }
        RecordKind::LedgerEntry => {
            "SELECT e.entry, requested.name AS requested_id
            FROM unnest($1::text[]) AS requested (name) INNER JOIN ledger_entries e ON
                /*postgres*/ e.id = split_part(requested.name, '/', 1)
                    AND e.name = split_part(requested.name, '/', 2)
                /*sqlite e.id = substr(requested.name, 1, instr(requested.name, '/') - 1)
                    AND e.name = substr(requested.name, instr(requested.name, '/') + 1)*/"
        }
        RecordKind::Subscription => {
            concat!(
                "SELECT ",
                subscription_columns!(),
                ", requested.name AS requested_id FROM unnest($1::text[]) AS requested (name)
                INNER JOIN subscriptions ON subscriptions.id = requested.name"
            )
        }
        RecordKind::Recipient => {
            "SELECT r.id, unsubscribe_key, subscription, source, revision, sealed, address_key,
                requested.id AS requested_id
            FROM unnest($1::bytea[]) AS requested (id) INNER JOIN recipients r ON r.id = requested.id"
        }
        RecordKind::AuditEntry => {
            "SELECT number, started_at, call, subject, detail, ended_at, error, actor,
                requested.name AS requested_id
            FROM unnest($1::text[]) AS requested (name)
            INNER JOIN audit_log ON number = CAST(requested.name AS bigint)"
        }
        RecordKind::Wallet => {
            "SELECT w.id, revision, content, requested.id AS requested_id
            FROM unnest($1::bytea[]) AS requested (id)
            INNER JOIN wallet_records w ON w.id = requested.id"
        }
    }
}

/// The backups of host records.
impl Store {
    /// Returns the states of the records `ids` of one kind, in the order of `ids`. The number of
    /// statements does not depend on the number of records.
    ///
    /// The rows are read before the pending backups. So if a record has no pending backup, the
    /// returned row has been backed up.
    #[operation("subscriptions")]
    pub async fn record_states(
        &self,
        kind: RecordKind,
        ids: &[String],
    ) -> StoreResult<Vec<RecordState>> {
        let rows = self.read_record_rows(kind, ids).await?;
        let keys = column(ids, |id| RecordKey::new(kind, id));

        let mut tombstones = HashMap::new();
        let missing = keys.iter().filter(|key| !rows.contains_key(&key.id));
        let digests: Vec<_> = missing.map(digest).collect();
        // A ledger entry is never deleted.
        if !digests.is_empty() && kind != RecordKind::LedgerEntry {
            tombstones = by_digest(self.read_all(TOMBSTONES, &[&digests]).await?);
        }

        let texts = column(&keys, ToString::to_string);
        let pending = parse_pending(self.read_all(PENDING_BY_KEYS, &[&texts]).await?)?;
        let pending: HashMap<_, _> = pending.iter().map(|each| (&each.key, each)).collect();

        Ok(column(&keys, |key| RecordState {
            row: rows.get(&key.id).cloned(),
            deleted_at_revision: tombstones.get(&digest(key)).copied(),
            pending: pending.get(key).copied().cloned(),
        }))
    }

    /// Returns the rows of the records `ids`, by id.
    async fn read_record_rows(
        &self,
        kind: RecordKind,
        ids: &[String],
    ) -> StoreResult<HashMap<String, RecordRow>> {
        let sql = select_rows(kind);
        let has_content_ids = matches!(
            kind,
            RecordKind::Decision | RecordKind::Recipient | RecordKind::Wallet
        );
        let rows: Vec<Row> = if has_content_ids {
            let ids: Vec<_> = ids.iter().flat_map(|id| ContentId::parse(id)).collect();
            self.read_all(sql, &[&ids]).await?
        } else {
            // A number that no row can have would fail the cast, and with it the whole statement.
            let is_valid =
                |id: &&String| kind != RecordKind::AuditEntry || id.parse::<i64>().is_ok();
            let ids: Vec<_> = ids.iter().filter(is_valid).collect();
            self.read_all(sql, &[&ids]).await?
        };

        let decode = |row: Row| {
            let id = if has_content_ids {
                row.get::<ContentId>("requested_id")?.to_string()
            } else {
                row.get("requested_id")?
            };
            Ok((id, decode_row(kind, row).unwrap_or(RecordRow::Damaged)))
        };
        rows.into_iter().map(decode).collect()
    }

    /// Returns at most `limit` pending backups after `after`, ordered by the text of their keys.
    #[operation("subscriptions")]
    pub async fn pending_backups(
        &self,
        after: Option<&RecordKey>,
        limit: usize,
        filter: BackupFilter,
    ) -> StoreResult<Vec<PendingBackup>> {
        let after = after.map(ToString::to_string).unwrap_or_default();
        let with_deletions = filter == BackupFilter::All;
        let params: Params = &[&after, &limit, &with_deletions];
        parse_pending(self.read_all(PENDING, params).await?)
    }

    /// Returns the pending backup of one record, if there is one.
    #[operation("subscriptions")]
    pub async fn pending_backup(&self, key: &RecordKey) -> StoreResult<Option<PendingBackup>> {
        let sql = "SELECT key, revision, is_deletion FROM pending_backups WHERE key = $1";
        Ok(parse_pending(self.read_all(sql, &[&key.to_string()]).await?)?.pop())
    }

    /// Records that the bucket now has `revision` of a host record or, if `kind` is a deletion, the
    /// tombstone for that revision. If the record has changed again in the meantime, the backup of
    /// that change stays pending.
    #[operation("subscriptions")]
    pub async fn mark_backed_up(
        &self,
        key: &RecordKey,
        revision: u64,
        kind: BackupKind,
    ) -> StoreResult<()> {
        let mut tx = self.begin_hosting().await?;
        let key = key.to_string();
        let is_deletion = kind == BackupKind::Deletion;
        if tx.execute(FINISH, &[&key, &revision, &is_deletion]).await? == 0 && !is_deletion {
            tx.execute(ADVANCE, &[&key, &revision]).await?;
        }
        tx.commit().await
    }

    /// Returns the revision at which this host last deleted a record. The record may exist again,
    /// at a higher revision.
    #[operation("subscriptions")]
    pub async fn deleted_revision(&self, key: &RecordKey) -> StoreResult<Option<u64>> {
        self.read_optional(TOMBSTONE, &[&digest(key)]).await
    }

    /// Stores the tombstones that a restore has found in the bucket, each with its revision. Keeps
    /// a tombstone that the database has already, and queues no backup.
    #[operation("subscriptions")]
    pub async fn adopt_tombstones(&self, found: &[(RecordKey, u64)]) -> StoreResult<()> {
        let digests = column(found, |(key, _)| digest(key));
        let revisions = column(found, |(_, revision)| *revision);

        let mut tx = self.begin(TransactionKind::Plain).await?;
        tx.execute_batch(ADOPT_TOMBSTONES, &[&digests, &revisions])
            .await?;
        tx.commit().await
    }

    /// Returns the ids of at most `limit` records of one kind that follow the id `after`. No record
    /// is decoded, so a damaged row cannot fail the page.
    #[operation("subscriptions")]
    pub async fn record_ids(
        &self,
        kind: RecordKind,
        after: Option<&str>,
        limit: usize,
    ) -> StoreResult<Vec<String>> {
        let after = after.unwrap_or_default();
        match kind {
            RecordKind::LedgerEntry => {
                let (id, name) = after.split_once('/').unwrap_or((after, ""));
                let params: Params = &[&id.to_owned(), &name.to_owned(), &limit];
                self.read_all(LEDGER_ENTRY_IDS, params).await
            }
            RecordKind::Subscription => {
                let sql = "SELECT id FROM subscriptions WHERE id > $1 ORDER BY id LIMIT $2";
                self.read_all(sql, &[&after.to_owned(), &limit]).await
            }
            RecordKind::AuditEntry => {
                let sql = "SELECT number FROM audit_log WHERE number > $1 ORDER BY number LIMIT $2";
                let after = after.parse::<u64>().unwrap_or(0);
                let numbers: Vec<u64> = self.read_all(sql, &[&after, &limit]).await?;
                Ok(numbers.iter().map(ToString::to_string).collect())
            }
            RecordKind::Recipient | RecordKind::Decision | RecordKind::Wallet => {
                let sql = match kind {
                    RecordKind::Decision => {
                        "SELECT id FROM decisions WHERE id > $1 ORDER BY id LIMIT $2"
                    }
                    RecordKind::Wallet => {
                        "SELECT id FROM wallet_records WHERE id > $1 ORDER BY id LIMIT $2"
                    }
                    _ => "SELECT id FROM recipients WHERE id > $1 ORDER BY id LIMIT $2",
                };
                let after = ContentId::parse(after).ok();
                let after = id_cursor(after.as_ref());
                let ids: Vec<ContentId> = self.read_all(sql, &[&after, &limit]).await?;
                Ok(ids.iter().map(ToString::to_string).collect())
            }
        }
    }

    /// Returns the result of the last finished scrub of the host records, if there was one.
    pub async fn record_scrub(&self) -> StoreResult<Option<RecordScrub>> {
        let text = self.host_property(SCRUB_PROPERTY).await?;
        let numbers = text.and_then(|text| serde_json::from_str::<[u64; 3]>(&text).ok());
        Ok(numbers.map(|[started_at, repaired, damaged]| RecordScrub {
            started_at,
            repaired,
            damaged,
        }))
    }

    /// Replaces the result that [`Store::record_scrub`] returns.
    pub async fn set_record_scrub(&self, scrub: RecordScrub) -> StoreResult<()> {
        let text = format!(
            "[{},{},{}]",
            scrub.started_at, scrub.repaired, scrub.damaged
        );
        self.set_host_property(SCRUB_PROPERTY, Some(&text)).await
    }
}

/// Queues the backup of a host record's new `revision`. `replaces` is the record's previous
/// revision, or `None` for a new record.
pub(in crate::sql) async fn queue_backup(
    tx: &mut Transaction<'_>,
    key: &RecordKey,
    revision: u64,
    replaces: Option<u64>,
) -> StoreResult<()> {
    let params: Params = &[&key.to_string(), &revision, &replaces, &false];
    tx.execute(QUEUE, params).await.map(drop)
}

/// Leaves a tombstone for a record that was deleted at `revision`, and queues its backup's
/// deletion.
pub(in crate::sql) async fn queue_deletion(
    tx: &mut Transaction<'_>,
    key: &RecordKey,
    revision: u64,
) -> StoreResult<()> {
    let now = tx.now().await?;
    tx.execute(LEAVE_TOMBSTONE, &[&digest(key), &revision, &now])
        .await?;
    let params: Params = &[&key.to_string(), &revision, &None::<u64>, &true];
    tx.execute(QUEUE, params).await.map(drop)
}

/// [`Store::deleted_revision`] within a transaction.
pub(in crate::sql) async fn deleted_revision(
    tx: &mut Transaction<'_>,
    key: &RecordKey,
) -> StoreResult<Option<u64>> {
    tx.fetch_optional(TOMBSTONE, &[&digest(key)]).await
}

pub(in crate::sql) fn digest(key: &RecordKey) -> [u8; 32] {
    sha256(key.to_string().as_bytes())
}

/// [`Store::deleted_revision`] for many records, within a transaction. The map's keys are the
/// records' digests.
pub(in crate::sql) async fn deleted_revisions(
    tx: &mut Transaction<'_>,
    keys: &[RecordKey],
) -> StoreResult<HashMap<[u8; 32], u64>> {
    let digests = column(keys, digest);
    Ok(by_digest(tx.fetch_all(TOMBSTONES, &[&digests]).await?))
}

fn by_digest(tombstones: Vec<(ContentId, u64)>) -> HashMap<[u8; 32], u64> {
    let entry = |(digest, revision): (ContentId, u64)| (*digest.digest(), revision);
    tombstones.into_iter().map(entry).collect()
}

fn decode_row(kind: RecordKind, row: Row) -> StoreResult<RecordRow> {
    Ok(match kind {
        RecordKind::Decision => RecordRow::Decision(FromRow::from_row(row)?),
        RecordKind::LedgerEntry => RecordRow::LedgerEntry(FromRow::from_row(row)?),
        RecordKind::Subscription => RecordRow::Subscription(Box::new(FromRow::from_row(row)?)),
        RecordKind::Recipient => RecordRow::Recipient(FromRow::from_row(row)?),
        RecordKind::AuditEntry => RecordRow::AuditEntry(FromRow::from_row(row)?),
        RecordKind::Wallet => RecordRow::Wallet(FromRow::from_row(row)?),
    })
}

/// Decodes rows of `pending_backups`. Skips the records of unknown kinds, which a newer release may
/// have queued.
fn parse_pending(rows: Vec<Row>) -> StoreResult<Vec<PendingBackup>> {
    let mut pending = Vec::new();
    for row in rows {
        if let Some(key) = RecordKey::parse(&row.get::<String>(0)?) {
            pending.push(PendingBackup {
                key,
                revision: row.get(1)?,
                is_deletion: row.get(2)?,
            });
        }
    }
    Ok(pending)
}
