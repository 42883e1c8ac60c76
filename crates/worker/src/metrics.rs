//! Worker metrics (08 §21). No label names a space, a DID or an address.

use bucket::DeletionLog;
use engine::{Answer, Count};
use jobs::JobMetrics;
use prometheus::{
    Histogram, HistogramOpts, IntCounter, IntCounterVec, IntGauge, IntGaugeVec, Opts, Registry,
};

/// A worker's metrics.
#[derive(Clone, Debug)]
pub struct WorkerMetrics {
    /// Versions by the answer they got: stands, withdrawn, unsettled, later, refused, held.
    pub versions: IntCounterVec,
    /// Versions that don't stand, by the answer they got and the protocol's reason.
    pub reasons: IntCounterVec,
    /// Seconds from a version's arrival to its `stored`.
    pub ack_seconds: Histogram,
    /// Limit violations, by limit.
    pub limited: IntCounterVec,
    /// File fetches by outcome: `kept`; `nobody-has-it`, `no-room` and `not-put`, which are retried
    /// later; `garbage` and `given-up`, which are retried with another peer.
    pub files: IntCounterVec,
    /// Files waiting to be fetched, and the age of the oldest in seconds.
    pub files_waiting: IntGauge,
    pub oldest_waiting_file: IntGauge,
    /// Bytes of files, `kept` and `served`.
    pub file_bytes: IntCounterVec,
    /// Failed commits. Their versions are judged again.
    pub commits_failed: IntCounter,
    /// Failed store operations, by kind.
    pub store_failures: IntCounterVec,
    /// Accepted versions that the store could not write.
    pub unplaceable: IntCounter,
    /// Spaces by temperature. `open` spaces are in memory.
    pub spaces: IntGaugeVec,
    /// Open spaces with versions that wait for a `missing` or `refused` dependency.
    pub stalled_spaces: IntGaugeVec,
    /// Estimated memory of open spaces, and its limit, in bytes.
    pub memory: IntGauge,
    pub memory_budget: IntGauge,
    /// Spaces that wait for memory to be opened.
    pub waiting_for_memory: IntGauge,
    /// Results of memory pressure: `closed`, `given-back`, or `refused` after a timeout.
    pub memory_pressure: IntCounterVec,
    /// Shards whose lease this worker holds.
    pub shards: IntGauge,
    /// Shards of the whole cluster without a lease, as this worker last saw it.
    pub unowned_shards: IntGauge,
    /// Shard leases that this worker `acquired`, `released` or `lost`.
    pub shard_changes: IntCounterVec,
    /// Seconds that a handover waited for the shard's spaces to close.
    pub handover_seconds: Histogram,
    /// Seconds of flush (`write`) and compaction (`rewrite`) lag, and their healthy maximums.
    pub bucket_lag: IntGaugeVec,
    pub bucket_lag_bound: IntGaugeVec,
    /// Segments written.
    pub segments: IntCounter,
    /// 1 while compaction, deletion and scrubbing are paused, otherwise 0.
    pub paused: IntGauge,
    /// Space compactions: `done`, `failed`.
    pub compactions: IntCounterVec,
    /// Deletions by kind.
    pub deletions: DeletionLog,
    /// Seconds by which the retention clock holds deletions back.
    pub clock_lag: IntGauge,
    /// Passes applied: `counts`, `none` (removed), `unreadable`.
    pub passes: IntCounterVec,
    /// Spaces scrubbed: `good`, `mended`, `differs`, `failed`, `too_large`.
    pub scrubs: IntCounterVec,
    /// Seconds since the least recently scrubbed space was scrubbed.
    pub oldest_scrub: IntGauge,
    /// Spaces restored from the bucket.
    pub restored: IntCounter,
    /// Segments found missing or damaged during a restore.
    pub segments_lost: IntCounter,
    /// Other writers' segments pulled: `read`, `waits` (for dependencies), `damaged`, `too_large`.
    pub pulled: IntCounterVec,
    /// Runs of background jobs.
    pub jobs: JobMetrics,
}

