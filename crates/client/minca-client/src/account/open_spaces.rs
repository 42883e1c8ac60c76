//! Gives each open space one replica, however many handles, calls and connections use it.

use std::collections::HashMap;
use std::ops::{Deref, DerefMut};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::task::Waker;
use std::thread::{self, ThreadId};
use std::time::Duration;

use futures::task::AtomicWaker;
use minca_record::content_id::ContentId;
use minca_record::version::Version;
use minca_sync::message::is_system;
use parking_lot::{FairMutex, FairMutexGuard, Mutex};
use tokio::sync::OwnedMutexGuard;

use crate::folder::entry::{Purpose, SpaceEntry};
use crate::folder::{FolderError, MemberFolder};
use crate::network::connection::{BorrowedReplica, ReplicaAccess};
use crate::replica::{Replica, WriteError};
use crate::reports::{ChangedKeys, ClientError, Event, Result, Subscribers, Watcher};

/// How long the background task waits for a replica before it turns to the other spaces.
const BACKGROUND_WAIT: Duration = Duration::from_millis(20);

/// A space, if it is open, with the number of its [`SharedReplica`]s. It is locked while the space
/// opens or closes.
type Slot = Mutex<Option<(Arc<OpenSpace>, usize)>>;

/// The open spaces of one client. A space closes when its last [`SharedReplica`] is dropped.
pub(super) struct OpenSpaces {
    slots: Mutex<HashMap<ContentId, Arc<Slot>>>,
    subscribers: Arc<Subscribers>,
}

struct OpenSpace {
    id: ContentId,
    /// Fair, so that a loop of calls starves neither the background task nor other threads.
    contents: FairMutex<Contents>,
    /// The thread that has locked `contents`.
    holder: Mutex<Option<ThreadId>>,
    /// The store's revision when `contents` was last unlocked.
    revision: AtomicU64,
    /// Whether the background task has found `contents` locked, and waits to be woken.
    is_awaited: AtomicBool,
    /// Set after a failed write to the database, and when the account leaves the space.
    is_closed: AtomicBool,
    is_leaving: AtomicBool,
    /// Held by whoever may connect the replica to a host.
    connection: Arc<tokio::sync::Mutex<()>>,
    /// The number of calls that hold `connection` or wait for it.
    claims: AtomicUsize,
    background: AtomicWaker,
    /// `None` for the account's internal spaces.
    subscribers: Option<Arc<Subscribers>>,
}

struct Contents {
    replica: Replica,
    /// The number of space keys when changes were last reported.
    key_count: usize,
}

impl OpenSpaces {
    pub(super) fn new(subscribers: Arc<Subscribers>) -> OpenSpaces {
        OpenSpaces {
            slots: Mutex::default(),
            subscribers,
        }
    }

    /// Returns the space's replica, which is opened unless it is open.
    pub(super) fn open(&self, folder: &MemberFolder, entry: &SpaceEntry) -> Result<SharedReplica> {
        let slot = Arc::clone(self.slots.lock().entry(entry.space.id()).or_default());
        let mut open = slot.lock();

        let space = match &mut *open {
            Some((space, users)) if !space.is_closed.load(Ordering::SeqCst) => {
                *users += 1;
                Arc::clone(space)
            }
            _ => {
                let is_reported = entry.purpose == Purpose::Records;
                let subscribers = is_reported.then(|| Arc::clone(&self.subscribers));
                let (replica, users) = if folder.is_in_memory() {
                    // The replica is the only copy, so the slot counts as a user and keeps it open.
                    (folder.empty_replica(entry)?, 2)
                } else {
                    (folder.replica(entry)?, 1)
                };

                let space = Arc::new(OpenSpace::new(replica, subscribers));
                // Opening has pulled versions from the data folder.
                space.reload_watchers();
                *open = Some((Arc::clone(&space), users));
                space
            }
        };
        drop(open);

        Ok(SharedReplica { space, slot })
    }
}

