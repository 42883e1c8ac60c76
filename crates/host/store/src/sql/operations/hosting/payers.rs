//! The payers of a space and their recent usage (08 §17.2).

use std::cmp::Reverse;
use std::collections::HashMap;

use billing::allowances::{LimitHits, RecentUsage};
use minca_hosting::subscription::SubscriptionId;
use minca_record::content_id::ContentId;
use store_macros::operation;

use super::subscription_row::{select_subscriptions, subscription_columns};
use crate::error::{StoreFuture, StoreResult, corrupt};
use crate::middleware::Operation;
use crate::middleware::OperationKind::Read;
use crate::model::{Bounded, Holder, PayerLoad, Resource, SpacePayer, SubscriptionMatch};
use crate::sql::Store;
use crate::sql::backend::TransactionKind;
use crate::sql::pages::{Pages, page_end};
use crate::sql::param::Params;
use crate::sql::row::{self, FromRow, Row, in_request_order};

/// Selects up to 16 subscriptions in service that host the space `$1`. The subscription with the
/// oldest pass for the space comes first, because it most likely belongs to the space's owner, and
/// later passes of other accounts must not push the owner out of the result. The others are ordered
/// by how far ahead they are paid, furthest first.
///
/// The array makes Postgres find the carry spaces first. With `IN` and without statistics, it sorts
/// all subscriptions of a large host instead.
const PAYERS: &str = select_subscriptions!(where
    "NOT is_ended AND carry_space /*postgres*/ = ANY (ARRAY /*sqlite IN*/ (
        SELECT p.carry_space FROM spaces s INNER JOIN passes p ON p.space = s.id
        WHERE s.id = $1 AND NOT s.by_operator AND p.is_waiting = false
        UNION ALL
        SELECT id FROM spaces WHERE id = $1 AND is_carry_space AND NOT by_operator
    ) /*postgres*/ ) /*end*/
    ORDER BY carry_space = coalesce((
        SELECT carry_space FROM passes WHERE space = $1 AND is_waiting = false ORDER BY pass LIMIT 1
    ), $1) DESC, greatest(paid_until, depleted_at) DESC, created_at, id LIMIT 16"
);

/// The columns that [`decode_usage`] reads.
macro_rules! usage_columns {
    () => {
        "hour, personal_egress, shared_egress, joined_egress, public_egress, personal_writes,
            shared_writes, joined_writes, public_writes, cpu, paid_basis, backlog_until, slowed_at,
            refused_at"
    };
}

/// Like [`PAYERS`] for the spaces `$1`. After a subscription's columns, a row has the space's id,
/// whether the space is small, the database's time and the subscription's [`usage_columns`]. A
/// space is small if at most 16 subscriptions refer to it, and their details total at most 64 KiB.
/// Any other space has one row, without a subscription. The count stops at 17, so a popular space
/// costs no more than a small one.
pub(crate) const SMALL_PAYER_LISTS: &str = concat!(
    "WITH target AS MATERIALIZED (
        SELECT s.id AS paid_space, s.is_carry_space, (
            SELECT count(*) <= 16 AND coalesce(sum(size), 0) <= 65536 FROM (
                SELECT octet_length(u.details) AS size
                FROM passes p LEFT JOIN subscriptions u ON u.carry_space = p.carry_space
                WHERE p.space = s.id AND p.is_waiting = false
                UNION ALL
                SELECT octet_length(details) FROM subscriptions WHERE carry_space = s.id
                LIMIT 17
            ) AS counted
        ) AS is_small
        FROM spaces s WHERE s.id = ANY ($1) AND NOT s.by_operator
    ), selected AS MATERIALIZED (
        SELECT paid_space, is_small, p.carry_space AS referrer
        FROM target INNER JOIN passes p ON p.space = paid_space AND p.is_waiting = false WHERE is_small
        UNION
        SELECT paid_space, is_small, CASE WHEN is_small THEN paid_space END
        FROM target WHERE is_carry_space OR NOT is_small
    )
    SELECT ",
    subscription_columns!(),
    ", paid_space, is_small, extract(epoch FROM now())::bigint AS now, ",
    usage_columns!(),
    " FROM selected LEFT JOIN subscriptions ON carry_space = referrer AND NOT is_ended
    LEFT JOIN payer_usage USING (id)
    ORDER BY carry_space = coalesce((
        SELECT p.carry_space FROM passes p WHERE p.space = paid_space AND is_small AND p.is_waiting = false
        ORDER BY p.pass LIMIT 1
    ), paid_space) DESC, greatest(paid_until, depleted_at) DESC, created_at, id"
);

