//! The page on which someone without a device pays for a subscription (08 §18).
//!
//! The page's URL identifies the subscription in one of two ways. A link in an email carries an encrypted
//! token with the subscription's id. A client that the host has refused access to a space passes that
//! space's id instead. A space id works only while the space is retained for a lapsed subscription.

use askama::Template;
use axum::Form;
use axum::extract::{FromRequest, Query, Request};
use axum::http::{Method, StatusCode};
use axum::response::Response;
use backup::encrypt_document;
use jobs::Error;
use limits::AddressKey;
use minca_hosting::billing::Money;
use minca_hosting::document::BucketSecret;
use minca_hosting::offline::Quote;
use minca_hosting::payment::{PayError, PayRequest};
use minca_hosting::retention::{self, Cause};
use minca_hosting::subscription::{Subscription, SubscriptionId};
use minca_record::base64url;
use minca_record::content_id::ContentId;
use serde::Deserialize;

use super::Handler;
use crate::hosting::response::ApiError;
use crate::web::{FormatNumber, Notice, page};

pub(in crate::hosting) const PAY_PATH: &str = "/host/pay";

const TOKEN_LABEL: &str = "payment link";

#[derive(Default, Deserialize)]
struct Payee {
    t: Option<String>,
    space: Option<String>,
}

#[derive(Deserialize)]
struct PaymentForm {
    amount: String,
}

#[derive(Template)]
#[template(path = "pay.html")]
struct PaymentPage<'a> {
    host_name: &'a str,
    /// The subscription's next deletion date.
    kept_until: Option<String>,
    /// The smallest payment that the host accepts.
    minimum: Money,
    /// The payments that bring offline data back, at any time until its deletion.
    quote: Quote,
    /// Whether the link names a space, instead of the subscription that receives the payment.
    is_for_space: bool,
    /// Whether the subscription has a notice about individual spaces that a payment on this page would not
    /// bring back online.
    has_other_notices: bool,
    error: Option<String>,
    checkout_url: Option<String>,
}

/// Returns the payment page's query string for the subscription `id`, which it contains as an encrypted
/// token.
pub(in crate::hosting) fn payment_query(
    id: &SubscriptionId,
    secret: &BucketSecret,
) -> Result<String, Error> {
    let sealed = encrypt_document(secret, TOKEN_LABEL, id.to_string().as_bytes())?;
    Ok(format!("t={}", base64url::encode(&sealed)))
}

impl Handler {
    /// Shows the form on `GET`, and the link to a checkout page on `POST`.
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
        let pricing = service
            .policy()
            .pricing
            .filter(|_| service.takes_payments());
        let pricing = pricing.ok_or(PayError::NotOffered)?;
        let now = service.subscription_time().await?;
        let Query(payee) = Query::<Payee>::try_from_uri(request.uri()).unwrap_or_default();
        let is_for_space = payee.space.is_some();
        let subscription = self.find_payee(payee, now).await?;
        let is_stated = service.commit_to_dates(&subscription).await.is_ok();
        let delete_at = subscription.lifecycle.retention.delete_at();
        let is_unaffected = |notice: retention::Notice| {
            !notice.cause.affects_all_spaces() && !notice.cause.is_undone_by_payment()
        };
        let mut shown = PaymentPage {
            host_name: &self.settings.name,
            kept_until: delete_at.filter(|_| is_stated).map(u64::long_date),
            minimum: pricing.min_payment,
            quote: Box::pin(service.quote(&subscription, None, now)).await?,
            is_for_space,
            has_other_notices: subscription
                .lifecycle
                .retention
                .notices()
                .any(is_unaffected),
            error: None,
            checkout_url: None,
        };
        let mut status = StatusCode::OK;
        if request.method() == Method::POST {
            match self
                .submit_payment(subscription.id, shown.minimum, client, request)
                .await
            {
                Ok(url) => shown.checkout_url = Some(url),
                Err(error) => {
                    status = error.status;
                    shown.error = Some(error.message);
                }
            }
        }
        Ok(page(status, &shown))
    }

    async fn submit_payment(
        &self,
        id: SubscriptionId,
        minimum: Money,
        client: AddressKey,
        request: Request,
    ) -> Result<String, ApiError> {
        let form = Form::<PaymentForm>::from_request(request, &()).await;
        let amount = form.map(|Form(form)| form.amount).unwrap_or_default();
        let amount = Money::parse_payment(amount.trim()).map_err(PayError::from)?;
        if amount < minimum {
            return Err(PayError::BelowMinimum(minimum).into());
        }
        let request = PayRequest {
            amount,
            is_monthly: false,
        };
        self.create_checkout(id, request, client).await
    }

    /// Returns the subscription that the link names, if a payment would keep or restore its service.
    async fn find_payee(&self, payee: Payee, now: u64) -> Result<Subscription, ApiError> {
        let service = &*self.service;
        let from_token = |token: String| {
            let sealed = base64url::decode(&token).ok()?;
            let text = String::from_utf8(service.secret.decrypt(TOKEN_LABEL, &sealed)?).ok()?;
            SubscriptionId::parse(&text).ok()
        };
        let is_lapsed = |found: &Subscription| {
            found
                .lifecycle
                .stopped
                .is_some_and(|stop| stop.cause == Cause::Lapsed)
        };
        let space = payee.space.and_then(|space| ContentId::parse(&space).ok());
        let named = (payee.t.and_then(from_token)).or(space.map(SubscriptionId::Space));
        let found = match (named, space) {
            (_, Some(space)) => {
                let retaining = service.offline_notice(&space).await?;
                retaining.map(|(found, _)| found).filter(is_lapsed)
            }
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
