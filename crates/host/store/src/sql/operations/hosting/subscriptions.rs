//! Subscriptions, and replay protection for signed requests.

use std::borrow::Cow;

use billing::subscription::Subscription;
use minca_hosting::request::ReplayKey;
use minca_hosting::subscription::SubscriptionId;
use minca_record::constitution::Constitution;
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::json::{self, MAX_MESSAGE_DEPTH};
use store_macros::operation;

use super::attachments::{
    Detachment, PENDING_SUSPENSION, PENDING_SUSPENSIONS, PauseChange, attach,
};
use super::hosting_state::InitialContents;
use super::subscription_row::{self, BY_CARRY_SPACE, select_subscriptions, subscription_columns};
use super::{ledger, reviews};
use crate::error::{StoreFuture, StoreResult};
use crate::middleware::Operation;
use crate::model::{
    AcceptedRequest, NewSpace, RecordKey, RetainingSubscription, SubscriptionChange,
    SubscriptionMatch, SubscriptionWithNotice, WriteOutcome,
};
use crate::permit::DeletionPermit;
use crate::sql::Store;
use crate::sql::backend::TransactionKind;
use crate::sql::dialect::Sql;
use crate::sql::operations::backup::records;
use crate::sql::param::{Params, column};
use crate::sql::states::pass_retains_space;
use crate::sql::transaction::Transaction;

pub(crate) const BY_ID: &str = select_subscriptions!(where "id = $1");

/// Selects the carry space `$1`, the spaces that its passes host or retain, and the retained spaces
/// whose last payer is the subscription `$2`.
pub(crate) const HELD_SPACES: &str = concat!(
    "SELECT carry_space FROM carry_spaces WHERE carry_space = $1
    UNION ALL SELECT space FROM passes
    WHERE carry_space = $1 AND ",
    pass_retains_space!(),
    " UNION ALL SELECT id FROM spaces WHERE last_payer = $2 AND is_kept AND NOT is_hosted"
);

pub(crate) const PAGE: &str = select_subscriptions!(where "id > $1 ORDER BY id LIMIT $2");

pub(crate) const BY_ACCOUNT: &str = select_subscriptions!(where
    "carry_space IN (SELECT carry_space FROM carry_spaces WHERE account = $1)"
);

/// Selects the carry spaces of at most `$2` passes that retain the space `$1`, and whether each
/// belongs to a current member or to the space itself. Those come first, and older passes precede
/// newer ones.
///
/// `readers` has no members for a space with one account, and may have none for a space that has
/// not been opened since an upgrade. The founders, which the text `$3` lists, then count as
/// members.
pub(crate) const RETAINING: &str = concat!(
    "SELECT p.carry_space, (
        SELECT c.account = '' OR coalesce(
            (SELECT NOT is_removed FROM readers r WHERE r.space = $1 AND r.did = c.account),
            /*postgres*/ strpos($3, c.account) /*sqlite instr($3, c.account)*/ > 0 AND (
                SELECT true FROM readers r WHERE r.space = $1 AND NOT r.is_removed LIMIT 1
            ) IS NULL
        ) FROM carry_spaces c WHERE c.carry_space = p.carry_space
    ) AS is_member
    FROM passes p WHERE p.space = $1 AND ",
    pass_retains_space!(p),
    " ORDER BY is_member DESC, p.pass LIMIT $2"
);

const PASSED_CONSTITUTION: &str = "SELECT constitution FROM passes WHERE space = $1 LIMIT 1";

pub(crate) const TO_SWEEP: &str = "SELECT sweep_at, id FROM subscriptions
    WHERE sweep_at <= $1 AND (sweep_at, id) > ($2, $3) ORDER BY sweep_at, id LIMIT $4";

/// Like [`TO_SWEEP`], for the subscriptions that have a notice. The others in that index have
/// nothing attached, and merely expire.
pub(crate) const WITH_NOTICE: &str = concat!(
    "SELECT sweep_at, ",
    subscription_columns!(),
    " FROM subscriptions /*sqlite INDEXED BY subscriptions_to_sweep*/
    WHERE sweep_at IS NOT NULL AND (sweep_at, id) > ($1, $2) AND carry_space IS NOT NULL
    ORDER BY sweep_at, id LIMIT $3"
);

pub(crate) const UNATTACHED: &str =
    select_subscriptions!(where "carry_space IS NULL AND id > $1 ORDER BY id LIMIT $2");