impl OpenSpace {
    fn new(mut replica: Replica, subscribers: Option<Arc<Subscribers>>) -> OpenSpace {
        replica.track_changes();
        OpenSpace {
            id: replica.space().id(),
            revision: AtomicU64::new(replica.store().revision()),
            is_awaited: AtomicBool::new(false),
            contents: FairMutex::new(Contents {
                key_count: replica.space().space_keys().count(),
                replica,
            }),
            holder: Mutex::new(None),
            is_closed: AtomicBool::new(false),
            is_leaving: AtomicBool::new(false),
            connection: Arc::default(),
            claims: AtomicUsize::new(0),
            background: AtomicWaker::new(),
            subscribers,
        }
    }

    /// Makes the next user open the space again. The replica must be closed.
    fn mark_closed(&self) {
        self.is_closed.store(true, Ordering::SeqCst);
        self.background.wake();
        self.reload_watchers();
    }

    fn watchers(&self) -> Vec<Arc<Watcher>> {
        let subscribers = self.subscribers.as_ref();
        subscribers.map_or_else(Vec::new, |subscribers| subscribers.watchers().of(self.id))
    }

    fn reload_watchers(&self) {
        for watcher in self.watchers() {
            watcher.mark_all();
        }
    }
}

/// Keeps a space open, and lends its replica to closures. A closure's result is returned only if
/// none of its queries has failed, so no caller can take a failure for an absence.
///
/// # Panics
/// If a closure uses its own space again, which would otherwise deadlock.
pub(crate) struct SharedReplica {
    space: Arc<OpenSpace>,
    slot: Arc<Slot>,
}

impl SharedReplica {
    pub(crate) fn id(&self) -> ContentId {
        self.space.id
    }

    pub(crate) fn read<T>(&self, read: impl FnOnce(&Replica) -> T) -> Result<T> {
        self.lock().run(|replica| Ok(read(replica)))
    }

    /// Calls `write`, and then reports the changes to the app and to the background task.
    pub(crate) fn write<T, E: Into<ClientError>>(
        &self,
        write: impl FnOnce(&mut Replica) -> Result<T, E>,
    ) -> Result<T> {
        self.lock()
            .run(|replica| write(replica).map_err(Into::into))
    }

    /// Like [`write`](SharedReplica::write), for the background task. Returns `None` if another
    /// user keeps the replica, and wakes the task once that user is done.
    pub(crate) fn try_write<T>(
        &self,
        write: impl FnOnce(&mut Replica) -> Result<T>,
    ) -> Result<Option<T>> {
        if self.space.is_awaited.swap(true, Ordering::SeqCst) {
            return Ok(None);
        }
        let Some(contents) = self.space.contents.try_lock_for(BACKGROUND_WAIT) else {
            return Ok(None);
        };
        self.space.is_awaited.store(false, Ordering::SeqCst);
        ReplicaGuard::new(&self.space, contents)
            .run(write)
            .map(Some)
    }