impl WorkerMetrics {
    /// Creates and registers the metrics.
    ///
    /// # Errors
    /// If one of the names is already registered.
    pub fn register(registry: &Registry) -> prometheus::Result<WorkerMetrics> {
        let counters = |name: &str, help: &str, label: &str| {
            IntCounterVec::new(Opts::new(name, help), &[label])
        };
        let buckets = vec![
            0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0,
        ];
        let ack_seconds = HistogramOpts::new(
            "minca_host_ack_seconds",
            "Time from receiving a version to acknowledging it",
        )
        .buckets(buckets);
        let metrics = WorkerMetrics {
            versions: counters(
                "minca_host_versions_total",
                "Versions by the answer they got",
                "answer",
            )?,
            reasons: IntCounterVec::new(
                Opts::new(
                    "minca_host_reasons_total",
                    "Versions that don't stand, by answer and reason",
                ),
                &["answer", "reason"],
            )?,
            ack_seconds: Histogram::with_opts(ack_seconds)?,
            limited: counters(
                "minca_host_sync_limited_total",
                "Sync limit violations, by limit",
                "limit",
            )?,
            files: counters(
                "minca_host_files_total",
                "File fetches, by outcome",
                "outcome",
            )?,
            files_waiting: IntGauge::new(
                "minca_host_files_waiting",
                "Referenced files waiting to be fetched, capped at 10000",
            )?,
            oldest_waiting_file: IntGauge::new(
                "minca_host_oldest_waiting_file_seconds",
                "Age of the oldest file waiting to be fetched",
            )?,
            file_bytes: counters(
                "minca_host_file_bytes_total",
                "Bytes of files put in the bucket and sent to peers",
                "way",
            )?,
            commits_failed: IntCounter::new(
                "minca_host_commits_failed_total",
                "Commits that failed",
            )?,
            store_failures: counters(
                "minca_host_store_failures_total",
                "Failed database operations, by kind",
                "step",
            )?,
            unplaceable: IntCounter::new(
                "minca_host_unplaceable_total",
                "Accepted versions that the database could not store",
            )?,
            spaces: IntGaugeVec::new(
                Opts::new("minca_host_spaces", "Spaces by temperature"),
                &["temperature"],
            )?,
            stalled_spaces: IntGaugeVec::new(
                Opts::new(
                    "minca_host_stalled_spaces",
                    "Open spaces in which members' versions wait for a missing or refused version",
                ),
                &["dependency"],
            )?,
            memory: IntGauge::new(
                "minca_host_space_memory_bytes",
                "Estimated memory used by open spaces",
            )?,
            memory_budget: IntGauge::new(
                "minca_host_space_memory_budget_bytes",
                "Memory budget for open spaces",
            )?,
            waiting_for_memory: IntGauge::new(
                "minca_host_spaces_waiting",
                "Spaces that wait for memory to be opened",
            )?,
            memory_pressure: counters(
                "minca_host_space_memory_short_total",
                "Spaces closed, shrunk or refused under memory pressure",
                "done",
            )?,
            shards: IntGauge::new("minca_host_shards", "Shards whose lease this process holds")?,
            unowned_shards: IntGauge::new(
                "minca_host_unowned_shards",
                "Shards of the cluster that no process holds a lease on",
            )?,
            shard_changes: counters(
                "minca_host_shard_changes_total",
                "Shard leases that this worker acquired, released or lost",
                "event",
            )?,
            handover_seconds: Histogram::with_opts(HistogramOpts::new(
                "minca_host_handover_seconds",
                "Time to finish a shard's commits and close its spaces before releasing it",
            ))?,
            bucket_lag: IntGaugeVec::new(
                Opts::new(
                    "minca_host_bucket_behind_seconds",
                    "Age of the oldest change not yet applied to the bucket",
                ),
                &["what"],
            )?,
            bucket_lag_bound: IntGaugeVec::new(
                Opts::new(
                    "minca_host_bucket_behind_bound_seconds",
                    "Maximum healthy lag of the bucket",
                ),
                &["what"],
            )?,
            paused: IntGauge::new(
                "minca_host_bucket_paused",
                "1 while compaction, deletion and scrubbing are paused",
            )?,
            compactions: counters(
                "minca_host_compactions_total",
                "Space compactions, by outcome",
                "outcome",
            )?,
            deletions: DeletionLog::register(registry)?,
            clock_lag: IntGauge::new(
                "minca_host_retention_clock_lag_seconds",
                "Time by which deletions are held back after a clock jump or downtime",
            )?,
            passes: counters(
                "minca_host_passes_total",
                "Carry-space passes applied, by result",
                "result",
            )?,
            scrubs: counters(
                "minca_host_proofs_total",
                "Spaces scrubbed against the bucket, by outcome",
                "outcome",
            )?,
            oldest_scrub: IntGauge::new(
                "minca_host_oldest_proof_seconds",
                "Longest time since any space was last scrubbed",
            )?,
            restored: IntCounter::new(
                "minca_host_restored_spaces_total",
                "Spaces restored from the bucket",
            )?,
            segments_lost: IntCounter::new(
                "minca_host_segments_lost_total",
                "Segments found missing or damaged during a restore",
            )?,
            pulled: counters(
                "minca_host_pulled_segments_total",
                "Other writers' segments pulled, by outcome",
                "outcome",
            )?,
            segments: IntCounter::new(
                "minca_host_segments_total",
                "Segments written to the bucket",
            )?,
            jobs: JobMetrics::register(registry)?,
        };
        registry.register(Box::new(metrics.versions.clone()))?;
        registry.register(Box::new(metrics.reasons.clone()))?;
        registry.register(Box::new(metrics.ack_seconds.clone()))?;
        registry.register(Box::new(metrics.limited.clone()))?;
        registry.register(Box::new(metrics.files.clone()))?;
        registry.register(Box::new(metrics.files_waiting.clone()))?;
        registry.register(Box::new(metrics.oldest_waiting_file.clone()))?;
        registry.register(Box::new(metrics.file_bytes.clone()))?;
        registry.register(Box::new(metrics.commits_failed.clone()))?;
        registry.register(Box::new(metrics.store_failures.clone()))?;
        registry.register(Box::new(metrics.unplaceable.clone()))?;
        registry.register(Box::new(metrics.spaces.clone()))?;
        // Exported from the start, so that zero differs from no data.
        for dependency in ["missing", "refused"] {
            metrics.stalled_spaces.with_label_values(&[dependency]);
        }
        registry.register(Box::new(metrics.stalled_spaces.clone()))?;
        registry.register(Box::new(metrics.memory.clone()))?;
        registry.register(Box::new(metrics.memory_budget.clone()))?;
        registry.register(Box::new(metrics.waiting_for_memory.clone()))?;
        registry.register(Box::new(metrics.memory_pressure.clone()))?;
        registry.register(Box::new(metrics.shards.clone()))?;
        for event in ["acquired", "released", "lost"] {
            metrics.shard_changes.with_label_values(&[event]);
        }
        registry.register(Box::new(metrics.shard_changes.clone()))?;
        registry.register(Box::new(metrics.unowned_shards.clone()))?;
        registry.register(Box::new(metrics.handover_seconds.clone()))?;
        registry.register(Box::new(metrics.bucket_lag.clone()))?;
        registry.register(Box::new(metrics.bucket_lag_bound.clone()))?;
        registry.register(Box::new(metrics.segments.clone()))?;
        registry.register(Box::new(metrics.paused.clone()))?;
        registry.register(Box::new(metrics.compactions.clone()))?;
        registry.register(Box::new(metrics.clock_lag.clone()))?;
        registry.register(Box::new(metrics.passes.clone()))?;
        registry.register(Box::new(metrics.scrubs.clone()))?;
        registry.register(Box::new(metrics.oldest_scrub.clone()))?;
        registry.register(Box::new(metrics.restored.clone()))?;
        registry.register(Box::new(metrics.segments_lost.clone()))?;
        registry.register(Box::new(metrics.pulled.clone()))?;
        Ok(metrics)
    }