pub(crate) const WITH_RENEWAL: &str =
    select_subscriptions!(where "has_renewal AND id > $1 ORDER BY id LIMIT $2");

const INSERT: &str = "INSERT INTO subscriptions
        (id, paid_until, created_at, revision, invoice_at, quota, carry_space, details,
            kept_until, is_ended, has_renewal, excused_until, charged_until)
    VALUES ($1, $2, $3, $4, $5, $6, $7, $8, $10, $11, $12, $13, $14)
    ON CONFLICT (id) DO NOTHING";

pub(crate) const UPDATE: &str = "UPDATE subscriptions
    SET paid_until = $2, created_at = $3, revision = $4, invoice_at = $5, quota = $6,
        carry_space = $7, details = $8, kept_until = $10, is_ended = $11, has_renewal = $12,
        excused_until = $13, charged_until = $14
    WHERE id = $1 AND revision = $9 AND revision < $4";

const DELETE: &str =
    "DELETE FROM subscriptions WHERE id = $1 AND revision = $2 RETURNING carry_space, kept_until";

/// Deletes the quota notice of the carry space `$1`'s account, unless a subscription still names that
/// account. The notice would keep its DID.
const FORGET_ACCOUNT: &str = "DELETE FROM quota_notices
    WHERE account = (SELECT account FROM carry_spaces WHERE carry_space = $1) AND NOT EXISTS (
        SELECT 1 FROM carry_spaces c INNER JOIN subscriptions s ON s.carry_space = c.carry_space
        WHERE c.account = quota_notices.account
    )";

/// Selects whether the backup of the subscription `$1` has at least the revision `$2`. A
/// subscription without a pending backup is backed up at its current revision.
const IS_BACKED_UP: &str = "SELECT EXISTS (
    SELECT 1 FROM subscriptions s WHERE id = $1 AND $2 <= coalesce(
        (SELECT coalesce(backup_revision, -1) FROM pending_backups WHERE key = $3), s.revision))";

/// Recording a signed request for replay protection also deletes up to this many expired requests,
/// so that the table cannot grow without bound.
const EXPIRED_PER_REQUEST: i64 = 10;

/// Deletes up to `$2` of the signed requests that are recorded for replay protection. A request
/// must have expired according to both the time `$1` and the retention clock. Skips the rows that a
/// concurrent write is deleting.
pub(crate) const DELETE_EXPIRED_REQUESTS: Sql = Sql::PerDatabase {
    postgres: "DELETE FROM accepted_requests WHERE key = ANY (ARRAY(
        SELECT key FROM accepted_requests
        WHERE expires_at < least($1, coalesce((SELECT trusted FROM retention_clock WHERE id = 1), $1))
        ORDER BY expires_at LIMIT $2 FOR UPDATE SKIP LOCKED))",
    sqlite: "DELETE FROM accepted_requests WHERE key IN (
        SELECT key FROM accepted_requests
        WHERE expires_at < min($1, coalesce((SELECT trusted FROM retention_clock WHERE id = 1), $1))
        ORDER BY expires_at LIMIT $2)",
};

/// Records a signed request, and changes no row if the request is already recorded. An expired row
/// counts as absent. Waits for a concurrent write of the same request.
const INSERT_REQUEST: &str = "INSERT INTO accepted_requests (key, expires_at) VALUES ($1, $2)
    ON CONFLICT (key) DO UPDATE SET expires_at = excluded.expires_at
    WHERE accepted_requests.expires_at < $3";

/// Records in the host property `$3` whether a way of hosting without payment (a free host, or the
/// free tier) is on, as given by `$1`. The value is `free` while it is on, and afterwards the time
/// `$2` at which it was turned off. The property has no row if it was never on.
const RECORD_BILLING_MODE: &str = "INSERT INTO host_properties (name, value)
    SELECT $3, 'free'
    WHERE $1 OR EXISTS (SELECT 1 FROM host_properties WHERE name = $3)
    ON CONFLICT (name) DO UPDATE SET value = CASE
        WHEN $1 THEN 'free'
        WHEN host_properties.value = 'free' THEN $2
        ELSE host_properties.value
    END
    RETURNING value";

/// Subscriptions and their backups (08 §4 to §8). They belong to no shard and need no lease: writes
/// use optimistic concurrency on the revision.
impl Store {
    /// Looks up a subscription.
    #[operation("subscriptions")]
    pub async fn subscription(&self, id: &SubscriptionId) -> StoreResult<Option<Subscription>> {
        self.read_optional(BY_ID, &[id]).await
    }

