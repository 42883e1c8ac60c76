//! Validates a request to pay into a subscription's balance (08 §18).

use crate::billing::{AmountError, Money};
use minca_record::json::{self, MAX_MESSAGE_DEPTH, Value};
use thiserror::Error;

use crate::policy::Pricing;

/// A way to pay.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PaymentMethod {
    /// On a payment provider's checkout page.
    Checkout,
    /// With a transfer from a wallet.
    Wallet,
}

impl PaymentMethod {
    /// The method's name in the protocol.
    pub fn as_str(self) -> &'static str {
        match self {
            PaymentMethod::Checkout => "checkout",
            PaymentMethod::Wallet => "request",
        }
    }

    /// The inverse of [`PaymentMethod::as_str`].
    pub fn parse(name: &str) -> Option<PaymentMethod> {
        let mut methods = [PaymentMethod::Checkout, PaymentMethod::Wallet].into_iter();
        methods.find(|method| method.as_str() == name)
    }
}

/// A valid `pay` request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PayRequest {
    /// A whole number of cents, and at least the host's minimum.
    pub amount: Money,
    /// The host must still check that it offers this method.
    pub method: PaymentMethod,
    /// Whether the payment repeats every month. Only a checkout can.
    pub is_monthly: bool,
}

/// Why a `pay` request was rejected. Reports the first check that failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum PayError {
    /// The host has no prices or no payment method.
    #[error("this host takes no payments")]
    NotOffered,
    /// The host has an account allowlist, so it accepts no new self-funded spaces.
    #[error("this host only carries spaces for accounts on its allowlist")]
    AllowlistOnly,
    /// The body is not a JSON object with a string `amount`.
    #[error(r#"expected a JSON body such as {{"amount": "10", "method": "checkout"}}"#)]
    Body,
    /// The amount is malformed.
    #[error("invalid amount: {0}")]
    Amount(#[from] AmountError),
    /// The amount is below this minimum.
    #[error("the smallest payment is ${0}")]
    BelowMinimum(Money),
    /// The amount would not resume an account's service, for which this much suffices.
    #[error(
        "this amount does not cover the subscription's debt and the time that its data was offline: \
         pay at least ${0} to resume it"
    )]
    BelowDebt(Money),
    /// The method is missing or not offered.
    #[error("this host does not offer that payment method: choose one from its description")]
    Method,
    /// The request asks for a monthly payment from a wallet.
    #[error("a payment from a wallet cannot repeat monthly: make a single payment")]
    MonthlyFromWallet,
}

impl PayError {
    /// The HTTP status code for this error.
    pub fn http_status(self) -> u16 {
        match self {
            PayError::NotOffered => 404,
            PayError::AllowlistOnly => 403,
            PayError::Body
            | PayError::Amount(_)
            | PayError::BelowMinimum(_)
            | PayError::BelowDebt(_)
            | PayError::Method
            | PayError::MonthlyFromWallet => 400,
        }
    }
}

impl PayRequest {
    /// Parses the body of a request.
    ///
    /// # Errors
    /// Returns [`PayError`] if the body is invalid or `pricing` allows no such payment.
    pub fn parse(body: &[u8], pricing: Option<Pricing>) -> Result<Self, PayError> {
        let pricing = pricing.ok_or(PayError::NotOffered)?;
        let body = json::from_slice(body, MAX_MESSAGE_DEPTH).ok();
        let body = body.and_then(Value::into_object).ok_or(PayError::Body)?;
        let text = |name| body.get(name).and_then(Value::as_str);
        let amount = Money::parse_payment(text("amount").ok_or(PayError::Body)?.trim())?;
        if amount < pricing.min_payment {
            return Err(PayError::BelowMinimum(pricing.min_payment));
        }
        let method = text("method")
            .and_then(PaymentMethod::parse)
            .ok_or(PayError::Method)?;
        let is_monthly = matches!(body.get("monthly"), Some(Value::Bool(true)));
        if is_monthly && method == PaymentMethod::Wallet {
            return Err(PayError::MonthlyFromWallet);
        }
        Ok(PayRequest {
            amount,
            method,
            is_monthly,
        })
    }
}
