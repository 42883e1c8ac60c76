//! The tombstones of deleted spaces, which tell deleted data from data whose row was lost.
//!
//! A tombstone's revision is higher than every revision that the deleted space had. If the space is
//! hosted again, its revisions start at or above the tombstone's. Tombstones are never removed.

use std::collections::HashMap;

use minca_hosting::subscription::SubscriptionId;
use minca_record::content_id::ContentId;
use minca_record::hash::sha256;

use crate::error::{StoreFuture, StoreResult};
use crate::middleware::Operation;
use crate::middleware::OperationKind::{Read, Space};
use crate::model::{Lease, RecordKey};
use crate::sql::Store;
use crate::sql::backend::TransactionKind;
use crate::sql::operations::backup::records;
use crate::sql::param::column;
use crate::sql::transaction::Transaction;

/// Writes the tombstone of the space with the number `$1`. A quarantined copy gets no tombstone, because
/// its synthetic id belongs to no real space.
const RECORD: &str = "INSERT INTO tombstones (digest, revision, deleted_at)
    SELECT $2, revision + 1, $3 FROM spaces
    WHERE space = $1 AND deleting_since IS NOT NULL AND quarantine_of IS NULL
    ON CONFLICT (digest) DO UPDATE
    SET revision = greatest(tombstones.revision, excluded.revision), deleted_at = excluded.deleted_at";

/// Selects when the space `$1`, or the subject of the tombstone `$2`, was deleted. A space whose
/// retention has ended by the time `$3` counts as deleted even while it still has rows.
const DELETED_AT: &str = "SELECT CASE WHEN EXISTS (SELECT 1 FROM spaces WHERE id = $1)
    THEN (SELECT delete_at FROM spaces WHERE id = $1 AND NOT is_hosted AND delete_at <= $3)
    ELSE (SELECT deleted_at FROM tombstones WHERE digest = $2) END";

/// Inserts the row of a space that is already marked for deletion. The row's revision is the current time
/// `$3`, which exceeds the revisions of the space's objects in the bucket, because those started at the
/// space's creation time.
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

/// Deleted spaces.
impl Store {
    /// Returns the tombstone's revision for each of `spaces` that this host has ever deleted.
    pub fn tombstones<'a>(
        &'a self,
        spaces: &'a [ContentId],
    ) -> StoreFuture<'a, HashMap<ContentId, u64>> {
        let op = Operation::new("tombstones", "maintenance").with_kind(Read);
        self.run(op, async move {
            let found = self.read_all(BY_DIGEST, &[&column(spaces, digest)]).await?;
            Ok(by_space(spaces, found).collect())
        })
    }

    /// For an account's subscription, returns when the subscription was last deleted. For a self-funded
    /// space's subscription, returns when the space was deleted, or `None` if the space is stored again.
    /// Times are in seconds since 1970.
    pub fn deleted_at<'a>(
        &'a self,
        id: &'a SubscriptionId,
        now: u64,
    ) -> StoreFuture<'a, Option<u64>> {
        let op = Operation::new("deleted_at", "subscriptions");
        self.run(op, async move {
            let (space, digest) = match id {
                SubscriptionId::Space(space) => (Some(space), digest(space)),
                SubscriptionId::Account(_) => (
                    None,
                    ContentId::from_digest(records::digest(&RecordKey::subscription(id))),
                ),
            };
            self.read_one(DELETED_AT, &[&space.copied(), &digest, &now])
                .await
        })
    }

    /// Returns the subset of `spaces` that has no row. Read the spaces' tombstones after this call and
    /// not before it: one transaction deletes a row and writes its tombstone, so the other order could
    /// find neither.
    pub fn unknown_spaces<'a>(
        &'a self,
        spaces: &'a [ContentId],
    ) -> StoreFuture<'a, Vec<ContentId>> {
        let op = Operation::new("unknown_spaces", "maintenance").with_kind(Read);
        self.run(
            op,
            async move { self.read_all(WITHOUT_ROW, &[&spaces]).await },
        )
    }

    /// Starts deleting a space that only the bucket has. Returns false, and changes nothing, if it has a
    /// row.
    pub fn insert_deleted_space<'a>(
        &'a self,
        lease: &'a Lease,
        space: &'a ContentId,
    ) -> StoreFuture<'a, bool> {
        let op = Operation::new("insert_deleted_space", "maintenance").with_kind(Space);
        self.run(op, async move {
            self.check_shard(lease, space)?;
            let kind = TransactionKind::ChangeReferences;
            let now = self.now().await?;
            let tx = self.begin_fenced(kind, lease, &[*space]).await?;
            Ok(tx
                .execute_and_commit(INSERT_DELETED, &[space, &lease.shard, &now])
                .await?
                == 1)
        })
    }

    /// Returns a space's current revision, or `None` if it has no row.
    pub fn space_revision<'a>(&'a self, space: &'a ContentId) -> StoreFuture<'a, Option<u64>> {
        let op = Operation::new("space_revision", "backup").with_kind(Read);
        self.run(op, async move {
            self.read_optional("SELECT revision FROM spaces WHERE id = $1", &[space])
                .await
        })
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

/// Raises the revisions of new rows to those of their tombstones.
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

/// Returns the key of a space's tombstone. The key is a hash of the id, so that a tombstone does not
/// reveal which space was deleted.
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
