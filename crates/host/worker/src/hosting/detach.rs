//! Ends the service of a carry space that its account has closed (08 §10.4).

use billing::subscription::Subscription;
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use store::{StoreError, SubscriptionChange, WriteOutcome};

use super::context::HostingContext;

/// Ends the service of those `subscriptions` through which `account` attached `carry_space`,
/// because the account has closed that carry space. The paid periods stay unchanged. `closed_at` is
/// the date of the record that closed the carry space, in Unix seconds. A subscription that has
/// resumed since that date is left alone: apps also close a carry space when its subscription
/// lapses, and that old record must not end the resumed service.
///
/// # Errors
/// If the store fails. The closing record stays pending and is retried.
pub(super) async fn detach_closed(
    hosting: &HostingContext,
    carry_space: &ContentId,
    (account, closed_at): (Did, u64),
    subscriptions: Vec<Subscription>,
) -> Result<(), StoreError> {
    let store = hosting.store();
    for subscription in subscriptions {
        let mut current = Some(subscription);
        while let Some(mut subscription) = current {
            let carry = subscription.carry.as_ref();
            let is_closed = carry
                .is_some_and(|carry| carry.space == *carry_space && carry.account == account)
                && closed_at >= subscription.lifecycle.resumed_at;
            let replaces = Some(subscription.revision);
            if !is_closed || !subscription.close(&hosting.policy(), hosting.now()) {
                break;
            }
            let change = SubscriptionChange::new(&subscription, replaces);
            let written = store.write_subscription(&change);
            current = match hosting.write(written).await? {
                WriteOutcome::Written | WriteOutcome::Replayed => None,
                WriteOutcome::Conflict => {
                    hosting.read(store.subscription(&subscription.id)).await?
                }
            };
        }
    }
    Ok(())
}
