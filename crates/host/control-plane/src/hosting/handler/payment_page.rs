//! The page on which someone without a device pays for a subscription (08 §18).
//!
//! The page's URL identifies the subscription in one of two ways. A link in an email carries an
//! encrypted token with the subscription's id. A client that the host has refused access to a space
//! passes that space's id instead. A space id works only while a member's lapsed subscription, or
//! the space's own, retains the space.
//!
//! Everyone sees the prices. How long an amount lasts for one subscription reveals that
//! subscription's size and balance, so an account's estimates need the second token of a mail (see
//! `payment_link`).

use askama::Template;
use axum::Form;
use axum::extract::{FromRequest, Query, Request};
use axum::http::{Method, StatusCode};
use axum::response::Response;
use limits::AddressKey;
use minca_hosting::billing::Money;
use minca_hosting::offline::Quote;
use minca_hosting::payment::{PayError, PayRequest, PaymentMethod};
use minca_hosting::retention::{self, Cause};
use minca_hosting::subscription::{Subscription, SubscriptionId};
use minca_hosting::wallet::WalletRequest;
use minca_record::content_id::ContentId;
use qrcode::QrCode;
use qrcode::render::svg;
use serde::Deserialize;

use super::Handler;
use super::payment_link::{open_payee, open_viewer, shareable_query};
use super::payments::NextStep;
use crate::hosting::response::ApiError;
use crate::hosting::service::Forecast;
use crate::web::{FormatMoney, FormatNumber, Notice, PriceList, describe_paid_time, page};

pub(in crate::hosting) const PAY_PATH: &str = "/host/pay";

/// The page gives estimates for these multiples of the smallest useful payment.
const SUGGESTED_MULTIPLES: [i64; 3] = [1, 2, 5];

#[derive(Default, Deserialize)]
struct Payee {
    t: Option<String>,
    v: Option<String>,
    space: Option<String>,
}

#[derive(Default, Deserialize)]
struct PaymentForm {
    amount: String,
    /// The default is the host's first method.
    method: Option<String>,
}

#[derive(Template)]
#[template(path = "pay.html")]
struct PaymentPage<'a> {
    host_name: &'a str,
    /// The operator's email address. Like `terms`, it is empty if it is not configured.
    contact: &'a str,
    terms: &'a str,
    price: String,
    /// How long an amount lasts for some sizes. Empty if `details` has estimates.
    examples: Vec<String>,
    /// `None` unless the visitor is entitled to the subscription's balance and size.
    details: Option<Details>,
    /// The subscription's next deletion date.
    kept_until: Option<String>,
    /// The smallest payment that the host accepts.
    minimum: Money,
    /// The payments that bring offline data back, at any time until its deletion.
    quote: Quote,
    /// Whether the link names a space, instead of the subscription that receives the payment.
    is_for_space: bool,
    /// Whether the subscription has a notice about individual spaces that a payment on this page
    /// would not bring back online.
    has_other_notices: bool,
    error: Option<String>,
    has_checkout: bool,
    /// The chain's name, if the host takes wallet payments.
    chain_name: Option<&'a str>,
    /// `None` until the form is submitted.
    next_step: Option<NextStep>,
}

/// A subscription's balance, size and estimates, as the page prints them.
struct Details {
    balance: String,
    /// The size that is charged for after a payment, and its cost for 30 days.
    usage: Option<(String, String)>,
    /// How long each amount lasts. Empty if the subscription's size costs nothing.
    estimates: Vec<String>,
    /// The link to an account's page without these details.
    shareable_url: Option<String>,
}

impl Handler {
    /// Shows the form on `GET`, and an invoice or the link to a checkout page on `POST`.
    pub(in crate::hosting) async fn payment_page(
        &self,
        client: AddressKey,
        request: Request,
    ) -> Response {
        self.try_payment_page(client, request)
            .await
            .unwrap_or_else(|error| {
                let notice = Notice {
                    host_name: &self.settings.name,
                    title: "You cannot pay here",
                    text: &format!("The reason: {}.", error.message),
                    button: None,
                    contact: &self.settings.contact,
                };
                page(error.status, &notice)
            })
    }

