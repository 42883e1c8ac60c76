//! Clients for the outside services: the payment provider, the chain's node and the SMTP server.

pub mod chain;
pub mod payments;
pub mod smtp;
pub mod stripe;
