//! Keeps the incomplete parts of uploads on disk.
//!
//! All parts share one file without a name, so the spool takes one descriptor, and vanishes with
//! its last part or with the process. Nothing is synced, because a device sends a lost part again.
//!
//! The spool *rests* for a while after its disk has failed, hung or become too full. No part waits
//! for a spool that rests.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crc_fast::CrcAlgorithm;
use parking_lot::Mutex;
use rows::FILE_PART_BYTES;
use tokio::sync::{Semaphore, watch};
use tokio::time::timeout;

use crate::accounts::Reservation;

/// A disk that hangs blocks at most this many threads.
const MAX_OPERATIONS: usize = 8;

/// A disk has failed if an operation takes this long, including its wait for a thread.
const OPERATION_TIMEOUT: Duration = Duration::from_secs(10);

/// How long the spool takes no new part after its disk has failed.
const REST_AFTER_FAILURE: Duration = Duration::from_secs(60);

/// A part that takes longer leaves the page cache, which counts toward a container's memory. A
/// faster one never has to reach the disk.
const MAX_TIME_IN_CACHE: Duration = Duration::from_secs(2);

/// The spool's file, divided into slots of one part.
pub(super) struct Spool {
    folder: PathBuf,
    /// The percentage of the volume that stays free.
    free_percent: u8,
    /// Only blocking threads lock it.
    slots: Mutex<Slots>,
    failed_at: watch::Sender<Option<Instant>>,
    operations: Arc<Semaphore>,
}

#[derive(Default)]
struct Slots {
    file: Option<Arc<File>>,
    /// The number of slots in the file.
    count: u64,
    free: BTreeSet<u64>,
}

/// The place of one part. Dropping it discards the part.
pub(crate) struct Slot {
    place: Option<Arc<Place>>,
    spool: Arc<Spool>,
    /// No disk operation holds this, because one that hangs would keep the payer's share full.
    reservation: Option<Reservation>,
}

/// The operations in flight share this, so that no other part gets the place before they end.
struct Place {
    spool: Arc<Spool>,
    file: Arc<File>,
    index: u64,
    since: Instant,
    /// The length and checksum of each chunk, by offset. Without a sync, a failed write may show
    /// only as wrong bytes.
    chunks: Mutex<BTreeMap<u64, (usize, u64)>>,
}

impl Spool {
    pub(super) fn new(folder: PathBuf, free_percent: u8) -> Arc<Spool> {
        Arc::new(Spool {
            folder,
            free_percent,
            slots: Mutex::default(),
            failed_at: watch::Sender::new(None),
            operations: Arc::new(Semaphore::new(MAX_OPERATIONS)),
        })
    }

    /// Waits for `reservation`, and takes a slot that keeps it. `None` if the disk is too full, or
    /// as soon as the spool rests.
    pub(super) async fn take_slot(
        self: &Arc<Self>,
        reservation: impl Future<Output = Option<Reservation>>,
    ) -> Option<Slot> {
        let take = async {
            let reservation = reservation.await?;
            let spool = Arc::clone(self);
            let mut slot = self.run(move || spool.allocate()).await??;
            slot.reservation = Some(reservation);
            Some(slot)
        };
        let mut failed_at = self.failed_at.subscribe();
        tokio::select! {
            biased;
            _ = failed_at.wait_for(|failed_at| is_resting(*failed_at)) => None,
            slot = take => slot,
        }
    }

    fn allocate(self: Arc<Self>) -> io::Result<Option<Slot>> {
        let mut slots = self.slots.lock();
        let file = match &slots.file {
            Some(file) => Arc::clone(file),
            None => Arc::new(tempfile::tempfile_in(&self.folder)?),
        };

        // The parts that have a slot must be able to finish too.
        let written = file.metadata()?.blocks() * 512;
        let taken = slots.count - slots.free.len() as u64;
        if (taken + 1) * FILE_PART_BYTES > self.room(&file).saturating_add(written) {
            return Ok(None);
        }

        let index = slots.free.pop_first().unwrap_or(slots.count);
        slots.count = slots.count.max(index + 1);
        slots.file = Some(Arc::clone(&file));
        let place = Place {
            spool: Arc::clone(&self),
            file,
            index,
            since: Instant::now(),
            chunks: Mutex::default(),
        };
        Ok(Some(Slot {
            place: Some(Arc::new(place)),
            spool: Arc::clone(&self),
            reservation: None,
        }))
    }

