//! Fake hosts, fixtures and helpers for the tests.

pub(crate) mod cli;
pub(crate) mod clients;
pub(crate) mod fake_host;
pub(crate) mod folders;
pub(crate) mod group;
pub(crate) mod replicas;
pub(crate) mod subscription_host;
