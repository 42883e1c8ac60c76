//! Timeouts, flags and environment variables that apply to many tests.

use std::time::Duration;

use holdfast::config::{Config, LoadedConfig};

/// Timeout for operations that should complete quickly.
pub const WAIT: Duration = Duration::from_secs(20);

/// `TEST_LINK=grpc` or `channel` selects the link of every host. By default, a [`Kit`] uses gRPC
/// and a spawned process uses a channel, so that one run covers both.
pub fn link_override() -> Option<String> {
    std::env::var("TEST_LINK").ok()
}

/// Whether to run the tests that take minutes.
pub fn slow_tests_enabled() -> bool {
    std::env::var_os("HOLDFAST_SLOW_TESTS").is_some()
}

/// The number of kills per test.
pub fn kill_count() -> usize {
    if slow_tests_enabled() { 200 } else { 12 }
}

/// Flags for a host on which every subscription counts as paid.
pub const FREE_HOSTING: &[&str] = &["--hosting-enabled=true", "--hosting-free=true"];

/// Builds a configuration from command-line flags, ignoring the environment.
pub fn config_from_flags(flags: &[&str]) -> Config {
    LoadedConfig::from_flags(flags).unwrap().config
}
