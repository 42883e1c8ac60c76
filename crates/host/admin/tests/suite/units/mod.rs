//! The crate's unit tests. In the crate itself, they would make Cargo compile it a second time.

#[allow(dead_code, unreachable_pub, reason = "the crate uses the rest")]
#[path = "../../../src/addresses.rs"]
mod addresses;
mod audit_writer;
mod diagnosis;
#[allow(dead_code, unreachable_pub, reason = "the crate uses the rest")]
#[path = "../../../src/identifiers.rs"]
mod identifiers;
#[allow(dead_code, unreachable_pub, reason = "the crate uses the rest")]
#[path = "../../../src/console/plot.rs"]
mod plot;
mod proof;
mod suspensions;
