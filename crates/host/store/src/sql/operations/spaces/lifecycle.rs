//! The operator's references to spaces, lookups, and the start and end of a space's deletion.

use std::collections::HashSet;

use minca_record::content_id::ContentId;
use minca_record::did::Did;
use store_macros::operation;

use super::tombstones;
use crate::codec;
use crate::error::{StoreError, StoreFuture, StoreResult};
use crate::model::{
    ChangeKind, HostedSpace, Lease, NewSpace, PendingDeletion, PolicyLookup, ReadPolicy, Shard,
    SpaceStatus,
};
use crate::sql::Store;
use crate::sql::backend::{TransactionKind, shard_of};
use crate::sql::dialect::Sql;
use crate::sql::list::{List, ListStatement};
use crate::sql::operations::backup::quarantine;
use crate::sql::operations::cluster::outbox;
use crate::sql::operations::hosting::hosting_state;
use crate::sql::param::id_cursor;
use crate::sql::row::{FromRow, Row, impl_from_row};
use crate::sql::transaction::Transaction;

/// A DID that `read_policy` parses when a space is unknown or has no read key. Parsing takes time,
/// so skipping it for an unknown space would let the response time reveal whether the space exists.
const PLACEHOLDER_DID: &str = "did:key:zDnaed8DYZ8Hx21hjLc7fE9TXMkDUV65S3ys8HtLrnPC1piwd";

/// Adds the operator's reference to the space `$1`, with the read key `$3`. Inserts the space's row
/// if there is none. An existing row is written only if the reference or the read key is new.
///
/// A new row's revision starts at the current time, so that it exceeds the revision of any backup
/// written from a database that was lost. A space that has versions and is hosted only for
/// subscriptions ignores `$3`, and keeps the read key from its access history.
const UPSERT: Sql = Sql::PerDatabase {
    postgres: "WITH written AS (
            INSERT INTO spaces AS s (id, shard, is_hosted, by_operator, read_key, revision)
            VALUES ($1, $2, true, true, $3, extract(epoch FROM now())::bigint)
            ON CONFLICT (id) DO UPDATE SET
                is_hosted = true, by_operator = true, revision = s.revision + 1,
                read_key = CASE WHEN s.is_hosted AND NOT s.by_operator AND s.versions > 0
                    THEN s.read_key ELSE excluded.read_key END
            WHERE s.deleting_since IS NULL
                AND (NOT s.by_operator OR s.read_key IS DISTINCT FROM excluded.read_key)
            RETURNING s.space
        )
        INSERT INTO constitutions (space, constitution) SELECT space, $4 FROM written
        ON CONFLICT (space) DO NOTHING",
    sqlite: "INSERT INTO spaces
            (id, shard, is_hosted, by_operator, read_key, constitution, revision)
        VALUES ($1, $2, true, true, $3, $4, unixepoch())
        ON CONFLICT (id) DO UPDATE SET
            is_hosted = true, by_operator = true, revision = revision + 1,
            read_key = CASE WHEN is_hosted AND NOT by_operator AND versions > 0
                THEN read_key ELSE excluded.read_key END
        WHERE deleting_since IS NULL
            AND (NOT by_operator OR read_key IS DISTINCT FROM excluded.read_key)",
};

pub(in crate::sql) const SET_CONSTITUTION: Sql = Sql::PerDatabase {
    postgres:
        "INSERT INTO constitutions (space, constitution) SELECT space, $2 FROM spaces WHERE id = $1
        ON CONFLICT (space) DO UPDATE SET constitution = $2 WHERE constitutions.constitution <> $2",
    sqlite: "UPDATE spaces SET constitution = $2 WHERE id = $1 AND constitution <> $2",
};

/// Selects one row for each requested pair of a space and an offered key, whether or not the space
/// exists. The row says whether the space is hosted, gives its current read key, and says whether
/// the table `read_keys` lists the offered key for the space.
const READ_POLICIES: &str = "SELECT requested.position, coalesce(s.is_hosted, false), s.read_key,
        coalesce((SELECT true FROM read_keys WHERE space = s.space AND read_key = requested.key), false)
    FROM $rows LEFT JOIN spaces s ON s.id = requested.space";

/// One input row of [`READ_POLICIES`]. A lookup has one row without a key, and one for each claimed
/// key.
pub(crate) struct OfferedKey<'a> {
    lookup: usize,
    space: &'a ContentId,
    key: Option<&'a Did>,
}

