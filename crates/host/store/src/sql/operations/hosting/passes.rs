//! The queue of changed passes and short links, and the rows derived from them.

use std::collections::{BTreeSet, HashMap};

use billing::retention::Retention;
use billing::subscription::Subscription;
use minca_hosting::constants::{LINKS, PASSES};
use minca_hosting::link::{HostedLink, MAX_LINKS};
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::json::{self, MAX_MESSAGE_DEPTH};
use store_macros::operation;

use super::attachments::is_suspended;
use super::subscription_row::BY_CARRY_SPACE;
use super::{hosting_state, reviews};
use crate::codec;
use crate::error::StoreResult;
use crate::model::{
    ChangeKind, ChangedPass, Lease, NewSpace, PassTarget, Shard, SubscriptionChange, WriteOutcome,
};
use crate::sql::Store;
use crate::sql::backend::TransactionKind;
use crate::sql::dialect::Sql;
use crate::sql::operations::cluster::outbox;
use crate::sql::param::{Params, column};
use crate::sql::row::{FromRow, Row, impl_from_row, in_request_order};
use crate::sql::states::pass_retains_space;
use crate::sql::transaction::Transaction;

/// Queues the current version of each record that has a version in the collection `$2` of the carry
/// spaces `$1`, oldest first. On SQLite, `$1` is a single carry space.
///
/// The current version can be in another collection, because any writer can take a record key. Such
/// a record is ordered by its oldest version in `$2`.
///
/// The `LIMIT`s keep Postgres from scanning all spaces or versions. Record keys that are stored in
/// compressed form (first byte `ff`) are skipped, because no pass or short link has such a key.
pub(crate) const QUEUE_ALL: Sql = Sql::PerDatabase {
    postgres:
        "INSERT INTO changed_passes AS queued (shard, carry_space, key, version)
        SELECT shard, carry_space, encode(key, 'escape'), version FROM (
            SELECT DISTINCT ON (s.id, v.key)
                s.shard, s.id AS carry_space, v.key, head.id AS version, v.timestamp, v.id
            FROM unnest($1::bytea[]) AS requested (id)
            CROSS JOIN LATERAL (
                SELECT space, id, shard, deleting_since FROM spaces WHERE id = requested.id LIMIT 1
            ) s
            JOIN collections c ON c.space = s.space AND sha256(c.name::bytea) = sha256($2::text::bytea)
            JOIN versions v ON v.space = c.space AND v.collection = c.collection
            JOIN records r ON r.space = v.space AND r.key = v.key
            CROSS JOIN LATERAL (
                SELECT id, collection FROM versions WHERE space = r.space AND no = r.current LIMIT 1
            ) head
            WHERE s.deleting_since IS NULL AND substr(v.key, 1, 1) <> decode('ff', 'hex')
                AND (r.current = v.no OR head.collection <> v.collection)
            ORDER BY s.id, v.key, v.timestamp, v.id
        ) found
        ORDER BY found.timestamp, found.id
        ON CONFLICT (carry_space, key)
        DO UPDATE SET is_requeued = (queued.version = excluded.version), version = excluded.version",
    sqlite: "INSERT INTO changed_passes (carry_space, key, version)
        SELECT DISTINCT s.id, CAST(r.key AS TEXT), head.id
        FROM spaces s
        CROSS JOIN collections c ON c.space = s.space AND c.name = $2
        CROSS JOIN versions v INDEXED BY versions_by_item
            ON v.space = c.space AND v.collection = c.collection
        CROSS JOIN records r ON r.space = v.space AND r.key = v.key
        CROSS JOIN versions head ON head.no = r.current
        WHERE s.id = $1 AND s.deleting_since IS NULL AND substr(v.key, 1, 1) <> x'ff'
            AND (r.current = v.no OR head.collection <> v.collection)
        ORDER BY v.timestamp, v.id
        ON CONFLICT (carry_space, key)
        DO UPDATE SET is_requeued = (version = excluded.version), version = excluded.version",
};

/// Whether an attached carry space has a record in the collection `$2` without a row in `passes`.
///
/// A version without a body counts only if its record's current version is in another collection.
/// Such a version can still be the account's pass, because any writer can take a record key.
const HAS_UNRECORDED: &str = "SELECT EXISTS (
    SELECT 1 FROM spaces s
    INNER JOIN carry_spaces attached ON attached.carry_space = s.id
    INNER JOIN collections c ON c.space = s.space AND c.name = $2
    INNER JOIN versions v ON v.space = c.space AND v.collection = c.collection
    WHERE s.id = $1 AND NOT v.deleted
        AND (v.body IS NOT NULL OR v.collection <> (
            SELECT head.collection FROM versions head WHERE head.space = v.space AND head.no = (
                SELECT r.current FROM records r WHERE r.space = v.space AND r.key = v.key
            )
        ))
        AND (SELECT true FROM passes p WHERE p.carry_space = s.id
            AND p.key = /*postgres*/ encode(v.key, 'escape') /*sqlite CAST(v.key AS TEXT)*/) IS NULL
)";

