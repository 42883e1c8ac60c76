//! A device's identity as a writer in one space: its store writer id (05 §16.2), and the device key
//! that must no longer sign there (02 §4.10).

use std::fs;
use std::path::{Path, PathBuf};

use minca_record::did::Did;
use minca_record::hex;
use minca_record::json::{Object, Value};

use super::StorageError;
use super::registry::parse_object;
use crate::model::identity::randomness::{SystemRandomness, random_bytes};
use durable_fs::{create_folder_if_missing, ignore_not_found, write_atomic};

/// The persistent writer state of one space.
#[derive(Debug)]
pub(crate) struct WriterState {
    path: PathBuf,
    /// Present from the creation of the space's store until its deliberate removal.
    id: Option<String>,
    retired: Option<String>,
}

impl WriterState {
    /// Loads the state. If the file is damaged, `device` counts as retired.
    pub(crate) fn load(path: PathBuf, device: Did) -> Result<WriterState, StorageError> {
        let bytes = ignore_not_found(fs::read(&path)).map_err(StorageError::at(&path))?;
        let damaged = || Object::from([("retired", device.to_string())]);
        let object = bytes.map(|bytes| parse_object(&bytes).unwrap_or_else(damaged));
        let field = |name| Some(object.as_ref()?.str_member(name)?.to_owned());
        Ok(WriterState {
            id: field("id").filter(|id| hex::is_hex(id, 32)),
            retired: field("retired"),
            path,
        })
    }

    /// Returns the store writer id in the file at `path`, if that is readable and has one.
    pub(crate) fn read_id(path: &Path) -> Option<String> {
        let object = parse_object(&fs::read(path).ok()?)?;
        Some(object.str_member("id")?.to_owned())
    }

    pub(crate) fn into_id(self) -> Option<String> {
        self.id
    }

    /// Returns the store writer id, generating one if necessary.
    pub(crate) fn ensure_id(&mut self) -> Result<String, StorageError> {
        if let Some(id) = &self.id {
            return Ok(id.clone());
        }
        let id = new_id()?;
        self.save(Some(id.clone()), self.retired.clone())?;
        Ok(id)
    }

    /// Returns whether `device` must no longer write in the space.
    pub(crate) fn is_retired(&self, device: Did) -> bool {
        self.retired == Some(device.to_string())
    }

    /// Retires a key that a copy of this device has used. That copy also has the store writer id,
    /// which is therefore replaced.
    pub(crate) fn retire(&mut self, device: Did) -> Result<(), StorageError> {
        if self.is_retired(device) {
            Ok(())
        } else {
            self.save(Some(new_id()?), Some(device.to_string()))
        }
    }

    /// Records that the store is gone, and retires `author` if the store had versions by it.
    pub(crate) fn release(&mut self, author: Option<Did>) -> Result<(), StorageError> {
        let author = author.map(|did| did.to_string());
        self.save(None, author.or_else(|| self.retired.clone()))
    }

    fn save(&mut self, id: Option<String>, retired: Option<String>) -> Result<(), StorageError> {
        if (&id, &retired) == (&self.id, &self.retired) {
            return Ok(());
        }
        let fields = [("id", &id), ("retired", &retired)].into_iter();
        let fields =
            fields.filter_map(|(name, value)| Some((name, Value::from(value.as_deref()?))));
        let object: Object = fields.collect();
        let created = self.path.parent().map_or(Ok(()), create_folder_if_missing);
        created
            .and_then(|()| write_atomic(&self.path, &object.canonical(), 0o600))
            .map_err(StorageError::at(&self.path))?;
        (self.id, self.retired) = (id, retired);
        Ok(())
    }
}

fn new_id() -> Result<String, StorageError> {
    Ok(hex::encode(&random_bytes::<16>(&mut SystemRandomness)?))
}
