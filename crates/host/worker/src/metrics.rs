//! Worker metrics (08 §21). No label contains a space id, a DID or an address.

use backup::DeletionLog;
use engine::{Metric, Verdict};
use jobs::JobMetrics;
use prometheus::{
    Counter, Histogram, IntCounter, IntCounterVec, IntGauge, IntGaugeVec, histogram_opts,
};

/// The values of the `limit` label in the metric of limit hits. Each names a limit that is enforced
/// by the engine, by the message parser, by a budget for files, or when a peer joins a space.
const LIMITS: &[&str] = &[
    "ceiling",
    "cpu",
    "download_memory",
    "egress",
    "file_reply_timeout",
    "file_requests",
    "hello_collections",
    "hello_rate",
    "ignored",
    "invalid_who",
    "line_gap",
    "malformed",
    "not_hosted",
    "parse_memory",
    "peers",
    "reconcile_malformed",
    "reconciled_malformed",
    "refusals",
    "replacements",
    "request_rate",
    "send_backlog",
    "session",
    "spool_disk",
    "spool_size",
    "stored_ids",
    "unknown_version",
    "upload_memory",
    "versions",
    "waiting",
    "want_ids",
    "who_rate",
    "who_timeout",
];

const VERSION_RESULTS: &[&str] = &[
    "stands",
    "withdrawn",
    "unsettled",
    "later",
    "refused",
    "duplicate",
];

const FETCH_RESULTS: &[&str] = &[
    "stored",
    "no_source",
    "over_quota",
    "upload_failed",
    "corrupt",
    "timeout",
];

