//! Taking a carry space that its account closed from whoever has it (08 §10.4).

use hosting::reasons::End;
use hosting::subscription::Subscription;
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use store::{StoreError, SubscriptionChange, Written};

use super::Carrying;

/// Takes the carry space that `account` closed from these subscriptions, which stay paid.
///
/// # Errors
/// The store's. It is closed still, and to be read again.
pub(super) async fn detach_closed(
    carrying: &Carrying,
    carry_space: &ContentId,
    account: &Did,
    of: Vec<Subscription>,
) -> Result<(), StoreError> {
    let store = &carrying.hosting.store;
    let delete_at = carrying.retention.deadline(End::Closed.keeps_for());
    for subscription in of {
        let mut as_read = Some(subscription);
        while let Some(mut subscription) = as_read {
            let carry = subscription.carry.as_ref();
            if !carry.is_some_and(|it| it.space == *carry_space && it.account == *account) {
                break;
            }
            let replaces = Some(subscription.revision);
            subscription.detach();
            let change = SubscriptionChange {
                delete_at,
                ..SubscriptionChange::new(&subscription, replaces)
            };
            let written = store.write_subscription(&change);
            as_read = match carrying.write(written).await? {
                Written::Now | Written::Before => None,
                Written::Changed => carrying.read(store.subscription(&subscription.id)).await?,
            };
        }
    }
    Ok(())
}
