//! Subscriptions and the requests about them, beside the entries (08 §4 to §8).

use async_trait::async_trait;
use hosting::request::ReplayKey;
use hosting::subscription::{
    Carry, Invoice, JsonText, Subscription, SubscriptionId, UnknownMember,
};
use hosting::sweep::OverdueFilter;
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use serde::{Deserialize, Serialize};

use crate::codec::{count, to_integer};
use crate::failure::corrupt;
use crate::{NewSpace, PassTarget, StoreError};

/// How many requests, or audited calls, that are over a new one forgets, so that as many go as come.
pub(crate) const FORGOTTEN_AT_ONCE: i64 = 10;

/// The fact that says whether the host is free, or since when it charges.
pub(crate) const TERMS: &str = "terms";
pub(crate) const FREE: &str = "free";

/// What a note of the terms says, in seconds since 1970.
pub(crate) fn charges_since(noted: Option<&str>) -> u64 {
    noted.and_then(|noted| noted.parse().ok()).unwrap_or(0)
}

/// An accepted signed request that changes state. It is stored to detect replays (08 §5.3).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AcceptedRequest {
    /// The request's identity.
    pub key: ReplayKey,
    /// The current time, in seconds since 1970.
    pub now: u64,
    /// When the entry expires, in seconds since 1970.
    pub expires_at: u64,
}

/// A change to a subscription.
#[derive(Clone, Copy, Debug)]
pub struct SubscriptionChange<'a> {
    /// The new state of the subscription.
    pub subscription: &'a Subscription,
    /// The revision that it replaces, which must be lower. `None` for a new subscription.
    pub replaces: Option<u64>,
    /// The signed request that caused the change, if any.
    pub request: Option<&'a AcceptedRequest>,
    /// The space that the subscription references directly: its carry space, or the space itself if
    /// that pays for itself. Required when the carry space or pass changes. Otherwise harmless: the
    /// carry space's passes are processed again.
    pub space: Option<&'a NewSpace>,
    /// Whether the change comes from a backup. The space is then restored, unless it already has a
    /// row.
    pub is_from_bucket: bool,
    /// When spaces that lose their last reference may be deleted, in seconds since 1970.
    pub delete_at: u64,
}

impl<'a> SubscriptionChange<'a> {
    /// A change that has no signed request and does not affect the referenced spaces.
    pub fn new(subscription: &'a Subscription, replaces: Option<u64>) -> SubscriptionChange<'a> {
        SubscriptionChange {
            subscription,
            replaces,
            request: None,
            space: None,
            is_from_bucket: false,
            delete_at: 0,
        }
    }
}

/// The outcome of
/// [`SubscriptionStore::write_subscription`](crate::SubscriptionStore::write_subscription).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteOutcome {
    /// The subscription and the request were written.
    Written,
    /// Nothing was written, because the request had already been accepted.
    Replayed,
    /// Nothing was written, because the subscription changed after it was read. Read it again and
    /// retry.
    Conflict,
}

/// A subscription that the sweep must process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OverdueSubscription {
    /// The subscription's id.
    pub id: SubscriptionId,
    /// The end of the paid period, in seconds since 1970.
    pub paid_until: u64,
}