instrumentation::metrics! {
    /// A worker's metrics. Clones share their values.
    #[derive(Clone, Debug)]
    pub struct WorkerMetrics in registry {
        /// Time from receiving a write to acknowledging it, in whole milliseconds. Versions that
        /// share a message and a commit are one write.
        pub ack_duration: Histogram = "minca_host_write_ack_duration_seconds",
        /// Versions judged, by the protocol's verdict.
        pub versions: IntCounterVec = "minca_host_versions_total" { result: VERSION_RESULTS },
        /// Versions with the result refused, later or withdrawn, by the protocol's reason.
        pub version_reasons: IntCounterVec = "minca_host_version_reasons_total" { result, reason },
        /// Valid versions that could not be stored. Any increase is a bug.
        pub dropped_versions: IntCounter = "minca_host_versions_dropped_total",
        /// Commits of one space's batch of versions. Errors are retried. A commit is fenced if the
        /// lease or the space is gone.
        pub commits: IntCounterVec = "minca_host_commits_total" {
            result: ["ok", "error", "fenced"],
        },
        /// Duration of commits, including the wait for a group commit.
        pub commit_duration: Histogram = "minca_host_commit_duration_seconds",
        pub commit_group_size: Histogram => registry.add(Histogram::with_opts(histogram_opts!(
            "minca_host_commit_group_size",
            "Commits that shared one database transaction.",
            prometheus::exponential_buckets(1.0, 2.0, 7)?
        ))?)?,
        /// Versions whose format and signature were checked.
        pub verifications: IntCounterVec = "minca_host_verifications_total" {
            result: ["valid", "invalid", "error"],
        },
        /// Time to verify one message's versions, including the wait for a thread.
        pub verification_duration: Histogram = "minca_host_verification_duration_seconds",
        /// Verification and parsing tasks that wait for a thread.
        pub cpu_queue: IntGauge = "minca_host_cpu_pool_queued_tasks",
        /// Threads for verification and parsing.
        pub cpu_threads: IntGauge = "minca_host_cpu_pool_threads",
        /// Time that the verification and parsing threads spent running tasks.
        pub cpu_busy: Counter = "minca_host_cpu_pool_busy_seconds_total",
        /// Times a sync limit or quota was enforced, or a message was ignored.
        pub limit_hits: IntCounterVec = "minca_host_sync_limit_hits_total" { limit: LIMITS },
        /// Device connections routed to this worker.
        pub connections: IntGauge = "minca_host_worker_connections",
        // The link enforces the limit, so the code that creates the link sets this gauge.
        /// Maximum device connections of this worker, from all front-ends.
        pub connections_limit: IntGauge = "minca_host_worker_connections_limit",
        /// Spaces in memory.
        pub open_spaces: IntGauge = "minca_host_open_spaces",
        /// Attempts to load a space into memory. The result is unavailable while the database is
        /// down or the shard moves; the front-end then retries.
        pub space_opens: IntCounterVec = "minca_host_space_opens_total" {
            result: ["ok", "not_found", "unavailable", "no_memory", "too_large", "error"],
        },
        /// Time to open a space successfully, including the wait for memory.
        pub space_open_duration: Histogram = "minca_host_space_open_duration_seconds",
        /// Estimated memory used by open spaces.
        pub memory: IntGauge = "minca_host_space_memory_bytes",
        /// Memory budget for open spaces.
        pub memory_limit: IntGauge = "minca_host_space_memory_limit_bytes",
        /// Spaces that cannot open until memory is free.
        pub waiting_for_memory: IntGauge = "minca_host_spaces_waiting_for_memory",
        /// Responses to memory pressure: idle spaces evicted, active spaces shrunk, and spaces of
        /// the heaviest tenant disconnected.
        pub memory_reclaims: IntCounterVec = "minca_host_space_memory_reclaims_total" {
            action: ["evict", "shrink", "disconnect"],
        },
        /// Attempts to fetch a referenced file from a device. Failures are retried.
        pub file_fetches: IntCounterVec = "minca_host_file_fetches_total" { result: FETCH_RESULTS },
        /// Reads of another store writer's file that found a chunk or the chunk list corrupt or
        /// missing.
        pub damaged_file_copies: IntCounter = "minca_host_damaged_file_copies_total",
        /// Bytes of files stored in the bucket (in) and served to devices (out).
        pub file_bytes: IntCounterVec = "minca_host_file_bytes_total" { direction: ["in", "out"] },
        /// Referenced files that are not yet in the bucket, capped at 10000.
        pub pending_files: IntGauge = "minca_host_files_pending",
        /// Age of the oldest pending file. Aggregate with max.
        pub oldest_pending_file: IntGauge = "minca_host_files_pending_oldest_age_seconds",
        /// Shards in the cluster. Aggregate with max.
        pub total_shards: IntGauge = "minca_host_shards",
        /// Shards for which this worker holds a valid lease.
        pub owned_shards: IntGauge = "minca_host_shards_owned",
        /// Shards in the cluster without a lease, as this worker last saw them. Aggregate with max.
        pub unowned_shards: IntGauge = "minca_host_shards_unowned",
        /// 1 while this worker takes no shards, because it cannot serve them and another can.
        pub unhealthy: IntGauge = "minca_host_worker_withdrawn",
        /// Changes to this worker's shard leases. A lost lease expired and was taken over.
        pub lease_changes: IntCounterVec = "minca_host_shard_lease_changes_total" {
            event: ["acquired", "released", "lost"],
        },
        /// Time to finish a shard's commits and close its spaces before releasing it.
        pub handover_duration: Histogram = "minca_host_shard_handover_duration_seconds",
        /// 1 while this worker holds the leader lease, otherwise 0.
        pub leader: IntGauge = "minca_host_leader",
        /// Age of the oldest change not yet applied to the bucket. Aggregate with max.
        pub backup_lag: IntGaugeVec = "minca_host_backup_lag_seconds" {
            operation: ["flush", "compaction"],
        },
        /// Highest healthy backup lag, derived from the settings. Aggregate with max.
        pub backup_lag_threshold: IntGaugeVec = "minca_host_backup_lag_threshold_seconds" {
            operation: ["flush", "compaction"],
        },
        /// Segments written to the bucket.
        pub segments_written: IntCounter = "minca_host_segments_written_total",
        /// Segments found missing or damaged during a restore.
        pub segments_lost: IntCounter = "minca_host_segments_lost_total",
        /// Other writers' segments pulled from the bucket. A deferred segment waits for
        /// dependencies.
        pub segments_pulled: IntCounterVec = "minca_host_segments_pulled_total" {
            result: ["ok", "deferred", "damaged", "too_large"],
        },
        /// Compactions of one space's segments.
        pub compactions: IntCounterVec = "minca_host_compactions_total" { result: ["ok", "error"] },
        /// 1 while compaction, deletion and scrubbing are paused. Aggregate with max.
        pub paused: IntGauge = "minca_host_maintenance_paused",
        /// Spaces compared with their backups, by a scrub or after a failed read. Repaired, damaged
        /// and unreadable administrative records count too. A damaged or unreadable space or record
        /// needs an operator.
        pub scrubs: IntCounterVec = "minca_host_scrubs_total" {
            result: ["ok", "skipped", "repaired", "damaged", "unreadable", "error"],
        },
        /// Longest time since any space was scrubbed. Aggregate with max.
        pub oldest_scrub: IntGauge = "minca_host_scrub_oldest_age_seconds",
        /// Spaces restored from the bucket.
        pub restored: IntCounter = "minca_host_spaces_restored_total",
        pub deletions: DeletionLog => DeletionLog::register(registry)?,
        /// Delay of deletions after a clock jump or downtime. Aggregate with max.
        pub clock_lag: IntGauge = "minca_host_retention_clock_lag_seconds",
        /// Passes read in carry spaces. Unreadable passes suggest that clients use a newer format.
        pub passes: IntCounterVec = "minca_host_passes_total" {
            result: ["valid", "removed", "unreadable"],
        },
        pub jobs: JobMetrics => JobMetrics::register(registry)?,
    }
}

