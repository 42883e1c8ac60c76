//! Detaches a carry space that its account has closed (08 §10.4).

use minca_hosting::references::EndReason;
use minca_hosting::subscription::Subscription;
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use store::{StoreError, SubscriptionChange, WriteOutcome};

use super::context::HostingContext;

/// Detaches the carry space from `subscriptions`, which stay paid.
///
/// # Errors
/// If the store fails. The closing record stays pending and is retried.
pub(super) async fn detach_closed(
    hosting: &HostingContext,
    carry_space: &ContentId,
    account: &Did,
    subscriptions: Vec<Subscription>,
) -> Result<(), StoreError> {
    let store = hosting.store();
    let delete_at = hosting.retention_deadline(EndReason::Closed);
    for subscription in subscriptions {
        let mut current = Some(subscription);
        while let Some(mut subscription) = current {
            let carry = subscription.carry.as_ref();
            if !carry.is_some_and(|carry| carry.space == *carry_space && carry.account == *account)
            {
                break;
            }
            let replaces = Some(subscription.revision);
            subscription.detach();
            let change = SubscriptionChange {
                delete_at,
                ..SubscriptionChange::new(&subscription, replaces)
            };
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
