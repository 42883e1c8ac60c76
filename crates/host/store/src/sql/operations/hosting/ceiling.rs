//! What counts toward a payer's storage ceiling, and reservations under it (08 §17.2).
//!
//! *Current* data is what the payer can free: the versions and files of the spaces that it hosts.
//! Any other data that the host keeps for the payer, such as retained spaces, only slows the
//! payer's uploads.

use std::collections::BTreeSet;

use billing::subscription::Subscription;
use minca_hosting::limits_report::StorageReport;
use minca_hosting::subscription::SubscriptionId;
use minca_record::content_id::ContentId;
use minca_record::files::{FileId, FileRef};
use store_macros::operation;

use crate::error::{StoreFuture, StoreResult};
use crate::middleware::Operation;
use crate::model::{AvailableStorage, StorageRequest};
use crate::sql::Store;
use crate::sql::backend::TransactionKind;
use crate::sql::param::Params;
use crate::sql::row::{FromRow, Row};
use crate::sql::states::{file_is, pass_retains_space};

/// How long a reservation of storage under a payer's ceiling lasts. A reservation is never released
/// explicitly, and only expires. It must not expire while it is still needed, so this time is
/// longer than the commit or upload for which the storage is reserved.
const RESERVATION_SECONDS: u64 = 120;

/// How long a referenced file counts toward its payer's ceiling while no device has uploaded it.
const PENDING_SECONDS: u64 = 24 * 3_600;

