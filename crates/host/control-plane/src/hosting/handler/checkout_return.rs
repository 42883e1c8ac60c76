//! The page to which a payer returns from a checkout. Anyone who was given the checkout page gets
//! here, so the page describes only the payment, and nothing of the subscription.

use askama::Template;
use axum::extract::Query;
use axum::http::{StatusCode, Uri};
use axum::response::Response;
use limits::AddressKey;
use minca_hosting::billing::Money;

use super::payment_link::Link;
use super::payments::{ADMISSION_NOTE, provider_failure};
use super::{Handler, PAY_PATH};
use crate::hosting::response::ApiError;
use crate::payments::CheckoutOutcome;
use crate::web::{FormatMoney, page};

pub(in crate::hosting) const RETURN_PATH: &str = "/host/paid";

#[derive(Template)]
#[template(path = "paid.html")]
struct ReturnPage<'a> {
    host_name: &'a str,
    contact: &'a str,
    outcome: Outcome,
    /// The payment page from which the payer came. `None` if the payer came from an app.
    back: Option<String>,
}

enum Outcome {
    /// The ledger has the payment.
    Credited {
        amount: Money,
        is_monthly: bool,
        awaits_admission: bool,
    },
    Pending,
    Unpaid,
    Cancelled,
    /// The link names no checkout, or the host cannot look it up now.
    Unknown,
}

impl Handler {
    /// Says whether the checkout in `uri` was paid.
    pub(in crate::hosting) async fn return_page(&self, client: AddressKey, uri: &Uri) -> Response {
        let Query(link) = Query::<Link>::try_from_uri(uri).unwrap_or_default();
        let outcome = match &link.checkout {
            Some(id) => Box::pin(self.settle_checkout(id, client))
                .await
                .unwrap_or(Outcome::Unknown),
            None if link.cancelled.is_some() => Outcome::Cancelled,
            None => Outcome::Unknown,
        };
        let shown = ReturnPage {
            host_name: &self.settings.name,
            contact: &self.settings.contact,
            outcome,
            back: link
                .payee_query()
                .map(|query| format!("{PAY_PATH}?{query}")),
        };
        page(StatusCode::OK, &shown)
    }

    /// Asks the provider about the checkout `id`, and credits its payment without waiting for the
    /// webhook. Both use the same ledger key, so the payment counts once.
    async fn settle_checkout(&self, id: &str, client: AddressKey) -> Result<Outcome, ApiError> {
        self.ensure_verified()?;
        self.limits.charge_return(client)?;

        let service = &*self.service;
        let Some(provider) = service.provider() else {
            return Ok(Outcome::Unknown);
        };
        let found = provider.checkout_outcome(self.key.did(), id, (service.clock)());
        let transfer = match found.await.map_err(provider_failure)? {
            Some(CheckoutOutcome::Paid(transfer)) => transfer,
            Some(CheckoutOutcome::Pending) => return Ok(Outcome::Pending),
            Some(CheckoutOutcome::Unpaid) => return Ok(Outcome::Unpaid),
            None => return Ok(Outcome::Unknown),
        };

        if self.apply_transfer(&transfer).await.is_err() {
            // The webhook or the next reconciliation credits it.
            return Ok(Outcome::Pending);
        }
        let payee = service.store.subscription(&transfer.subscription).await?;
        let amounts = transfer
            .postings
            .iter()
            .map(|posting| posting.event.amount());
        Ok(Outcome::Credited {
            amount: amounts.fold(Money::ZERO, |sum, amount| sum + amount),
            is_monthly: transfer.renewal.is_some(),
            awaits_admission: payee.is_some_and(|payee| self.awaits_admission(&payee)),
        })
    }
}
