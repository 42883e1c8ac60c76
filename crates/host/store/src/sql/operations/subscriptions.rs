//! [`SubscriptionStore`]: subscriptions, their backups, and replay protection for signed requests.

use async_trait::async_trait;
use minca_hosting::request::ReplayKey;
use minca_hosting::subscription::{Subscription, SubscriptionId};
use minca_hosting::sweep::OverdueFilter;
use minca_record::content_id::ContentId;

use super::attachments::{Detachment, attach};
use super::subscription_row::{self, select_subscriptions};
use super::{clock, reviews};
use crate::error::StoreResult;
use crate::middleware::Operation;
use crate::model::{
    AcceptedRequest, NewSpace, OverdueSubscription, SubscriptionChange, WriteOutcome,
};
use crate::sql::SqlStore;
use crate::sql::backend::TransactionKind;
use crate::sql::dialect::Sql;
use crate::sql::param::{Params, column};
use crate::sql::row::{FromRow, Row};
use crate::sql::transaction::Transaction;
use crate::traits::SubscriptionStore;

pub(crate) const BY_ID: &str = select_subscriptions!(where "id = $1");

pub(crate) const BY_CARRY_SPACE: &str = select_subscriptions!(where "carry_space = $1 ORDER BY id");

pub(crate) const PAGE: &str = select_subscriptions!(where "id > $1 ORDER BY id LIMIT $2");

pub(crate) const TO_BACK_UP: &str = select_subscriptions!(where
    "backup_revision IS DISTINCT FROM revision AND (created_at, id) > ($1, $2)
    ORDER BY created_at, id LIMIT $3"
);

/// An index-only scan of the ids after `$8`.
pub(crate) const OVERDUE: &str = "SELECT id, paid_until FROM subscriptions
    WHERE (paid_until, id) > ($4, $5) AND paid_until < $1 AND lapses_at <= $7 AND id > $8
        AND (carry_space IS NOT NULL
            OR (coalesce(invoice_at < $2, true) AND (paid_until > 0 OR created_at < $3)))
    ORDER BY paid_until, id LIMIT $6";

/// A recreated subscription continues the revisions of the deleted one, whose backup may still
/// exist.
const INSERT: &str = "INSERT INTO subscriptions
        (id, paid_until, created_at, revision, invoice_at, quota, carry_space, details)
    VALUES ($1, $2, $3,
        greatest($4, coalesce((SELECT revision + 1 FROM deleted_subscriptions WHERE id = $1), 0)),
        $5, $6, $7, $8)
    ON CONFLICT (id) DO NOTHING";

pub(crate) const UPDATE: &str = "UPDATE subscriptions
    SET paid_until = $2, created_at = $3, revision = $4, invoice_at = $5, quota = $6,
        carry_space = $7, details = $8
    WHERE id = $1 AND revision = $9 AND revision < $4";

/// Inserts a subscription from its backup, unless it was deleted at that revision or later.
const RESTORE: &str = "INSERT INTO subscriptions
        (id, paid_until, created_at, revision, backup_revision, invoice_at, quota, carry_space, details)
    SELECT $1, $2, $3, $4, $4, $5, $6, $7, $8
    WHERE NOT EXISTS (SELECT 1 FROM deleted_subscriptions WHERE id = $1 AND revision >= $4)
    ON CONFLICT (id) DO NOTHING";

const DELETE: &str =
    "DELETE FROM subscriptions WHERE id = $1 AND revision = $2 RETURNING carry_space";

const QUEUE_BACKUP_DELETION: &str =
    "INSERT INTO deleted_subscriptions (id, revision) VALUES ($1, $2)
    ON CONFLICT (id) DO UPDATE SET revision = excluded.revision";

const MARK_BACKED_UP: &str = "UPDATE subscriptions SET backup_revision = $2
    WHERE id = $1 AND backup_revision IS DISTINCT FROM $2";

/// Each new request deletes up to this many expired ones, so the table cannot grow without bound.
const EXPIRED_PER_REQUEST: i64 = 10;

/// Deletes requests that have expired by both `$1` and the retention clock. Skips the rows that a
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

/// An expired row counts as absent. Waits for a concurrent write of the same request.
const INSERT_REQUEST: &str = "INSERT INTO accepted_requests (key, expires_at) VALUES ($1, $2)
    ON CONFLICT (key) DO UPDATE SET expires_at = excluded.expires_at
    WHERE accepted_requests.expires_at < $3";

