//! Schedules downloads that the app has not asked for: all files for a mirror, and otherwise those
//! that one of several hosts lacks. [`Delivery`](super::delivery::Delivery) then serves them to the
//! other hosts.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use minca_record::did::Did;
use minca_record::files::{CHUNK_SIZE, FileId, FileRef};
use tokio::time::Instant;

use super::downloads::{Downloader, Requester};
use super::requests::{PendingTransfer, Reply};
use crate::network::connection::Connection;
use crate::replica::Replica;
use crate::replica::protocol::TransferError;
use crate::reports::ClientError;
use crate::sync::sessions::Session;

/// The number of files of several chunks that are requested at once. The other requests stay free
/// for small files.
const MAX_LARGE_FILES: usize = Connection::MAX_FETCHES / 2;

/// The shortest time between two plans of an active round. Each plan visits all absent files.
const PLAN_INTERVAL: Duration = Duration::from_secs(1);

/// The time that a new file's writer gets to upload it to all hosts.
const UPLOAD_PERIOD: Duration = Duration::from_secs(60);

/// Within these limits, the delay before a host is asked again is the time that the file has been
/// absent.
const MIN_RETRY_DELAY: Duration = Duration::from_secs(1);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(600);

/// The pause after a file could not be stored. Each attempt may download as much as the disk has
/// room for.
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
    /// The files that have arrived, and that [`poll`](Replication::poll) has not reported.
    unreported: Vec<FileRef>,
}

struct AbsentFile {
    file: FileRef,
    found_at: Instant,
    first_request_at: Instant,
    is_missing_at_a_host: bool,
    stored_by: BTreeSet<Did>,
    retry_at: BTreeMap<Did, Instant>,
}

/// One pass over the files that are due at one host. Files that become due meanwhile join it, so
/// that they do not wait for the end of a large download.
struct Round {
    node: Did,
    started_at: Instant,
    planned_at: Instant,
    queued: VecDeque<FileRef>,
    /// The requests in flight. A probe has no transfer.
    requests: Vec<(FileRef, Option<PendingTransfer>)>,
    /// The files that were due at the start, and that the host has not answered for.
    unanswered: BTreeSet<FileId>,
    /// Why a file could not be stored. The round then ends with its requests in flight.
    failure: Option<TransferError>,
    /// When further files are due.
    next_at: Option<Instant>,
}

impl Round {
    fn new(node: Did, now: Instant) -> Round {
        Round {
            node,
            started_at: now,
            planned_at: now,
            queued: VecDeque::new(),
            requests: Vec::new(),
            unanswered: BTreeSet::new(),
            failure: None,
            next_at: None,
        }
    }

    fn is_active(&self) -> bool {
        !(self.queued.is_empty() && self.requests.is_empty())
    }

    /// Returns when the files that have become due are queued.
    fn next_plan(&self) -> Option<Instant> {
        let time = self.next_at.filter(|_| self.failure.is_none())?;
        if self.is_active() {
            return Some(time.max(self.planned_at + PLAN_INTERVAL));
        }
        Some(time)
    }

    /// Takes the first queued file for which a request is free.
    fn next_file(&mut self) -> Option<FileRef> {
        if self.requests.len() >= Connection::MAX_FETCHES {
            return None;
        }
        let large = self.requests.iter().filter(|(file, _)| is_large(file));
        let has_room_for_large = large.count() < MAX_LARGE_FILES;
        let fits = |file: &FileRef| has_room_for_large || !is_large(file);
        self.queued.remove(self.queued.iter().position(fits)?)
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
            unreported: Vec::new(),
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

    /// Returns when the next [`poll`](Replication::poll) is due, if the session has no event
    /// earlier.
    pub(super) fn next_poll(&self, now: Instant) -> Option<Instant> {
        let next_round = self.round.as_ref().and_then(Round::next_plan);
        self.paused_until.or(next_round).filter(|time| *time > now)
    }

    /// Ends and starts requests. Returns whether a batch of files has arrived, or else why a file
    /// could not be stored. The downloader and the session must be polled afterwards.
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
            return Ok(self.take_batch());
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

        if replica.sync().status(&node).has_all_versions() {
            self.has_ended_round |= round.as_ref().is_some_and(|round| !round.is_active());
            let has_new_files = self.list(replica, now);
            let is_first = round.is_none();
            let round = round.get_or_insert_with(|| Round::new(node, now));
            if has_new_files || is_first {
                round.repeat_by(now);
            }
            if round.next_plan().is_some_and(|time| time <= now) {
                self.plan(round, host_count, now);
            }
        }

        if let Some(round) = &mut round {
            self.request(round, downloader, connection, replica);
            self.has_ended_round |= round.unanswered.is_empty() && round.failure.is_none();
        }
        self.round = round;

        if answers.has_downloaded || answers.has_found_missing {
            session.request_visits();
        }
        Ok(self.take_batch())
    }

