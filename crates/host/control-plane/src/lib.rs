//! The public hosting API, payments, mail, the public pages and the leader's subscription jobs.
//!
//! The operator's API and console are in the `admin` crate, which builds on this crate.

pub mod chain;
pub mod explanation;
pub mod hosting;
pub mod payments;
pub mod smtp;
pub mod space_file;
pub mod web;
