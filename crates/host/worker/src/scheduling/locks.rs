//! Mutual exclusion per space.

use std::collections::HashMap;
use std::sync::Arc;

use minca_record::content_id::ContentId;
use tokio::sync::{Mutex, OwnedMutexGuard};

/// One fair lock per space, which excludes other tasks of this process. Other processes are
/// excluded by the shard's lease. Clones share the locks.
#[derive(Clone, Default)]
pub(crate) struct SpaceLocks(Arc<parking_lot::Mutex<HashMap<ContentId, Lock>>>);

type Lock = Arc<Mutex<()>>;

impl SpaceLocks {
    pub(crate) async fn lock(&self, space: ContentId) -> OwnedMutexGuard<()> {
        let lock = {
            let mut locks = self.0.lock();
            locks.retain(|_, lock| Arc::strong_count(lock) > 1);
            Arc::clone(locks.entry(space).or_default())
        };
        lock.lock_owned().await
    }
}