    /// Returns whether the files that have arrived should go to the mirrors now. Small files go
    /// together, because each exchange with the mirrors lists their directories.
    fn take_batch(&mut self) -> bool {
        let mut requests = self.round.iter().flat_map(|round| &round.requests);
        let is_due = self.unreported.len() >= Connection::MAX_FETCHES
            || self.unreported.iter().any(is_large)
            || requests.all(|(file, _)| is_large(file));
        is_due && !std::mem::take(&mut self.unreported).is_empty()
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

    /// Queues the files that are due. Starts the round again if it has ended.
    fn plan(&mut self, round: &mut Round, host_count: usize, now: Instant) {
        self.absent
            .retain(|_, absent| absent.stored_by.len() < host_count);
        round.planned_at = now;
        round.next_at = None;

        let node = round.node;
        let requested = round.requests.iter().map(|(file, _)| file);
        let planned: BTreeSet<_> = requested.chain(&round.queued).map(|file| file.id).collect();
        let mut due = Vec::new();
        for (_, absent) in self.absent.iter().filter(|(id, _)| !planned.contains(id)) {
            if !self.needs_download(absent) && absent.stored_by.contains(&node) {
                continue;
            }
            let due_at = *absent
                .retry_at
                .get(&node)
                .unwrap_or(&absent.first_request_at);
            if due_at <= now {
                due.push(absent.file);
            } else {
                round.repeat_by(due_at);
            }
        }

        if !round.is_active() {
            round.started_at = now;
            round.unanswered = due.iter().map(|file| file.id).collect();
        }
        // The largest files are the likeliest not to fit, so they are requested last.
        due.sort_by_key(|file| file.size);
        round.queued.extend(due);
    }

    /// Requests queued files, as far as requests are free.
    fn request(
        &mut self,
        round: &mut Round,
        downloader: &mut Downloader,
        connection: &mut Connection,
        replica: &mut Replica,
    ) {
        while let Some(file) = round.next_file() {
            let is_standing = !replica
                .files()
                .standing_among(vec![file.id], false)
                .is_empty();
            match self.absent.get(&file.id).filter(|_| is_standing) {
                None => {
                    self.absent.remove(&file.id);
                    round.unanswered.remove(&file.id);
                }
                Some(absent) if self.needs_download(absent) => {
                    let (reply, pending) = Reply::channel();
                    downloader.push(file, None, Requester::Replication, reply);
                    round.requests.push((file, Some(pending)));
                }
                Some(_) => {
                    connection.queue_probe(replica, file);
                    round.requests.push((file, None));
                }
            }
        }
    }

    /// Records the results of the requests that have ended. Fails once the last request has ended,
    /// if a file could not be stored.
    fn collect(
        &mut self,
        round: &mut Round,
        replica: &mut Replica,
        now: Instant,
    ) -> Result<Answers, TransferError> {
        let node = round.node;
        let ended = round
            .requests
            .extract_if(.., |(file, transfer)| match transfer {
                Some(transfer) => transfer.has_ended(),
                None => !replica.sync().is_probing_file(&node, &file.id),
            });
        let ended: Vec<_> = ended.collect();

        let mut answers = Answers::default();
        for (file, transfer) in ended {
            round.unanswered.remove(&file.id);
            let is_probe = transfer.is_none();
            if let Some(Err(error)) = transfer.map(|ended| finish_fetch(replica, file, ended)) {
                round.failure = Some(error);
                round.queued.clear();
                continue;
            }

            let Some(absent) = self.absent.get_mut(&file.id) else {
                continue;
            };
            let sync = replica.sync();
            if sync.files().is_complete(&file.id) {
                self.absent.remove(&file.id);
                self.unreported.push(file);
                answers.has_downloaded = true;
            } else if is_probe && sync.peer_has_file(&node, &file.id) {
                absent.stored_by.insert(node);
            } else {
                if !is_probe || sync.peer_lacks_file(&node, &file.id) {
                    answers.has_found_missing |= !absent.is_missing_at_a_host;
                    absent.is_missing_at_a_host = true;
                }
                let delay = (now - absent.found_at).clamp(MIN_RETRY_DELAY, MAX_RETRY_DELAY);
                absent.retry_at.insert(node, now + delay);
                round.repeat_by(now + delay);
            }
        }
        let failure = round.failure.filter(|_| !round.is_active());
        failure.map_or(Ok(answers), Err)
    }
}

fn is_large(file: &FileRef) -> bool {
    file.size > CHUNK_SIZE
}

/// Takes the result of a fetch that has ended. Fails if the file could not be stored, and deletes
/// its partial download, so that a full disk has room for the database again.
fn finish_fetch(
    replica: &mut Replica,
    file: FileRef,
    mut transfer: PendingTransfer,
) -> Result<(), TransferError> {
    let Some(Err(ClientError::Transfer(error @ TransferError::Storage(_)))) =
        transfer.take_result()
    else {
        return Ok(());
    };

    let files = replica.sync_mut().files_mut();
    // The cached chunks of a damaged file may be their only intact copies.
    if !files.is_complete(&file.id) && !files.is_damaged(&file.id) {
        let _ = files.remove(&file.id);
    }
    Err(error)
}

/// What the ended requests have changed.
#[derive(Default)]
struct Answers {
    has_downloaded: bool,
    /// Whether a file was found missing for the first time, so that the other hosts should be
    /// asked.
    has_found_missing: bool,
}
