//! Checks the mirrors periodically while the spaces sync in the background.

use std::time::Duration;

use tokio::time::Instant;

use super::space::SyncedSpace;
use crate::api::mirror_check::MirrorCheck;
use crate::api::shared::Shared;
use crate::api::{IncompleteMirror, Notice, Result};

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
        shared: &Shared,
        spaces: impl Iterator<Item = &'a mut SyncedSpace>,
        now: Instant,
    ) -> Instant {
        if now < self.due_at {
            return self.due_at;
        }
        let spaces: Vec<&mut SyncedSpace> = spaces.collect();
        let deadline = self.due_at + CHECK_INTERVAL;
        if now < deadline && spaces.iter().any(|space| space.is_transferring(now)) {
            return deadline;
        }
        if let Err(error) = self.check(shared, spaces) {
            shared.notify(Notice::Failed(error));
        }
        self.due_at = now + CHECK_INTERVAL;
        // The check may have queued messages.
        now
    }

    fn check(&mut self, shared: &Shared, spaces: Vec<&mut SyncedSpace>) -> Result<()> {
        let mut check = MirrorCheck::start(shared)?;
        if !check.has_mirrors() {
            return Ok(());
        }
        for space in spaces {
            space.check_mirrors(shared, &mut check)?;
        }
        let found = check.finish()?;
        let new = found
            .iter()
            .filter(|mirror| !self.reported.contains(mirror));
        shared.notify_all(new.cloned().map(Notice::MirrorIncomplete));
        self.reported = found;
        Ok(())
    }
}
