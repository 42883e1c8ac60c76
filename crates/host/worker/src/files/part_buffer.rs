//! Decides where a part of an upload waits for its chunks.
//!
//! A device decides how long that takes. So a part of a file of several chunks waits in the
//! [`Spool`], and takes memory only for its request to the bucket. It waits in memory only if there
//! is no usable spool.

use std::collections::BTreeMap;
use std::sync::Arc;

use engine::{Metric, SizeClass};
use parking_lot::Mutex;
use rows::FILE_PART_BYTES;

use super::budgets::{UploadBudget, as_current_claimant};
use super::spool::{Slot, Spool};
use crate::accounts::{FileMemory, Reservation, SpaceAccount};
use crate::config::WorkerConfig;
use crate::metrics::WorkerMetrics;

const PART: usize = FILE_PART_BYTES as usize;

/// The memory that is kept for spooled parts of less than full size. A photo then does not queue
/// behind the parts of hundreds of videos.
const SHORT_PART_MEMORY: usize = 2 * PART;

/// Hands out the worker's buffers for parts, fairly between payers.
pub(crate) struct PartBuffers {
    memory: Arc<UploadBudget>,
    /// The spool, and the pool that shares its slots.
    spool: Option<(Arc<Spool>, FileMemory)>,
    short_parts: Option<FileMemory>,
    metrics: WorkerMetrics,
}

/// The chunks of one part.
pub(crate) enum PartBuffer {
    Spooled(Slot),
    InMemory {
        /// The pieces of each chunk, by its offset.
        chunks: Mutex<BTreeMap<u64, Vec<Vec<u8>>>>,
        _reservation: Reservation,
    },
}

impl PartBuffers {
    pub(crate) fn new(config: &WorkerConfig, metrics: &WorkerMetrics) -> PartBuffers {
        // A smaller spool would take fewer uploads at once than the memory does.
        let is_useful = config.spool_bytes >= config.file_memory.max(PART);
        let folder = config.spool_folder.clone().filter(|_| is_useful);
        let slots = FileMemory::for_uploads(config.spool_bytes, PART);
        let has_short_parts = folder.is_some() && config.file_memory >= 4 * SHORT_PART_MEMORY;
        let memory = config.file_memory - usize::from(has_short_parts) * SHORT_PART_MEMORY;
        PartBuffers {
            memory: Arc::new(UploadBudget::new(memory, metrics)),
            spool: folder.map(|folder| (Spool::new(folder), slots)),
            short_parts: has_short_parts.then(|| FileMemory::for_uploads(SHORT_PART_MEMORY, PART)),
            metrics: metrics.clone(),
        }
    }

    /// The memory for uploads, which copies from other writers share.
    pub(crate) fn memory(&self) -> Arc<UploadBudget> {
        Arc::clone(&self.memory)
    }

    /// Waits for a buffer for a part of `bytes` bytes.
    pub(crate) async fn reserve(
        &self,
        account: &SpaceAccount,
        class: SizeClass,
        bytes: usize,
    ) -> Option<PartBuffer> {
        if let (SizeClass::MultiChunk, Some((spool, slots))) = (class, &self.spool) {
            let on_wait = || self.metrics.count(Metric::Limited("spool_size"));
            let reserve = |claimant| slots.reserve(claimant, PART, on_wait);
            let reservation = as_current_claimant(account, reserve).await?;
            match spool.take_slot(reservation).await {
                Some(slot) => return Some(PartBuffer::Spooled(slot)),
                None => self.metrics.count(Metric::Limited("spool_disk")),
            }
        }

        let reserve = |claimant| self.memory.reserve(claimant, class, bytes);
        Some(PartBuffer::InMemory {
            _reservation: as_current_claimant(account, reserve).await?,
            chunks: Mutex::default(),
        })
    }

    /// Returns the pieces of a complete part of `bytes` bytes, and the memory that they take beyond
    /// the buffer's. `None` if the spool has lost them.
    pub(crate) async fn load(
        &self,
        account: &SpaceAccount,
        buffer: &PartBuffer,
        bytes: usize,
    ) -> Option<(Vec<Vec<u8>>, Option<Reservation>)> {
        let slot = match buffer {
            PartBuffer::Spooled(slot) => slot,
            PartBuffer::InMemory { chunks, .. } => {
                let chunks = std::mem::take(&mut *chunks.lock());
                return Some((chunks.into_values().flatten().collect(), None));
            }
        };

        let short_parts = self.short_parts.as_ref().filter(|_| bytes < PART);
        let reserve = |claimant| async move {
            let short = async { short_parts?.reserve(claimant, bytes, || ()).await };
            tokio::select! {
                biased;
                Some(reservation) = short => Some(reservation),
                reservation = self.memory.reserve(claimant, SizeClass::MultiChunk, bytes) => reservation,
            }
        };
        let reservation = as_current_claimant(account, reserve).await?;
        Some((slot.read().await?, Some(reservation)))
    }

    /// Waits until a part of a file of several chunks is waiting for memory or for the spool.
    pub(crate) async fn contended(&self) {
        match &self.spool {
            None => self.memory.contended().await,
            Some((_, slots)) => tokio::select! {
                () = self.memory.contended() => {}
                () = slots.contended() => {}
            },
        }
    }
}

impl PartBuffer {
    /// Keeps a chunk at byte `offset` of the part. Returns whether that succeeded.
    pub(crate) async fn add(&self, offset: u64, pieces: Vec<Vec<u8>>) -> bool {
        match self {
            PartBuffer::Spooled(slot) => slot.write(offset, pieces).await,
            PartBuffer::InMemory { chunks, .. } => {
                chunks.lock().insert(offset, pieces);
                true
            }
        }
    }
}
