//! The phase of a running restore or recovery, and the number of items that the phase has handled.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use store::RecordKind;
use units::plural;

/// The time between two reports of [`RestoreProgress::report_during`].
const REPORT_INTERVAL: Duration = Duration::from_secs(5);

/// A step of a restore, of its rehearsal, or of a recovery from a rollback.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RestorePhase {
    /// Copies a reference host's database into the bucket. Has no count.
    Copy,
    /// Converts a reference host's bucket. Has no count.
    Conversion,
    /// Waits for another process to finish the recovery, or for its leases to expire. Has no count.
    Waiting,
    /// Schedules the database's spaces for restore.
    Invalidation,
    /// Lists the writer markers, whose times decide which spaces are restored first.
    WriterMarkers,
    /// Lists the bucket's spaces for a rehearsal.
    Listing,
    /// Reads the spaces' backups.
    Spaces,
    /// Compares the database's spaces with the bucket.
    Comparison,
    /// Checks the spaces that have a tombstone or a purge marker.
    Deletions,
    /// Merges the host records of one kind.
    Records(RecordKind),
    /// Checks the names of the bucket's objects.
    Names,
}

/// A phase and its count. There is no total, because a listing has none. `Display` gives a
/// lowercase phrase that identifies no tenant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RestoreStatus {
    /// The current phase.
    pub phase: RestorePhase,
    /// The number of items that the phase has handled.
    pub count: u64,
}

impl fmt::Display for RestoreStatus {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (action, item) = match self.phase {
            RestorePhase::Copy => {
                return formatter.write_str("copying the reference host's database to the bucket");
            }
            RestorePhase::Conversion => {
                return formatter.write_str("converting the reference host's bucket");
            }
            RestorePhase::Waiting => {
                return formatter
                    .write_str("waiting for another process to finish, or its leases to expire");
            }
            RestorePhase::Invalidation => ("scheduling the database's spaces for restore", "space"),
            RestorePhase::WriterMarkers => ("listing the times of the last writes", "marker"),
            RestorePhase::Listing => ("listing spaces", "object"),
            RestorePhase::Spaces => ("reading spaces", "space"),
            RestorePhase::Comparison => ("comparing the database's spaces", "space"),
            RestorePhase::Deletions => ("checking deleted spaces", "space"),
            RestorePhase::Records(kind) => match kind {
                RecordKind::Decision => ("checking decisions", "record"),
                RecordKind::LedgerEntry => ("checking ledger entries", "record"),
                RecordKind::Subscription => ("checking subscriptions", "record"),
                RecordKind::Recipient => ("checking reminder addresses", "record"),
                RecordKind::AuditEntry => ("checking the audit log", "record"),
                RecordKind::Wallet => ("checking wallet records", "record"),
            },
            RestorePhase::Names => ("checking the names of objects", "object"),
        };
        write!(formatter, "{action}: {} so far", plural(self.count, item))
    }
}

/// The progress of one restore. The restore updates it, and the caller reports it. Clones share the
/// state.
#[derive(Clone, Debug, Default)]
pub struct RestoreProgress(Arc<Mutex<Option<RestoreStatus>>>);

impl RestoreProgress {
    /// Returns the current phase and its count, or `None` before the first phase.
    pub fn status(&self) -> Option<RestoreStatus> {
        *self.0.lock()
    }

    /// Runs `work`, and calls `report` every five seconds once a phase has begun. A timer drives
    /// the reports, so they continue while `work` waits for a request.
    pub async fn report_during<T>(
        &self,
        work: impl Future<Output = T>,
        mut report: impl FnMut(RestoreStatus),
    ) -> T {
        let mut work = std::pin::pin!(work);
        loop {
            if let Ok(output) = tokio::time::timeout(REPORT_INTERVAL, &mut work).await {
                return output;
            }
            if let Some(status) = self.status() {
                report(status);
            }
        }
    }

    /// Begins `phase` with a count of 0. Does nothing if `phase` is the current phase.
    pub(crate) fn begin(&self, phase: RestorePhase) {
        let mut status = self.0.lock();
        if status.is_none_or(|status| status.phase != phase) {
            *status = Some(RestoreStatus { phase, count: 0 });
        }
    }

    /// Adds `items` to the count of the current phase.
    pub(crate) fn add(&self, items: usize) {
        if let Some(status) = &mut *self.0.lock() {
            status.count += items as u64;
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_phase_and_its_count_are_reported_every_five_seconds() {
        let progress = RestoreProgress::default();
        let work = async {
            sleep(Duration::from_secs(6)).await;
            for phase in [
                RestorePhase::Spaces,
                RestorePhase::Spaces,
                RestorePhase::Records(RecordKind::LedgerEntry),
            ] {
                progress.begin(phase);
                progress.add(2);
                sleep(REPORT_INTERVAL).await;
            }
        };

        let mut lines = Vec::new();
        let report = |status: RestoreStatus| lines.push(status.to_string());
        progress.report_during(work, report).await;
        let expected = [
            "reading spaces: 2 spaces so far",
            "reading spaces: 4 spaces so far",
            "checking ledger entries: 2 records so far",
        ];
        assert_eq!(lines, expected);
    }
}
