//! Storage usage and quota state of carry spaces (08 §17.1).

use std::collections::BTreeMap;

use billing::usage::{PassChange, PassState, RequestedSpace};
use minca_hosting::retention::{Cause, Ending};
use minca_hosting::status::QuotaNotice;
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use store_macros::operation;

use super::{hosting_state, passes, reviews};
use crate::error::{StoreResult, corrupt};
use crate::model::Usage;
use crate::sql::Store;
use crate::sql::param::{Params, column};
use crate::sql::row::Row;

/// Selects the size and state of each pass of the carry space `$1`. `self_funded_until` is the time
/// from which a self-funded space's own subscription is unpaid, or 0 if the space is not
/// self-funded. Its formula must match `Subscription::unpaid_from`.
pub(crate) const PASS_USAGE: &str = "SELECT p.pass, p.space,
        greatest(
            coalesce(s.bytes + s.file_bytes - s.outsider_bytes, 0),
            CASE WHEN s.is_hosted THEN 0 ELSE coalesce(p.withheld_bytes, 0) END
        ) AS bytes,
        p.is_waiting, p.withheld_bytes IS NOT NULL AS is_withheld, p.ended_at,
        coalesce((SELECT is_stopped FROM shared_space_limits WHERE space = p.space), false)
            AS is_stopped,
        coalesce((
            SELECT greatest(u.paid_until + 1, u.depleted_at)
            FROM passes o /*sqlite INDEXED BY passes_self_funded*/
            INNER JOIN subscriptions u ON u.carry_space = o.carry_space
            WHERE o.space = p.space AND o.key = 'own' AND o.carry_space <> $1 AND NOT u.is_ended
            LIMIT 1
        ), 0) AS self_funded_until,
        p.end_cause,
        coalesce(
            (SELECT is_removed FROM readers r WHERE r.space = p.space
                AND r.did = (SELECT account FROM carry_spaces WHERE carry_space = $1)),
            (SELECT is_removed FROM readers r WHERE r.space = p.space AND r.did = p.reader_key),
            false
        ) AS is_removed,
        coalesce((SELECT true FROM decisions WHERE suspended_space = p.space), false) AS is_suspended,
        CASE WHEN s.deleting_since IS NULL THEN s.offline_since END AS offline_since, p.is_withdrawn
    FROM passes p LEFT JOIN spaces s ON s.id = p.space
    WHERE p.carry_space = $1";

/// Selects the size of the carry space `$1` itself, and the dates of its account's quota notice.
pub(crate) const CARRY_SPACE: &str =
    "SELECT coalesce(s.bytes + s.file_bytes, 0) AS bytes, n.since, n.until
    FROM carry_spaces c LEFT JOIN spaces s ON s.id = c.carry_space
    LEFT JOIN quota_notices n ON n.account = c.account
    WHERE c.carry_space = $1";

const SET_QUOTA_REACHED_AT: &str = "UPDATE carry_spaces
    SET quota_reached_at = CASE WHEN $2 THEN coalesce(quota_reached_at, $3) END
    WHERE carry_space = $1 RETURNING quota_reached_at";

/// The spaces of the passes that [`ADMIT_PASSES`] changes.
pub(crate) const AFFECTED_SPACES: &str = "SELECT space FROM passes
    WHERE carry_space = $1 AND is_waiting AND withheld_bytes IS NULL AND NOT (space = ANY ($2))";

pub(crate) const ADMIT_PASSES: &str = "UPDATE passes SET is_waiting = false
    WHERE carry_space = $1 AND is_waiting AND withheld_bytes IS NULL AND NOT (space = ANY ($2))";

// The next statements implement the variants of `PassChange`. Each statement changes a pass only if
// the pass is in the state that the change starts from.

pub(crate) const WITHHOLD: &str =
    "UPDATE passes SET is_waiting = true, withheld_bytes = $3, ended_at = $4, end_cause = $5
    WHERE carry_space = $1 AND space = $2 AND NOT is_waiting";

/// Makes the pass for the space `$2` in the carry space `$1` stop retaining that space. If the
/// account has deleted the pass, the first statement removes its row. For any other pass, the
/// second statement keeps the row and clears its `ended_at`.
const RELEASE: [&str; 2] = [
    "DELETE FROM passes WHERE carry_space = $1 AND space = $2 AND is_withdrawn
    RETURNING key",
    "UPDATE passes SET ended_at = NULL
    WHERE carry_space = $1 AND space = $2 AND ended_at IS NOT NULL RETURNING key",
];

const RESUME: &str = "UPDATE passes
    SET is_waiting = false, withheld_bytes = NULL, ended_at = NULL, end_cause = NULL
    WHERE carry_space = $1 AND space = $2 AND end_cause IS NOT NULL AND NOT is_withdrawn";

const RENEW_NOTICE: &str = "INSERT INTO quota_notices (account, since, until, clears_at)
    VALUES ($1, $2, $3, $4)
    ON CONFLICT (account) DO UPDATE SET clears_at = $4 WHERE quota_notices.clears_at < $4";

