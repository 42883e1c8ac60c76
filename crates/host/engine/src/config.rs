//! The engine's limits, timeouts and cost weights.

use crate::costs::CpuCosts;
use crate::event::Millis;

/// The settings that the driver chooses for each space when it opens.
#[derive(Clone, Copy, Debug, Default)]
pub struct SpaceOptions {
    /// The highest ceiling among the space's payers, in bytes, or `None` if a payer has none. The
    /// room for non-members' versions follows from it.
    pub ceiling: Option<u64>,
    /// Whether a ceiling could ever discard a write. The engine must know this from the start,
    /// because a request that was answered normally has already confirmed the writes that follow
    /// it.
    pub expects_discards: bool,
    /// How long the space must be quiet before the engine offers to park its peers. `None` disables
    /// parking.
    pub quiet_period: Option<Millis>,
}

/// The settings that all engines share. The defaults are the protocol's where it specifies one.
#[derive(Clone, Debug)]
pub struct EngineConfig {
    /// Maximum ids per `want`, and versions per `versions` message (05 §17).
    pub ids_per_request: usize,
    /// No further `want` is sent while this many ids are in flight to the peer.
    pub ids_in_flight: usize,
    /// Maximum parts of one file that are buffered in memory. They are fetched again after a crash.
    pub parts_per_file: usize,
    /// The space's file quota in bytes. Files that would exceed it are not fetched.
    pub file_quota: Option<u64>,
    /// Maximum ids tracked per peer across sessions, wants and offers. A session that finds more
    /// ends early, and a later one finds the rest.
    pub ids_per_peer: usize,
    /// Hellos handled per peer and minute; fewer in a space with many collections. Over the limit,
    /// only the newest is answered, after a delay.
    pub hellos_per_minute: u64,
    /// Sessions served per peer and minute, of up to `rounds_per_session` rounds each.
    pub sessions_per_minute: u64,
    /// CPU budget per principal, in estimated microseconds per minute.
    pub cpu_micros_per_minute: u64,
    /// The weights by which CPU time is estimated.
    pub costs: CpuCosts,
    /// `want`s answered per peer and minute. Further ones are delayed.
    pub wants_per_minute: u64,
    /// `want-file`s answered per peer and minute. Further ones are delayed.
    pub file_wants_per_minute: u64,
    /// Maximum bytes of versions in the response to a `want`. At least one version is sent.
    pub response_bytes: usize,
    /// Maximum bytes of versions in an unsolicited message after a session.
    pub offer_bytes: usize,
    /// Backpressure threshold for a peer's send backlog. Above it, the peer's next message waits
    /// and nothing unsolicited is sent to it (04 §7.2).
    pub max_backlog_bytes: usize,
    /// Maximum messages of versions from one peer that are ingested concurrently.
    pub batches_per_peer: usize,
    /// Maximum versions per row read and per commit.
    pub versions_per_commit: usize,
    /// Replaces `versions_per_commit` while peers push live writes, each of which waits for the
    /// commit in flight and then its own. Smaller values slow uploads enough to raise live latency.
    pub versions_per_live_commit: usize,
    /// Steps of replaying or judging before the engine yields; a few milliseconds at most.
    pub replay_steps: u64,
    /// Maximum bodies of first versions per read. Each may have the maximum version size.
    pub first_bodies_per_read: usize,
    /// No further message of versions is started while more than this many bytes are being
    /// ingested.
    pub ingest_bytes: usize,
    /// Headroom above `ingest_bytes` for messages that contain only access changes and deletes.
    pub change_reserve_bytes: usize,
    /// Rounds after which the host ends a session that it initiated.
    pub rounds_per_session: usize,
    /// Bytes of versions that may wait for their dependencies, including index overhead.
    pub waiting_bytes: usize,
    /// Memory for the access history and the list of collections. Versions that would exceed it are
    /// discarded, except that small access changes may take another quarter.
    pub history_bytes: usize,
    /// Capacity of the refusal cache (08 §17.2).
    pub refusal_cache_size: usize,
    /// Runs of items per store read. A read covers all that one message needs, so it may exceed
    /// this.
    pub runs_per_read: usize,
    /// Size of the item cache in bytes. Items that a blocked session needs are never evicted.
    pub item_cache_bytes: usize,
    /// The item cache is cleared after this long without use.
    pub item_cache_ttl: Millis,
}

impl Default for EngineConfig {
    fn default() -> EngineConfig {
        EngineConfig {
            ids_per_request: 200,
            ids_in_flight: 800,
            parts_per_file: 4,
            file_quota: None,
            ids_per_peer: 131_072,
            hellos_per_minute: 1_200,
            sessions_per_minute: 10_000,
            cpu_micros_per_minute: 6_000_000,
            costs: CpuCosts::default(),
            wants_per_minute: 10_000,
            file_wants_per_minute: 10_000,
            response_bytes: 1 << 20,
            offer_bytes: 1 << 20,
            max_backlog_bytes: 8 << 20,
            batches_per_peer: 8,
            versions_per_commit: 1_000,
            versions_per_live_commit: 200,
            replay_steps: 200_000,
            first_bodies_per_read: 16,
            ingest_bytes: 32 << 20,
            change_reserve_bytes: 1 << 20,
            rounds_per_session: 64,
            waiting_bytes: 512 << 20,
            history_bytes: 170 << 20,
            refusal_cache_size: 10_000,
            runs_per_read: 64,
            item_cache_bytes: 16 << 20,
            item_cache_ttl: 60_000,
        }
    }
}
