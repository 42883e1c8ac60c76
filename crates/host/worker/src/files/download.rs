//! Streams files from the bucket to a peer, with backpressure from its socket.
//!
//! Frames are encoded in small batches on the fair CPU pool, so a large download does not delay a
//! small one. The [`DownloadBudget`] bounds what slow peers hold between two batches.

use std::sync::Arc;

use backup::FileLocation;
use engine::{FileFrame, FileRead, file_frames};
use minca_record::did::Did;
use minca_record::files::FileId;
use minca_sync::message::{Part, PartSelection, WantFile};
use prometheus::IntCounter;
use store::{StoreError, StoredFile};
use tokio::time::{Duration, timeout};
use tokio_util::sync::CancellationToken;

use super::budgets::DownloadBudget;
use super::reader::{Batch, FileReader, FileSource};
use super::storage::FileStorage;
use crate::accounts::{PeerMeter, Reservation};
use crate::damage::{Damage, DamageQueue, FileLookups, RepairHandle};
use crate::metrics::WorkerMetrics;
use crate::scheduling::{CpuPool, Submitter, estimate_micros};

/// How long a download waits while the repair job checks whether a lost file has reappeared in the
/// bucket.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(10);

/// The store did not say whether it has a file: it failed, or the download was closed first.
struct NoAnswer;

impl From<StoreError> for NoAnswer {
    /// The store's middleware has logged the error.
    fn from(_: StoreError) -> NoAnswer {
        NoAnswer
    }
}

/// Serves files to the peers of all spaces.
pub(crate) struct Downloader {
    /// The host's DID, which frames name as their sender.
    node: Did,
    storage: Arc<FileStorage>,
    budget: DownloadBudget,
    pool: Arc<CpuPool>,
    damage: DamageQueue,
    lookups: FileLookups,
    bytes_served: IntCounter,
}

impl Downloader {
    pub(crate) fn new(
        node: Did,
        storage: Arc<FileStorage>,
        budget: DownloadBudget,
        pool: Arc<CpuPool>,
        repair: RepairHandle,
        metrics: &WorkerMetrics,
    ) -> Downloader {
        Downloader {
            node,
            storage,
            budget,
            pool,
            damage: repair.queue,
            lookups: repair.lookups,
            bytes_served: metrics.file_bytes.with_label_values(&["out"]),
        }
    }

    /// Looks up a stored file. If the file is recorded as lost, the repair job first searches the
    /// bucket for it again. Cancelling `closed` ends the waits, but no statement.
    async fn find(
        &self,
        from: Submitter,
        id: FileId,
        closed: &CancellationToken,
    ) -> Result<Option<StoredFile>, NoAnswer> {
        let space = from.space;
        let store = self.storage.store();
        let take_turn = || closed.run_until_cancelled(self.storage.store_turn(from));

        let turn = take_turn().await.ok_or(NoAnswer)?;
        let stored = store.stored_file(&space, &id).await?;
        if stored.is_some()
            || !self.lookups.is_allowed(&space)
            || !store.may_file_reappear(&space, &id).await?
        {
            return Ok(stored);
        }
        drop(turn);

        let search = self.damage.run_now((space, Damage::File(id)));
        let _ = timeout(LOOKUP_TIMEOUT, search).await;

        let _turn = take_turn().await.ok_or(NoAnswer)?;
        Ok(store.stored_file(&space, &id).await?)
    }

    /// Creates the download that answers `want`. Nothing is read until [`Download::next`] is
    /// called. Cancelling `closed` ends a read that waits for its turn or for the bucket.
    pub(crate) fn open(
        self: &Arc<Self>,
        from: Submitter,
        want: WantFile,
        meter: Arc<PeerMeter>,
        closed: CancellationToken,
    ) -> Download {
        Download {
            downloader: Arc::clone(self),
            from,
            want,
            meter,
            closed,
            reader: None,
            memory: None,
        }
    }
}

/// A `want-file` being answered from the bucket.
pub(crate) struct Download {
    downloader: Arc<Downloader>,
    from: Submitter,
    want: WantFile,
    meter: Arc<PeerMeter>,
    closed: CancellationToken,
    /// `None` until the file has been looked up.
    reader: Option<FileReader>,
    /// Covers the reader's buffers, and the frames that the engine has not sent yet.
    memory: Option<Reservation>,
}

