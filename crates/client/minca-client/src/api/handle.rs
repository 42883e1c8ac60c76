//! [`SpaceHandle`], through which an app reads, writes and syncs one space.

use std::fmt;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use clock::UnixTime;
use minca_record::content_id::ContentId;
use minca_record::files::{FileRef, RECORD_CONTENT_SIZE};
use minca_record::json::{Object, Value};
use minca_record::version::Version;
use parking_lot::Mutex;

use crate::account::{SharedReplica, mirror_registry, nodes_to_dial};
use crate::api::components::Components;
use crate::folder::FolderError;
use crate::model::identity::randomness::SystemRandomness;
use crate::model::space::Space;
use crate::replica::{Action, Edit, MaintenanceEvent, Record, Replica, Write, WriteError, access};
use crate::reports::{ClientError, Notice, Result, SyncOutcome};
use crate::storage::files::{OpenError, SealedFile, chunks_for_range, content_length, seal_into};
use crate::sync::driver::SyncState;
use crate::sync::space::{FileRequest, Reduced, explain_failure, needs_download};

/// One space of a [`Client`](crate::Client). All handles of a space share one state, and keep the
/// client open.
///
/// Reads and writes use only the disk, and never wait for a host. A write is on disk when it
/// returns, and is sent at once if the space is connected.
///
/// Every call can fail with a *local failure*: [`ClientError::Folder`] if the account has left the
/// space or the space cannot be read, or an error of the database if the disk is full. The next
/// call tries again.
#[derive(Clone)]
pub struct SpaceHandle {
    id: ContentId,
    /// Fields are dropped in order, so the replica closes before the directory is unlocked.
    replica: Arc<Mutex<Arc<SharedReplica>>>,
    parts: Arc<Components>,
}

impl SpaceHandle {
    pub(super) fn open(id: ContentId, parts: Arc<Components>) -> Result<SpaceHandle> {
        let replica = Arc::new(parts.spaces.open(&parts.spaces.user_space(id)?)?);
        let replica = Arc::new(Mutex::new(replica));
        Ok(SpaceHandle { id, replica, parts })
    }

    pub(super) fn parts(&self) -> &Components {
        &self.parts
    }

    /// Returns the id by which [`Client::space`](crate::Client::space) and events name the space.
    pub fn id(&self) -> ContentId {
        self.id
    }

    /// Returns the space's name, visibility and constitution.
    ///
    /// # Errors
    /// A local failure.
    pub fn description(&self) -> Result<Space> {
        self.inspect(|replica| replica.space().clone())
    }

    /// Returns whether this account may perform `action`, by the access changes that this device
    /// has received. Use it to enable buttons. The answer is `false` if the record, member or role
    /// to act on does not exist.
    ///
    /// A permitted write can still fail because of its body or its collection's definition. Of a
    /// definition, this call considers only the rule `final`.
    ///
    /// # Errors
    /// [`ClientError::Write`] for a malformed name, [`ClientError::Leaving`], or a local failure.
    pub fn may(&self, action: Action<'_>) -> Result<bool> {
        match self.change(|replica, now| action.is_permitted(replica, now)) {
            Err(ClientError::Write(WriteError::AccessLost)) => Ok(false),
            result => result,
        }
    }

    /// Returns a collection's records, ordered by key. Deleted records are omitted. Generated keys
    /// do not follow the order of writing; sort by [`Record::created_at`] for that.
    ///
    /// # Errors
    /// A local failure.
    pub fn records(&self, collection: &str) -> Result<Vec<Record>> {
        self.inspect(|replica| replica.records(Some(collection)))
    }

    /// Returns the record at `key`, or `None` if it is unknown or deleted. Unlike a
    /// [`Collection`](crate::Collection), the untyped calls never go to the key's twin.
    ///
    /// # Errors
    /// A local failure.
    pub fn record(&self, key: &str) -> Result<Option<Record>> {
        self.inspect(|replica| replica.record(key))
    }

