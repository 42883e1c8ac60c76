//! Worker metrics (08 §21). No label contains a space id, a DID or an address.

use backup::DeletionLog;
use engine::{Metric, Verdict};
use instrumentation::Registry;
use jobs::JobMetrics;
use prometheus::{
    Counter, Histogram, HistogramOpts, IntCounter, IntCounterVec, IntGauge, IntGaugeVec,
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

/// A worker's metrics, described by their help texts. Clones share their values.
#[derive(Clone, Debug)]
pub struct WorkerMetrics {
    pub ack_duration: Histogram,
    pub versions: IntCounterVec,
    pub version_reasons: IntCounterVec,
    pub dropped_versions: IntCounter,
    pub commits: IntCounterVec,
    pub commit_duration: Histogram,
    pub commit_group_size: Histogram,
    pub verifications: IntCounterVec,
    pub verification_duration: Histogram,
    pub cpu_queue: IntGauge,
    pub cpu_threads: IntGauge,
    pub cpu_busy: Counter,
    pub limit_hits: IntCounterVec,
    pub connections: IntGauge,
    /// The most device connections that this worker accepts. The link enforces the limit, so the
    /// code that creates the link sets this gauge.
    pub connections_limit: IntGauge,
    pub open_spaces: IntGauge,
    pub space_opens: IntCounterVec,
    pub space_open_duration: Histogram,
    pub memory: IntGauge,
    pub memory_limit: IntGauge,
    pub waiting_for_memory: IntGauge,
    pub memory_reclaims: IntCounterVec,
    pub file_fetches: IntCounterVec,
    pub damaged_file_copies: IntCounter,
    pub file_bytes: IntCounterVec,
    pub pending_files: IntGauge,
    pub oldest_pending_file: IntGauge,
    pub total_shards: IntGauge,
    pub owned_shards: IntGauge,
    pub unowned_shards: IntGauge,
    pub unhealthy: IntGauge,
    pub lease_changes: IntCounterVec,
    pub handover_duration: Histogram,
    pub leader: IntGauge,
    pub backup_lag: IntGaugeVec,
    pub backup_lag_threshold: IntGaugeVec,
    pub segments_written: IntCounter,
    pub segments_lost: IntCounter,
    pub segments_pulled: IntCounterVec,
    pub compactions: IntCounterVec,
    pub paused: IntGauge,
    pub scrubs: IntCounterVec,
    pub oldest_scrub: IntGauge,
    pub restored: IntCounter,
    pub deletions: DeletionLog,
    pub clock_lag: IntGauge,
    pub passes: IntCounterVec,
    pub jobs: JobMetrics,
}

impl WorkerMetrics {
    /// Creates and registers the metrics, including those of background jobs.
    ///
    /// # Errors
    /// If one of the names is already registered.
    pub fn register(registry: &Registry) -> prometheus::Result<WorkerMetrics> {
        let group_size = HistogramOpts::new(
            "minca_host_commit_group_size",
            "Commits that shared one database transaction.",
        );
        let group_size = group_size.buckets(prometheus::exponential_buckets(1.0, 2.0, 7)?);
        Ok(WorkerMetrics {
            ack_duration: registry.latency(
                "minca_host_write_ack_duration_seconds",
                "Time from receiving a write to acknowledging it, in whole milliseconds. Versions that \
                 share a message and a commit are one write.",
            )?,
            versions: registry.counters(
                "minca_host_versions_total",
                "Versions judged, by the protocol's verdict.",
                &[("result", VERSION_RESULTS)],
            )?,
            version_reasons: registry.counters(
                "minca_host_version_reasons_total",
                "Versions with the result refused, later or withdrawn, by the protocol's reason.",
                &[("result", &[]), ("reason", &[])],
            )?,
            dropped_versions: registry.counter(
                "minca_host_versions_dropped_total",
                "Valid versions that could not be stored. Any increase is a bug.",
            )?,
            commits: registry.counters(
                "minca_host_commits_total",
                "Commits of one space's batch of versions. Errors are retried. A commit is fenced \
                 if the lease or the space is gone.",
                &[("result", &["ok", "error", "fenced"])],
            )?,
            commit_duration: registry.latency(
                "minca_host_commit_duration_seconds",
                "Duration of commits, including the wait for a group commit.",
            )?,
            commit_group_size: registry.add(Histogram::with_opts(group_size)?)?,
            verifications: registry.counters(
                "minca_host_verifications_total",
                "Versions whose format and signature were checked.",
                &[("result", &["valid", "invalid", "error"])],
            )?,
            verification_duration: registry.latency(
                "minca_host_verification_duration_seconds",
                "Time to verify one message's versions, including the wait for a thread.",
            )?,
            cpu_queue: registry.gauge(
                "minca_host_cpu_pool_queued_tasks",
                "Verification and parsing tasks that wait for a thread.",
            )?,
            cpu_threads: registry.gauge(
                "minca_host_cpu_pool_threads",
                "Threads for verification and parsing.",
            )?,
            cpu_busy: registry.add(Counter::new(
                "minca_host_cpu_pool_busy_seconds_total",
                "Time that the verification and parsing threads spent running tasks.",
            )?)?,
            limit_hits: registry.counters(
                "minca_host_sync_limit_hits_total",
                "Times a sync limit or quota was enforced, or a message was ignored.",
                &[("limit", LIMITS)],
            )?,
            connections: registry.gauge(
                "minca_host_worker_connections",
                "Device connections routed to this worker.",
            )?,
            connections_limit: registry.gauge(
                "minca_host_worker_connections_limit",
                "Maximum device connections of this worker, from all front-ends.",
            )?,
            open_spaces: registry.gauge("minca_host_open_spaces", "Spaces in memory.")?,
            space_opens: registry.counters(
                "minca_host_space_opens_total",
                "Attempts to load a space into memory. The result is unavailable while the \
                 database is down or the shard moves; the front-end then retries.",
                &[(
                    "result",
                    &["ok", "not_found", "unavailable", "no_memory", "too_large", "error"],
                )],
            )?,
            space_open_duration: registry.latency(
                "minca_host_space_open_duration_seconds",
                "Time to open a space successfully, including the wait for memory.",
            )?,
            memory: registry.gauge(
                "minca_host_space_memory_bytes",
                "Estimated memory used by open spaces.",
            )?,
            memory_limit: registry.gauge(
                "minca_host_space_memory_limit_bytes",
                "Memory budget for open spaces.",
            )?,
            waiting_for_memory: registry.gauge(
                "minca_host_spaces_waiting_for_memory",
                "Spaces that cannot open until memory is free.",
            )?,
            memory_reclaims: registry.counters(
                "minca_host_space_memory_reclaims_total",
                "Responses to memory pressure: idle spaces evicted, active spaces shrunk, and spaces of \
                 the heaviest tenant disconnected.",
                &[("action", &["evict", "shrink", "disconnect"])],
            )?,
            file_fetches: registry.counters(
                "minca_host_file_fetches_total",
                "Attempts to fetch a referenced file from a device. Failures are retried.",
                &[("result", FETCH_RESULTS)],
            )?,
            damaged_file_copies: registry.counter(
                "minca_host_damaged_file_copies_total",
                "Reads of another store writer's file that found a chunk or the chunk list corrupt \
                 or missing.",
            )?,
            file_bytes: registry.counters(
                "minca_host_file_bytes_total",
                "Bytes of files stored in the bucket (in) and served to devices (out).",
                &[("direction", &["in", "out"])],
            )?,
            pending_files: registry.gauge(
                "minca_host_files_pending",
                "Referenced files that are not yet in the bucket, capped at 10000.",
            )?,
            oldest_pending_file: registry.gauge(
                "minca_host_files_pending_oldest_age_seconds",
                "Age of the oldest pending file. Aggregate with max.",
            )?,
            total_shards: registry.gauge(
                "minca_host_shards",
                "Shards in the cluster. Aggregate with max.",
            )?,
            owned_shards: registry.gauge(
                "minca_host_shards_owned",
                "Shards for which this worker holds a valid lease.",
            )?,
            unowned_shards: registry.gauge(
                "minca_host_shards_unowned",
                "Shards in the cluster without a lease, as this worker last saw them. Aggregate \
                 with max.",
            )?,
            unhealthy: registry.gauge(
                "minca_host_worker_withdrawn",
                "1 while this worker takes no shards, because it cannot serve them and another can.",
            )?,
            lease_changes: registry.counters(
                "minca_host_shard_lease_changes_total",
                "Changes to this worker's shard leases. A lost lease expired and was taken over.",
                &[("event", &["acquired", "released", "lost"])],
            )?,
            handover_duration: registry.latency(
                "minca_host_shard_handover_duration_seconds",
                "Time to finish a shard's commits and close its spaces before releasing it.",
            )?,
            leader: registry.gauge(
                "minca_host_leader",
                "1 while this worker holds the leader lease, otherwise 0.",
            )?,
            backup_lag: registry.gauges(
                "minca_host_backup_lag_seconds",
                "Age of the oldest change not yet applied to the bucket. Aggregate with max.",
                &[("operation", &["flush", "compaction"])],
            )?,
            backup_lag_threshold: registry.gauges(
                "minca_host_backup_lag_threshold_seconds",
                "Highest healthy backup lag, derived from the settings. Aggregate with max.",
                &[("operation", &["flush", "compaction"])],
            )?,
            segments_written: registry.counter(
                "minca_host_segments_written_total",
                "Segments written to the bucket.",
            )?,
            segments_lost: registry.counter(
                "minca_host_segments_lost_total",
                "Segments found missing or damaged during a restore.",
            )?,
            segments_pulled: registry.counters(
                "minca_host_segments_pulled_total",
                "Other writers' segments pulled from the bucket. A deferred segment waits for \
                 dependencies.",
                &[("result", &["ok", "deferred", "damaged", "too_large"])],
            )?,
            compactions: registry.counters(
                "minca_host_compactions_total",
                "Compactions of one space's segments.",
                &[("result", &["ok", "error"])],
            )?,
            paused: registry.gauge(
                "minca_host_maintenance_paused",
                "1 while compaction, deletion and scrubbing are paused. Aggregate with max.",
            )?,
            scrubs: registry.counters(
                "minca_host_scrubs_total",
                "Spaces compared with their backups, by a scrub or after a failed read. Repaired, \
                 damaged and unreadable administrative records count too. A damaged or unreadable space or \
                 record needs an operator.",
                &[(
                    "result",
                    &["ok", "skipped", "repaired", "damaged", "unreadable", "error"],
                )],
            )?,
            oldest_scrub: registry.gauge(
                "minca_host_scrub_oldest_age_seconds",
                "Longest time since any space was scrubbed. Aggregate with max.",
            )?,
            restored: registry.counter(
                "minca_host_spaces_restored_total",
                "Spaces restored from the bucket.",
            )?,
            deletions: DeletionLog::register(registry)?,
            clock_lag: registry.gauge(
                "minca_host_retention_clock_lag_seconds",
                "Delay of deletions after a clock jump or downtime. Aggregate with max.",
            )?,
            passes: registry.counters(
                "minca_host_passes_total",
                "Passes read in carry spaces. Unreadable passes suggest that clients use a newer \
                 format.",
                &[("result", &["valid", "removed", "unreadable"])],
            )?,
            jobs: JobMetrics::register(registry)?,
        })
    }

    #[cfg(test)]
    pub(crate) fn for_test() -> WorkerMetrics {
        WorkerMetrics::register(&Registry::new()).unwrap()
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
