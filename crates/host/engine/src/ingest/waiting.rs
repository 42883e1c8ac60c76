//! Versions that arrive before their dependencies (02 §9.5, 05 §8).
//!
//! Clients send newest first and timestamps need not follow dependencies, so a whole history
//! can arrive before any of it can be judged. Such versions are committed to a separate table,
//! unacknowledged, and pass through ingest again once their dependencies are stored. Each
//! version therefore crosses the network once, and survives its sender's disconnect.
//!
//! [`WaitingSet`] is the in-memory index of that table: dependencies, eviction order and the writes
//! that bring the table up to date.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet, VecDeque};

use minca_record::content_id::ContentId;
use minca_record::did::Did;

use super::candidates::Sender;
use rows::{WaitingRow, WaitingWrites};

/// Approximate bytes of memory per entry, and per missing dependency of an entry.
const ENTRY_MEMORY: usize = 640;
const DEPENDENCY_MEMORY: usize = 144;

/// The most edges that one search for absent dependencies follows.
const MAX_SEARCHED_EDGES: usize = 20_000;

/// The share that an entry is charged to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Owner {
    /// Versions of non-members that no member sent. Anyone can generate keys, so they have one
    /// share.
    Strangers,
    /// Versions that a member sent for accounts that the access history does not name yet.
    Unnamed,
    /// A named account, or an invite, whose holder can sign joins for any number of accounts.
    Named(Did),
}

impl Owner {
    fn named(row: &WaitingRow) -> Owner {
        Owner::Named(row.invite.unwrap_or(row.root))
    }

    fn is_named(self) -> bool {
        matches!(self, Owner::Named(_))
    }
}

/// Eviction order within a share: records before access changes, then the highest `seq`, then
/// the earliest arrival. This keeps the versions closest to being storable, so each resend of
/// an oversized history advances by a full set.
type Rank = (Reverse<Option<u64>>, u64);

/// The digests of an unresolved dependency and of an entry that waits for it.
type Edge = ([u8; 32], [u8; 32]);

fn edge(dependency: &ContentId, dependent: &ContentId) -> Edge {
    (*dependency.digest(), *dependent.digest())
}

#[derive(Debug)]
struct Entry {
    row: WaitingRow,
    /// `None` if the entry predates this engine.
    sender: Option<Sender>,
    owner: Owner,
    rank: Rank,
    /// Number of ids in `row.missing` that are still not stored.
    unresolved: usize,
}

impl Entry {
    fn memory(&self) -> usize {
        ENTRY_MEMORY + self.row.missing.len() * DEPENDENCY_MEMORY
    }

    /// Bytes charged against the limit. Memory is scarcer than disk, so it counts twice.
    fn cost(&self) -> usize {
        self.row.bytes + 2 * self.memory()
    }
}

#[derive(Debug, Default)]
struct Share {
    cost: usize,
    memory: usize,
    eviction_order: BTreeMap<Rank, ContentId>,
}

impl Share {
    fn first(&self) -> Option<ContentId> {
        self.eviction_order.values().next().copied()
    }
}

/// The waiting versions of one space. Their bytes are in the store.
#[derive(Debug, Default)]
pub(crate) struct WaitingSet {
    limit: usize,
    /// The limit of [`Owner::Strangers`], unless `allowance` is lower.
    unnamed_limit: usize,
    allowance: Option<usize>,
    cost: usize,
    arrivals: u64,
    entries: BTreeMap<ContentId, Box<Entry>>,
    shares: BTreeMap<Owner, Share>,
    edges: BTreeSet<Edge>,
    /// Entries due for another attempt.
    ready: BTreeSet<ContentId>,
    /// While a retry is in flight, its entries that have no new verdict yet.
    retrying: Option<HashSet<ContentId>>,
    /// Entries changed or removed since the last commit, with their bytes if those are new.
    dirty: BTreeMap<ContentId, Option<Vec<u8>>>,
}

