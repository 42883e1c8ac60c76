//! Having a database that was lost know the subscriptions that the bucket has (08 §15, step 1).

use anyhow::Result;
use bucket::{Bucket, BucketError};
use futures::StreamExt;
use hosting::attach::open_carry;
use hosting::document::BucketSecret;
use hosting::pass::pass_key;
use hosting::reasons::End;
use hosting::subscription::{Subscription, SubscriptionId};
use store::{HostingStore, NewSpace, SubscriptionChange, Written};

/// Subscriptions written to the database in one step.
const PAGE: usize = 500;

/// What became of them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RestoredSubscriptions {
    /// Those that the bucket has.
    pub listed: u64,
    /// Those of them that the database lacked, or knew as they were before.
    pub lost: u64,
    /// Documents that can't be read, or whose carry space or pass can't be taken any more.
    pub unreadable: u64,
}

/// Takes in every subscription that the database lacks, or knows at an earlier revision, with what it asks
/// for by itself. A carry space's passes are read when that comes back. `now` is in seconds since 1970.
///
/// # Errors
/// What stands in the way, in words for the operator.
pub async fn restore(
    store: &dyn HostingStore,
    bucket: &Bucket,
    secret: &BucketSecret,
    now: u64,
) -> Result<RestoredSubscriptions> {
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
        match asked_by(store, &subscription).await? {
            None if subscription.asks_by().is_some() => restored.unreadable += 1,
            asked => page.push((subscription, asked)),
        }
        if page.len() == PAGE {
            restored.lost += take_in(store, &page, now).await?;
            page.clear();
        }
    }
    restored.lost += take_in(store, &page, now).await?;
    Ok(restored)
}

/// Takes in what the database lacks of these, and says of how many it did.
async fn take_in(
    store: &dyn HostingStore,
    page: &[(Subscription, Option<NewSpace>)],
    now: u64,
) -> Result<u64> {
    let carries_unpaid = |it: &Subscription| it.asks_by().is_some() && it.paid_until == 0;
    if page.iter().any(|(it, _)| carries_unpaid(it)) {
        // The host was free then. If it charges now, their grace period begins with the next start.
        store.note_terms(true, now).await?;
    }
    let mut lost = store.restore_subscriptions(page).await?;
    if lost == page.len() as u64 {
        return Ok(lost);
    }
    // A database that was brought back from a copy knows them as they were then.
    for (known, asked) in page {
        let Some(there) = store.subscription(&known.id).await? else {
            continue;
        };
        if there.revision >= known.revision {
            continue;
        }
        let change = SubscriptionChange {
            asked: asked.as_ref(),
            is_from_bucket: true,
            delete_at: now + End::Replaced.keeps_for(),
            ..SubscriptionChange::new(known, Some(there.revision))
        };
        if store.write_subscription(&change).await? == Written::Now {
            store.mark_documented(&known.id, known.revision).await?;
            lost += 1;
        }
    }
    Ok(lost)
}

/// The space that a subscription references directly: its carry space, or the space whose own it is.
/// If the invite or pass is unreadable, the space is looked up among those just restored.
async fn asked_by(
    store: &dyn HostingStore,
    subscription: &Subscription,
) -> Result<Option<NewSpace>> {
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