    fn count_reason(&self, answer: Answer, reason: &str) {
        let reasons = self.reasons.with_label_values(&[label(answer), reason]);
        reasons.inc();
    }

    /// Records an engine's metric event.
    pub(crate) fn count(&self, count: Count) {
        match count {
            Count::Answer(answer) => self.versions.with_label_values(&[label(answer)]).inc(),
            Count::Refused(reason) => self.count_reason(Answer::Refused, reason),
            Count::Later(reason) => self.count_reason(Answer::Later, reason),
            Count::Withdrawn(reason) => self.count_reason(Answer::Withdrawn, reason),
            Count::Acknowledged(millis) => self.ack_seconds.observe(millis as f64 / 1_000.0),
            Count::Limited(limit) => self.limited.with_label_values(&[limit]).inc(),
            Count::File(outcome) => self.files.with_label_values(&[outcome]).inc(),
            Count::CommitFailed => self.commits_failed.inc(),
            Count::Unplaceable => self.unplaceable.inc(),
        }
    }
}

fn label(answer: Answer) -> &'static str {
    match answer {
        Answer::Stands => "stands",
        Answer::Withdrawn => "withdrawn",
        Answer::Unsettled => "unsettled",
        Answer::Later => "later",
        Answer::Refused => "refused",
        Answer::Held => "held",
    }
}