    /// Creates a record, and attaches the [added](SpaceHandle::add_file) files whose keys are in
    /// `body`. [`Version::key`] is the record's generated key.
    ///
    /// # Errors
    /// The errors of [`write`](SpaceHandle::write).
    pub fn create(&self, collection: &str, body: Value) -> Result<Version> {
        self.change(|replica, now| replica.create(collection, body.clone(), now))
    }

    /// Like [`create`](SpaceHandle::create) for each of `bodies`, with one disk sync, and returns
    /// each record's result. **This is no transaction**: a refused record does not stop the others,
    /// and a crash can keep some of them. Other calls on the space wait meanwhile, so import a
    /// large set in parts of about 1,000.
    ///
    /// # Errors
    /// [`ClientError::Leaving`], or a local failure.
    pub fn create_all(
        &self,
        collection: &str,
        bodies: &[Value],
    ) -> Result<Vec<Result<Version, WriteError>>> {
        self.change(|replica, _| {
            replica.create_all(collection, bodies, || self.parts.spaces.write_time())
        })
    }

    /// Changes the parts of a record that `edit` names. A [`Value`] replaces only the body, and
    /// keeps the record's files, links and tags.
    ///
    /// # Errors
    /// [`WriteError::NoRecord`], or the errors of [`write`](SpaceHandle::write).
    pub fn edit(&self, key: &str, edit: impl Into<Edit>) -> Result<Version> {
        let edit: Edit = edit.into();
        self.change(|replica, now| replica.edit(key, edit.clone(), now))
    }

    /// Deletes a record and its files, on every device.
    ///
    /// # Errors
    /// [`WriteError::NoRecord`], or the errors of [`write`](SpaceHandle::write).
    pub fn delete(&self, key: &str) -> Result<Version> {
        self.change(|replica, now| replica.delete(key, now))
    }

    /// Defines a collection's schema and rules for later writes (02 §6.1). A collection works
    /// without a definition.
    ///
    /// | Member of `definition` | Value |
    /// | --- | --- |
    /// | `name` (required) | The collection: two or more lower-case words joined by dots, such as `app.note` |
    /// | `version` (required) | A positive integer. It does not decide which definition applies |
    /// | `schema` (required) | A JSON Schema for the bodies. `{}` allows any body |
    /// | `title`, `description` | Strings to display |
    /// | `history` | `"all"` keeps every version's body. The default is `"latest"` |
    /// | `rules.final` | `true` forbids edits and deletes |
    /// | `rules.fixed` | A list of the fields that no edit may change |
    /// | `rules.onePer` | A list of what identifies a record: `"@author"`, `"link:ROLE"` or fields |
    ///
    /// A schema may use `type`, `const`, `enum`, `oneOf` with constants, `properties`, `required`,
    /// a boolean `additionalProperties`, `items`, `minItems`, `maxItems`, `minLength`, `maxLength`,
    /// `minimum`, `maximum`, `title` and `description`. Only the writer checks the schema, so
    /// readers must expect any body.
    ///
    /// ```json
    /// {"name": "app.vote", "version": 1, "schema": {"required": ["choice"]}, "rules": {"onePer": ["@author"]}}
    /// ```
    ///
    /// # Errors
    /// The errors of [`write`](SpaceHandle::write).
    pub fn define_collection(&self, definition: Object) -> Result<Version> {
        self.write(access::define_collection(definition))
    }

    /// Writes a whole version, such as a record with links and files, or a change from [`access`].
    /// To change part of a record, use [`edit`](SpaceHandle::edit). To take access away, use
    /// [`Members`](crate::Members), because this call does not download first.
    ///
    /// # Errors
    /// [`ClientError::Write`] if the version is invalid or the account may not write it,
    /// [`ClientError::Leaving`], or a local failure.
    pub fn write(&self, write: Write) -> Result<Version> {
        self.change(|replica, now| replica.write(write.clone(), now))
    }

