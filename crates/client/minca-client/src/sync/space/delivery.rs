//! Decides which of a replica's revisions the connected host has, with all of its files.
//!
//! A device that writes without pause is never level with its host. The delivery therefore sets
//! itself a goal: the versions and files that the host lacks at one moment. It sets the next goal
//! once that one is reached.

use std::collections::{BTreeMap, HashSet};
use std::time::Duration;

use minca_record::did::Did;
use minca_record::files::{FileId, FileRef};
use tokio::time::Instant;

use crate::network::connection::Connection;
use crate::replica::Replica;
use crate::replica::protocol::SyncStatus;
use crate::storage::local_store::DatabaseError;

/// The number of files asked about at once, which keeps the probes below a host's rate limit.
const PROBE_WINDOW: usize = 32;
const MIN_PROBE_DELAY: Duration = Duration::from_millis(100);
const MAX_PROBE_DELAY: Duration = Duration::from_secs(2);
const MAX_STALLED_PROBE_DELAY: Duration = Duration::from_secs(30);

/// The files about which a host is asked.
#[derive(Clone, Debug)]
pub(crate) enum FileScope {
    /// Those that the host has not confirmed, including later ones.
    Unconfirmed,
    /// All that exist when the download of the versions ends. A host may have deleted a file that
    /// it confirmed.
    All,
    /// Like `All`, except for these and for those that this device lacks.
    Except(HashSet<FileId>),
    /// Only those that [`Delivery::await_file`] adds.
    Requested,
}

/// The result of [`Delivery::check`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct DeliveryStatus {
    /// The latest revision of the store that the host is known to have, with its files.
    pub(crate) delivered: Option<u64>,
    /// The time of the last progress, or `None` if nothing is in transit. A host refuses by
    /// omitting its acknowledgement, so only a time without progress shows a refusal.
    pub(crate) waiting_since: Option<Instant>,
    /// The number of versions that the host has not acknowledged.
    pub(crate) versions: usize,
    /// The number of files that the host has not confirmed.
    pub(crate) files: usize,
    /// Whether the host has the goal's versions, but not its files.
    pub(crate) awaits_only_files: bool,
    /// Whether the host lacks a file that has turned out to be damaged on this device.
    pub(crate) has_damaged_file: bool,
}

/// The delivery of a replica's records and files over one connection.
pub(super) struct Delivery {
    node: Did,
    files: AwaitedFiles,
    goal: Option<Goal>,
    delivered: Option<u64>,
    waiting_since: Option<Instant>,
}

/// What the host lacked of one revision. The sync state machine has marked the versions.
struct Goal {
    revision: u64,
    files: HashSet<FileId>,
    /// The number of versions and files that remained at the last check.
    remaining: usize,
}

impl Delivery {
    pub(super) fn new(node: Did, now: Instant) -> Delivery {
        Delivery {
            node,
            files: AwaitedFiles::new(now),
            goal: None,
            delivered: None,
            waiting_since: None,
        }
    }

    /// Records the host's confirmations of files, and asks about the other files if that is due.
    /// The replica's changes must have been queued.
    pub(super) fn check(
        &mut self,
        scope: &FileScope,
        connection: &mut Connection,
        replica: &mut Replica,
        now: Instant,
    ) -> Result<DeliveryStatus, DatabaseError> {
        let node = self.node;
        let status = replica.sync().status_so_far(&node);
        let is_level = replica.sync().status(&node) == SyncStatus::Level;
        let revision = replica.store().revision();
        if status.has_all_versions() {
            self.files.list(scope, node, replica, now);
        }

        let idle = self
            .waiting_since
            .map_or(Duration::ZERO, |since| now - since);
        let mut settled = self.files.collect_answers(node, replica, now)?;
        settled.extend(self.files.ask(connection, replica, now, idle));
        self.advance_goal(&settled, replica, now);

        if status.has_all_versions() && self.goal.is_none() && self.delivered != Some(revision) {
            replica.sync_mut().mark_unacknowledged(node);
            let files = self.files.by_size.keys().map(|(_, id)| *id).collect();
            self.goal = Some(Goal {
                revision,
                files,
                remaining: usize::MAX,
            });
            self.advance_goal(&[], replica, now);
        }

        let since = self.waiting_since.unwrap_or(now);
        self.waiting_since = match self.goal {
            Some(_) => Some(since.max(connection.transfer_at())),
            None => (!is_level).then_some(since.max(connection.progress_at())),
        };

        Ok(DeliveryStatus {
            delivered: self.delivered,
            waiting_since: self.waiting_since,
            versions: replica.sync().unacknowledged_count(&node),
            files: self.files.by_size.len(),
            awaits_only_files: self.goal.is_some() && replica.sync().marked_count(&node) == 0,
            has_damaged_file: self.files.has_found_damage,
        })
    }

    /// Asks the host about a file that this device has, even if the host has confirmed it before.
    pub(super) fn await_file(&mut self, file: FileRef, now: Instant) {
        self.files.by_size.insert((file.size, file.id), true);
        self.files.probe_delay = MIN_PROBE_DELAY;
        self.files.probe_at = now + MIN_PROBE_DELAY;
    }

    pub(super) fn awaits(&self, file: FileRef) -> bool {
        self.files.by_size.contains_key(&(file.size, file.id))
    }

    /// Takes the number of files that neither side has, once no answer is outstanding.
    pub(super) fn take_lost_files(&mut self) -> usize {
        if self.files.asked.is_empty() {
            std::mem::take(&mut self.files.lost)
        } else {
            0
        }
    }

    /// Returns when the next [`check`](Delivery::check) is due, if no message arrives earlier.
    pub(super) fn next_check(&self, now: Instant) -> Option<Instant> {
        Some(self.files.probe_at).filter(|time| *time > now && !self.files.by_size.is_empty())
    }