const READ_USAGE: &str = concat!(
    "SELECT ",
    usage_columns!(),
    " FROM payer_usage WHERE id = $1"
);

/// Creates the payer's row if necessary, and locks it.
const LOCK_USAGE: &str = concat!(
    "INSERT INTO payer_usage (id) VALUES ($1)
    ON CONFLICT (id) DO UPDATE SET hour = payer_usage.hour RETURNING ",
    usage_columns!()
);

const WRITE_USAGE: &str = concat!(
    "UPDATE payer_usage SET (",
    usage_columns!(),
    ") = ($2, $3, $4, $5, $6, $7, $8, $9, $10, $11, $12, $13, $14, $15) WHERE id = $1"
);

const LIMITED_PAYERS: &str = "SELECT id, slowed_at, refused_at FROM payer_usage
    WHERE (slowed_at > 0 OR refused_at > 0) AND id > $1 AND greatest(slowed_at, refused_at) >= $2
    ORDER BY id LIMIT $3";

const USAGE_PAGE_END: &str = page_end!("payer_usage", "id");

/// Selects the `$3` payers with the largest `$amount` in a page of `payer_usage`. Each amount is
/// first reduced for its age at the hour `$4` (hours since 1970): it falls linearly to zero over
/// 720 hours.
macro_rules! top_recent {
    ($amount:literal) => {
        concat!(
            "SELECT id, (",
            $amount,
            ") - (",
            $amount,
            ") * greatest($4 - hour, 0) / 720 AS amount
            FROM payer_usage WHERE id > $1 AND id <= $2 AND hour > $4 - 720 AND ",
            $amount,
            " > 0 ORDER BY amount DESC, id LIMIT $3"
        )
    };
}

/// Selects the `$1` payers with the largest total of the column `$amount` in `worker_usage`, summed
/// over the live workers.
macro_rules! top_current {
    ($amount:literal) => {
        concat!(
            "SELECT u.id, CAST(sum(u.",
            $amount,
            ") AS bigint) AS amount
            FROM worker_usage u INNER JOIN workers w ON w.id = u.worker
            WHERE w.expires_at > clock_timestamp() AND u.",
            $amount,
            " > 0
            GROUP BY u.id ORDER BY amount DESC, u.id LIMIT $1"
        )
    };
}

/// Selects the `$1` payers that are billed for the most storage.
const TOP_BILLED: &str =
    "SELECT id, bytes FROM subscriptions WHERE bytes > 0 ORDER BY bytes DESC LIMIT $1";

/// Selects the `$3` subscriptions in a page of `payer_usage` that kept the most bytes when their
/// ceiling was last checked.
const TOP_KEPT: &str = "SELECT id, kept_bytes FROM (
        SELECT id, kept_bytes FROM payer_usage WHERE id > $1 AND id <= $2 AND kept_bytes > 0
        ORDER BY kept_bytes DESC, id LIMIT $3
    ) largest
    WHERE (SELECT true FROM subscriptions WHERE id = largest.id)";

/// The payers of spaces, and what they use.
impl Store {
    /// Returns at most 16 of the subscriptions in service that host `space`. Returns none if the
    /// operator references the space.
    #[operation("subscriptions", Read)]
    pub async fn payers(&self, space: &ContentId) -> StoreResult<Vec<SubscriptionMatch>> {
        self.read_intact(PAYERS, &[space]).await
    }

    /// Like [`Store::payers`] and [`Store::recent_usage`] for each of `spaces`, in order and with
    /// one statement. A space is reported as too large if more than 16 subscriptions refer to it,
    /// or if their rows total more than 64 KiB.
    #[operation("subscriptions", Read)]
    pub async fn small_payer_lists(
        &self,
        spaces: &[ContentId],
    ) -> StoreResult<Vec<Bounded<Vec<SpacePayer>>>> {
        let mut lists: HashMap<ContentId, Bounded<Vec<SpacePayer>>> = HashMap::new();
        for row in self.read_all::<Row>(SMALL_PAYER_LISTS, &[&spaces]).await? {
            let space: ContentId = row.get("paid_space")?;
            if !row.get::<bool>("is_small")? {
                lists.insert(space, Bounded::TooLarge);
                continue;
            }
            if row.is_null("id")? {
                continue;
            }

            let now = match self.clock {
                Some(clock) => clock(),
                None => row.get("now")?,
            };
            // Leave out a damaged usage row. It matters only if the payer has limits, and the
            // caller then gets the error from `recent_usage`.
            let usage = if row.is_null("hour")? {
                Some(RecentUsage::default())
            } else {
                decode_usage(&row, now).ok()
            };

            let list = lists.entry(space).or_insert(Bounded::Within(Vec::new()));
            match (SubscriptionMatch::from_row(row), list) {
                (Ok(found), Bounded::Within(payers)) => payers.push(SpacePayer { found, usage }),
                (Ok(_), Bounded::TooLarge) => {}
                (Err(error), _) => tracing::error!(%error, "skipping a damaged row"),
            }
        }

        let lists = in_request_order(spaces, lists).into_iter();
        Ok(lists
            .map(|list| list.unwrap_or(Bounded::Within(Vec::new())))
            .collect())
    }