    /// The bytes that the spool may still write. One part is kept back for the writes that run at
    /// the same time, here and in other workers.
    fn room(&self, file: &File) -> u64 {
        durable_fs::room_beyond_percent(file, self.free_percent).saturating_sub(FILE_PART_BYTES)
    }

    /// Runs a disk operation. A failure or a timeout makes the spool rest.
    async fn run<T: Send + 'static>(
        &self,
        operation: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> Option<T> {
        let outcome = timeout(OPERATION_TIMEOUT, self.on_thread(operation)).await;
        let outcome = outcome.unwrap_or_else(|_| Some(Err(io::ErrorKind::TimedOut.into())));
        outcome?.inspect_err(|error| self.rest(error)).ok()
    }

    fn rest(&self, error: &io::Error) {
        if !is_resting(self.failed_at.send_replace(Some(Instant::now()))) {
            tracing::warn!(%error, "cannot use `files.spool-folder`, so uploads wait in memory");
        }
    }

    /// `None` if the runtime is shutting down.
    async fn on_thread<T: Send + 'static>(
        &self,
        operation: impl FnOnce() -> T + Send + 'static,
    ) -> Option<T> {
        let turn = Arc::clone(&self.operations).acquire_owned().await.ok()?;
        let task = tokio::task::spawn_blocking(move || {
            let _turn = turn;
            operation()
        });
        task.await.ok()
    }
}

impl Slot {
    /// Writes a chunk at byte `offset` of the part. Returns whether that succeeded.
    pub(super) async fn write(&self, offset: u64, pieces: Vec<Vec<u8>>) -> bool {
        let write = move |place: &Place| {
            // Other workers and programs may have filled the volume since the part got its slot.
            let chunk = pieces.concat();
            if place.spool.room(&place.file) < chunk.len() as u64 {
                return Err(io::Error::other("its disk has too little free space"));
            }

            place.file.write_all_at(&chunk, place.start() + offset)?;
            let summary = (chunk.len(), checksum(&chunk));
            place.chunks.lock().insert(offset, summary);
            if place.since.elapsed() > MAX_TIME_IN_CACHE {
                durable_fs::evict_page_cache(&place.file, place.start(), FILE_PART_BYTES);
            }
            Ok(())
        };
        self.run(write).await.is_some()
    }

    /// Reads the written chunks, by offset. `None` if the disk has lost any of their bytes.
    pub(super) async fn read(&self) -> Option<BTreeMap<u64, Vec<u8>>> {
        self.run(|place| {
            let chunks = place.chunks.lock();
            let read = |(offset, &(length, expected)): (&u64, &(usize, u64))| {
                let mut chunk = vec![0; length];
                place
                    .file
                    .read_exact_at(&mut chunk, place.start() + offset)?;
                if checksum(&chunk) != expected {
                    return Err(io::Error::other("the disk has changed a chunk"));
                }
                Ok((*offset, chunk))
            };
            chunks.iter().map(read).collect()
        })
        .await
    }

    async fn run<T: Send + 'static>(
        &self,
        operation: impl FnOnce(&Place) -> io::Result<T> + Send + 'static,
    ) -> Option<T> {
        let place = self.place.clone()?;
        self.spool.run(move || operation(&place)).await
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let Ok(runtime) = tokio::runtime::Handle::try_current() else {
            return;
        };

        // Discarding may wait for the disk. It has a task of its own, because a timeout that
        // cancelled it would drop the place on a thread of the runtime.
        let spool = Arc::clone(&self.spool);
        let place = self.place.take();
        let discard = runtime.spawn(async move { spool.on_thread(move || drop(place)).await });

        let spool = Arc::clone(&self.spool);
        let reservation = self.reservation.take();
        runtime.spawn(async move {
            if timeout(OPERATION_TIMEOUT, discard).await.is_err() {
                spool.rest(&io::ErrorKind::TimedOut.into());
            }
            drop(reservation);
        });
    }
}