    /// Returns at most `limit` subscriptions with ids after `after`, ordered by id.
    #[operation("subscriptions")]
    pub async fn subscriptions(
        &self,
        after: Option<&SubscriptionId>,
        limit: usize,
    ) -> StoreResult<Vec<Subscription>> {
        let after = after.map(ToString::to_string).unwrap_or_default();
        self.read_all(PAGE, &[&after, &limit]).await
    }

    /// Returns the subscriptions that have attached a carry space, ordered by id.
    #[operation("subscriptions")]
    pub async fn subscriptions_for(
        &self,
        carry_space: &ContentId,
    ) -> StoreResult<Vec<Subscription>> {
        self.read_all(BY_CARRY_SPACE, &[carry_space]).await
    }

    /// Returns the subscriptions that have attached any of an account's carry spaces, in no order.
    #[operation("subscriptions")]
    pub async fn subscriptions_of(&self, account: &Did) -> StoreResult<Vec<Subscription>> {
        self.read_all(BY_ACCOUNT, &[account]).await
    }

    /// Returns the subscriptions of at most `limit` passes that host or retain `space`. Members
    /// come first, so that strangers cannot displace them. Within each group, older passes come
    /// first, and then older subscriptions.
    #[operation("subscriptions")]
    pub async fn subscriptions_retaining(
        &self,
        space: &ContentId,
        limit: usize,
    ) -> StoreResult<Vec<RetainingSubscription>> {
        let Some(constitution): Option<Vec<u8>> =
            self.read_optional(PASSED_CONSTITUTION, &[space]).await?
        else {
            return Ok(Vec::new());
        };
        let founders = list_founders(space, &constitution).unwrap_or_default();
        let passes: Vec<(ContentId, bool)> = self
            .read_all(RETAINING, &[space, &limit, &founders])
            .await?;
        let mut found = Vec::new();
        for (carry_space, is_member) in passes {
            let mut attached: Vec<Subscription> =
                self.read_all(BY_CARRY_SPACE, &[&carry_space]).await?;
            attached.sort_by_key(|subscription| subscription.created_at);
            for subscription in attached {
                found.push(RetainingSubscription {
                    subscription,
                    is_member,
                });
            }
        }
        Ok(found)
    }

    /// Returns the constitution of `space`, if a pass names that space.
    #[operation("subscriptions")]
    pub async fn passed_constitution(
        &self,
        space: &ContentId,
    ) -> StoreResult<Option<Constitution>> {
        let stored: Option<Vec<u8>> = self.read_optional(PASSED_CONSTITUTION, &[space]).await?;
        Ok(stored.and_then(|stored| parse_constitution(space, &stored)))
    }

    /// Whether `account` is or was a member of a stored space. This scans the members of all spaces,
    /// so only an operator's request may call it.
    #[operation("maintenance")]
    pub async fn is_member_of_any_space(&self, account: &Did) -> StoreResult<bool> {
        let sql = "SELECT EXISTS (SELECT 1 FROM readers WHERE did = $1)";
        self.read_one(sql, &[account]).await
    }

    /// Returns at most `limit` subscriptions with a monthly payment and ids after `after`, ordered
    /// by id.
    #[operation("subscriptions")]
    pub async fn subscriptions_with_renewal(
        &self,
        after: Option<&SubscriptionId>,
        limit: usize,
    ) -> StoreResult<Vec<Subscription>> {
        let after = after.map(ToString::to_string).unwrap_or_default();
        self.read_all(WITH_RENEWAL, &[&after, &limit]).await
    }

    /// Pauses a carry space, so that it hosts nothing, if none of its subscriptions is in service
    /// or its account is suspended. Otherwise resumes it. Writing a subscription normally does
    /// this. A separate call is needed after a restore, and after the carry space's last
    /// subscription in service was deleted.
    ///
    /// During a restore, only a suspension pauses the carry space, and only if its passes are
    /// known. Otherwise the suspension stays [pending](Self::pending_suspensions).
    #[operation("subscriptions")]
    pub async fn apply_pause(&self, carry_space: &ContentId) -> StoreResult<()> {
        let mut tx = self.begin_hosting().await?;
        tx.lock_carry_spaces(&[*carry_space]).await?;
        if let Some(pause) = PauseChange::prepare_after_merge(&mut tx, *carry_space).await? {
            let locked = tx.lock_spaces(&pause.spaces).await?;
            pause.apply(&mut tx, &locked).await?;
        }
        tx.commit().await
    }

