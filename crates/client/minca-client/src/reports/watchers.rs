//! Tracks the record keys that each [`Changes`](crate::Changes) stream has yet to read.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};

use futures::task::AtomicWaker;
use minca_record::content_id::ContentId;
use parking_lot::Mutex;

/// The most keys that a stream remembers. A key has at most 128 bytes.
const MAX_UNREAD_KEYS: usize = 4096;

/// The watchers of one client. They outlive a replica that a failure closes.
#[derive(Default)]
pub(crate) struct Watchers {
    watchers: Mutex<Vec<Weak<Watcher>>>,
}

/// The unread changes of one stream.
pub(crate) struct Watcher {
    space: ContentId,
    collection: Arc<str>,
    /// `None` if any record may have changed.
    keys: Mutex<Option<BTreeSet<String>>>,
    reader: AtomicWaker,
}

/// What a stream must read next.
#[derive(Debug, PartialEq)]
pub(crate) enum Unread {
    All,
    Key(String),
}

impl Watchers {
    /// Adds a watcher for which everything is unread.
    pub(crate) fn watch(&self, space: ContentId, collection: Arc<str>) -> Arc<Watcher> {
        let watcher = Arc::new(Watcher {
            space,
            collection,
            keys: Mutex::new(None),
            reader: AtomicWaker::new(),
        });
        let mut watchers = self.watchers.lock();
        watchers.retain(|watcher| watcher.strong_count() > 0);
        watchers.push(Arc::downgrade(&watcher));
        watcher
    }

    /// Returns the watchers of a space.
    pub(crate) fn of(&self, space: ContentId) -> Vec<Arc<Watcher>> {
        let watchers = self.watchers.lock();
        let live = watchers.iter().filter_map(Weak::upgrade);
        live.filter(|watcher| watcher.space == space).collect()
    }
}

impl Watcher {
    pub(crate) fn mark_all(&self) {
        *self.keys.lock() = None;
        self.reader.wake();
    }

    pub(crate) fn mark(&self, collection: &str, key: &str) {
        if *self.collection != *collection {
            return;
        }
        let mut unread = self.keys.lock();
        if let Some(keys) = &mut *unread {
            keys.insert(key.to_owned());
        }
        unread.take_if(|keys| keys.len() > MAX_UNREAD_KEYS);
        drop(unread);
        self.reader.wake();
    }

    pub(crate) fn poll_unread(&self, context: &Context<'_>) -> Poll<Unread> {
        self.reader.register(context.waker());
        let mut unread = self.keys.lock();
        let Some(keys) = &mut *unread else {
            *unread = Some(BTreeSet::new());
            return Poll::Ready(Unread::All);
        };
        keys.pop_first()
            .map(Unread::Key)
            .map_or(Poll::Pending, Poll::Ready)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn too_many_unread_keys_become_one_reload() {
        let context = Context::from_waker(std::task::Waker::noop());
        let watcher = Watchers::default().watch(ContentId::from_digest([1; 32]), "app.note".into());
        assert_eq!(watcher.poll_unread(&context), Poll::Ready(Unread::All));
        for key in 0..MAX_UNREAD_KEYS + 2 {
            watcher.mark("app.note", &key.to_string());
        }
        assert_eq!(watcher.poll_unread(&context), Poll::Ready(Unread::All));
        assert_eq!(watcher.poll_unread(&context), Poll::Pending);
    }
}
