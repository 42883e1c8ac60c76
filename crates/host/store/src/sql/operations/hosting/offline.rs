//! The time that stored spaces were offline, and its payment (08 §18).

use billing::ledger::Posting;
use billing::usage::OfflineSpace;
use minca_hosting::subscription::SubscriptionId;
use minca_record::content_id::ContentId;
use store_macros::operation;

use super::ledger;
use crate::error::{StoreResult, corrupt};
use crate::sql::Store;
use crate::sql::param::{Params, column};
use crate::sql::row::Row;
use crate::sql::states::pass_retains_space;

/// A payment for time offline also covers this many seconds after the payment, during which the
/// spaces go online again.
const PREPAID_SECONDS: u64 = 5 * 60;

/// The most outages of the host that are recorded. Only outages of over an hour are recorded, so
/// this many of them span more than 41 days. That covers the month or so for which an offline space
/// is retained.
const MAX_OUTAGES: usize = 1_000;

/// Selects the spaces that went offline at or before the time `$2`, among the space `$1` and the
/// spaces of its passes. `excused_until` and `charged_until` are the latest such times of all the
/// subscriptions that retain the space.
///
/// `is_new` says whether the space is new to the account. A space is new if no pass of the account
/// has hosted it, and no subscription of this carry space was its last payer. A pass counts as
/// having hosted its space if it hosts or retains the space now, or if a limit withheld it. The
/// check trusts passes because only the account itself can write one. It does not trust a
/// subscription that merely names the account, because anyone can create such a subscription.
pub(crate) const OFFLINE: &str = concat!(
    "SELECT s.id, s.bytes + s.file_bytes - s.outsider_bytes AS bytes,
        s.offline_since, coalesce(s.retain_until, 0) AS retain_until,
        coalesce((SELECT max(u.excused_until) FROM subscriptions u WHERE u.carry_space IN (
            SELECT s.id UNION ALL SELECT carry_space FROM passes
            WHERE space = s.id AND ",
    pass_retains_space!(),
    ")), 0) AS excused_until,
        coalesce((SELECT max(u.charged_until) FROM subscriptions u WHERE u.carry_space IN (
            SELECT s.id UNION ALL SELECT carry_space FROM passes
            WHERE space = s.id AND ",
    pass_retains_space!(),
    ")), 0) AS charged_until,
        NOT selected.is_waiting AS is_paused,
        selected.is_waiting AND (selected.was_removed OR (
            (SELECT true FROM subscriptions WHERE id = s.last_payer AND carry_space = $1) IS NULL
            AND (
                SELECT true FROM carry_spaces c
                WHERE c.account = (SELECT account FROM carry_spaces WHERE carry_space = $1) AND (
                    SELECT NOT is_waiting OR ended_at IS NOT NULL
                        OR end_cause NOT IN ('passDeleted', 'removed')
                    FROM passes WHERE carry_space = c.carry_space AND key = selected.key
                ) LIMIT 1
            ) IS NULL
        )) AS is_new
    FROM (
        SELECT $1 AS space, '' AS key, false AS is_waiting, false AS was_removed
        UNION ALL
        SELECT space, key, is_waiting, coalesce(end_cause, '') = 'removed' FROM passes
        WHERE carry_space = $1 AND NOT is_withdrawn
    ) AS selected INNER JOIN spaces s ON s.id = selected.space
    WHERE s.offline_since <= $2 AND s.deleting_since IS NULL"
);

const MARK_PAID: &str =
    "UPDATE spaces SET offline_since = $3 WHERE id = ANY ($1) AND offline_since <= $2";

/// The time for which spaces were offline, and its payment. Times are in seconds since 1970.
impl Store {
    /// Returns the spaces that have unpaid time offline at `now`. The candidates are `space` and,
    /// if it is a carry space, the spaces of its passes.
    #[operation("subscriptions")]
    pub async fn offline_spaces(
        &self,
        space: &ContentId,
        now: u64,
    ) -> StoreResult<Vec<OfflineSpace>> {
        let rows: Vec<Row> = self.read_all(OFFLINE, &[space, &now]).await?;
        if rows.is_empty() {
            return Ok(Vec::new());
        }
        let outages = self.outages().await?;
        let decode = |row: Row| {
            let since = row
                .get::<u64>("offline_since")?
                .max(row.get("excused_until")?);
            let overlap = |&(start, end): &(u64, u64)| end.saturating_sub(since.max(start));
            Ok(OfflineSpace {
                space: row.get("id")?,
                bytes: row.get("bytes")?,
                offline_at: row.get("offline_since")?,
                since: since + outages.iter().map(overlap).sum::<u64>(),
                until: row
                    .get::<u64>("retain_until")?
                    .max(row.get("charged_until")?),
                is_paused: row.get("is_paused")?,
                is_new: row.get("is_new")?,
            })
        };
        rows.into_iter().map(decode).collect()
    }

    /// Records that the host was down from `start` to `end` (seconds since 1970). An outage does
    /// not count toward any space's time offline. The new outage replaces whatever is recorded from
    /// `start` on, so the call is safe to repeat, and it corrects a false outage that a clock jump
    /// caused. Only the leader may call this method.
    #[operation("maintenance")]
    pub async fn record_outage(&self, start: u64, end: u64) -> StoreResult<()> {
        let earlier = self
            .outages()
            .await?
            .into_iter()
            .filter(|(earlier_start, _)| *earlier_start < start);
        let mut outages: Vec<_> = earlier
            .map(|(earlier_start, earlier_end)| (earlier_start, earlier_end.min(start)))
            .collect();
        outages.push((start, end));
        let json = serde_json::json!(outages[outages.len().saturating_sub(MAX_OUTAGES)..]);
        let sql = "INSERT INTO host_properties (name, value) VALUES ('outages', $1)
            ON CONFLICT (name) DO UPDATE SET value = excluded.value";
        let mut tx = self.begin_hosting().await?;
        tx.execute(sql, &[&json.to_string()]).await?;
        tx.commit().await
    }

    /// The start and the end of each recorded outage, in order.
    async fn outages(&self) -> StoreResult<Vec<(u64, u64)>> {
        let sql = "SELECT value FROM host_properties WHERE name = 'outages'";
        let json: Option<String> = self.read_optional(sql, &[]).await?;
        serde_json::from_str(json.as_deref().unwrap_or("[]"))
            .map_err(|_| corrupt("the list of outages is malformed"))
    }

    /// Atomically marks the time offline of `spaces` as paid, and appends to the ledger of the
    /// subscription `id` those `postings` whose keys it lacks. Returns false, and changes nothing,
    /// if one of the spaces was paid for or hosted again after the caller read `spaces`.
    #[operation("subscriptions")]
    pub async fn pay_offline_time(
        &self,
        id: &SubscriptionId,
        postings: &[Posting],
        spaces: &[OfflineSpace],
        now: u64,
    ) -> StoreResult<bool> {
        let mut tx = self.begin_hosting().await?;
        let mut state = None;
        if !postings.is_empty() {
            state = Some(ledger::append(&mut tx, id, None, postings, now).await?.0);
        }
        let ids = column(spaces, |offline| offline.space);
        tx.lock_spaces(&ids).await?;
        let params: Params = &[&ids, &now, &(now + PREPAID_SECONDS)];
        if tx.execute(MARK_PAID, params).await? != ids.len() as u64 {
            return tx.roll_back().await.map(|()| false);
        }
        match state {
            Some(state) => ledger::save_and_commit(tx, id, &state).await?,
            None => tx.commit().await?,
        }
        Ok(true)
    }
}
