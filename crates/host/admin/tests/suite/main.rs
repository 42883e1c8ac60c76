//! Tests of the admin API that need no host. The other integration tests share their fixture with
//! the hosting API's tests, and are in `control-plane/tests/suite`.
#![allow(clippy::unwrap_used, clippy::expect_used, reason = "test code")]

mod reference;
mod units;
