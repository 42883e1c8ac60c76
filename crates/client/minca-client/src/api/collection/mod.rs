//! [`Collection`], which reads and writes records as an app's serde type.
//!
//! An app's code never runs while the space is locked. A write therefore reads the record, computes
//! the new body, and stores it only if the record is still the same. Otherwise it starts again.

mod changes;
mod item;
mod keys;
mod lost_edit;
mod query;

use std::marker::PhantomData;
use std::sync::Arc;
use std::{fmt, io};

use minca_record::did::Did;
use minca_record::json::Value;
use minca_record::record_key::{is_shared_key, owner_part};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::handle::SpaceHandle;
use crate::model::typed::{EncodeError, from_body, merge_edit, to_body};
use crate::replica::{Edit, Record, Replica, Write, WriteError, derived_key};
use crate::reports::{Result, Unfit};
use crate::storage::files::SealedFile;
pub use changes::{Change, Changes};
pub use item::{Item, Link};
pub use lost_edit::LostEdit;
pub use query::{Cursor, Page, Query};

/// The records of one collection as the serde type `T`, from [`SpaceHandle::collection`]. Clones
/// are cheap.
///
/// An edit keeps the record's links, its tags and the members that `T` does not know. An edit that
/// changes nothing writes nothing. A [`SealedFile`] anywhere in `T` is attached for as long as the
/// value contains it.
///
/// Each sync version derives another key for one name or `onePer` identity. These *twins* stand for
/// one record: a call with either key reads or writes the one that counts, so [`Item::key`] can
/// differ from the argument. If devices have created both, the later sync version's counts, as in
/// Minca's app. The other is a [`LostEdit`] on the device that wrote it. Queries omit it, but
/// [`SpaceHandle::record`] still reads it.
///
/// # Errors
/// Every call can return a [local failure](SpaceHandle). The *write errors* are:
///
/// - [`ClientError::Encode`](crate::ClientError::Encode) if the value cannot be stored exactly.
/// - [`ClientError::Unfit`](crate::ClientError::Unfit) if the existing record cannot be read as
///   `T`. [`SpaceHandle::edit`] can replace such a record.
/// - The errors of [`SpaceHandle::write`].
pub struct Collection<T> {
    space: SpaceHandle,
    name: Arc<str>,
    keeps_history: bool,
    value_type: PhantomData<fn() -> T>,
}

impl SpaceHandle {
    /// Returns a collection whose records are read and written as `T`. The app chooses the name,
    /// such as `app.note`. A collection needs no definition.
    pub fn collection<T>(&self, name: &str) -> Collection<T> {
        Collection {
            space: self.clone(),
            name: name.into(),
            keeps_history: false,
            value_type: PhantomData,
        }
    }
}

impl<T> Collection<T> {
    /// Returns the collection's space.
    pub fn space(&self) -> &SpaceHandle {
        &self.space
    }

    /// Retains the versions that this handle writes, and this library's later edits of them, for
    /// [`history`](Collection::history). **Nothing erases a retained version or its files, not even
    /// a delete.**
    #[must_use]
    pub fn with_history(mut self) -> Collection<T> {
        self.keeps_history = true;
        self
    }

    /// Derives this account's key for any `name`, such as `"settings"`. All its devices get a
    /// key of the same record.
    ///
    /// # Errors
    /// [`WriteError::FirstKeyMissing`] until a sync brings the space's first key.
    pub fn own_key(&self, name: &str) -> Result<String> {
        let account = self
            .space
            .inspect(|replica| replica.device().account().did())?;
        self.key_of(&account, name)
    }

    /// Derives the [`own_key`](Collection::own_key) of any account. Only that account can create
    /// the record.
    ///
    /// # Errors
    /// The errors of `own_key`.
    pub fn key_of(&self, account: &Did, name: &str) -> Result<String> {
        Ok(self
            .space
            .inspect(|replica| keys::owned(replica, &self.name, account, name))??)
    }

    /// Derives the key that all members share for `name`. The collection's definition must have a
    /// `onePer` rule with one field, and the record must be created with `name` in that field
    /// (02 §7.3).
    ///
    /// # Errors
    /// [`WriteError::NoSharedKeys`] without such a rule, or the errors of
    /// [`own_key`](Collection::own_key).
    pub fn shared_key(&self, name: &str) -> Result<String> {
        Ok(self
            .space
            .inspect(|replica| keys::shared(replica, &self.name, name))??)
    }

    /// Deletes a record and its files on every device, even if it is [`Unfit`]. Returns whether it
    /// existed.
    ///
    /// # Errors
    /// The errors of [`SpaceHandle::write`].
    pub fn delete(&self, key: &str) -> Result<bool> {
        self.space.change(|replica, now| {
            let record = self.record_in(replica, key);
            if let Some(record) = &record {
                replica.delete_with_twins(&record.key, now)?;
            }
            Ok(record.is_some())
        })
    }

