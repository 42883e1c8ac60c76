//! Merges the bucket's subscriptions into a database that was lost or rolled back (08 §15, step 1).

use bucket::{Bucket, BucketError, SubscriptionBackup};
use futures::StreamExt;
use hosting::attach::open_carry;
use hosting::document::BucketSecret;
use hosting::pass::pass_key;
use hosting::reasons::End;
use hosting::subscription::{Subscription, SubscriptionId};
use store::{HostingStore, NewSpace, StoreError, SubscriptionChange, Written};

use super::attach::MAX_ATTEMPTS;

/// Subscriptions written to the database in one step.
const PAGE: usize = 500;

/// Why a restore stopped. Running it again is safe.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// The database failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The bucket failed.
    #[error(transparent)]
    Bucket(#[from] BucketError),
}

/// The outcome of a restore.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RestoredSubscriptions {
    /// Subscriptions found in the bucket.
    pub listed: u64,
    /// Subscriptions that were missing or outdated in the database.
    pub lost: u64,
    /// Backups that are unreadable, or whose carry space or pass is invalid.
    pub unreadable: u64,
}

/// Inserts the subscriptions that the database lacks and merges the others. Idempotent. A carry space's
/// passes are read once that space is restored. `now` is in seconds since 1970.
///
/// # Errors
/// The store's or the bucket's.
pub async fn restore(
    store: &dyn HostingStore,
    bucket: &Bucket,
    secret: &BucketSecret,
    now: u64,
) -> Result<RestoredSubscriptions, RestoreError> {
    let mut restored = RestoredSubscriptions::default();
    let mut page = Vec::new();
    let mut listed = bucket.list_subscriptions(secret);
    while let Some(subscription) = listed.next().await {
        let subscription = match subscription {
            Ok(subscription) => subscription,
            Err(BucketError::BadDocument(_)) => {
                restored.unreadable += 1;
                continue;
            }
            Err(error) => return Err(error.into()),
        };
        restored.listed += 1;
        match referenced_space(store, &subscription).await? {
            None if subscription.asks_by().is_some() => restored.unreadable += 1,
            asked => page.push((subscription, asked)),
        }
        if page.len() == PAGE {
            restored.lost += merge_page(store, &page, now).await?;
            page.clear();
        }
    }
    restored.lost += merge_page(store, &page, now).await?;
    Ok(restored)
}

/// Returns how many rows were inserted or changed.
async fn merge_page(
    store: &dyn HostingStore,
    page: &[(Subscription, Option<NewSpace>)],
    now: u64,
) -> Result<u64, StoreError> {
    for (backup, _) in page {
        let is_hosted_unpaid = backup.asks_by().is_some() && backup.paid_until == 0;
        if is_hosted_unpaid && store.subscription(&backup.id).await?.is_none() {
            // The host was free then. If it charges now, the grace period begins with the next start.
            store.note_terms(true, now).await?;
            break;
        }
    }
    let mut changed = store.restore_subscriptions(page).await?;
    if changed < page.len() as u64 {
        for (subscription, _) in page {
            let backup = SubscriptionBackup::Present(Box::new(subscription.clone()));
            changed += u64::from(merge_backup(store, &subscription.id, &backup, now).await?);
        }
    }
    Ok(changed)
}

/// Merges a backup into the subscription's row, if there is one. Returns whether the row changed.
pub(super) async fn merge_backup(
    store: &dyn HostingStore,
    id: &SubscriptionId,
    backup: &SubscriptionBackup,
    now: u64,
) -> Result<bool, StoreError> {
    for _ in 0..MAX_ATTEMPTS {
        let Some(row) = store.subscription(id).await? else {
            return Ok(false);
        };
        let Some(merged) = backup.merge_into(&row, store).await? else {
            return Ok(false);
        };
        let asked = referenced_space(store, &merged).await?;
        let change = SubscriptionChange {
            asked: asked.as_ref(),
            is_from_bucket: true,
            delete_at: now + End::Replaced.keeps_for(),
            ..SubscriptionChange::new(&merged, Some(row.revision))
        };
        if store.write_subscription(&change).await? == Written::Now {
            if let SubscriptionBackup::Present(backup) = backup {
                store.mark_documented(id, backup.revision).await?;
            }
            return Ok(true);
        }
    }
    let cause = "a subscription kept changing while its backup was merged: try again";
    Err(StoreError::Unavailable(cause.to_owned()))
}

/// The space that a subscription references directly: its carry space, or the subscribing space. If
/// the invite or pass is unreadable, the space is looked up among those just restored.
async fn referenced_space(
    store: &dyn HostingStore,
    subscription: &Subscription,
) -> Result<Option<NewSpace>, StoreError> {
    let (space, constitution) = match (&subscription.carry, subscription.id) {
        (Some(carry), _) => (
            carry.space,
            open_carry(carry).ok().map(|it| it.constitution),
        ),
        (None, SubscriptionId::Space(space)) if subscription.pass.is_some() => {
            (space, subscription.own_pass().map(|it| it.space().clone()))
        }
        _ => return Ok(None),
    };
    Ok(match constitution {
        Some(constitution) => Some(NewSpace::from(&constitution)),
        None => store.space_by_pass_key(&space, &pass_key(&space)).await?,
    })
}