/// Subscriptions and their backups (08 §4 to §8). They belong to no shard and need no lease: writes
/// use optimistic concurrency on the revision.
#[async_trait]
pub trait SubscriptionStore: Send + Sync + 'static {
    /// Looks up a subscription.
    async fn subscription(&self, id: &SubscriptionId) -> Result<Option<Subscription>, StoreError>;

    /// Atomically writes a subscription, its request, and the resulting hosting states. A carry
    /// space that loses its last subscription also loses its passes.
    ///
    /// # Errors
    /// [`StoreError::NotHosted`] if [`SubscriptionChange::space`] is required but missing, and no
    /// other subscription has attached that carry space.
    async fn write_subscription(
        &self,
        change: &SubscriptionChange<'_>,
    ) -> Result<WriteOutcome, StoreError>;

    /// Deletes a subscription, detaches its carry space, and queues its backup for deletion. False
    /// if it is not at `revision`.
    async fn delete_subscription(
        &self,
        id: &SubscriptionId,
        revision: u64,
        delete_at: u64,
    ) -> Result<bool, StoreError>;

    /// At most `limit` subscriptions with ids after `after`, ordered by id.
    async fn subscriptions(
        &self,
        after: Option<&SubscriptionId>,
        limit: usize,
    ) -> Result<Vec<Subscription>, StoreError>;

    /// Atomically inserts subscriptions from their backups, each with the space that it references
    /// directly. That space is scheduled for restore unless it has a row. Skips a subscription that
    /// exists, or that was swept at the same or a later revision. Returns the number inserted.
    async fn restore_subscriptions(
        &self,
        backups: &[(Subscription, Option<NewSpace>)],
    ) -> Result<u64, StoreError>;

    /// Records a request that changed nothing. An existing entry is left unchanged.
    async fn accept_request(&self, request: &AcceptedRequest) -> Result<(), StoreError>;

    /// Whether a request was accepted and its entry has not expired at `now` (seconds since 1970).
    async fn has_accepted(&self, request: &ReplayKey, now: u64) -> Result<bool, StoreError>;

    /// At most `limit` subscriptions for the sweep to process, after `after`, ordered by
    /// `paid_until` and id.
    async fn overdue_subscriptions(
        &self,
        overdue: &OverdueFilter,
        after: Option<&OverdueSubscription>,
        limit: usize,
    ) -> Result<Vec<OverdueSubscription>, StoreError>;

    /// At most `limit` subscriptions whose backups may be out of date, after `after`, ordered by
    /// creation time and id.
    async fn subscriptions_to_back_up(
        &self,
        after: Option<&Subscription>,
        limit: usize,
    ) -> Result<Vec<Subscription>, StoreError>;

    /// Records the revision of a subscription's backup. A slow process may report an earlier
    /// revision than the recorded one, which queues the backup again.
    async fn mark_subscription_backed_up(
        &self,
        id: &SubscriptionId,
        revision: u64,
    ) -> Result<(), StoreError>;

    /// Whether a subscription's backup is known to have `revision` or a later one.
    async fn is_subscription_backed_up(
        &self,
        id: &SubscriptionId,
        revision: u64,
    ) -> Result<bool, StoreError>;

    /// At most `limit` deleted subscriptions whose backups must be deleted, with their last
    /// revisions. Excludes any that were created again.
    async fn subscription_backups_to_delete(
        &self,
        limit: usize,
    ) -> Result<Vec<(SubscriptionId, u64)>, StoreError>;

    /// Records that the backup of a subscription swept at `revision` needs no more deleting.
    async fn mark_subscription_backup_deleted(
        &self,
        id: &SubscriptionId,
        revision: u64,
    ) -> Result<(), StoreError>;

    /// Records whether the host is free. Returns when it began to charge, or 0 if it is free or has
    /// always charged. Times are in seconds since 1970.
    async fn record_billing_mode(&self, is_free: bool, now: u64) -> Result<u64, StoreError>;

    /// The database's time, in seconds since 1970.
    async fn database_clock(&self) -> Result<u64, StoreError>;
}

/// A subscription as both databases have it.
#[derive(sqlx::FromRow)]
pub(crate) struct Columns {
    pub(crate) id: String,
    pub(crate) paid_until: i64,
    pub(crate) since: i64,
    pub(crate) revision: i64,
    pub(crate) invoice_at: Option<i64>,
    pub(crate) quota: Option<i64>,
    /// What it [asks by](Subscription::asks_by).
    pub(crate) carry: Option<Vec<u8>>,
    pub(crate) details: Vec<u8>,
}

/// What of a subscription no statement looks into, as JSON.
#[derive(Serialize, Deserialize)]
struct Details {
    /// The carry space's account, and the invite.
    carry: Option<(String, Box<str>)>,
    pass: Option<String>,
    invoice: Option<String>,
    /// Each with whether it was sealed.
    unknown: Vec<(Box<str>, String, bool)>,
}

