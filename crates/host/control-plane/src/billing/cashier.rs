//! Starts a payment, with a checkout page or a wallet invoice, and credits the payments that the
//! provider reports (08 §18).

use std::sync::Arc;

use axum::http::StatusCode;
use billing::ledger::{Event, State};
use billing::subscription::Subscription;
use billing::wallet::{AmountPool, Invoice, Payee};
use billing::wording::describe_closure;
use limits::AddressKey;
use minca_hosting::billing::Money;
use minca_hosting::payment::{PayError, PayRequest, PaymentMethod};
use minca_hosting::status::Quote;
use minca_hosting::subscription::SubscriptionId;
use minca_hosting::wallet::WalletRequest;
use minca_record::did::Did;
use store::{StoreError, SubscriptionChange, SuspensionTarget};

use super::imported::ScreeningError;
use super::rate_limits::CheckoutBudget;
use super::wallet::{Invoices, WalletError};
use super::{RateLimits, SubscriptionService};
use crate::http::ApiError;
use crate::links::{PAY_PATH, RETURN_PATH};
use crate::providers::payments::{Checkout, ProviderError, RenewalChange, Transfer};
use crate::settings::Settings;

/// What a checkout page says if the host will ask its payer.
const MAIL_NOTE: &str = "After you pay, the host sends one email to this address. If you confirm it, \
    the host warns you before hosting ends or data is deleted.";

/// What the payer does next.
pub(crate) enum NextStep {
    /// Opens the checkout page at this URL.
    Checkout(String),
    /// Sends a transfer from a wallet.
    Transfer(WalletRequest),
}

/// Where a payment was asked for.
#[derive(Clone, Copy)]
pub(crate) enum Source<'a> {
    /// In an app.
    App,
    /// On the payment page.
    Page {
        /// The query that leads back to the page.
        query: &'a str,
        /// Whether the visitor may learn about the subscription's other spaces.
        may_see_details: bool,
    },
}

/// A payment that the host accepts by any method.
struct AcceptedPayment {
    request: PayRequest,
    /// The subscription to credit, with its ledger.
    payer: Subscription,
    /// Whether the database has the subscription.
    exists: bool,
    /// `quote.offer` is set only if this payment also pays for spaces that the account never
    /// hosted.
    quote: Quote,
    now: u64,
}

/// Why no payment was started.
enum StartError {
    /// The request is at fault. Unlike `Host`, this is not recorded as a failed checkout.
    Request(ApiError),
    /// The host or its payment provider could not take the payment.
    Host(ApiError),
}

impl From<PayError> for StartError {
    fn from(error: PayError) -> StartError {
        StartError::Request(error.into())
    }
}

impl From<StoreError> for StartError {
    fn from(error: StoreError) -> StartError {
        StartError::Host(error.into())
    }
}

impl From<WalletError> for StartError {
    fn from(error: WalletError) -> StartError {
        if let WalletError::Store(error) = error {
            return error.into();
        }
        tracing::warn!(%error, "could not open an invoice");
        StartError::Host(match error {
            WalletError::NoFreeAmount => ApiError::new(StatusCode::SERVICE_UNAVAILABLE, error),
            _ => ApiError::unavailable(),
        })
    }
}

impl From<ApiError> for StartError {
    fn from(error: ApiError) -> StartError {
        if error.status.is_server_error() {
            StartError::Host(error)
        } else {
            StartError::Request(error)
        }
    }
}

/// Takes payments for both the API and the pages.
#[derive(Clone)]
pub(crate) struct Cashier {
    pub(crate) service: Arc<SubscriptionService>,
    pub(crate) limits: Arc<RateLimits>,
    pub(crate) settings: Settings,
    /// The host's DID, which marks this host's payments at the provider.
    pub(crate) host: Did,
}

impl Cashier {
    /// Tells a subscriber how to pay a host that charges, but takes no payments itself. Apps show
    /// the error of a payment, and have no other place for this.
    pub(crate) fn manual_payment_instructions(&self, id: &SubscriptionId) -> Option<String> {
        if self.service.takes_payments() || self.service.offer().is_free {
            return None;
        }
        let action = match self.settings.contact.as_str() {
            "" => "contact the host's operator".to_owned(),
            contact => format!("write to {contact}"),
        };
        Some(format!(
            "To pay, {action} and give {id} as your subscription"
        ))
    }

