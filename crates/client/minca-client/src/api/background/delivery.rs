//! Decides whether the connected host has all records and files, or has stopped accepting them.

use std::time::Duration;

use minca_record::did::Did;
use minca_record::files::FileRef;
use tokio::time::Instant;

use crate::connection::Connection;
use crate::replica::Replica;
use crate::storage::local_store::DatabaseError;
use crate::sync::SyncStatus;

/// A host refuses by withholding its acknowledgement, so only a time without progress shows a refusal.
const STALL_DELAY: Duration = Duration::from_secs(15);

/// The number of files asked about at once, which keeps the probes below a host's rate limit.
const PROBE_WINDOW: usize = 32;
const MIN_PROBE_DELAY: Duration = Duration::from_millis(100);
const MAX_PROBE_DELAY: Duration = Duration::from_secs(2);
const STALLED_PROBE_DELAY: Duration = Duration::from_secs(30);

/// The result of [`Delivery::check`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DeliveryState {
    InProgress,
    /// The host lacks this many versions and files.
    Stalled {
        versions: usize,
        files: usize,
    },
    Complete,
}

/// The delivery of a replica's records and files to one host.
pub(super) struct Delivery {
    node: Did,
    /// The files that the host has not confirmed, smallest first.
    files: Vec<FileRef>,
    /// The store's revision and the length of the access history when `files` was listed.
    listed_at: Option<(u64, usize)>,
    /// The number of files that neither side has, and that are not yet reported.
    lost_files: usize,
    probe_at: Instant,
    probe_delay: Duration,
    counts: Counts,
    /// The time of the last progress. `None` while the delivery is complete.
    progress_at: Option<Instant>,
}

/// The numbers whose changes show progress.
#[derive(Clone, Copy, Default)]
struct Counts {
    revision: u64,
    unacknowledged: usize,
    files: usize,
    chunks_served: usize,
}

impl Counts {
    fn has_progressed_from(self, earlier: Counts) -> bool {
        // While versions await their acknowledgement, further writes and downloads prove nothing.
        let is_downloading = self.unacknowledged == 0 && self.files == 0;
        (is_downloading && self.revision != earlier.revision)
            || self.unacknowledged < earlier.unacknowledged
            || self.files < earlier.files
            || self.chunks_served > earlier.chunks_served
    }
}

impl Delivery {
    pub(super) fn new(node: Did, now: Instant) -> Delivery {
        Delivery {
            node,
            files: Vec::new(),
            listed_at: None,
            lost_files: 0,
            probe_at: now,
            probe_delay: MIN_PROBE_DELAY,
            counts: Counts::default(),
            progress_at: None,
        }
    }

    pub(super) fn node(&self) -> Did {
        self.node
    }

    /// Takes the number of this device's files that were found to be neither here nor at the host.
    pub(super) fn take_lost_files(&mut self) -> usize {
        std::mem::take(&mut self.lost_files)
    }

    /// Records the host's confirmations of files, and asks about the other files if that is due.
    pub(super) fn check(
        &mut self,
        connection: &mut Connection,
        replica: &mut Replica,
        now: Instant,
    ) -> Result<DeliveryState, DatabaseError> {
        let is_level = replica.sync().status(&self.node) == SyncStatus::Level;
        if is_level && self.update_files(replica)? {
            self.probe_soon(now);
        }
        let sync = replica.sync();
        let node = self.node;
        let stored: Vec<FileRef> = self
            .files
            .extract_if(.., |file| sync.peer_has_file(&node, &file.id))
            .collect();
        if !stored.is_empty() {
            replica.files_mut().confirm_files(&stored, node)?;
            self.probe_soon(now);
        }
        let sync = replica.sync();
        let is_lost = |file: &mut FileRef| {
            sync.peer_lacks_file(&node, &file.id) && !sync.files().is_complete(&file.id)
        };
        self.lost_files += self.files.extract_if(.., is_lost).count();
        if is_level && self.files.is_empty() {
            self.progress_at = None;
            return Ok(DeliveryState::Complete);
        }

        let counts = self.count(replica);
        if counts.has_progressed_from(self.counts) || self.progress_at.is_none() {
            self.progress_at = Some(now);
        }
        self.counts = counts;
        let is_stalled = self.stalls_at().is_some_and(|time| now >= time);
        if !self.files.is_empty() && now >= self.probe_at {
            for file in self.files.iter().take(PROBE_WINDOW) {
                connection.queue_probe(replica, *file);
            }
            self.probe_delay = if is_stalled {
                STALLED_PROBE_DELAY
            } else {
                (2 * self.probe_delay).min(MAX_PROBE_DELAY)
            };
            self.probe_at = now + self.probe_delay;
        }
        if !is_stalled {
            return Ok(DeliveryState::InProgress);
        }
        Ok(DeliveryState::Stalled {
            versions: counts.unacknowledged,
            files: counts.files,
        })
    }

    /// Returns when the next [`check`](Delivery::check) is due, if no message arrives earlier.
    pub(super) fn next_check(&self, now: Instant) -> Option<Instant> {
        let probe_at = (!self.files.is_empty()).then_some(self.probe_at);
        let stalls_at = self.stalls_at().filter(|time| *time > now);
        probe_at.into_iter().chain(stalls_at).min()
    }

    /// Lists the files again if the store has changed, and returns whether it has.
    fn update_files(&mut self, replica: &Replica) -> Result<bool, DatabaseError> {
        let store = replica.store();
        let history_len = replica.gatekeeper().history().len();
        let candidates = match self.listed_at.replace((store.revision(), history_len)) {
            Some((revision, _)) if revision == store.revision() => return Ok(false),
            Some((revision, length)) if length == history_len => {
                let mut added = store.file_references().added_after(revision);
                added.extend(self.files.iter().map(|file| file.id));
                added
            }
            _ => store.confirmations().files_not_at(&self.node),
        };
        self.files = replica.files().awaited_among(candidates, &self.node);
        self.files.sort_by_key(|file| file.size);
        store.check_usable()?;
        Ok(true)
    }

    fn stalls_at(&self) -> Option<Instant> {
        self.progress_at.map(|time| time + STALL_DELAY)
    }

    fn probe_soon(&mut self, now: Instant) {
        self.probe_delay = MIN_PROBE_DELAY;
        self.probe_at = self.probe_at.min(now + MIN_PROBE_DELAY);
    }

    fn count(&self, replica: &Replica) -> Counts {
        let sync = replica.sync();
        let files = self.files.iter();
        Counts {
            revision: replica.store().revision(),
            unacknowledged: sync.unacknowledged_count(&self.node),
            files: self.files.len(),
            chunks_served: files
                .map(|file| sync.chunks_served(&self.node, &file.id))
                .sum(),
        }
    }
}
