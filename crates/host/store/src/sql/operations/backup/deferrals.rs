//! The spaces and host records that a restore has deferred (docs/decisions/0058).
//!
//! The host's restore ends without them. Each keeps the protections of a restore for its own
//! tenant, until a job has merged it.

use minca_hosting::subscription::SubscriptionId;
use minca_record::content_id::ContentId;
use store_macros::operation;

use super::{quarantine, recovery, restore};
use crate::error::StoreResult;
use crate::model::{
    BackedUpSpace, ChangeKind, DeferredPart, DeferredSpace, FailedObject, Lease, RecordKey,
    RecordKind, Shard, SpacesToRestore,
};
use crate::sql::Store;
use crate::sql::backend::TransactionKind;
use crate::sql::operations::cluster::outbox;
use crate::sql::operations::hosting::reviews;
use crate::sql::operations::spaces::tombstones;
use crate::sql::param::Params;
use crate::sql::row::{FromRow, Row, impl_from_row};
use crate::sql::transaction::Transaction;

/// Defers the space `$1`. A space that already lacks its metadata keeps its first revision, because
/// its row has been outdated since then.
const DEFER_SPACE: &str = "INSERT INTO deferred_spaces AS d
        (id, shard, lacks_metadata, revision, object, cause)
    VALUES ($1, $2, $3, (SELECT revision FROM spaces WHERE id = $1), $4, $5)
    ON CONFLICT (id) DO UPDATE SET object = excluded.object, cause = excluded.cause,
        lacks_metadata = d.lacks_metadata OR excluded.lacks_metadata,
        revision = CASE WHEN d.lacks_metadata THEN d.revision ELSE excluded.revision END";

const REQUIRE_RESTORE: &str =
    "UPDATE spaces SET restore_priority = 0 WHERE id = $1 AND restore_priority IS NULL";

pub(crate) const IN_SHARD: &str =
    "SELECT id FROM deferred_spaces WHERE shard = $1 ORDER BY id LIMIT $2";

/// Selects the [`Revisions`] of the space `$1`, if it has a row and lacks its metadata.
const REVISIONS: &str = "SELECT d.revision AS deferred_revision, s.revision, s.by_operator
    FROM deferred_spaces d INNER JOIN spaces s ON s.id = d.id WHERE d.id = $1 AND d.lacks_metadata";

const METADATA_MERGED: &str = "UPDATE deferred_spaces SET lacks_metadata = false WHERE id = $1";

/// Ends the deferral of the space `$1` if nothing of it remains to be restored.
const END_IF_RESTORED: &str = "DELETE FROM deferred_spaces
    WHERE id = $1 AND NOT lacks_metadata AND (
        SELECT true FROM spaces WHERE id = $1 AND is_kept AND restore_priority IS NOT NULL
    ) IS NULL";

const DEFER_RECORD: &str = "INSERT INTO deferred_records (key, object, cause) VALUES ($1, $2, $3)
    ON CONFLICT (key) DO UPDATE SET object = excluded.object, cause = excluded.cause";

/// Whether the subscription `$1`, whose record has the key `$2`, or its carry space is deferred.
pub(crate) const IS_SUBSCRIPTION_DEFERRED: &str =
    "SELECT (SELECT true FROM deferred_records WHERE key = $2) IS NOT NULL OR (
        SELECT true FROM deferred_spaces
        WHERE id = (SELECT carry_space FROM subscriptions WHERE id = $1)
    ) IS NOT NULL";

/// Whether a host record is deferred whose key lies between `$1` and `$2`.
pub(crate) const HAS_RECORD_BETWEEN: &str = "SELECT (
        SELECT true FROM deferred_records WHERE key > $1 AND key < $2 ORDER BY key LIMIT 1
    ) IS NOT NULL";

/// Whether a carry space is deferred, or a subscription whose carry space is unknown. The keys of
/// subscriptions lie between the two texts, and their ids begin at the 14th character.
pub(crate) const MAY_HIDE_REFERENCES: &str = "SELECT (
        SELECT true FROM deferred_spaces queued
        WHERE (SELECT is_carry_space FROM spaces WHERE id = queued.id) ORDER BY id LIMIT 1
    ) IS NOT NULL OR (
        SELECT true FROM deferred_records queued
        WHERE key > 'subscription/' AND key < 'subscription0'
            AND (SELECT carry_space FROM subscriptions WHERE id = substr(queued.key, 14)) IS NULL
        LIMIT 1
    ) IS NOT NULL";

