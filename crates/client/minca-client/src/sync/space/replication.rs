//! Schedules downloads that the app has not asked for: all files for a mirror, and otherwise those that
//! one of several hosts lacks. [`Delivery`](super::delivery::Delivery) then serves them to the other hosts.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use minca_record::did::Did;
use minca_record::files::{FileId, FileRef};
use tokio::time::Instant;

use super::downloads::{Downloader, Requester};
use super::requests::{PendingTransfer, Reply};
use crate::network::connection::Connection;
use crate::replica::Replica;
use crate::replica::protocol::TransferError;
use crate::reports::ClientError;
use crate::sync::sessions::Session;

/// The number of files that are requested at once.
const BATCH_SIZE: usize = 8;

/// The time that a new file's writer gets to upload it to all hosts.
const UPLOAD_PERIOD: Duration = Duration::from_secs(60);

/// Within these limits, the delay before a host is asked again is the time that the file has been absent.
const MIN_RETRY_DELAY: Duration = Duration::from_secs(1);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(600);

/// The pause after a file could not be stored. Each attempt may download as much as the disk has room for.
const STORAGE_RETRY_DELAY: Duration = Duration::from_secs(3600);

/// The longest time for which downloads delay a visit to another host. They resume afterwards.
const MAX_STAY: Duration = Duration::from_secs(180);

/// The files of one space that this device lacks, and the requests for them.
pub(super) struct Replication {
    has_mirror: bool,
    absent: BTreeMap<FileId, AbsentFile>,
    /// The store's revision and the length of the access history at the last listing.
    listed_at: Option<(u64, usize)>,
    /// The requests to the connected host.
    round: Option<Round>,
    /// Whether the connected host has been asked for every file at least once.
    has_ended_round: bool,
    paused_until: Option<Instant>,
}

struct AbsentFile {
    file: FileRef,
    found_at: Instant,
    first_request_at: Instant,
    is_missing_at_a_host: bool,
    stored_by: BTreeSet<Did>,
    retry_at: BTreeMap<Did, Instant>,
}

/// One pass over the files that are due at one host.
struct Round {
    node: Did,
    started_at: Instant,
    queued: Vec<FileId>,
    fetching: Vec<(FileRef, PendingTransfer)>,
    probing: Vec<FileRef>,
    /// When the next round is due.
    next_at: Option<Instant>,
}

impl Round {
    fn is_active(&self) -> bool {
        !(self.queued.is_empty() && self.fetching.is_empty() && self.probing.is_empty())
    }

    fn repeat_by(&mut self, time: Instant) {
        self.next_at = Some(self.next_at.map_or(time, |next| next.min(time)));
    }
}

impl Replication {
    pub(super) fn new(has_mirror: bool) -> Replication {
        Replication {
            has_mirror,
            absent: BTreeMap::new(),
            listed_at: None,
            round: None,
            has_ended_round: false,
            paused_until: None,
        }
    }

    /// Makes the next round list all files, to find lost copies and what a new host lacks.
    pub(super) fn request_listing(&mut self) {
        self.listed_at = None;
    }

    /// Returns whether the session should stay with its host.
    pub(super) fn needs_host(&self, now: Instant) -> bool {
        let round = self.round.as_ref();
        round.is_some_and(|round| round.is_active() && now < round.started_at + MAX_STAY)
    }

    /// Returns whether the connected host has yet to answer the first request for any file.
    pub(super) fn is_in_first_round(&self) -> bool {
        self.round.is_some() && !self.has_ended_round
    }

    /// Returns whether absent files are likely to arrive soon.
    pub(super) fn expects_files(&self, now: Instant) -> bool {
        let is_new = |absent: &AbsentFile| now < absent.found_at + UPLOAD_PERIOD;
        self.round.as_ref().is_some_and(Round::is_active) || self.absent.values().any(is_new)
    }

    /// Returns when the next [`poll`](Replication::poll) is due, if the session has no event earlier.
    pub(super) fn next_poll(&self, now: Instant) -> Option<Instant> {
        let next_round = self.round.as_ref().and_then(|round| round.next_at);
        self.paused_until.or(next_round).filter(|time| *time > now)
    }

    /// Ends and starts requests. Returns whether a file has arrived, or else why it could not be stored. The
    /// downloader and the session must be polled afterwards.
    pub(super) fn poll(
        &mut self,
        downloader: &mut Downloader,
        session: &mut Session,
        replica: &mut Replica,
        now: Instant,
    ) -> Result<bool, TransferError> {
        self.paused_until.take_if(|time| *time <= now);
        let host_count = session.host_count();
        let is_enabled = (self.has_mirror || host_count > 1) && self.paused_until.is_none();
        let round = self.round.take();
        let Some(connection) = session.connection().filter(|_| is_enabled) else {
            return Ok(false);
        };
        let node = connection.node();
        let mut round = round.filter(|round| round.node == node);
        self.has_ended_round &= round.is_some();
        let mut answers = Answers::default();
        if let Some(round) = &mut round {
            let collected = self.collect(round, replica, now);
            answers =
                collected.inspect_err(|_| self.paused_until = Some(now + STORAGE_RETRY_DELAY))?;
        }
        if replica.sync().status(&node).has_all_versions()
            && !round.as_ref().is_some_and(Round::is_active)
        {
            self.has_ended_round |= round.is_some();
            let is_due = |round: &Round| round.next_at.is_some_and(|time| time <= now);
            if self.list(replica, now) || round.as_ref().is_none_or(is_due) {
                round = Some(self.plan(node, host_count, now));
            }
        }
        if let Some(round) = &mut round {
            self.request(round, downloader, connection, replica);
            self.has_ended_round |= !round.is_active();
        }
        self.round = round;
        if answers.has_downloaded || answers.has_found_missing {
            session.request_visits();
        }
        Ok(answers.has_downloaded)
    }

