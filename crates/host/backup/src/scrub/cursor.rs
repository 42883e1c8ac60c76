//! The state of a scrub that repairs what it finds.
//!
//! A pass that attempted a repair is followed by another, and a space counts as repaired only after a
//! pass that found nothing.

use serde::{Deserialize, Serialize};
use store::ScrubEnd;

use super::findings::Findings;
use super::repair::RepairOutcome;
use super::report::{InconsistencyKind, ScrubReport};
use super::{Checked, ScrubPosition};

/// Enough for a rebuild, a restore, the repair of the bucket, and a check. The next scrub continues.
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
    /// Whether this pass has found that a quarantined copy may still be needed.
    needs_copies: bool,
    /// What the survey before this pass has checked.
    checked: Checked,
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
    /// The start of a scrub that confirms the repair of `report`.
    pub fn after_repair(report: &ScrubReport) -> ScrubCursor {
        let mut cursor = ScrubCursor::default();
        cursor.earlier.add(report);
        cursor
    }

    /// The next step.
    pub fn position(&self) -> ScrubPosition {
        self.position
    }

    /// What this pass need not check.
    pub fn checked(&self) -> Checked {
        self.checked
    }

    /// Whether this pass has found nothing so far.
    pub fn is_clean(&self) -> bool {
        self.current.is_empty()
    }

    /// Whether the last pass has begun. A restore or a rebuild would need a further one.
    pub fn is_last_pass(&self) -> bool {
        self.passes + 1 >= MAX_PASSES
    }

    /// Records a slice and its repair. Returns false if the scrub has ended.
    pub fn advance(&mut self, report: &ScrubReport, repair: RepairOutcome) -> bool {
        self.current.add(report);
        self.needs_copies |= report.kinds().any(InconsistencyKind::hides_versions);
        // The rest of the pass would compare rows that are about to change.
        let is_interrupted = repair.needs_rebuild || repair.needs_restore;
        self.is_attempted |= repair.is_attempted || is_interrupted;
        match report.next {
            Some(next) if !is_interrupted => self.position = next,
            _ if self.is_attempted && !self.is_last_pass() => {
                let passes = self.passes + 1;
                self.restart(Checked::default());
                self.passes = passes;
            }
            _ => return false,
        }
        true
    }

    /// Begins the first pass again, and keeps the findings.
    pub fn restart(&mut self, checked: Checked) {
        let mut earlier = std::mem::take(&mut self.earlier);
        earlier.merge(&self.current);
        *self = ScrubCursor {
            earlier,
            checked,
            ..ScrubCursor::default()
        };
    }

    /// The result of a scrub that has ended.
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
            needs_copies: self.needs_copies,
        }
    }
}