impl WaitingSet {
    /// An empty set of at most `limit` bytes.
    pub(super) fn new(limit: usize, is_private: bool) -> WaitingSet {
        WaitingSet {
            limit,
            // Strangers can send versions to a public space only.
            unnamed_limit: if is_private { limit } else { limit / 8 },
            ..WaitingSet::default()
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    /// Bytes charged against the limit.
    pub(crate) fn cost(&self) -> usize {
        self.cost
    }

    /// The part of [`Self::cost`] that counts toward the payer's ceiling.
    pub(super) fn members_cost(&self) -> usize {
        self.cost
            - self
                .shares
                .get(&Owner::Strangers)
                .map_or(0, |share| share.cost)
    }

    /// Sets the bytes that strangers' entries may take under a ceiling.
    pub(super) fn set_allowance(&mut self, allowance: Option<usize>) {
        self.allowance = allowance;
    }

    /// Whether an entry that is not a stranger's waits for `id`.
    pub(super) fn is_needed_by_member(&self, id: &ContentId) -> bool {
        let mut dependents = self.dependents(*id).filter_map(|id| self.entries.get(&id));
        dependents.any(|entry| entry.owner != Owner::Strangers)
    }

    fn strangers_limit(&self) -> usize {
        self.unnamed_limit.min(self.allowance.unwrap_or(usize::MAX))
    }

    /// Approximate bytes of memory in use.
    pub(crate) fn memory(&self) -> usize {
        self.shares.values().map(|share| share.memory).sum()
    }

    /// The part of [`Self::memory`] that [`Self::evict_strangers`] frees.
    pub(super) fn strangers_memory(&self) -> usize {
        self.strangers().map_or(0, |share| share.memory)
    }

    /// Evicts all entries that may be strangers', so they cannot pin memory.
    pub(super) fn evict_strangers(&mut self) {
        while let Some(id) = self.strangers().and_then(Share::first) {
            self.remove(&id);
        }
    }

    pub(crate) fn contains(&self, id: &ContentId) -> bool {
        self.entries.contains_key(id)
    }

    /// Whether an entry waits for `id` and `id` is not itself waiting.
    pub(crate) fn needs(&self, id: &ContentId) -> bool {
        !self.contains(id) && self.dependents(*id).next().is_some()
    }

    /// The versions that the entries `ids` wait for, directly or through other entries, and that
    /// have not arrived. Also returns the number of edges followed, as a measure of the work.
    pub(crate) fn absent_dependencies(&self, ids: Vec<ContentId>) -> (Vec<ContentId>, usize) {
        let mut stack = ids;
        let mut edges = 0;
        let mut visited = HashSet::new();
        let mut absent = Vec::new();
        while let Some(id) = stack.pop() {
            if let Some(entry) = self.entries.get(&id) {
                if edges < MAX_SEARCHED_EDGES {
                    edges += entry.row.missing.len();
                    stack.extend(entry.row.missing.iter().filter(|id| visited.insert(**id)));
                }
            } else if self.needs(&id) {
                absent.push(id);
            }
        }
        (absent, edges)
    }

    /// Whether `id` is waiting and no other entry waits for it.
    pub(super) fn is_end_of_chain(&self, id: &ContentId) -> bool {
        self.contains(id) && self.dependents(*id).next().is_none()
    }

    /// Whether entries are due for a retry or being retried.
    pub(super) fn is_draining(&self) -> bool {
        self.retrying.is_some() || !self.ready.is_empty()
    }

    /// Whether there is nothing to retry or write.
    pub(crate) fn is_idle(&self) -> bool {
        !self.is_draining() && self.dirty.is_empty()
    }

    pub(super) fn sender(&self, id: &ContentId) -> Option<Sender> {
        self.entries.get(id)?.sender
    }

    /// Adds an entry that is already in the store.
    pub(super) fn restore(&mut self, row: WaitingRow, is_named: bool) {
        if is_named && row.missing.is_empty() {
            self.ready.insert(row.id);
        }
        self.link(row, None, is_named);
    }

    /// Adds or updates an entry, and returns the number of entries evicted for it. `version`
    /// is called unless the store already has an equally complete copy.
    pub(super) fn insert(
        &mut self,
        mut row: WaitingRow,
        sender: Sender,
        is_named: bool,
        version: impl FnOnce() -> Vec<u8>,
    ) -> usize {
        match self.unlink(&row.id) {
            // Copies of one version differ in size only if one lacks the body. The first whole copy
            // stays.
            Some(old) if old.bytes >= row.bytes => {
                row.bytes = old.bytes;
                let refused = old.refused.clone();
                row.refused = row
                    .refused
                    .or(refused.filter(|(id, _)| row.missing.contains(id)));
                if row != old {
                    self.dirty.entry(row.id).or_default();
                }
            }
            _ => drop(self.dirty.insert(row.id, Some(version()))),
        }
        self.link(row, Some(sender), is_named);
        let before = self.len();
        while let Some(id) = self.next_to_evict() {
            self.remove(&id);
        }
        before - self.len()
    }

    /// Removes the entry of a version that was stored or refused, unless that copy of `bytes`
    /// was a stub and the entry has the body. Returns whether it was removed.
    pub(super) fn settle(&mut self, id: &ContentId, bytes: usize) -> bool {
        let is_settled = self
            .entries
            .get(id)
            .is_some_and(|entry| entry.row.bytes <= bytes);
        if is_settled {
            self.remove(id);
        }
        is_settled
    }

    /// Records that `dependency` is stored.
    pub(super) fn resolve(&mut self, dependency: ContentId) {
        for id in self.dependents(dependency).collect::<Vec<_>>() {
            self.edges.remove(&edge(&dependency, &id));
            let Some(entry) = self.entries.get_mut(&id) else {
                continue;
            };
            if entry
                .row
                .refused
                .take_if(|(id, _)| *id == dependency)
                .is_some()
            {
                self.dirty.entry(id).or_default();
            }
            entry.unresolved -= 1;
            if entry.unresolved == 0 {
                self.ready.insert(id);
            }
        }
    }

    /// Records the reason a copy of `dependency` was refused, on one entry that waits for it.
    pub(super) fn note_refusal(&mut self, dependency: ContentId, reason: &str) {
        let is_named = |id: &ContentId| {
            self.entries
                .get(id)
                .is_some_and(|entry| entry.owner.is_named())
        };
        let dependent = self.dependents(dependency).find(is_named);
        if let Some(entry) = dependent.and_then(|id| self.entries.get_mut(&id))
            && entry.row.refused.is_none()
        {
            entry.row.refused = Some((dependency, reason.into()));
            self.dirty.entry(entry.row.id).or_default();
        }
    }

    /// Moves entries out of the unnamed share after an access change named their accounts. A former
    /// member's versions stay in the strangers' share, unless a member sent them.
    pub(super) fn promote(
        &mut self,
        is_named: impl Fn(&WaitingRow) -> bool,
        is_by_former_member: impl Fn(&WaitingRow) -> bool,
    ) {
        let promoted: Vec<_> = self
            .shares
            .range(..=Owner::Unnamed)
            .flat_map(|(_, share)| share.eviction_order.values())
            .filter_map(|id| self.entries.get(id))
            .filter(|entry| is_named(&entry.row))
            .map(|entry| entry.row.id)
            .collect();
        for id in promoted {
            let Some(mut entry) = self.take_entry(&id) else {
                continue;
            };
            if entry.owner != Owner::Strangers || !is_by_former_member(&entry.row) {
                entry.owner = Owner::named(&entry.row);
            }
            if entry.row.missing.is_empty() {
                self.ready.insert(id);
            }
            self.put_entry(entry);
        }
    }

    /// Starts a retry unless one is in flight, and returns its ids in dependency order.
    ///
    /// Entries that wait only for earlier ids of the batch are included, so each commit advances a
    /// dependency chain by a whole batch instead of one version. No commit may be in flight: all
    /// bytes that are not dirty must be readable.
    pub(super) fn start_retry(&mut self, max_versions: usize, max_bytes: usize) -> Vec<ContentId> {
        let mut batch = Vec::new();
        if self.retrying.is_some() {
            return batch;
        }
        let mut queue: VecDeque<_> = self.ready.iter().copied().take(max_versions).collect();
        let mut satisfied: HashMap<ContentId, usize> = HashMap::new();
        let mut bytes = 0;
        while batch.len() < max_versions
            && bytes < max_bytes
            && let Some(id) = queue.pop_front()
        {
            if matches!(self.dirty.get(&id), Some(Some(_))) {
                continue;
            }
            self.ready.remove(&id);
            batch.push(id);
            bytes += self.entries.get(&id).map_or(0, |entry| entry.row.bytes);
            for dependent in self.dependents(id) {
                let count = satisfied.entry(dependent).or_default();
                *count += 1;
                if self
                    .entries
                    .get(&dependent)
                    .is_some_and(|entry| entry.unresolved == *count)
                {
                    queue.push_back(dependent);
                }
            }
        }
        if !batch.is_empty() {
            self.retrying = Some(batch.iter().copied().collect());
        }
        batch
    }

    /// Ends the retry. Entries without a verdict were unreadable or invalid, and are dropped so
    /// that they can be fetched again.
    pub(super) fn finish_retry(&mut self) {
        for id in self.retrying.take().unwrap_or_default() {
            self.remove(&id);
        }
    }

    /// Takes the changes for the next commit.
    pub(super) fn take_writes(&mut self) -> WaitingWrites {
        let mut writes = WaitingWrites::default();
        for (id, version) in std::mem::take(&mut self.dirty) {
            match self.entries.get(&id) {
                Some(entry) => writes.put.push((entry.row.clone(), version)),
                None => writes.delete.push(id),
            }
        }
        writes
    }

    /// Queues the changes of a failed commit again. They are idempotent.
    pub(super) fn requeue_writes(&mut self, failed: &WaitingWrites) {
        for id in &failed.delete {
            self.dirty.entry(*id).or_default();
        }
        for (row, version) in &failed.put {
            let newer = self.dirty.entry(row.id).or_default();
            if newer.is_none() {
                newer.clone_from(version);
            }
        }
    }

    /// The share of accounts that the history does not name, if anyone can add to it and it
    /// therefore has its own limit.
    fn strangers(&self) -> Option<&Share> {
        self.shares
            .get(&Owner::Strangers)
            .filter(|_| self.strangers_limit() < self.limit)
    }

    fn dependents(&self, dependency: ContentId) -> impl Iterator<Item = ContentId> {
        let digest = *dependency.digest();
        let edges = self.edges.range((digest, [0; 32])..=(digest, [0xff; 32]));
        edges.map(|(_, dependent)| ContentId::from_digest(*dependent))
    }

    /// Evicts from the largest share, so one account cannot push out a smaller one's versions.
    fn next_to_evict(&self) -> Option<ContentId> {
        let share = match self.strangers() {
            Some(unnamed) if unnamed.cost > self.strangers_limit() => unnamed,
            _ if self.cost > self.limit => self.shares.values().max_by_key(|share| share.cost)?,
            _ => return None,
        };
        share.first()
    }

    fn remove(&mut self, id: &ContentId) {
        self.unlink(id);
        self.dirty.insert(*id, None);
    }

    fn link(&mut self, row: WaitingRow, sender: Option<Sender>, is_named: bool) {
        let edges = row
            .missing
            .iter()
            .map(|dependency| edge(dependency, &row.id));
        let unresolved = edges.filter(|edge| self.edges.insert(*edge)).count();
        self.arrivals += 1;
        self.put_entry(Box::new(Entry {
            sender,
            owner: match sender {
                _ if is_named => Owner::named(&row),
                Some(sender) if sender.is_trusted() => Owner::Unnamed,
                _ => Owner::Strangers,
            },
            rank: (Reverse(row.record_seq), self.arrivals),
            unresolved,
            row,
        }));
    }

    fn unlink(&mut self, id: &ContentId) -> Option<WaitingRow> {
        let entry = self.take_entry(id)?;
        for dependency in &entry.row.missing {
            self.edges.remove(&edge(dependency, id));
        }
        self.ready.remove(id);
        if let Some(retrying) = &mut self.retrying {
            retrying.remove(id);
        }
        Some(entry.row)
    }

    fn put_entry(&mut self, entry: Box<Entry>) {
        let share = self.shares.entry(entry.owner).or_default();
        share.eviction_order.insert(entry.rank, entry.row.id);
        share.memory += entry.memory();
        share.cost += entry.cost();
        self.cost += entry.cost();
        self.entries.insert(entry.row.id, entry);
    }

    fn take_entry(&mut self, id: &ContentId) -> Option<Box<Entry>> {
        let entry = self.entries.remove(id)?;
        let share = self.shares.get_mut(&entry.owner)?;
        share.eviction_order.remove(&entry.rank);
        share.memory -= entry.memory();
        share.cost -= entry.cost();
        self.cost -= entry.cost();
        if share.eviction_order.is_empty() {
            self.shares.remove(&entry.owner);
        }
        Some(entry)
    }
}