/// Selects the [`PayerStorage`] of the payer `$1`, whose carry space is `$2`, for a request by the
/// space `$3`. A reservation counts if it lasts beyond the time `$4`. A file that is still to be
/// fetched counts if it became wanted after the time `$5`, and if the file and its space's stored
/// data together fit into `$7` bytes. `$6` is the time at which the payer's paid plan ended.
/// Segments keep superseded bodies until they are compacted, so a space that awaits compaction
/// counts with the larger of its segments' size and its versions' size.
///
/// A space counts toward the payer that last reserved storage for it, even after that payer has
/// stopped hosting it. If no payer has reserved any, as after a restore, the space counts toward a
/// payer only if no other payer references it.
///
/// A version can claim any number of files of any size, so the sum over files caps both the number
/// of files and each size. `OFFSET` keeps the planner from repeating the subqueries for each use of
/// their results.
const PAYER_STORAGE: &str = concat!(
    "SELECT count(*) AS spaces,
        CAST(coalesce(sum(size + reserved), 0) AS bigint) AS total_bytes,
        CAST(coalesce(sum(CASE WHEN is_current THEN current_size + reserved END), 0) AS bigint)
            AS current_bytes,
        CAST(coalesce(sum(CASE WHEN is_current THEN pending END), 0) AS bigint) AS pending_bytes,
        CAST(coalesce(sum(CASE WHEN id = $3 THEN size + pending END), 0) AS bigint) AS own_bytes,
        (SELECT paid_bytes FROM payer_usage WHERE id = $1 AND paid_plan_ended_at = $6) AS paid_bytes
    FROM (SELECT *, greatest(reserved_size - size - pending, 0) AS reserved FROM (
        SELECT s.id,
            CASE WHEN s.reserved_until > $4 AND s.id <> $3 THEN s.reserved_bytes ELSE 0 END AS reserved_size,
            s.id IN ($2, $3) OR (s.is_hosted AND (
                SELECT true FROM passes p
                WHERE p.space = s.id AND p.is_waiting = false AND p.carry_space = $2 LIMIT 1
            ) IS NOT NULL AND (
                SELECT true FROM passes p
                WHERE p.space = s.id AND p.key = 'own' AND NOT p.is_waiting AND p.carry_space <> $2 LIMIT 1
            ) IS NULL) AS is_current,
            s.bytes + s.file_bytes - s.outsider_bytes
            + CASE WHEN s.id = $3 THEN s.waiting_bytes ELSE 0 END AS current_size,
            CASE WHEN s.files_to_fetch_since IS NULL THEN 0 ELSE (
                SELECT coalesce(sum(least(f.size - f.part_bytes, 1000000000000)), 0) FROM (
                    SELECT size, part_bytes FROM files
                    WHERE files.space = s.space AND ",
    file_is!(ToFetch),
    " AND since > $5 AND NOT is_complete
                        AND size - part_bytes <= $7 - s.bytes - s.file_bytes
                    ORDER BY since DESC LIMIT 8000
                ) AS f
            ) END AS pending,
            s.file_bytes + s.waiting_bytes - s.outsider_bytes
            + CASE WHEN s.needs_compaction_since IS NULL THEN s.bytes ELSE greatest(s.bytes, (
                SELECT coalesce(sum(g.bytes), 0) FROM segments g WHERE g.space = s.space
            )) END
            + CASE WHEN s.files_to_delete_since IS NULL THEN 0 ELSE (
                SELECT coalesce(sum(CASE WHEN f.is_complete THEN f.size ELSE f.part_bytes END), 0)
                FROM files f WHERE f.space = s.space AND ",
    file_is!(f, ToDelete),
    ") END AS size
        FROM (
            SELECT id FROM spaces WHERE last_payer = $1
            UNION SELECT id FROM spaces WHERE id = $2
            UNION SELECT id FROM spaces WHERE id = $3
            UNION SELECT p.space FROM passes p
            WHERE p.carry_space = $2 AND ",
    pass_retains_space!(p),
    " AND (SELECT last_payer IS NULL FROM spaces WHERE id = p.space)
                AND (
                    SELECT true FROM passes o
                    WHERE o.space = p.space AND o.is_waiting = false AND o.carry_space <> $2 LIMIT 1
                ) IS NULL
        ) AS counted INNER JOIN spaces s ON s.id = counted.id
        LIMIT 1000000000 OFFSET 0
    ) AS sizes) AS kept"
);

/// Creates the payer's row if necessary, and locks it.
const LOCK_USAGE: &str = "INSERT INTO payer_usage (id) VALUES ($1)
    ON CONFLICT (id) DO UPDATE SET hour = payer_usage.hour RETURNING overdrawn_bytes";

/// Reserves storage for the space `$1`, up to a total size of `$3` bytes and until the time `$4`.
/// The space then counts toward the payer `$2`. The exception is a reservation that exceeds the
/// ceiling (`$5` is true): a space that has a previous payer then keeps counting toward that payer.
const RESERVE: &str = "UPDATE spaces SET reserved_bytes = $3, reserved_until = $4,
        last_payer = CASE WHEN $5 THEN coalesce(last_payer, $2) ELSE $2 END
    WHERE id = $1";

const RECORD_USAGE: &str = "UPDATE payer_usage
    SET kept_bytes = $2, overdrawn_bytes = $3, paid_bytes = $4, paid_plan_ended_at = $5 WHERE id = $1";

/// Selects the files among `$2` that already count toward the ceiling: stored files, and files to
/// fetch that became wanted after the time `$3`.
const COUNTED_FILES: &str = concat!(
    "SELECT f.id, f.size FROM spaces s INNER JOIN files f ON f.space = s.space
    WHERE s.id = $1 AND f.id = ANY ($2) AND (",
    file_is!(f, Stored),
    " OR (",
    file_is!(f, ToFetch),
    " AND f.since > $3))"
);

/// Storage under a payer's ceiling.
impl Store {
    /// Returns the storage that is available to a space under a payer's ceiling. If enough is
    /// available, reserves the requested bytes and makes the space count toward that payer. A
    /// request for zero bytes writes nothing.
    pub fn reserve_storage<'a>(
        &'a self,
        request: StorageRequest<'a>,
    ) -> StoreFuture<'a, AvailableStorage> {
        let op = Operation::new("reserve_storage", "subscriptions");
        self.run(op, async move {
            let StorageRequest {
                payer,
                space,
                bytes,
                paid_plan_ended_at,
                ..
            } = request;
            let now = self.now().await?;

            // If a paid plan has ended, the size that the payer stored at that time is added to the
            // limit. That size is a result of the query below, so the full limit is not known yet.
            // In that case, pass the query an unlimited value.
            let limit = paid_plan_ended_at.map_or(request.limit, |_| u64::MAX);
            let referrer = payer.referrer_id();
            let wanted_after = now.saturating_sub(PENDING_SECONDS);
            let params: Params = &[
                &payer.id,
                &referrer,
                &space,
                &now,
                &wanted_after,
                &paid_plan_ended_at,
                &limit,
            ];

            if bytes == 0 {
                return Ok(self
                    .read_one::<PayerStorage>(PAYER_STORAGE, params)
                    .await?
                    .room(&request));
            }

            let mut tx = self.begin(TransactionKind::Plain).await?;
            let overdrawn: u64 = tx.fetch_one(LOCK_USAGE, &[&payer.id]).await?;
            let storage: PayerStorage = tx.fetch_one(PAYER_STORAGE, params).await?;

            let mut room = storage.room(&request);
            let mut new_overdrawn = 0;
            if bytes > room.bytes && request.may_overdraw {
                room.bytes = (storage.total.max(request.limit) / 32).saturating_sub(overdrawn);
                room.at_full_speed = room.bytes;
                new_overdrawn = overdrawn + bytes;
            }
            if bytes > room.bytes {
                tx.roll_back().await?;
                return Ok(room);
            }

            let params: Params = &[
                &space,
                &payer.id,
                &(storage.own + bytes),
                &(now + RESERVATION_SECONDS),
                &(new_overdrawn > 0),
            ];
            tx.execute(RESERVE, params).await?;

            let params: Params = &[
                &payer.id,
                &(storage.total + bytes),
                &new_overdrawn,
                &storage.paid_bytes(paid_plan_ended_at),
                &paid_plan_ended_at.unwrap_or(0),
            ];
            tx.execute_and_commit(RECORD_USAGE, params).await?;
            Ok(room)
        })
    }

    /// Reports the storage that counts toward a payer's `ceiling`, ignoring reservations. In the
    /// report, `waiting_files` covers all files that are still to be fetched, and `is_full` is
    /// always false.
    #[operation("subscriptions", Read)]
    pub(crate) async fn storage_report(
        &self,
        payer: &Subscription,
        ceiling: u64,
        paid_plan_ended_at: Option<u64>,
    ) -> StoreResult<StorageReport> {
        let referrer = payer.referrer_id();
        let params: Params = &[
            &payer.id,
            &referrer,
            &referrer,
            &i64::MAX,
            &0_i64,
            &paid_plan_ended_at,
            &i64::MAX,
        ];
        let storage: PayerStorage = self.read_one(PAYER_STORAGE, params).await?;
        Ok(StorageReport {
            limit: ceiling.saturating_add(storage.paid_bytes(paid_plan_ended_at)),
            used: storage.current,
            retained: storage.total.saturating_sub(storage.current),
            waiting_files: storage.pending,
            is_full: false,
        })
    }

    /// Returns the subset of `files` that does not count toward the size of `space` yet.
    #[operation("files", Read)]
    pub async fn uncounted_files(
        &self,
        space: &ContentId,
        mut files: BTreeSet<FileRef>,
    ) -> StoreResult<BTreeSet<FileRef>> {
        let ids: Vec<FileId> = files.iter().map(|file| file.id).collect();
        let wanted_after = self.now().await?.saturating_sub(PENDING_SECONDS);
        let rows: Vec<Row> = self
            .read_all(COUNTED_FILES, &[space, &ids, &wanted_after])
            .await?;
        for row in rows {
            files.remove(&FileRef {
                id: row.get(0)?,
                size: row.get(1)?,
            });
        }
        Ok(files)
    }

    /// Makes a space count toward `payer`, whose plan has no ceiling, so that it stops counting
    /// toward its previous payer's ceiling.
    #[operation("subscriptions")]
    pub async fn take_over_storage(
        &self,
        payer: &SubscriptionId,
        space: &ContentId,
    ) -> StoreResult<()> {
        let sql = "UPDATE spaces SET last_payer = $2 WHERE id = $1 AND last_payer <> $2";
        self.write(sql, &[space, payer]).await.map(drop)
    }
}