/// How the row of a deferred space has changed since the space was deferred.
struct Revisions {
    /// `None` if the space had no row then.
    deferred_revision: Option<u64>,
    revision: u64,
    by_operator: bool,
}

impl_from_row!(Revisions {
    deferred_revision,
    revision,
    by_operator
});

/// Deferring spaces and host records during a restore.
impl Store {
    /// Records that the restore of a space waits for `object`. The space need not have a row. If it
    /// has one, the row is scheduled for restore.
    #[operation("recovery", Space)]
    pub async fn defer_space(
        &self,
        lease: &Lease,
        space: &ContentId,
        part: DeferredPart,
        object: &FailedObject,
    ) -> StoreResult<()> {
        let leases = std::slice::from_ref(lease);
        let mut tx = self.begin_merge(leases, &[*space]).await?;
        let lacks_metadata = part == DeferredPart::Metadata;
        let FailedObject { key, cause } = object;
        let params: Params = &[space, &lease.shard, &lacks_metadata, key, cause];
        tx.execute(DEFER_SPACE, params).await?;
        tx.execute(REQUIRE_RESTORE, &[space]).await?;
        tx.commit().await
    }

    /// Returns what the restore of a space waits for, if the space is deferred.
    #[operation("recovery", Read)]
    pub async fn deferred_space(&self, space: &ContentId) -> StoreResult<Option<DeferredSpace>> {
        let sql = "SELECT lacks_metadata, object, cause FROM deferred_spaces WHERE id = $1";
        self.read_optional(sql, &[space]).await
    }

    /// Returns at most `limit` deferred spaces of a shard. [`Store::spaces_to_restore`] omits them.
    #[operation("recovery", Read)]
    pub async fn deferred_spaces(&self, shard: Shard, limit: usize) -> StoreResult<Vec<ContentId>> {
        self.read_all(IN_SHARD, &[&shard, &limit]).await
    }

    /// Merges the metadata backup of a deferred space, and schedules the space's restore,
    /// atomically. A backup that is older than the space's tombstone is ignored. The space may be opened
    /// afterwards, and stays deferred until its restore has ended.
    ///
    /// The backup is compared with the row as it was when the space was deferred. Changes of the
    /// space's references have raised the row's revision since, but no peer could change its read
    /// key.
    #[operation("recovery", Space)]
    pub async fn merge_deferred_metadata(
        &self,
        lease: &Lease,
        space: &ContentId,
        backup: Option<BackedUpSpace>,
    ) -> StoreResult<()> {
        let leases = std::slice::from_ref(lease);
        let mut tx = self.begin_merge(leases, &[*space]).await?;
        let row: Option<Revisions> = tx.fetch_optional(REVISIONS, &[space]).await?;
        let sql = "SELECT revision FROM tombstones WHERE digest = $1";
        let deleted_below = tx
            .fetch_optional(sql, &[&tombstones::digest(space)])
            .await?;

        if let Some(mut backup) = backup.filter(|backup| Some(backup.revision) >= deleted_below) {
            let mut is_rewritten = false;
            if let Some(row) = row
                && row.deferred_revision != Some(row.revision)
                && row.deferred_revision < Some(backup.revision)
            {
                // Both the row and the backup have changed, so the result is newer than either.
                backup.revision = backup.revision.max(row.revision) + 1;
                backup.by_operator |= row.by_operator;
                is_rewritten = true;
            }

            let backups = [backup];
            if !recovery::update_stale(&mut tx, &backups).await?.is_empty() {
                // The space was hosted again after the deletion that its row shows.
                let sql = "SELECT space FROM spaces WHERE id = $1";
                let number = tx.fetch_one(sql, &[space]).await?;
                quarantine::move_to_quarantine(&mut tx, space, number).await?;
            }
            restore::schedule(&mut tx, &backups, SpacesToRestore::UnknownAndKept).await?;
            if is_rewritten {
                let sql = "UPDATE spaces SET backup_revision = 0 WHERE id = $1";
                tx.execute(sql, &[space]).await?;
            }
        }

        tx.execute(REQUIRE_RESTORE, &[space]).await?;
        tx.execute(METADATA_MERGED, &[space]).await?;
        end_if_restored(&mut tx, space).await?;
        // The owner may have to write the metadata backup, or to delete the space.
        outbox::enqueue(&mut tx, &[*space], ChangeKind::Reset).await?;
        tx.commit().await
    }

