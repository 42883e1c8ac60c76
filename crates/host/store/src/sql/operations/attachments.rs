//! Attaches carry spaces to subscriptions and detaches them.
//!
//! A self-funded space is modelled as a synthetic carry space, [`Subscription::referrer_id`], with
//! a single pass. Callers must have locked the carry spaces and the affected spaces.

use std::collections::HashSet;

use minca_hosting::subscription::{Subscription, SubscriptionId};
use minca_record::content_id::ContentId;
use minca_record::did::Did;

use super::{hosting_state, outbox, passes};
use crate::error::{StoreError, StoreResult};
use crate::model::{ChangeKind, NewSpace};
use crate::sql::dialect::Sql;
use crate::sql::param::Params;
use crate::sql::transaction::Transaction;

/// The key of a self-funded space's row in `passes`. No pass record has this key.
const SELF_FUNDED_PASS: &str = "own";

const INSERT_CARRY_SPACE: &str = "INSERT INTO carry_spaces
        (carry_space, account, is_suspended, read_key, constitution)
    VALUES ($1, $2, EXISTS (SELECT 1 FROM suspensions WHERE kind = 0 AND name = $2), $3, $4)
    ON CONFLICT (carry_space) DO NOTHING";

/// Selects nothing if a subscription other than `$2` has attached the carry space too.
const EXCLUSIVE_SPACES: &str = "SELECT selected.space FROM (
        SELECT $1 AS space UNION SELECT space FROM passes WHERE carry_space = $1
    ) AS selected
    WHERE NOT EXISTS (SELECT 1 FROM subscriptions WHERE carry_space = $1 AND id <> $2)";

/// Deletes a carry space's rows, and retains it and the spaces that its passes retain until `$2`.
/// A withheld space is retained at least until its `keep_until`.
pub(crate) const DETACH: Sql = Sql::PerDatabase {
    postgres: "WITH ended AS (
            DELETE FROM passes WHERE carry_space = $1 RETURNING space, key, is_waiting, keep_until
        ), dequeued AS (
            DELETE FROM changed_passes WHERE carry_space = $1
        ), unlinked AS (
            DELETE FROM hosted_links WHERE carry_space = $1
        ), detached AS (
            DELETE FROM carry_spaces WHERE carry_space = $1 RETURNING carry_space
        )
        UPDATE spaces s SET retain_until = greatest(s.retain_until, $2, released.keep_until),
            pass_key = coalesce(nullif(released.key, $3), s.pass_key)
        FROM (
            SELECT space, key, keep_until FROM ended WHERE NOT is_waiting OR keep_until IS NOT NULL
            UNION SELECT carry_space, NULL, NULL FROM detached
        ) AS released (id, key, keep_until)
        WHERE s.id = released.id",
    sqlite: "UPDATE spaces SET retain_until = max(coalesce(retain_until, 0), $2, coalesce(
                (SELECT keep_until FROM passes INDEXED BY passes_by_space
                 WHERE space = spaces.id AND carry_space = $1),
                0
            )),
            pass_key = coalesce(
                (SELECT nullif(key, $3) FROM passes INDEXED BY passes_by_space
                 WHERE space = spaces.id AND carry_space = $1),
                pass_key
            )
        WHERE id IN (
            SELECT carry_space FROM carry_spaces WHERE carry_space = $1
            UNION ALL
            SELECT space FROM passes WHERE carry_space = $1 AND (NOT is_waiting OR keep_until IS NOT NULL)
        );
        DELETE FROM passes WHERE carry_space = $1;
        DELETE FROM changed_passes WHERE carry_space = $1;
        DELETE FROM hosted_links WHERE carry_space = $1;
        DELETE FROM carry_spaces WHERE carry_space = $1",
};

/// Hosts `space`, which is the subscription's carry space or its self-funded space. With
/// `needs_restore`, a space that has no row yet is scheduled for restore.
///
/// # Errors
/// [`StoreError::NotHosted`] if `space` is missing or wrong and the carry space is not attached
/// yet.
pub(super) async fn attach(
    tx: &mut Transaction<'_>,
    subscription: &Subscription,
    space: Option<&NewSpace>,
    needs_restore: bool,
    locked: &HashSet<ContentId>,
) -> StoreResult<()> {
    let Some(referrer) = subscription.referrer_id() else {
        return Ok(());
    };
    let id = match (&subscription.carry, space) {
        (Some(carry), Some(space)) if carry.space == space.space => {
            let params: Params = &[
                &carry.space,
                &carry.account,
                &space.read_key,
                &space.constitution,
            ];
            tx.execute(INSERT_CARRY_SPACE, params).await?;
            space.space
        }
        (None, Some(space)) => {
            // The synthetic carry space has no account, so no account's suspension affects it.
            let (account, read_key, constitution) = ("", None::<Did>, Vec::<u8>::new());
            tx.execute(
                INSERT_CARRY_SPACE,
                &[&referrer, &account, &read_key, &constitution],
            )
            .await?;
            passes::upsert(tx, &referrer, SELF_FUNDED_PASS, space, false).await?;
            space.space
        }
        _ => {
            let sql = "SELECT EXISTS (SELECT 1 FROM carry_spaces WHERE carry_space = $1)";
            let is_attached: bool = tx.fetch_one(sql, &[&referrer]).await?;
            return is_attached.then_some(()).ok_or(StoreError::NotHosted);
        }
    };
    if needs_restore && !locked.contains(&id) {
        hosting_state::create_rows(tx, &[id], true).await?;
    }
    hosting_state::recompute(tx, &[id], locked).await?;
    if subscription.carry.is_some() {
        // A new invite may open passes that the previous one did not.
        passes::queue_all(tx, id).await?;
        outbox::enqueue(tx, &[id], ChangeKind::Hosting).await?;
    }
    Ok(())
}

/// A carry space that is about to lose its last subscription.
pub(super) struct Detachment {
    subscription: SubscriptionId,
    carry_space: ContentId,
    /// The carry space and the spaces of its passes. The caller must lock them.
    pub(super) spaces: Vec<ContentId>,
}

impl Detachment {
    /// `None` if another subscription has attached the carry space too.
    pub(super) async fn prepare(
        tx: &mut Transaction<'_>,
        subscription: SubscriptionId,
        carry_space: ContentId,
    ) -> StoreResult<Option<Detachment>> {
        let spaces: Vec<ContentId> = tx
            .fetch_all(EXCLUSIVE_SPACES, &[&carry_space, &subscription])
            .await?;
        Ok((!spaces.is_empty()).then_some(Detachment {
            subscription,
            carry_space,
            spaces,
        }))
    }

    /// Removes the references. The spaces are retained until `delete_at`.
    pub(super) async fn apply(
        self,
        tx: &mut Transaction<'_>,
        delete_at: u64,
        locked: &HashSet<ContentId>,
    ) -> StoreResult<()> {
        tx.execute(DETACH, &[&self.carry_space, &delete_at, &SELF_FUNDED_PASS])
            .await?;
        hosting_state::recompute(tx, &self.spaces, locked).await?;
        outbox::tag_detached(tx, &self.spaces, &self.subscription).await
    }
}
