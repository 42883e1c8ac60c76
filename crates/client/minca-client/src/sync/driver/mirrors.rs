//! Checks the mirrors periodically while the spaces sync in the background.

use std::time::Duration;

use tokio::time::Instant;

use super::space::SyncedSpace;
use crate::account::Spaces;
use crate::reports::{IncompleteMirror, Notice, Result};
use crate::sync::space::MirrorCheck;

/// The interval between checks, and also the longest time that a check waits for transfers to end.
const CHECK_INTERVAL: Duration = Duration::from_secs(300);

/// Schedules and runs the checks. The periodic hellos wake the driver for a check that waits.
pub(super) struct MirrorSchedule {
    due_at: Instant,
    /// The findings of the last check, which are not reported again.
    reported: Vec<IncompleteMirror>,
}

impl MirrorSchedule {
    pub(super) fn new() -> MirrorSchedule {
        MirrorSchedule {
            due_at: Instant::now(),
            reported: Vec::new(),
        }
    }

    /// Runs a check if one is due. Returns the latest time for the next call.
    pub(super) fn poll<'a>(
        &mut self,
        spaces: &Spaces,
        open: impl Iterator<Item = &'a mut SyncedSpace>,
        now: Instant,
    ) -> Instant {
        if now < self.due_at {
            return self.due_at;
        }
        let open: Vec<&mut SyncedSpace> = open.collect();
        let deadline = self.due_at + CHECK_INTERVAL;
        if now < deadline && open.iter().any(|space| space.is_transferring(now)) {
            return deadline;
        }
        if let Err(error) = self.check(spaces, open) {
            spaces.notify(Notice::Failed(error));
        }
        self.due_at = now + CHECK_INTERVAL;
        // The check may have queued messages.
        now
    }

    fn check(&mut self, spaces: &Spaces, open: Vec<&mut SyncedSpace>) -> Result<()> {
        let mut check = MirrorCheck::start(spaces)?;
        if !check.has_mirrors() {
            return Ok(());
        }
        for space in open {
            space.check_mirrors(spaces, &mut check)?;
        }
        let found = check.finish()?;
        let new = found
            .iter()
            .filter(|mirror| !self.reported.contains(mirror));
        spaces.notify_all(new.cloned().map(Notice::MirrorIncomplete));
        self.reported = found;
        Ok(())
    }
}