/// Selects the first `$2` queued passes of the shard `$1`. Skips the passes of carry spaces that
/// are not hosted, because processing a pass requires opening its carry space, and only a hosted
/// space can be opened.
pub(crate) const CHANGED_IN_SHARD: Sql = Sql::PerDatabase {
    postgres: "SELECT queued.carry_space, queued.key, queued.version
        FROM changed_passes queued JOIN spaces s ON s.id = queued.carry_space
        WHERE queued.shard = $1 AND s.is_hosted ORDER BY queued.change LIMIT $2",
    sqlite: "SELECT queued.carry_space, queued.key, queued.version
        FROM changed_passes queued CROSS JOIN spaces s ON s.id = queued.carry_space
        WHERE $1 = 0 AND s.is_hosted ORDER BY queued.change LIMIT $2",
};

pub(crate) const CHANGED_IN_CARRY_SPACE: &str =
    "SELECT carry_space, key, version FROM changed_passes
    WHERE carry_space = $1 AND (SELECT is_hosted FROM spaces WHERE id = $1)
    ORDER BY change LIMIT $2";

pub(crate) const SPACE_BY_KEY: &str =
    "SELECT space, constitution FROM passes WHERE carry_space = $1 AND key = $2
    UNION ALL
    SELECT s.id, constitution FROM spaces s /*postgres*/ JOIN constitutions USING (space) /*end*/
    WHERE pass_key = $2 AND deleting_since IS NULL AND quarantine_of IS NULL
    LIMIT 1";

/// Selects up to `$6` versions in the collection `$2` of the space `$1` that have one of the record
/// keys `$3`, and that follow the timestamp `$4` and the id `$5`. No index has the record key, so a
/// series of pages reads through the collection once.
pub(crate) const VERSIONS_BY_KEYS: &str = "SELECT v.timestamp, v.id FROM versions v
    WHERE v.space = (SELECT space FROM spaces WHERE id = $1)
        AND v.collection = (
            SELECT c.collection FROM spaces s
            INNER JOIN collections c ON c.space = s.space AND c.name = $2 WHERE s.id = $1
        )
        AND (v.timestamp, v.id) > ($4, $5) AND v.key = ANY ($3)
    ORDER BY v.timestamp, v.id LIMIT $6";

pub(crate) const UNCLAIMED_BY_KEY: &str =
    "SELECT s.id, constitution FROM spaces s /*postgres*/ JOIN constitutions USING (space) /*end*/
    WHERE pass_key = $1 AND is_unclaimed AND deleting_since IS NULL AND quarantine_of IS NULL";

/// Selects the space that the pass `$2` references, which is NULL if the pass has no row, and
/// whether the pass was deleted. Selects no row unless the carry space `$1` is attached. The `+`
/// is explained at [`SHARED_SPACE`].
pub(crate) const CURRENT_TARGET: &str =
    "SELECT p.space, coalesce(p.is_withdrawn, false) FROM carry_spaces c
    LEFT JOIN passes p ON p.carry_space = c.carry_space AND p.key = /*sqlite +*/$2
    WHERE c.carry_space = $1";

/// Marks the pass `$2` of the carry space `$1` as deleted at the time `$3`. Applies only if the
/// pass hosts or retains its space, and no other pass hosts that space. The pass's row then stays,
/// and retains the space, until its notice comes due. A pass that is deleted a second time keeps
/// the date of its first deletion.
const WITHDRAW_PASS: &str = concat!(
    "UPDATE passes
    SET is_waiting = true, withheld_bytes = 0, is_withdrawn = true, end_cause = 'passDeleted',
        ended_at = CASE WHEN end_cause = 'passDeleted' THEN ended_at ELSE $3 END
    WHERE carry_space = $1 AND key = $2 AND ",
    pass_retains_space!(),
    " AND NOT EXISTS (
            SELECT 1 FROM passes other INNER JOIN carry_spaces c ON c.carry_space = other.carry_space
            WHERE other.space = passes.space AND other.is_waiting = false
                AND other.carry_space <> $1 AND NOT c.is_paused
        )"
);

