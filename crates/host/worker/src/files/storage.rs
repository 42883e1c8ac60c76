//! The store, the bucket and the cache, as uploads and downloads share them.

use std::sync::Arc;

use backup::HostBucket;
use store::Store;

use super::cache::FileCache;
use crate::config::WorkerConfig;
use crate::scheduling::{FairSemaphore, PayerIndex, Permit, Submitter};

/// Where the files of all spaces are recorded and kept.
pub(crate) struct FileStorage {
    store: Arc<Store>,
    bucket: HostBucket,
    cache: FileCache,
    store_turns: FairSemaphore,
}

impl FileStorage {
    pub(crate) fn new(
        store: Arc<Store>,
        bucket: HostBucket,
        index: PayerIndex,
        config: &WorkerConfig,
    ) -> FileStorage {
        FileStorage {
            store,
            bucket,
            cache: FileCache::new(config.file_cache_bytes),
            store_turns: FairSemaphore::new(config.max_concurrent_bulk_reads, index),
        }
    }

    pub(super) fn store(&self) -> &Store {
        &self.store
    }

    pub(super) fn bucket(&self) -> &HostBucket {
        &self.bucket
    }

    pub(super) fn cache(&self) -> &FileCache {
        &self.cache
    }

    /// Waits for a turn to use a store connection. Every request and every small upload takes a few
    /// statements, and a burst of them must not delay commits or other tenants' files.
    pub(super) async fn store_turn(&self, from: Submitter) -> Permit {
        self.store_turns.acquire(from, 1).await
    }
}
