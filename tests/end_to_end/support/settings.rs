//! Timeouts, flags and environment variables that apply to many tests.

use std::time::Duration;

use server::config::{Config, LoadedConfig};
pub use testkit::host_process::link_override;

/// Timeout for operations that should complete quickly.
pub const WAIT: Duration = Duration::from_secs(20);

/// The number of kills per test.
pub fn kill_count() -> usize {
    testkit::sample_or_all(12, 200)
}

/// Flags for a host on which every subscription counts as paid.
pub const FREE_HOSTING: &[&str] = &["--hosting-enabled=true", "--hosting-free=true"];

/// Builds a configuration from command-line flags, ignoring the environment.
pub fn config_from_flags(flags: &[&str]) -> Config {
    LoadedConfig::from_flags(flags).unwrap().config
}
