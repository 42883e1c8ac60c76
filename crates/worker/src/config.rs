//! What an operator may change of a worker.

use std::sync::Arc;
use std::time::Duration;

use engine::EngineConfig;

/// A worker's settings.
#[derive(Clone, Debug)]
pub struct WorkerConfig {
    /// Identifies the worker to the operator, for example a pod name. Need not be unique.
    pub name: String,
    /// The `host:port` at which other processes reach the worker's link, if they can.
    pub link_address: Option<String>,
    /// Threads that check signatures; at least one.
    pub verify_threads: usize,
    /// A space nobody is connected to is closed after so long.
    pub idle_timeout: Duration,
    /// Bytes that open spaces may take in memory, all together.
    pub space_memory: usize,
    /// Bytes of files on their way to the bucket that may be in memory.
    pub file_memory: usize,
    /// Bytes of small files that are kept in memory for who asks next.
    pub file_cache_bytes: usize,
    /// How long whoever comes to a space waits for that before it is told to dial again: less
    /// than a front-end waits for an answer.
    pub memory_wait_timeout: Duration,
    /// How long a lease lasts. It is renewed at a third of that.
    pub lease: Duration,
    /// Commits of different shards that may be landing at once, at least 1. Each
    /// needs a connection of the store.
    pub max_concurrent_commits: usize,
    /// Store connections that peers' downloads may occupy, at least 1.
    pub max_concurrent_bulk_reads: usize,
    /// Bytes for messages that take unusually much memory to parse, such as long arrays of numbers.
    pub parse_memory: usize,
    /// What was written is in the bucket at the latest after so long.
    pub flush_after: Duration,
    /// What a space wrote is brought there at once when it is so much, in bytes; the
    /// size a segment is filled to.
    pub segment_bytes: usize,
    /// Segments that hold what the store dropped, or many small ones, are rewritten after so
    /// long. A dropped body has to be gone within a day (08 §14.4).
    pub compact_after: Duration,
    /// A space is proven again after so long: database and bucket held against each other.
    pub scrub_interval: Duration,
    /// How often segments that others wrote are looked for while a space is in use; `None` where
    /// nobody else writes to the bucket.
    pub pull_interval: Option<Duration>,
    /// Peers in one space at once (04 §7.2).
    pub peers_per_space: usize,
    /// How often a minute one DID may replace its own socket in a space (04 §7.2).
    pub replacements_per_minute: usize,
    /// Microseconds of work a minute for all who come from one address, in all spaces. More waits.
    pub cpu_micros_per_address: u64,
    /// The numbers of every open space.
    pub engine: Arc<EngineConfig>,
}

impl Default for WorkerConfig {
    fn default() -> WorkerConfig {
        WorkerConfig {
            name: "worker".to_owned(),
            link_address: None,
            verify_threads: std::thread::available_parallelism().map_or(1, usize::from),
            idle_timeout: Duration::from_secs(60),
            space_memory: 512 << 20,
            file_memory: 128 << 20,
            file_cache_bytes: 32 << 20,
            memory_wait_timeout: Duration::from_secs(45),
            lease: Duration::from_secs(15),
            max_concurrent_commits: 3,
            max_concurrent_bulk_reads: 3,
            parse_memory: 1 << 30,
            flush_after: Duration::from_secs(300),
            segment_bytes: 1 << 20,
            compact_after: Duration::from_secs(43_200),
            scrub_interval: Duration::from_secs(7 * 86_400),
            pull_interval: None,
            peers_per_space: 1_024,
            replacements_per_minute: 10,
            cpu_micros_per_address: 60_000_000,
            engine: Arc::default(),
        }
    }
}
