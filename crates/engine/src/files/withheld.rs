//! Re-judges versions whose files were withheld because they did not stand (05 §16.6).
//!
//! After each access change they are judged again, and the files of those that now stand are
//! fetched. The reverse never happens: the change that withdraws a version may itself be struck
//! later, and by then the host may have the only copy of the files.

use std::sync::Arc;

use minca_record::content_id::ContentId;
use minca_record::did::DidCache;

use super::event::FileEffect;
use crate::Engine;
use crate::event::{JobId, Millis, StoreFailure};
use crate::judge::decode_stored;
use crate::pipeline::Candidate;
use crate::rows::StoredVersion;
use crate::validator::ValidatedVersion;

/// Access changes within this window share one scan.
const DEBOUNCE: Millis = 1_000;

/// Versions per read.
const PAGE_SIZE: usize = 64;

/// A paged scan over the withheld versions.
#[derive(Debug, Default)]
pub(crate) struct WithheldScan {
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
    /// This many versions remain to be judged of the page that ends with this id.
    Judging(usize, ContentId),
}

impl WithheldScan {
    /// Schedules a scan, since any withheld version may now stand.
    pub(crate) fn access_changed(&mut self, now: Millis) {
        self.schedule(now + DEBOUNCE);
    }

    /// Schedules a scan for `due`.
    pub(crate) fn schedule(&mut self, due: Millis) {
        match self.state {
            ScanState::Idle => self.state = ScanState::Due(due, None),
            ScanState::Due(earlier, None) => self.state = ScanState::Due(earlier.min(due), None),
            ScanState::Due(_, Some(_)) | ScanState::Reading(..) | ScanState::Judging(..) => {
                self.repeat = true
            }
        }
    }

    /// When the next page is to be read.
    pub(crate) fn due(&self) -> Option<Millis> {
        match self.state {
            ScanState::Due(at, _) => Some(at),
            _ => None,
        }
    }

    /// Counts one version as judged. A failed commit makes it count twice, which only starts the
    /// next read early.
    pub(crate) fn judged(&mut self) {
        if let ScanState::Judging(remaining, last) = &mut self.state {
            *remaining = remaining.saturating_sub(1);
            if *remaining == 0 {
                self.state = ScanState::Due(0, Some(*last));
            }
        }
    }

    fn finish(&mut self, now: Millis) {
        self.state = ScanState::Idle;
        if std::mem::take(&mut self.repeat) {
            self.access_changed(now);
        }
    }
}

impl Engine {
    /// Starts reading the next page, if it is due.
    pub(crate) fn read_withheld(&mut self, now: Millis) {
        let ScanState::Due(at, after) = self.withheld.state else {
            return;
        };
        if at > now || !self.read_backoff.is_ready() || !self.judge.is_settled() {
            return;
        }
        let job = self.next_job();
        self.withheld.state = ScanState::Reading(job, after);
        self.emit_file_effect(FileEffect::ReadWithheld {
            job,
            after,
            max: PAGE_SIZE,
            max_bytes: self.config.offer_bytes,
        });
    }

    /// Queues a page of withheld versions to be judged against the current rows.
    pub(super) fn on_withheld_read(
        &mut self,
        job: JobId,
        versions: Result<Vec<StoredVersion>, StoreFailure>,
        now: Millis,
    ) {
        let after = match self.withheld.state {
            ScanState::Reading(reading, after) if reading == job => after,
            _ => return,
        };
        let Some(versions) = self.check_read(versions, now) else {
            self.withheld.state = ScanState::Due(0, after);
            return;
        };
        let Some(last) = versions.last().map(|version| version.id) else {
            return self.withheld.finish(now);
        };
        let mut dids = DidCache::default();
        let checked = versions
            .iter()
            .filter_map(|it| decode_stored(it, &mut dids));
        let candidates: Vec<Candidate> = checked
            .map(|checked| {
                let validated = ValidatedVersion {
                    checked,
                    event: None,
                    definition: None,
                };
                Candidate::withheld(Arc::new(validated), self.node, now)
            })
            .collect();
        self.withheld.state = match candidates.len() {
            0 => ScanState::Due(0, Some(last)),
            count => ScanState::Judging(count, last),
        };
        self.pipeline.requeue(candidates);
    }
}
