//! The hosting rules of protocol part 08: subscriptions, and which spaces a host serves for them.
//!
#![doc = include_str!("../README.md")]
//!
//! # Contents
//!
//! - [`call`] routes an HTTP request, [`request`] verifies its signature, and [`replay`] detects
//!   duplicates.
//! - [`attach`] attaches a carry space to a [`subscription`]. The resulting [`carry_space`] reader
//!   decodes each [`pass`] in it.
//! - [`self_funded`] accepts the pass of a space that has its own subscription.
//! - [`quota`] decides which of the requested spaces are hosted, and [`references`] why.
//! - [`lifecycle`] stops and resumes a subscription's service.
//! - [`review`] withholds spaces and finds every end of service. [`retention`] gives each its
//!   deletion date.
//! - [`shared_space_limit`] decides when a shared space on the free tier must pay for itself.
//! - [`description`] serializes the host's public description, and [`device`] parses it.
//! - [`commitments`] delays the changes of settings that take something from subscribers.
//! - [`closing`] has the date on which the host closes down.
//! - [`projection`] predicts a subscription's dates under both.
//! - [`payment`] validates a request to pay into a balance.
//! - [`wallet`] has the invoices for payments from a wallet, and matches transfers with them.
//! - [`pool`] lets the subscriptions with the same carry space pay for it once.
//! - [`offline`] prices the time that retained spaces were offline.
//! - [`debits`] tracks the payments that settle late.
//! - [`reminder`] decides which email is due, also about an account's [`actions`].
//! - [`reader`] decides what a page or a mail may reveal to whom.
//! - [`status`] builds signed status reports, and [`document`] encodes subscription backups.
//! - [`migration`] converts the reference host's balances.
//! - [`billing`] has the prices, prepaid balances and their ledgers (08 §18).

#![warn(
    missing_docs,
    missing_debug_implementations,
    clippy::missing_errors_doc
)]

pub mod allowances;
mod auth;
pub mod billing;
pub mod call;
mod carry;
pub mod constants;
pub mod description;
pub mod device;
mod json_writer;
pub mod limits_report;
pub mod link;
pub mod migration;
pub mod offline;
pub mod pass;
pub mod payment;
pub mod quota;
pub mod reminder;
pub mod review;
pub mod shared_space_limit;
pub mod subscription;
pub mod wallet;

pub use auth::{replay, request};
pub use carry::{attach, carry_space};
pub use subscription::{
    actions, closing, commitments, debits, document, lifecycle, policy, pool, projection, reader,
    references, retention, self_funded, standing, status, wording,
};
