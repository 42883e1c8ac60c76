//! Attaches carry spaces to subscriptions, pauses them and detaches them. A carry space is *paused*
//! while none of its subscriptions is in service, or while its account is suspended. It then hosts
//! nothing, but its spaces are retained.
//!
//! During a restore, a suspension is *pending* until its carry space is paused. The pause must wait
//! until the passes are known, because only they show which restored spaces belong to the account.
//!
//! A self-funded space is modelled as a synthetic carry space, [`Subscription::referrer_id`], with
//! a single pass. Callers must have locked the carry spaces and the affected spaces.

use std::collections::{BTreeSet, HashSet};

use billing::subscription::Subscription;
use minca_hosting::subscription::SubscriptionId;
use minca_record::content_id::ContentId;
use minca_record::did::Did;

use super::hosting_state::{self, InitialContents};
use super::passes::{self, QuotaWait};
use crate::error::{StoreError, StoreResult};
use crate::model::{ChangeKind, NewSpace};
use crate::sql::dialect::Sql;
use crate::sql::operations::cluster::outbox;
use crate::sql::param::Params;
use crate::sql::row::Row;
use crate::sql::states::{decision_is, pass_retains_space};
use crate::sql::transaction::Transaction;

/// The key of the row in `passes` through which a self-funded space's own subscription hosts the
/// space. No real pass has this record key, so the two cannot be confused.
const SELF_FUNDED_PASS: &str = "own";

/// Inserts a carry space unless it is already attached. If its account is suspended, the carry
/// space starts paused, so that it hosts nothing. During a restore, however, the carry space starts
/// unpaused, because the restore must read its passes and can read them only from a hosted carry
/// space (see [`PauseChange::prepare`]). The same holds while a subscription is deferred, because
/// that subscription is merged after the restore has ended.
const INSERT_CARRY_SPACE: &str = concat!(
    "INSERT INTO carry_spaces
        (carry_space, account, is_paused, read_key, constitution)
    VALUES ($1, $2, EXISTS (SELECT 1 FROM decisions WHERE ",
    decision_is!(AccountSuspension),
    " AND name = $2)
        AND NOT EXISTS (SELECT 1 FROM host_properties WHERE name = 'restoring')
        AND NOT EXISTS (
            SELECT 1 FROM deferred_records WHERE key > 'subscription/' AND key < 'subscription0'
        ), $3, $4)
    ON CONFLICT (carry_space) DO NOTHING"
);

/// Selects the carry space `$1` and the spaces of its passes. Selects nothing if a subscription
/// other than `$2` has attached the carry space too.
const EXCLUSIVE_SPACES: &str = "SELECT selected.space FROM (
        SELECT $1 AS space UNION SELECT space FROM passes WHERE carry_space = $1
    ) AS selected
    WHERE NOT EXISTS (SELECT 1 FROM subscriptions WHERE carry_space = $1 AND id <> $2)";

/// Deletes the attachment of the carry space `$1`, with its passes, queued changes and hosted
/// links. The carry space itself, and the spaces that its passes hosted or retained, are then
/// retained until at least the time `$2`.
pub(crate) const DETACH: Sql = Sql::PerDatabase {
    postgres: "WITH ended AS (
            DELETE FROM passes WHERE carry_space = $1 RETURNING space, key, is_waiting, ended_at
        ), dequeued AS (
            DELETE FROM changed_passes WHERE carry_space = $1
        ), unlinked AS (
            DELETE FROM hosted_links WHERE carry_space = $1
        ), detached AS (
            DELETE FROM carry_spaces WHERE carry_space = $1 RETURNING carry_space
        )
        UPDATE spaces s SET retain_until = greatest(s.retain_until, $2),
            pass_key = coalesce(nullif(released.key, $3), s.pass_key)
        FROM (
            SELECT space, key FROM ended WHERE NOT is_waiting OR ended_at IS NOT NULL
            UNION SELECT carry_space, NULL FROM detached
        ) AS released (id, key)
        WHERE s.id = released.id",
    sqlite: concat!(
        "UPDATE spaces SET retain_until = max(coalesce(retain_until, 0), $2),
            pass_key = coalesce(
                (SELECT nullif(key, $3) FROM passes INDEXED BY passes_by_space
                 WHERE space = spaces.id AND carry_space = $1),
                pass_key
            )
        WHERE id IN (
            SELECT carry_space FROM carry_spaces WHERE carry_space = $1
            UNION ALL
            SELECT space FROM passes WHERE carry_space = $1 AND ",
        pass_retains_space!(),
        ");
        DELETE FROM passes WHERE carry_space = $1;
        DELETE FROM changed_passes WHERE carry_space = $1;
        DELETE FROM hosted_links WHERE carry_space = $1;
        DELETE FROM carry_spaces WHERE carry_space = $1"
    ),
};

