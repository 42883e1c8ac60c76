//! Counts a host's allocations. The benchmark's own binary then serves as the host.

use std::alloc::System;
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use stats_alloc::{INSTRUMENTED_SYSTEM, StatsAlloc};

/// Names the file in which such a host keeps its count.
pub(crate) const VARIABLE: &str = "BENCH_ALLOCATIONS_FILE";

/// SQLite's own allocations are not included.
#[global_allocator]
static ALLOCATOR: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

/// Runs as `holdfast` if [`VARIABLE`] is set.
#[allow(clippy::disallowed_methods, reason = "a thread outside the runtime")]
pub(crate) fn run_as_host() -> Option<ExitCode> {
    let file = std::env::var_os(VARIABLE)?;
    let next = Path::new(&file).with_extension("next");
    std::thread::spawn(move || {
        loop {
            let stats = ALLOCATOR.stats();
            std::fs::write(&next, (stats.allocations + stats.reallocations).to_string()).unwrap();
            std::fs::rename(&next, &file).unwrap();
            std::thread::sleep(Duration::from_millis(20));
        }
    });
    Some(holdfast::main())
}

/// The allocations and reallocations so far.
pub(crate) fn read(file: &Path) -> f64 {
    std::fs::read_to_string(file).unwrap().parse().unwrap()
}
