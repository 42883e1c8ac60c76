//! What a device and a host send each other under protocol part 08.
//!
#![doc = include_str!("../README.md")]
//!
//! # Contents
//!
//! - [`description`] serializes the host's public description, and [`device`] parses it. It states
//!   the prices and the free tier in [`policy`].
//! - [`call`] routes an HTTP request, [`request`] verifies its signature, and [`replay`] detects
//!   duplicates.
//! - [`attach`] parses the request that attaches a carry space to a [`subscription`]. The resulting
//!   [`carry_space`] reader decodes each [`pass`] and [`link`] in it.
//! - [`payment`] parses a request to pay, in the amounts of [`billing`]. [`wallet`] has the answer
//!   for a payment from a wallet.
//! - [`status`] signs and verifies status reports. They contain the notices of [`retention`], which
//!   [`wording`] puts into sentences, and a [`limits_report`] on the [`allowances`].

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
pub mod json_writer;
pub mod limits_report;
pub mod link;
pub mod pass;
pub mod payment;
pub mod policy;
pub mod retention;
pub mod status;
pub mod subscription;
pub mod wallet;
pub mod wording;

pub use auth::{replay, request};
pub use carry::{attach, carry_space};
