//! A parallel map for blocking file operations.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::{panic, thread};

const MAX_THREADS: usize = 8;
/// The minimum number of items for which starting threads is worthwhile.
const MIN_ITEMS: usize = 4;

/// Applies `function` to every item, and returns the results in order.
pub(super) fn map<T: Sync, R: Send>(items: &[T], function: impl Fn(&T) -> R + Sync) -> Vec<R> {
    if items.len() < MIN_ITEMS {
        return items.iter().map(function).collect();
    }
    let next = AtomicUsize::new(0);
    let work = || {
        let claim = || {
            let position = next.fetch_add(1, Ordering::Relaxed);
            Some((position, function(items.get(position)?)))
        };
        std::iter::from_fn(claim).collect::<Vec<_>>()
    };
    let threads = thread::available_parallelism().map_or(1, |count| count.get().min(MAX_THREADS));
    let mut results = thread::scope(|scope| {
        let workers: Vec<_> = (1..threads)
            .filter_map(|_| thread::Builder::new().spawn_scoped(scope, work).ok())
            .collect();
        let mut results = work();
        for worker in workers {
            results.extend(
                worker
                    .join()
                    .unwrap_or_else(|cause| panic::resume_unwind(cause)),
            );
        }
        results
    });
    results.sort_by_key(|(position, _)| *position);
    results.into_iter().map(|(_, result)| result).collect()
}
