//! Integration tests of `minca-record`, in one binary to keep linking short.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    unreachable_pub,
    reason = "test code"
)]

mod base64_engines;
mod constitutions;
mod definitions;
mod formats;
mod identity_sections;
mod json;
mod judged;
mod keys;
mod member_order;
mod notes;
mod placement;
mod policies;
mod protocols;
mod record_sections;
mod rules;
mod sealed_files;
mod sealing;
mod shape_limits;
mod signatures;
mod support;
mod upstream;
mod urls;
mod version_properties;
mod versions;
