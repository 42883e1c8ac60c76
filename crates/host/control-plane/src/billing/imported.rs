//! Keeps a payment out of a ledger if the balance from the reference host may already contain it
//! (08 §15).
//!
//! The decision follows from the ledger and the provider's dates alone. It is therefore the same for
//! a webhook and a reconciliation, and after a restore.

use billing::ledger::Posting;
use billing::migration::{TERMS_KEY, may_be_imported};
use minca_record::content_id::ContentId;
use serde::{Deserialize, Serialize};
use store::StoreError;
use utoipa::ToSchema;

use super::Payments;
use crate::providers::payments::{CHECKOUT_SECONDS, PaymentTime, ProviderError, Transfer};

/// A payment that the imported balance may already contain. Only the operator can credit it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct UncertainPayment {
    /// The subscription that it was for.
    pub subscription: String,
    /// Its key in a ledger: `card:` and the provider's id.
    pub payment: String,
    /// The amount in dollars.
    pub amount: String,
    /// The key for a credit of this payment, which also ends its listing.
    pub credit_key: String,
}

/// The part of a transfer that its ledger may get.
pub(super) struct Screened<'a> {
    pub(super) postings: &'a [Posting],
    /// The payment that was left out, unless the operator has credited it.
    pub(super) uncertain: Option<UncertainPayment>,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum ScreeningError {
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Provider(#[from] ProviderError),
}

impl Payments<'_> {
    /// Leaves out the payment of `transfer` if an imported balance may contain it. Its refunds and
    /// disputes always count, because the reference host deducts none.
    pub(super) async fn screen<'t>(
        &self,
        transfer: &'t Transfer,
    ) -> Result<Screened<'t>, ScreeningError> {
        let whole = Screened {
            postings: &transfer.postings,
            uncertain: None,
        };
        let (Some(time), [payment, reversals @ ..]) = (&transfer.paid, whole.postings) else {
            return Ok(whole);
        };
        let id = &transfer.subscription;
        let entry = |key: &str| {
            let name = ContentId::of(key.as_bytes());
            async move { self.store.ledger_entry(id, &name).await }
        };
        let Some(terms) = entry(TERMS_KEY).await? else {
            return Ok(whole);
        };
        // A payment on the reference host's list has an entry, which makes it a duplicate.
        if entry(&payment.key).await?.is_some() {
            return Ok(whole);
        }

        let mut screened = Screened {
            postings: reversals,
            uncertain: None,
        };
        let credit_key = format!("earlier-{}", ContentId::of(payment.key.as_bytes()));
        if entry(&format!("credit:{credit_key}")).await?.is_some() {
            return Ok(screened);
        }

        let paid_at = match (time, self.provider) {
            (PaymentTime::Checkout { opened_at, payment }, Some((provider, _)))
                if may_be_imported(&terms, *opened_at)
                    && !may_be_imported(&terms, opened_at.saturating_add(CHECKOUT_SECONDS)) =>
            {
                provider.charged_at(payment).await?.unwrap_or(*opened_at)
            }
            (PaymentTime::At(at) | PaymentTime::Checkout { opened_at: at, .. }, _) => *at,
        };
        if !may_be_imported(&terms, paid_at) {
            return Ok(whole);
        }

        screened.uncertain = Some(UncertainPayment {
            subscription: id.to_string(),
            payment: payment.key.clone(),
            amount: payment.event.amount().to_string(),
            credit_key,
        });
        Ok(screened)
    }
}