/// The storage usage and quota state of carry spaces (08 §17.1).
impl Store {
    /// Returns the usage of a carry space, from the counters that commits maintain.
    #[operation("subscriptions")]
    pub async fn usage(&self, carry_space: &ContentId) -> StoreResult<Usage> {
        let Some(own) = self
            .read_optional::<Row>(CARRY_SPACE, &[carry_space])
            .await?
        else {
            return Ok(Usage::default());
        };

        let mut by_position: BTreeMap<i64, RequestedSpace> = BTreeMap::new();
        let mut withdrawn = Vec::new();
        for row in self.read_all::<Row>(PASS_USAGE, &[carry_space]).await? {
            let cause = row.get::<Option<&str>>("end_cause")?.map(|name| {
                Cause::parse(name).ok_or_else(|| corrupt("a pass ended for an unknown cause"))
            });
            let retained = Option::zip(cause.transpose()?, row.get("ended_at")?);
            if let (Some((_, at)), true) = (retained, row.get("is_withdrawn")?) {
                withdrawn.push((row.get("space")?, at));
                continue;
            }

            let state = match (row.get("is_waiting")?, row.get("is_withheld")?) {
                (_, true) => PassState::Withheld {
                    retained: retained.map(|(cause, at)| Ending { cause, at }),
                },
                (true, false) => PassState::Waiting,
                (false, false) => PassState::Hosted,
            };
            let requested = RequestedSpace {
                space: row.get("space")?,
                bytes: row.get("bytes")?,
                state,
                is_stopped: row.get("is_stopped")?,
                is_removed: row.get("is_removed")?,
                is_suspended: row.get("is_suspended")?,
                self_funded_until: row.get("self_funded_until")?,
                offline_since: row.get("offline_since")?,
            };
            by_position.insert(row.get("pass")?, requested);
        }

        let dates = Option::zip(own.get("since")?, own.get("until")?);
        Ok(Usage {
            carry_space_bytes: own.get("bytes")?,
            passed: by_position.into_values().collect(),
            withdrawn,
            notice: dates.map(|(since, until)| QuotaNotice { since, until }),
        })
    }

    /// Lets the passes of a carry space that are waiting for quota host their spaces. The passes
    /// for the spaces in `waiting` continue to wait, and withheld passes stay withheld.
    #[operation("subscriptions")]
    pub async fn admit_passes(
        &self,
        carry_space: &ContentId,
        waiting: &[ContentId],
    ) -> StoreResult<()> {
        let mut tx = self.begin_hosting().await?;
        tx.lock_carry_spaces(&[*carry_space]).await?;
        let params: Params = &[carry_space, &waiting];
        let affected: Vec<ContentId> = tx.fetch_all(AFFECTED_SPACES, params).await?;
        if !affected.is_empty() {
            let locked = tx.lock_spaces(&affected).await?;
            tx.execute(ADMIT_PASSES, params).await?;
            hosting_state::recompute(&mut tx, &affected, &locked).await?;
        }
        tx.commit().await
    }

    /// Applies `changes` to the carry space's passes, each identified by its space, and requests
    /// another review. A change withholds a pass, lets a withheld pass host its space again, or
    /// releases a pass so that it stops retaining its space. A space that loses its last reference
    /// may be deleted from `delete_at` (seconds since 1970).
    #[operation("subscriptions")]
    pub async fn change_passes(
        &self,
        carry_space: &ContentId,
        changes: &[(ContentId, PassChange)],
        delete_at: u64,
    ) -> StoreResult<()> {
        let mut tx = self.begin_hosting().await?;
        tx.lock_carry_spaces(&[*carry_space]).await?;
        let affected = column(changes, |(space, _)| *space);
        let locked = tx.lock_spaces(&affected).await?;

        for (space, change) in changes {
            match *change {
                PassChange::Withhold { bytes, ending } => {
                    let cause = ending.cause.as_str();
                    let params: Params = &[carry_space, space, &bytes, &ending.at, &cause];
                    tx.execute(WITHHOLD, params).await?;
                }
                PassChange::Resume => {
                    tx.execute(RESUME, &[carry_space, space]).await?;
                }
                PassChange::Release => {
                    for sql in RELEASE {
                        let key: Option<String> =
                            tx.fetch_optional(sql, &[carry_space, space]).await?;
                        if let Some(key) = key {
                            tx.execute(passes::RETAIN_SPACE, &[space, &delete_at, &key])
                                .await?;
                        }
                    }
                }
            }
        }

        hosting_state::recompute(&mut tx, &affected, &locked).await?;
        // Request another review, because a space that is hosted again counts toward the quota
        // with its actual size, and no longer with the size recorded when it was withheld.
        reviews::request(&mut tx, None, Some(carry_space)).await?;
        tx.commit().await
    }

    /// Stores an account's quota notice unless the account already has one. The stored notice is
    /// kept until at least `clears_at` (seconds since 1970).
    #[operation("subscriptions")]
    pub async fn renew_quota_notice(
        &self,
        account: &Did,
        notice: QuotaNotice,
        clears_at: u64,
    ) -> StoreResult<()> {
        let params: Params = &[account, &notice.since, &notice.until, &clears_at];
        let tx = self.begin_hosting().await?;
        tx.execute_and_commit(RENEW_NOTICE, params).await.map(drop)
    }

    /// Records whether a carry space is at its quota at `now`. Returns the time since which the
    /// carry space has been at its quota, or `None` if it is not. Times are in seconds since 1970.
    #[operation("subscriptions")]
    pub async fn track_quota_reached(
        &self,
        carry_space: &ContentId,
        is_full: bool,
        now: u64,
    ) -> StoreResult<Option<u64>> {
        let sql = "SELECT quota_reached_at FROM carry_spaces WHERE carry_space = $1";
        let mut row: Option<Option<u64>> = self.read_optional(sql, &[carry_space]).await?;
        if row.is_some_and(|since| since.is_some() != is_full) {
            let params: Params = &[carry_space, &is_full, &now];
            row = self
                .write_returning(SET_QUOTA_REACHED_AT, params)
                .await?
                .pop();
        }
        Ok(row.flatten())
    }
}