/// Selects four flags that decide whether the carry space `$1` must be paused (host nothing):
/// whether it is paused now, whether a subscription other than `$2` has attached it and is in
/// service, whether its account is suspended, and whether a restore is in progress. For this carry
/// space, a restore also lasts while its unread passes may reference unclaimed spaces.
pub(crate) const PAUSE_INPUTS: &str = concat!(
    "SELECT c.is_paused,
        EXISTS (SELECT 1 FROM subscriptions WHERE carry_space = $1 AND id <> $2 AND NOT is_ended),
        EXISTS (SELECT 1 FROM decisions WHERE ",
    decision_is!(AccountSuspension),
    " AND name = c.account),
        EXISTS (SELECT 1 FROM host_properties WHERE name = 'restoring') OR (
            EXISTS (SELECT 1 FROM spaces WHERE is_unclaimed) AND (
                EXISTS (SELECT 1 FROM spaces WHERE id = $1 AND restore_priority IS NOT NULL)
                OR EXISTS (SELECT 1 FROM changed_passes WHERE carry_space = $1)
            )
        )
    FROM carry_spaces c WHERE c.carry_space = $1"
);

/// An SQL condition that is true if a suspension requires the carry space `c` to be paused. Either
/// its account is suspended, or one of its subscriptions is suspended and no other is in service.
macro_rules! is_suspended {
    () => {
        concat!(
            "(EXISTS (SELECT 1 FROM decisions WHERE ",
            $crate::sql::states::decision_is!(AccountSuspension),
            " AND name = c.account) OR (
                EXISTS (
                    SELECT 1 FROM subscriptions u WHERE u.carry_space = c.carry_space
                        AND (SELECT true FROM decisions WHERE ",
            $crate::sql::states::decision_is!(SubscriptionSuspension),
            " AND name = u.id)
                ) AND NOT EXISTS (
                    SELECT 1 FROM subscriptions u WHERE u.carry_space = c.carry_space AND NOT u.is_ended
                )
            ))"
        )
    };
}
pub(super) use is_suspended;

/// Selects a row if the carry space `$1` has a pending suspension. The row says whether the carry
/// space's passes are known, which means that the carry space is restored and no pass is queued.
pub(crate) const PENDING_SUSPENSION: &str = concat!(
    "SELECT NOT EXISTS (SELECT 1 FROM spaces WHERE id = $1 AND restore_priority IS NOT NULL)
        AND NOT EXISTS (SELECT 1 FROM changed_passes WHERE carry_space = $1)
    FROM carry_spaces c WHERE c.carry_space = $1 AND NOT c.is_paused AND ",
    is_suspended!()
);

