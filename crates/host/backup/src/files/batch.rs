//! Reads many files in batches, so that the latencies of their requests overlap. A batch is either
//! several small files or one large file.

use futures::TryFuture;
use futures::future::{TryJoinAll, try_join_all};

/// The most files in a batch.
pub(crate) const BATCH_FILES: usize = 8;

/// The size limit of a small file. A full batch is smaller than
/// [`SCAN_RANGE_BYTES`](super::SCAN_RANGE_BYTES), the range in which a large file is read.
pub(crate) const SMALL_FILE_BYTES: u64 = 1 << 20;

/// Removes the first batch from `files`, and calls `read` for its files concurrently. The results
/// are in the order of `files`. `size` returns the number of bytes that `read` reads of a file.
pub(crate) fn read_batch<'a, F, R: TryFuture>(
    files: &mut &'a [F],
    size: impl Fn(&F) -> u64,
    read: impl Fn(&'a F) -> R,
) -> TryJoinAll<R> {
    let candidates = files.iter().take(BATCH_FILES);
    let small = candidates.take_while(|file| size(file) <= SMALL_FILE_BYTES);
    let (batch, rest) = files.split_at(small.count().max(1).min(files.len()));
    *files = rest;
    try_join_all(batch.iter().map(read))
}