/// Selects the space of the pass `$2` in the carry space `$1`, if that pass has hosted the space
/// and another carry space's pass hosts it now. When such a pass is deleted, [`WITHDRAW_PASS`] may
/// not apply, and then no row remains to show that the pass existed.
///
/// Without the `+`, SQLite would plan each execution again, in case `passes_self_funded` applies.
pub(crate) const SHARED_SPACE: &str = "SELECT space FROM passes
    WHERE carry_space = $1 AND key = /*sqlite +*/$2 AND NOT is_withdrawn AND coalesce(end_cause, '') <> 'removed'
        AND (NOT is_waiting OR ended_at IS NOT NULL OR end_cause <> 'passDeleted')
        AND EXISTS (
            SELECT 1 FROM passes other
            WHERE other.space = passes.space AND other.is_waiting = false AND other.carry_space <> $1
        )";

/// Clears the deleted flag of the pass `$2` in the carry space `$1`, after the account has written
/// that pass again. Applies only if the pass's space went offline at or before the time `$3`. The
/// pass stays withheld, and keeps its notice.
const UNDO_WITHDRAWAL: &str = "UPDATE passes SET is_withdrawn = false
    WHERE carry_space = $1 AND key = $2
        AND (SELECT offline_since <= $3 FROM spaces WHERE id = passes.space)";