    pub(crate) fn not_offered(&self, id: &SubscriptionId) -> ApiError {
        let mut error = ApiError::from(PayError::NotOffered);
        if let Some(instructions) = self.manual_payment_instructions(id) {
            error.message = format!("{} in the app. {instructions}", error.message);
        }
        error
    }

    /// Checks that the host accepts this payment, and opens a checkout page or an invoice for it.
    /// If the host is at fault for a failure, it postpones the deletions that the payment would
    /// prevent.
    pub(crate) async fn start_payment(
        &self,
        id: SubscriptionId,
        request: PayRequest,
        source: Source<'_>,
        client: AddressKey,
    ) -> Result<NextStep, ApiError> {
        self.ensure_not_closing().await?;
        let service = &self.service;
        if service.takes_payments() && !service.payment_methods().contains(&request.method) {
            return Err(PayError::Method.into());
        }

        // No app follows a payment on the page with the space's pass, and a user of the command may
        // forget to. Only on a host with a free tier does the pass reveal nothing that the space's id
        // does not.
        let needs_no_device =
            matches!(source, Source::Page { .. }) || service.policy().free_tier.is_some();
        let started = Box::pin(async {
            let mut payment = self.accept_payment(id, request).await?;
            let lacks_pass = matches!(id, SubscriptionId::Space(_)) && payment.payer.pass.is_none();
            if let Source::Page {
                may_see_details: false,
                ..
            } = source
            {
                payment.quote.offer = None;
            }
            let step = match request.method {
                PaymentMethod::Checkout => {
                    NextStep::Checkout(self.open_checkout(payment, source, client).await?)
                }
                PaymentMethod::Wallet => {
                    NextStep::Transfer(self.open_invoice(payment, client).await?)
                }
            };
            if lacks_pass && needs_no_device {
                let ledgers = service.ledgers();
                ledgers
                    .update_lifecycle(&id, |lifecycle| lifecycle.is_pass_requested = true)
                    .await?;
                service.backups().back_up_for_request(&id).await?;
            }
            Ok::<_, StartError>(step)
        });

        let (result, recorded) = match started.await {
            // Keep the record of a failed checkout. Anyone can open an invoice, and the subscriber
            // may have only a card.
            Ok(step @ NextStep::Transfer(_)) if service.provider().is_some() => return Ok(step),
            Ok(step) => (
                Ok(step),
                service.payments().clear_failed_checkouts(&id).await,
            ),
            Err(StartError::Request(error)) => return Err(error),
            Err(StartError::Host(error)) => {
                let recorded = Box::pin(service.payments().record_failed_checkout(&id)).await;
                (Err(error), recorded)
            }
        };

        if let Err(error) = recorded {
            // Anyone can repeat the request, and the background jobs already report a database
            // outage.
            tracing::debug!(%error, "could not record the outcome of a checkout");
        }
        result
    }

