//! The public hosting API, payments, mail, the public pages and the leader's subscription jobs. The
//! rules are in the `billing` crate, which `billing/driver.rs` drives. The operator's API and console
//! are in the `admin` crate, which builds on this crate.
//!
//! # One payment
//!
//! Alice's paid time is about to end, and she pays $5 by card.
//!
//! 1. The leader's job in `jobs/reminders.rs` finds that her reminder is due. `mail/mailer.rs`
//!    writes it, with a link whose token `links.rs` encrypts, and `providers/smtp.rs` sends it.
//! 2. She opens the link. `pages/payment_page.rs` shows her balance, and asks for an amount. In her
//!    app, the request would go to `pay` in `api/handler.rs` instead.
//! 3. Both call `start_payment` in `billing/cashier.rs`. It checks that the host accepts the
//!    payment, and asks `providers/stripe/` for a checkout page. No money has moved yet.
//! 4. She pays on Stripe's page. Stripe reports the payment to `api/webhooks.rs`, and sends her
//!    browser to `pages/checkout_return.rs`, which asks Stripe about the payment.
//! 5. Both call `apply_transfer` in `billing/cashier.rs`. `billing/ledger.rs` posts the $5 under
//!    Stripe's id for the payment, so the second call adds nothing.
//! 6. `billing/review.rs` resumes her service if it had stopped, and `billing/backup.rs` writes the
//!    ledger entry to the bucket. Only then does the host acknowledge the webhook.
//! 7. If neither call arrives, the leader's hourly reconciliation in `billing/payments.rs` finds
//!    the payment among Stripe's records, and posts it.
//!
//! For a wallet payment, step 3 opens an invoice instead, and `billing/wallet/` credits the
//! transfer when `jobs/wallet.rs` reads it from the chain.

// Each module depends only on those above it, and `tests/lint/imports` checks this list:
//
//   settings   The host's name, address and rate limits
//   wording    Numbers, names and prices as people read them
//   http       Error responses, and the check for remote requests
//   providers  Stripe, the chain and SMTP
//   metrics    The counters for money and mail
//   links      The paths of the pages, and the tokens in links
//   mail       Composes, limits and sends mail
//   billing    Subscriptions, ledgers, payments, reviews and wallet transfers
//   pages      Every HTML page
//   api        The JSON handlers and the webhook
//   jobs       The leader's jobs, including the delivery of reminders
pub mod api;
pub mod billing;
pub mod http;
pub mod jobs;
mod links;
pub mod mail;
pub mod metrics;
pub mod pages;
pub mod providers;
pub mod settings;
pub mod wording;

/// What the tests in `tests/suite/units` need beyond the public items.
#[doc(hidden)]
pub mod internals {
    pub use crate::billing::checkout_note::{MAX_CHARACTERS, join_within_limit};
    pub use crate::billing::rate_limits::{LocalRateLimit, MAX_KEYS};
    pub use crate::wording::prices::{GB, PriceList};
}