/// Withholds the new pass `$2` of the carry space `$1` if its space has unpaid time offline, that
/// is, if the space went offline at or before the time `$3`. The withheld pass also retains the
/// space if the account's previous carry space left the space without a reference, because
/// otherwise nobody would be warned of the space's deletion. It does not retain a space that went
/// offline at or before the time `$4`.
///
/// During a restore, a suspension can take a shared space offline before the passes of its other
/// subscribers are read. Those passes are not withheld.
const WITHHOLD_UNPAID: &str = concat!(
    "UPDATE passes
    SET is_waiting = true, withheld_bytes = 0, end_cause = 'passDeleted', ended_at = (
        SELECT offline_since FROM spaces WHERE id = passes.space AND delete_at > $3
            AND offline_since > $4 AND last_payer IN (SELECT id FROM subscriptions WHERE carry_space = $1)
    )
    WHERE carry_space = $1 AND key = $2 AND NOT is_waiting
        AND (SELECT NOT is_paused FROM carry_spaces WHERE carry_space = $1)
        AND (SELECT offline_since <= $3 FROM spaces WHERE id = passes.space)
        AND (NOT EXISTS (SELECT 1 FROM host_properties WHERE name = 'restoring') OR (
            SELECT true FROM passes other INNER JOIN carry_spaces c ON c.carry_space = other.carry_space
            WHERE other.space = passes.space AND other.is_waiting = false AND ",
    is_suspended!(),
    " LIMIT 1) IS NULL)"
);

/// A new pass that is withheld for its space's unpaid time offline can still retain the space, but
/// only if the space has been offline for less than this many seconds. See [`WITHHOLD_UNPAID`].
const MAX_UNCLAIMED_SECONDS: u64 = 45 * 86_400;

const KEPT_UNTIL: &str =
    "SELECT coalesce(max(kept_until), 0) FROM subscriptions WHERE carry_space = $1";

/// Forgets that the account of the carry space `$1` was removed from the space `$2`, if that space
/// is not hosted. A space that is not hosted does not sync, so the host would never learn that the
/// account was added again. Forgetting the removal lets a rewritten or reattached pass host the
/// space, until the host checks the space's access history again.
const FORGET_REMOVAL: &str = "DELETE FROM readers
    WHERE space = $2 AND did = (SELECT account FROM carry_spaces WHERE carry_space = $1) AND is_removed
        AND NOT EXISTS (SELECT 1 FROM spaces WHERE id = $2 AND is_hosted)";

/// Removes the processed version `$3` of the record `$2` from the queue of the carry space `$1`. If
/// the same version was queued again in the meantime (`is_requeued`), the entry stays for another
/// run and only loses that flag. Selects false if a newer version of the record is queued, and true
/// otherwise.
const DEQUEUE: Sql = Sql::PerDatabase {
    postgres: "WITH dequeued AS (
            DELETE FROM changed_passes
            WHERE carry_space = $1 AND key = $2 AND version = $3 AND NOT is_requeued
        ), unflagged AS (
            UPDATE changed_passes SET is_requeued = false
            WHERE carry_space = $1 AND key = $2 AND version = $3 AND is_requeued
        )
        SELECT NOT EXISTS (
            SELECT FROM changed_passes WHERE carry_space = $1 AND key = $2 AND version <> $3
        )",
    sqlite: "DELETE FROM changed_passes
        WHERE carry_space = $1 AND key = $2 AND version = $3 AND NOT is_requeued;
        UPDATE changed_passes SET is_requeued = false
        WHERE carry_space = $1 AND key = $2 AND version = $3;
        SELECT NOT EXISTS (
            SELECT 1 FROM changed_passes WHERE carry_space = $1 AND key = $2 AND version <> $3
        )",
};

/// Deletes a pass's row, and returns whether the pass hosted or retained its space.
const DELETE_PASS: &str = "DELETE FROM passes WHERE carry_space = $1 AND key = $2
    RETURNING NOT is_waiting OR ended_at IS NOT NULL";

pub(super) const RETAIN_SPACE: &str = "UPDATE spaces
    SET retain_until = greatest(coalesce(retain_until, 0), $2), pass_key = $3 WHERE id = $1";

/// Inserts or updates a pass. A pass that *waits* does not host its space yet. An existing pass
/// keeps its position in the order of passes, never starts to wait again, and stays withheld if it
/// is withheld.
///
/// A new pass waits if the quota has no room for it (`$4`), or if it belongs to an account and the
/// shared-space limit has stopped its space. There are two exceptions, for passes that may have
/// retained their space before, because only a review may withhold such a pass. First, no pass
/// waits while the host is being restored, or while its space is restored but not yet referenced by
/// a subscription (unclaimed). Second, a pass for a stored but offline space waits for quota only
/// if the space exceeds the ceiling (`$7`).
const UPSERT_PASS: &str = "INSERT INTO passes AS p
        (carry_space, key, space, is_waiting, read_key, constitution)
    VALUES ($1, $2, $3,
        ($4 AND NOT EXISTS (
            SELECT 1 FROM spaces WHERE id = $3 AND NOT is_hosted AND deleting_since IS NULL AND NOT $7
        ) OR ($2 <> 'own' AND EXISTS (SELECT 1 FROM shared_space_limits WHERE space = $3 AND is_stopped)))
            AND NOT EXISTS (SELECT 1 FROM spaces WHERE id = $3 AND (is_unclaimed
                OR EXISTS (SELECT 1 FROM host_properties WHERE name = 'restoring'))),
        $5, $6)
    ON CONFLICT (carry_space, key) DO UPDATE
    SET is_waiting = p.is_waiting AND (excluded.is_waiting OR p.withheld_bytes IS NOT NULL)";

/// Deletes the hosted link with the record key `$2` in the carry space `$1`, if its time of writing
/// differs from `$3` or its expiry differs from `$4`. The link's topic and blob need no comparison:
/// the record key determines them, so they cannot have changed.
const DELETE_CHANGED_LINK: &str = "DELETE FROM hosted_links WHERE carry_space = $1 AND key = $2
    AND (written_at IS DISTINCT FROM $3 OR until IS DISTINCT FROM $4)";

const DELETE_EXPIRED_LINKS: &str =
    "DELETE FROM hosted_links WHERE carry_space = $1 AND until <= $2";

/// Inserts a hosted link, if the carry space is attached and has fewer than `$7` newer links.
const INSERT_LINK: &str =
    "INSERT INTO hosted_links (carry_space, key, written_at, until, topic, blob)
    SELECT carry_space, $2, $3, $4, $5, $6 FROM carry_spaces
    WHERE carry_space = $1 AND $7 > (
        SELECT count(*) FROM hosted_links newer
        WHERE newer.carry_space = $1 AND (newer.written_at, newer.key) > ($3, $2)
    )
    ON CONFLICT (carry_space, key) DO NOTHING";

/// Deletes all but the `$2` newest links.
const TRIM_LINKS: &str = "DELETE FROM hosted_links WHERE carry_space = $1 AND key NOT IN (
    SELECT key FROM hosted_links WHERE carry_space = $1
    ORDER BY written_at DESC, key DESC LIMIT $2)";

/// The passes in attached carry spaces.
impl Store {
    /// Returns at most `limit` unprocessed passes in a shard's hosted carry spaces, oldest first. A
    /// commit queues the passes it changes. An access change or attaching a carry space queues all
    /// of that space's passes.
    #[operation("subscriptions")]
    pub async fn changed_passes(
        &self,
        shard: Shard,
        limit: usize,
    ) -> StoreResult<Vec<ChangedPass>> {
        self.read_all(CHANGED_IN_SHARD, &[&shard, &limit]).await
    }

    /// Like [`Self::changed_passes`], for one carry space.
    #[operation("subscriptions")]
    pub async fn changed_passes_in(
        &self,
        carry_space: &ContentId,
        limit: usize,
    ) -> StoreResult<Vec<ChangedPass>> {
        self.read_all(CHANGED_IN_CARRY_SPACE, &[carry_space, &limit])
            .await
    }

