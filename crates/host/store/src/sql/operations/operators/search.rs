//! Finds subscriptions by id, account, space and state.
//!
//! The filters by state must match `Subscription::state`. The statements `ALL_OR_ACTIVE` and
//! `UNPAID` share these parameters: `$1` and `$2` are the bounds of the id, `$3` is the row limit,
//! `$4` is the current time, `$5` is when the host began to charge, and `$6` is whether accounts
//! have a free tier.

use billing::policy::Policy;
use minca_hosting::subscription::{State, SubscriptionId};
use minca_record::content_id::ContentId;

use crate::error::{StoreFuture, StoreResult};
use crate::middleware::Operation;
use crate::model::{SubscriptionMatch, SubscriptionSearch};
use crate::sql::Store;
use crate::sql::operations::hosting::subscription_row::select_subscriptions;
use crate::sql::operations::hosting::subscriptions::BY_ID;
use crate::sql::param::Params;

/// Selects a page of all subscriptions if `$7` is true, and otherwise of the active ones. The
/// statement scans the subscriptions in id order and skips the inactive ones. It skips few, because
/// the sweep deletes lapsed subscriptions, so it fills a page quickly.
pub(crate) const ALL_OR_ACTIVE: &str = select_subscriptions!(where
    "id > $1 AND id < $2 AND ($7 OR ($6 AND id < 'space:') OR depleted_at > $4
        OR greatest(paid_until, CASE WHEN id < 'space:' AND created_at < $8 THEN $8
            WHEN created_at < $5 THEN $5 ELSE 0 END) >= $4)
    ORDER BY id LIMIT $3"
);

/// Selects the subscriptions in their grace period if `$7` is true, and otherwise the lapsed ones.
/// A subscription is still in grace if it was paid until `$9` or later. The statement should read
/// only the unpaid part of the index `subscriptions_by_end`. It uses `id || ''` instead of `id`, so
/// that the planner cannot scan the primary key instead.
pub(crate) const UNPAID: &str = "SELECT id
    FROM subscriptions /*sqlite INDEXED BY subscriptions_by_end*/
    WHERE substr(id, 1, 1) IN ('s', CASE WHEN $6 THEN 's' ELSE 'd' END)
        AND greatest(paid_until, depleted_at) <= $4 AND id || '' > $1 AND id || '' < $2
        AND greatest(paid_until, CASE WHEN id < 'space:' AND created_at < $8 THEN $8
            WHEN created_at < $5 THEN $5 ELSE 0 END) < $4
        AND $7 = (lapses_at > $4
            OR greatest(paid_until, CASE WHEN id < 'space:' AND created_at < $8 THEN $8
            WHEN created_at < $5 THEN $5 ELSE 0 END) >= $9)
    ORDER BY id || '' LIMIT $3";

/// Selects the ids of the subscription `$1`, of the subscriptions of the account `$1`, and of the
/// subscriptions that reference the space `$2`. An id may repeat.
pub(crate) const RELATED: &str = "SELECT id FROM subscriptions WHERE id = $1
    UNION ALL
    SELECT s.id FROM carry_spaces c INNER JOIN subscriptions s ON s.carry_space = c.carry_space
    WHERE c.account = $1
    UNION ALL
    SELECT id FROM subscriptions WHERE carry_space = $2
    UNION ALL
    SELECT s.id FROM passes p INNER JOIN subscriptions s ON s.carry_space = p.carry_space
    WHERE p.space = $2";

/// Searches subscriptions by index.
impl Store {
    /// Returns at most `limit` matches, ordered by id. `now` is in seconds since 1970.
    pub fn search_subscriptions<'a>(
        &'a self,
        search: &'a SubscriptionSearch<'a>,
        policy: &'a Policy,
        now: u64,
        limit: usize,
    ) -> StoreFuture<'a, Vec<SubscriptionMatch>> {
        let op = Operation::new("search_subscriptions", "subscriptions");
        self.run(op, async move {
            let is_unpaid = search.state.is_some_and(|state| state != State::Active);
            // Two searches can match nothing: one for text with a NUL, which Postgres would reject
            // with an error, and one for unpaid subscriptions on a host that charges nobody.
            if search.text.contains('\0') || (is_unpaid && policy.is_free) {
                return Ok(Vec::new());
            }

            let prefix = id_prefix(search.text);
            let after = search.after.map(|id| id.to_string()).unwrap_or_default();
            let start = after.as_str().max(&prefix);
            let end = format!("{prefix}~");
            let flag = match search.state {
                None | Some(State::Grace) => true,
                Some(_) => policy.is_free,
            };
            // A subscription that was never paid has a `paid_until` of 0, and gets no grace period.
            // `max(1)` keeps that 0 below the earliest `paid_until` that is still in grace.
            let grace_from = now.saturating_sub(policy.grace_seconds).max(1);
            let params: Params = &[
                &start,
                &end,
                &limit,
                &now,
                &policy.charges_since,
                &policy.free_tier.is_some(),
                &flag,
                &policy.charges_accounts_since(),
                &grace_from,
            ];

            let ids = match SubscriptionId::parse(&prefix) {
                Ok(id) => self.related_subscriptions(id, &after).await?,
                Err(_) if is_unpaid => self.read_all(UNPAID, params).await?,
                Err(_) => return self.read_intact(ALL_OR_ACTIVE, params).await,
            };

            let mut ids = ids.iter();
            let mut found = Vec::new();
            while found.len() < limit
                && let Some(id) = ids.next()
            {
                let row: Option<SubscriptionMatch> = self.read_optional(BY_ID, &[id]).await?;
                let matches = |row: &SubscriptionMatch| {
                    search
                        .state
                        .is_none_or(|state| state == row.subscription.state(policy, now))
                };
                found.extend(row.filter(matches));
            }
            Ok(found)
        })
    }
}

impl Store {
    /// Returns the ids that [`RELATED`] selects for `id`: the subscriptions of that account, or
    /// those that reference that space. The ids are sorted, and only those after `after` are
    /// included.
    async fn related_subscriptions(
        &self,
        id: SubscriptionId,
        after: &str,
    ) -> StoreResult<Vec<String>> {
        let space: Option<ContentId> = match id {
            SubscriptionId::Space(space) => Some(space),
            SubscriptionId::Account(_) => None,
        };
        let mut ids: Vec<String> = self.read_all(RELATED, &[&id, &space]).await?;
        ids.retain(|id| id.as_str() > after);
        ids.sort();
        ids.dedup();
        Ok(ids)
    }
}

/// Turns a search text into the prefix of a subscription id, by adding `did:key:` or `space:` if
/// the text has neither. The first letter decides which is added: the key in a DID starts with `z`,
/// and no space id does.
fn id_prefix(text: &str) -> String {
    match text.chars().next() {
        None | Some('d' | 's') => text.to_owned(),
        Some('z') => format!("did:key:{text}"),
        Some(_) => format!("space:{text}"),
    }
}
