//! Reads many files in batches, so that the latencies of their requests overlap. A batch is either
//! several files that together fit in [`SCAN_RANGE_BYTES`], or one file.

use futures::TryFuture;
use futures::future::{TryJoinAll, try_join_all};

use super::SCAN_RANGE_BYTES;

/// The most files in a batch.
pub(crate) const BATCH_FILES: usize = 8;

/// Removes the first batch from `files`, and calls `read` for its files concurrently. The results
/// are in the order of `files`. `size` returns the number of bytes that `read` reads of a file.
pub(crate) fn read_batch<'a, F, R: TryFuture>(
    files: &mut &'a [F],
    size: impl Fn(&F) -> u64,
    read: impl Fn(&'a F) -> R,
) -> TryJoinAll<R> {
    let mut bytes = 0u64;
    let small = files.iter().take(BATCH_FILES).take_while(|file| {
        bytes = bytes.saturating_add(size(file));
        bytes <= SCAN_RANGE_BYTES
    });
    let (batch, rest) = files.split_at(small.count().max(1).min(files.len()));
    *files = rest;
    try_join_all(batch.iter().map(read))
}
