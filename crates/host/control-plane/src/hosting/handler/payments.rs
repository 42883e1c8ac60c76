//! Starts payments, and applies the provider's webhooks (08 §18).

use axum::extract::Request;
use axum::http::{Method, StatusCode};
use limits::AddressKey;
use minca_hosting::billing::{Event, Money, State};
use minca_hosting::call::RouteError;
use minca_hosting::payment::{PayError, PayRequest};
use minca_hosting::subscription::{Subscription, SubscriptionId};
use serde_json::json;
use store::{StoreError, SubscriptionChange, SuspensionTarget};

use super::limits::CheckoutBudget;
use super::{Handler, read_body};
use crate::hosting::response::ApiError;
use crate::payments::{Checkout, ProviderError, Transfer, Webhook, WebhookError};
use crate::web::{FormatNumber, PriceList};

/// The body limit for a webhook. The provider also sends events about the operator's other products,
/// which may be large.
const MAX_WEBHOOK_BYTES: usize = 1 << 20;

/// Why no checkout page was opened.
enum CheckoutError {
    /// The host does not accept the request. This postpones no deletion.
    Request(ApiError),
    /// The host or its payment provider could not take the payment.
    Host(ApiError),
}

impl From<PayError> for CheckoutError {
    fn from(error: PayError) -> CheckoutError {
        CheckoutError::Request(error.into())
    }
}

impl From<StoreError> for CheckoutError {
    fn from(error: StoreError) -> CheckoutError {
        CheckoutError::Host(error.into())
    }
}

impl From<ApiError> for CheckoutError {
    fn from(error: ApiError) -> CheckoutError {
        if error.status.is_server_error() {
            CheckoutError::Host(error)
        } else {
            CheckoutError::Request(error)
        }
    }
}

impl Handler {
    /// Creates the subscription if necessary, and returns the address of a checkout page as JSON.
    ///
    /// A replayed request needs no protection, because it only creates another unpaid checkout page.
    pub(super) async fn pay(
        &self,
        id: SubscriptionId,
        body: &[u8],
        client: AddressKey,
    ) -> Result<String, ApiError> {
        // A host that has lost its provider goes on, so that it records the failed checkout.
        if !self.service.takes_payments()
            && self.service.payments().payments_ended_at().await?.is_none()
        {
            return Err(PayError::NotOffered.into());
        }
        let request = PayRequest::parse(body, &id, &self.service.policy())?;
        let url = self.create_checkout(id, request, client).await?;
        Ok(json!({ "checkout": url }).to_string())
    }

    /// Checks that the host accepts this payment, creates a checkout page at the payment provider, and
    /// returns the page's URL. If the host cannot take the payment, the deletions that the payment would
    /// have prevented wait as for a pending payment.
    pub(super) async fn create_checkout(
        &self,
        id: SubscriptionId,
        request: PayRequest,
        client: AddressKey,
    ) -> Result<String, ApiError> {
        let service = &self.service;
        let (result, recorded) = match Box::pin(self.try_checkout(id, request, client)).await {
            Ok(url) => (
                Ok(url),
                service.payments().clear_failed_checkouts(&id).await,
            ),
            Err(CheckoutError::Request(error)) => return Err(error),
            Err(CheckoutError::Host(error)) => {
                let recorded = Box::pin(service.payments().record_failed_checkout(&id)).await;
                (Err(error), recorded)
            }
        };
        if let Err(error) = recorded {
            // Anyone can repeat the request, and the background jobs already report a database outage.
            tracing::debug!(%error, "could not record the outcome of a checkout");
        }
        result
    }

