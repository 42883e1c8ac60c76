//! Returns freed memory to the operating system.
//!
//! No budget counts freed pages. mimalloc purges them only after thousands of allocations, whatever
//! its purge delay, so peers with large buffers can make it keep several times the message budget
//! (decision 0059).

use std::time::Duration;

/// The shortest and the longest pause between two checks of the resident size.
const MIN_PAUSE: Duration = Duration::from_millis(50);
const MAX_PAUSE: Duration = Duration::from_secs(1);
/// The fastest that the resident size is assumed to grow, in bytes per millisecond. The next check
/// comes when growth at this rate would reach half of the limit: after 128 ms if 1 GiB is left.
const MAX_GROWTH_PER_MILLI: u64 = 8 << 20;

/// Purges freed pages whenever more than half of `memory_limit` bytes is resident. Below that,
/// reusing them saves a page fault for each page of an upload.
///
/// It runs on a thread until the process exits, because it must continue while the runtime is
/// overloaded.
pub(super) fn start_purging(memory_limit: u64) -> std::io::Result<()> {
    let purge = move || {
        loop {
            let resident = resident_bytes().unwrap_or(u64::MAX);
            let room = (memory_limit / 2).saturating_sub(resident);
            if room == 0 {
                mimalloc::collect(true);
            }
            let pause = Duration::from_millis(room / MAX_GROWTH_PER_MILLI);
            #[expect(
                clippy::disallowed_methods,
                reason = "the thread is not part of a runtime"
            )]
            std::thread::sleep(pause.clamp(MIN_PAUSE, MAX_PAUSE));
        }
    };
    let thread = std::thread::Builder::new().name("purge".to_owned());
    thread.spawn(purge).map(drop)
}

/// The process's resident size. `None` on a system without `/proc`.
fn resident_bytes() -> Option<u64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let line = status
        .lines()
        .find_map(|line| line.strip_prefix("VmRSS:"))?;
    let kib: u64 = line.trim_end_matches("kB").trim().parse().ok()?;
    Some(kib << 10)
}