    /// Encrypts and stores a file, for a version to reference. Keep this handle until that write,
    /// which otherwise fails with [`WriteError::NoFile`]. No other call waits while `content` is
    /// read.
    ///
    /// # Errors
    /// [`ClientError::AddFile`], or a local failure.
    pub fn add_file(&self, content: &mut dyn io::Read) -> Result<SealedFile> {
        let add = self.inspect(|replica| replica.sync().files().adder())?;
        seal_into(add, content, &mut SystemRandomness).map_err(ClientError::AddFile)
    }

    /// Creates a record with an attached file. The body has the fields `name` and `file`, and the
    /// latter contains the decryption key.
    ///
    /// # Errors
    /// The errors of [`add_file`](SpaceHandle::add_file) and [`write`](SpaceHandle::write).
    pub fn write_file(
        &self,
        collection: &str,
        name: &str,
        content: &mut dyn io::Read,
    ) -> Result<(Version, SealedFile)> {
        self.with_new_file(content, |file| {
            let body = Object::from([("name", Value::from(name)), ("file", file.to_body_json())]);
            Ok((self.create(collection, body.into())?, file))
        })
    }

    /// Adds a file for `write` to attach, and removes it if `write` fails.
    pub(super) fn with_new_file<T>(
        &self,
        content: &mut dyn io::Read,
        write: impl FnOnce(SealedFile) -> Result<T>,
    ) -> Result<T> {
        let shared = self.replica()?;
        let file = self.add_file(content)?;
        write(file).inspect_err(|_| {
            // If this fails, the file is removed when the space is next loaded.
            let _ = shared.write(|replica| {
                replica
                    .files_mut()
                    .remove_if_unreferenced(&file.reference.id)
                    .map_err(OpenError::from)
            });
        })
    }

    /// Returns the files that this version of a record references and has keys for.
    ///
    /// # Errors
    /// A local failure.
    pub fn attached_files(&self, record: &Record) -> Result<Vec<SealedFile>> {
        self.inspect(|replica| replica.files().attached_files(&record.id))
    }

    /// Returns the attached files that this device has not downloaded.
    ///
    /// # Errors
    /// A local failure.
    pub fn absent_files(&self) -> Result<Vec<FileRef>> {
        self.inspect(|replica| replica.files().absent_files())
    }

    /// Downloads and verifies an attached file, unless this device has it. After a failure or a
    /// cancellation, the next call resumes the download. The [`files`](crate::files) module has an
    /// example.
    ///
    /// A record can arrive before its file has reached a host. A client that syncs in the
    /// background therefore keeps asking the space's hosts until its
    /// [timeout](crate::Client::set_timeout). Any other client asks each host once.
    ///
    /// # Errors
    /// [`ClientError::FileUnavailable`], [`ClientError::FileLost`], [`ClientError::NoHost`],
    /// [`ClientError::Transfer`] if no record references the file or it cannot be stored, or a
    /// local failure.
    pub async fn download_file(&self, file: FileRef) -> Result<()> {
        self.download(file, None, |_| {}).await
    }

    async fn download(
        &self,
        file: FileRef,
        content: Option<&Range<u64>>,
        mut on_progress: impl FnMut(usize),
    ) -> Result<()> {
        if !self
            .replica()?
            .write(|replica| needs_download(replica, file))?
        {
            return Ok(());
        }
        if let Some(content) = content
            && self.missing_chunks(file, content)? == 0
        {
            return Ok(());
        }
        let chunks = content.map(|content| chunks_for_range(file.size, content));
        let request = FileRequest::Download(file, chunks.clone());
        let pending = self.parts.background.transfer(self.id, request);
        let result = match pending.wait(&mut on_progress).await {
            Some(result) => result,
            None => {
                Box::pin(
                    self.parts
                        .single
                        .download_file(self.id, file, chunks, on_progress),
                )
                .await
            }
        };
        result.or_else(|error| Err(self.inspect(|replica| explain_failure(replica, file, error))?))
    }

