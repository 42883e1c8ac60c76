//! [`LostEdit`], the report that one of this device's writes has lost to a concurrent one.

use serde::de::DeserializeOwned;

use super::{Collection, Item, Unfit};
use crate::api::Result;
use crate::replica::Record;
use crate::space::OpenedBody;

/// An edit or a delete by this device that a concurrent version has replaced, from [`Collection::lost_edits`].
///
/// The device keeps it, with its files, until the app calls [`restore`](LostEdit::restore) or
/// [`dismiss`](LostEdit::dismiss), or until the record's current version repeats it or descends from it.
/// [`Collection::get`] returns the winner.
#[derive(Debug)]
pub struct LostEdit<T> {
    collection: Collection<T>,
    record: Record,
}

impl<T: DeserializeOwned> LostEdit<T> {
    pub(super) fn new(collection: Collection<T>, record: Record) -> LostEdit<T> {
        LostEdit { collection, record }
    }

    /// Returns the record's key.
    pub fn key(&self) -> &str {
        &self.record.key
    }

    /// Returns what this device wrote, or `None` if it deleted the record.
    ///
    /// # Errors
    /// [`Unfit`] if the device wrote it with another type.
    pub fn item(&self) -> Result<Option<Item<T>>, Unfit> {
        if self.record.body == OpenedBody::Deleted {
            return Ok(None);
        }
        self.record.clone().try_into().map(Some)
    }

    /// Writes the edit or the delete again. **This replaces the winner's whole body, links and files.** To combine
    /// both versions, call [`Collection::update`] and then [`dismiss`](LostEdit::dismiss).
    ///
    /// # Errors
    /// [`WriteError::NoRecord`](crate::error::WriteError::NoRecord) if the edit is no longer kept, or the errors of
    /// [`SpaceHandle::write`](crate::SpaceHandle::write), after which it stays kept.
    pub fn restore(self) -> Result<()> {
        let space = &self.collection.space;
        space.change(|replica, now| replica.restore_lost_edit(self.key(), self.record.id, now))
    }

    /// Erases the edit, and those of its files that no record references.
    ///
    /// # Errors
    /// A local failure.
    pub fn dismiss(self) -> Result<()> {
        let space = &self.collection.space;
        space.change(|replica, _| Ok(replica.dismiss_lost_edit(self.record.id)?))
    }
}
