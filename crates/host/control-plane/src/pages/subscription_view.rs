//! Composes the page on which a subscriber reads the standing, the ledger and the spaces.

use askama::Template;
use billing::reader::{Payments, Reader};
use billing::standing::Standing;
use billing::subscription::{Renewal, Subscription};
use billing::usage::{PassState, RequestedSpace};
use minca_hosting::billing::Money;
use minca_hosting::retention::Cause;
use minca_hosting::subscription::SubscriptionId;
use minca_record::content_id::ContentId;

use super::Pages;
use super::key_dates::{self, KeyDate};
use super::statement::{self, Line};
use crate::http::ApiError;
use crate::links::{Holder, PAY_PATH};
use crate::wording::{
    FormatMoney, FormatNumber, PriceList, name_spaces, name_subscription, short_id,
};

/// How many lines of the statement the page shows.
const MAX_LINES: usize = 200;

#[derive(Template)]
#[template(path = "subscription.html")]
pub(super) struct SubscriptionPage<'a> {
    host_name: &'a str,
    contact: &'a str,
    token: &'a str,
    id: SubscriptionId,
    /// `None` on a space's page, which anyone can get.
    payments: Option<Payments<'a>>,
    name: String,
    standing: Standing,
    /// What needs the subscriber's attention.
    warnings: Vec<String>,
    /// Empty if no notice needs action, or if its dates are not backed up.
    dates: Vec<KeyDate>,
    /// The monthly payment that the reader has just cancelled.
    pub(super) cancelled: Option<&'a str>,
    /// What becomes of the data, if no notice says that.
    outlook: Option<String>,
    /// `None` on a host without prices.
    balance: Option<Money>,
    price: Option<String>,
    includes_tax: bool,
    /// `None` if the host takes no payment for this subscription.
    pay_url: Option<String>,
    /// How to pay a host that takes no payments itself.
    instructions: Option<String>,
    manage_url: Option<&'a str>,
    spaces: Vec<Space>,
    /// The size of the list of spaces itself.
    carry_space_bytes: u64,
    lines: Vec<Line>,
    has_older_lines: bool,
}

struct Space {
    id: ContentId,
    state: &'static str,
    bytes: u64,
    /// The payment page of a space that must pay for itself.
    pay_url: Option<String>,
}

impl Pages {
    pub(super) async fn compose_subscription<'a>(
        &'a self,
        subscription: &'a Subscription,
        token: &'a str,
        holder: &Holder,
    ) -> Result<SubscriptionPage<'a>, ApiError> {
        let service = &*self.service;
        let id = &subscription.id;
        let policy = service.policy();
        let now = service.time().subscription_time().await?;
        // A payer's address gets no link to this page.
        let reader = Reader::of(id, true);
        let payments = reader.payments(subscription);
        let standing = service
            .standings()
            .for_reader(reader, subscription, now)
            .await?;

        let mut warnings = Vec::new();
        warnings.extend(policy.schedule().announcement(u64::long_date));
        let mut outlook = None;
        let mut dates = Vec::new();
        if standing.notices.is_empty() {
            outlook = Some(standing.describe_outlook(u64::long_date));
        } else if service
            .backups()
            .commit_to_dates(subscription)
            .await
            .is_ok()
        {
            dates = key_dates::of_notices(&standing, now);
            warnings.extend(standing.notices.iter().map(|stated| {
                let spaces = name_spaces(&stated.spaces);
                standing.describe_with_remedy(&stated.notice, &spaces, None, u64::long_date)
            }));
        } else {
            let text = "Some data is or will be offline. The host cannot state the dates at the \
                moment, so reload this page later.";
            warnings.push(text.to_owned());
        }
        warnings.extend(standing.describe_deleted_spaces());
        let failed = payments.and_then(|payments| payments.failed(now));
        warnings.extend(failed.map(|failed| {
            let date = failed.at.long_date();
            format!("A payment of ${} failed on {date}.", failed.amount)
        }));

        let pay_url = |id: &SubscriptionId, is_payable: bool| {
            if !is_payable || !service.takes_payments() {
                return Ok(None);
            }
            let query = holder.payment_query(id, &service.secret);
            let query = query.map_err(|_| ApiError::unavailable())?;
            Ok::<_, ApiError>(Some(format!("{PAY_PATH}?{query}")))
        };

        let usage = service.notices().usage_of(subscription).await?;
        let mut spaces = Vec::new();
        for passed in &usage.passed {
            let is_deleted = standing.deleted_spaces.contains(&passed.space);
            let is_over_limit = standing.notices.iter().any(|stated| {
                stated.notice.cause == Cause::SharedSpaceLimit
                    && stated.spaces.contains(&passed.space)
            });
            spaces.push(Space {
                id: passed.space,
                state: describe_space(passed, &standing, is_over_limit, now),
                bytes: if is_deleted { 0 } else { passed.bytes },
                pay_url: pay_url(&SubscriptionId::Space(passed.space), is_over_limit)?,
            });
        }

        let mut lines = Vec::new();
        if let Some(payments) = payments {
            lines = statement::lines(service.store.ledger_entries(payments.ledger()).await?, now);
        }
        let has_older_lines = lines.len() > MAX_LINES;
        lines.truncate(MAX_LINES);
        Ok(SubscriptionPage {
            host_name: &self.settings.name,
            contact: &self.settings.contact,
            token,
            id: *id,
            payments,
            name: name_subscription(id),
            warnings,
            outlook,
            dates,
            cancelled: None,
            balance: policy
                .pricing
                .map(|_| subscription.ledger.balance().amount(now)),
            price: PriceList::for_subscription(&policy, id)
                .filter(|_| standing.is_selling)
                .map(|prices| prices.summary()),
            includes_tax: service.includes_tax(),
            pay_url: pay_url(id, standing.is_payable)?,
            instructions: self
                .cashier
                .manual_payment_instructions(id)
                .filter(|_| standing.is_payable),
            manage_url: service.manage_url(),
            spaces,
            carry_space_bytes: usage.carry_space_bytes,
            lines,
            has_older_lines,
            standing,
        })
    }
}