    /// Ends the deferral of a space that no longer needs a restore, for example because it is being
    /// deleted. [`Store::mark_restored`] ends the deferral of a restored space.
    #[operation("recovery")]
    pub async fn end_space_deferral(&self, space: &ContentId) -> StoreResult<()> {
        let mut tx = self.begin(TransactionKind::Plain).await?;
        end_if_restored(&mut tx, space).await?;
        tx.commit().await
    }

    /// Records that the merge of the host record `key` waits for `object`.
    #[operation("recovery")]
    pub async fn defer_record(&self, key: &RecordKey, object: &FailedObject) -> StoreResult<()> {
        let params: Params = &[&key.to_string(), &object.key, &object.cause];
        self.write(DEFER_RECORD, params).await.map(drop)
    }

    /// Returns at most `limit` deferred host records. Skips the records of kinds that only a newer
    /// release knows.
    #[operation("recovery")]
    pub async fn deferred_records(&self, limit: usize) -> StoreResult<Vec<RecordKey>> {
        let sql = "SELECT key FROM deferred_records ORDER BY key LIMIT $1";
        let keys: Vec<String> = self.read_all(sql, &[&limit]).await?;
        Ok(keys.iter().flat_map(|key| RecordKey::parse(key)).collect())
    }

    /// Records that the deferred host record `key` is merged.
    #[operation("recovery")]
    pub async fn end_record_deferral(&self, key: &RecordKey) -> StoreResult<()> {
        let mut tx = self.begin_hosting().await?;
        let sql = "DELETE FROM deferred_records WHERE key = $1";
        tx.execute(sql, &[&key.to_string()]).await?;
        if key.kind == RecordKind::Subscription {
            // The reviews during the deferral have left out its notices.
            let params: Params = &[&key.id, &None::<ContentId>];
            tx.execute(reviews::REQUEST, params).await?;
        }
        tx.commit().await
    }

    /// Whether the merge of the host record `key` is deferred.
    #[operation("recovery")]
    pub async fn is_record_deferred(&self, key: &RecordKey) -> StoreResult<bool> {
        let sql = "SELECT EXISTS (SELECT 1 FROM deferred_records WHERE key = $1)";
        self.read_one(sql, &[&key.to_string()]).await
    }

    /// Returns at most `limit` of the objects for which deferred spaces and host records wait.
    #[operation("recovery")]
    pub async fn deferred_objects(&self, limit: usize) -> StoreResult<Vec<FailedObject>> {
        let sql = "SELECT object, cause FROM deferred_spaces ORDER BY id LIMIT $1";
        let mut objects: Vec<FailedObject> = self.read_all(sql, &[&limit]).await?;

        let sql = "SELECT object, cause FROM deferred_records ORDER BY key LIMIT $1";
        let remaining = limit - objects.len();
        objects.extend(self.read_all::<FailedObject>(sql, &[&remaining]).await?);
        Ok(objects)
    }
}

/// Ends the deferral of a space if nothing of it remains to be restored.
pub(super) async fn end_if_restored(
    tx: &mut Transaction<'_>,
    space: &ContentId,
) -> StoreResult<()> {
    if tx.execute(END_IF_RESTORED, &[space]).await? > 0 {
        // If it is a carry space, the reviews of its subscriptions have left out their notices.
        let params: Params = &[&None::<SubscriptionId>, space];
        tx.execute(reviews::REQUEST, params).await?;
    }
    Ok(())
}

impl FromRow for FailedObject {
    fn from_row(row: Row) -> StoreResult<FailedObject> {
        Ok(FailedObject {
            key: row.get("object")?,
            cause: row.get("cause")?,
        })
    }
}

impl FromRow for DeferredSpace {
    fn from_row(row: Row) -> StoreResult<DeferredSpace> {
        let part = if row.get("lacks_metadata")? {
            DeferredPart::Metadata
        } else {
            DeferredPart::Contents
        };
        let object = FailedObject::from_row(row)?;
        Ok(DeferredSpace { part, object })
    }
}