    /// Adds the absent files of new versions. Returns whether there are any.
    fn list(&mut self, replica: &Replica, now: Instant) -> bool {
        let store = replica.store();
        let history_len = replica.gatekeeper().history().len();
        let previous = self.listed_at.replace((store.revision(), history_len));
        let candidates = match previous {
            Some((revision, _)) if revision == store.revision() => return false,
            _ if replica.has_named_successor() => return false,
            Some((revision, length)) if length == history_len => {
                store.file_references().added_after(revision)
            }
            _ => store.file_references().all(),
        };
        let first_request_at = if self.has_mirror || previous.is_none() {
            now
        } else {
            now + UPLOAD_PERIOD
        };
        let files = replica.files().standing_among(candidates, false);
        for file in &files {
            self.absent.entry(file.id).or_insert_with(|| AbsentFile {
                file: *file,
                found_at: now,
                first_request_at,
                is_missing_at_a_host: false,
                stored_by: BTreeSet::new(),
                retry_at: BTreeMap::new(),
            });
        }
        !files.is_empty()
    }

    fn needs_download(&self, absent: &AbsentFile) -> bool {
        self.has_mirror || absent.is_missing_at_a_host
    }

    fn plan(&mut self, node: Did, host_count: usize, now: Instant) -> Round {
        self.absent
            .retain(|_, absent| absent.stored_by.len() < host_count);
        let mut round = Round {
            node,
            started_at: now,
            queued: Vec::new(),
            fetching: Vec::new(),
            probing: Vec::new(),
            next_at: None,
        };
        for (id, absent) in &self.absent {
            if !self.needs_download(absent) && absent.stored_by.contains(&node) {
                continue;
            }
            let due_at = *absent
                .retry_at
                .get(&node)
                .unwrap_or(&absent.first_request_at);
            if due_at <= now {
                round.queued.push(*id);
            } else {
                round.repeat_by(due_at);
            }
        }
        // The largest files are the likeliest not to fit, so they are requested last.
        round
            .queued
            .sort_by_key(|id| Reverse(self.absent[id].file.size));
        round
    }

    /// Requests the next batch, unless one is in flight.
    fn request(
        &mut self,
        round: &mut Round,
        downloader: &mut Downloader,
        connection: &mut Connection,
        replica: &mut Replica,
    ) {
        if !round.fetching.is_empty() || !round.probing.is_empty() {
            return;
        }
        while round.fetching.len() + round.probing.len() < BATCH_SIZE
            && let Some(id) = round.queued.pop()
            && let Some(absent) = self.absent.get(&id)
        {
            if replica.files().standing_among(vec![id], false).is_empty() {
                self.absent.remove(&id);
            } else if self.needs_download(absent) {
                let (reply, pending) = Reply::channel();
                downloader.push(absent.file, None, Requester::Replication, reply);
                round.fetching.push((absent.file, pending));
            } else {
                connection.queue_probe(replica, absent.file);
                round.probing.push(absent.file);
            }
        }
    }

    /// Records the results of the batch once all of its requests have ended.
    fn collect(
        &mut self,
        round: &mut Round,
        replica: &mut Replica,
        now: Instant,
    ) -> Result<Answers, TransferError> {
        let node = round.node;
        let mut answers = Answers::default();
        let is_fetching = round
            .fetching
            .iter()
            .any(|(_, pending)| !pending.has_ended());
        let is_probing = !round.probing.is_empty() && replica.sync().is_probing(&node);
        if is_probing || is_fetching {
            return Ok(answers);
        }
        finish_batch(replica, &mut round.fetching)?;
        let fetched: Vec<_> = round.fetching.drain(..).map(|(file, _)| file).collect();
        let probed = std::mem::take(&mut round.probing);
        let sync = replica.sync();
        for file in fetched.iter().chain(&probed) {
            let Some(absent) = self.absent.get_mut(&file.id) else {
                continue;
            };
            if sync.files().is_complete(&file.id) {
                self.absent.remove(&file.id);
                answers.has_downloaded = true;
            } else if probed.contains(file) && sync.peer_has_file(&node, &file.id) {
                absent.stored_by.insert(node);
            } else {
                if fetched.contains(file) || sync.peer_lacks_file(&node, &file.id) {
                    answers.has_found_missing |= !absent.is_missing_at_a_host;
                    absent.is_missing_at_a_host = true;
                }
                let delay = (now - absent.found_at).clamp(MIN_RETRY_DELAY, MAX_RETRY_DELAY);
                absent.retry_at.insert(node, now + delay);
                round.repeat_by(now + delay);
            }
        }
        Ok(answers)
    }
}

/// Takes the results of fetches that have ended. Fails if a file could not be stored, and deletes that file's
/// partial download, so that a full disk has room for the database again.
fn finish_batch(
    replica: &mut Replica,
    batch: &mut [(FileRef, PendingTransfer)],
) -> Result<(), TransferError> {
    let mut result = Ok(());
    for (file, pending) in batch {
        if let Some(Err(ClientError::Transfer(error @ TransferError::Storage(_)))) =
            pending.take_result()
        {
            let files = replica.sync_mut().files_mut();
            // The cached chunks of a damaged file may be their only intact copies.
            if !files.is_complete(&file.id) && !files.is_damaged(&file.id) {
                let _ = files.remove(&file.id);
            }
            result = Err(error);
        }
    }
    result
}

/// What a batch has changed.
#[derive(Default)]
struct Answers {
    has_downloaded: bool,
    /// Whether a file was found missing for the first time, so that the other hosts should be asked.
    has_found_missing: bool,
}
