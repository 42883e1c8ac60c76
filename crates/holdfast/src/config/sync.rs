//! What the host bounds for itself in syncing (04 §7.2, 08 §17.2).

use engine::EngineConfig;
use serde::{Deserialize, Serialize};

use super::parts::count;

/// The table `[sync]`. All are at least 1.
#[derive(Clone, Debug, PartialEq, Eq, clap::Args, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub struct SyncConfig {
    /// Devices connected in one space. Over it the one goes that is connected longest of
    /// those who are no members, and where there is none the newcomer is told to dial again
    #[arg(
        id = "sync.peers-per-space",
        long = "sync-peers-per-space",
        value_name = "COUNT",
        default_value_t = 1_024
    )]
    pub peers_per_space: u32,

    /// How often a minute one device may connect anew to a space it is still connected to.
    /// Over it the newcomer is told to dial again
    #[arg(
        id = "sync.replacements-per-minute",
        long = "sync-replacements-per-minute",
        value_name = "COUNT",
        default_value_t = 10
    )]
    pub replacements_per_minute: u32,

    /// Milliseconds of work a minute for one account in a space, or one address where no account is
    /// known: comparing what its devices hold, serving them, and checking and judging what they send.
    /// Over it what they ask for waits
    #[arg(
        id = "sync.work-milliseconds-per-minute",
        long = "sync-work-milliseconds-per-minute",
        value_name = "MILLISECONDS",
        default_value_t = 6_000
    )]
    pub work_milliseconds_per_minute: u32,

    /// The same for all who come from one address, in all spaces
    #[arg(
        id = "sync.work-milliseconds-per-address",
        long = "sync-work-milliseconds-per-address",
        value_name = "MILLISECONDS",
        default_value_t = 60_000
    )]
    pub work_milliseconds_per_address: u32,

    /// Hellos answered per device and minute. Over the limit, only the newest is answered, late
    #[arg(
        id = "sync.hellos-per-minute",
        long = "sync-hellos-per-minute",
        value_name = "COUNT",
        default_value_t = 1_200
    )]
    pub hellos_per_minute: u32,

    /// A device's sessions of comparing a collection a minute. More wait
    #[arg(
        id = "sync.sessions-per-minute",
        long = "sync-sessions-per-minute",
        value_name = "COUNT",
        default_value_t = 10_000
    )]
    pub sessions_per_minute: u32,

    /// A device's requests for versions a minute, of up to 200 versions each. More wait
    #[arg(
        id = "sync.wants-per-minute",
        long = "sync-wants-per-minute",
        value_name = "COUNT",
        default_value_t = 10_000
    )]
    pub wants_per_minute: u32,

    /// A device's requests for parts of files a minute. More wait
    #[arg(
        id = "sync.file-wants-per-minute",
        long = "sync-file-wants-per-minute",
        value_name = "COUNT",
        default_value_t = 2_000
    )]
    pub file_wants_per_minute: u32,

    /// A device's notes that are checked a minute. More are dropped
    #[arg(
        id = "sync.whos-per-minute",
        long = "sync-whos-per-minute",
        value_name = "COUNT",
        default_value_t = 4
    )]
    pub whos_per_minute: u32,

    /// Malformed messages taken from one socket. One more closes it with `1008`
    #[arg(
        id = "sync.malformed-messages",
        long = "sync-malformed-messages",
        value_name = "COUNT",
        default_value_t = 100
    )]
    pub malformed_messages: u32,

    /// Database bytes per space for versions that arrived before their dependencies. Each counts
    /// about 2 KB extra for its index entry in memory. Versions over the limit must be sent again
    #[arg(
        id = "sync.waiting-bytes-per-space",
        long = "sync-waiting-bytes-per-space",
        value_name = "BYTES",
        default_value_t = 536_870_912
    )]
    pub waiting_bytes_per_space: u32,

    /// Refusals remembered of one space, so that what was refused isn't asked for again
    #[arg(
        id = "sync.refusals-remembered",
        long = "sync-refusals-remembered",
        value_name = "COUNT",
        default_value_t = 10_000
    )]
    pub refusals_remembered: u32,
}

impl SyncConfig {
    /// What each engine is run with.
    pub(super) fn engine(&self) -> EngineConfig {
        EngineConfig {
            work_per_minute: u64::from(self.work_milliseconds_per_minute) * 1_000,
            hellos_per_minute: self.hellos_per_minute.into(),
            sessions_per_minute: self.sessions_per_minute.into(),
            wants_per_minute: self.wants_per_minute.into(),
            file_wants_per_minute: self.file_wants_per_minute.into(),
            whos_per_minute: self.whos_per_minute.into(),
            malformed_messages: self.malformed_messages,
            waiting_bytes: count(self.waiting_bytes_per_space),
            refusals: count(self.refusals_remembered),
            // The rest is the protocol's, or how the work is cut.
            ..EngineConfig::default()
        }
    }
}
