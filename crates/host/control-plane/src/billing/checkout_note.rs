//! The text on a checkout page. Apps hide most of a host's refusals behind a request for money, so
//! this is where a payer learns whether the payment helps.

use axum::http::StatusCode;
use billing::customer::Customer;
use billing::subscription::Subscription;
use billing::wording::{ADMISSION, HOW_TO_ASK};
use limits::AddressKey;
use minca_hosting::billing::Money;
use minca_hosting::payment::PayRequest;
use minca_hosting::status::Quote;
use minca_hosting::subscription::SubscriptionId;

use super::Cashier;
use crate::http::ApiError;
use crate::wording::{FormatNumber, PriceList};

/// Stripe refuses a checkout with a longer text.
pub const MAX_CHARACTERS: usize = 1_200;

const NO_BOTS: &str = "This host runs no bots: the payment only keeps the space online.";

impl Cashier {
    /// Returns the text for the checkout of `request`, or `None` if there is nothing to say. `quote`
    /// has an offer only if the payment accepts it.
    ///
    /// # Errors
    /// 409 if the account already pays this amount every month.
    pub(super) async fn checkout_note(
        &self,
        payer: &Subscription,
        request: PayRequest,
        quote: &Quote,
        client: AddressKey,
        now: u64,
    ) -> Result<Option<String>, ApiError> {
        let settings = &self.settings;
        let policy = self.service.policy();
        let admission = self
            .awaits_admission(payer)
            .then(|| format!("{ADMISSION} {HOW_TO_ASK}"));

        let mut sign_up = None;
        if policy.free_tier_for(&payer.id).is_some()
            && payer.carry.is_none()
            && payer.unpaid_from() <= now
        {
            sign_up = self.limits.describe_sign_up_limit(client).await?;
        }
        let bots = matches!(payer.id, SubscriptionId::Space(_)).then(|| NO_BOTS.to_owned());

        let effect = match &quote.offer {
            Some((amount, spaces)) => Some(format!(
                "Up to ${amount} of this payment brings back {} that you did not host \
                 before, and pays for the time that this data was offline.",
                (spaces.len() as u64).counted("space")
            )),
            None if request.is_monthly => {
                let stored = self.service.ledgers().stored_keys(payer).await?;
                let keys = Customer::of(payer, &stored, now).sharing_with(payer);
                second_renewal_note(payer, &keys, request)?
            }
            None => None,
        };
        let is_owing = payer.ledger.balance().amount(now) < Money::ZERO
            || (payer.referrer_id().is_some() && quote.amount_due.is_some());
        let settlement = is_owing
            .then(|| "This payment first settles any debt and any time offline.".to_owned());

        // The subscriber may pass the checkout page on to another payer, so that page gives the
        // prices, and neither the balance nor the size.
        let prices = PriceList::for_subscription(&policy, &payer.id)
            .map(|prices| prices.paragraph(request.amount));
        // Stripe renders a Markdown link, which a parenthesis in the address would end.
        let terms = (!settings.terms.is_empty()).then(|| {
            let url = settings.terms.replace('(', "%28").replace(')', "%29");
            format!("The [terms of service]({url}) apply.")
        });
        let contact = (!settings.contact.is_empty())
            .then(|| format!("For help, write to {}.", settings.contact));

        let parts = [
            admission, sign_up, bots, effect, settlement, terms, prices, contact,
        ];
        Ok(join_within_limit(parts.into_iter().flatten()))
    }
}

/// Joins `parts`, and leaves out each one that no longer fits.
pub fn join_within_limit(parts: impl Iterator<Item = String>) -> Option<String> {
    let mut kept = Vec::new();
    let mut length = 0;
    for part in parts {
        let extended = length + part.encode_utf16().count();
        if extended <= MAX_CHARACTERS {
            length = extended + 1;
            kept.push(part);
        }
    }
    (!kept.is_empty()).then(|| kept.join(" "))
}

/// Returns the note that the checkout page for a new monthly payment shows if `subscription`,
/// or one of the `others` in its pool, already has a monthly payment.
///
/// # Errors
/// 409 if the account already pays this amount every month.
fn second_renewal_note(
    subscription: &Subscription,
    keys: &[&Subscription],
    request: PayRequest,
) -> Result<Option<String>, ApiError> {
    let mut renewals: Vec<_> = keys
        .iter()
        .rev()
        .flat_map(|key| &key.lifecycle.renewals)
        .collect();
    renewals.sort_by_key(|renewal| renewal.started_at);
    let confirmed = renewals.iter().rfind(|renewal| renewal.is_confirmed());
    let Some(renewal) = confirmed.or(renewals.last()) else {
        return Ok(None);
    };
    let amount = renewal.amount;
    Ok(Some(match subscription.id {
        // Anyone can open this page, so it says no more than `renews` in the space's status.
        SubscriptionId::Space(_) if !subscription.lifecycle.renews() => return Ok(None),
        SubscriptionId::Space(_) => {
            "Someone already pays monthly for this space. Your payment is added to that.".to_owned()
        }
        SubscriptionId::Account(_) if amount == request.amount && renewal.is_confirmed() => {
            let message = format!(
                "this subscription already renews with ${amount} a month: choose another amount to \
                 replace that, or make a single payment"
            );
            return Err(ApiError::new(StatusCode::CONFLICT, message));
        }
        SubscriptionId::Account(_) => {
            format!(
                "This replaces your monthly payment of ${amount}, which is cancelled once this one \
                 is paid."
            )
        }
    }))
}