    async fn try_checkout(
        &self,
        id: SubscriptionId,
        request: PayRequest,
        client: AddressKey,
    ) -> Result<String, CheckoutError> {
        let store = &self.service.store;
        let settings = &self.settings;
        let current = store.subscription(&id).await?;
        let carry = current.as_ref().and_then(|current| current.carry.as_ref());
        let (payee, product) = match id {
            SubscriptionId::Space(space) => (Some(SuspensionTarget::Space(space)), "Space hosting"),
            SubscriptionId::Account(_) => {
                let account = carry.map(|carry| SuspensionTarget::Account(carry.account));
                (account, "Hosting")
            }
        };
        let mut is_suspended = current
            .as_ref()
            .is_some_and(|current| current.lifecycle.has_own_suspension);
        if let Some(payee) = payee {
            is_suspended |= store.is_suspended(&payee).await?;
        }
        if is_suspended {
            let message = "this host takes no payments for this subscription, because its operator has suspended it";
            return Err(ApiError::new(StatusCode::FORBIDDEN, message).into());
        }
        // Refuse a payment for an account that the host no longer admits. Such an account has the status
        // `lapsed`, so apps suggest paying, but a payment would not restore its service.
        if carry.is_some()
            && current
                .as_ref()
                .is_some_and(|current| !current.is_allowed(&self.service.policy()))
        {
            let message = "this host no longer admits the account, and a payment would not change that: contact its operator";
            return Err(ApiError::new(StatusCode::FORBIDDEN, message).into());
        }
        let now = self.service.time().subscription_time().await?;
        let payer = Subscription {
            ledger: store.ledger_state(&id).await?,
            ..current
                .clone()
                .unwrap_or_else(|| Subscription::new(id, now))
        };
        let offline = self.service.offline();
        let quote = Box::pin(offline.quote(&payer, None, now)).await?;
        // A payment for an account must be large enough to settle the account's debt. A payment for a
        // self-funded space need not be, because several members may each pay part of the space's debt.
        if let SubscriptionId::Account(_) = id {
            let balance = payer.ledger.balance();
            let debt = Money::ZERO - balance.amount(now);
            if (balance.state(now) == State::Lapsed && request.amount <= debt)
                || !Box::pin(offline.would_resume(&payer, request.amount, now)).await?
            {
                let needed = quote.amount_due.unwrap_or(debt.next_dollar());
                return Err(PayError::BelowDebt(needed).into());
            }
        }
        let is_enough = |(amount, _): &(_, _)| !request.is_monthly && request.amount >= *amount;
        let offer = quote.offer.filter(is_enough);
        let note = match &offer {
            Some((amount, spaces)) => Some(format!(
                "Up to ${amount} of this payment brings back {} that you did not host \
                 before, and pays for the time that this data was offline.",
                (spaces.len() as u64).counted("space")
            )),
            None if request.is_monthly => second_renewal_note(&payer, request)?,
            None => None,
        };
        // The subscriber may pass the checkout page on to another payer, so that page gives only the
        // general prices.
        let prices = PriceList::for_subscription(&self.service.policy(), &id)
            .map(|prices| prices.paragraph(request.amount));
        let is_owing = payer.ledger.balance().amount(now) < Money::ZERO
            || (payer.referrer_id().is_some() && quote.amount_due.is_some());
        let settlement = is_owing
            .then(|| "This payment first settles any debt and any time offline.".to_owned());
        let contact = (!settings.contact.is_empty())
            .then(|| format!("For help, write to {}.", settings.contact));
        let sentences: Vec<String> = [note, prices, settlement, contact]
            .into_iter()
            .flatten()
            .collect();
        let budget = match carry {
            Some(_) => CheckoutBudget::Attached,
            None => CheckoutBudget::Unattached,
        };
        self.limits.charge_checkout(client)?;
        // Other clients can use up the shared budget, so that refusal is not this client's mistake.
        self.limits
            .charge_checkout_budget(budget)
            .map_err(CheckoutError::Host)?;
        let Some(provider) = self.service.provider() else {
            return Err(CheckoutError::Host(PayError::NotOffered.into()));
        };
        if current.is_none() {
            self.limits.charge_first_checkout(client).await?;
            let new = Subscription::new(id, (self.service.clock)());
            // Ignore a conflict, which means that a concurrent request created the subscription.
            let change = SubscriptionChange::new(&new, None);
            store.write_subscription(&change).await?;
        }
        let checkout = Checkout {
            host: self.key.did(),
            subscription: id,
            request,
            product: format!("{product} at {}", settings.name),
            note: (!sentences.is_empty()).then(|| sentences.join(" ")),
            offer: offer.map(|(amount, _)| amount),
            success_url: format!("{}/host/paid", settings.url),
            cancel_url: format!("{}/host/paid?cancelled=1", settings.url),
        };
        // Create the checkout page and back up the subscription concurrently. Each operation has its own
        // timeout, and in sequence they could take longer than the client waits for a response.
        let (created, backed_up) =
            tokio::join!(provider.create_checkout(&checkout), self.back_up(&id));
        if let Some(metrics) = &self.service.metrics {
            metrics.record_checkout(match &created {
                Ok(_) => "created",
                Err(ProviderError::Rejected(_) | ProviderError::AmountTooLarge) => "rejected",
                Err(ProviderError::Unavailable(_)) => "unavailable",
            });
        }
        let url = created.map_err(provider_failure)?;
        backed_up?;
        Ok(url)
    }