pub(crate) fn read_policies_statement<'a>(offers: &'a [OfferedKey<'a>]) -> ListStatement<'a> {
    List::of(offers)
        .with_position()
        .with("space", |offer| offer.space)
        .with("key", |offer| offer.key)
        .statement(READ_POLICIES)
}

/// Removes the operator's reference to the space `$1`. Also clears `retain_until`, the end of the
/// space's retention period. A space without that date is never deleted automatically, so the data
/// stays until another reference ends and sets a new date.
const REMOVE_OPERATOR_REFERENCE: &str = "UPDATE spaces
    SET is_hosted = false, by_operator = false, revision = revision + 1, retain_until = NULL
    WHERE id = $1 AND by_operator";

/// Selects the columns of a [`HostedSpace`] from `spaces s`, followed by any `$extra` columns.
macro_rules! select_spaces {
    (where $filter:literal $(, $extra:expr)?) => {
        concat!(
            "SELECT s.id AS space, constitution, s.read_key, s.revision, s.bytes, s.versions,
                s.file_bytes, s.by_operator", $(", ", $extra,)?
            " FROM spaces s /*postgres*/ JOIN constitutions USING (space) /*end*/ WHERE ", $filter
        )
    };
}
pub(in crate::sql) use select_spaces;

pub(crate) const PAGE: &str =
    select_spaces!(where "s.id > $1 AND s.is_hosted ORDER BY s.id LIMIT $2");

/// Selects a [`SpaceStatus`].
pub(crate) const STATUS: &str = select_spaces!(where "s.id = $1 AND s.is_kept", "s.restore_priority IS NOT NULL AS needs_restore");

/// Marks the space `$1` for deletion. Changes no row if the space is unknown or hosted, or if the
/// operator references it.
pub(in crate::sql) const MARK_FOR_DELETION: &str = "UPDATE spaces
    SET delete_at = NULL, deleting_since = coalesce(deleting_since, clock_timestamp()),
        is_deletion_confirmed = true
    WHERE id = $1 AND NOT is_hosted AND NOT by_operator";

const CLEAR_FALSE_MARK: &str = "UPDATE spaces SET deleting_since = NULL
    WHERE space = $1 AND deleting_since IS NOT NULL AND NOT is_deletion_confirmed";

const DELETION: &str = "SELECT quarantine_of IS NOT NULL FROM spaces
    WHERE space = $1 AND deleting_since IS NOT NULL AND NOT is_hosted AND NOT by_operator";

pub(crate) const TO_DELETE: &str = "SELECT id FROM spaces
    WHERE shard = $1 AND deleting_since IS NOT NULL
    ORDER BY deleting_since, space LIMIT $2";

impl Store {
    /// Fails unless `space` belongs to the shard of `lease`.
    pub(in crate::sql) fn check_shard(&self, lease: &Lease, space: &ContentId) -> StoreResult<()> {
        let is_same = lease.shard == self.shard_of(space);
        is_same.then_some(()).ok_or(StoreError::Fenced)
    }
}

/// The set of hosted spaces, and the start and end of their deletion.
impl Store {
    /// Returns the number of shards.
    pub fn shards(&self) -> u32 {
        self.backend.shards()
    }

    /// Returns the shard that contains a space.
    pub fn shard_of(&self, space: &ContentId) -> Shard {
        shard_of(space, self.shards())
    }

    /// Adds the operator's reference to a space, or changes its read key if that reference exists.
    /// A space that has versions and is hosted only for subscriptions keeps the read key from its
    /// access history. Returns the updated row.
    #[operation("control", Space)]
    pub async fn host_space(&self, lease: &Lease, space: &NewSpace) -> StoreResult<HostedSpace> {
        self.check_shard(lease, &space.space)?;
        let kind = TransactionKind::ChangeReferences;
        let mut tx = self.begin_fenced(kind, lease, &[space.space]).await?;
        let hosted = add_operator_reference(&mut tx, space).await?;
        tx.commit().await?;
        Ok(hosted)
    }

    /// Removes the operator's reference to a space, which stays hosted if a subscription references
    /// it. Its data is kept either way. Returns false if there was no such reference.
    #[operation("control", Space)]
    pub async fn unhost_space(&self, lease: &Lease, space: &ContentId) -> StoreResult<bool> {
        self.check_shard(lease, space)?;
        let kind = TransactionKind::Plain;
        let mut tx = self.begin_fenced(kind, lease, &[*space]).await?;
        let is_removed = remove_operator_reference(&mut tx, space).await?;
        tx.commit().await?;
        Ok(is_removed)
    }

    /// Returns at most `limit` hosted spaces with ids after `after`, ordered by the ids' binary
    /// form.
    #[operation("control", Read)]
    pub async fn hosted_spaces(
        &self,
        after: Option<ContentId>,
        limit: usize,
    ) -> StoreResult<Vec<HostedSpace>> {
        let after = id_cursor(after.as_ref());
        self.read_all(PAGE, &[&after, &limit]).await
    }

    /// Returns a space's read policy, or `None` if it is not hosted. Takes the same time in both
    /// cases.
    pub fn read_policy<'a>(&'a self, space: &'a ContentId) -> StoreFuture<'a, Option<ReadPolicy>> {
        Box::pin(async move {
            let lookups = [PolicyLookup {
                space: *space,
                read_keys: Vec::new(),
            }];
            Ok(self.read_policies(&lookups).await?.pop().flatten())
        })
    }

    /// Like [`Store::read_policy`] for each of `lookups`, in order and with one statement. If a
    /// lookup's keys lack the current read key but include an earlier read key of the space, the
    /// policy names that earlier key.
    #[operation("lookup", Read, name = "read_policy")]
    pub async fn read_policies(
        &self,
        lookups: &[PolicyLookup],
    ) -> StoreResult<Vec<Option<ReadPolicy>>> {
        let mut offers = Vec::new();
        for (index, lookup) in lookups.iter().enumerate() {
            let keys = std::iter::once(None).chain(lookup.read_keys.iter().map(Some));
            offers.extend(keys.map(|key| OfferedKey {
                lookup: index,
                space: &lookup.space,
                key,
            }));
        }

        let statement = read_policies_statement(&offers);
        let mut policies = vec![None; lookups.len()];
        let mut listed = HashSet::new();
        for row in self.backend.fetch_list(&statement).await? {
            let offer = row.requested(&offers)?;
            match offer.key {
                None => policies[offer.lookup] = decode_read_policy(&row)?,
                Some(key) if row.get::<bool>(3)? => {
                    listed.insert((offer.lookup, *key));
                }
                Some(_) => {}
            }
        }

        for (index, (lookup, policy)) in lookups.iter().zip(&mut policies).enumerate() {
            let mut claimed = lookup.read_keys.iter();
            let earlier = claimed.find(|key| listed.contains(&(index, **key)));
            if let Some(earlier) = earlier
                && let Some(ReadPolicy {
                    read_key: Some(current),
                }) = policy
                && !lookup.read_keys.contains(current)
            {
                *current = *earlier;
            }
        }
        Ok(policies)
    }

    /// Marks a space for deletion. The space cannot be hosted again until the deletion has
    /// finished. Returns false if the space is still hosted, or the operator still references it.
    #[operation("maintenance", Space)]
    pub async fn begin_deleting(&self, lease: &Lease, space: &ContentId) -> StoreResult<bool> {
        let (tx, _) = self.begin_for_space(lease, space).await?;
        Ok(tx.execute_and_commit(MARK_FOR_DELETION, &[space]).await? == 1)
    }

    /// Returns what is being deleted under the id `space`: the space itself, or a quarantined copy
    /// of a space. Returns `None` if no deletion is pending. A genuine deletion sets both
    /// `deleting_since` and `is_deletion_confirmed`. A row with only the first is damaged, so this
    /// method clears that mark and keeps the space.
    #[operation("maintenance", Space)]
    pub async fn pending_deletion(
        &self,
        lease: &Lease,
        space: &ContentId,
    ) -> StoreResult<Option<PendingDeletion>> {
        let (mut tx, number) = self.begin_for_space(lease, space).await?;
        let was_false = tx.execute(CLEAR_FALSE_MARK, &[&number]).await? > 0;
        if was_false {
            hosting_state::recompute_locked(&mut tx, &[*space]).await?;
        }
        let is_copy: Option<bool> = tx.fetch_optional(DELETION, &[&number]).await?;
        tx.commit().await?;
        if was_false {
            tracing::error!("a damaged row marked a space for deletion; keeping the space");
        }
        Ok(match is_copy {
            Some(true) => Some(PendingDeletion::QuarantinedCopy),
            Some(false) => Some(PendingDeletion::Space),
            None => None,
        })
    }

    /// Returns at most `limit` spaces that are being deleted. The space whose deletion has gone
    /// longest without progress comes first.
    #[operation("maintenance", Read)]
    pub async fn spaces_to_delete(
        &self,
        shard: Shard,
        limit: usize,
    ) -> StoreResult<Vec<ContentId>> {
        self.read_all(TO_DELETE, &[&shard, &limit]).await
    }

    /// Replaces the space's row in `spaces` with a tombstone, and starts deleting its quarantined
    /// copies.
    #[operation("maintenance", Space)]
    pub async fn finish_deleting(&self, lease: &Lease, space: &ContentId) -> StoreResult<()> {
        let (mut tx, number) = self.begin_for_space(lease, space).await?;
        tombstones::record_deletion(&mut tx, space, number).await?;
        let sql = "DELETE FROM spaces WHERE space = $1 AND deleting_since IS NOT NULL";
        tx.execute(sql, &[&number]).await?;
        tx.execute(quarantine::DELETE_COPIES, &[space]).await?;
        let sql = "DELETE FROM changed_passes WHERE carry_space = $1";
        tx.execute(sql, &[space]).await?;
        let sql = "DELETE FROM hosted_links WHERE carry_space = $1";
        tx.execute(sql, &[space]).await?;
        // The space may have gained a reference while it was being deleted. In that case,
        // `recompute` creates a new row and hosts the space again, without any data.
        hosting_state::recompute(&mut tx, &[*space], &HashSet::new()).await?;
        tx.commit().await
    }
}

/// Decodes a row of [`READ_POLICIES`]. Parses exactly one DID, whether or not the space is hosted.
fn decode_read_policy(row: &Row) -> StoreResult<Option<ReadPolicy>> {
    let is_hosted: bool = row.get(1)?;
    let stored = row.get::<Option<&str>>(2)?.filter(|_| is_hosted);
    let current = codec::did(stored.unwrap_or(PLACEHOLDER_DID))?;
    let read_key = stored.map(|_| current);
    Ok(is_hosted.then_some(ReadPolicy { read_key }))
}

/// Adds the operator's reference to a space, or changes its read key.
pub(in crate::sql) async fn add_operator_reference(
    tx: &mut Transaction<'_>,
    space: &NewSpace,
) -> StoreResult<HostedSpace> {
    let id = space.space;
    let shard = tx.shard_of(&id);
    tx.execute(UPSERT, &[&id, &shard, &space.read_key, &space.constitution])
        .await?;
    let sql = "SELECT deleting_since IS NOT NULL FROM spaces WHERE id = $1";
    if tx.fetch_one(sql, &[&id]).await? {
        return Err(StoreError::Deleting);
    }
    // Rewrite the constitution: a retained space's copy may be damaged, and such a space has no
    // metadata backup from which to repair it.
    tx.execute(SET_CONSTITUTION, &[&id, &space.constitution])
        .await?;
    tombstones::continue_revisions(tx, &[id]).await?;
    hosting_state::recompute_locked(tx, &[id]).await?;
    let hosted = tx
        .fetch_one(select_spaces!(where "s.id = $1"), &[&id])
        .await?;
    outbox::enqueue(tx, &[id], ChangeKind::ReadKey).await?;
    Ok(hosted)
}

/// Removes the operator's reference to a space. Returns whether there was one.
pub(in crate::sql) async fn remove_operator_reference(
    tx: &mut Transaction<'_>,
    space: &ContentId,
) -> StoreResult<bool> {
    if tx.execute(REMOVE_OPERATOR_REFERENCE, &[space]).await? == 0 {
        return Ok(false);
    }
    hosting_state::recompute_locked(tx, &[*space]).await?;
    outbox::enqueue(tx, &[*space], ChangeKind::Hosting).await?;
    Ok(true)
}

impl_from_row!(HostedSpace {
    space,
    constitution,
    read_key,
    revision,
    bytes,
    versions,
    file_bytes,
    by_operator
});

impl FromRow for SpaceStatus {
    fn from_row(row: Row) -> StoreResult<SpaceStatus> {
        Ok(SpaceStatus {
            needs_restore: row.get("needs_restore")?,
            row: HostedSpace::from_row(row)?,
        })
    }
}