    async fn accept_payment(
        &self,
        id: SubscriptionId,
        request: PayRequest,
    ) -> Result<AcceptedPayment, StartError> {
        let store = &self.service.store;
        let current = store.subscription(&id).await?;
        if matches!(id, SubscriptionId::Space(_))
            && !self.service.policy().allows_space(current.as_ref())
        {
            return Err(PayError::AllowlistOnly.into());
        }

        let carry = current.as_ref().and_then(|current| current.carry.as_ref());
        let payee = match id {
            SubscriptionId::Space(space) => Some(SuspensionTarget::Space(space)),
            SubscriptionId::Account(_) => {
                carry.map(|carry| SuspensionTarget::Account(carry.account))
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

        // Refuse a payment for an account that the host no longer admits. Such an account has the
        // status `lapsed`, so apps suggest paying, but a payment would not restore its service.
        if carry.is_some()
            && current
                .as_ref()
                .is_some_and(|current| !current.is_allowed(&self.service.policy()))
        {
            let message = "this host no longer admits the account, and a payment would not change that: contact its operator";
            return Err(ApiError::new(StatusCode::FORBIDDEN, message).into());
        }

        let now = self.service.time().subscription_time().await?;
        let exists = current.is_some();
        let payer = self.service.ledgers().with_ledger(id, current, now).await?;
        if self.is_closed_to(&payer).await? {
            return Err(self.closed(&id).into());
        }

        let ledgers = self.service.ledgers();
        let mut quote = Box::pin(ledgers.quote(&payer, None, now)).await?;

        // A payment for an account must be large enough to settle the account's debt. A payment for
        // a self-funded space need not be, because several members may each pay part of the space's
        // debt.
        if let SubscriptionId::Account(_) = id {
            let balance = payer.ledger.balance();
            let debt = Money::ZERO - balance.amount(now);
            if (balance.state(now) == State::Lapsed && request.amount <= debt)
                || !Box::pin(ledgers.would_resume(&payer, request.amount, now)).await?
            {
                let needed = quote.amount_due.unwrap_or(debt.next_dollar());
                return Err(PayError::BelowDebt(needed).into());
            }
        }

        let is_enough = |(amount, _): &(_, _)| !request.is_monthly && request.amount >= *amount;
        quote.offer = quote.offer.filter(is_enough);
        Ok(AcceptedPayment {
            request,
            payer,
            exists,
            quote,
            now,
        })
    }

    /// Fails with 403 if the host is closing down. It asks the database, so that every process
    /// refuses from the command on.
    pub(crate) async fn ensure_not_closing(&self) -> Result<(), ApiError> {
        let closing = self.service.store.closing().await?;
        let policy = self.service.policy();
        match policy
            .schedule()
            .with_closing(closing)
            .refusal(units::format_long_date)
        {
            Some(message) => Err(ApiError::new(StatusCode::FORBIDDEN, message)),
            None => Ok(()),
        }
    }

    /// Whether sign-ups are closed, and `payer` has neither an earlier deposit nor stored data.
    pub(crate) async fn is_closed_to(&self, payer: &Subscription) -> Result<bool, StoreError> {
        let store = &self.service.store;
        if !payer.is_unused() || !store.sign_ups().await?.is_closed {
            return Ok(false);
        }

        // A ledger outlives its subscription.
        let has_paid = store.ledger_state(&payer.id).await?.deposited_at() > 0;
        Ok(match payer.id {
            SubscriptionId::Space(space) if !has_paid => store.stored_size(&space).await? == 0,
            _ => !has_paid,
        })
    }

    pub(crate) fn closed(&self, id: &SubscriptionId) -> ApiError {
        let message = describe_closure(id, &self.settings.contact);
        ApiError::new(StatusCode::FORBIDDEN, message)
    }

    /// Whether the host is private, and cannot tell yet whether it admits the account of `payer`.
    /// Apps pay before they name the account, so the host takes the payment and warns the payer.
    pub(crate) fn awaits_admission(&self, payer: &Subscription) -> bool {
        payer.carry.is_none() && !payer.is_allowed(&self.service.policy())
    }

    async fn ensure_subscription(
        &self,
        payment: &AcceptedPayment,
        client: AddressKey,
    ) -> Result<(), ApiError> {
        if !payment.exists {
            self.limits.charge_first_checkout(client).await?;
            let ledgers = self.service.ledgers();
            let new = ledgers
                .new_subscription(&payment.payer.id, false, (self.service.clock)())
                .await?;
            // Ignore a conflict, which means that a concurrent request created the subscription.
            let change = SubscriptionChange::new(&new, None);
            self.service.store.write_subscription(&change).await?;
        }
        Ok(())
    }

    /// Opens or reuses an invoice, waits for its backup, and returns the instructions for paying
    /// it.
    async fn open_invoice(
        &self,
        payment: AcceptedPayment,
        client: AddressKey,
    ) -> Result<WalletRequest, StartError> {
        let id = payment.payer.id;
        let amount = payment.request.amount;
        self.limits.charge_checkout(client)?;

        let Some(chain) = self.service.chain() else {
            return Err(StartError::Host(self.not_offered(&id)));
        };
        let store = &self.service.store;
        if store.is_receiver_refuted(&chain.receiver()).await? {
            let message = "this host's wallet settings are wrong, so a transfer could be lost: contact its operator";
            return Err(ApiError::new(StatusCode::SERVICE_UNAVAILABLE, message).into());
        }

        let payee = Payee {
            subscription: id,
            offer: payment.quote.offer.as_ref().map(|(amount, _)| *amount),
        };
        let invoices = Invoices::new(&self.service, chain.receiver());
        let deletion_at = Box::pin(self.deletion_time(&payment)).await?;
        let instructions = |invoice: Invoice| {
            let mut request = invoice.to_request(chain.name());
            // State a deadline before the deletion, which an unpaid invoice does not postpone.
            request.expires = request.expires.min(deletion_at.unwrap_or(u64::MAX));
            request
        };

        if let Some(invoice) = invoices.find(payee, amount).await? {
            return Ok(instructions(invoice));
        }

        let pool = match payment.payer.referrer_id() {
            Some(_) => AmountPool::Subscribers,
            None => AmountPool::Public,
        };
        self.limits.charge_invoice(client, pool).await?;
        self.ensure_subscription(&payment, client).await?;

        let backups = self.service.backups();
        let (opened, backed_up) = tokio::join!(
            invoices.open(payee, amount, pool),
            backups.back_up_for_request(&id)
        );
        backed_up?;
        Ok(instructions(opened?))
    }

    /// Returns the earliest time at which the host may delete data that `payment` would keep. That
    /// is the present time if a deletion is overdue.
    async fn deletion_time(&self, payment: &AcceptedPayment) -> Result<Option<u64>, StoreError> {
        let AcceptedPayment { payer, now, .. } = payment;
        let notices = payer.lifecycle.retention.notices();
        let mut notices: Vec<_> = notices
            .filter(|notice| notice.cause.is_undone_by_payment())
            .collect();
        // Another subscription may retain the payer's offline spaces.
        let service = &self.service;
        for offline in service.ledgers().offline_spaces_of(payer, *now).await? {
            let retained = service.notices().offline_notice(&offline.space).await?;
            notices.extend(retained.map(|(_, notice)| notice));
        }
        let earliest = notices.iter().map(|notice| notice.due_at()).min();
        Ok(earliest.map(|at| at.max(*now)))
    }

    /// Creates a checkout page at the payment provider, and returns its URL.
    async fn open_checkout(
        &self,
        payment: AcceptedPayment,
        source: Source<'_>,
        client: AddressKey,
    ) -> Result<String, StartError> {
        let settings = &self.settings;
        let AcceptedPayment {
            request,
            ref payer,
            ref quote,
            now,
            ..
        } = payment;
        let id = payer.id;

        let note = self
            .checkout_note(payer, request, quote, client, now)
            .await?;

        let budget = match payer.carry {
            Some(_) => CheckoutBudget::Attached,
            None => CheckoutBudget::Unattached,
        };
        self.limits.charge_checkout(client)?;
        // Other clients can use up the shared budget, so record this refusal as the host's fault.
        self.limits
            .charge_checkout_budget(budget)
            .map_err(StartError::Host)?;

        let Some(provider) = self.service.provider() else {
            return Err(StartError::Host(self.not_offered(&id)));
        };
        self.ensure_subscription(&payment, client).await?;

        let product = match id {
            SubscriptionId::Space(_) => "Space hosting",
            SubscriptionId::Account(_) => "Hosting",
        };
        let origin = &settings.url;
        let (success_url, cancel_url) = match source {
            Source::App => (
                format!("{origin}{RETURN_PATH}?checkout="),
                format!("{origin}{RETURN_PATH}?cancelled=1"),
            ),
            Source::Page { query, .. } => (
                format!("{origin}{RETURN_PATH}?{query}&checkout="),
                format!(
                    "{origin}{PAY_PATH}?{query}&amount={}&cancelled=1",
                    request.amount
                ),
            ),
        };
        // Only an account's device can request its checkout in an app.
        let asks_payer =
            matches!(source, Source::App) && self.service.mail_queue().lacks_address(&id).await?;
        let checkout = Checkout {
            host: self.host,
            subscription: id,
            request,
            opened_at: (self.service.clock)(),
            product: format!("{product} at {}", settings.name),
            note,
            mail_note: asks_payer.then_some(MAIL_NOTE),
            offer: quote.offer.as_ref().map(|(amount, _)| *amount),
            success_url,
            cancel_url,
        };

        // Create the checkout page and back up the subscription concurrently. Each operation has
        // its own timeout, and in sequence they could take longer than the client waits for a
        // response.
        let backups = self.service.backups();
        let (created, backed_up) = tokio::join!(
            provider.create_checkout(&checkout),
            backups.back_up_for_request(&id)
        );
        if let Some(metrics) = &self.service.metrics {
            metrics.record_checkout(match &created {
                Ok(_) => "created",
                Err(
                    ProviderError::Rejected(_)
                    | ProviderError::Missing
                    | ProviderError::AmountTooLarge,
                ) => "rejected",
                Err(ProviderError::Unavailable(_)) => "unavailable",
            });
        }

        let url = created.map_err(provider_failure)?;
        backed_up?;
        Ok(url)
    }

    /// Records the ledger entries and the change of monthly payment that `transfer` reports, and
    /// backs up the subscription. Returns `false` if the ledger already had all of the transfer's
    /// entries. A transfer without ledger entries always returns `true`.
    pub(crate) async fn apply_transfer(&self, transfer: &Transfer) -> Result<bool, ApiError> {
        let service = &self.service;
        let id = &transfer.subscription;
        let ledgers = service.ledgers();
        let postings = match Box::pin(service.payments().screen(transfer)).await {
            Ok(screened) => screened.postings,
            Err(ScreeningError::Store(error)) => {
                tracing::warn!(%error, "could not record a payment event");
                return Err(error.into());
            }
            Err(ScreeningError::Provider(error)) => return Err(provider_failure(error)),
        };

        let record = async {
            let mut renewal = transfer.renewal.as_ref();
            if let Some(RenewalChange::Set(running)) = renewal
                && Box::pin(service.payments().cancel_if_orphaned(id, running)).await?
            {
                renewal = None;
            }
            if let Some((state, debit)) = &transfer.debit {
                ledgers
                    .update_lifecycle(id, |lifecycle| lifecycle.record_debit(*state, debit))
                    .await?;
            }

            let mut is_new = transfer.postings.is_empty();
            if !postings.is_empty() {
                let entries = ledgers.post(id, postings, transfer.purpose).await?;
                is_new = entries
                    .iter()
                    .any(|entry| !matches!(entry.event, Event::Usage(_)));
            }

            if is_new {
                if let Some(change) = renewal {
                    ledgers
                        .update_lifecycle(id, |lifecycle| change.apply(&mut lifecycle.renewals))
                        .await?;
                }
                // Review the subscription now, so that a payment immediately resumes both the
                // service and the charging for that service.
                service.reviewer().review_now(id).await?;
            }

            // Wait for durability even if the transfer is a duplicate. Another process may have
            // just committed the transfer, and the database's standby may not have it yet.
            service.store.confirm_durable().await?;
            Ok::<_, StoreError>(is_new)
        };

        let is_new = record
            .await
            .inspect_err(|error| tracing::warn!(%error, "could not record a payment event"))?;
        // Back up a duplicate too, because the webhook's first delivery may have failed at this
        // step.
        self.service.backups().back_up_for_request(id).await?;
        Ok(is_new)
    }
}

/// Logs the payment provider's `error` for the operator, and returns an error response for the
/// client that omits the details.
pub(crate) fn provider_failure(error: ProviderError) -> ApiError {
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
        ProviderError::Rejected(_) | ProviderError::Missing => ApiError::new(
            StatusCode::BAD_GATEWAY,
            "the payment provider rejected the host's request: contact the host's operator",
        ),
    }
}