    async fn try_payment_page(
        &self,
        client: AddressKey,
        request: Request,
    ) -> Result<Response, ApiError> {
        self.limits.charge_request(client)?;

        let service = &*self.service;
        let policy = service.policy();
        let pricing = policy.pricing.filter(|_| service.takes_payments());
        let pricing = pricing.ok_or(PayError::NotOffered)?;
        let now = service.time().subscription_time().await?;

        let Query(payee) = Query::<Payee>::try_from_uri(request.uri()).unwrap_or_default();
        let is_for_space = payee.space.is_some();
        let subscription = self.find_payee(&payee, now).await?;
        let prices =
            PriceList::for_subscription(&policy, &subscription.id).ok_or(PayError::NotOffered)?;

        let backups = service.backups();
        let is_stated = backups.commit_to_dates(&subscription).await.is_ok();
        let delete_at = subscription.lifecycle.retention.delete_at();
        let is_unaffected = |notice: retention::Notice| {
            !notice.cause.affects_all_spaces() && !notice.cause.is_undone_by_payment()
        };

        let mut shown = PaymentPage {
            host_name: &self.settings.name,
            contact: &self.settings.contact,
            terms: &self.settings.terms,
            price: prices.summary(),
            examples: Vec::new(),
            details: None,
            kept_until: delete_at.filter(|_| is_stated).map(u64::long_date),
            minimum: pricing.min_payment,
            quote: Box::pin(service.offline().quote(&subscription, None, now)).await?,
            is_for_space,
            has_other_notices: subscription
                .lifecycle
                .retention
                .notices()
                .any(is_unaffected),
            error: None,
            has_checkout: service.provider().is_some(),
            chain_name: service.chain().map(|chain| chain.name()),
            next_step: None,
        };

        let mut status = StatusCode::OK;
        let mut chosen = None;
        if request.method() == Method::POST {
            match self
                .submit_payment(subscription.id, shown.minimum, client, request)
                .await
            {
                Ok((amount, step)) => {
                    chosen = Some(amount);
                    shown.next_step = Some(step);
                }
                Err(error) => {
                    status = error.status;
                    shown.error = Some(error.message);
                }
            }
        }

        // A suspended subscription can neither pay nor be charged, so it has no estimates.
        if !subscription.lifecycle.is_on_hold()
            && self.may_see_details(&payee, &subscription.id, now).await?
        {
            let amounts = match chosen {
                Some(amount) => vec![amount],
                None => suggested_amounts(&subscription, &shown.quote, shown.minimum, now),
            };
            let details = self.details(&subscription, &shown.quote, &amounts, now);
            shown.details = Some(Box::pin(details).await?);
        }

        if (shown.details.as_ref()).is_none_or(|details| details.estimates.is_empty()) {
            shown.examples = prices.examples(chosen.unwrap_or(shown.minimum));
        }
        Ok(page(status, &shown))
    }

    /// Whether the holder of `link` is entitled to the balance and size of the subscription `id`.
    async fn may_see_details(
        &self,
        link: &Payee,
        id: &SubscriptionId,
        now: u64,
    ) -> Result<bool, ApiError> {
        if matches!(id, SubscriptionId::Space(_)) {
            // A self-funded space's public status already has both (08 §7).
            return Ok(true);
        }
        let service = &*self.service;
        let token = link.v.as_deref();
        let Some(recipient) = token.and_then(|token| open_viewer(token, now, &service.secret))
        else {
            return Ok(false);
        };
        let row = service.store.recipient(&recipient).await?;
        Ok(row.is_some_and(|row| row.subscription == *id))
    }

    async fn details(
        &self,
        subscription: &Subscription,
        quote: &Quote,
        amounts: &[Money],
        now: u64,
    ) -> Result<Details, ApiError> {
        let service = &*self.service;
        let offline = service.offline();
        let forecasts = Box::pin(offline.forecast(subscription, quote, amounts, now)).await?;
        let terms = forecasts.iter().find_map(|forecast| *forecast);
        let terms = terms.map(|forecast| forecast.terms);

        let mut estimates = Vec::new();
        if terms.is_none_or(|terms| terms.monthly_rate > Money::ZERO) {
            let mut previous_date = None;
            for (amount, forecast) in amounts.iter().zip(forecasts) {
                // The paid-until date is capped, so a larger amount may have nothing to add.
                let date = forecast.map(|forecast| forecast.paid_until);
                if date.is_some() && date == previous_date {
                    break;
                }
                previous_date = date;
                estimates.push(describe_estimate(*amount, forecast, now));
            }
        }

        let mut shareable_url = None;
        if matches!(subscription.id, SubscriptionId::Account(_)) {
            let query = shareable_query(&subscription.id, &service.secret)
                .map_err(|_| ApiError::unavailable())?;
            shareable_url = Some(format!("{}{PAY_PATH}?{query}", self.settings.url));
        }

        let balance = subscription.ledger.balance().amount(now);
        Ok(Details {
            balance: balance.micros().dollars(2),
            usage: terms.map(|terms| (terms.bytes.size(), describe_rate(terms.monthly_rate))),
            estimates,
            shareable_url,
        })
    }

