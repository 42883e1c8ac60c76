//! The tombstones of deleted spaces. When the bucket has data of a space that has no database row,
//! a tombstone shows that the space was deleted on purpose, and that the row was not just lost.
//!
//! A tombstone's revision is higher than every revision that the deleted space had. If the space is
//! hosted again, its revisions start at or above the tombstone's. Tombstones are never removed.

use std::collections::HashMap;

use minca_hosting::subscription::SubscriptionId;
use minca_record::content_id::ContentId;
use minca_record::hash::sha256;
use store_macros::operation;

use crate::error::StoreResult;
use crate::model::{Lease, RecordKey};
use crate::sql::Store;
use crate::sql::backend::TransactionKind;
use crate::sql::operations::backup::records;
use crate::sql::param::column;
use crate::sql::transaction::Transaction;

/// Writes the tombstone of the space with the number `$1`, under the key `$2` and with the deletion
/// time `$3`. A quarantined copy of a space gets no tombstone, because the copy's id belongs to no
/// real space.
const RECORD: &str = "INSERT INTO tombstones (digest, revision, deleted_at)
    SELECT $2, revision + 1, $3 FROM spaces
    WHERE space = $1 AND deleting_since IS NOT NULL AND quarantine_of IS NULL
    ON CONFLICT (digest) DO UPDATE
    SET revision = greatest(tombstones.revision, excluded.revision), deleted_at = excluded.deleted_at";

/// Selects a deletion time, or NULL if there is none. If the space `$1` has no row, the time comes
/// from the tombstone with the key `$2`. A space that still has a row counts as deleted if it is
/// not hosted and its retention has ended by the time `$3`.
const DELETED_AT: &str = "SELECT CASE WHEN EXISTS (SELECT 1 FROM spaces WHERE id = $1)
    THEN (SELECT delete_at FROM spaces WHERE id = $1 AND NOT is_hosted AND delete_at <= $3)
    ELSE (SELECT deleted_at FROM tombstones WHERE digest = $2) END";

/// Inserts a row for the space `$1` in the shard `$2`, already marked for deletion. The row's
/// revision must exceed the revisions of the space's objects in the bucket, so that those objects
/// count as deleted data. The statement uses the current time `$3` as the revision: a space's
/// revision starts at its creation time, and is assumed to grow more slowly than the clock.
const INSERT_DELETED: &str = "INSERT INTO spaces
        (id, shard, is_hosted, by_operator, revision, backup_revision, deleting_since,
        is_deletion_confirmed /*sqlite , constitution*/)
    VALUES ($1, $2, false, false, $3, $3, clock_timestamp(), true /*sqlite , x''*/)
    ON CONFLICT (id) DO NOTHING";

pub(crate) const BY_DIGEST: &str =
    "SELECT digest, revision FROM tombstones WHERE digest = ANY ($1)";

pub(crate) const WITHOUT_ROW: &str =
    "SELECT requested.id FROM unnest($1::bytea[]) AS requested (id)
    WHERE (SELECT true FROM spaces s WHERE s.id = requested.id) IS NULL";

/// Operations on deleted spaces and their tombstones.
impl Store {
    /// Returns the tombstone's revision for each of `spaces` that this host has ever deleted.
    #[operation("maintenance", Read)]
    pub async fn tombstones(&self, spaces: &[ContentId]) -> StoreResult<HashMap<ContentId, u64>> {
        let found = self.read_all(BY_DIGEST, &[&column(spaces, digest)]).await?;
        Ok(by_space(spaces, found).collect())
    }

    /// For an account's subscription, returns when the subscription was last deleted. For a
    /// self-funded space's subscription, returns when the space was deleted, or `None` if the space
    /// is stored again. Times are in seconds since 1970.
    #[operation("subscriptions")]
    pub async fn deleted_at(&self, id: &SubscriptionId, now: u64) -> StoreResult<Option<u64>> {
        let (space, digest) = match id {
            SubscriptionId::Space(space) => (Some(space), digest(space)),
            SubscriptionId::Account(_) => (
                None,
                ContentId::from_digest(records::digest(&RecordKey::subscription(id))),
            ),
        };
        self.read_one(DELETED_AT, &[&space.copied(), &digest, &now])
            .await
    }

