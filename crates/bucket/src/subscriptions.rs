//! The bucket's copies of subscriptions (08 §14.2).

use futures::StreamExt;
use futures::stream::BoxStream;
use hosting::document::{self, BucketSecret, SUBSCRIPTIONS, document_name, may_replace};
use hosting::subscription::{Subscription, SubscriptionId};
use store::Subscriptions;

use crate::bucket::{Bucket, READS};
use crate::carried::up_to_an_error;
use crate::error::BucketError;
use crate::flush::FlushError;

/// No subscription of ours is larger; a larger object is none.
const MAX_SUBSCRIPTION_BYTES: u64 = 4 * 1024 * 1024;

/// Documents read at once while they are listed.
const READS_AT_ONCE: usize = 16;

/// Has the bucket know a subscription as it is, and notes in the store that it does. False, and
/// nothing is noted, where the bucket knows a later revision: the database was brought back from
/// before it.
///
/// `nonce` is random, and never used again. Whoever calls this for one subscription does so one
/// call after the other, whichever process it is: of two at once the older may stay.
///
/// # Errors
/// [`FlushError`]. What was to be written still is ([`Subscriptions::subscriptions_to_document`]).
pub async fn document_subscription(
    store: &dyn Subscriptions,
    bucket: &Bucket,
    secret: &BucketSecret,
    nonce: [u8; 12],
    subscription: &Subscription,
) -> Result<bool, FlushError> {
    let is_put = bucket.put_subscription(secret, nonce, subscription).await?;
    if is_put {
        let revision = subscription.revision;
        store.mark_documented(&subscription.id, revision).await?;
    }
    Ok(is_put)
}

/// Has the bucket know a subscription no more that was forgotten at `revision`, and notes in the
/// store that it doesn't. A document of a later revision stays: the subscription was made again.
///
/// # Errors
/// [`FlushError`]. What was to be deleted still is ([`Subscriptions::documents_to_delete`]).
pub async fn delete_document(
    store: &dyn Subscriptions,
    bucket: &Bucket,
    secret: &BucketSecret,
    id: &SubscriptionId,
    revision: u64,
) -> Result<(), FlushError> {
    let name = document_name(id);
    let there = bucket.subscription_revision(&name, secret).await?;
    if there.is_none_or(|there| may_replace(there, revision)) {
        bucket.delete(&name).await?;
    }
    Ok(store.mark_document_deleted(id).await?)
}

impl Bucket {
    /// The subscriptions that the bucket has, in no order. A document that can't be read is an item
    /// of its own, [`BucketError::BadDocument`], and the rest follows; after any other error nothing
    /// does.
    pub fn list_subscriptions<'a>(
        &'a self,
        secret: &'a BucketSecret,
    ) -> BoxStream<'a, Result<Subscription, BucketError>> {
        let listed = self.list(SUBSCRIPTIONS);
        let read = listed.map(async |object| {
            let object = match object {
                Ok(object) => object,
                Err(error) => return Some(Err(error)),
            };
            let name = object.location.filename()?;
            let name = format!("{SUBSCRIPTIONS}/{name}");
            match self.read_subscription(&name, secret).await {
                // Gone since it was listed.
                Err(BucketError::NotFound) => None,
                read => Some(read),
            }
        });
        let found = read.buffer_unordered(READS_AT_ONCE);
        up_to_an_error(found.filter_map(async |read| read).boxed())
    }

    /// The bucket's copy of a subscription.
    ///
    /// # Errors
    /// [`BucketError::NotFound`] if there is none, [`BucketError::BadDocument`] if it is unreadable, or the
    /// bucket's failure.
    pub async fn get_subscription(
        &self,
        id: &SubscriptionId,
        secret: &BucketSecret,
    ) -> Result<Subscription, BucketError> {
        self.read_subscription(&document_name(id), secret).await
    }

    /// A subscription's document, read again where it came damaged.
    async fn read_subscription(
        &self,
        name: &str,
        secret: &BucketSecret,
    ) -> Result<Subscription, BucketError> {
        for _ in 0..READS {
            let document = self.get(name, MAX_SUBSCRIPTION_BYTES).await?;
            let read = document.and_then(|it| document::read(name, &it, secret).ok());
            if let Some(there) = read {
                return Ok(there);
            }
        }
        Err(BucketError::BadDocument(
            "expected a subscription that this host sealed",
        ))
    }

    /// Writes a subscription's document, sealed, unless the bucket has one of a later revision;
    /// says whether it did.
    async fn put_subscription(
        &self,
        secret: &BucketSecret,
        nonce: [u8; 12],
        subscription: &Subscription,
    ) -> Result<bool, BucketError> {
        let name = document_name(&subscription.id);
        let there = self.subscription_revision(&name, secret).await?;
        if there.is_some_and(|there| !may_replace(there, subscription.revision)) {
            return Ok(false);
        }
        let document = document::write(subscription, Some((secret, nonce)));
        let document = document.map_err(|_| BucketError::BadDocument("expected less to seal"))?;
        self.checkpoint().await?;
        self.put(&name, document).await?;
        Ok(true)
    }

    /// Of which revision a document is; `None` where there is none, or one that can't be read,
    /// which is no reason to leave it so.
    async fn subscription_revision(
        &self,
        name: &str,
        secret: &BucketSecret,
    ) -> Result<Option<u64>, BucketError> {
        match self.read_subscription(name, secret).await {
            Ok(there) => Ok(Some(there.revision)),
            Err(BucketError::NotFound | BucketError::BadDocument(_)) => Ok(None),
            Err(error) => Err(error),
        }
    }
}
