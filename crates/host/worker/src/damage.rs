//! Reports of damaged rows and files, which ordinary reads send to the repair job.

use std::sync::Arc;

use jobs::Queue;
use limits::{KeyedRateLimiter, Quota};
use minca_record::content_id::ContentId;
use minca_record::files::FileId;
use parking_lot::Mutex;
use tokio::time::Instant;

/// Suspected damage to a space. The repair job confirms the damage before it changes anything.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Damage {
    /// Rows are missing, although the space's counters or sums include them.
    MissingRows,
    /// Rows failed their checksums, or could not be decoded.
    CorruptRows,
    /// A stored file could not be read from the bucket, or a peer asks for a file that may have
    /// reappeared there.
    File(FileId),
    /// An earlier check found the file missing or damaged, and the second check of the file is now
    /// due.
    LostFile(FileId),
}

/// The queue of the repair job.
pub(crate) type DamageQueue = Queue<(ContentId, Damage)>;

/// What a download needs to have the repair job check a file.
pub(crate) struct RepairHandle {
    pub(crate) queue: DamageQueue,
    pub(crate) lookups: FileLookups,
}

/// How many unsuccessful searches of the bucket for a lost file each space may cause per minute. A
/// search counts as one, plus one for every [`LOOKUP_BYTES`] that it read.
const LOOKUPS_PER_MINUTE: u64 = 30;
const LOOKUP_BYTES: u64 = 8 << 20;
const MAX_TRACKED_SPACES: usize = 4_096;

/// Limits, per space, how often peers' requests can make the repair job search the bucket for a
/// lost file without success. Clones share the limits.
#[derive(Clone)]
pub(crate) struct FileLookups {
    budgets: Arc<Mutex<KeyedRateLimiter<ContentId>>>,
    epoch: Instant,
}

impl Default for FileLookups {
    fn default() -> FileLookups {
        let budgets =
            KeyedRateLimiter::new(Quota::per_minute(LOOKUPS_PER_MINUTE), MAX_TRACKED_SPACES);
        FileLookups {
            budgets: Arc::new(Mutex::new(budgets)),
            epoch: Instant::now(),
        }
    }
}

impl FileLookups {
    pub(crate) fn is_allowed(&self, space: &ContentId) -> bool {
        self.budgets.lock().free_at(space) <= self.now()
    }

    /// Records a lookup that read `bytes` and found no intact copy.
    pub(crate) fn charge(&self, space: ContentId, bytes: u64) {
        self.budgets
            .lock()
            .charge(space, 1 + bytes / LOOKUP_BYTES, self.now());
    }

    fn now(&self) -> u64 {
        self.epoch
            .elapsed()
            .as_millis()
            .try_into()
            .unwrap_or(u64::MAX)
    }
}
