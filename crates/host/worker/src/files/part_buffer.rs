//! Decides where a part of an upload waits for its chunks.
//!
//! A device decides how long that takes. So a part of a file of several chunks waits in the
//! [`Spool`], and takes memory only for its request to the bucket. It waits in memory only if there
//! is no usable spool. The spool costs CPU time, so the chunks that arrive at once skip it while a
//! small cache has room.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use engine::{Metric, SizeClass};
use parking_lot::Mutex;
use rows::FILE_PART_BYTES;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

use super::budgets::{UploadBudget, as_current_claimant};
use super::spool::{Slot, Spool};
use crate::accounts::{FileMemory, Reservation, SpaceAccount};
use crate::config::WorkerConfig;
use crate::metrics::WorkerMetrics;

const PART: usize = FILE_PART_BYTES as usize;

/// The memory that is kept for spooled parts of less than full size. A photo then does not queue
/// behind the parts of hundreds of videos.
const SHORT_PART_MEMORY: usize = 2 * PART;

/// The size of the cache, which all spooled parts share. Nothing waits for it.
const CACHE_BYTES: usize = 2 * PART;

/// Only a part's early chunks enter the cache, so that a slow device takes little of it.
const CACHING_TIME: Duration = Duration::from_secs(1);

/// The pieces of a chunk.
type Pieces = Vec<Vec<u8>>;

/// Hands out the worker's buffers for parts, fairly between payers.
pub(crate) struct PartBuffers {
    memory: Arc<UploadBudget>,
    /// The spool, and the pool that shares its slots.
    spool: Option<(Arc<Spool>, FileMemory)>,
    short_parts: Option<FileMemory>,
    /// The free bytes of the cache.
    cache: Arc<Semaphore>,
    metrics: WorkerMetrics,
}

/// The chunks of one part.
pub(crate) enum PartBuffer {
    Spooled(Slot, CachedChunks),
    InMemory {
        /// The chunks, by offset.
        chunks: Mutex<BTreeMap<u64, Pieces>>,
        _reservation: Reservation,
    },
}

/// The chunks of a spooled part that are in the cache instead.
pub(crate) struct CachedChunks {
    cache: Arc<Semaphore>,
    since: Instant,
    chunks: Mutex<BTreeMap<u64, (Pieces, OwnedSemaphorePermit)>>,
}

impl CachedChunks {
    fn new(cache: &Arc<Semaphore>) -> CachedChunks {
        CachedChunks {
            cache: Arc::clone(cache),
            since: Instant::now(),
            chunks: Mutex::default(),
        }
    }

    fn find_room(&self, pieces: &Pieces) -> Option<OwnedSemaphorePermit> {
        let bytes: usize = pieces.iter().map(Vec::capacity).sum();
        let is_early = self.since.elapsed() < CACHING_TIME;
        let bytes = u32::try_from(bytes).ok().filter(|_| is_early)?;
        Arc::clone(&self.cache).try_acquire_many_owned(bytes).ok()
    }
}

impl PartBuffers {
    pub(crate) fn new(config: &WorkerConfig, metrics: &WorkerMetrics) -> PartBuffers {
        let folder = config.spool();
        let slots = FileMemory::for_uploads(config.spool_bytes, PART);
        let has_short_parts = folder.is_some() && config.file_memory >= 4 * SHORT_PART_MEMORY;
        let has_cache = folder.is_some() && config.file_memory >= 6 * CACHE_BYTES;
        let cache = usize::from(has_cache) * CACHE_BYTES;
        let memory = config.file_memory - usize::from(has_short_parts) * SHORT_PART_MEMORY - cache;
        PartBuffers {
            memory: Arc::new(UploadBudget::new(memory, metrics)),
            spool: folder
                .map(|folder| (Spool::new(folder.into(), config.spool_free_percent), slots)),
            short_parts: has_short_parts.then(|| FileMemory::for_uploads(SHORT_PART_MEMORY, PART)),
            cache: Arc::new(Semaphore::new(cache)),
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
            match spool.take_slot(as_current_claimant(account, reserve)).await {
                Some(slot) => {
                    return Some(PartBuffer::Spooled(slot, CachedChunks::new(&self.cache)));
                }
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
        let (slot, cached) = match buffer {
            PartBuffer::Spooled(slot, cached) => (slot, cached),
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
        Some((gather(slot, cached).await?, Some(reservation)))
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
            PartBuffer::Spooled(slot, cached) => match cached.find_room(&pieces) {
                Some(room) => drop(cached.chunks.lock().insert(offset, (pieces, room))),
                None => return slot.write(offset, pieces).await,
            },
            PartBuffer::InMemory { chunks, .. } => drop(chunks.lock().insert(offset, pieces)),
        }
        true
    }
}

/// Returns the pieces of a spooled part in order, and frees its share of the cache.
async fn gather(slot: &Slot, cached: &CachedChunks) -> Option<Pieces> {
    let cached = std::mem::take(&mut *cached.chunks.lock()).into_iter();
    let cached = cached.map(|(offset, (pieces, _))| (offset, pieces));
    let mut chunks: BTreeMap<u64, Pieces> = cached.collect();
    let spooled = slot.read().await?.into_iter();
    chunks.extend(spooled.map(|(offset, chunk)| (offset, vec![chunk])));
    Some(chunks.into_values().flatten().collect())
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::seq::SliceRandom;
    use rand::{RngExt, SeedableRng};

    use super::*;
    use crate::files::spool::tests::take_slot;

    #[tokio::test]
    async fn a_part_is_whole_wherever_its_chunks_wait_and_gives_its_cache_back() {
        let folder = tempfile::tempdir().unwrap();
        let spool = Spool::new(folder.path().into(), 0);
        let mut random = StdRng::seed_from_u64(1);
        for _ in 0..100 {
            let room = random.random_range(..3_000_usize);
            let cache = Arc::new(Semaphore::new(room));
            let is_slow: bool = random.random();
            let mut cached = CachedChunks::new(&cache);
            cached.since += Duration::from_hours(1);
            if is_slow {
                cached.since = Instant::now() - CACHING_TIME;
            }
            let buffer = PartBuffer::Spooled(take_slot(&spool).await.unwrap(), cached);

            // Some chunks arrive twice.
            let mut numbers: Vec<u8> = (0..20).chain(0..3).collect();
            numbers.shuffle(&mut random);
            for number in numbers {
                let pieces = vec![vec![number; 70], vec![number; 30]];
                assert!(buffer.add(u64::from(number) * 100, pieces).await);
            }
            assert_eq!(cache.available_permits() < room, !is_slow && room >= 100);

            let PartBuffer::Spooled(slot, cached) = &buffer else {
                unreachable!()
            };
            let bytes = gather(slot, cached).await.unwrap().concat();
            assert!(
                bytes
                    .into_iter()
                    .eq((0..20).flat_map(|number| [number; 100]))
            );
            assert_eq!(cache.available_permits(), room);
        }
    }
}
