//! Limits the mails that anyone can ask for.

use std::time::Duration;

use billing::document::BucketSecret;
use billing::reminder::EmailAddress;
use billing::subscription::Subscription;
use limits::AddressKey;
use store::{RateLimit, Store, StoreError};

use crate::http::{ApiError, reject_if_throttled};

/// The daily limits for each [`Purpose`], across the cluster.
const MAILS_PER_CLIENT: u32 = 20;
pub(crate) const MAILS_PER_MAILBOX_AND_CLIENT: u32 = 5;
const MAILS_PER_MAILBOX: u32 = 15;
const MAILS_PER_AUDIENCE: u32 = 2_000;
const MAILS_FOR_UNKNOWN_SUBSCRIPTIONS: u32 = 100;

/// How long a request waits for the SMTP server or the bucket. It is shorter than the 15 s after
/// which clients abandon a request, so that they still receive the response.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(10);

/// What a mail is for. Each purpose has its own limits.
#[derive(Clone, Copy)]
pub(super) enum Purpose {
    Confirmation,
    PayerConfirmation,
    Links,
}

/// The subscriptions that share a daily total. Anyone can make up a subscription, and must not use
/// up the mails of those that have data or pay.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Audience {
    Unknown,
    Known,
    Attached,
    Paying,
}

impl Audience {
    pub(super) fn of(subscription: Option<&Subscription>, now: u64) -> Audience {
        match subscription {
            None => Audience::Unknown,
            Some(found) if found.carry.is_none() => Audience::Known,
            Some(found) if found.unpaid_from() > now => Audience::Paying,
            Some(_) => Audience::Attached,
        }
    }
}

/// The daily limits on the mails for one purpose.
pub(super) struct Limits<'a> {
    pub(super) store: &'a Store,
    pub(super) secret: &'a BucketSecret,
    pub(super) purpose: Purpose,
}

impl Limits<'_> {
    pub(super) async fn charge_client(&self, client: AddressKey) -> Result<(), ApiError> {
        let name = format!("from {}", client.site().address());
        reject_if_throttled(self.charge(&name, MAILS_PER_CLIENT).await?)
    }

    /// Counts a mail against the total of `audience`. Returns the time to wait if that is used up.
    pub(super) async fn charge_total(
        &self,
        audience: Audience,
    ) -> Result<Option<Duration>, StoreError> {
        let (name, per_day) = match audience {
            Audience::Unknown => ("total unknown", MAILS_FOR_UNKNOWN_SUBSCRIPTIONS),
            Audience::Known => ("total known", MAILS_PER_AUDIENCE),
            Audience::Attached => ("total attached", MAILS_PER_AUDIENCE),
            Audience::Paying => ("total paying", MAILS_PER_AUDIENCE),
        };
        self.charge(name, per_day).await
    }

    /// Likewise for the mails that `client` sends to the mailbox of `address`.
    pub(super) async fn charge_pair(
        &self,
        address: &EmailAddress,
        client: AddressKey,
    ) -> Result<Option<Duration>, StoreError> {
        let pair = format!("{} from {}", address.mailbox(), client.site().address());
        self.charge(&pair, MAILS_PER_MAILBOX_AND_CLIENT).await
    }

    /// Counts a mail to the mailbox of `address`, and returns whether it may be sent. Other clients
    /// may have used up this limit, which an error would reveal.
    pub(super) async fn admit_to_mailbox(
        &self,
        address: &EmailAddress,
    ) -> Result<bool, StoreError> {
        let wait = self.charge(&address.mailbox(), MAILS_PER_MAILBOX).await?;
        Ok(wait.is_none())
    }

    async fn charge(&self, name: &str, per_day: u32) -> Result<Option<Duration>, StoreError> {
        let prefix = match self.purpose {
            Purpose::Confirmation => "remind",
            Purpose::Links => "links",
            Purpose::PayerConfirmation => "payer",
        };
        let store = self.store;
        let key = self.secret.keyed_hash(&format!("{prefix} {name}"));
        let now = store.database_clock().await?;
        store
            .charge_rate_limit(&key, RateLimit::per_day(per_day), now)
            .await
    }
}