    fn lock(&self) -> ReplicaGuard<'_> {
        let holder = *self.space.holder.lock();
        assert!(
            holder != Some(thread::current().id()),
            "a callback used the space that called it"
        );
        ReplicaGuard::new(&self.space, self.space.contents.lock())
    }

    /// Returns the store's revision, without waiting for the replica.
    pub(crate) fn revision(&self) -> u64 {
        self.space.revision.load(Ordering::SeqCst)
    }

    /// Fails while the account leaves the space, because a new write would be deleted with it. Call
    /// this in the closure that writes.
    pub(crate) fn check_writable(&self) -> Result<()> {
        if self.space.is_leaving.load(Ordering::SeqCst) {
            return Err(ClientError::Leaving);
        }
        Ok(())
    }

    /// Tells the replica that its connection has ended.
    pub(crate) fn disconnect(&self) {
        self.lock().sync_mut().disconnect_all();
    }

    /// Closes the space for all its users.
    pub(crate) fn close(&self) {
        self.lock().close();
    }

    /// Reports that any record may have changed.
    pub(crate) fn report_all_records(&self) {
        self.lock().report_all_records();
    }

    /// Returns whether the space must be opened again. Writes to a closed replica fail.
    pub(crate) fn is_closed(&self) -> bool {
        self.space.is_closed.load(Ordering::SeqCst)
    }

    /// Waits until no other call and no background session is connected for this space.
    pub(crate) async fn claim(self) -> Claim {
        self.space.claims.fetch_add(1, Ordering::SeqCst);
        self.space.background.wake();
        let connection = Arc::clone(&self.space.connection);
        let mut claim = Claim {
            replica: self,
            connection: None,
        };
        claim.connection = Some(connection.lock_owned().await);
        claim
    }

    /// Returns whether a call needs the connection. `waker` is woken when that may have changed,
    /// and after each change of the replica.
    pub(crate) fn is_claimed(&self, waker: &Waker) -> bool {
        self.space.background.register(waker);
        self.space.claims.load(Ordering::SeqCst) > 0
    }

    /// Returns whether one call waits for the connection while another has it.
    pub(crate) fn has_waiting_claim(&self) -> bool {
        self.space.claims.load(Ordering::SeqCst) > 1
    }

    /// Takes the right to connect for the background session, unless a call has it.
    pub(crate) fn try_connect(&self) -> Option<OwnedMutexGuard<()>> {
        Arc::clone(&self.space.connection).try_lock_owned().ok()
    }
}

impl Drop for SharedReplica {
    fn drop(&mut self) {
        let mut open = self.slot.lock();
        let Some((_, users)) = open
            .as_mut()
            .filter(|(space, _)| Arc::ptr_eq(space, &self.space))
        else {
            return;
        };
        *users -= 1;
        if *users == 0 {
            *open = None;
            // The slot stays locked, so that nobody opens the space before it is closed.
            self.space.contents.lock().replica.close();
        }
    }
}

/// A borrowed [`SharedReplica`].
struct ReplicaGuard<'a> {
    space: &'a OpenSpace,
    contents: FairMutexGuard<'a, Contents>,
    /// Dropped after `contents`, so that the background task finds the replica unlocked.
    _release: Release<'a>,
}

struct Release<'a>(&'a OpenSpace);

impl Drop for Release<'_> {
    fn drop(&mut self) {
        if self.0.is_awaited.swap(false, Ordering::SeqCst) {
            self.0.background.wake();
        }
    }
}

