//! Local writes on a [`Replica`]: creating, editing and deleting records.

use clock::UnixTime;
use minca_access::history;
use minca_access::{ChangeKeyError, EventError};
use minca_record::content_id::ContentId;
use minca_record::definition::DefinitionError;
use minca_record::files::{FileRef, MAX_FILES};
use minca_record::json::{Object, Value};
use minca_record::rules::RuleError;
use minca_record::version::{ShapeError, Version};
use thiserror::Error;

use super::{BodyError, Edit, Replica, SchemaViolation};
use crate::model::identity::randomness::RandomnessError;
use crate::model::space::{OpenedBody, SpaceError};
use crate::replica::protocol::gatekeeper::is_access_change;
use crate::replica::protocol::lost_edits;
use crate::storage::local_store::DatabaseError;

/// An error writing a version.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum WriteError {
    /// There is no record at this key.
    #[error("there is no record with this key")]
    NoRecord,
    /// The version would have an invalid collection, key, links or size.
    #[error(transparent)]
    Shape(#[from] ShapeError),
    /// Readers would not get the body back as it was written.
    #[error(transparent)]
    Body(#[from] BodyError),
    /// The body breaks the schema of its collection (02 §6.2).
    #[error(transparent)]
    Schema(#[from] SchemaViolation),
    /// The definition has a missing or invalid member, so it would impose no rules (02 §6.1).
    #[error("invalid collection definition: {0}")]
    InvalidDefinition(DefinitionError),
    /// The definition's schema is outside the protocol's subset of JSON Schema (02 §6.2).
    #[error("invalid collection definition: `schema{path}` is malformed or unsupported")]
    InvalidSchema {
        /// A JSON Pointer into the schema, such as `/properties/name/pattern`.
        path: String,
    },
    /// The collection has a contract, so other apps might not count the version (02 §6.1).
    #[error("the collection has a contract, which this client cannot evaluate")]
    Contract,
    /// The collection's rules are unknown, so readers might refuse the version. Sync to obtain the
    /// definition's key, or define the collection again.
    #[error("this device cannot read the collection's definition")]
    DefinitionUnreadable,
    /// The edit would have to keep a body or links that this device cannot read. Sync to obtain
    /// them, or name both the body and the links.
    #[error("this device cannot read the record, so the edit would lose a part of it")]
    ContentUnavailable,
    /// The body lacks the key of this attached file. Put the key in the body, or use
    /// [`Edit::detach`].
    #[error("the content lacks the key of an attached file, which would become unreadable")]
    FileKeyMissing(FileRef),
    /// The file to attach was erased, or belongs to another space. Add it again.
    #[error("the file to attach is not in this space")]
    NoFile(FileRef),
    /// The version lists more than 16 files. Peers would keep only the first 16 (02 §12).
    #[error("a record can have at most {MAX_FILES} files")]
    TooManyFiles,
    /// A record in another collection has this key. Keys are unique in a space (02 §4.1).
    #[error("the key belongs to a record in {collection:?}")]
    KeyInUse {
        /// The other collection.
        collection: String,
    },
    /// The account may not create a record at this key (02 §4.1).
    #[error(transparent)]
    Key(minca_record::version::VersionError),
    /// A copy of this device wrote with the same key, so another write could reuse a line position.
    /// A [`SpaceHandle`](crate::SpaceHandle) replaces the key itself, and never returns this error.
    #[error("a copy of this device wrote with the same key, so a new key is required")]
    DeviceKeyReused,
    /// The account may not make this access change (03 §4.5).
    #[error("access change refused: {0}")]
    ChangeRefused(history::Refusal),
    /// None of the account's roles grants the required command with these arguments (03 §4.5).
    #[error(
        "access change refused: no role of this account grants {command} with {}",
        String::from_utf8_lossy(&arguments.canonical())
    )]
    ChangeNotGranted {
        /// The command.
        command: &'static str,
        /// The arguments that the grant's policy is evaluated on.
        arguments: Object,
    },
    /// The version would not be a valid access change (03 §3.3).
    #[error("invalid access change: {0}")]
    InvalidChange(#[from] EventError),
    /// The account is not a member of the space.
    #[error("this account is not a member of the space")]
    NotMember,
    /// Every host of the space refuses this device for good, as after a removal. The next sync that
    /// a host admits ends this.
    #[error("every host of the space refuses this device, so the write could not be delivered")]
    AccessLost,
    /// None of the account's roles permits this write.
    #[error("no role of this account allows this write in {collection}")]
    NotGranted {
        /// The collection.
        collection: String,
    },
    /// The version would be withdrawn immediately. After a fork, the next sync replaces the key.
    /// After a revocation, recover the account in a new directory.
    #[error("this device's key can no longer write: it was revoked or its line has forked")]
    Withdrawn,
    /// The version breaks a rule of the definition in force (02 §7).
    #[error(transparent)]
    Rule(#[from] RuleError),
    /// The body lacks a field that `onePer` needs to derive the record key.
    #[error("the content lacks a field that the collection's `onePer` rule requires")]
    NoOnePerKey,
    /// A plain name was used as a record key (02 §4.1).
    #[error("a name is not a record key: derive one with `own_key` or `shared_key`")]
    NotAKey,
    /// The collection's definition does not derive keys from a single field (02 §4.1).
    #[error("a shared key requires a collection whose `onePer` rule lists exactly one field")]
    NoSharedKeys,
    /// The record key cannot be derived without the space's first key.
    #[error(
        "this device does not have the space's first key, which is required to derive `onePer` keys"
    )]
    FirstKeyMissing,
    /// The version's `seen` lists access changes that are not stored locally.
    #[error("the version refers to access changes that this device does not have")]
    SeenMissing,
    /// The body would be encrypted with a key that this device must change first (03 §9.3).
    /// Recover with [`change_key`](crate::replica::KeyWriter::change_key), or with a sync.
    #[error("a former member has the space's key, so the key must be changed before this write")]
    KeyChangeDue,
    /// The key change could not be built.
    #[error(transparent)]
    ChangeKey(#[from] ChangeKeyError),
    /// The body could not be encrypted.
    #[error(transparent)]
    Space(#[from] SpaceError),
    /// The random number generator failed.
    #[error(transparent)]
    Randomness(#[from] RandomnessError),
    /// The version could not be written to disk.
    #[error(transparent)]
    Database(#[from] DatabaseError),
}

/// The input to [`Replica::write`]: a complete version, which inherits nothing from the previous
/// one. Use an [`Edit`] to change a part of a record.
#[derive(Clone, Debug, Default)]
pub struct Write {
    /// The collection.
    pub collection: String,
    /// The record key, or `None` to generate one owned by the account.
    pub key: Option<String>,
    /// The plaintext body, or `None` to delete the record.
    pub body: Option<Value>,
    /// The record's links, as JSON.
    pub links: Vec<Value>,
    /// The entries of the `files` field, which is omitted if empty.
    pub files: Vec<Value>,
    /// The tags, if the collection has no definition. Otherwise its topics determine them (02 §8).
    pub tags: Vec<Value>,
    /// Keeps the version whole after it is superseded, even if no rule requires that.
    pub retain: bool,
    /// The access history heads to list as `seen`. Defaults to those that this device knows.
    pub seen: Option<Vec<ContentId>>,
}

impl Write {
    /// Creates a write without links, files or overrides.
    pub fn new(collection: &str, key: Option<String>, body: Option<Value>) -> Write {
        Write {
            collection: collection.to_owned(),
            key,
            body,
            ..Write::default()
        }
    }
}

impl Replica {
    /// Creates a record with a generated key, and attaches the files whose keys are in `body`. If
    /// the collection's `onePer` rule yields the key of an existing record, this edits that record.
    ///
    /// # Errors
    /// [`WriteError`] if the record is invalid, the account may not write it, or it cannot be
    /// stored.
    pub fn create(
        &mut self,
        collection: &str,
        body: Value,
        now: UnixTime,
    ) -> Result<Version, WriteError> {
        let write = Edit::from(body).into_write(self, collection, None)?;
        self.write(write, now)
    }

    /// Changes the parts of a record that `edit` names. The other parts come from the version that
    /// [`record`](Replica::record) returns. An edit with a body also recreates a deleted record.
    ///
    /// # Errors
    /// [`WriteError::NoRecord`] if `key` is unknown, [`WriteError::FileKeyMissing`] or
    /// [`WriteError::ContentUnavailable`] if a part would be lost, or the errors of
    /// [`write`](Replica::write).
    pub fn edit(
        &mut self,
        key: &str,
        edit: impl Into<Edit>,
        now: UnixTime,
    ) -> Result<Version, WriteError> {
        let current = self.store.current(key).ok_or(WriteError::NoRecord)?;
        let write = edit
            .into()
            .into_write(self, current.collection(), Some(key))?;
        self.write(write, now)
    }

    /// Deletes a record.
    ///
    /// # Errors
    /// [`WriteError::NoRecord`] if `key` is unknown, or the errors of [`write`](Replica::write).
    pub fn delete(&mut self, key: &str, now: UnixTime) -> Result<Version, WriteError> {
        let current = self.store.current(key).ok_or(WriteError::NoRecord)?;
        let write = Write::new(current.collection(), Some(key.to_owned()), None);
        self.write(write, now)
    }

    /// Sets the record at `key` to `body`, or deletes it for `None`. Writes nothing if the record
    /// already matches. A new body keeps the record's other parts, as an [`Edit`] does.
    ///
    /// # Errors
    /// The errors of [`edit`](Replica::edit), except that the record need not exist.
    pub fn write_if_changed(
        &mut self,
        collection: &str,
        key: &str,
        body: Option<Value>,
        now: UnixTime,
    ) -> Result<Option<Version>, WriteError> {
        let current = self
            .record(key)
            .filter(|record| record.collection == collection);
        let current = current.map(|record| record.body);
        let is_unchanged = match (&current, &body) {
            (None, None) => true,
            (Some(OpenedBody::Body(current)), Some(body)) => current == body,
            _ => false,
        };
        if is_unchanged {
            return Ok(None);
        }
        let write = match body {
            Some(body) => Edit::from(body).into_write(self, collection, Some(key))?,
            None => Write::new(collection, Some(key.to_owned()), None),
        };
        self.write(write, now).map(Some)
    }

    /// Writes a version. On return, the version and its line position are on disk. Peers receive it
    /// with the next sync.
    ///
    /// # Errors
    /// [`WriteError`], including when the account lacks permission. Nothing is written.
    pub fn write(&mut self, write: Write, now: UnixTime) -> Result<Version, WriteError> {
        let version = self.drafter().prepare(write, now)?;
        self.insert_own(version.clone())?;
        Ok(version)
    }

    /// Like [`create`](Replica::create) for each of `bodies`, with one disk sync. A refused record
    /// does not stop the others. `now` returns the time of each write.
    pub(crate) fn create_all(
        &mut self,
        collection: &str,
        bodies: &[Value],
        mut now: impl FnMut() -> UnixTime,
    ) -> Result<Vec<Result<Version, WriteError>>, WriteError> {
        let mut results = Vec::new();
        for body in bodies {
            let write = Edit::from(body.clone()).into_write(self, collection, None);
            let result = write.and_then(|write| self.drafter().prepare(write, now()));
            match &result {
                Ok(version) => self.stage_own(version.clone()),
                Err(WriteError::KeyChangeDue) if results.is_empty() => {
                    return Err(WriteError::KeyChangeDue);
                }
                Err(_) => {}
            }
            results.push(result);
        }
        self.commit_own()?;
        Ok(results)
    }

    /// Stores a version as this device's own, without validating it.
    ///
    /// # Errors
    /// [`DatabaseError`], after which the replica must be opened again.
    pub fn insert_own(&mut self, version: Version) -> Result<(), DatabaseError> {
        self.stage_own(version);
        self.commit_own()
    }

    pub(super) fn stage_own(&mut self, version: Version) {
        // Tests may insert unsigned versions, which must not enter the history.
        let change =
            is_access_change(&version).then(|| self.gatekeeper().check(version.object().clone()));
        if let Some(unsent) = self.unsent.as_mut().filter(|_| self.sync.has_peers()) {
            unsent.push(version.id());
        }
        lost_edits::stage(&mut self.store, self.sync.gatekeeper(), version, true);
        // A new key must not be used, or saved in the folder, unless its change is durable.
        if let Some(Ok(change)) = change
            && self.store.commit().is_ok()
        {
            self.gatekeeper().add_to_history(&change);
            self.key_writer().learn_keys();
        }
    }

    pub(super) fn commit_own(&mut self) -> Result<(), DatabaseError> {
        self.store.commit()?;
        self.sync.remove_freed_files(&mut self.store);
        Ok(())
    }
}
