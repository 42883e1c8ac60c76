//! The threads and the memory that concurrent scrubs share.

use std::sync::Arc;

use minca_record::files::CHUNK_SIZE;
use store::KeptSpace;
use tokio::sync::{Mutex, MutexGuard, Semaphore, SemaphorePermit};
use tokio::task::JoinHandle;

use crate::files::SCAN_RANGE_BYTES;

/// A space is large if it exceeds either limit. The memory of its scrub grows with both numbers.
const SMALL_SPACE_RECORD_BYTES: u64 = 4 << 20;
const SMALL_SPACE_FILE_REFS: u64 = 10_000;

/// The chunks of files that may be in flight. They amount to one request for a large file.
const CHUNKS_IN_FLIGHT: u32 = (SCAN_RANGE_BYTES / CHUNK_SIZE) as u32;

/// Bounds the total use of threads and memory by the scrubbers that
/// [share](super::Scrubber::sharing) it. Large spaces take turns, and so do large files.
#[derive(Debug)]
pub struct ScrubResources {
    threads: Arc<Semaphore>,
    chunks: Semaphore,
    large_space: Mutex<()>,
}

impl ScrubResources {
    /// Creates resources with `threads` validation threads, and at least one.
    pub fn new(threads: usize) -> Arc<ScrubResources> {
        Arc::new(ScrubResources {
            threads: Arc::new(Semaphore::new(threads.max(1))),
            chunks: Semaphore::new(CHUNKS_IN_FLIGHT as usize),
            large_space: Mutex::new(()),
        })
    }

    /// Waits for a free validation thread, and starts `work` on it.
    pub(super) async fn spawn<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> JoinHandle<T> {
        let permit = Arc::clone(&self.threads).acquire_owned().await;
        tokio::task::spawn_blocking(move || {
            let _permit = permit;
            work()
        })
    }

    /// Waits until a file of `size` bytes may be read. The caller holds the result while it reads.
    pub(super) async fn admit_file(&self, size: u64) -> Option<SemaphorePermit<'_>> {
        let chunks = size.div_ceil(CHUNK_SIZE).clamp(1, CHUNKS_IN_FLIGHT.into()) as u32;
        self.chunks.acquire_many(chunks).await.ok()
    }

    /// Waits for the space's turn if the space is large. Returns `None` at once if it is small.
    pub(super) async fn admit_space(&self, row: &KeptSpace) -> Option<MutexGuard<'_, ()>> {
        if row.record_bytes <= SMALL_SPACE_RECORD_BYTES && row.file_refs <= SMALL_SPACE_FILE_REFS {
            return None;
        }
        Some(self.large_space.lock().await)
    }
}
