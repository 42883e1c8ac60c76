//! Names the other processes that hold SQLite's locks. Only Linux lists them.
//!
//! Asking with `fcntl` would need a descriptor of the locked file, and closing that descriptor
//! would release this process's own locks.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use super::files::companion;
use super::{DATABASE_FILE, LOCK_FILE};

/// The bytes of the WAL's index that a transaction locks. See <https://sqlite.org/walformat.html>.
pub(super) const WRITE_LOCK: RangeInclusive<u64> = 120..=120;
pub(super) const READ_LOCKS: RangeInclusive<u64> = 123..=127;

/// A transaction is long if each of these looks finds it.
const LOOKS: u32 = 10;
const LOOK_INTERVAL: Duration = Duration::from_millis(100);

/// A transaction that another process keeps open.
pub struct LongTransaction {
    /// The process, in words.
    pub process: String,
    /// A write stops the host's writes at once. A read keeps the WAL from being emptied.
    pub is_write: bool,
}

/// Finds a process other than the host that keeps a transaction of the SQLite database in `folder`
/// open. Takes a second if there is one.
pub async fn find_long_transaction(folder: &Path) -> Option<LongTransaction> {
    let index = companion(&folder.join(DATABASE_FILE), "-shm");
    let host = other_holders(&folder.join(LOCK_FILE), &(0..=u64::MAX));
    // A writer also holds a read lock.
    let mut readers = &other_holders(&index, &READ_LOCKS) - &host;
    for _ in 0..LOOKS {
        readers.first()?;
        tokio::time::sleep(LOOK_INTERVAL).await;
        readers = &readers & &other_holders(&index, &READ_LOCKS);
    }
    let writers = &readers & &other_holders(&index, &WRITE_LOCK);
    Some(LongTransaction {
        process: describe(*writers.first().or(readers.first())?),
        is_write: !writers.is_empty(),
    })
}

/// Names another process that holds one of the `locks` of `database`.
pub(super) fn find_holder(database: &Path, locks: &RangeInclusive<u64>) -> Option<String> {
    let holders = other_holders(&companion(database, "-shm"), locks);
    holders.first().copied().map(describe)
}

fn describe(pid: u32) -> String {
    match std::fs::read_to_string(format!("/proc/{pid}/comm")) {
        Ok(name) => format!("process {pid} ({})", name.trim_end().escape_debug()),
        Err(_) => format!("process {pid}"),
    }
}

/// The other processes that lock any of the `bytes` of `file`.
fn other_holders(file: &Path, bytes: &RangeInclusive<u64>) -> BTreeSet<u32> {
    let (Ok(file), Ok(locks)) = (file.metadata(), std::fs::read_to_string("/proc/locks")) else {
        return BTreeSet::new();
    };
    let holders = locks
        .lines()
        .filter_map(|line| parse_holder(line, file.ino(), bytes));
    holders.filter(|pid| *pid != std::process::id()).collect()
}

/// Parses a line like `1: POSIX ADVISORY READ 77 08:01:4242 124 124`. A waiter's line has one more
/// field. The device is ignored, because btrfs and overlayfs show another one here than in `stat`.
fn parse_holder(line: &str, inode: u64, bytes: &RangeInclusive<u64>) -> Option<u32> {
    let fields: Vec<&str> = line.split_whitespace().collect();
    let [_, _, _, _, pid, file, first, last] = fields[..] else {
        return None;
    };
    let is_same_file = file.rsplit(':').next()?.parse() == Ok(inode);
    let first: u64 = first.parse().ok()?;
    // The last byte may be `EOF`.
    let last: u64 = last.parse().unwrap_or(u64::MAX);
    let overlaps = first <= *bytes.end() && last >= *bytes.start();
    pid.parse().ok().filter(|_| is_same_file && overlaps)
}