    fn record(&self, key: &str) -> Result<Option<Record>> {
        self.space.inspect(|replica| self.record_in(replica, key))
    }

    fn record_in(&self, replica: &Replica, key: &str) -> Option<Record> {
        replica
            .record(&replica.live_key(&self.name, key))
            .filter(|record| record.collection == *self.name)
    }

    /// Writes `edit` if the record that it applies to is still `base`. Otherwise returns `None`.
    fn write_if_current(
        &self,
        key: Option<&str>,
        base: Option<&Record>,
        mut edit: Edit,
    ) -> Result<Option<Record>> {
        if self.keeps_history {
            edit = edit.retain(true);
        }
        self.space.change(|replica, now| {
            let current = key.and_then(|key| self.record_in(replica, key));
            if current.map(|record| record.id) != base.map(|record| record.id) {
                return Ok(None);
            }
            let key = key.map(|key| replica.live_key(&self.name, key));
            let write = edit
                .clone()
                .into_write(replica, &self.name, key.as_deref())?;
            // A `onePer` rule has arrived meanwhile.
            if write.key != key {
                return Ok(None);
            }
            let version = replica.write(write, now)?;
            replica
                .to_record(&version)
                .ok_or(WriteError::NoRecord)
                .map(Some)
        })
    }
}

impl<T: DeserializeOwned> Collection<T> {
    /// Returns the record at `key`, or `None` if it is unknown, deleted or in another collection.
    ///
    /// # Errors
    /// [`ClientError::Unfit`](crate::ClientError::Unfit) if the record cannot be read as `T`.
    pub fn get(&self, key: &str) -> Result<Option<Item<T>>> {
        Ok(self.record(key)?.map(Item::try_from).transpose()?)
    }

    /// Returns the retained earlier versions of a record, latest first, even if the record is
    /// deleted. Versions are retained by [`with_history`](Collection::with_history), or by a
    /// definition with `"history": "all"`.
    ///
    /// # Errors
    /// A local failure.
    pub fn history(&self, key: &str) -> Result<Vec<Result<Item<T>, Unfit>>> {
        let records = self.space.inspect(|replica| {
            replica.earlier_versions(&self.name, &replica.live_key(&self.name, key))
        })?;
        Ok(records.into_iter().map(Item::try_from).collect())
    }

    /// Returns the collection's [lost edits](LostEdit), oldest first. Call this after a single
    /// sync, or on [`Event::EditsLost`](crate::Event::EditsLost).
    ///
    /// # Errors
    /// A local failure.
    pub fn lost_edits(&self) -> Result<Vec<LostEdit<T>>> {
        LostEdit::list(&self.space, |name| *name == *self.name)
    }
}

impl<T: Serialize + DeserializeOwned> Collection<T> {
    /// Creates a record with a generated key. Under a `onePer` rule, this is a
    /// [`put`](Collection::put) at the key that the rule derives.
    ///
    /// # Errors
    /// The [write errors](Collection#errors).
    pub fn create(&self, value: &T) -> Result<Item<T>> {
        self.create_with_links(value, &[])
    }

    /// Like [`create`](Collection::create), and adds up to 32 links.
    ///
    /// # Errors
    /// The [write errors](Collection#errors).
    pub fn create_with_links(&self, value: &T, links: &[Link]) -> Result<Item<T>> {
        let body = to_body(value)?;
        let mut write = Write::new(&self.name, None, Some(body.clone()));
        write.links = links.iter().map(Value::from).collect();
        loop {
            let key = self
                .space
                .inspect(|replica| derived_key(replica, &write))??;
            if let Some(item) =
                self.try_write(key.as_deref(), &write.links, |_| Ok(body.clone()))?
            {
                return Ok(item);
            }
        }
    }

    /// Encrypts `content` as a file, and creates the record that `build` returns. The value must
    /// contain the file.
    ///
    /// # Errors
    /// [`WriteError::FileKeyMissing`] if the value lacks the file, the errors of
    /// [`SpaceHandle::add_file`], or the [write errors](Collection#errors). Neither the record nor
    /// the file is kept.
    pub fn create_with_file(
        &self,
        mut content: impl io::Read,
        build: impl FnOnce(SealedFile) -> T,
    ) -> Result<Item<T>> {
        self.space.with_new_file(&mut content, |file| {
            let value = build(file);
            if !SealedFile::all_in_body(&to_body(&value)?).contains(&file) {
                return Err(WriteError::FileKeyMissing(file.reference).into());
            }
            self.create(&value)
        })
    }