/// A payer's use of storage, as selected by [`PAYER_STORAGE`]. Sizes are in bytes.
struct PayerStorage {
    /// The number of the payer's spaces.
    spaces: u64,
    /// The size of all data that is stored or reserved for the payer.
    total: u64,
    /// The part of `total` that the payer can free: the data of the spaces that it still hosts.
    current: u64,
    /// The size of the files that are still to be fetched for the spaces that the payer hosts.
    pending: u64,
    /// The size of the space that is requesting storage, including its files that are still to be
    /// fetched.
    own: u64,
    /// The payer's stored size when its paid plan ended, if a reservation has recorded that size.
    paid: Option<u64>,
}

impl PayerStorage {
    /// Returns the payer's stored size when its paid plan ended, or 0 if no paid plan has ended.
    /// The first reservation of storage after the plan's end records that size, and the payer's
    /// data cannot grow without a reservation. So if no size is recorded yet, the data has not
    /// grown, and the present total is used.
    fn paid_bytes(&self, paid_plan_ended_at: Option<u64>) -> u64 {
        paid_plan_ended_at.map_or(0, |_| self.paid.unwrap_or(self.total))
    }

    fn room(&self, request: &StorageRequest<'_>) -> AvailableStorage {
        let paid = self.paid_bytes(request.paid_plan_ended_at);
        let limit = request
            .limit
            .saturating_add(paid)
            .saturating_sub(self.spaces * request.slack);
        let guaranteed = limit.min(request.ignores_pending_files_below.saturating_add(paid));
        let bytes = guaranteed
            .max(limit.saturating_sub(self.pending))
            .saturating_sub(self.current);
        let at_full_speed = bytes.min(limit.saturating_sub(self.total));
        AvailableStorage {
            bytes: if request.may_slow {
                bytes
            } else {
                at_full_speed
            },
            at_full_speed,
            pending_files: self.pending,
        }
    }
}

impl FromRow for PayerStorage {
    fn from_row(row: Row) -> StoreResult<PayerStorage> {
        let get = |column| StoreResult::Ok(row.get::<i64>(column)?.max(0).cast_unsigned());
        Ok(PayerStorage {
            spaces: get("spaces")?,
            total: get("total_bytes")?,
            current: get("current_bytes")?,
            pending: get("pending_bytes")?,
            own: get("own_bytes")?,
            paid: row.get("paid_bytes")?,
        })
    }
}
