//! The table `[sync]`: rate limits and quotas of the sync protocol (04 §7.2, 08 §17.2).

use std::time::Duration;

use engine::EngineConfig;
use units::{format_duration, format_size};
use worker::WorkerConfig;

table! {
    /// Limits per device, account and space.
    #[derive(Eq)]
    SyncConfig in "sync." {
        /// Maximum devices connected to one space. Above it, a non-member of the address with the
        /// most is disconnected, or else a device of the member with the most
        #[arg(
            value_name = "COUNT",
            default_value = WorkerConfig::default().peers_per_space.to_string(),
            value_parser = units::positive()
        )]
        pub peers_per_space: u32,

        /// Estimated CPU time per minute for one account in one space, or for one client address if
        /// the account is unknown. Above it, requests are throttled
        #[arg(
            value_name = "DURATION",
            default_value = format_duration(Duration::from_micros(EngineConfig::default().cpu_micros_per_minute)),
            value_parser = units::cpu_time
        )]
        pub cpu_per_account: Duration,

        /// Database quota per space for versions that arrived before their dependencies. Each
        /// counts about 2kB extra for its index entry in memory. Versions over the quota must be
        /// sent again
        #[arg(
            value_name = "SIZE",
            default_value = format_size(EngineConfig::default().waiting_bytes as u64),
            value_parser = units::budget()
        )]
        pub waiting_quota_per_space: u64,
    }
}