    /// Returns the number of chunks that this device lacks for a byte range of a file.
    ///
    /// # Errors
    /// [`ClientError::ReadFile`], or a local failure.
    pub fn missing_chunks(&self, file: FileRef, content: &Range<u64>) -> Result<u64> {
        self.replica()?.write(|replica| -> Result<u64, OpenError> {
            let files = replica.sync_mut().files_mut();
            let chunks = chunks_for_range(file.size, content);
            chunks
                .map(|index| Ok(u64::from(!files.has_chunk(&file.id, index)?)))
                .sum()
        })
    }

    /// Like [`download_file`](SpaceHandle::download_file) for a byte range. `on_progress` receives
    /// the number of chunks that have arrived. A background sync serves shorter ranges first, over
    /// its own connection.
    ///
    /// # Errors
    /// The errors of `download_file`.
    pub async fn download_range(
        &self,
        file: FileRef,
        content: &Range<u64>,
        on_progress: impl FnMut(usize),
    ) -> Result<()> {
        self.download(file, Some(content), on_progress).await
    }

    /// Exchanges records with one of the space's [hosts](SpaceHandle::hosts), and waits until it
    /// has `file`. Unlike a sync, this does not wait for other files. `on_progress` receives the
    /// number of chunks that the host has fetched.
    ///
    /// A background sync uses its own connection, and keeps trying until its
    /// [timeout](crate::Client::set_timeout).
    ///
    /// # Errors
    /// A sync error, [`ClientError::Transfer`] if the file's record is deleted or withdrawn, or a
    /// local failure.
    pub async fn upload_file(
        &self,
        file: FileRef,
        host: &str,
        mut on_progress: impl FnMut(usize),
    ) -> Result<()> {
        let request = FileRequest::Upload(file, host.to_owned());
        let pending = self.parts.background.transfer(self.id, request);
        match pending.wait(&mut on_progress).await {
            Some(result) => result,
            None => {
                Box::pin(
                    self.parts
                        .single
                        .upload_file(self.id, file, host, on_progress),
                )
                .await
            }
        }
    }

    /// Returns a file's whole content in memory, and downloads the file first if necessary.
    ///
    /// # Errors
    /// The errors of [`download_file`](SpaceHandle::download_file) and
    /// [`read_file`](SpaceHandle::read_file).
    pub async fn load_file(&self, file: &SealedFile) -> Result<Vec<u8>> {
        self.download_file(file.reference).await?;
        let mut content = Vec::new();
        self.read_file(
            file,
            &(0..content_length(file.reference.size)),
            &mut content,
        )?;
        Ok(content)
    }

    /// Decrypts a byte range of a [downloaded](SpaceHandle::download_file) file into `out`. Other
    /// calls on the space wait only for one chunk at a time, and never for `out`.
    ///
    /// # Errors
    /// [`ClientError::ReadFile`], possibly after part of the range was written, or a local failure.
    pub fn read_file(
        &self,
        file: &SealedFile,
        content: &Range<u64>,
        out: &mut dyn io::Write,
    ) -> Result<()> {
        let chunk_length = RECORD_CONTENT_SIZE as u64;
        let mut buffer: Vec<u8> = Vec::new();
        for index in chunks_for_range(file.reference.size, content) {
            let start = u64::from(index) * chunk_length;
            let part = content.start.max(start)..content.end.min(start + chunk_length);
            buffer.clear();
            self.replica()?
                .write(|replica| replica.files_mut().read_file(file, &part, &mut buffer))?;
            out.write_all(&buffer).map_err(OpenError::from)?;
        }
        Ok(())
    }

    /// Returns the node URLs of the hosts that the space syncs with.
    ///
    /// # Errors
    /// A local failure.
    pub fn hosts(&self) -> Result<Vec<String>> {
        let entry = self.parts.spaces.user_space(self.id)?;
        self.inspect(|replica| nodes_to_dial(&entry, replica))
    }

