//! What a worker counts (08 §21). No label names a space, a DID or an address.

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
    /// What went over a limit, by the limit.
    pub limited: IntCounterVec,
    /// Files being fetched, by what became of them: `kept`; `nobody-has-it`, `no-room`,
    /// `not-put`, which wait; `garbage` and `given-up`, asked of another peer.
    pub files: IntCounterVec,
    /// Files that wait to be fetched, and seconds since the one that waits longest came to be wanted.
    pub files_waiting: IntGauge,
    pub oldest_waiting_file: IntGauge,
    /// Bytes of files, `kept` and `served`.
    pub file_bytes: IntCounterVec,
    /// Commits that failed; what they held was judged again.
    pub commits_failed: IntCounter,
    /// Steps of the store that failed, by what was asked of it.
    pub store_failures: IntCounterVec,
    /// Versions that were judged well and that the store could not take.
    pub unplaceable: IntCounter,
    /// Spaces by temperature: `open` are in memory, the rest cost rows alone.
    pub spaces: IntGaugeVec,
    /// Open spaces with versions that wait for a `missing` or `refused` dependency.
    pub stalled_spaces: IntGaugeVec,
    /// Bytes that open spaces take in memory, about, and that they may take.
    pub memory: IntGauge,
    pub memory_budget: IntGauge,
    /// Spaces that wait for memory to be opened.
    pub waiting_for_memory: IntGauge,
    /// What spaces did to make room: `closed`, `given-back`; and `refused`, where there was
    /// none for too long.
    pub memory_pressure: IntCounterVec,
    /// Shards whose lease this worker holds.
    pub shards: IntGauge,
    /// Shards of the whole cluster without a lease, as this worker last saw it.
    pub unowned_shards: IntGauge,
    /// Shard leases that this worker `acquired`, `released` or `lost`.
    pub shard_changes: IntCounterVec,
    /// Seconds that a handover waited for the shard's spaces to close.
    pub handover_seconds: Histogram,
    /// Seconds that the bucket is behind, by what it lacks: `write`, what no segment holds yet;
    /// `rewrite`, what segments still hold. And how many that may be while all is well.
    pub bucket_lag: IntGaugeVec,
    pub bucket_lag_bound: IntGaugeVec,
    /// Segments written.
    pub segments: IntCounter,
    /// 1 while the operator has segments neither rewritten nor deleted nor proven, else 0.
    pub paused: IntGauge,
    /// Spaces whose segments were rewritten where that was worth it: `done`, `failed`.
    pub compactions: IntCounterVec,
    /// Deletions by kind.
    pub deletions: DeletionLog,
    /// Seconds by which the retention clock holds deletions back.
    pub clock_lag: IntGauge,
    /// Passes of carry spaces that were read: `counts`, `none` (any more), `unreadable`.
    pub passes: IntCounterVec,
    /// Spaces proven in the background: `good`, `differs`, `failed`, `too_large`.
    pub scrubs: IntCounterVec,
    /// Seconds since the space was proven that was proven longest ago.
    pub oldest_scrub: IntGauge,
    /// Spaces read back from the bucket.
    pub restored: IntCounter,
    /// Segments that could not be read back, gone or damaged.
    pub segments_lost: IntCounter,
    /// Segments of others that were looked at: `read`, `waits` for other versions, `damaged`,
    /// `too_large`.
    pub pulled: IntCounterVec,
    /// Runs of background jobs.
    pub jobs: JobMetrics,
}

impl WorkerMetrics {
    /// Makes the metrics and registers them.
    ///
    /// # Errors
    /// Where the registry has one of these names already.
    pub fn register(registry: &Registry) -> prometheus::Result<WorkerMetrics> {
        let counters = |name: &str, help: &str, label: &str| {
            IntCounterVec::new(Opts::new(name, help), &[label])
        };
        let buckets = vec![
            0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0,
        ];
        let ack_seconds = HistogramOpts::new(
            "minca_host_ack_seconds",
            "From a version's arrival to its stored",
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
                "What went over a limit of sync",
                "limit",
            )?,
            files: counters(
                "minca_host_files_total",
                "Files being fetched, by what became of them",
                "outcome",
            )?,
            files_waiting: IntGauge::new(
                "minca_host_files_waiting",
                "Files that versions name and that are to be fetched, 10000 where there are more",
            )?,
            oldest_waiting_file: IntGauge::new(
                "minca_host_oldest_waiting_file_seconds",
                "Since the file came to be wanted that has waited longest",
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
                "Steps of the store that failed, by what was asked",
                "step",
            )?,
            unplaceable: IntCounter::new(
                "minca_host_unplaceable_total",
                "Versions the store could not take",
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
                "What open spaces take in memory, about",
            )?,
            memory_budget: IntGauge::new(
                "minca_host_space_memory_budget_bytes",
                "What open spaces may take in memory",
            )?,
            waiting_for_memory: IntGauge::new(
                "minca_host_spaces_waiting",
                "Spaces that wait for memory to be opened",
            )?,
            memory_pressure: counters(
                "minca_host_space_memory_short_total",
                "What was done because open spaces had no memory left",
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
                    "Since the oldest thing that the bucket is yet to follow",
                ),
                &["what"],
            )?,
            bucket_lag_bound: IntGaugeVec::new(
                Opts::new(
                    "minca_host_bucket_behind_bound_seconds",
                    "What the bucket may be behind while all is well",
                ),
                &["what"],
            )?,
            paused: IntGauge::new(
                "minca_host_bucket_paused",
                "1 while segments are neither rewritten nor deleted nor proven",
            )?,
            compactions: counters(
                "minca_host_compactions_total",
                "Spaces whose segments were looked through and rewritten where that was worth it",
                "outcome",
            )?,
            deletions: DeletionLog::register(registry)?,
            clock_lag: IntGauge::new(
                "minca_host_retention_clock_lag_seconds",
                "Time by which deletions are held back after a clock jump or downtime",
            )?,
            passes: counters(
                "minca_host_passes_total",
                "Passes of carry spaces that were read, by what they say",
                "result",
            )?,
            scrubs: counters(
                "minca_host_proofs_total",
                "Spaces of which database and bucket were held against each other",
                "outcome",
            )?,
            oldest_scrub: IntGauge::new(
                "minca_host_oldest_proof_seconds",
                "Since the space was proven that was proven longest ago",
            )?,
            restored: IntCounter::new(
                "minca_host_restored_spaces_total",
                "Spaces read back from the bucket.",
            )?,
            segments_lost: IntCounter::new(
                "minca_host_segments_lost_total",
                "Segments that could not be read back, gone or damaged.",
            )?,
            pulled: counters(
                "minca_host_pulled_segments_total",
                "Segments of other clients, by what came of reading them",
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

    /// Counts what an engine counted.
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