impl Place {
    fn start(&self) -> u64 {
        self.index * FILE_PART_BYTES
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        durable_fs::discard_range(&self.file, self.start(), FILE_PART_BYTES);
        let mut slots = self.spool.slots.lock();
        slots.free.insert(self.index);
        if slots.free.len() as u64 == slots.count {
            *slots = Slots::default();
        }
    }
}

fn is_resting(failed_at: Option<Instant>) -> bool {
    failed_at.is_some_and(|failed_at| failed_at.elapsed() < REST_AFTER_FAILURE)
}

fn checksum(bytes: &[u8]) -> u64 {
    crc_fast::checksum(CrcAlgorithm::Crc32Iscsi, bytes)
}

#[cfg(test)]
pub(super) mod tests {
    use minca_record::files::CHUNK_SIZE;
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};
    use testkit::eventually;
    use testkit::small_disk::SmallDisk;

    use super::*;
    use crate::accounts::{Claimant, FileMemory};
    use crate::config::WorkerConfig;
    use crate::scheduling::PayerId;

    const CLAIMANT: Claimant = Claimant {
        payer: PayerId(1),
        is_personal: true,
        is_free: false,
    };

    pub(in crate::files) async fn take_slot(spool: &Arc<Spool>) -> Option<Slot> {
        take_slot_of(spool, &FileMemory::for_downloads(1)).await
    }

    async fn take_slot_of(spool: &Arc<Spool>, share: &FileMemory) -> Option<Slot> {
        spool.take_slot(share.reserve(CLAIMANT, 1, || ())).await
    }

    #[tokio::test]
    async fn each_part_reads_back_its_own_chunks_and_the_last_takes_the_file_with_it() {
        let folder = tempfile::tempdir().unwrap();
        let spool = Spool::new(folder.path().into(), 0);
        let mut random = StdRng::seed_from_u64(1);
        let mut parts: Vec<(Slot, BTreeMap<u64, Vec<u8>>)> = Vec::new();

        for _ in 0..1_000 {
            let index = random.random_range(..6_usize);
            match (parts.get_mut(index), random.random_range(0..6)) {
                (None, _) => parts.push((take_slot(&spool).await.unwrap(), BTreeMap::new())),
                (Some(_), 0) => drop(parts.swap_remove(index)),
                (Some((slot, chunks)), 1) => {
                    let read = slot.read().await.unwrap();
                    assert!(read == *chunks);
                }
                (Some((slot, chunks)), _) => {
                    let offset = random.random_range(..20_u64) * CHUNK_SIZE;
                    let pieces = vec![vec![random.random(); 300], vec![random.random(); 20]];
                    chunks.insert(offset, pieces.concat());
                    assert!(slot.write(offset, pieces).await);
                }
            }
            assert_eq!(folder.path().read_dir().unwrap().count(), 0);
        }

        parts.clear();
        eventually!(spool.slots.lock().file.is_none());
    }

    #[tokio::test]
    async fn a_disk_that_hangs_fails_a_write_and_the_spool_rests() {
        let folder = tempfile::tempdir().unwrap();
        let spool = Spool::new(folder.path().into(), 0);
        let slot = take_slot(&spool).await.unwrap();

        let threads = spool.operations.acquire_many(MAX_OPERATIONS as u32).await;
        tokio::time::pause();
        assert!(!slot.write(0, vec![vec![1; 100]]).await);

        drop(threads);
        assert!(take_slot(&spool).await.is_none());
    }

    #[tokio::test]
    async fn no_part_waits_for_a_full_share_of_a_disk_that_hangs() {
        for notices in ["write", "read", "discard"] {
            let folder = tempfile::tempdir().unwrap();
            let spool = Spool::new(folder.path().into(), 0);
            let share = FileMemory::for_downloads(1);
            let mut slot = take_slot_of(&spool, &share).await;

            let _threads = spool.operations.acquire_many(MAX_OPERATIONS as u32).await;
            tokio::time::pause();
            let early = timeout(2 * OPERATION_TIMEOUT, take_slot_of(&spool, &share));
            let notice = async {
                match (notices, &slot) {
                    ("write", Some(slot)) => assert!(!slot.write(0, vec![vec![1]]).await),
                    ("read", Some(slot)) => assert_eq!(slot.read().await, None),
                    _ => slot = None,
                }
            };
            let (early, ()) = tokio::join!(biased; early, notice);
            assert!(matches!(early, Ok(None)), "{notices}");

            let late = timeout(Duration::ZERO, take_slot_of(&spool, &share)).await;
            assert!(matches!(late, Ok(None)), "{notices}");
            tokio::time::resume();
        }
    }

    /// Otherwise the payer would wait again once the rest is over.
    #[tokio::test]
    async fn a_disk_that_hangs_does_not_keep_a_dropped_slots_share() {
        let folder = tempfile::tempdir().unwrap();
        let spool = Spool::new(folder.path().into(), 0);
        let share = FileMemory::for_downloads(1);
        let slot = take_slot_of(&spool, &share).await.unwrap();

        let threads = spool.operations.acquire_many(MAX_OPERATIONS as u32).await;
        tokio::time::pause();
        drop(slot);
        let freed = timeout(2 * OPERATION_TIMEOUT, share.reserve(CLAIMANT, 1, || ())).await;
        assert!(matches!(freed, Ok(Some(_))));

        tokio::time::resume();
        drop(threads);
        eventually!(spool.slots.lock().file.is_none());
    }

    #[tokio::test]
    #[ignore = "needs root"]
    async fn no_write_leaves_less_than_15_percent_of_a_shared_volume_free_as_root() {
        const MIB: usize = 1 << 20;
        let percent = WorkerConfig::default().spool_free_percent;
        for seed in 0..12 {
            let mut random = StdRng::seed_from_u64(seed);
            let folder = tempfile::tempdir().unwrap();
            let disk = SmallDisk::mount(folder.path().join("disk"), 60);
            let volume = File::open(disk.outside_path()).unwrap();
            let free = || durable_fs::room_beyond_percent(&volume, 0) as usize;

            // Up to four workers take all the slots that they can, before any of them writes.
            let mut parts = Vec::new();
            for _ in 0..=seed % 4 {
                let spool = Spool::new(disk.outside_path(), percent);
                while let Some(slot) = take_slot(&spool).await {
                    parts.push((slot, 0));
                }
            }
            let other_data = vec![1; random.random_range(..3_usize) * 15 * MIB];
            std::fs::write(disk.outside_path().join("other"), other_data).unwrap();

            let mut finished = Vec::new();
            while !parts.is_empty() {
                let index = random.random_range(..parts.len());
                let (slot, offset) = &mut parts[index];
                let is_kept = slot.write(*offset, vec![vec![1; MIB]]).await;
                *offset += MIB as u64;
                assert!(free() >= 9 * MIB, "seed {seed}");
                assert!(is_kept || free() < 16 * MIB, "seed {seed}");
                if !is_kept || *offset == FILE_PART_BYTES {
                    // The part keeps its bytes, as if the bucket were slow.
                    finished.push(parts.swap_remove(index));
                }
            }
        }
    }

    #[tokio::test]
    async fn a_changed_chunk_is_not_returned_and_the_spool_rests() {
        let folder = tempfile::tempdir().unwrap();
        let spool = Spool::new(folder.path().into(), 0);
        let slot = take_slot(&spool).await.unwrap();
        assert!(slot.write(0, vec![vec![1; 100]]).await);

        let file = spool.slots.lock().file.clone().unwrap();
        file.write_all_at(&[0], 50).unwrap();

        assert_eq!(slot.read().await, None);
        assert!(take_slot(&spool).await.is_none());
    }
}