    /// Returns the bytes of a space's versions and files, whether or not it is hosted.
    #[operation("subscriptions", Read)]
    pub async fn stored_size(&self, space: &ContentId) -> StoreResult<u64> {
        let sql = "SELECT bytes + file_bytes FROM spaces WHERE id = $1";
        Ok(self.read_optional(sql, &[space]).await?.unwrap_or(0))
    }

    /// Returns a payer's usage as recorded by all workers. Recorded usage decays over 30 days, and
    /// the result is its present value.
    #[operation("subscriptions", Read)]
    pub async fn recent_usage(&self, payer: &SubscriptionId) -> StoreResult<RecentUsage> {
        let now = self.now().await?;
        let row = self.read_optional(READ_USAGE, &[payer]).await?;
        row.map_or(Ok(RecentUsage::default()), |row| decode_usage(&row, now))
    }

    /// Returns at most `limit` payers that a limit has slowed or refused at or after the time
    /// `since` (seconds since 1970). The payers are ordered by id, starting after `after`.
    #[operation("subscriptions", Read)]
    pub async fn limited_payers(
        &self,
        since: u64,
        after: Option<SubscriptionId>,
        limit: usize,
    ) -> StoreResult<Vec<(SubscriptionId, LimitHits)>> {
        let after = after.map(|id| id.to_string()).unwrap_or_default();
        let rows: Vec<Row> = self
            .read_all(LIMITED_PAYERS, &[&after, &since, &limit])
            .await?;
        let decode = |row: &Row| Ok((row.get("id")?, decode_hits(row)?));
        rows.iter().map(decode).collect()
    }

    /// Adds to the payers' usage in one transaction, and returns each payer's new total. `added`
    /// must be sorted by payer, so that concurrent transactions lock the payers' rows in the same
    /// order.
    #[operation("subscriptions")]
    pub async fn add_usage(
        &self,
        added: &[(SubscriptionId, RecentUsage)],
    ) -> StoreResult<Vec<RecentUsage>> {
        let now = self.now().await?;
        let mut totals = Vec::new();
        let mut tx = self.begin(TransactionKind::Plain).await?;
        for (payer, added) in added {
            let mut total = decode_usage(&tx.fetch_one(LOCK_USAGE, &[payer]).await?, now)?;
            total.add(added);
            let [egress, writes] = &total.traffic;
            let params: Params = &[
                payer,
                &total.hour,
                &egress[0],
                &egress[1],
                &egress[2],
                &egress[3],
                &writes[0],
                &writes[1],
                &writes[2],
                &writes[3],
                &total.cpu,
                &total.paid_basis,
                &(now * 1_000).saturating_add(total.backlog_ms),
                &total.hits.slowed_at,
                &total.hits.refused_at,
            ];
            tx.execute(WRITE_USAGE, params).await?;
            totals.push(total);
        }
        tx.commit().await?;
        Ok(totals)
    }

    /// Replaces a worker's report of the memory and sockets that its heaviest payers use. Also
    /// deletes the reports of workers that are no longer registered.
    #[operation("cluster")]
    pub async fn report_payer_loads(&self, worker: Holder, loads: &[PayerLoad]) -> StoreResult<()> {
        let mut tx = self.begin(TransactionKind::Plain).await?;
        let sql = "DELETE FROM worker_usage
            WHERE worker = $1 OR worker NOT IN (SELECT id FROM workers)";
        tx.execute(sql, &[&worker]).await?;
        for load in loads {
            let sql = "INSERT INTO worker_usage (worker, id, memory, sockets)
                VALUES ($1, $2, $3, $4)";
            let params: Params = &[&worker, &load.payer, &load.memory, &load.sockets];
            tx.execute(sql, params).await?;
        }
        tx.commit().await
    }

