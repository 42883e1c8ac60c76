//! Translates Stripe's events and objects into ledger postings.

use minca_hosting::billing::{Event, Money, Posting};
use minca_hosting::subscription::SubscriptionId;
use minca_record::did::Did;
use serde_json::Value;

use super::{FUND_KEY, HOST_KEY};
use crate::payments::{Transfer, WebhookError};

/// The largest charge that Stripe accepts.
const MAX_CENTS: i64 = 99_999_999;

/// The longest object id that Stripe issues.
const MAX_ID_BYTES: usize = 255;

/// The movement of money that an event reports.
pub(super) enum Change {
    /// The event's object is a paid session or invoice.
    Payment,
    /// The event's object is a refund or dispute.
    Reversal(Reversal),
}

/// A refund or dispute.
pub(super) struct Reversal {
    /// The prefix of its ledger keys.
    kind: &'static str,
    /// Whether the money has returned to the host.
    is_reinstated: bool,
}

impl Change {
    /// Returns `None` if the event moves no money.
    pub(super) fn of(event: &Value) -> Option<Change> {
        let object = &event["data"]["object"];
        let (kind, is_reinstated) = match event["type"].as_str()? {
            // A delayed payment method completes its session unpaid. The first payment of a monthly
            // session is reported by its invoice.
            "checkout.session.completed" | "checkout.session.async_payment_succeeded" => {
                let is_paid = object["mode"] == "payment" && object["payment_status"] == "paid";
                return is_paid.then_some(Change::Payment);
            }
            "invoice.paid" => return (object["amount_paid"] != 0).then_some(Change::Payment),
            "refund.created" | "refund.updated" | "refund.failed" => {
                let status = object["status"].as_str();
                ("refund", matches!(status, Some("failed" | "canceled")))
            }
            "charge.dispute.funds_withdrawn" => ("dispute", false),
            "charge.dispute.funds_reinstated" => ("dispute", true),
            _ => return None,
        };
        Some(Change::Reversal(Reversal {
            kind,
            is_reinstated,
        }))
    }
}

impl Reversal {
    /// Adds the postings for `object` to those of the payment that it reverses.
    pub(super) fn append_to(
        &self,
        mut payment: Transfer,
        object: &Value,
    ) -> Result<Transfer, WebhookError> {
        let key = key(self.kind, object)?;
        // Exchange rates can make a dispute exceed its payment.
        let amounts = payment.postings.iter().map(|paid| paid.event.amount());
        let amount = amounts.fold(amount(object, "amount")?, Money::min);
        let reinstatement = self.is_reinstated.then(|| Posting {
            key: format!("{key}:reinstated"),
            event: Event::Reinstatement(amount),
        });
        let event = Event::Reversal(amount);
        payment.postings.push(Posting { key, event });
        payment.postings.extend(reinstatement);
        Ok(payment)
    }
}

/// The credit for a paid session or invoice. `None` if it belongs to another product or host.
pub(super) fn payment(object: &Value, host: Did) -> Result<Option<Transfer>, WebhookError> {
    let is_session = object["mode"] == "payment";
    let (metadata, amount_member) = match &object["parent"]["subscription_details"] {
        _ if is_session => (&object["metadata"], "amount_total"),
        // The layout before API version 2025-03-31.
        Value::Null => (&object["subscription_details"]["metadata"], "amount_paid"),
        details => (&details["metadata"], "amount_paid"),
    };
    let payee = metadata[HOST_KEY].as_str();
    let is_ours = payee.is_none_or(|payee| payee == host.to_string());
    let Some(id) = metadata[FUND_KEY].as_str().filter(|_| is_ours) else {
        return Ok(None);
    };
    let subscription = SubscriptionId::parse(id)
        .map_err(|_| WebhookError::Invalid("its metadata has a malformed subscription id"))?;
    let postings = vec![Posting {
        key: key("card", object)?,
        event: Event::Payment(amount(object, amount_member)?),
    }];
    Ok(Some(Transfer {
        subscription,
        postings,
    }))
}

fn key(prefix: &str, object: &Value) -> Result<String, WebhookError> {
    let is_valid = |id: &&str| {
        (1..=MAX_ID_BYTES).contains(&id.len()) && id.bytes().all(|byte| byte.is_ascii_graphic())
    };
    let id = object["id"].as_str().filter(is_valid);
    let id = id.ok_or(WebhookError::Invalid("its object has no valid id"))?;
    Ok(format!("{prefix}:{id}"))
}

fn amount(object: &Value, member: &str) -> Result<Money, WebhookError> {
    if !object["currency"].is_null() && object["currency"] != "usd" {
        return Err(WebhookError::Invalid("its currency is not US dollars"));
    }
    match object[member].as_i64() {
        Some(cents @ 1..=MAX_CENTS) => Ok(Money::from_cents(cents)),
        _ => Err(WebhookError::Invalid(
            "its amount is missing or out of range",
        )),
    }
}