    /// Sets all fields of the record at `key`, and creates the record if necessary. A new key comes
    /// from [`own_key`](Collection::own_key) or [`shared_key`](Collection::shared_key).
    ///
    /// # Errors
    /// The [write errors](Collection#errors).
    pub fn put(&self, key: &str, value: &T) -> Result<Item<T>> {
        self.write(key, |_| Ok(to_body(value)?))
    }

    /// Changes a record, atomically on this device. If another task or a sync changes the record
    /// meanwhile, `change` runs again on the new value. It may use the space, but must not write
    /// this record.
    ///
    /// # Errors
    /// [`WriteError::NoRecord`], or the [write errors](Collection#errors).
    pub fn update(&self, key: &str, mut change: impl FnMut(&mut T)) -> Result<Item<T>> {
        self.write(key, |value| {
            let mut value = value.ok_or(WriteError::NoRecord)?;
            change(&mut value);
            Ok(to_body(&value)?)
        })
    }

    /// Like [`update`](Collection::update), but starts from `T::default()` if the record does not
    /// exist.
    ///
    /// # Errors
    /// The [write errors](Collection#errors).
    pub fn upsert(&self, key: &str, mut change: impl FnMut(&mut T)) -> Result<Item<T>>
    where
        T: Default,
    {
        self.write(key, |value| {
            let mut value = value.unwrap_or_default();
            change(&mut value);
            Ok(to_body(&value)?)
        })
    }

    /// Like [`update`](Collection::update), for the record's links.
    ///
    /// # Errors
    /// The errors of `update`.
    pub fn update_links(
        &self,
        key: &str,
        mut change: impl FnMut(&mut Vec<Link>),
    ) -> Result<Item<T>> {
        loop {
            let base = self.record(key)?.ok_or(WriteError::NoRecord)?;
            let item = Item::try_from(base.clone())?;
            let mut links = item.links.clone();
            change(&mut links);
            if links == item.links {
                return Ok(item);
            }
            let edit = Edit::new().links(links.iter().map(Value::from));
            if let Some(record) = self.write_if_current(Some(key), Some(&base), edit)? {
                return Ok(record.try_into()?);
            }
        }
    }

    fn write(
        &self,
        key: &str,
        mut change: impl FnMut(Option<T>) -> Result<Value>,
    ) -> Result<Item<T>> {
        if owner_part(key).is_none() && !is_shared_key(key) {
            return Err(WriteError::NotAKey.into());
        }
        loop {
            if let Some(item) = self.try_write(Some(key), &[], &mut change)? {
                return Ok(item);
            }
        }
    }

    /// Makes one attempt to write the value that `change` returns. Returns `None` if the record
    /// changed meanwhile.
    fn try_write(
        &self,
        key: Option<&str>,
        added_links: &[Value],
        change: impl FnOnce(Option<T>) -> Result<Value>,
    ) -> Result<Option<Item<T>>> {
        let base = key.map(|key| self.record(key)).transpose()?.flatten();
        let edit = if let Some(base) = &base {
            let value: T = item::read_value(base)?;
            let stored = base.body.as_value().ok_or(WriteError::ContentUnavailable)?;
            let before = to_body(&value)?;
            let body = merge_edit::<T>(stored, &before, &change(Some(value))?)?;
            let mut links = base.links.clone();
            links.extend(
                added_links
                    .iter()
                    .filter(|link| !base.links.contains(link))
                    .cloned(),
            );
            if body == *stored && links == base.links {
                return Ok(Some(base.clone().try_into()?));
            }
            replace_body(base, body).links(links)
        } else {
            let body = change(None)?;
            from_body::<T>(&body).map_err(|_| EncodeError::NotReadBack)?;
            Edit::from(body).links(added_links.to_vec())
        };
        let written = self.write_if_current(key, base.as_ref(), edit)?;
        Ok(written.map(Item::try_from).transpose()?)
    }
}

/// Returns the edit that sets `body`, and detaches the files that the app has removed from it.
fn replace_body(base: &Record, body: Value) -> Edit {
    let mut edit = Edit::new();
    for file in &base.files {
        if SealedFile::find_in_body(&body, &[file.reference]).is_empty() {
            edit = edit.detach(file.reference);
        }
    }
    edit.body(body)
}

impl<T> Clone for Collection<T> {
    fn clone(&self) -> Collection<T> {
        Collection {
            space: self.space.clone(),
            name: Arc::clone(&self.name),
            ..*self
        }
    }
}

impl<T> fmt::Debug for Collection<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Collection")
            .field("name", &self.name)
            .finish_non_exhaustive()
    }
}
