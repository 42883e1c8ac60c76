//! Fake hosts, fixtures and helpers for the tests. The tests of `client-cli` include this module
//! too.

pub(crate) mod clients;
#[allow(dead_code, reason = "the tests of `client-cli` use the rest")]
pub(crate) mod fake_host;
pub(crate) mod folders;
pub(crate) mod replicas;
#[allow(dead_code, reason = "the tests of `client-cli` use the rest")]
pub(crate) mod subscription_host;
