//! Subscriptions as host records (08 §14.2). A copy of each subscription's latest revision, its
//! head, is stored at the key that the protocol specifies.

use async_trait::async_trait;
use billing::document::{self, BucketSecret, SUBSCRIPTIONS_PREFIX, document_name};
use billing::ledger::LedgerState;
use billing::subscription::Subscription;
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt, future};
use minca_hosting::attach::open_carry;
use minca_hosting::pass::pass_key;
use minca_hosting::subscription::SubscriptionId;
use store::{NewSpace, RecordKind, RecordRow, Store, StoreError, SubscriptionChange, WriteOutcome};

use super::history::{Backup, ExistingObject, History, TOO_LARGE, UNREADABLE, random, unescape};
use super::kind::{Kind, Outcome, Row};
use super::pass::{Selection, read_all};
use super::{RecordMode, RecordPass, Records};
use crate::error::{BackupError, BucketError};
use crate::host_bucket::HostBucket;
use crate::keys::{DOCUMENT_SUFFIX, REVISIONS};

/// The most subscriptions that one transaction inserts.
const INSERTS_PER_WRITE: usize = 200;

/// The [`Kind`] for subscriptions. Its values have an empty `ledger`, because ledger entries are
/// backed up as separate records.
pub(super) struct Subscriptions;

#[async_trait]
impl Kind for Subscriptions {
    type Id = SubscriptionId;
    type Value = Subscription;

    const KIND: RecordKind = RecordKind::Subscription;
    const PREFIX: &str = REVISIONS;
    const HEAD_PREFIX: Option<&str> = Some(SUBSCRIPTIONS_PREFIX);

    fn parse_id(id: &str) -> Option<SubscriptionId> {
        SubscriptionId::parse(id).ok()
    }

    fn revision(subscription: &Subscription) -> u64 {
        subscription.revision
    }

    fn encode(subscription: &Subscription, secret: &BucketSecret) -> Result<Vec<u8>, BucketError> {
        document::encode(subscription, Some((secret, random()?))).map_err(|_| TOO_LARGE)
    }

    fn decode(id: &SubscriptionId, document: &[u8], secret: &BucketSecret) -> Option<Subscription> {
        document::decode(&document_name(id), document, secret).ok()
    }

    async fn load(
        records: &Records<'_>,
        id: &SubscriptionId,
    ) -> Result<Row<Subscription>, StoreError> {
        Ok(match records.store.subscription(id).await {
            Ok(Some(row)) => Row::Present(Subscription {
                ledger: LedgerState::default(),
                ..row
            }),
            Ok(None) => Row::Missing,
            Err(StoreError::Corrupt(_)) => {
                let revision = records.store.subscription_revision(id).await?;
                revision.map_or(Row::Missing, Row::Damaged)
            }
            Err(error) => return Err(error),
        })
    }

    fn intact_value(_: &Records<'_>, _: &SubscriptionId, row: RecordRow) -> Option<Subscription> {
        match row {
            RecordRow::Subscription(value) => Some(Subscription {
                ledger: LedgerState::default(),
                ..*value
            }),
            _ => None,
        }
    }

    /// Inserts subscriptions from their backups, skipping any whose carry space or pass is invalid.
    /// The passes in a carry space are read later, once that space is restored.
    async fn insert(
        records: &Records<'_>,
        backups: &[(SubscriptionId, Subscription)],
        mode: RecordMode,
    ) -> Result<(), StoreError> {
        let store = records.store;
        let mut page = Vec::new();
        let mut unpaid = Vec::new();
        for (id, subscription) in backups {
            let is_hosted = subscription.referrer_id().is_some();
            if mode == RecordMode::Restore
                && is_hosted
                && subscription.paid_until == 0
                && records.policy.free_tier_for(id).is_none()
            {
                unpaid.push(*id);
            }
            let space = referenced_space(store, subscription).await?;
            if space.is_some() || !is_hosted {
                page.push((subscription.clone(), space));
            }
        }
        if !unpaid.is_empty() && store.is_any_ledger_empty(&unpaid).await? {
            // A hosted subscription without any payment or free tier means that hosting was free
            // when the backup was written. Record that, so that a host which now charges starts a
            // grace period at its next startup.
            store.record_billing_mode(true, records.now).await?;
        }

        for chunk in page.chunks(INSERTS_PER_WRITE) {
            store.restore_subscriptions(chunk).await?;
        }
        let inserted: Vec<_> = page.into_iter().map(|(backup, _)| backup).collect();
        store.apply_decisions(&inserted).await?;
        if mode == RecordMode::Repair {
            for subscription in &inserted {
                store.request_review(&subscription.id).await?;
            }
        }
        Ok(())
    }

    /// Replaces the subscription's row with `value`. If that changes the carry space, the spaces
    /// that were hosted through the old row are retained until the deletion date that the hosting
    /// policy sets.
    async fn replace(
        records: &Records<'_>,
        id: &SubscriptionId,
        mut value: Subscription,
        revision: u64,
    ) -> Result<(), StoreError> {
        let store = records.store;
        value.revision = value.revision.max(revision.saturating_add(1));
        value.ledger = store.ledger_state(id).await?;
        let space = referenced_space(store, &value).await?;
        let change = SubscriptionChange {
            space: space.as_ref(),
            is_from_bucket: true,
            delete_at: records.policy.deletion_date(records.now),
            ..SubscriptionChange::new(&value, Some(revision))
        };
        if store.write_subscription(&change).await? == WriteOutcome::Written {
            store.apply_decisions(&[value]).await?;
        }
        Ok(())
    }