/// Selects the decision id and the carry space of each pending suspension. The statement starts
/// from the suspensions, so its cost does not grow with the number of accounts.
pub(crate) const PENDING_SUSPENSIONS: &str = concat!(
    "SELECT d.id, c.carry_space FROM decisions d INNER JOIN carry_spaces c ON c.account = d.name
    WHERE (EXISTS (SELECT 1 FROM host_properties WHERE name = 'restoring')
            OR EXISTS (SELECT 1 FROM spaces WHERE is_unclaimed))
        AND ",
    decision_is!(d, AccountSuspension),
    " AND NOT c.is_paused
    UNION ALL
    SELECT d.id, c.carry_space FROM decisions d INNER JOIN subscriptions s ON s.id = d.name
    INNER JOIN carry_spaces c ON c.carry_space = s.carry_space
    WHERE (EXISTS (SELECT 1 FROM host_properties WHERE name = 'restoring')
            OR EXISTS (SELECT 1 FROM spaces WHERE is_unclaimed))
        AND ",
    decision_is!(d, SubscriptionSuspension),
    " AND NOT c.is_paused AND ",
    is_suspended!()
);

/// Hosts the space of each subscription, which is its carry space or its self-funded space. With
/// [`InitialContents::FromBucket`], a space that has no row yet is scheduled for restore.
///
/// # Errors
/// [`StoreError::NotHosted`] if a carry space is not attached yet, and the given space is `None` or
/// is not the subscription's carry space.
pub(super) async fn attach(
    tx: &mut Transaction<'_>,
    attachments: &[(&Subscription, Option<&NewSpace>)],
    contents: InitialContents,
    locked: &HashSet<ContentId>,
) -> StoreResult<()> {
    let mut spaces = BTreeSet::new();
    let mut carry_spaces = BTreeSet::new();
    for (subscription, space) in attachments {
        let id = insert_attachment(tx, subscription, *space).await?;
        spaces.extend(id);
        carry_spaces.extend(id.filter(|_| subscription.carry.is_some()));
    }
    if spaces.is_empty() {
        return Ok(());
    }

    let spaces: Vec<_> = spaces.into_iter().collect();
    let mut unlocked = spaces.clone();
    unlocked.retain(|space| !locked.contains(space));
    if contents == InitialContents::FromBucket && !unlocked.is_empty() {
        hosting_state::create_rows(tx, &unlocked, contents).await?;
    }
    hosting_state::recompute(tx, &spaces, locked).await?;

    if !carry_spaces.is_empty() {
        // Process all passes again, because the invite that came with this attachment may decrypt
        // passes that the previous invite could not.
        let carry_spaces: Vec<_> = carry_spaces.into_iter().collect();
        passes::queue_all(tx, &carry_spaces).await?;
        outbox::enqueue(tx, &carry_spaces, ChangeKind::Hosting).await?;
    }
    Ok(())
}

/// Writes the rows through which a subscription references `space`. Returns the space's id, or
/// `None` if the subscription references nothing new.
async fn insert_attachment(
    tx: &mut Transaction<'_>,
    subscription: &Subscription,
    space: Option<&NewSpace>,
) -> StoreResult<Option<ContentId>> {
    let Some(referrer) = subscription.referrer_id() else {
        return Ok(None);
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
            // A self-funded space is hosted through a synthetic carry space with a single pass.
            // That carry space has no account, so no account's suspension affects it.
            let account = "";
            let read_key = None::<Did>;
            let constitution = Vec::<u8>::new();
            tx.execute(
                INSERT_CARRY_SPACE,
                &[&referrer, &account, &read_key, &constitution],
            )
            .await?;
            passes::upsert(tx, &referrer, SELF_FUNDED_PASS, space, QuotaWait::None).await?;
            space.space
        }
        _ => {
            let sql = "SELECT EXISTS (SELECT 1 FROM carry_spaces WHERE carry_space = $1)";
            let is_attached: bool = tx.fetch_one(sql, &[&referrer]).await?;
            return is_attached.then_some(None).ok_or(StoreError::NotHosted);
        }
    };
    Ok(Some(id))
}

/// A carry space that is about to lose its last subscription.
pub(super) struct Detachment {
    subscription: SubscriptionId,
    carry_space: ContentId,
    /// The carry space and the spaces of its passes. The caller must lock them.
    pub(super) spaces: Vec<ContentId>,
}

