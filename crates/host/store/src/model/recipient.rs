//! The rows of addresses that receive reminders.

use billing::subscription::Subscription;
use minca_hosting::subscription::SubscriptionId;
use minca_record::content_id::ContentId;

/// One confirmed address of one subscription. The store never sees the address itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecipientRow {
    /// The hash of the confirmation token.
    pub id: ContentId,
    /// The hash of the unsubscribe token. Rows with the same subscription and address share it.
    pub unsubscribe_key: ContentId,
    /// A keyed hash of the address alone, by which an operator finds the subscription.
    pub address_key: ContentId,
    /// The subscription, which need not exist.
    pub subscription: SubscriptionId,
    /// A keyed hash that stands for the network of the client that requested the reminders. It is
    /// used to limit how many addresses one client adds.
    pub source: String,
    /// Incremented by every change to `sealed`.
    pub revision: u64,
    /// The encrypted recipient, which includes the email address and the reminders that it has
    /// received.
    pub sealed: Vec<u8>,
}

/// A recipient with its subscription, which determines whether a mail is due.
#[derive(Clone, Debug, PartialEq)]
pub struct ListedRecipient {
    /// The recipient's stored row.
    pub row: RecipientRow,
    /// The recipient's subscription, or `None` if the subscription does not exist.
    pub subscription: Option<Subscription>,
    /// The size of the subscription's spaces at its last review.
    pub bytes: u64,
}

/// How many addresses a subscription may have.
#[derive(Clone, Copy, Debug)]
pub struct RecipientLimits {
    /// The most addresses that the subscription may have in total.
    pub total: u64,
    /// The most addresses that the subscription may have with the same [`RecipientRow::source`].
    pub per_source: u64,
}

/// The result of adding a recipient.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Enrollment {
    /// The address is a recipient of the subscription's reminders, with this id. An earlier
    /// confirmation may already have added it.
    Listed(ContentId),
    /// The address was not added, because the subscription has reached one of its
    /// [`RecipientLimits`].
    Full,
    /// The address was not added, because a recipient with the same id was removed earlier.
    Removed,
}
