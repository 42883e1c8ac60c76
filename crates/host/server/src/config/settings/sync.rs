//! The table `[sync]`: rate limits and quotas of the sync protocol (04 §7.2, 08 §17.2).

use std::time::Duration;

use serde::Serialize;

/// Limits per device, account and space.
#[derive(Clone, Debug, PartialEq, Eq, clap::Args, Serialize)]
#[serde(rename_all = "kebab-case")]
pub struct SyncConfig {
    /// Maximum devices connected to one space. Above it, the longest-connected non-member is
    /// disconnected, or else the new device is told to retry
    #[arg(
        id = "sync.peers-per-space",
        long = "sync-peers-per-space",
        value_name = "COUNT",
        default_value = "1024",
        value_parser = units::positive()
    )]
    pub peers_per_space: u32,

    /// How often per minute a device may replace its open connection to a space. Above it, the
    /// device is told to retry
    #[arg(
        id = "sync.reconnects-per-minute",
        long = "sync-reconnects-per-minute",
        value_name = "COUNT",
        default_value = "10",
        value_parser = units::positive()
    )]
    pub reconnects_per_minute: u32,

    /// Estimated CPU time per minute for one account in one space, or for one client address if the
    /// account is unknown. Above it, requests are throttled
    #[arg(
        id = "sync.cpu-per-account",
        long = "sync-cpu-per-account",
        value_name = "DURATION",
        default_value = "6s",
        value_parser = units::cpu_time
    )]
    pub cpu_per_account: Duration,

    /// Estimated CPU time per minute for one client address across all spaces. Above it, requests
    /// are throttled
    #[arg(
        id = "sync.cpu-per-address",
        long = "sync-cpu-per-address",
        value_name = "DURATION",
        default_value = "1m",
        value_parser = units::cpu_time
    )]
    pub cpu_per_address: Duration,

    /// Rate limit on `hello` messages per device. Above it, only the newest is answered, after a
    /// delay
    #[arg(
        id = "sync.hellos-per-minute",
        long = "sync-hellos-per-minute",
        value_name = "COUNT",
        default_value = "1200",
        value_parser = units::positive()
    )]
    pub hellos_per_minute: u32,

    /// Rate limit on reconciliation sessions per device. Further ones are delayed
    #[arg(
        id = "sync.sessions-per-minute",
        long = "sync-sessions-per-minute",
        value_name = "COUNT",
        default_value = "10000",
        value_parser = units::positive()
    )]
    pub sessions_per_minute: u32,

    /// Rate limit on requests for versions (up to 200 each) per device. Further ones are delayed
    #[arg(
        id = "sync.wants-per-minute",
        long = "sync-wants-per-minute",
        value_name = "COUNT",
        default_value = "10000",
        value_parser = units::positive()
    )]
    pub wants_per_minute: u32,

    /// Rate limit on requests for file parts per device. Further ones are delayed
    #[arg(
        id = "sync.file-wants-per-minute",
        long = "sync-file-wants-per-minute",
        value_name = "COUNT",
        default_value = "10000",
        value_parser = units::positive()
    )]
    pub file_wants_per_minute: u32,

    /// Rate limit on `who` messages, which prove a device's account, per device. Further ones are
    /// dropped
    #[arg(
        id = "sync.whos-per-minute",
        long = "sync-whos-per-minute",
        value_name = "COUNT",
        default_value = "4",
        value_parser = units::positive()
    )]
    pub whos_per_minute: u32,

    /// Malformed messages tolerated per WebSocket. The next one closes it with code 1008
    #[arg(
        id = "sync.malformed-messages",
        long = "sync-malformed-messages",
        value_name = "COUNT",
        default_value = "100",
        value_parser = units::positive()
    )]
    pub malformed_messages: u32,

    /// Database quota per space for versions that arrived before their dependencies. Each counts
    /// about 2kB extra for its index entry in memory. Versions over the quota must be sent again
    #[arg(
        id = "sync.waiting-quota-per-space",
        long = "sync-waiting-quota-per-space",
        value_name = "SIZE",
        default_value = "512MiB",
        value_parser = units::budget()
    )]
    pub waiting_quota_per_space: u64,

    /// Refused versions cached per space, so that they are not requested again
    #[arg(
        id = "sync.refusal-cache-size",
        long = "sync-refusal-cache-size",
        value_name = "COUNT",
        default_value = "10000",
        value_parser = units::positive()
    )]
    pub refusal_cache_size: u32,
}