    /// Pauses a carry space if it has a pending suspension and its passes are known. Returns
    /// whether it had such a suspension. Costs one read otherwise.
    pub async fn complete_suspension(&self, carry_space: &ContentId) -> StoreResult<bool> {
        let op = Operation::new("pending_suspension", "subscriptions");
        let read = async move { self.read_optional(PENDING_SUSPENSION, &[carry_space]).await };
        let is_ready = self.run(op, read).await? == Some(true);
        if is_ready {
            self.apply_pause(carry_space).await?;
        }
        Ok(is_ready)
    }

    /// Returns the suspensions that are not in effect yet, because a restore has yet to read the
    /// account's passes. Each entry is a [`DecisionKey::id`](crate::DecisionKey::id), and a carry
    /// space that the suspension has yet to pause.
    #[operation("subscriptions")]
    pub async fn pending_suspensions(&self) -> StoreResult<Vec<(ContentId, ContentId)>> {
        self.read_all(PENDING_SUSPENSIONS, &[]).await
    }

    /// Atomically writes a subscription, records the signed request that changed it for replay
    /// protection, and updates the hosting states of the affected spaces. A carry space that loses
    /// its last subscription also loses its passes.
    ///
    /// # Errors
    /// [`StoreError::NotHosted`](crate::StoreError::NotHosted) if [`SubscriptionChange::space`] is
    /// required but missing, and no other subscription has attached that carry space.
    pub fn write_subscription<'a>(
        &'a self,
        change: &'a SubscriptionChange<'a>,
    ) -> StoreFuture<'a, WriteOutcome> {
        let op = Operation::new("write_subscription", "subscriptions");
        self.run(op, async move {
            let mut tx = self.begin_hosting().await?;
            let outcome = write_change(&mut tx, change).await?;
            match outcome {
                WriteOutcome::Written => tx.commit().await?,
                WriteOutcome::Replayed | WriteOutcome::Conflict => tx.roll_back().await?,
            }
            Ok(outcome)
        })
    }

    /// Deletes a subscription, detaches its carry space, and queues its backup for deletion. Spaces
    /// that lose a reference are retained until at least `delete_at` (seconds since 1970). Returns
    /// false if the subscription is not at `revision`.
    #[operation("subscriptions")]
    pub async fn delete_subscription(
        &self,
        _permit: DeletionPermit,
        id: &SubscriptionId,
        revision: u64,
        delete_at: u64,
    ) -> StoreResult<bool> {
        let mut tx = self.begin_hosting().await?;
        let is_deleted = delete(&mut tx, id, revision, delete_at).await?;
        tx.commit().await?;
        Ok(is_deleted)
    }

    /// Returns a subscription's revision, which can be read even if the rest of its row is damaged.
    #[operation("subscriptions")]
    pub async fn subscription_revision(&self, id: &SubscriptionId) -> StoreResult<Option<u64>> {
        let sql = "SELECT revision FROM subscriptions WHERE id = $1";
        self.read_optional(sql, &[id]).await
    }

    /// Atomically inserts subscriptions from their backups, each with its carry space or
    /// self-funded space. That space is scheduled for restore unless it has a row. Skips a
    /// subscription that exists, or that was deleted at the backup's revision or a later one.
    /// Returns the number inserted.
    #[operation("subscriptions")]
    pub async fn restore_subscriptions(
        &self,
        backups: &[(Subscription, Option<NewSpace>)],
    ) -> StoreResult<u64> {
        let mut tx = self.begin(TransactionKind::ChangeAllReferences).await?;
        let keys = column(backups, |(backup, _)| RecordKey::subscription(&backup.id));
        let deleted = records::deleted_revisions(&mut tx, &keys).await?;

        let mut restored = Vec::new();
        let mut to_attach = Vec::new();
        for ((subscription, space), key) in backups.iter().zip(&keys) {
            if deleted.get(&records::digest(key)) < Some(&subscription.revision)
                && subscription_row::write_backed_up(&mut tx, INSERT, subscription, None).await?
            {
                restored.push(subscription.id);
                to_attach.extend(space.as_ref().map(|space| (subscription, space)));
            }
        }
        ledger::restore_dates(&mut tx, &restored).await?;

        let affected = column(&to_attach, |(_, space)| space.space);
        let locked = tx.lock_spaces(&affected).await?;
        let to_attach = column(&to_attach, |(backup, space)| (*backup, Some(*space)));
        attach(&mut tx, &to_attach, InitialContents::FromBucket, &locked).await?;
        tx.commit().await?;
        Ok(restored.len() as u64)
    }

    /// Records a signed request that changed no subscription, so that a replay of the request is
    /// detected. An existing entry is left unchanged.
    #[operation("subscriptions")]
    pub async fn accept_request(&self, request: &AcceptedRequest) -> StoreResult<()> {
        let mut tx = self.begin(TransactionKind::Plain).await?;
        record_request(&mut tx, request).await?;
        tx.commit().await
    }

    /// Whether a request was accepted and its entry has not expired at `now` (seconds since 1970).
    #[operation("subscriptions")]
    pub async fn has_accepted(&self, request: &ReplayKey, now: u64) -> StoreResult<bool> {
        let sql = "SELECT expires_at FROM accepted_requests WHERE key = $1 AND expires_at >= $2";
        let row: Option<i64> = self.read_optional(sql, &[&request.0, &now]).await?;
        Ok(row.is_some())
    }

    /// Returns at most `limit` subscriptions that are due for the sweep at `now`, each with the
    /// time at which it became due. Times are in seconds since 1970. The results are ordered by
    /// that time and then by id, and start after the entry `after`.
    #[operation("subscriptions")]
    pub async fn subscriptions_to_sweep(
        &self,
        now: u64,
        after: Option<&(u64, SubscriptionId)>,
        limit: usize,
    ) -> StoreResult<Vec<(u64, SubscriptionId)>> {
        let (sweep_at, id) = cursor(after.copied());
        self.read_all(TO_SWEEP, &[&now, &sweep_at, &id, &limit])
            .await
    }

    /// Returns at most `limit` subscriptions that have a deletion date, soonest first. They start
    /// after the [`SubscriptionWithNotice::position`] `after`.
    #[operation("subscriptions")]
    pub async fn subscriptions_with_notice(
        &self,
        after: Option<(u64, SubscriptionId)>,
        limit: usize,
    ) -> StoreResult<Vec<SubscriptionWithNotice>> {
        let (sweep_at, id) = cursor(after);
        self.read_intact(WITH_NOTICE, &[&sweep_at, &id, &limit])
            .await
    }

    /// Returns at most `limit` subscriptions that have neither a carry space nor a pass, with ids
    /// after `after`, ordered by id.
    #[operation("subscriptions")]
    pub async fn unattached_subscriptions(
        &self,
        after: Option<SubscriptionId>,
        limit: usize,
    ) -> StoreResult<Vec<Subscription>> {
        let after = after.map(|id| id.to_string()).unwrap_or_default();
        self.read_intact(UNATTACHED, &[&after, &limit]).await
    }

    /// Looks up a subscription with its size.
    #[operation("subscriptions", name = "subscription")]
    pub async fn subscription_with_size(
        &self,
        id: &SubscriptionId,
    ) -> StoreResult<Option<SubscriptionMatch>> {
        self.read_optional(BY_ID, &[id]).await
    }

    /// Whether a subscription's backup is known to have `revision` or a later one.
    #[operation("subscriptions")]
    pub async fn is_subscription_backed_up(
        &self,
        id: &SubscriptionId,
        revision: u64,
    ) -> StoreResult<bool> {
        let key = RecordKey::subscription(id).to_string();
        self.read_one(IS_BACKED_UP, &[id, &revision, &key]).await
    }

    /// Records whether the host charges nobody (`is_free`). Returns the time at which the host
    /// began to charge, or 0 if it charges nobody or has always charged. Times are in seconds
    /// since 1970.
    #[operation("subscriptions")]
    pub async fn record_billing_mode(&self, is_free: bool, now: u64) -> StoreResult<u64> {
        record_mode(self, "billing_mode", is_free, now).await
    }

    /// Records whether the free tier is on. Returns when it was turned off, or 0 if it is on or
    /// never was. Times are in seconds since 1970.
    #[operation("subscriptions")]
    pub async fn record_free_tier(&self, is_enabled: bool, now: u64) -> StoreResult<u64> {
        record_mode(self, "free_tier", is_enabled, now).await
    }

    /// Whether [`Store::record_free_tier`] last recorded that the free tier is on.
    #[operation("subscriptions")]
    pub async fn has_free_tier(&self) -> StoreResult<bool> {
        let sql = "SELECT value FROM host_properties WHERE name = 'free_tier'";
        let stored: Vec<String> = self.read_all(sql, &[]).await?;
        Ok(stored == ["free"])
    }

    /// Returns the database's time, in seconds since 1970.
    #[operation("maintenance")]
    pub async fn database_clock(&self) -> StoreResult<u64> {
        self.now().await
    }
}

