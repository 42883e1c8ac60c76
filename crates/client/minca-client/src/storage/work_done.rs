//! Counts the work of this process, for displays of progress.

use std::sync::atomic::{AtomicU64, Ordering};

pub(crate) static STORED_VERSIONS: Counter = Counter(AtomicU64::new(0));
pub(crate) static CONFIRMED_VERSIONS: Counter = Counter(AtomicU64::new(0));
pub(crate) static STORED_BYTES: Counter = Counter(AtomicU64::new(0));
pub(crate) static READ_BYTES: Counter = Counter(AtomicU64::new(0));

pub(crate) struct Counter(AtomicU64);

impl Counter {
    pub(crate) fn add(&self, amount: usize) {
        self.0.fetch_add(amount as u64, Ordering::Relaxed);
    }

    fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// What all clients of this process have done since its start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct WorkDone {
    /// The versions that were received or written.
    pub stored_versions: u64,
    /// The confirmations that hosts have given for this device's versions.
    pub confirmed_versions: u64,
    /// The bytes of files that were downloaded or added.
    pub stored_bytes: u64,
    /// The bytes of files that were read, as for an upload.
    pub read_bytes: u64,
}

impl WorkDone {
    /// Returns the current counts. This takes no lock, so any thread can call it during a long call.
    pub fn now() -> WorkDone {
        WorkDone {
            stored_versions: STORED_VERSIONS.get(),
            confirmed_versions: CONFIRMED_VERSIONS.get(),
            stored_bytes: STORED_BYTES.get(),
            read_bytes: READ_BYTES.get(),
        }
    }
}
