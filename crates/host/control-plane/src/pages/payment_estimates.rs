//! Estimates for the payment page of how long an amount lasts. They reveal a subscription's balance
//! and size.

use billing::offline::Forecast;
use billing::statement::Statement;
use billing::subscription::Subscription;
use minca_hosting::billing::Money;
use minca_hosting::status::Quote;
use minca_hosting::subscription::SubscriptionId;

use super::Pages;
use crate::http::ApiError;
use crate::links::{PAY_PATH, shareable_query};
use crate::wording::{FormatMoney, FormatNumber, describe_paid_time};

/// The page gives estimates for these multiples of the smallest useful payment.
const SUGGESTED_MULTIPLES: [i64; 3] = [1, 2, 5];

/// A subscription's balance, size and estimates, as the page prints them.
pub(super) struct Details {
    pub(super) balance: String,
    /// The size that is charged for after a payment, and its cost for 30 days.
    pub(super) usage: Option<(String, String)>,
    /// How long each amount lasts. Empty if the subscription's size costs nothing, even after an
    /// announced rise.
    pub(super) estimates: Vec<String>,
    /// The link to an account's page without these details.
    pub(super) shareable_url: Option<String>,
}

impl Pages {
    pub(super) async fn details(
        &self,
        subscription: &Subscription,
        statement: &Statement,
        quote: &Quote,
        amounts: &[Money],
        now: u64,
    ) -> Result<Details, ApiError> {
        let service = &*self.service;
        let ledgers = service.ledgers();
        let forecasts = Box::pin(ledgers.forecast(
            subscription,
            quote,
            &statement.deleted_spaces,
            amounts,
            now,
        ))
        .await?;
        let terms = forecasts.iter().find_map(|forecast| *forecast);
        let terms = terms.map(|forecast| forecast.terms);

        let rise = service.policy().schedule().announced_rise();
        let coming_cost = terms.zip(rise).and_then(|(terms, rise)| {
            let rate = rise.price.monthly_rate(&subscription.id, terms.bytes);
            (rate > terms.monthly_rate).then_some((rate, rise.at))
        });

        let mut estimates = Vec::new();
        if coming_cost.is_some() || terms.is_none_or(|terms| terms.monthly_rate > Money::ZERO) {
            let mut previous_date = None;
            for (amount, forecast) in amounts.iter().zip(forecasts) {
                // The paid-until date is capped. Stop once a larger amount gives the same date.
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

        Ok(Details {
            balance: statement.balance.micros().dollars(2),
            usage: terms.map(|terms| {
                (
                    terms.bytes.size(),
                    describe_cost(terms.monthly_rate, coming_cost),
                )
            }),
            estimates,
            shareable_url,
        })
    }
}

/// Returns the amounts for which the page gives estimates.
pub(super) fn suggested_amounts(smallest: Money) -> Vec<Money> {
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

/// `coming` is the rate after an announced rise, and the time of that rise.
fn describe_cost(monthly_rate: Money, coming: Option<(Money, u64)>) -> String {
    let current = describe_rate(monthly_rate);
    match coming {
        Some((rate, at)) => format!(
            "{current}. From {}: {}",
            at.long_date(),
            describe_rate(rate)
        ),
        None => current,
    }
}

fn describe_rate(monthly_rate: Money) -> String {
    if monthly_rate == Money::ZERO {
        "Nothing at this size".to_owned()
    } else if monthly_rate.cents() == 0 {
        "Less than $0.01 for 30 days".to_owned()
    } else {
        format!("{} for 30 days", monthly_rate.micros().quote())
    }
}