    /// Syncs the account's list of spaces, and then this space with each of its hosts.
    ///
    /// A sync succeeds once the host has the versions and files that this device had at the call,
    /// and the device has the host's versions. It does not wait for later writes. It also completes
    /// a pending join, changes the space key when that is due, shares it with new members, proves
    /// forks and closes expired links.
    ///
    /// # Errors
    /// [`SyncFailed`](crate::ClientError::SyncFailed) if the sync completed with none of the hosts,
    /// or a local failure. The lack of a host, and lost access without
    /// [undelivered writes](ClientError::UndeliveredWrites), appear only in the outcomes, whereas
    /// they fail [`until_synced`](SpaceHandle::until_synced).
    pub async fn sync(&self) -> Result<Vec<SyncOutcome>> {
        Box::pin(self.parts.syncer.sync(self.id, &[])).await
    }

    /// Returns once a host has the writes and files that the space had at the call.
    ///
    /// If the space syncs in the background, this waits for as long as the device is offline or the
    /// host refuses, so give it a timeout. Otherwise it [syncs](SpaceHandle::sync) once.
    ///
    /// # Errors
    /// A host's error if that single sync reaches none, or a local failure.
    pub async fn until_synced(&self) -> Result<()> {
        let revision = self.replica()?.revision();
        if self
            .parts
            .background
            .until_delivered(self.id, revision)
            .await
        {
            return Ok(());
        }
        Box::pin(self.parts.syncer.sync_with_any_host(self.id)).await
    }

    /// Returns the state of the space's background connection. Read it again after each
    /// [`Event`](crate::Event).
    pub fn sync_state(&self) -> SyncState {
        let revision = self.replica().map_or(0, |replica| replica.revision());
        self.parts.background.state(self.id, revision)
    }

    /// Returns the ids of this device's versions that too few hosts have confirmed.
    ///
    /// # Errors
    /// A local failure.
    pub fn unconfirmed_writes(&self) -> Result<Vec<ContentId>> {
        self.inspect(|replica| replica.unconfirmed_writes())
    }

    /// Exchanges versions with the data folder and the mirrors, without the network. Every sync
    /// does this, and so does dropping the space's last handle.
    ///
    /// # Errors
    /// [`ClientError::Folder`]. The writes stay in the state directory for the next attempt.
    pub fn sync_folder(&self) -> Result<()> {
        self.replica()?.write(Replica::sync_mirrors).map(drop)
    }

    /// Leaves the space: uploads this device's writes and the account's removal, deletes the local
    /// copy and keys, and has the account's other devices and hosts drop the space.
    ///
    /// This takes the path that [`ReduceOptions`](crate::ReduceOptions) describes. `force`
    /// overrides the obstacles, and drops the space even if no host confirms the removal. The
    /// space's lost edits are deleted with it. A repeated call succeeds, also after the future of
    /// an earlier one was dropped.
    ///
    /// # Errors
    /// [`ClientError::Obstructed`] or [`ClientError::DepartureUnconfirmed`]. The space is kept.
    pub async fn leave(&self, force: bool) -> Result<Reduced> {
        Box::pin(self.parts.reductions.leave(self.id, force)).await
    }

    /// Calls `read` with the space's replica, for [advanced use](crate::advanced). Other calls on
    /// the space wait meanwhile, so `read` must not use the client or its handles.
    ///
    /// # Errors
    /// A local failure.
    pub fn inspect<T>(&self, read: impl FnOnce(&Replica) -> T) -> Result<T> {
        self.replica()?.read(read)
    }

    /// Stops the present [undelivered writes](ClientError::UndeliveredWrites) from failing a sync,
    /// and returns their number. They stay on this device, and are sent if a host admits it again.
    ///
    /// # Errors
    /// A local failure.
    pub fn acknowledge_undelivered_writes(&self) -> Result<usize> {
        self.inspect(Replica::acknowledge_unsent_writes)
    }

