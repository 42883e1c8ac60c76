//! [`Changes`], the stream of the changes to one collection.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures::{Stream, StreamExt};
use serde::de::DeserializeOwned;

use super::Collection;
use super::item::Item;
use crate::reports::{Result, Unfit, Unread, Watcher};

/// A change to a collection, by anyone including this app.
#[derive(Clone, Debug, PartialEq)]
pub enum Change<T> {
    /// Any record may have changed, so run the app's query again. This is a stream's first item. It
    /// also follows a change of members, roles or keys, and replaces the unread changes of more
    /// than 4,096 records.
    Reload,
    /// A record was created or edited.
    Written(Item<T>),
    /// The record with this key no longer exists.
    Deleted(String),
    /// A record was created or edited, and cannot be read as `T`.
    Unfit(Unfit),
}

/// A [`Stream`] of the changes to one collection, from [`Collection::changes`]. It never ends, and
/// keeps the client open.
///
/// Each change has the record's state at the time of reading, so a slow reader skips intermediate
/// versions but misses no record. Records come in no particular order, and a state may be reported
/// twice.
pub struct Changes<T> {
    collection: Collection<T>,
    watcher: Arc<Watcher>,
}

impl<T: DeserializeOwned> Collection<T> {
    /// Returns a stream of the collection's changes, which starts with [`Change::Reload`].
    pub fn changes(&self) -> Changes<T> {
        let watchers = self.space.parts().spaces.subscribers().watchers();
        Changes {
            collection: self.clone(),
            watcher: watchers.watch(self.space.id(), Arc::clone(&self.name)),
        }
    }
}

impl<T: DeserializeOwned> Changes<T> {
    /// Waits for the next change. This is cancel-safe, so it can be a branch of `tokio::select!`.
    /// [`Change::Reload`] follows a local failure.
    pub async fn next(&mut self) -> Option<Result<Change<T>>> {
        StreamExt::next(self).await
    }

    fn read(&self, key: String) -> Result<Change<T>> {
        // A record that has lost to its twin leaves the collection.
        let record = self
            .collection
            .record(&key)?
            .filter(|record| record.key == key);
        Ok(match record.map(Item::try_from) {
            Some(Ok(item)) => Change::Written(item),
            Some(Err(unfit)) => Change::Unfit(unfit),
            None => Change::Deleted(key),
        })
    }
}

impl<T: DeserializeOwned> Stream for Changes<T> {
    type Item = Result<Change<T>>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let change = match ready!(self.watcher.poll_unread(context)) {
            Unread::All => Ok(Change::Reload),
            Unread::Key(key) => self.read(key).inspect_err(|_| self.watcher.mark_all()),
        };
        Poll::Ready(Some(change))
    }
}

impl<T> fmt::Debug for Changes<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Changes").finish_non_exhaustive()
    }
}
