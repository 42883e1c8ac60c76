//! Logs and counts deletions. `docs/operations/deletion.md` lists every way in which the host
//! deletes data, and the safeguards of each.

use instrumentation::{Metric, Registry};
use prometheus::IntCounterVec;

/// The kind of data that was deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeletionKind {
    /// The database row of a lapsed subscription.
    Subscription,
    /// A lapsed subscription's backup.
    SubscriptionBackup,
    /// A whole space.
    Space,
    /// The records outside `sys.*` of one carry space.
    StrippedSpace,
    /// A space's metadata backup.
    SpaceMetadata,
    /// A segment.
    Segment,
    /// A file with its chunk list.
    File,
    /// A store writer's marker.
    WriterMarker,
    /// An abandoned upload in a folder bucket.
    Upload,
}

/// Metric labels, in the order of [`DeletionKind`].
const LABELS: [&str; 9] = [
    "subscription",
    "subscription_backup",
    "space",
    "stripped_space",
    "space_metadata",
    "segment",
    "file",
    "writer_marker",
    "upload",
];

/// Logs deletions and counts them in a metric. Clones share their counters. The `Default` value has
/// no counters, and only logs.
#[derive(Clone, Debug, Default)]
pub struct DeletionLog(Option<IntCounterVec>);

impl DeletionLog {
    /// Creates a log that also counts in `registry`.
    ///
    /// # Errors
    /// The metric is already registered.
    pub fn register(registry: &Registry) -> Result<DeletionLog, prometheus::Error> {
        let counters = IntCounterVec::register(
            registry,
            "minca_host_deletions_total",
            "Items deleted from the database or the bucket.",
            &[("kind", &LABELS)],
        )?;
        Ok(DeletionLog(Some(counters)))
    }

    /// Records that `count` items were deleted.
    pub fn record(&self, kind: DeletionKind, count: usize) {
        if count == 0 {
            return;
        }
        let kind = LABELS[kind as usize];
        tracing::info!(kind, count, "deleted");
        if let Some(counters) = &self.0 {
            counters.with_label_values(&[kind]).inc_by(count as u64);
        }
    }

    /// Returns the number of deleted items of `kind`, or 0 if this log has no counters.
    pub fn count(&self, kind: DeletionKind) -> u64 {
        let counters = self.0.as_ref();
        counters.map_or(0, |counter| {
            counter.with_label_values(&[LABELS[kind as usize]]).get()
        })
    }
}
