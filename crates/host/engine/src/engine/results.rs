//! Routes the results of store reads and file operations to the components that started them.

use minca_record::version::VersionError;
use minca_sync::item::Item;
use minca_sync::run::Run;
use minca_sync::shallow::Depth;

use super::Engine;
use crate::event::{Effect, FileEvent, JobId, Millis, StorageGrant, StoreFailure};
use crate::reads::{Lookup, Read};
use crate::validator::ValidatedVersion;
use rows::{RowSet, StoredVersion};

type StoreResult<T> = Result<T, StoreFailure>;

impl Engine {
    /// Returns a finished read and its value, which is `None` if the read failed. A failed lookup
    /// is postponed instead, unless its peer has left.
    fn finish_read<T>(
        &mut self,
        job: JobId,
        result: StoreResult<T>,
        now: Millis,
    ) -> Option<(Read, Option<T>)> {
        match (
            self.reads.finish(job)?,
            self.reads.check(result, now, &mut self.out),
        ) {
            (Read::Lookup(lookup), None) => {
                if lookup.peer().is_none_or(|id| self.peers.get(id).is_some()) {
                    self.reads.postpone(lookup);
                }
                None
            }
            finished => Some(finished),
        }
    }

    pub(super) fn on_rows_read(&mut self, job: JobId, rows: StoreResult<RowSet>, now: Millis) {
        // Ingest must wait for the repair of a damaged row: it would misjudge new versions, or
        // acknowledge a duplicate of a version that the host has lost.
        let rows = match rows {
            Ok(rows) if !rows.damaged.is_empty() => Err(StoreFailure::Unavailable),
            rows => rows,
        };
        match self.finish_read(job, rows, now) {
            Some((Read::Round, rows)) => self.ingest.on_round_read(job, rows),
            Some((Read::Lookup(Lookup::Dependencies(_)), Some(rows))) => {
                self.ingest.on_dependencies_read(rows);
            }
            Some((Read::Lookup(Lookup::Retry(ids)), Some(rows))) => {
                self.ingest.on_retry_read(&ids, &rows, now, &mut self.out);
            }
            Some((Read::Lookup(Lookup::Grouping(id, ids)), Some(rows))) => {
                // The ids come from the items, which may have been cached before the rows were
                // lost.
                if ids.iter().any(|id| !rows.chains.contains_key(id)) {
                    self.out.push(Effect::ReportMissingRows);
                    return self.out.push(Effect::Abandon);
                }
                if let Some(peer) = self.peers.get_mut(id) {
                    let io =
                        &mut peer
                            .connection
                            .io(&self.judge, &mut self.cpu, &mut self.out, now);
                    peer.sync.on_grouping_read(ids, &rows, io);
                }
            }
            _ => {}
        }
    }

    pub(super) fn on_runs_read(
        &mut self,
        job: JobId,
        runs: StoreResult<Vec<Vec<Run>>>,
        now: Millis,
    ) {
        if let Some((Read::Runs(collections, depth), runs)) = self.finish_read(job, runs, now) {
            let charge = |id, micros| self.peers.charge(id, micros, &self.judge, &mut self.cpu);
            self.sets.on_runs_read(collections, depth, runs, charge);
        }
    }

    pub(super) fn on_items_read(
        &mut self,
        job: JobId,
        items: StoreResult<Vec<Vec<Item>>>,
        now: Millis,
    ) {
        if let Some((Read::Items(collections, depth), items)) = self.finish_read(job, items, now) {
            let charge = |id, micros| self.peers.charge(id, micros, &self.judge, &mut self.cpu);
            let pipeline = self.ingest.pipeline();
            if self
                .sets
                .on_items_read(job, collections, depth, items, pipeline, charge)
            {
                self.out.push(Effect::ReportMissingRows);
                // A concurrent commit can shrink only the shallow set. Otherwise the peer would be
                // told that it is in sync.
                if depth == Depth::Full {
                    self.out.push(Effect::Abandon);
                }
            }
        }
    }