impl Download {
    /// Returns the next frames of the reply. The last result also lists the parts that were not
    /// sent. The first result of an unbuffered download is empty, because the engine decides when
    /// such a download reads.
    pub(crate) async fn next(&mut self) -> FileRead {
        let read = match self.reader.take() {
            None => self.start().await,
            Some(reader) => self.resume(reader).await,
        };
        FileRead {
            is_unbuffered: self.memory.is_none(),
            ..read
        }
    }

    async fn start(&mut self) -> FileRead {
        let space = self.from.space;
        let selection = self.want.selection.clone();
        let found = self
            .downloader
            .find(self.from, self.want.file, &self.closed);
        let file = match found.await {
            Ok(Some(file)) => file,
            Ok(None) => return end(selection.parts().collect()),
            Err(NoAnswer) => return end_slowed(selection.parts().collect()),
        };
        // In every sync, a client probes for each of its files. Reading them would use up the
        // payer's allowance.
        if selection == PartSelection::Probe && self.meter.has_limits() {
            return end(Vec::new());
        }

        let location = FileLocation::from_stored(&space, &file);
        let reader = FileReader::new(location, file.file_ref.size, selection);
        if !self.meter.start_file(next_part_cost(&reader)).await {
            return end_slowed(reader.unread_parts());
        }
        if reader.is_finished() {
            return end(reader.unread_parts());
        }

        self.try_reserve(&reader);
        if self.memory.is_none() {
            self.reader = Some(reader);
            return FileRead::default();
        }
        self.read_batch(reader).await
    }

    /// If the payer's allowance is used up and the next chunk would have to wait, the reply ends
    /// before that chunk. The protocol's reference client gives up on a reply that is too slow.
    async fn resume(&mut self, reader: FileReader) -> FileRead {
        if reader.starts_further_chunk() {
            if !self.meter.continue_file(next_part_cost(&reader)).await {
                return end_slowed(reader.unread_parts());
            }
            self.try_reserve(&reader);
        }
        self.read_batch(reader).await
    }

    fn try_reserve(&mut self, reader: &FileReader) {
        if self.memory.is_none() {
            let budget = &self.downloader.budget;
            self.memory = budget.try_reserve(self.meter.claimant(), reader.buffered_bytes());
        }
    }

    async fn read_batch(&mut self, mut reader: FileReader) -> FileRead {
        let downloader = Arc::clone(&self.downloader);
        let from = self.from;
        let damaged = (from.space, Damage::File(self.want.file));
        let source = FileSource {
            bucket: downloader.storage.bucket(),
            cache: downloader.storage.cache(),
            on_damage: &|| downloader.damage.trigger(damaged),
        };

        let is_buffered = self.memory.is_some();
        let read = async {
            let turn = if is_buffered {
                None
            } else {
                Some(downloader.budget.start_read(from).await)
            };
            Some((reader.read(&source, is_buffered).await?, turn))
        };
        // The turn lasts until the batch is encoded, because the batch may share a larger buffer.
        let Some(Some((batch, _turn))) = self.closed.run_until_cancelled(read).await else {
            return end(reader.unread_parts());
        };

        let length = batch.bytes.len();
        let Some(messages) = self.encode(batch).await else {
            return end(reader.unread_parts());
        };
        reader.advance(length);

        let missing = reader.is_finished().then(|| reader.unread_parts());
        self.reader = Some(reader);
        FileRead {
            messages,
            missing,
            ..FileRead::default()
        }
    }

    /// Encodes a batch as frames. `None` if that panics.
    async fn encode(&mut self, batch: Batch) -> Option<Vec<FileFrame>> {
        let node = self.downloader.node;
        let want = self.want.clone();
        self.downloader
            .bytes_served
            .inc_by(batch.bytes.len() as u64);

        let cost = estimate_micros(batch.bytes.len());
        let encode = move || file_frames(&node, &want, batch.part, batch.offset, &batch.bytes);
        self.downloader.pool.run(self.from, cost, encode).await
    }
}

/// The last result of a reply that does not send the parts `missing`.
fn end(missing: Vec<Part>) -> FileRead {
    FileRead {
        missing: Some(missing),
        ..FileRead::default()
    }
}

/// The last result of a reply that cannot send the parts `remaining` now, although the host may
/// have them. The peer must request them again.
fn end_slowed(remaining: Vec<Part>) -> FileRead {
    FileRead {
        is_slowed: true,
        ..end(remaining)
    }
}

/// The approximate bytes of the frames for the reader's next part.
fn next_part_cost(reader: &FileReader) -> u64 {
    reader.bytes_left_in_part() * 27 / 20 + 512
}