    /// Returns those of `spaces` that have no row in the database. A caller that also needs the
    /// spaces' tombstones must read them after this call. One transaction deletes a row and writes
    /// its tombstone, so a caller that read the tombstones first could find neither the tombstone
    /// nor the row.
    #[operation("maintenance", Read)]
    pub async fn unknown_spaces(&self, spaces: &[ContentId]) -> StoreResult<Vec<ContentId>> {
        self.read_all(WITHOUT_ROW, &[&spaces]).await
    }

    /// Starts deleting a space that exists in the bucket but not in the database, by inserting a
    /// row that is marked for deletion. Returns false, and changes nothing, if the space already
    /// has a row.
    #[operation("maintenance", Space)]
    pub async fn insert_deleted_space(
        &self,
        lease: &Lease,
        space: &ContentId,
    ) -> StoreResult<bool> {
        self.check_shard(lease, space)?;
        let kind = TransactionKind::ChangeReferences;
        let now = self.now().await?;
        let tx = self.begin_fenced(kind, lease, &[*space]).await?;
        Ok(tx
            .execute_and_commit(INSERT_DELETED, &[space, &lease.shard, &now])
            .await?
            == 1)
    }

    /// Returns a space's current revision, or `None` if it has no row.
    #[operation("backup", Read)]
    pub async fn space_revision(&self, space: &ContentId) -> StoreResult<Option<u64>> {
        self.read_optional("SELECT revision FROM spaces WHERE id = $1", &[space])
            .await
    }
}

/// Writes the tombstone of a space whose row is about to be deleted.
pub(super) async fn record_deletion(
    tx: &mut Transaction<'_>,
    space: &ContentId,
    number: i64,
) -> StoreResult<()> {
    let now = tx.now().await?;
    tx.execute(RECORD, &[&number, &digest(space), &now])
        .await
        .map(drop)
}

/// For each of the newly inserted `spaces` that was deleted before, raises the space's revision to
/// that of its tombstone. The space's new data then does not count as deleted data.
pub(in crate::sql) async fn continue_revisions(
    tx: &mut Transaction<'_>,
    spaces: &[ContentId],
) -> StoreResult<()> {
    let found = tx.fetch_all(BY_DIGEST, &[&column(spaces, digest)]).await?;
    for (space, revision) in by_space(spaces, found).collect::<Vec<_>>() {
        let sql = "UPDATE spaces SET revision = $2 WHERE id = $1 AND revision < $2";
        tx.execute(sql, &[&space, &revision]).await?;
    }
    Ok(())
}

/// Creates the tombstone with this [`digest`], or raises its revision.
pub(in crate::sql) async fn raise(
    tx: &mut Transaction<'_>,
    digest: &ContentId,
    revision: u64,
) -> StoreResult<()> {
    let sql = "INSERT INTO tombstones (digest, revision) VALUES ($1, $2)
        ON CONFLICT (digest) DO UPDATE SET revision = greatest(tombstones.revision, excluded.revision)";
    tx.execute(sql, &[digest, &revision]).await.map(drop)
}

/// Returns the key of a space's tombstone. The key is a hash of the id, so that a tombstone does
/// not reveal which space was deleted.
pub(in crate::sql) fn digest(space: &ContentId) -> ContentId {
    ContentId::from_digest(sha256(space.digest()))
}

fn by_space(
    spaces: &[ContentId],
    tombstones: Vec<(ContentId, u64)>,
) -> impl Iterator<Item = (ContentId, u64)> {
    let revisions: HashMap<_, _> = tombstones.into_iter().collect();
    spaces
        .iter()
        .filter_map(move |space| Some((*space, *revisions.get(&digest(space))?)))
}