    pub(super) fn on_versions_read(
        &mut self,
        job: JobId,
        versions: StoreResult<Vec<StoredVersion>>,
        now: Millis,
    ) {
        match self.finish_read(job, versions, now) {
            Some((Read::Lookup(Lookup::Want(id, want)), Some(mut versions))) => {
                versions.retain(|version| !version.is_damaged());
                // The read is charged even if the peer has left.
                let bytes = versions.iter().map(StoredVersion::stored_bytes).sum();
                let micros = self.config.costs.serving(versions.len(), bytes);
                self.peers.charge(id, micros, &self.judge, &mut self.cpu);
                if let Some(peer) = self.peers.get_mut(id) {
                    let io =
                        &mut peer
                            .connection
                            .io(&self.judge, &mut self.cpu, &mut self.out, now);
                    peer.sync.on_want_read(&want, &versions, io, &self.ingest);
                }
            }
            Some((Read::Lookup(Lookup::Offer(id, ids)), Some(versions))) => {
                if let Some(peer) = self.peers.get_mut(id) {
                    let io =
                        &mut peer
                            .connection
                            .io(&self.judge, &mut self.cpu, &mut self.out, now);
                    peer.sync.on_offer_read(ids, &versions, io);
                }
            }
            _ => {}
        }
    }

    /// Has the peers send the versions that were discarded again.
    pub(super) fn resume_uploads(&mut self, now: Millis) {
        for (_, peer) in self.peers.iter_mut() {
            peer.sync.on_quota_freed(now);
        }
    }

    pub(super) fn on_verified(
        &mut self,
        job: JobId,
        outcomes: Vec<Result<ValidatedVersion, VersionError>>,
        notes_checked: u64,
        room: StorageGrant,
    ) {
        let history_memory = self.history_memory();
        let is_known = |collection: &str| self.sets.has_collection(collection);
        let discarded =
            self.ingest
                .select_discards(job, &outcomes, &room, history_memory, is_known);
        if let Some(peer) = self
            .ingest
            .sender_of(job)
            .and_then(|id| self.peers.get_mut(id))
        {
            for version in discarded
                .iter()
                .filter_map(|index| outcomes[*index].as_ref().ok())
            {
                let version = &version.checked.version;
                peer.sync
                    .record_outcome(version.id(), version.collection(), true);
            }
        }
        let cpu = &mut self.cpu;
        let out = &mut self.out;
        self.ingest
            .on_verified(job, outcomes, &discarded, notes_checked, cpu, out);
    }

    pub(super) fn on_file_event(&mut self, event: FileEvent, now: Millis) {
        let fetcher = &mut self.fetcher;
        let reads = &mut self.reads;
        let out = &mut self.out;
        match event {
            FileEvent::PendingListed {
                job,
                files,
                remaining_quota,
            } => {
                fetcher.on_page(job, reads.check(files, now, out), remaining_quota);
            }
            FileEvent::EmbargoedRead { job, versions } => self
                .ingest
                .on_embargoed_read(job, versions, reads, now, out),
            FileEvent::ChunkListRead { job, list } => fetcher.on_chunk_list(job, list),
            FileEvent::BudgetReserved { job } => fetcher.on_budget_reserved(job, now, out),
            FileEvent::ChunkBuffered { job, is_kept } => {
                fetcher.on_chunk_buffered(job, is_kept, out)
            }
            FileEvent::BudgetContended => fetcher.on_budget_contended(now, out),
            FileEvent::PartUploaded { job, outcome } => {
                fetcher.on_part_uploaded(job, outcome, now, out)
            }
            FileEvent::UploadCompleted { file, outcome } => {
                fetcher.on_upload_completed(file, outcome, now, out)
            }
            FileEvent::Read { peer, job, read } => {
                if let Some(peer) = self.peers.get_mut(peer) {
                    let io = &mut peer.connection.io(&self.judge, &mut self.cpu, out, now);
                    peer.downloads.on_read(job, read, io, &self.config);
                }
            }
        }
    }
}
