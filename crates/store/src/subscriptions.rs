//! Subscriptions and the requests about them, beside the entries (08 §4 to §8).

use async_trait::async_trait;
use hosting::request::ReplayKey;
use hosting::subscription::{
    Carry, Invoice, JsonText, Subscription, SubscriptionId, UnknownMember,
};
use hosting::sweep::Overdue;
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use serde::{Deserialize, Serialize};

use crate::codec::{count, to_integer};
use crate::failure::corrupt;
use crate::{AskedSpace, NewSpace, StoreError};

/// How many requests, or audited calls, that are over a new one forgets, so that as many go as come.
pub(crate) const FORGOTTEN_AT_ONCE: i64 = 10;

/// The fact that says whether the host is free, or since when it charges.
pub(crate) const TERMS: &str = "terms";
pub(crate) const FREE: &str = "free";

/// What a note of the terms says, in seconds since 1970.
pub(crate) fn charges_since(noted: Option<&str>) -> u64 {
    noted.and_then(|noted| noted.parse().ok()).unwrap_or(0)
}

/// A signed request that changes something.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AcceptedRequest {
    /// What it is remembered by.
    pub key: ReplayKey,
    /// The time now, in seconds since 1970.
    pub now: u64,
    /// Until when it is remembered, in seconds since 1970.
    pub remember_until: u64,
}

/// A change of a subscription.
#[derive(Clone, Copy, Debug)]
pub struct SubscriptionChange<'a> {
    /// The subscription as it is to be.
    pub subscription: &'a Subscription,
    /// The revision that it takes the place of, which must be a lower one; `None` for a new one.
    pub replaces: Option<u64>,
    /// The signed request that asked for it, if one did.
    pub request: Option<&'a AcceptedRequest>,
    /// What it asks for by itself, which is held from now on: the carry space attached to it, or the
    /// space whose own it is. To be given wherever that is another carry space
    /// than before or another pass, and harmless otherwise: a carry space's passes are then read again.
    pub asked: Option<&'a NewSpace>,
    /// Whether this is known from the bucket: what it asks for and was never held here is to be read
    /// back.
    pub is_from_bucket: bool,
    /// When what isn't held any more for it may be deleted, in seconds since 1970.
    pub delete_at: u64,
}

impl<'a> SubscriptionChange<'a> {
    /// A change that no signed request asked for and that leaves what is carried as it is.
    pub fn new(subscription: &'a Subscription, replaces: Option<u64>) -> SubscriptionChange<'a> {
        SubscriptionChange {
            subscription,
            replaces,
            request: None,
            asked: None,
            is_from_bucket: false,
            delete_at: 0,
        }
    }
}

/// What became of a subscription that was to be written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Written {
    /// It is written, and so is the request.
    Now,
    /// Nothing is: the request was accepted before.
    Before,
    /// Nothing is: the subscription isn't as it was read any more. Read it again and decide anew.
    Changed,
}

/// A subscription that a sweep has something to do with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OverdueSubscription {
    /// Whose it is.
    pub id: SubscriptionId,
    /// Until when it was paid, in seconds since 1970.
    pub paid_until: u64,
}

