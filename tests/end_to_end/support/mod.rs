//! Fixtures and helpers. Test modules import from here, not from each other.

mod binary;
mod devices;
pub mod diverged_stores;
mod file_fixture;
mod kit;
mod logs;
mod member_cli;
mod operator;
pub mod prometheus;
mod requests;
mod scenarios;
mod settings;
mod storage;
mod tenant;

pub use binary::*;
pub use devices::*;
pub use file_fixture::*;
pub use kit::*;
pub use logs::*;
pub use member_cli::*;
pub use operator::*;
pub use requests::*;
pub use scenarios::*;
pub use settings::*;
pub use storage::*;
pub use tenant::*;
pub use testkit::host_process::{LOG, Process, RunningHost};
