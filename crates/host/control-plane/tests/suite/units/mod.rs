//! The crate's unit tests. In the crate itself, they would make Cargo compile it a second time.

mod checkout_note;
#[allow(dead_code, unreachable_pub, reason = "the crate uses the rest")]
#[path = "../../../src/wording/format.rs"]
mod format;
mod prices;
mod rate_limits;
#[allow(dead_code, unreachable_pub, reason = "the crate uses the rest")]
#[path = "../../../src/providers/smtp.rs"]
mod smtp;
