//! Worker configuration.

use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use backup::FlushPolicy;
use engine::EngineConfig;

/// A worker's settings.
#[derive(Clone, Debug)]
pub struct WorkerConfig {
    /// Identifies the worker to the operator, for example a pod name. Need not be unique.
    pub name: String,
    /// The `host:port` at which other processes connect to this worker with the link protocol.
    /// `None` if other processes cannot connect to the worker.
    pub link_address: Option<String>,
    /// Threads in the CPU pool, at least 1.
    pub verify_threads: usize,
    /// How long a space without peers stays open, and how long a space must be quiet before its
    /// sockets are parked.
    pub idle_timeout: Duration,
    /// Memory budget for all open spaces, in bytes.
    pub space_memory: usize,
    /// Memory budget for file uploads to the bucket, in bytes.
    pub file_memory: usize,
    /// The folder in which the parts of uploads wait until they are complete. Without one, they
    /// wait in `file_memory`.
    pub spool_folder: Option<PathBuf>,
    /// The most bytes in `spool_folder`. It is not used if they are fewer than `file_memory`.
    pub spool_bytes: usize,
    /// The percentage of its volume that the spool leaves free. The database may share the volume,
    /// and the kubelet evicts other pods once less than 15% is free.
    pub spool_free_percent: u8,
    /// Memory budget for file downloads, in bytes. A download that gets none is slower.
    pub download_memory: usize,
    /// Capacity of the small-file cache, in bytes.
    pub file_cache_bytes: usize,
    /// How long a joining peer waits for memory to open its space before the peer is told to
    /// redial. Must be shorter than the time for which a front-end waits for the worker to admit a
    /// peer.
    pub memory_wait_timeout: Duration,
    /// The time for which a shard's lease is valid. Leases are renewed after each third of this
    /// time.
    pub lease: Duration,
    /// How long a bucket request may still take effect after the lease under which it was sent has
    /// ended.
    pub max_request_delay: Duration,
    /// The number of concurrent group commits, at least 2. One is for small batches, and the others
    /// are for large batches. Each uses one store connection.
    pub max_concurrent_commits: usize,
    /// The most store connections that peers' downloads may occupy, at least 1. The loading of
    /// large spaces, the reading of long lists of payers and the statements about files each have a
    /// separate limit of the same size. These limits leave connections free for commits, even when
    /// many peers reconnect at once.
    pub max_concurrent_bulk_reads: usize,
    /// Memory budget, in bytes, for messages that expand greatly when parsed, such as long arrays
    /// of numbers.
    pub parse_memory: usize,
    /// The age at which a commit is flushed to the bucket.
    pub flush_after: Duration,
    /// The target segment size, in bytes. A space is flushed as soon as it can fill a segment.
    pub segment_bytes: usize,
    /// The delay before compacting segments that are small or contain dropped bodies. A dropped
    /// body must be gone within a day (08 §14.4).
    pub compact_after: Duration,
    /// How often each space's database rows are verified against the bucket.
    pub scrub_interval: Duration,
    /// The most bytes per second that scrubs read.
    pub scrub_rate: u64,
    /// How often to poll the bucket for the segments that other writers have added to open spaces,
    /// and for their copies of the files that the host has yet to fetch. `None` if the host is the
    /// bucket's only writer.
    pub pull_interval: Option<Duration>,
    /// Maximum concurrent peers in one space (04 §7.2).
    pub peers_per_space: usize,
    /// How many times per minute one DID may replace its socket in a space (04 §7.2).
    pub replacements_per_minute: usize,
    /// Limits that apply to each open space.
    pub engine: Arc<EngineConfig>,
}

impl WorkerConfig {
    /// The folder of the spool, or `None` if there is no spool. One that is smaller than the memory
    /// is not used, because it would take fewer uploads at once.
    pub fn spool(&self) -> Option<&Path> {
        let is_useful = self.spool_bytes >= self.file_memory.max(rows::FILE_PART_BYTES as usize);
        self.spool_folder.as_deref().filter(|_| is_useful)
    }

    /// The maximum healthy age of an unflushed commit. A commit can wait `flush_after` on a shard's
    /// previous owner and again on its next owner, and the flush itself may take a minute.
    pub fn max_flush_lag(&self) -> Duration {
        let wait = self.flush_after.saturating_mul(2);
        wait.saturating_add(Duration::from_secs(60))
    }

    /// Returns the most bytes of memory that one space may need. A larger space is not opened.
    /// Peers' writes are refused well below this size, so a space can exceed it only after an
    /// import or after `space_memory` was lowered.
    pub fn max_space_bytes(&self) -> usize {
        (self.space_memory.max(32 << 20) / 2).saturating_mul(3)
    }

    /// Whether sockets may be parked. A space polls the bucket for other writers' segments only
    /// while it is open, so a worker that polls keeps its sockets attached.
    pub(crate) fn allows_parking(&self) -> bool {
        self.pull_interval.is_none()
    }

    pub(crate) fn flush_policy(&self) -> FlushPolicy {
        FlushPolicy {
            max_age: self.flush_after,
            max_bytes: self.segment_bytes as u64,
        }
    }
}

impl Default for WorkerConfig {
    fn default() -> WorkerConfig {
        // Each call reads the cgroup's files, and every setting's default comes from here.
        static CORES: LazyLock<usize> =
            LazyLock::new(|| std::thread::available_parallelism().map_or(1, usize::from));
        WorkerConfig {
            name: "worker".to_owned(),
            link_address: None,
            verify_threads: *CORES,
            idle_timeout: Duration::from_secs(60),
            space_memory: 512 << 20,
            file_memory: 128 << 20,
            spool_folder: None,
            spool_bytes: 4 << 30,
            spool_free_percent: 15,
            download_memory: 96 << 20,
            file_cache_bytes: 32 << 20,
            memory_wait_timeout: Duration::from_secs(45),
            lease: Duration::from_secs(15),
            max_request_delay: Duration::from_secs(300),
            max_concurrent_commits: 3,
            max_concurrent_bulk_reads: 3,
            parse_memory: 1 << 30,
            flush_after: Duration::from_secs(300),
            segment_bytes: 1 << 20,
            compact_after: Duration::from_secs(43_200),
            scrub_interval: Duration::from_secs(7 * 86_400),
            scrub_rate: 32 << 20,
            pull_interval: None,
            peers_per_space: 1_024,
            replacements_per_minute: 10,
            engine: Arc::default(),
        }
    }
}