/// Where a host's subscriptions live. They belong to no shard and need no lease: whoever writes
/// one says which revision it read. One conformance suite runs against every kind.
#[async_trait]
pub trait Subscriptions: Send + Sync + 'static {
    /// A subscription; `None` where the host knows none.
    async fn subscription(&self, id: &SubscriptionId) -> Result<Option<Subscription>, StoreError>;

    /// Writes a subscription, and in the same transaction the request that asked for it, and which
    /// spaces are held since: a carry space that no subscription has any more takes its passes along.
    ///
    /// # Errors
    /// [`StoreError::NotHeld`] where another carry space than before isn't given with the change, and
    /// no other subscription has it attached; or the space whose own it is, with the first pass.
    async fn write_subscription(
        &self,
        change: &SubscriptionChange<'_>,
    ) -> Result<Written, StoreError>;

    /// Forgets a subscription that is at `revision`, as [`Subscriptions::write_subscription`] takes its
    /// carry space from it, and has its document deleted from the bucket. False where it is at another.
    async fn forget_subscription(
        &self,
        id: &SubscriptionId,
        revision: u64,
        delete_at: u64,
    ) -> Result<bool, StoreError>;

    /// Subscriptions by id, after `after`, at most `limit`.
    async fn subscriptions(
        &self,
        after: Option<&SubscriptionId>,
        limit: usize,
    ) -> Result<Vec<Subscription>, StoreError>;

    /// Takes in subscriptions that are known from the bucket, each with what it asks for by itself, in
    /// one step. Of that, what was never held here is to be read back. A subscription that
    /// is here already stays as it is, and one swept at that revision or later stays deleted.
    /// Says how many were taken in.
    async fn restore_subscriptions(
        &self,
        known: &[(Subscription, Option<NewSpace>)],
    ) -> Result<u64, StoreError>;

    /// Remembers a request that had nothing to change. One that was accepted before stays as it is.
    async fn accept_request(&self, request: &AcceptedRequest) -> Result<(), StoreError>;

    /// Whether a request was accepted before and is still remembered at `now`, in seconds since 1970.
    async fn has_accepted(&self, request: &ReplayKey, now: u64) -> Result<bool, StoreError>;

    /// Subscriptions that a sweep has something to do with, those over for longest first, and of one
    /// second by id; after `after`, at most `limit`.
    async fn overdue_subscriptions(
        &self,
        overdue: &Overdue,
        after: Option<&OverdueSubscription>,
        limit: usize,
    ) -> Result<Vec<OverdueSubscription>, StoreError>;

    /// Subscriptions whose documents in the bucket aren't known to be as they are, the oldest first,
    /// and of one second by id; after `after`, at most `limit`.
    async fn subscriptions_to_document(
        &self,
        after: Option<&Subscription>,
        limit: usize,
    ) -> Result<Vec<Subscription>, StoreError>;

    /// Notes of which revision a subscription's document in the bucket is. That may be an earlier one
    /// than noted, of a process that was slow to write it: then it is to be written anew.
    async fn mark_documented(&self, id: &SubscriptionId, revision: u64) -> Result<(), StoreError>;

    /// Whether a subscription's document in the bucket is known to be of `revision` or a later one.
    async fn is_documented(&self, id: &SubscriptionId, revision: u64) -> Result<bool, StoreError>;

    /// Subscriptions that were forgotten and whose documents are to be deleted from the bucket, with
    /// the revision each was at, at most `limit`. None that was made again since.
    async fn documents_to_delete(
        &self,
        limit: usize,
    ) -> Result<Vec<(SubscriptionId, u64)>, StoreError>;

    /// Records that the backup of a subscription swept at `revision` needs no more deleting.
    async fn mark_document_deleted(
        &self,
        id: &SubscriptionId,
        revision: u64,
    ) -> Result<(), StoreError>;

    /// Notes whether the host is free. Says since when it charges if it was free before, in seconds
    /// since 1970; 0 if it always did, as far as this database knows. `now` is the same.
    async fn note_terms(&self, is_free: bool, now: u64) -> Result<u64, StoreError>;

    /// The time by the database's clock, in seconds since 1970.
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
        let asks_by = subscription.asks_by();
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
            since: to_integer(subscription.since),
            revision: to_integer(subscription.revision),
            invoice_at: invoice.map(|invoice| to_integer(invoice.at)),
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
            Ok::<_, StoreError>(Invoice { at, json })
        });
        let unknown = details.unknown.into_iter().map(|(name, text, is_sealed)| {
            let json = member(&text)?;
            Ok::<_, StoreError>((name, UnknownMember { json, is_sealed }))
        });
        Ok(Subscription {
            id: id(&self.id)?,
            paid_until: count(self.paid_until)?,
            since: count(self.since)?,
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
pub(crate) fn asked_by_itself(space: &NewSpace) -> AskedSpace {
    AskedSpace {
        space: space.clone(),
        waits: false,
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
