//! The changes to the database that the model asks for. Times are in Unix seconds.

use minca_hosting::status::QuotaNotice;
use minca_hosting::subscription::SubscriptionId;
use minca_record::constitution::Constitution;
use minca_record::content_id::ContentId;
use minca_record::did::Did;

use crate::ledger::{Posting, Terms};
use crate::subscription::Subscription;
use crate::usage::{OfflineSpace, PassChange};

/// One transaction. It concerns the subscription of the [`Facts`](crate::facts::Facts), unless it
/// names another.
#[derive(Debug)]
pub enum Write {
    /// Store this as the revision after its own. If the stored row has changed, skip the plan's
    /// remaining writes, and review again.
    Save(Box<Subscription>),
    /// Like `Save`, and start to host the space with this constitution.
    SaveWithSpace(Box<Subscription>, Box<Constitution>),
    /// Append to a key's ledger.
    Meter {
        /// The key.
        id: SubscriptionId,
        /// The size and the rate from now on.
        terms: Terms,
        /// Further entries.
        postings: Vec<Posting>,
        /// When they take effect.
        at: u64,
    },
    /// Charge for the time offline of spaces, and mark it as paid, unless someone else just has.
    PayOfflineTime(Vec<Posting>, Vec<OfflineSpace>),
    /// Set the stored [`Lifecycle::accepted_charge`](crate::subscription::Lifecycle) to zero.
    ClearAcceptedCharge,
    /// Store an account's quota notice unless it has one, and keep that until the given time.
    RenewQuotaNotice(Did, QuotaNotice, u64),
    /// Let a customer's waiting passes host their spaces, except those listed.
    AdmitPasses(ContentId, Vec<ContentId>),
    /// Withhold or resume a customer's passes.
    ChangePasses(ContentId, Vec<(ContentId, PassChange)>),
    /// Take a customer's spaces offline if none of its keys is in service.
    Pause(ContentId),
    /// Copy the customer's dates to the columns by which lists select the key.
    CopyDates,
    /// Record the result of a review.
    RecordUsage {
        /// The size that staff see.
        bytes: u64,
        /// A free account's idle deadline.
        idle_at: Option<u64>,
        /// When the sweep must look at the key.
        sweep_at: Option<u64>,
    },
    /// Queue a review of another key.
    RequestReview(SubscriptionId),
    /// Queue a review of every account that hosts this space.
    RequestReviewsForSpace(ContentId),
}