    /// Returns the amount in the submitted form, and starts a payment of that amount.
    async fn submit_payment(
        &self,
        id: SubscriptionId,
        minimum: Money,
        client: AddressKey,
        request: Request,
    ) -> Result<(Money, NextStep), ApiError> {
        let form = Form::<PaymentForm>::from_request(request, &()).await;
        let form = form.map(|Form(form)| form).unwrap_or_default();
        let amount = Money::parse_payment(form.amount.trim()).map_err(PayError::from)?;
        if amount < minimum {
            return Err(PayError::BelowMinimum(minimum).into());
        }
        let method = match &form.method {
            Some(name) => PaymentMethod::parse(name),
            None => self.service.payment_methods().first().copied(),
        };
        let request = PayRequest {
            amount,
            method: method.ok_or(PayError::Method)?,
            is_monthly: false,
        };
        Ok((amount, self.start_payment(id, request, client).await?))
    }

    /// Returns the subscription that the link names, if a payment would keep or restore its
    /// service.
    async fn find_payee(&self, payee: &Payee, now: u64) -> Result<Subscription, ApiError> {
        let service = &*self.service;
        let is_lapsed = |found: &Subscription| {
            found
                .lifecycle
                .stopped
                .is_some_and(|stop| stop.cause == Cause::Lapsed)
        };

        let space = (payee.space.as_deref()).and_then(|space| ContentId::parse(space).ok());
        let from_token = (payee.t.as_deref()).and_then(|token| open_payee(token, &service.secret));
        let named = from_token.or(space.map(SubscriptionId::Space));
        let found = match (named, space) {
            (_, Some(space)) => service.notices().payee_for(&space).await?.filter(is_lapsed),
            (Some(id), None) => service.store.subscription(&id).await?,
            (None, None) => None,
        };

        let can_resume = |found: &Subscription| {
            let lifecycle = &found.lifecycle;
            is_lapsed(found) || (lifecycle.left_at.is_some() && lifecycle.stopped.is_none())
        };
        let deleted_at = match (&found, named) {
            (Some(found), _) if found.is_served() || can_resume(found) => return Ok(found.clone()),
            (Some(found), _) => found.data_deleted_at(),
            (None, Some(id)) => service.store.deleted_at(&id, now).await?,
            (None, None) => None,
        };

        let message = match deleted_at {
            Some(at) => format!(
                "the host's copy of the data was deleted on {}. A device that has the data can \
                 upload it again: add this host in your app",
                at.long_date()
            ),
            None => "the link is incomplete, or a payment would not bring any data back. Use the \
                     hosting settings of your app instead"
                .to_owned(),
        };
        Err(ApiError::new(StatusCode::NOT_FOUND, message))
    }
}

/// Draws the link of `request` as an `svg` element, which contains none of the link's text.
fn qr_code(request: &WalletRequest) -> Option<String> {
    let document = QrCode::new(&request.uri)
        .ok()?
        .render::<svg::Color>()
        .build();
    let start = document.find("<svg")?;
    Some(document[start..].to_owned())
}

/// Returns the amounts for which the page gives estimates. The first covers what the subscription
/// owes.
fn suggested_amounts(
    subscription: &Subscription,
    quote: &Quote,
    minimum: Money,
    now: u64,
) -> Vec<Money> {
    let debt = Money::ZERO - subscription.ledger.balance().amount(now);
    let smallest = match quote.amount_due {
        Some(amount) => amount,
        None if debt >= minimum => debt.next_dollar(),
        None => minimum,
    };
    SUGGESTED_MULTIPLES
        .map(|multiple| Money::from_micros(smallest.micros().saturating_mul(multiple)))
        .to_vec()
}

fn describe_estimate(amount: Money, forecast: Option<Forecast>, now: u64) -> String {
    match forecast {
        Some(forecast) => format!(
            "If you pay ${amount}, the balance lasts {}, until {}.",
            describe_paid_time(forecast.paid_until.saturating_sub(now)),
            forecast.paid_until.long_date()
        ),
        None => format!("${amount} does not cover the debt and the time offline."),
    }
}

fn describe_rate(monthly_rate: Money) -> String {
    if monthly_rate == Money::ZERO {
        "Nothing at this size".to_owned()
    } else if monthly_rate.cents() == 0 {
        "Less than $0.01 for 30 days".to_owned()
    } else {
        format!("{} for 30 days", monthly_rate.micros().dollars(2))
    }
}