    /// Returns at most `limit` payers that use the most of a resource across the cluster, with the
    /// amounts, largest first.
    pub fn heaviest_payers(
        &self,
        resource: Resource,
        limit: usize,
    ) -> StoreFuture<'_, Vec<(SubscriptionId, u64)>> {
        let op = Operation::new("heaviest_payers", "subscriptions").with_kind(Read);
        Box::pin(async move {
            // A payer's storage is the greater of its billed size and its kept size. A payer that
            // leads by storage therefore leads by one of the two sizes.
            let (whole, paged) = match resource {
                Resource::Storage => (Some(TOP_BILLED), Some(TOP_KEPT)),
                Resource::Memory => (Some(top_current!("memory")), None),
                Resource::Sockets => (Some(top_current!("sockets")), None),
                Resource::Cpu => (None, Some(top_recent!("cpu"))),
                Resource::BucketWrites => (
                    None,
                    Some(top_recent!(
                        "personal_writes + shared_writes + joined_writes + public_writes"
                    )),
                ),
                Resource::Egress => (
                    None,
                    Some(top_recent!(
                        "personal_egress + shared_egress + joined_egress + public_egress"
                    )),
                ),
            };

            let mut top: Vec<(String, u64)> = Vec::new();
            if let Some(sql) = whole {
                top = self.run(op, self.read_all(sql, &[&limit])).await?;
            }
            if let Some(sql) = paged {
                let hour = self.run(op, self.now()).await? / 3_600;
                let mut pages = Pages::<String>::new(self, op, USAGE_PAGE_END);
                while let Some(rows) = pages.read_next(sql, &[&limit, &hour]).await? {
                    top.extend(row::all::<(String, u64)>(rows)?);
                    keep_largest(&mut top, limit);
                }
            }

            let parse = |(id, amount): (String, u64)| match SubscriptionId::parse(&id) {
                Ok(id) => Ok((id, amount)),
                Err(_) => Err(corrupt("a subscription id is malformed")),
            };
            top.into_iter().map(parse).collect()
        })
    }

    /// Deletes the usage rows of payers whose last recorded usage is so old that it no longer
    /// counts. Reads every payer's row.
    pub fn prune_payer_usage(&self) -> StoreFuture<'_, ()> {
        let op = Operation::new("prune_payer_usage", "maintenance");
        Box::pin(async move {
            let now = self.run(op, self.now()).await?;
            let hour = (now / 3_600).saturating_sub(RecentUsage::HOURS);
            let sql =
                "DELETE FROM payer_usage WHERE id > $1 AND id <= $2 AND hour BETWEEN 1 AND $3";
            let pages = Pages::<String>::new(self, op, USAGE_PAGE_END);
            pages.write_all(sql, &[&hour]).await.map(drop)
        })
    }
}

/// Keeps the `limit` payers with the largest amounts, largest first and then by id. A payer that
/// is listed twice keeps its larger amount.
fn keep_largest(payers: &mut Vec<(String, u64)>, limit: usize) {
    payers.sort_unstable_by(|left, right| right.cmp(left));
    payers.dedup_by(|next, kept| next.0 == kept.0);
    payers.reverse();
    payers.sort_by_key(|(_, amount)| Reverse(*amount));
    payers.truncate(limit);
}

/// Decodes the [`usage_columns`], and decays the usage to the time `now`, in seconds since 1970.
fn decode_usage(row: &Row, now: u64) -> StoreResult<RecentUsage> {
    let egress = [
        row.get("personal_egress")?,
        row.get("shared_egress")?,
        row.get("joined_egress")?,
        row.get("public_egress")?,
    ];
    let writes = [
        row.get("personal_writes")?,
        row.get("shared_writes")?,
        row.get("joined_writes")?,
        row.get("public_writes")?,
    ];
    let usage = RecentUsage {
        hour: row.get("hour")?,
        traffic: [egress, writes],
        cpu: row.get("cpu")?,
        paid_basis: row.get("paid_basis")?,
        backlog_ms: row.get::<u64>("backlog_until")?.saturating_sub(now * 1_000),
        hits: decode_hits(row)?,
    };
    Ok(usage.at(now))
}

fn decode_hits(row: &Row) -> StoreResult<LimitHits> {
    Ok(LimitHits {
        slowed_at: row.get("slowed_at")?,
        refused_at: row.get("refused_at")?,
    })
}