impl SubscriptionPage<'_> {
    fn has_renewal(&self) -> bool {
        self.payments
            .is_some_and(|payments| !payments.renewals().is_empty())
    }

    fn is_cancelling(&self, renewal: &Renewal) -> bool {
        self.payments
            .is_some_and(|payments| payments.must_cancel(renewal))
    }

    /// Confirms a cancellation, unless that payment goes on.
    fn confirmation(&self) -> Option<&'static str> {
        let id = self.cancelled?;
        let mut renewals = self.payments?.renewals().iter();
        match renewals.find(|renewal| renewal.id == id) {
            None => Some("The monthly payment is cancelled. Your balance stays."),
            Some(renewal) if self.is_cancelling(renewal) => {
                Some("We have your cancellation, and are passing it on to the payment provider.")
            }
            Some(_) => None,
        }
    }

    /// The first space that must pay for itself, as the start of its id and its payment page.
    fn unpaid_space(&self) -> Option<(String, &str)> {
        let mut spaces = self.spaces.iter();
        spaces.find_map(|space| Some((short_id(&space.id), space.pay_url.as_deref()?)))
    }

    fn describe_renewal(&self, renewal: &Renewal) -> String {
        let text = if self.is_cancelling(renewal) {
            "The host is cancelling it. Until the payment provider has confirmed that, it may still \
             be collected."
        } else if renewal.is_paused {
            "It is paused, and nothing is collected."
        } else if renewal.is_failing {
            "Its last payment has failed."
        } else if renewal.is_unpaid {
            "Its last payment is on its way."
        } else {
            return format!("The next one is due on {}.", renewal.next_at.long_date());
        };
        text.to_owned()
    }
}

/// Labels a space. "Not hosted" refers to this subscription: another one may host the space.
fn describe_space(
    passed: &RequestedSpace,
    standing: &Standing,
    is_over_limit: bool,
    now: u64,
) -> &'static str {
    match passed.state {
        _ if standing.deleted_spaces.contains(&passed.space) => "Deleted",
        _ if passed.is_suspended => "Suspended by the host",
        _ if passed.self_funded_until > now && is_over_limit => "Must pay for itself",
        _ if passed.self_funded_until > now => "Pays for itself",
        PassState::Hosted if standing.is_in_service() && !passed.is_stopped => "Hosted",
        PassState::Waiting => "Waiting to be hosted",
        _ => "Not hosted",
    }
}