    async fn merge(
        records: &Records<'_>,
        row: &Subscription,
        backup: &Subscription,
    ) -> Result<Option<Subscription>, StoreError> {
        // A payment can create the row again before the backup of a deleted subscription is gone.
        let key = store::RecordKey::subscription(&row.id);
        let deleted = records.store.deleted_revision(&key).await?;
        if deleted.is_some_and(|deleted| (backup.revision..row.revision).contains(&deleted)) {
            return Ok(None);
        }

        let lower = row.revision.min(backup.revision);
        let is_linear = records
            .store
            .is_subscription_backed_up(&row.id, lower)
            .await?;
        let merged = if !is_linear && records.store.is_record_deferred(&key).await? {
            document::merge_deferred(row, backup)
        } else {
            document::merge(row, backup, is_linear)
        };
        Ok(Some(merged).filter(|merged| merged != row))
    }

    /// Handles a subscription that has a row although the bucket has a tombstone for it. Keeps the
    /// row, because the subscription may have been paid for since the deletion, and raises the
    /// row's revision above the tombstone's. The next sweep decides again whether to delete the
    /// subscription.
    async fn merge_tombstone(
        records: &Records<'_>,
        id: &SubscriptionId,
        mut row: Subscription,
        deleted: u64,
    ) -> Result<(), StoreError> {
        let replaces = std::mem::replace(&mut row.revision, deleted.saturating_add(1));
        Self::replace(records, id, row, replaces).await
    }

    async fn check_derived(
        records: &Records<'_>,
        id: &SubscriptionId,
        mode: RecordMode,
    ) -> Result<Outcome, BackupError> {
        if mode != RecordMode::Verify
            && let Row::Present(row) = Self::load(records, id).await?
        {
            records
                .store
                .apply_decisions(std::slice::from_ref(&row))
                .await?;
            if let Some(carry) = row.carry.filter(|_| mode == RecordMode::Repair) {
                records.store.queue_unrecorded_passes(&carry.space).await?;
            }
        }
        Ok(Outcome::Consistent)
    }
}

impl Records<'_> {
    /// Merges the backups of a subscription and of its ledger into the database. Returns whether
    /// the database changed.
    ///
    /// # Errors
    /// The store or the bucket failed, or one of the backups is unreadable.
    pub async fn merge_subscription(&self, id: &SubscriptionId) -> Result<bool, BackupError> {
        let mut pass = RecordPass::default();
        let mode = RecordMode::Restore;
        let ids = [id.to_string()];
        Box::pin(pass.merge_ledgers(self, &ids)).await?;
        pass.ensure_none_failed()?;
        Box::pin(pass.compare::<Subscriptions>(self, &ids, Selection::All, mode)).await?;
        pass.ensure_none_failed()?;
        if pass.total(|counts| counts.damaged) > 0 {
            return Err(UNREADABLE.into());
        }
        Ok(pass.total(|counts| counts.repaired) > 0)
    }
}

impl HostBucket {
    /// Streams the latest backup of every subscription, in no order. An unreadable backup yields
    /// [`BucketError::InvalidDocument`].
    pub fn list_subscriptions<'a>(
        &'a self,
        secret: &'a BucketSecret,
    ) -> BoxStream<'a, Result<Subscription, BucketError>> {
        let present = read_all::<Subscriptions>(self, secret).try_filter_map(|backup| {
            future::ready(match backup {
                Backup::Present(subscription) => Ok(Some(subscription)),
                Backup::Unreadable(_) => Err(UNREADABLE),
                Backup::Missing | Backup::Deleted(_) => Ok(None),
            })
        });
        present.boxed()
    }

    /// Reads the latest backup of one subscription.
    pub async fn subscription_backup(
        &self,
        id: &SubscriptionId,
        secret: &BucketSecret,
    ) -> Result<Backup<Subscription>, BucketError> {
        let history = History::<Subscriptions>::new(self, secret, &id.to_string())?;
        Ok(Box::pin(history.read()).await?.backup)
    }

    /// Writes a backup of `subscription` without comparing it with the database or an existing
    /// backup.
    pub async fn put_subscription(
        &self,
        subscription: &Subscription,
        secret: &BucketSecret,
    ) -> Result<(), BucketError> {
        let history = History::<Subscriptions>::new(self, secret, &subscription.id.to_string())?;
        Box::pin(history.write(subscription, ExistingObject::Overwrite)).await
    }
}

/// Parses the subscription id from a document's name.
pub(crate) fn parse_document_id(name: &str) -> Option<SubscriptionId> {
    Subscriptions::parse_id(&unescape::<Subscriptions>(
        name.strip_suffix(DOCUMENT_SUFFIX)?,
    )?)
}

/// Returns the space that a subscription references directly: its carry space, or the space itself
/// for a self-funded space. If the subscription's invite or pass is unreadable, the constitution is
/// looked up in the database, where spaces are restored first.
async fn referenced_space(
    store: &Store,
    subscription: &Subscription,
) -> Result<Option<NewSpace>, StoreError> {
    let (space, constitution) = match (&subscription.carry, subscription.id) {
        (Some(carry), _) => (
            carry.space,
            open_carry(carry).ok().map(|opened| opened.constitution),
        ),
        (None, SubscriptionId::Space(space)) if subscription.pass.is_some() => (
            space,
            subscription
                .self_funded_pass()
                .map(|pass| pass.space().clone()),
        ),
        _ => return Ok(None),
    };
    Ok(match constitution {
        Some(constitution) => Some(NewSpace::from(&constitution)),
        None => store.space_by_pass_key(&space, &pass_key(&space)).await?,
    })
}