impl<'a> ReplicaGuard<'a> {
    fn new(space: &'a OpenSpace, contents: FairMutexGuard<'a, Contents>) -> ReplicaGuard<'a> {
        *space.holder.lock() = Some(thread::current().id());
        let _release = Release(space);
        ReplicaGuard {
            space,
            contents,
            _release,
        }
    }

    fn run<T>(mut self, call: impl FnOnce(&mut Replica) -> Result<T>) -> Result<T> {
        self.store().checked(())?;
        match call(&mut self) {
            Err(error @ ClientError::Write(WriteError::Database(_))) => Err(error),
            // Any other error may only be the result of a failed query.
            result => self.store().checked(result)?.into_inner(),
        }
    }

    fn close(&mut self) {
        self.contents.replica.close();
        self.space.mark_closed();
    }

    fn report_all_records(&self) {
        self.report(|| ChangedKeys::All);
        self.report_lost_edits(|| !self.lost_edits().is_empty());
    }

    fn report_lost_edits(&self, has_any: impl FnOnce() -> bool) {
        if let Some(subscribers) = &self.space.subscribers
            && !subscribers.is_empty()
            && has_any()
        {
            let space = self.space.id;
            subscribers.push(Event::EditsLost { space });
        }
    }

    fn report(&self, keys: impl FnOnce() -> ChangedKeys) {
        let subscribers = self.space.subscribers.as_ref();
        let Some(subscribers) = subscribers.filter(|subscribers| !subscribers.is_empty()) else {
            return;
        };
        let keys = keys();
        let space = self.space.id;
        subscribers.push(Event::Changed { space, keys });
    }

    fn publish_changes(&mut self) {
        if self.space.is_closed.load(Ordering::SeqCst) {
            return;
        }

        let contents = &mut *self.contents;
        let Ok(ids) = contents.replica.take_changes() else {
            tracing::warn!("closed a space, because the database cannot be written");
            return self.close();
        };

        let key_count = contents.replica.space().space_keys().count();
        let has_new_key = std::mem::replace(&mut contents.key_count, key_count) != key_count;
        if ids.is_empty() && !has_new_key {
            return;
        }

        self.space
            .revision
            .store(self.store().revision(), Ordering::SeqCst);

        let versions = || ids.iter().filter_map(|id| self.store().get(id));
        if has_new_key || versions().any(|version| is_system(version.collection())) {
            self.report_all_records();
            self.space.reload_watchers();
        } else {
            // A version also decides whether its key's twins count.
            let keys_of = |version: &Version| {
                let mut keys = self.store().twins_of(version.key());
                keys.push(version.key().to_owned());
                keys
            };
            self.report(|| {
                ChangedKeys::Only(versions().flat_map(|version| keys_of(&version)).collect())
            });
            self.report_lost_edits(|| {
                let mut received = versions()
                    .filter(|version| !self.store().is_own(&version.id()))
                    .peekable();
                if received.peek().is_some() {
                    self.collect_withdrawn_writes();
                }
                received.flat_map(|version| keys_of(&version)).any(|key| {
                    !self.store().lost_edits().at(&key).is_empty() || self.lost_twin(&key).is_some()
                })
            });
            for watcher in self.space.watchers() {
                for version in versions() {
                    for key in keys_of(&version) {
                        watcher.mark(version.collection(), &key);
                    }
                }
            }
        }

        self.space.background.wake();
    }
}

impl Deref for ReplicaGuard<'_> {
    type Target = Replica;

    fn deref(&self) -> &Replica {
        &self.contents.replica
    }
}

impl DerefMut for ReplicaGuard<'_> {
    fn deref_mut(&mut self) -> &mut Replica {
        &mut self.contents.replica
    }
}

impl Drop for ReplicaGuard<'_> {
    fn drop(&mut self) {
        self.publish_changes();
        *self.space.holder.lock() = None;
    }
}

/// One call's exclusive right to connect a space. Reads and writes continue meanwhile.
pub(crate) struct Claim {
    replica: SharedReplica,
    /// `None` while the call waits for it.
    connection: Option<OwnedMutexGuard<()>>,
}

impl Deref for Claim {
    type Target = SharedReplica;

    fn deref(&self) -> &SharedReplica {
        &self.replica
    }
}

impl Claim {
    /// Makes the app's writes fail until this claim is dropped.
    pub(crate) fn begin_leaving(&self) {
        self.replica.space.is_leaving.store(true, Ordering::SeqCst);
    }

    /// Closes the space for all its users, and deletes it from the folder and from this device.
    pub(crate) fn remove_from(self, folder: &MemberFolder) -> Result<(), FolderError> {
        let space = &self.replica.space;
        let mut guard = self.lock();
        guard.contents.replica.close();
        let removed = folder.remove_space(space.id);
        space.mark_closed();
        removed
    }
}

impl ReplicaAccess for Claim {
    fn replica(&mut self) -> BorrowedReplica<'_> {
        Box::new(self.lock())
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        let space = &self.replica.space;
        if let Some(_connection) = self.connection.take() {
            // A cancelled call has dropped its socket without telling the replica.
            self.disconnect();
            space.is_leaving.store(false, Ordering::SeqCst);
        }
        space.claims.fetch_sub(1, Ordering::SeqCst);
        space.background.wake();
    }
}