/// The property `$3` is `free`, or the time `$2` at which that ended. There is no row if it never
/// was `free`.
const RECORD_BILLING_MODE: &str = "INSERT INTO host_properties (name, value)
    SELECT $3, 'free'
    WHERE $1 OR EXISTS (SELECT 1 FROM host_properties WHERE name = $3)
    ON CONFLICT (name) DO UPDATE SET value = CASE
        WHEN $1 THEN 'free'
        WHEN host_properties.value = 'free' THEN $2
        ELSE host_properties.value
    END
    RETURNING value";

#[async_trait]
impl SubscriptionStore for SqlStore {
    async fn subscription(&self, id: &SubscriptionId) -> StoreResult<Option<Subscription>> {
        let op = Operation::new("subscription", "subscriptions");
        self.run(op, self.read_optional(BY_ID, &[id])).await
    }

    async fn subscriptions(
        &self,
        after: Option<&SubscriptionId>,
        limit: usize,
    ) -> StoreResult<Vec<Subscription>> {
        let op = Operation::new("subscriptions", "subscriptions");
        let after = after.map(ToString::to_string).unwrap_or_default();
        self.run(op, self.read_all(PAGE, &[&after, &limit])).await
    }

    async fn subscriptions_for(&self, carry_space: &ContentId) -> StoreResult<Vec<Subscription>> {
        let op = Operation::new("subscriptions_for", "subscriptions");
        self.run(op, self.read_all(BY_CARRY_SPACE, &[carry_space]))
            .await
    }

    async fn write_subscription(
        &self,
        change: &SubscriptionChange<'_>,
    ) -> StoreResult<WriteOutcome> {
        self.run(
            Operation::new("write_subscription", "subscriptions"),
            async {
                let mut tx = self.begin_hosting().await?;
                let outcome = write_change(&mut tx, change).await?;
                match outcome {
                    WriteOutcome::Written => tx.commit().await?,
                    WriteOutcome::Replayed | WriteOutcome::Conflict => tx.roll_back().await?,
                }
                Ok(outcome)
            },
        )
        .await
    }

    async fn delete_subscription(
        &self,
        id: &SubscriptionId,
        revision: u64,
        delete_at: u64,
    ) -> StoreResult<bool> {
        self.run(
            Operation::new("delete_subscription", "subscriptions"),
            async {
                let mut tx = self.begin_hosting().await?;
                let deleted = tx.fetch_optional(DELETE, &[id, &revision]).await?;
                let Some(carry_space): Option<Option<ContentId>> = deleted else {
                    tx.roll_back().await?;
                    return Ok(false);
                };
                tx.execute(QUEUE_BACKUP_DELETION, &[id, &revision]).await?;
                if let Some(carry_space) = carry_space {
                    tx.lock_carry_spaces(&[carry_space]).await?;
                    if let Some(detachment) = Detachment::prepare(&mut tx, *id, carry_space).await?
                    {
                        let locked = tx.lock_spaces(&detachment.spaces).await?;
                        detachment.apply(&mut tx, delete_at, &locked).await?;
                    }
                }
                reviews::request(&mut tx, Some(id), carry_space.as_ref()).await?;
                tx.commit().await?;
                Ok(true)
            },
        )
        .await
    }

    async fn restore_subscriptions(
        &self,
        backups: &[(Subscription, Option<NewSpace>)],
    ) -> StoreResult<u64> {
        let op = Operation::new("restore_subscriptions", "subscriptions");
        self.run(op, async {
            let mut tx = self.begin(TransactionKind::ChangeAllReferences).await?;
            let (mut restored, mut to_attach) = (0, Vec::new());
            for (subscription, space) in backups {
                if subscription_row::write(&mut tx, RESTORE, subscription, None).await? {
                    restored += 1;
                    to_attach.extend(space.as_ref().map(|space| (subscription, space)));
                }
            }
            let affected = column(&to_attach, |(_, space)| space.space);
            let locked = tx.lock_spaces(&affected).await?;
            for (subscription, space) in to_attach {
                attach(&mut tx, subscription, Some(space), true, &locked).await?;
            }
            tx.commit().await?;
            Ok(restored)
        })
        .await
    }