impl Detachment {
    /// Finds the spaces that detaching the carry space from `subscription` affects. Returns `None`
    /// if another subscription has attached the carry space too.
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

    /// Detaches the carry space, which removes its references to its spaces. The spaces are
    /// retained until `delete_at`, in seconds since 1970.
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

/// A carry space that is about to be paused or resumed. A paused carry space hosts nothing, but its
/// spaces are retained.
pub(in crate::sql) struct PauseChange {
    carry_space: ContentId,
    is_paused: bool,
    /// The carry space and the spaces of its passes. The caller must lock them.
    pub(in crate::sql) spaces: Vec<ContentId>,
}

impl PauseChange {
    /// Determines whether the carry space must be paused or resumed, and returns `None` if it stays
    /// as it is. It must be paused, and so host nothing, while none of its subscriptions is in
    /// service or its account is suspended. `written` is the new state of a subscription that the
    /// transaction is about to write, and takes the place of that subscription's stored row.
    ///
    /// This function pauses no carry space during a restore, because a restore reads only the
    /// passes of hosted carry spaces. [`PauseChange::prepare_after_merge`] completes a pending
    /// suspension.
    pub(in crate::sql) async fn prepare(
        tx: &mut Transaction<'_>,
        carry_space: ContentId,
        written: Option<&Subscription>,
    ) -> StoreResult<Option<PauseChange>> {
        let id = written.map(|written| written.id.to_string());
        let params: Params = &[&carry_space, &id.unwrap_or_default()];
        let Some(row) = tx.fetch_optional::<Row>(PAUSE_INPUTS, params).await? else {
            return Ok(None);
        };
        let was_paused: bool = row.get(0)?;
        let is_restoring: bool = row.get(3)?;
        let is_in_service =
            row.get(1)? || written.is_some_and(|written| written.lifecycle.is_in_service());
        let is_paused = !is_in_service || row.get(2)?;
        if is_paused == was_paused || (is_paused && is_restoring) {
            return Ok(None);
        }
        PauseChange::new(tx, carry_space, is_paused).await.map(Some)
    }

    /// Like [`PauseChange::prepare`], but also completes a pending suspension whose passes are
    /// known. If they are not known, asks the shard's owner to read them.
    ///
    /// A restore's merge must not call this function. The merge applies the decisions before it
    /// schedules the carry spaces for restore, so outdated passes would count as known.
    pub(super) async fn prepare_after_merge(
        tx: &mut Transaction<'_>,
        carry_space: ContentId,
    ) -> StoreResult<Option<PauseChange>> {
        match tx
            .fetch_optional(PENDING_SUSPENSION, &[&carry_space])
            .await?
        {
            Some(true) => return PauseChange::new(tx, carry_space, true).await.map(Some),
            Some(false) => outbox::enqueue(tx, &[carry_space], ChangeKind::Hosting).await?,
            None => {}
        }
        PauseChange::prepare(tx, carry_space, None).await
    }

    async fn new(
        tx: &mut Transaction<'_>,
        carry_space: ContentId,
        is_paused: bool,
    ) -> StoreResult<PauseChange> {
        let sql = "SELECT space FROM passes WHERE carry_space = $1";
        let mut spaces: Vec<ContentId> = tx.fetch_all(sql, &[&carry_space]).await?;
        spaces.push(carry_space);
        Ok(PauseChange {
            carry_space,
            is_paused,
            spaces,
        })
    }

    pub(in crate::sql) async fn apply(
        self,
        tx: &mut Transaction<'_>,
        locked: &HashSet<ContentId>,
    ) -> StoreResult<()> {
        let sql = "UPDATE carry_spaces SET is_paused = $2 WHERE carry_space = $1";
        tx.execute(sql, &[&self.carry_space, &self.is_paused])
            .await?;
        hosting_state::recompute(tx, &self.spaces, locked).await
    }
}