/// [`Store::delete_subscription`] within a transaction.
pub(in crate::sql) async fn delete(
    tx: &mut Transaction<'_>,
    id: &SubscriptionId,
    revision: u64,
    delete_at: u64,
) -> StoreResult<bool> {
    let deleted = tx.fetch_optional(DELETE, &[id, &revision]).await?;
    let Some((carry_space, kept_until)): Option<(Option<ContentId>, u64)> = deleted else {
        return Ok(false);
    };
    records::queue_deletion(tx, &RecordKey::subscription(id), revision).await?;
    if let Some(carry_space) = carry_space {
        tx.lock_carry_spaces(&[carry_space]).await?;
        tx.execute(FORGET_ACCOUNT, &[&carry_space]).await?;
        if let Some(detachment) = Detachment::prepare(tx, *id, carry_space).await? {
            let locked = tx.lock_spaces(&detachment.spaces).await?;
            detachment
                .apply(tx, delete_at.max(kept_until), &locked)
                .await?;
        }
    }
    reviews::request(tx, Some(id), carry_space.as_ref()).await?;
    Ok(true)
}

/// Records in the host property `name` whether a way of hosting without payment (a free host, or
/// the free tier) is on. Returns the time at which it was turned off, or 0 if it is on or never
/// was.
async fn record_mode(store: &Store, name: &str, is_free: bool, now: u64) -> StoreResult<u64> {
    let params: Params = &[&is_free, &now.to_string(), &name];
    let mut stored: Vec<String> = store.write_returning(RECORD_BILLING_MODE, params).await?;
    Ok(stored.pop().and_then(|mode| mode.parse().ok()).unwrap_or(0))
}

