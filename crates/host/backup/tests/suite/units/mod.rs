//! The crate's unit tests. In the crate itself, they would make Cargo compile it a second time.

mod archive;
#[allow(dead_code, reason = "the crate uses the rest")]
#[path = "../../../src/segments/budget.rs"]
mod budget;
mod checker;
mod compact;
#[allow(dead_code, reason = "the crate uses the rest")]
#[path = "../../../src/fingerprints.rs"]
mod fingerprints;
#[allow(dead_code, reason = "the crate uses the rest")]
#[path = "../../../src/segments/flush_policy.rs"]
mod flush_policy;
mod gaps;
#[allow(dead_code, reason = "the crate uses the rest")]
#[path = "../../../src/host_bucket/installation.rs"]
mod installation;
#[allow(dead_code, reason = "the crate uses the rest")]
#[path = "../../../src/keys.rs"]
mod keys;
mod metadata;
#[allow(dead_code, reason = "the crate uses the rest")]
#[path = "../../../src/progress.rs"]
mod progress;
#[allow(dead_code, reason = "the crate uses the rest")]
#[path = "../../../src/segments/segmenter.rs"]
mod segmenter;
mod strays;
