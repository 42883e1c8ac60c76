//! Returns freed memory to the operating system.
//!
//! No budget counts freed pages. mimalloc purges them only after thousands of allocations, whatever
//! its purge delay, so peers with large buffers can make it keep several times the message budget
//! (docs/decisions/0059-resident-size.md).

use std::time::Duration;

/// How long freed pages stay resident. A busy host reuses most of them sooner, and so avoids the
/// page faults of purging at once.
const PURGE_INTERVAL: Duration = Duration::from_millis(50);

/// Purges freed pages until the process exits. That takes a thread, because it must continue while
/// the runtime is overloaded.
pub(super) fn start_purging() -> std::io::Result<()> {
    let purge = || {
        loop {
            std::thread::sleep(PURGE_INTERVAL);
            mimalloc::collect(true);
        }
    };
    let thread = std::thread::Builder::new().name("purge".to_owned());
    thread.spawn(purge).map(drop)
}
