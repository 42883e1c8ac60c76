//! Re-judges versions whose files were embargoed because they did not stand (05 §16.6).
//!
//! After each access change they are judged again, and the files of those that now stand are
//! fetched. The reverse never happens: the change that withdraws a version may itself be struck
//! later, and by then the host may have the only copy of the files.

use minca_record::content_id::ContentId;
use minca_record::did::DidCache;

use crate::access::decode_stored;
use crate::event::{FileEffect, JobId, Millis};
use crate::outbox::Outbox;
use crate::validator::ValidatedVersion;
use rows::StoredVersion;

/// Access changes within this window share one scan.
const DEBOUNCE: Millis = 1_000;

/// Versions per read.
const PAGE_SIZE: usize = 64;

/// A paged scan over the embargoed versions.
#[derive(Debug, Default)]
pub(super) struct EmbargoedScan {
    state: ScanState,
    /// Access changed during this scan, so another must follow. A scan is never restarted, so it
    /// ends however often access changes.
    repeat: bool,
}

#[derive(Debug, Default)]
enum ScanState {
    #[default]
    Idle,
    /// The page after this id is to be read at this time.
    Due(Millis, Option<ContentId>),
    /// The page after this id is being read.
    Reading(JobId, Option<ContentId>),
    /// The number of versions left to judge in the current page, and the page's last id.
    Judging(usize, ContentId),
}

impl EmbargoedScan {
    /// Schedules a scan, since any embargoed version may now stand.
    pub(super) fn access_changed(&mut self, now: Millis) {
        self.schedule(now + DEBOUNCE);
    }

    /// Schedules a scan for `due`.
    pub(super) fn schedule(&mut self, due: Millis) {
        match self.state {
            ScanState::Idle => self.state = ScanState::Due(due, None),
            ScanState::Due(earlier, None) => self.state = ScanState::Due(earlier.min(due), None),
            ScanState::Due(_, Some(_)) | ScanState::Reading(..) | ScanState::Judging(..) => {
                self.repeat = true
            }
        }
    }

    pub(super) fn is_idle(&self) -> bool {
        matches!(self.state, ScanState::Idle)
    }

    /// When the next page is to be read.
    pub(super) fn due(&self) -> Option<Millis> {
        match self.state {
            ScanState::Due(at, _) => Some(at),
            _ => None,
        }
    }

    /// Counts one version as judged. A failed commit makes it count twice, which only starts the
    /// next read early.
    pub(super) fn judged(&mut self) {
        if let ScanState::Judging(remaining, last) = &mut self.state {
            *remaining = remaining.saturating_sub(1);
            if *remaining == 0 {
                self.state = ScanState::Due(0, Some(*last));
            }
        }
    }

    /// Starts reading the next page, if it is due.
    pub(super) fn poll(&mut self, max_bytes: usize, now: Millis, out: &mut Outbox) {
        if let ScanState::Due(at, after) = self.state
            && at <= now
        {
            let job = out.next_job();
            self.state = ScanState::Reading(job, after);
            out.push_file(FileEffect::ReadEmbargoed {
                job,
                after,
                max: PAGE_SIZE,
                max_bytes,
            });
        }
    }

    pub(super) fn is_reading(&self, job: JobId) -> bool {
        matches!(self.state, ScanState::Reading(reading, _) if reading == job)
    }

    /// Applies the result of the read in flight, `None` if it failed. Returns the versions to
    /// judge.
    pub(super) fn on_page(
        &mut self,
        page: Option<Vec<StoredVersion>>,
        now: Millis,
    ) -> Vec<ValidatedVersion> {
        let Some(page) = page else {
            if let ScanState::Reading(_, after) = self.state {
                self.state = ScanState::Due(0, after);
            }
            return Vec::new();
        };
        let mut dids = DidCache::default();
        let decode = |stored| {
            Some(ValidatedVersion {
                checked: decode_stored(stored, &mut dids)?,
                event: None,
                definition: None,
            })
        };
        let versions: Vec<_> = page.iter().filter_map(decode).collect();
        self.state = match page.last() {
            Some(last) if versions.is_empty() => ScanState::Due(0, Some(last.id)),
            Some(last) => ScanState::Judging(versions.len(), last.id),
            None => ScanState::Idle,
        };
        if page.is_empty() && std::mem::take(&mut self.repeat) {
            self.access_changed(now);
        }
        versions
    }
}
