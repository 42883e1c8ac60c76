//! The worker's memory budgets for uploads and downloads.

use engine::{Metric, SizeClass};
use minca_record::files::CHUNK_SIZE;
use rows::FILE_PART_BYTES;

use crate::accounts::{FileMemory, Reservation};
use crate::metrics::WorkerMetrics;
use crate::scheduling::{FairSemaphore, PayerId, PayerIndex, Permit, Submitter};

/// The approximate memory of a request to the bucket, without its data. Every reservation includes
/// it, so a budget also bounds the number of requests for tiny files.
const REQUEST_BYTES: usize = 32 << 10;

/// The most memory that one read of an unbuffered download takes: a chunk and a chunk list, or a
/// chunk and its frames.
const UNBUFFERED_READ_BYTES: usize = 2 * CHUNK_SIZE as usize;

/// Even the smallest budget allows this many unbuffered reads at once.
const MIN_UNBUFFERED_READS: usize = 4;

/// Limits the memory of the file parts that are being uploaded. A part waits for memory before it
/// is requested from a peer.
pub(crate) struct UploadBudget {
    single_chunk: FileMemory,
    multi_chunk: FileMemory,
    metrics: WorkerMetrics,
}

impl UploadBudget {
    /// Keeps an eighth of `bytes` for files of one chunk. A small budget keeps less, so that it
    /// holds two whole parts, but never less than one chunk.
    pub(crate) fn new(bytes: usize, metrics: &WorkerMetrics) -> UploadBudget {
        let two_parts = 2 * FILE_PART_BYTES as usize;
        let multi_chunk = (bytes - bytes / 8).max(bytes.min(two_parts));
        let single_chunk = (bytes - multi_chunk).max(CHUNK_SIZE as usize);

        // Half of each pool is kept for first parts, so a few payers cannot block the others.
        UploadBudget {
            single_chunk: FileMemory::new(single_chunk, single_chunk / 2),
            multi_chunk: FileMemory::new(multi_chunk, multi_chunk / 2),
            metrics: metrics.clone(),
        }
    }

    /// Waits for the memory of a part of `bytes` bytes. A wait counts as a limit hit.
    pub(crate) async fn reserve(
        &self,
        payer: PayerId,
        class: SizeClass,
        bytes: usize,
    ) -> Option<Reservation> {
        let memory = match class {
            SizeClass::SingleChunk => &self.single_chunk,
            SizeClass::MultiChunk => &self.multi_chunk,
        };
        let on_wait = || self.metrics.count(Metric::Limited("upload_memory"));
        memory
            .reserve(payer, bytes.max(REQUEST_BYTES), on_wait)
            .await
    }

    /// Waits until a part of a file of several chunks is waiting for memory.
    pub(crate) async fn contended(&self) {
        self.multi_chunk.contended().await;
    }
}

/// Limits the memory of downloads, without making one wait for another's socket.
///
/// A *buffered* download reserves memory for as long as its peer takes. An *unbuffered* one got
/// none, so it holds file data only while it reads and encodes one batch.
pub(crate) struct DownloadBudget {
    buffers: FileMemory,
    unbuffered_reads: FairSemaphore,
    metrics: WorkerMetrics,
}

impl DownloadBudget {
    /// Keeps a quarter of `bytes` for the reads of unbuffered downloads.
    pub(crate) fn new(bytes: usize, index: PayerIndex, metrics: &WorkerMetrics) -> DownloadBudget {
        let reads = (bytes / 4 / UNBUFFERED_READ_BYTES).max(MIN_UNBUFFERED_READS);
        let buffers = bytes.saturating_sub(reads * UNBUFFERED_READ_BYTES);
        DownloadBudget {
            buffers: FileMemory::new(buffers, buffers),
            unbuffered_reads: FairSemaphore::new(reads, index),
            metrics: metrics.clone(),
        }
    }

    /// Reserves the `bytes` that a buffered download holds. A refusal counts as a limit hit.
    pub(super) fn try_reserve(&self, payer: PayerId, bytes: usize) -> Option<Reservation> {
        let reservation = self.buffers.try_reserve(payer, bytes + REQUEST_BYTES);
        if reservation.is_none() {
            self.metrics.count(Metric::Limited("download_memory"));
        }
        reservation
    }

    /// Waits for the turn of an unbuffered download to read one batch.
    pub(super) async fn start_read(&self, from: Submitter) -> Permit {
        self.unbuffered_reads.acquire(from, 1).await
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use instrumentation::Registry;

    use super::*;

    /// Reserves `bytes` for one payer after another, until one has to wait.
    fn fill(budget: &UploadBudget, class: SizeClass, bytes: u64) -> Vec<Reservation> {
        let reserve = |payer| budget.reserve(PayerId(payer), class, bytes as usize);
        (0..)
            .map_while(|payer| reserve(payer).now_or_never().flatten())
            .collect()
    }

    #[test]
    fn large_parts_leave_memory_for_small_files_and_a_wait_is_counted() {
        for (mib, parts, chunks) in [(10, 2, 1), (11, 2, 4), (128, 22, 64)] {
            let metrics = WorkerMetrics::register(&Registry::new()).unwrap();
            let budget = UploadBudget::new(mib << 20, &metrics);

            let large = fill(&budget, SizeClass::MultiChunk, FILE_PART_BYTES);
            let small = fill(&budget, SizeClass::SingleChunk, CHUNK_SIZE);

            assert_eq!((large.len(), small.len()), (parts, chunks));
            let waits = metrics.limit_hits.with_label_values(&["upload_memory"]);
            assert_eq!(waits.get(), 2);
        }
    }
}
