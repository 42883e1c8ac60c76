//! Keeps the incomplete parts of uploads on disk.
//!
//! All parts share one file without a name, so the spool takes one descriptor, and vanishes with
//! its last part or with the process. Nothing is synced, because a device sends a lost part again.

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
use tokio::sync::Semaphore;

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
    /// Only blocking threads lock it.
    slots: Mutex<Slots>,
    failed_at: Mutex<Option<Instant>>,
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
    _reservation: Reservation,
}

impl Spool {
    pub(super) fn new(folder: PathBuf) -> Arc<Spool> {
        Arc::new(Spool {
            folder,
            slots: Mutex::default(),
            failed_at: Mutex::default(),
            operations: Arc::new(Semaphore::new(MAX_OPERATIONS)),
        })
    }

    /// Takes a slot, which keeps `reservation`. `None` if the disk is too full, or has failed.
    pub(super) async fn take_slot(self: &Arc<Self>, reservation: Reservation) -> Option<Slot> {
        let failed_at = *self.failed_at.lock();
        if failed_at.is_some_and(|at| at.elapsed() < REST_AFTER_FAILURE) {
            return None;
        }
        let spool = Arc::clone(self);
        self.run(move || spool.allocate(reservation)).await?
    }

    fn allocate(self: Arc<Self>, reservation: Reservation) -> io::Result<Option<Slot>> {
        let mut slots = self.slots.lock();
        let file = match &slots.file {
            Some(file) => Arc::clone(file),
            None => Arc::new(tempfile::tempfile_in(&self.folder)?),
        };

        // The database and the bucket may share the disk, so the spool takes at most half of the
        // space that it would otherwise have beyond their reserve.
        let written = file.metadata()?.blocks() * 512;
        let room = durable_fs::room_for_data(&file).saturating_add(written);
        let taken = slots.count - slots.free.len() as u64;
        if (taken + 1) * FILE_PART_BYTES > room / 2 {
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
            _reservation: reservation,
        };
        Ok(Some(Slot {
            place: Some(Arc::new(place)),
            spool: Arc::clone(&self),
        }))
    }

    /// Runs a disk operation. A failure or a timeout makes the spool rest.
    async fn run<T: Send + 'static>(
        &self,
        operation: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> Option<T> {
        let report = |error: &io::Error| {
            let previous = self.failed_at.lock().replace(Instant::now());
            if previous.is_none_or(|at| at.elapsed() >= REST_AFTER_FAILURE) {
                tracing::warn!(%error, "cannot use `files.spool-folder`, so uploads wait in memory");
            }
        };
        let outcome = tokio::time::timeout(OPERATION_TIMEOUT, self.on_thread(operation)).await;
        let outcome = outcome.unwrap_or_else(|_| Some(Err(io::ErrorKind::TimedOut.into())));
        outcome?.inspect_err(report).ok()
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
            let chunk = pieces.concat();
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
        // Discarding may wait for the disk.
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            let spool = Arc::clone(&self.spool);
            let place = self.place.take();
            runtime.spawn(async move { spool.on_thread(move || drop(place)).await });
        }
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

fn checksum(bytes: &[u8]) -> u64 {
    crc_fast::checksum(CrcAlgorithm::Crc32Iscsi, bytes)
}

#[cfg(test)]
pub(super) mod tests {
    use minca_record::files::CHUNK_SIZE;
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};
    use testkit::eventually;

    use super::*;
    use crate::accounts::{Claimant, FileMemory};
    use crate::scheduling::PayerId;

    pub(in crate::files) async fn take_slot(spool: &Arc<Spool>) -> Option<Slot> {
        let claimant = Claimant {
            payer: PayerId(1),
            is_personal: true,
            is_free: false,
        };
        let reservation = FileMemory::for_downloads(1).try_reserve(claimant, 1);
        spool.take_slot(reservation.unwrap()).await
    }

    #[tokio::test]
    async fn each_part_reads_back_its_own_chunks_and_the_last_takes_the_file_with_it() {
        let folder = tempfile::tempdir().unwrap();
        let spool = Spool::new(folder.path().into());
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
        let spool = Spool::new(folder.path().into());
        let slot = take_slot(&spool).await.unwrap();

        let threads = spool.operations.acquire_many(MAX_OPERATIONS as u32).await;
        tokio::time::pause();
        assert!(!slot.write(0, vec![vec![1; 100]]).await);

        drop(threads);
        assert!(take_slot(&spool).await.is_none());
    }

    #[tokio::test]
    async fn a_changed_chunk_is_not_returned_and_the_spool_rests() {
        let folder = tempfile::tempdir().unwrap();
        let spool = Spool::new(folder.path().into());
        let slot = take_slot(&spool).await.unwrap();
        assert!(slot.write(0, vec![vec![1; 100]]).await);

        let file = spool.slots.lock().file.clone().unwrap();
        file.write_all_at(&[0], 50).unwrap();

        assert_eq!(slot.read().await, None);
        assert!(take_slot(&spool).await.is_none());
    }
}