    /// Queues all passes of a carry space again if one of its pass records has no row in `passes`.
    /// Such a pass is either invalid or has lost its row, and only the carry space's worker can
    /// tell which.
    #[operation("subscriptions")]
    pub async fn queue_unrecorded_passes(&self, carry_space: &ContentId) -> StoreResult<()> {
        if !self
            .read_one::<bool>(HAS_UNRECORDED, &[carry_space, &PASSES])
            .await?
        {
            return Ok(());
        }
        let mut tx = self.begin_hosting().await?;
        tx.lock_carry_spaces(&[*carry_space]).await?;
        tx.lock_spaces(&[*carry_space]).await?;
        queue_all(&mut tx, &[*carry_space]).await?;
        outbox::enqueue(&mut tx, &[*carry_space], ChangeKind::Hosting).await?;
        tx.commit().await
    }

    /// Records the result of processing the queued pass `changed`, and dequeues it. `target` is the
    /// space that the pass names, or `None` if the record is deleted or is not a valid pass.
    /// `lease` must be the lease of the carry space's shard. Does nothing if the record has a newer
    /// version or the carry space is not attached.
    ///
    /// If a deleted pass was the last one to host its space, the pass retains the space until the
    /// pass is [released](Self::change_passes). Otherwise the space is retained until `delete_at`
    /// (seconds since 1970), or until the latest deletion date that the carry space's subscriptions
    /// were given, if that is later.
    #[operation("subscriptions")]
    pub async fn apply_pass(
        &self,
        lease: &Lease,
        changed: &ChangedPass,
        target: Option<&PassTarget>,
        delete_at: u64,
    ) -> StoreResult<()> {
        let ChangedPass {
            carry_space,
            key,
            version,
        } = changed;
        self.check_shard(lease, carry_space)?;

        let now = match target {
            Some(_) => 0,
            None => self.now().await?,
        };
        if target.is_none() {
            Box::pin(self.record_deleted_pass(changed, now)).await?;
        }

        let kind = TransactionKind::ChangeReferences;
        let mut tx = self.begin_fenced(kind, lease, &[]).await?;
        tx.lock_carry_spaces(&[*carry_space]).await?;
        let row = tx
            .fetch_optional(CURRENT_TARGET, &[carry_space, key])
            .await?;
        let Some(row): Option<Row> = row else {
            return tx.roll_back().await;
        };

        let old_space: Option<ContentId> = row.get(0)?;
        let was_withdrawn = row.get::<bool>(1)?;
        let new_space = target.map(|target| target.space.space);
        let mut restored = None;
        if old_space.is_none() && new_space.is_none() {
            restored = withdrawn_before_restore(&mut tx, carry_space, key).await?;
        }

        let mut affected: Vec<ContentId> = old_space.into_iter().chain(new_space).collect();
        affected.extend(restored.iter().map(|(space, _)| space.space));
        affected.dedup();
        // Besides the affected spaces, lock the carry space's own row in `spaces`. A commit to
        // the carry space needs that lock, so it cannot queue a newer version of the pass
        // during this transaction.
        let locked = tx
            .lock_spaces(&[&[*carry_space], &affected[..]].concat())
            .await?;
        let is_latest: bool = tx.fetch_one(DEQUEUE, &[carry_space, key, version]).await?;
        if !is_latest {
            return tx.roll_back().await;
        }

        if let Some((space, at)) = &restored {
            upsert(&mut tx, carry_space, key, space, QuotaWait::None).await?;
            tx.execute(WITHDRAW_PASS, &[carry_space, key, at]).await?;
        }

        let unpaid_at = target.and_then(|target| target.unpaid_at);
        let keeps_row = match new_space {
            Some(_) if was_withdrawn => {
                tx.execute(UNDO_WITHDRAWAL, &[carry_space, key, &unpaid_at])
                    .await?
                    > 0
            }
            Some(_) => old_space == new_space,
            None if was_withdrawn => true,
            None => tx.execute(WITHDRAW_PASS, &[carry_space, key, &now]).await? > 0,
        };
        if old_space.is_some() && !keeps_row {
            let did_retain = tx.fetch_optional(DELETE_PASS, &[carry_space, key]).await?;
            if did_retain == Some(true) {
                let kept_until: u64 = tx.fetch_one(KEPT_UNTIL, &[carry_space]).await?;
                tx.execute(RETAIN_SPACE, &[&old_space, &delete_at.max(kept_until), key])
                    .await?;
            }
        }

        if let Some(PassTarget {
            space,
            is_waiting,
            exceeds_ceiling,
            reader_key,
            ..
        }) = target
        {
            if old_space.is_some() {
                tx.execute(FORGET_REMOVAL, &[carry_space, &space.space])
                    .await?;
            }
            let wait = match (is_waiting, exceeds_ceiling) {
                (false, _) => QuotaWait::None,
                (true, false) => QuotaWait::UnlessStored,
                (true, true) => QuotaWait::EvenIfStored,
            };
            upsert(&mut tx, carry_space, key, space, wait).await?;
            let sql = "UPDATE passes SET reader_key = $3
                WHERE carry_space = $1 AND key = $2 AND reader_key IS DISTINCT FROM $3";
            tx.execute(sql, &[carry_space, key, reader_key]).await?;
        }

        if let Some(at) = unpaid_at {
            let oldest = at.saturating_sub(MAX_UNCLAIMED_SECONDS);
            tx.execute(WITHHOLD_UNPAID, &[carry_space, key, &at, &oldest])
                .await?;
        }

        hosting_state::recompute(&mut tx, &affected, &locked).await?;
        reviews::request(&mut tx, None, Some(carry_space)).await?;
        tx.commit().await
    }