    async fn accept_request(&self, request: &AcceptedRequest) -> StoreResult<()> {
        self.run(Operation::new("accept_request", "subscriptions"), async {
            let mut tx = self.begin(TransactionKind::Plain).await?;
            record_request(&mut tx, request).await?;
            tx.commit().await
        })
        .await
    }

    async fn has_accepted(&self, request: &ReplayKey, now: u64) -> StoreResult<bool> {
        let op = Operation::new("has_accepted", "subscriptions");
        let sql = "SELECT expires_at FROM accepted_requests WHERE key = $1 AND expires_at >= $2";
        let row: Option<i64> = self
            .run(op, self.read_optional(sql, &[&request.0, &now]))
            .await?;
        Ok(row.is_some())
    }

    async fn overdue_subscriptions(
        &self,
        overdue: &OverdueFilter,
        after: Option<&OverdueSubscription>,
        limit: usize,
    ) -> StoreResult<Vec<OverdueSubscription>> {
        let op = Operation::new("overdue_subscriptions", "subscriptions");
        // Accounts sort before spaces, so starting there skips all free accounts in the index.
        let first_id = if overdue.excludes_accounts {
            "space:"
        } else {
            ""
        };
        let start = (0, first_id.to_owned());
        let (paid_until, id) = cursor(after.map(|last| (last.paid_until, last.id))).max(start);
        let params: Params = &[
            &overdue.paid_before,
            &overdue.invoiced_before,
            &overdue.created_before,
            &paid_until,
            &id,
            &limit,
            &overdue.lapsed_by,
            &first_id,
        ];
        self.run(op, self.read_all(OVERDUE, params)).await
    }

    async fn subscriptions_to_back_up(
        &self,
        after: Option<&Subscription>,
        limit: usize,
    ) -> StoreResult<Vec<Subscription>> {
        let op = Operation::new("subscriptions_to_back_up", "subscriptions");
        let (created_at, id) = cursor(after.map(|last| (last.created_at, last.id)));
        self.run(op, self.read_all(TO_BACK_UP, &[&created_at, &id, &limit]))
            .await
    }

    async fn mark_subscription_backed_up(
        &self,
        id: &SubscriptionId,
        revision: u64,
    ) -> StoreResult<()> {
        let op = Operation::new("mark_subscription_backed_up", "subscriptions");
        self.run(op, async {
            let mut tx = self.begin_hosting().await?;
            tx.execute(MARK_BACKED_UP, &[id, &revision]).await?;
            tx.commit().await
        })
        .await
    }

    async fn is_subscription_backed_up(
        &self,
        id: &SubscriptionId,
        revision: u64,
    ) -> StoreResult<bool> {
        let op = Operation::new("is_subscription_backed_up", "subscriptions");
        let sql =
            "SELECT EXISTS (SELECT 1 FROM subscriptions WHERE id = $1 AND backup_revision >= $2)";
        self.run(op, self.read_one(sql, &[id, &revision])).await
    }

    async fn subscription_backups_to_delete(
        &self,
        limit: usize,
    ) -> StoreResult<Vec<(SubscriptionId, u64)>> {
        let op = Operation::new("subscription_backups_to_delete", "subscriptions");
        let sql = "SELECT id, revision FROM deleted_subscriptions ORDER BY id LIMIT $1";
        self.run(op, self.read_all(sql, &[&limit])).await
    }

    async fn deleted_revision(&self, id: &SubscriptionId) -> StoreResult<Option<u64>> {
        let op = Operation::new("deleted_revision", "subscriptions");
        let sql = "SELECT revision FROM deleted_subscriptions WHERE id = $1";
        self.run(op, self.read_optional(sql, &[id])).await
    }

    async fn mark_subscription_backup_deleted(
        &self,
        id: &SubscriptionId,
        revision: u64,
    ) -> StoreResult<()> {
        let op = Operation::new("mark_subscription_backup_deleted", "subscriptions");
        self.run(op, async {
            let mut tx = self.begin_hosting().await?;
            let sql = "DELETE FROM deleted_subscriptions WHERE id = $1 AND revision <= $2";
            tx.execute(sql, &[id, &revision]).await?;
            tx.commit().await
        })
        .await
    }

    async fn record_billing_mode(&self, is_free: bool, now: u64) -> StoreResult<u64> {
        let op = Operation::new("record_billing_mode", "subscriptions");
        self.run(op, record_mode(self, "billing_mode", is_free, now))
            .await
    }

