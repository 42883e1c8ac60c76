//! The state of a scrub that repairs what it finds.
//!
//! A pass over the space that attempted a repair is followed by another pass. The space counts as
//! repaired only after a pass that found nothing.

use serde::{Deserialize, Serialize};
use store::ScrubEnd;

use super::findings::Findings;
use super::repair::RepairOutcome;
use super::report::{InconsistencyKind, ScrubReport};
use super::{CompletedChecks, ScrubPosition};

/// The maximum number of passes over a space in one scrub. A damaged space can need four: one that
/// triggers a rebuild, one that triggers a restore, one that repairs the bucket, and one that
/// confirms the repairs. Damage that remains after the last pass is left to the next scrub.
const MAX_PASSES: u32 = 5;

/// The state of an unfinished scrub. The default is the start of the first pass.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ScrubCursor {
    position: ScrubPosition,
    /// The number of earlier passes.
    passes: u32,
    /// The findings of the earlier passes.
    earlier: Findings,
    /// The findings of this pass.
    current: Findings,
    /// Whether this pass has attempted a repair.
    is_attempted: bool,
    /// Whether this pass has found that the space may lack versions, so that its quarantined copies
    /// must be kept.
    needs_copies: bool,
    /// The checks that this pass can skip, because they were made when the space's objects were
    /// listed before the scrub (see `survey_space`).
    checked: CompletedChecks,
}

/// What a scrub found in a space that was not intact.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScrubResult {
    /// The findings of all passes.
    pub found: Findings,
    /// The findings of the last pass. Empty if the space is repaired.
    pub remaining: Findings,
}

impl ScrubCursor {
    /// Returns a cursor for a new scrub that confirms that the findings in `report` were repaired.
    pub fn after_repair(report: &ScrubReport) -> ScrubCursor {
        let mut cursor = ScrubCursor::default();
        cursor.earlier.add(report);
        cursor
    }

    /// Returns the position at which the scrub continues.
    pub fn position(&self) -> ScrubPosition {
        self.position
    }

    /// Returns the checks that this pass can skip, because they were made when the space's objects
    /// were listed before the scrub (see `survey_space`).
    pub fn checked(&self) -> CompletedChecks {
        self.checked
    }

    /// Whether this pass reads only the objects that have changed since the last scrub.
    pub fn is_incremental(&self) -> bool {
        self.checked.unchanged_data
    }

    /// Whether this pass has found nothing so far.
    pub fn is_clean(&self) -> bool {
        self.current.is_empty()
    }

    /// Whether this pass has found anything so far, apart from objects that it could not read.
    pub fn has_damage(&self) -> bool {
        self.current.has_damage()
    }

    /// Whether this is the last pass that the scrub may make. No further pass would check a restore
    /// or a rebuild that started now.
    pub fn is_last_pass(&self) -> bool {
        self.passes + 1 >= MAX_PASSES
    }

    /// Records the findings of one slice (a bounded part of a pass over the space) and the outcome
    /// of their repair. Then moves the cursor to the next slice, or to a new pass. Returns false if
    /// the scrub has ended.
    pub fn advance(&mut self, report: &ScrubReport, repair: RepairOutcome) -> bool {
        self.current.add(report);
        self.needs_copies |= report
            .kinds()
            .any(InconsistencyKind::may_have_lost_versions);
        // End the pass early before a rebuild or a restore, because the rows are about to change.
        let is_interrupted = repair.needs_rebuild || repair.needs_restore;
        self.is_attempted |= repair.is_attempted || is_interrupted;
        // Only a full pass shows the extent of any damage, or that no version references a file.
        let needs_full_pass = !self.is_clean() || !report.orphaned_files.is_empty();
        match report.next {
            _ if self.is_incremental() && needs_full_pass => {
                self.restart(CompletedChecks::default());
            }
            Some(next) if !is_interrupted => self.position = next,
            _ if self.is_attempted && !self.is_last_pass() => {
                let passes = self.passes + 1;
                self.restart(CompletedChecks::default());
                self.passes = passes;
            }
            _ => return false,
        }
        true
    }

    /// Restarts the scrub from its first pass, and keeps the findings so far.
    pub fn restart(&mut self, checked: CompletedChecks) {
        let mut earlier = std::mem::take(&mut self.earlier);
        earlier.merge(&self.current);
        *self = ScrubCursor {
            earlier,
            checked,
            ..ScrubCursor::default()
        };
    }

    /// Converts the cursor of a finished scrub to the result that the database stores.
    pub fn finish(mut self) -> ScrubEnd {
        self.earlier.merge(&self.current);
        let result = ScrubResult {
            found: self.earlier,
            remaining: self.current,
        };
        ScrubEnd {
            result: serde_json::to_string(&result)
                .ok()
                .filter(|_| !result.found.is_empty()),
            is_damaged: !result.remaining.is_empty(),
            needs_copies: self.needs_copies || self.checked.unchanged_data,
        }
    }
}