    /// Records in the carry space's subscriptions that `pass` is about to be deleted, if another
    /// carry space's pass hosts the same space. This write is safe to repeat, and harmless if the
    /// pass is not deleted after all. It therefore need not be part of the transaction that deletes
    /// the pass.
    async fn record_deleted_pass(&self, pass: &ChangedPass, now: u64) -> StoreResult<()> {
        let params: Params = &[&pass.carry_space, &pass.key];
        let Some(space): Option<ContentId> = self.read_optional(SHARED_SPACE, params).await? else {
            return Ok(());
        };
        for attached in self.subscriptions_for(&pass.carry_space).await? {
            let mut current = Some(attached);
            while let Some(mut subscription) = current {
                let carry = subscription.carry.as_ref();
                let Some(carry) = carry.filter(|carry| carry.space == pass.carry_space) else {
                    break;
                };
                let lifecycle = &mut subscription.lifecycle;
                lifecycle.record_deleted_pass(&carry.account, &space, now);
                let replaces = Some(subscription.revision);
                subscription.revision += 1;
                let change = SubscriptionChange::new(&subscription, replaces);
                current = match self.write_subscription(&change).await? {
                    WriteOutcome::Written | WriteOutcome::Replayed => None,
                    WriteOutcome::Conflict => self.subscription(&subscription.id).await?,
                };
            }
        }
        Ok(())
    }

    /// Dequeues passes of one carry space whose effect has not changed, in one transaction.
    /// `are_recorded` says whether the passes are expected to have rows in `passes`. If so, a pass
    /// whose row has since been deleted stays in the queue.
    #[operation("subscriptions")]
    pub async fn dequeue_passes(
        &self,
        lease: &Lease,
        carry_space: &ContentId,
        passes: &[ChangedPass],
        are_recorded: bool,
    ) -> StoreResult<()> {
        let (mut tx, _) = self.begin_for_space(lease, carry_space).await?;
        let versions = column(passes, |pass| pass.version);
        // A change that was queued again during processing (`is_requeued`) stays for another
        // run, and only loses that flag.
        let sql = "DELETE FROM changed_passes
            WHERE carry_space = $1 AND version = ANY ($2) AND NOT is_requeued AND (NOT $3 OR (
                SELECT true FROM passes p WHERE p.carry_space = $1 AND p.key = changed_passes.key
            ))";
        tx.execute(sql, &[carry_space, &versions, &are_recorded])
            .await?;
        let sql = "UPDATE changed_passes SET is_requeued = false
            WHERE carry_space = $1 AND version = ANY ($2)";
        tx.execute(sql, &[carry_space, &versions]).await?;
        tx.commit().await
    }