/// Writes a subscription and updates its references to spaces. The caller must roll back the
/// transaction unless the outcome is `Written`.
async fn write_change(
    tx: &mut Transaction<'_>,
    change: &SubscriptionChange<'_>,
) -> StoreResult<WriteOutcome> {
    let subscription = change.subscription;
    if let Some(request) = change.request
        && !record_request(tx, request).await?
    {
        return Ok(WriteOutcome::Replayed);
    }

    // Lock the subscription's row first, because its current carry space determines which other
    // rows must be locked.
    let sql = "SELECT carry_space FROM subscriptions WHERE id = $1 FOR UPDATE";
    let old: Option<ContentId> = tx.fetch_optional(sql, &[&subscription.id]).await?.flatten();
    let new = subscription.referrer_id();
    let to_attach = new.filter(|_| new != old || change.space.is_some());
    let to_detach = old.filter(|_| new != old);
    let carry_spaces: Vec<ContentId> = new.into_iter().chain(to_detach).collect();
    tx.lock_carry_spaces(&carry_spaces).await?;
    let detachment = match to_detach {
        Some(carry_space) => Detachment::prepare(tx, subscription.id, carry_space).await?,
        None => None,
    };
    let pause = match new {
        Some(carry_space) => PauseChange::prepare(tx, carry_space, Some(subscription)).await?,
        None => None,
    };
    let mut affected: Vec<_> = change.space.map(|space| space.space).into_iter().collect();
    affected.extend(pause.iter().flat_map(|pause| &pause.spaces));
    if let Some(detachment) = &detachment {
        affected.extend(&detachment.spaces);
    }
    let locked = tx.lock_spaces(&affected).await?;

    let key = RecordKey::subscription(&subscription.id);
    let mut row = Cow::Borrowed(subscription);
    // If a subscription with this id was deleted before, give the new subscription a higher
    // revision than the deleted one had. The deleted one's backup may still be in the bucket, and
    // must not look newer than the new subscription.
    if change.replaces.is_none()
        && let Some(deleted) = records::deleted_revision(tx, &key).await?
    {
        row.to_mut().revision = subscription.revision.max(deleted.saturating_add(1));
    }
    let sql = change.replaces.map_or(INSERT, |_| UPDATE);
    if !subscription_row::write(tx, sql, &row, change.replaces).await? {
        return Ok(WriteOutcome::Conflict);
    }
    if change.replaces.is_none() {
        // Erasing a subscription keeps its balance, so a new subscription may already have one.
        // Copy that balance's dates to the new row.
        ledger::restore_dates(tx, &[subscription.id]).await?;
    }
    if let Some(pause) = pause {
        pause.apply(tx, &locked).await?;
    }
    if to_attach.is_some() {
        let contents = if change.is_from_bucket {
            InitialContents::FromBucket
        } else {
            InitialContents::Empty
        };
        attach(tx, &[(subscription, change.space)], contents, &locked).await?;
    }
    if let Some(detachment) = detachment {
        let kept_until = subscription.lifecycle.retention.kept_until();
        let delete_at = change.delete_at.max(kept_until);
        let mut held: Vec<ContentId> = Vec::new();
        if new.is_some() {
            held = tx.fetch_all(HELD_SPACES, &[&old, &subscription.id]).await?;
        }
        // The spaces in `held` are updated below. Remove those that are not being detached, because
        // the transaction has not locked them.
        held.retain(|space| detachment.spaces.contains(space));
        detachment.apply(tx, delete_at, &locked).await?;
        if !held.is_empty() {
            // The subscription is switching to another carry space. Make it the last payer of the
            // spaces that the old carry space hosted or retained, so that those spaces do not count
            // as new to the account when the new carry space's passes name them. A space whose pass
            // never hosted it is left out, because it may belong to a stranger.
            let sql = "UPDATE spaces SET last_payer = $2
                WHERE id = ANY ($1) AND NOT is_hosted";
            tx.execute(sql, &[&held, &subscription.id]).await?;
        }
    }
    reviews::request(tx, Some(&subscription.id), old.as_ref()).await?;
    Ok(WriteOutcome::Written)
}

