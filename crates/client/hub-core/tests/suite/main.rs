//! Integration tests: the specification's scenarios and properties, and a comparison with a naive
//! model. Numbers in test names are the row or property numbers of the cited section of
//! `docs/design/hub.md`.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test")]

mod drafts;
mod inbox;
mod labels;
mod model;
mod ops;
mod projection;
mod scale;
mod scenarios;
mod support;
mod sync;
mod versions;