impl WorkerMetrics {
    #[cfg(test)]
    pub(crate) fn for_test() -> WorkerMetrics {
        WorkerMetrics::register(&instrumentation::Registry::new()).unwrap()
    }

    fn count_reason(&self, verdict: Verdict, reason: &str) {
        let labels = [verdict_label(verdict), reason];
        self.version_reasons.with_label_values(&labels).inc();
    }

    /// Records an engine's metric event.
    pub(crate) fn count(&self, metric: Metric) {
        match metric {
            Metric::Judged(verdict) => self
                .versions
                .with_label_values(&[verdict_label(verdict)])
                .inc(),
            Metric::Refused(reason) => self.count_reason(Verdict::Refused, reason),
            Metric::Later(reason) => self.count_reason(Verdict::Later, reason),
            Metric::Withdrawn(reason) => self.count_reason(Verdict::Withdrawn, reason),
            Metric::AckLatency(millis) => self.ack_duration.observe(millis as f64 / 1_000.0),
            Metric::Limited(limit) => {
                debug_assert!(LIMITS.contains(&limit), "unlisted limit {limit}");
                self.limit_hits.with_label_values(&[limit]).inc();
            }
            Metric::File(result) => {
                debug_assert!(FETCH_RESULTS.contains(&result), "unlisted result {result}");
                self.file_fetches.with_label_values(&[result]).inc();
            }
            // The batcher already counts failed commits.
            Metric::CommitFailed => {}
            Metric::VersionDropped => self.dropped_versions.inc(),
        }
    }
}

fn verdict_label(verdict: Verdict) -> &'static str {
    match verdict {
        Verdict::Stands => "stands",
        Verdict::Withdrawn => "withdrawn",
        Verdict::Unsettled => "unsettled",
        Verdict::Later => "later",
        Verdict::Refused => "refused",
        Verdict::Duplicate => "duplicate",
    }
}