    fn advance_goal(&mut self, settled: &[FileId], replica: &Replica, now: Instant) {
        let Some(goal) = &mut self.goal else {
            return;
        };
        for file in settled {
            goal.files.remove(file);
        }
        let remaining = replica.sync().marked_count(&self.node) + goal.files.len();
        if std::mem::replace(&mut goal.remaining, remaining) != remaining {
            self.waiting_since = Some(now);
        }
        if remaining == 0 {
            self.delivered = Some(goal.revision);
            self.goal = None;
        }
    }
}

/// The files that the host has yet to confirm, and the probes that ask about them.
struct AwaitedFiles {
    /// Whether this device had each file when it was listed. The largest files are the likeliest
    /// not to fit.
    by_size: BTreeMap<(u64, FileId), bool>,
    /// The store's revision and the length of the access history at the last listing.
    listed_at: Option<(u64, usize)>,
    /// The files whose answers are outstanding.
    asked: Vec<FileRef>,
    /// Whether an answer has left a file awaited, so that the next probes must wait.
    must_repeat: bool,
    probe_at: Instant,
    probe_delay: Duration,
    /// The number of files that neither side has, and that are not yet reported.
    lost: usize,
    has_found_damage: bool,
}

impl AwaitedFiles {
    fn new(now: Instant) -> AwaitedFiles {
        AwaitedFiles {
            by_size: BTreeMap::new(),
            listed_at: None,
            asked: Vec::new(),
            must_repeat: false,
            probe_at: now,
            probe_delay: MIN_PROBE_DELAY,
            lost: 0,
            has_found_damage: false,
        }
    }

    /// Adds the files of the versions that are new since the last call.
    fn list(&mut self, scope: &FileScope, node: Did, replica: &Replica, now: Instant) {
        let store = replica.store();
        let history_len = replica.gatekeeper().history().len();
        let files = replica.files();
        let mut listed = match (
            scope,
            self.listed_at.replace((store.revision(), history_len)),
        ) {
            (_, Some((revision, _))) if revision == store.revision() => return,
            (FileScope::Unconfirmed, Some((revision, length))) if length == history_len => {
                files.awaited_among(store.file_references().added_after(revision), &node)
            }
            (FileScope::Unconfirmed, _) => {
                files.awaited_among(store.confirmations().files_not_at(&node), &node)
            }
            (FileScope::Requested, _) | (_, Some(_)) => Vec::new(),
            (FileScope::All, None) => files.standing_references(store.file_references().all()),
            (FileScope::Except(_), None) => files.complete_files(),
        };

        if let FileScope::Except(unawaited) = scope {
            listed.retain(|file| !unawaited.contains(&file.id));
        }
        for file in listed {
            self.by_size.insert(
                (file.size, file.id),
                replica.sync().files().is_complete(&file.id),
            );
        }
        self.probe_soon(now);
    }

    /// Records the answers once all have arrived, or the next probes are due. Returns the files
    /// that are settled.
    fn collect_answers(
        &mut self,
        node: Did,
        replica: &mut Replica,
        now: Instant,
    ) -> Result<Vec<FileId>, DatabaseError> {
        let sync = replica.sync();
        let is_answered = |file: &FileRef| !sync.is_probing_file(&node, &file.id);
        if now < self.probe_at && !self.asked.iter().all(is_answered) {
            return Ok(Vec::new());
        }

        let mut settled = Vec::new();
        let mut stored = Vec::new();
        for file in self.asked.extract_if(.., |file| is_answered(file)) {
            let is_lost =
                sync.peer_lacks_file(&node, &file.id) && !sync.files().is_complete(&file.id);
            if !is_lost && !sync.peer_has_file(&node, &file.id) {
                self.must_repeat = true;
                continue;
            }

            let was_complete = self.by_size.remove(&(file.size, file.id)) == Some(true);
            self.lost += usize::from(is_lost);
            self.has_found_damage |= is_lost && was_complete;
            stored.extend((!is_lost).then_some(file));
            settled.push(file.id);
        }

        if !stored.is_empty() {
            replica.files_mut().confirm_files(&stored, node)?;
            self.probe_soon(now);
        }
        Ok(settled)
    }

    /// Asks about the smallest files if that is due. Returns those of them that no standing version
    /// references.
    fn ask(
        &mut self,
        connection: &mut Connection,
        replica: &mut Replica,
        now: Instant,
        idle: Duration,
    ) -> Vec<FileId> {
        let may_continue = self.asked.is_empty() && !self.must_repeat;
        if self.by_size.is_empty() || (now < self.probe_at && !may_continue) {
            return Vec::new();
        }

        self.asked.clear();
        self.must_repeat = false;
        let mut dropped = Vec::new();
        for &(size, id) in self.by_size.keys() {
            if self.asked.len() == PROBE_WINDOW {
                break;
            } else if replica.files().standing_references(vec![id]).is_empty() {
                dropped.push((size, id));
            } else {
                connection.queue_probe(replica, FileRef { id, size });
                self.asked.push(FileRef { id, size });
            }
        }
        for key in &dropped {
            self.by_size.remove(key);
        }

        self.probe_at = now + self.probe_delay;
        self.probe_delay =
            (2 * self.probe_delay).min((idle / 4).clamp(MAX_PROBE_DELAY, MAX_STALLED_PROBE_DELAY));
        dropped.into_iter().map(|(_, id)| id).collect()
    }

    fn probe_soon(&mut self, now: Instant) {
        self.probe_delay = MIN_PROBE_DELAY;
        self.probe_at = self.probe_at.min(now + MIN_PROBE_DELAY);
    }
}