/// Increments a subscription's revision and queues its backup. If the subscription does not exist,
/// creates it with the creation time `now`, in seconds since 1970.
pub(super) async fn create_or_revise(
    tx: &mut Transaction<'_>,
    id: &SubscriptionId,
    now: u64,
) -> StoreResult<()> {
    let revise =
        "UPDATE subscriptions SET revision = revision + 1 WHERE id = $1 RETURNING revision";
    let key = RecordKey::subscription(id);
    let new = Subscription::new(*id, now);
    // The loop repeats only if another transaction inserts the subscription after the update has
    // found no row, and before `write_change` inserts one.
    loop {
        if let Some(revision) = tx.fetch_optional::<u64>(revise, &[id]).await? {
            return records::queue_backup(tx, &key, revision, revision.checked_sub(1)).await;
        }
        if write_change(tx, &SubscriptionChange::new(&new, None)).await? == WriteOutcome::Written {
            return Ok(());
        }
    }
}

/// Records a signed request for replay protection, and deletes a few expired ones. Returns false if
/// the same request is already recorded and has not expired.
async fn record_request(tx: &mut Transaction<'_>, request: &AcceptedRequest) -> StoreResult<bool> {
    tx.execute(
        DELETE_EXPIRED_REQUESTS,
        &[&request.now, &EXPIRED_PER_REQUEST],
    )
    .await?;
    let params: Params = &[&request.key.0, &request.expires_at, &request.now];
    Ok(tx.execute(INSERT_REQUEST, params).await? > 0)
}

/// Returns the parameters that continue a listing ordered by time and id after the entry `last`.
/// The first page starts after the empty id, which no subscription has.
fn cursor(last: Option<(u64, SubscriptionId)>) -> (u64, String) {
    last.map_or((0, String::new()), |(time, id)| (time, id.to_string()))
}

/// Lists the founders of `space`, separated by spaces. `constitution` is its canonical form.
/// Returns `None` if that is invalid.
fn list_founders(space: &ContentId, constitution: &[u8]) -> Option<String> {
    let constitution = parse_constitution(space, constitution)?;
    let founders = constitution.founders().iter();
    let founders: Vec<_> = founders.map(|founder| founder.to_string_lossy()).collect();
    Some(founders.join(" "))
}

fn parse_constitution(space: &ContentId, stored: &[u8]) -> Option<Constitution> {
    let parsed = json::from_slice(stored, MAX_MESSAGE_DEPTH).ok()?;
    let mut object = parsed.as_object()?.clone();
    object.insert("id", space.to_string());
    Constitution::check(object.into()).ok()
}
