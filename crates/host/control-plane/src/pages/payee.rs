//! Finds the subscription that a link to the payment page names, and what the visitor may learn.
//!
//! A link in an email carries an encrypted token with the subscription's id. A client that the host
//! has refused access to a space passes that space's id instead. A space id works only while a
//! lapsed subscription retains the space. That must be a member's subscription, or the space's own.

use billing::subscription::Subscription;
use billing::wording::{SUSPENSION, describe_deletion};
use minca_hosting::retention::Cause;
use minca_hosting::subscription::SubscriptionId;
use minca_record::content_id::ContentId;
use store::{StoreError, SuspensionTarget};

use super::Pages;
use crate::links::{Holder, Link, open_payee};
use crate::wording::FormatNumber;

/// A subscription whose service a payment would keep or restore.
pub(super) struct Payee {
    pub(super) subscription: Subscription,
    /// Whether the link's holder may see the balance, the size and all notices.
    pub(super) may_see_details: bool,
}

/// Why a link leads to no payment.
pub(super) enum NoPayee {
    InvalidLink,
    /// The data was deleted at this time, in seconds since 1970.
    Deleted(u64),
    /// Only the holder of a mail's token is told this.
    Suspended,
    /// The space is paid, suspended or unknown. A stranger must not learn which.
    Space,
    /// Likewise for a subscription.
    Subscription,
}

impl NoPayee {
    /// The heading and the text of the page.
    pub(super) fn explain(&self) -> (&'static str, String) {
        let (title, text) = match self {
            NoPayee::InvalidLink => (
                "This link does not work",
                "It is incomplete. Open the whole link, or pay in the hosting settings of your app.",
            ),
            NoPayee::Deleted(at) => {
                return (
                    "The data is deleted",
                    describe_deletion(*at, u64::long_date),
                );
            }
            NoPayee::Suspended => ("This account is suspended", SUSPENSION),
            NoPayee::Space => (
                "This link takes no payment now",
                "If you have just paid, there is nothing more to do. If the space needs a payment, use \
                 the link in a reminder email from this host, or the hosting settings of your app. \
                 Without either, ask another member or the host's operator.",
            ),
            NoPayee::Subscription => (
                "This link takes no payment now",
                "If you have just paid, there is nothing more to do. \
                 The hosting settings of your app show the balance.",
            ),
        };
        (title, text.to_owned())
    }
}

impl Pages {
    /// Returns the subscription that `link` names. `now` is in seconds since 1970.
    pub(super) async fn find_payee(
        &self,
        link: &Link,
        now: u64,
    ) -> Result<Result<Payee, NoPayee>, StoreError> {
        let service = &*self.service;
        let store = &service.store;
        let named = match (&link.space, &link.t) {
            (Some(space), _) => ContentId::parse(space.trim())
                .ok()
                .map(SubscriptionId::Space),
            (None, Some(token)) => open_payee(token, &service.secret),
            (None, None) => None,
        };
        let Some(named) = named else {
            return Ok(Err(NoPayee::InvalidLink));
        };

        let (found, refusal) = match named {
            SubscriptionId::Space(space)
                if store.is_suspended(&SuspensionTarget::Space(space)).await? =>
            {
                return Ok(Err(NoPayee::Space));
            }
            SubscriptionId::Space(space) if link.space.is_some() => {
                let found = service.notices().payee_for(&space).await?;
                (found.filter(is_lapsed), NoPayee::Space)
            }
            SubscriptionId::Space(_) => {
                let found = store.subscription(&named).await?;
                if found.as_ref().is_none_or(|found| found.pass.is_none())
                    && store.deleted_at(&named, now).await?.is_none()
                {
                    let ledgers = service.ledgers();
                    let subscription = ledgers.with_ledger(named, found.clone(), now).await?;
                    let statements = service.statements();
                    if statements
                        .without_quote(&subscription, now)
                        .await?
                        .is_payable
                    {
                        return Ok(Ok(Payee {
                            subscription,
                            may_see_details: false,
                        }));
                    }
                }
                (found, NoPayee::Space)
            }
            SubscriptionId::Account(_) => {
                (store.subscription(&named).await?, NoPayee::Subscription)
            }
        };
        let Some(subscription) = found else {
            let deleted_at = store.deleted_at(&named, now).await?;
            return Ok(Err(deleted_at.map_or(refusal, NoPayee::Deleted)));
        };

        let may_see_details = self.may_see_details(link, &subscription.id, now).await?;
        let lifecycle = &subscription.lifecycle;
        if lifecycle.is_on_hold() {
            let is_own_account = may_see_details && matches!(named, SubscriptionId::Account(_));
            return Ok(Err(if is_own_account {
                NoPayee::Suspended
            } else {
                refusal
            }));
        }

        if subscription.is_payable(&service.policy()) {
            return Ok(Ok(Payee {
                subscription,
                may_see_details,
            }));
        }
        Ok(Err(subscription
            .data_deleted_at()
            .map_or(refusal, NoPayee::Deleted)))
    }

    /// Whether the holder of `link` is entitled to the balance and size of the subscription `id`.
    async fn may_see_details(
        &self,
        link: &Link,
        id: &SubscriptionId,
        now: u64,
    ) -> Result<bool, StoreError> {
        if matches!(id, SubscriptionId::Space(_)) {
            // A self-funded space's public status already has its balance and size (08 §7).
            return Ok(true);
        }
        let service = &*self.service;
        let token = link.v.as_deref();
        let Some(viewer) = token.and_then(|token| Holder::of_viewer(token, now, &service.secret))
        else {
            return Ok(false);
        };
        let row = service.store.recipient(&viewer.recipient).await?;
        Ok(row.is_some_and(|row| row.subscription == *id))
    }
}

fn is_lapsed(subscription: &Subscription) -> bool {
    let stopped = subscription.lifecycle.stopped;
    stopped.is_some_and(|stop| stop.cause == Cause::Lapsed)
}