impl Columns {
    pub(crate) fn of(subscription: &Subscription) -> Result<Columns, StoreError> {
        let text = |json: &JsonText| json.as_str().to_owned();
        let carry = subscription.carry.as_ref();
        let asks_by = subscription.referrer_id();
        let invoice = subscription.invoice.as_ref();
        let unknown = subscription.unknown.iter();
        let unknown = unknown.map(|(name, it)| (name.clone(), text(&it.json), it.is_sealed));
        let details = Details {
            carry: carry.map(|carry| (carry.account.to_string(), carry.invite.clone())),
            pass: subscription.pass.as_ref().map(text),
            invoice: invoice.map(|invoice| text(&invoice.json)),
            unknown: unknown.collect(),
        };
        let details = serde_json::to_vec(&details);
        Ok(Columns {
            id: subscription.id.to_string(),
            paid_until: to_integer(subscription.paid_until),
            since: to_integer(subscription.created_at),
            revision: to_integer(subscription.revision),
            invoice_at: invoice.map(|invoice| to_integer(invoice.issued_at)),
            quota: subscription.quota.map(to_integer),
            carry: asks_by.map(|id| id.digest().to_vec()),
            details: details.map_err(|_| corrupt("a subscription cannot be serialized as JSON"))?,
        })
    }

    pub(crate) fn read(self) -> Result<Subscription, StoreError> {
        let details: Details = serde_json::from_slice(&self.details)
            .map_err(|_| corrupt("a subscription's details are malformed"))?;
        let carry = details.carry.zip(self.carry);
        let carry = carry.map(|((account, invite), space)| {
            let account =
                Did::parse(&account).map_err(|_| corrupt("an account DID is malformed"))?;
            let space: ContentId = crate::codec::id(&space)?;
            Ok::<_, StoreError>(Carry {
                account,
                space,
                invite,
            })
        });
        let invoice = details.invoice.zip(self.invoice_at);
        let invoice = invoice.map(|(text, at)| {
            let (at, json) = (count(at)?, member(&text)?);
            Ok::<_, StoreError>(Invoice {
                issued_at: at,
                json,
            })
        });
        let unknown = details.unknown.into_iter().map(|(name, text, is_sealed)| {
            let json = member(&text)?;
            Ok::<_, StoreError>((name, UnknownMember { json, is_sealed }))
        });
        Ok(Subscription {
            id: id(&self.id)?,
            paid_until: count(self.paid_until)?,
            created_at: count(self.since)?,
            revision: count(self.revision)?,
            quota: self.quota.map(count).transpose()?,
            carry: carry.transpose()?,
            pass: details.pass.as_deref().map(member).transpose()?,
            invoice: invoice.transpose()?,
            unknown: unknown.collect::<Result<_, _>>()?,
        })
    }
}

/// The key of the row in `passes` by which a space is held that pays for itself. Those of records begin
/// otherwise.
pub(crate) const OWN_PASS: &str = "own";

/// What the pass of a space that pays for itself asks for.
pub(crate) fn asked_by_itself(space: &NewSpace) -> PassTarget {
    PassTarget {
        space: space.clone(),
        is_waiting: false,
    }
}

/// A subscription's id and until when it was paid, as they were written.
pub(crate) fn overdue(
    (text, paid_until): (String, i64),
) -> Result<OverdueSubscription, StoreError> {
    Ok(OverdueSubscription {
        id: id(&text)?,
        paid_until: count(paid_until)?,
    })
}

/// After which time and id a page begins, by those of the last subscription before it. No id is
/// empty.
pub(crate) fn page_start(last: Option<(u64, SubscriptionId)>) -> (i64, String) {
    last.map_or((0, String::new()), |(time, id)| {
        (to_integer(time), id.to_string())
    })
}

/// A subscription's id as it was written.
pub(crate) fn id(text: &str) -> Result<SubscriptionId, StoreError> {
    SubscriptionId::parse(text).map_err(|_| corrupt("a subscription id is malformed"))
}

fn member(text: &str) -> Result<JsonText, StoreError> {
    JsonText::parse(text).ok_or_else(|| corrupt("a subscription field is not valid JSON"))
}