    /// Like [`Self::apply_pass`], but for the short links of one carry space, in one transaction.
    /// Changed links are queued together with changed passes. Only the newest links that have not
    /// expired by `now` (seconds since 1970) are kept, and an unchanged link is not rewritten.
    #[operation("subscriptions")]
    pub async fn apply_links(
        &self,
        lease: &Lease,
        carry_space: &ContentId,
        links: &[(ChangedPass, Option<HostedLink>)],
        now: u64,
    ) -> StoreResult<()> {
        self.check_shard(lease, carry_space)?;
        let kind = TransactionKind::ChangeReferences;
        let mut tx = self.begin_fenced(kind, lease, &[]).await?;
        tx.lock_carry_spaces(&[*carry_space]).await?;
        tx.lock_spaces(&[*carry_space]).await?;
        tx.execute(DELETE_EXPIRED_LINKS, &[carry_space, &now])
            .await?;

        let is_live = |link: &&HostedLink| link.until.is_none_or(|until| until > now);
        let mut inserts = Vec::new();
        for (ChangedPass { key, version, .. }, link) in links {
            let is_latest: bool = tx.fetch_one(DEQUEUE, &[carry_space, key, version]).await?;
            if !is_latest {
                continue;
            }

            let link = link.as_ref().filter(is_live);
            let written_at = link.map(|link| link.written_at);
            let until = link.and_then(|link| link.until);
            let params: Params = &[carry_space, key, &written_at, &until];
            tx.execute(DELETE_CHANGED_LINK, params).await?;
            inserts.extend(link.map(|link| (key, link)));
        }

        // Insert after all deletions, because those may bring the number of links below the
        // limit.
        for (key, link) in inserts {
            let HostedLink {
                topic,
                blob,
                written_at,
                until,
            } = link;
            let params: Params = &[carry_space, key, written_at, until, topic, blob, &MAX_LINKS];
            tx.execute(INSERT_LINK, params).await?;
        }

        tx.execute(TRIM_LINKS, &[carry_space, &MAX_LINKS]).await?;
        tx.commit().await
    }

    /// Returns the record key and the read key, as text, of each pass in a carry space that has a
    /// read key.
    #[operation("subscriptions")]
    pub async fn reader_keys(&self, carry_space: &ContentId) -> StoreResult<Vec<(String, String)>> {
        let sql =
            "SELECT key, reader_key FROM passes WHERE carry_space = $1 AND reader_key IS NOT NULL";
        self.read_all(sql, &[carry_space]).await
    }

    /// Returns the list that [`Store::set_readers`] last recorded for each of `spaces`, in order
    /// and with one statement.
    #[operation("subscriptions")]
    pub async fn recorded_readers(
        &self,
        spaces: &[ContentId],
    ) -> StoreResult<Vec<BTreeSet<(Did, bool)>>> {
        let sql = "SELECT did, is_removed, space FROM readers WHERE space = ANY ($1)";
        let mut lists: HashMap<ContentId, BTreeSet<(Did, bool)>> = HashMap::new();
        for row in self.read_all::<Row>(sql, &[&spaces]).await? {
            let reader = decode_reader(&row)?;
            lists.entry(row.get(2)?).or_default().insert(reader);
        }
        let lists = in_request_order(spaces, lists).into_iter();
        Ok(lists.map(Option::unwrap_or_default).collect())
    }

    /// Replaces the recorded list of who may read a space, and requests reviews of the accounts
    /// with a pass for the space. Each entry of `readers` is the DID of an account or a read key,
    /// with a flag. The flag is `true` for a removed account or a replaced read key, and `false`
    /// for a member. A pass hosts nothing if its account was removed, or if its read key was
    /// replaced and its account is not a member. Writes nothing if the list is unchanged.
    /// Adds nothing for a space without a row, because no deletion would remove those entries.
    #[operation("subscriptions")]
    pub async fn set_readers(
        &self,
        space: &ContentId,
        readers: &BTreeSet<(Did, bool)>,
    ) -> StoreResult<()> {
        let sql = "SELECT did, is_removed FROM readers WHERE space = $1";
        let rows = self.read_all::<Row>(sql, &[space]).await?;
        let stored = rows.iter().map(decode_reader);
        let stored: BTreeSet<_> = stored.collect::<StoreResult<_>>()?;
        if stored == *readers {
            return Ok(());
        }
        let mut tx = self.begin(TransactionKind::Plain).await?;
        for (did, _) in stored.difference(readers) {
            let sql = "DELETE FROM readers WHERE space = $1 AND did = $2";
            tx.execute(sql, &[space, did]).await?;
        }
        for (did, is_removed) in readers.difference(&stored) {
            let sql = "INSERT INTO readers (space, did, is_removed) SELECT $1, $2, $3
                WHERE EXISTS (SELECT 1 FROM spaces WHERE id = $1)
                ON CONFLICT (space, did) DO NOTHING";
            tx.execute(sql, &[space, did, is_removed]).await?;
        }
        tx.execute_and_commit(reviews::REQUEST_FOR_SPACE, &[space])
            .await
            .map(drop)
    }

    /// Returns the space that the pass with the record key `key` names. Use this method when the
    /// pass record itself cannot be read. The store knows a space's pass key only if `carry_space`
    /// has a row for the pass, if the space was restored, or if the space has lost a pass before.
    /// Otherwise the result is `None`.
    #[operation("subscriptions")]
    pub async fn space_by_pass_key(
        &self,
        carry_space: &ContentId,
        key: &str,
    ) -> StoreResult<Option<NewSpace>> {
        self.read_optional(SPACE_BY_KEY, &[carry_space, &key]).await
    }

