//! The crate's unit tests. In the crate itself, they would make Cargo compile it a second time.

mod files_progress;
mod hints;
mod hosts_status;
mod load_report;
mod load_schedule;
mod load_signing;
mod load_stats;
mod member_files;
#[allow(dead_code, reason = "the crate uses the rest")]
#[path = "../../../src/member/work.rs"]
mod work;
