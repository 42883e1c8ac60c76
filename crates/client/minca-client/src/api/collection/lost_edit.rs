//! [`LostEdit`], content that readers do not see and that this device keeps for the user.

use std::marker::PhantomData;

use minca_record::files::FileRef;
use minca_record::version::Version;
use serde::de::DeserializeOwned;

use super::item::Item;
use crate::api::handle::SpaceHandle;
use crate::model::space::OpenedBody;
use crate::replica::{LossCause, Record, Replica, RestoreRisk, signing_key};
use crate::reports::{Result, Unfit};

/// An edit or a delete that readers do not see, from
/// [`Collection::lost_edits`](super::Collection::lost_edits). Its [cause](LostEdit::cause) tells
/// whether an app may resolve it without the user.
///
/// The device keeps it, with its files, until the app calls [`restore`](LostEdit::restore) or
/// [`dismiss`](LostEdit::dismiss), or until the record has that content again.
/// [Hidden](LossCause::Hidden) content is also erased once the record has any content again.
/// Only those two calls erase an [imported](LossCause::Imported) edit.
#[derive(Debug)]
pub struct LostEdit<T = serde_json::Value> {
    space: SpaceHandle,
    record: Record,
    cause: LossCause,
    risk: Option<RestoreRisk>,
    device_key: String,
    missing_files: Vec<FileRef>,
    item_type: PhantomData<fn() -> T>,
}

impl SpaceHandle {
    /// Returns the [lost edits](LostEdit) of all collections, oldest first. [`LostEdit::record`]
    /// has their content.
    ///
    /// # Errors
    /// A local failure.
    pub fn lost_edits(&self) -> Result<Vec<LostEdit>> {
        LostEdit::list(self, |_| true)
    }

    /// Returns this device's writes that another account or device has replaced, and the contents
    /// that a [restore](LostEdit::restore) has replaced, oldest first. They need no decision.
    ///
    /// The device keeps one for each record, with its files, for 30 days or until the account
    /// deletes the record. Beyond about 64 MiB of bodies or 1 GiB of files, it erases the oldest.
    ///
    /// # Errors
    /// A local failure.
    pub fn replaced_edits(&self) -> Result<Vec<LostEdit>> {
        self.inspect(|replica| {
            let risk = Some(RestoreRisk::NewerWork);
            let versions = replica.replaced_edits().into_iter();
            let edits = versions.filter_map(|version| {
                LostEdit::new(self, replica, &version, LossCause::Replaced, risk)
            });
            edits.collect()
        })
    }
}

impl<T: DeserializeOwned> LostEdit<T> {
    /// Returns the lost edits of the collections that `is_wanted` selects.
    pub(super) fn list(
        space: &SpaceHandle,
        is_wanted: impl Fn(&str) -> bool,
    ) -> Result<Vec<LostEdit<T>>> {
        space.inspect(|replica| {
            let versions = replica.lost_edits().into_iter();
            let versions = versions.filter(|version| is_wanted(version.collection()));
            let edits = versions.filter_map(|version| {
                let cause = replica.loss_cause(&version);
                LostEdit::new(
                    space,
                    replica,
                    &version,
                    cause,
                    replica.restore_risk(&version),
                )
            });
            edits.collect()
        })
    }

    fn new(
        space: &SpaceHandle,
        replica: &Replica,
        version: &Version,
        cause: LossCause,
        risk: Option<RestoreRisk>,
    ) -> Option<LostEdit<T>> {
        Some(LostEdit {
            space: space.clone(),
            record: replica.to_record(version)?,
            cause,
            risk,
            device_key: signing_key(version),
            missing_files: replica.missing_files(version),
            item_type: PhantomData,
        })
    }

    /// Returns why readers do not see the edit.
    pub fn cause(&self) -> LossCause {
        self.cause
    }

    /// Returns why the user should look at the edit before restoring it, as of the time when it was
    /// listed. **Skip such an edit when you restore edits in bulk or automatically.** An app can
    /// still merge it into the record.
    pub fn risk(&self) -> Option<RestoreRisk> {
        self.risk
    }

    /// Returns the DID of the device key that signed the edit.
    pub fn device_key(&self) -> &str {
        &self.device_key
    }

    /// Returns the attached files that this device lacks. After a restore, they are readable only
    /// if a host or another device still has them.
    pub fn missing_files(&self) -> &[FileRef] {
        &self.missing_files
    }

    /// Returns the edit without a type, with its author and time. A delete has the body
    /// [`OpenedBody::Deleted`].
    pub fn record(&self) -> &Record {
        &self.record
    }

    /// Returns the record's key.
    pub fn key(&self) -> &str {
        &self.record.key
    }

    /// Returns the content, or `None` for a delete.
    ///
    /// # Errors
    /// [`Unfit`] if it was written with another type.
    pub fn item(&self) -> Result<Option<Item<T>>, Unfit> {
        if self.record.body == OpenedBody::Deleted {
            return Ok(None);
        }
        self.record.clone().try_into().map(Some)
    }

    /// Writes the edit or the delete again, with this account as its author. **This replaces the
    /// record's whole body, links and files**, which become a
    /// [replaced edit](SpaceHandle::replaced_edits). To combine both versions, call
    /// [`Collection::update`](super::Collection::update) and then [`dismiss`](LostEdit::dismiss). A
    /// device whose key was revoked first takes a new key.
    ///
    /// # Errors
    /// [`WriteError::NoRecord`](crate::error::WriteError::NoRecord) if the edit is no longer kept,
    /// or the errors of [`SpaceHandle::write`](crate::SpaceHandle::write), after which it stays
    /// kept.
    pub fn restore(self) -> Result<()> {
        self.space.replace_revoked_key()?;
        // A rescue could restore other edits that the caller has listed.
        self.space.change_without_rescue(|replica, now| {
            replica.restore_lost_edit(self.key(), self.record.id, now)
        })
    }

    /// Erases the edit, and those of its files that no record references.
    ///
    /// # Errors
    /// A local failure.
    pub fn dismiss(self) -> Result<()> {
        let replica = self.space.replica()?;
        replica.write(|replica| replica.dismiss_lost_edit(self.record.id))
    }
}