    async fn record_free_tier(&self, is_enabled: bool, now: u64) -> StoreResult<u64> {
        let op = Operation::new("record_free_tier", "subscriptions");
        self.run(op, record_mode(self, "free_tier", is_enabled, now))
            .await
    }

    async fn database_clock(&self) -> StoreResult<u64> {
        let op = Operation::new("database_clock", "subscriptions");
        self.run(op, self.read_one(clock::NOW, &[])).await
    }
}

/// Returns when the property `name` stopped being `free`, or 0.
async fn record_mode(store: &SqlStore, name: &str, is_free: bool, now: u64) -> StoreResult<u64> {
    let params: Params = &[&is_free, &now.to_string(), &name];
    let mut stored: Vec<String> = store.write_returning(RECORD_BILLING_MODE, params).await?;
    Ok(stored.pop().and_then(|mode| mode.parse().ok()).unwrap_or(0))
}

/// Writes a subscription and updates its references. The caller rolls back unless it was written.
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

    // Lock the row first, because its current carry space determines the next locks.
    let sql = "SELECT carry_space FROM subscriptions WHERE id = $1 FOR UPDATE";
    let old: Option<ContentId> = tx.fetch_optional(sql, &[&subscription.id]).await?.flatten();
    let new = subscription.referrer_id();
    let to_attach = new.filter(|_| new != old || change.space.is_some());
    let to_detach = old.filter(|_| new != old);
    let carry_spaces: Vec<ContentId> = to_attach.into_iter().chain(to_detach).collect();
    tx.lock_carry_spaces(&carry_spaces).await?;
    let detachment = match to_detach {
        Some(carry_space) => Detachment::prepare(tx, subscription.id, carry_space).await?,
        None => None,
    };
    let mut affected = Vec::from_iter(change.space.map(|space| space.space));
    if let Some(detachment) = &detachment {
        affected.extend(&detachment.spaces);
    }
    let locked = tx.lock_spaces(&affected).await?;

    let sql = change.replaces.map_or(INSERT, |_| UPDATE);
    if !subscription_row::write(tx, sql, subscription, change.replaces).await? {
        return Ok(WriteOutcome::Conflict);
    }
    if change.replaces.is_none() {
        // The new backup will overwrite any that was queued for deletion.
        let sql = "DELETE FROM deleted_subscriptions WHERE id = $1";
        tx.execute(sql, &[&subscription.id]).await?;
    }
    if to_attach.is_some() {
        attach(
            tx,
            subscription,
            change.space,
            change.is_from_bucket,
            &locked,
        )
        .await?;
    }
    if let Some(detachment) = detachment {
        detachment.apply(tx, change.delete_at, &locked).await?;
    }
    reviews::request(tx, Some(&subscription.id), old.as_ref()).await?;
    Ok(WriteOutcome::Written)
}

/// Raises a subscription's revision, or creates it at `now`.
pub(super) async fn create_or_revise(
    tx: &mut Transaction<'_>,
    id: &SubscriptionId,
    now: u64,
) -> StoreResult<()> {
    let revise = "UPDATE subscriptions SET revision = revision + 1 WHERE id = $1";
    let new = Subscription::new(*id, now);
    // Repeats only if another transaction inserts the row between the two statements.
    while tx.execute(revise, &[id]).await? == 0 {
        if write_change(tx, &SubscriptionChange::new(&new, None)).await? == WriteOutcome::Written {
            break;
        }
    }
    Ok(())
}

/// Records a request. Returns false if it is a replay.
async fn record_request(tx: &mut Transaction<'_>, request: &AcceptedRequest) -> StoreResult<bool> {
    tx.execute(
        DELETE_EXPIRED_REQUESTS,
        &[&request.now, &EXPIRED_PER_REQUEST],
    )
    .await?;
    let params: Params = &[&request.key.0, &request.expires_at, &request.now];
    Ok(tx.execute(INSERT_REQUEST, params).await? > 0)
}

/// The cursor of a page that is ordered by a time and the id. No id is empty.
pub(super) fn cursor(last: Option<(u64, SubscriptionId)>) -> (u64, String) {
    last.map_or((0, String::new()), |(time, id)| (time, id.to_string()))
}

impl FromRow for OverdueSubscription {
    fn from_row(row: Row) -> StoreResult<OverdueSubscription> {
        Ok(OverdueSubscription {
            id: row.get(0)?,
            paid_until: row.get(1)?,
        })
    }
}