    /// Switches to a new device key if the space has revoked the current one.
    pub(super) fn replace_revoked_key(&self) -> Result<()> {
        let spaces = &self.parts.spaces;
        self.replica()?.write(|replica| -> Result<()> {
            spaces.follow_device_key(replica);
            if replica.is_revoked(&replica.device().did()) {
                spaces.replace_device_key(replica)?;
                spaces.notify(Notice::DeviceKeyReplaced);
            }
            Ok(())
        })
    }

    /// Calls `write` with usable keys. If it stores a version, this also
    /// [rescues](Replica::rescue_new_records) new records.
    pub(super) fn change<T>(
        &self,
        mut write: impl FnMut(&mut Replica, UnixTime) -> Result<T, WriteError>,
    ) -> Result<T> {
        let mut is_rescue_due = false;
        let value = self.change_without_rescue(|replica, now| {
            let revision = replica.store().revision();
            let value = write(replica, now)?;
            is_rescue_due =
                replica.store().revision() != revision && replica.may_have_new_records_to_rescue();
            Ok(value)
        })?;
        if is_rescue_due {
            let spaces = &self.parts.spaces;
            match self.change_without_rescue(|replica, _| Ok(replica.rescue_new_records()?)) {
                Ok(rescue) => spaces.notify_all(rescue.events.into_iter().map(Notice::Maintenance)),
                // The caller's write is on disk, so the call has succeeded.
                Err(error) => spaces.notify(Notice::Failed(error)),
            }
        }
        Ok(value)
    }

    /// Calls `write` with usable keys. A key change reaches the mirrors and their registry before
    /// this returns.
    pub(super) fn change_without_rescue<T>(
        &self,
        mut write: impl FnMut(&mut Replica, UnixTime) -> Result<T, WriteError>,
    ) -> Result<T> {
        let mut first_count = None;
        let mut has_new_key = false;
        let result = self.with_usable_keys(|replica, now| {
            let before = *first_count.get_or_insert(replica.space().space_keys().count());
            let result = write(replica, now);
            has_new_key = replica.space().space_keys().count() != before;
            result
        });
        if has_new_key && matches!(self.parts.spaces.folder().has_account_mirror(), Ok(true)) {
            match self.sync_folder() {
                Ok(()) => mirror_registry(&self.parts.spaces),
                Err(error) => self.parts.spaces.notify(Notice::Failed(error)),
            }
        }
        result
    }

    /// Calls `write` with a usable device key. If a key change is due, makes it and calls `write`
    /// again.
    fn with_usable_keys<T>(
        &self,
        mut write: impl FnMut(&mut Replica, UnixTime) -> Result<T, WriteError>,
    ) -> Result<T> {
        let shared = self.replica()?;
        let spaces = &self.parts.spaces;
        shared.write(|replica| -> Result<T> {
            shared.check_writable()?;
            // Another process may have left the space, whose local copy is then deleted.
            if !spaces.folder().has_space(self.id) {
                return Err(FolderError::NoSpace(self.id).into());
            }
            spaces.check_deliverable(replica)?;
            spaces.follow_device_key(replica);
            spaces.replace_reused_key(replica)?;
            match write(replica, spaces.write_time()) {
                Err(WriteError::KeyChangeDue) => {}
                result => return Ok(result?),
            }
            replica.key_writer().change_key(UnixTime::now())?;
            spaces.notify(Notice::Maintenance(MaintenanceEvent::KeyChanged));
            Ok(write(replica, spaces.write_time())?)
        })
    }

    /// Returns the space's replica, which is opened again if a failure has closed it.
    pub(super) fn replica(&self) -> Result<Arc<SharedReplica>> {
        let mut replica = self.replica.lock();
        if replica.is_closed() {
            *replica = Arc::new(
                self.parts
                    .spaces
                    .open(&self.parts.spaces.user_space(self.id)?)?,
            );
        }
        Ok(Arc::clone(&replica))
    }
}

impl fmt::Debug for SpaceHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SpaceHandle")
            .field("id", &self.id)
            .finish_non_exhaustive()
    }
}