    /// Handles a webhook from the payment provider, which repeats a webhook until the host accepts it.
    ///
    /// The per-address limits on failed requests do not apply to webhooks. Other clients may share the
    /// provider's IP address, and their failures must not block payments.
    pub(in crate::hosting) async fn receive_webhook(
        &self,
        client: AddressKey,
        request: Request,
    ) -> Result<String, ApiError> {
        self.limits.charge_request(client)?;
        let provider = self.service.provider().ok_or(PayError::NotOffered)?;
        let (parts, body) = request.into_parts();
        if parts.method != Method::POST {
            return Err(RouteError::MethodNotAllowed.into());
        }
        let webhook = Webhook {
            host: self.key.did(),
            headers: &parts.headers,
            body: &read_body(body, MAX_WEBHOOK_BYTES).await?,
            now: (self.service.clock)(),
        };
        let (outcome, result) = match provider.read_webhook(&webhook).await {
            Ok(None) => ("ignored", Ok(())),
            Ok(Some(transfer)) => match self.apply_transfer(&transfer).await {
                Ok(true) => ("applied", Ok(())),
                Ok(false) => ("duplicate", Ok(())),
                Err(error) => ("failed", Err(error)),
            },
            Err(error @ (WebhookError::Signature | WebhookError::Stale)) => {
                if self.limits.may_log_webhook() {
                    tracing::warn!(%error, "rejected a webhook that could not be verified");
                }
                let error = ApiError::new(StatusCode::BAD_REQUEST, error);
                ("unverified", Err(error))
            }
            Err(error @ WebhookError::Invalid(_)) => {
                tracing::warn!(%error, "rejected a payment event; see the provider's delivery log");
                let error = ApiError::new(StatusCode::UNPROCESSABLE_ENTITY, error);
                ("invalid", Err(error))
            }
            Err(WebhookError::Provider(error)) => ("failed", Err(provider_failure(error))),
        };
        if let Some(metrics) = &self.service.metrics {
            metrics.record_webhook(outcome);
        }
        result.map(|()| json!({ "received": true }).to_string())
    }

    /// Records the ledger entries and the change of monthly payment that `transfer` reports, and backs up
    /// the subscription. Returns `false` if the ledger already had all of the transfer's entries. A
    /// transfer without ledger entries always returns `true`.
    async fn apply_transfer(&self, transfer: &Transfer) -> Result<bool, ApiError> {
        let service = &self.service;
        let id = &transfer.subscription;
        let record = async {
            let mut is_new = transfer.postings.is_empty();
            if !is_new {
                let entries = service
                    .ledgers()
                    .post(id, &transfer.postings, transfer.purpose)
                    .await?;
                is_new = entries
                    .iter()
                    .any(|entry| !matches!(entry.event, Event::Usage(_)));
            }
            if is_new {
                if let Some(change) = &transfer.renewal {
                    service
                        .ledgers()
                        .update_lifecycle(id, |lifecycle| change.apply(&mut lifecycle.renewals))
                        .await?;
                }
                // Review the subscription now, so that a payment immediately resumes both the service and
                // the charging for that service.
                service.reviewer().review_now(id).await?;
            }
            // Wait for durability even if the transfer is a duplicate. Another process may have just
            // committed the transfer, and the database's standby may not have it yet.
            service.store.confirm_durable().await?;
            Ok::<_, StoreError>(is_new)
        };
        let is_new = (record.await)
            .inspect_err(|error| tracing::warn!(%error, "could not record a payment event"))?;
        // Back up a duplicate too, because the webhook's first delivery may have failed at this step.
        self.back_up(id).await?;
        Ok(is_new)
    }
}

/// Returns the note that the checkout page for a new monthly payment shows if `subscription` already
/// has a monthly payment.
///
/// # Errors
/// 409 if the account already pays this amount every month.
fn second_renewal_note(
    subscription: &Subscription,
    request: PayRequest,
) -> Result<Option<String>, ApiError> {
    let Some(renewal) = subscription.lifecycle.renewals.last() else {
        return Ok(None);
    };
    let amount = renewal.amount;
    Ok(Some(match subscription.id {
        SubscriptionId::Space(_) => format!(
            "Someone already pays ${amount} a month for this space. Your payment is added to that."
        ),
        SubscriptionId::Account(_) if amount == request.amount && renewal.is_working() => {
            let message = format!(
                "this subscription already renews with ${amount} a month: choose another amount to \
                 replace that, or make a single payment"
            );
            return Err(ApiError::new(StatusCode::CONFLICT, message));
        }
        SubscriptionId::Account(_) => {
            format!("This replaces your monthly payment of ${amount}, which is then cancelled.")
        }
    }))
}

/// Logs the payment provider's `error` for the operator, and returns an error response for the client that
/// omits the details.
fn provider_failure(error: ProviderError) -> ApiError {
    tracing::warn!(%error, "a call to the payment provider failed");
    match error {
        ProviderError::AmountTooLarge => ApiError::new(
            StatusCode::BAD_REQUEST,
            "the payment provider does not accept so large an amount: pay less",
        ),
        ProviderError::Unavailable(_) => ApiError::new(
            StatusCode::SERVICE_UNAVAILABLE,
            "the payment provider is unavailable: try again later",
        ),
        ProviderError::Rejected(_) => ApiError::new(
            StatusCode::BAD_GATEWAY,
            "the payment provider rejected the host's request: contact the host's operator",
        ),
    }
}