    /// Returns the timestamp (Unix seconds) and the id of each stored version of the passes with
    /// the record keys `keys`, whether or not the version is current. Returns at most `limit`
    /// versions, in ascending order, starting after the version `after`.
    #[operation("subscriptions")]
    pub async fn pass_versions(
        &self,
        carry_space: &ContentId,
        keys: &[String],
        after: Option<(u64, ContentId)>,
        limit: usize,
    ) -> StoreResult<Vec<(u64, ContentId)>> {
        let keys: Vec<&[u8]> = keys.iter().map(String::as_bytes).collect();
        let after_time = after.map_or(0, |(timestamp, _)| timestamp);
        // Every id sorts after the empty string.
        let after_id = after.map_or(Vec::new(), |(_, id)| id.digest().to_vec());
        let params: Params = &[carry_space, &PASSES, &keys, &after_time, &after_id, &limit];
        self.read_all(VERSIONS_BY_KEYS, params).await
    }
}

/// Decodes the columns `did` and `is_removed` of `readers`. The curve point is not validated,
/// because each join reads every member's row. These DIDs are only compared with a valid list, so a
/// damaged point differs from that list and is deleted.
fn decode_reader(row: &Row) -> StoreResult<(Did, bool)> {
    Ok((codec::trusted_did(row.get(0)?)?, row.get(1)?))
}

/// Finds the space of a pass that was deleted before the database was restored, and so has no row.
/// Returns the space and the time of the deletion. Returns `None` unless the record key `key`
/// belongs to a restored space that no subscription references yet, and one of the carry space's
/// subscriptions has a notice about a deleted pass.
async fn withdrawn_before_restore(
    tx: &mut Transaction<'_>,
    carry_space: &ContentId,
    key: &str,
) -> StoreResult<Option<(NewSpace, u64)>> {
    let Some(space) = tx.fetch_optional(UNCLAIMED_BY_KEY, &[&key]).await? else {
        return Ok(None);
    };
    let attached: Vec<Subscription> = tx.fetch_all(BY_CARRY_SPACE, &[carry_space]).await?;
    let retentions = attached.iter().map(|each| &each.lifecycle.retention);
    let at = retentions.filter_map(Retention::pass_deleted_at).max();
    Ok(at.map(|at| (space, at)))
}

/// Whether a new pass waits for free quota before it hosts its space.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum QuotaWait {
    /// The quota has room for the space.
    None,
    /// The pass waits, unless the host already stores the space and has only stopped serving it.
    UnlessStored,
    /// The pass waits even for a stored space, because the space exceeds the payer's ceiling.
    EvenIfStored,
}

/// Records that the pass at `key` references `space`.
pub(super) async fn upsert(
    tx: &mut Transaction<'_>,
    carry_space: &ContentId,
    key: &str,
    space: &NewSpace,
    wait: QuotaWait,
) -> StoreResult<()> {
    let is_waiting = wait != QuotaWait::None;
    let exceeds_ceiling = wait == QuotaWait::EvenIfStored;
    let NewSpace {
        space,
        constitution,
        read_key,
    } = space;
    let params: Params = &[
        carry_space,
        &key,
        space,
        &is_waiting,
        read_key,
        constitution,
        &exceeds_ceiling,
    ];
    tx.execute(UPSERT_PASS, params).await?;
    Ok(())
}

/// Queues all passes and short links of attached carry spaces.
pub(in crate::sql) async fn queue_all(
    tx: &mut Transaction<'_>,
    carry_spaces: &[ContentId],
) -> StoreResult<()> {
    for collection in [PASSES, LINKS] {
        tx.execute_batch(QUEUE_ALL, &[&carry_spaces, &collection])
            .await?;
    }
    Ok(())
}

impl_from_row!(ChangedPass {
    carry_space,
    key,
    version
});

/// Decodes a row with a space's id and constitution. The read key is taken from the constitution's
/// `readKey` field.
impl FromRow for NewSpace {
    fn from_row(row: Row) -> StoreResult<NewSpace> {
        let constitution: Vec<u8> = row.get(1)?;
        let parsed = json::from_slice(&constitution, MAX_MESSAGE_DEPTH).ok();
        let members = parsed.as_ref().and_then(|value| value.as_object());
        let read_key = members.and_then(|members| members.get("readKey")?.as_str());
        Ok(NewSpace {
            space: row.get(0)?,
            read_key: read_key.map(codec::did).transpose()?,
            constitution,
        })
    }
}
