//! Gives each open space one replica, however many handles, calls and connections use it.

use std::collections::HashMap;
use std::ops::{Deref, DerefMut};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::Waker;
use std::thread::{self, ThreadId};

use futures::task::AtomicWaker;
use minca_record::content_id::ContentId;
use minca_record::version::Version;
use minca_sync::message::is_system;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::OwnedMutexGuard;

use super::subscribers::Subscribers;
use super::watchers::Watcher;
use super::{ChangedKeys, ClientError, Event, Result};
use crate::connection::{BorrowedReplica, MAX_PUSHED_VERSIONS, ReplicaAccess};
use crate::folder::entry::{Purpose, SpaceEntry};
use crate::folder::{FolderError, MemberFolder};
use crate::replica::Replica;

/// Each open space, with the number of its [`SharedReplica`]s.
type Table = Mutex<HashMap<ContentId, (Arc<OpenSpace>, usize)>>;

/// The open spaces of one client. A space closes when its last [`SharedReplica`] is dropped.
pub(super) struct OpenSpaces {
    table: Arc<Table>,
    subscribers: Arc<Subscribers>,
}

struct OpenSpace {
    id: ContentId,
    contents: Mutex<Contents>,
    /// The thread that has locked `contents`.
    holder: Mutex<Option<ThreadId>>,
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
    /// The device's new versions. One more than a connection pushes makes it send a hello instead.
    unsent: Vec<ContentId>,
    /// The number of space keys when changes were last reported.
    key_count: usize,
}

impl OpenSpaces {
    pub(super) fn new(subscribers: Arc<Subscribers>) -> OpenSpaces {
        OpenSpaces {
            table: Arc::default(),
            subscribers,
        }
    }

    /// Returns the space's replica, which is opened unless it is open.
    pub(super) fn open(&self, folder: &MemberFolder, entry: &SpaceEntry) -> Result<SharedReplica> {
        let id = entry.space.id();
        let mut table = self.table.lock();
        let space = match table.get_mut(&id) {
            Some((space, users)) if !space.is_closed.load(Ordering::SeqCst) => {
                *users += 1;
                Arc::clone(space)
            }
            _ => {
                let is_reported = entry.purpose == Purpose::Records;
                let subscribers = is_reported.then(|| Arc::clone(&self.subscribers));
                let (replica, users) = if folder.is_in_memory() {
                    // The replica is the only copy, so the table counts as a user and keeps it open.
                    (folder.empty_replica(entry)?, 2)
                } else {
                    (folder.replica(entry)?, 1)
                };
                let space = Arc::new(OpenSpace::new(replica, subscribers));
                // Opening has pulled versions from the data folder.
                space.reload_watchers();
                table.insert(id, (Arc::clone(&space), users));
                space
            }
        };
        let table = Arc::clone(&self.table);
        Ok(SharedReplica { space, table })
    }
}

impl OpenSpace {
    fn new(mut replica: Replica, subscribers: Option<Arc<Subscribers>>) -> OpenSpace {
        replica.track_changes();
        OpenSpace {
            id: replica.space().id(),
            contents: Mutex::new(Contents {
                key_count: replica.space().space_keys().count(),
                replica,
                unsent: Vec::new(),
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

/// Keeps a space open, and lends its replica.
pub(super) struct SharedReplica {
    space: Arc<OpenSpace>,
    table: Arc<Table>,
}

impl SharedReplica {
    /// Borrows the replica. Dropping the guard reports and sends what was written.
    ///
    /// # Panics
    /// If this thread has already borrowed it, which would otherwise deadlock.
    pub(super) fn lock(&self) -> ReplicaGuard<'_> {
        let space = &*self.space;
        let current = Some(thread::current().id());
        let holder = *space.holder.lock();
        assert!(
            holder != current,
            "a callback used the space that called it"
        );
        let contents = space.contents.lock();
        *space.holder.lock() = current;
        ReplicaGuard { space, contents }
    }

    /// Returns whether the space must be opened again. Writes to a closed replica fail.
    pub(super) fn is_closed(&self) -> bool {
        self.space.is_closed.load(Ordering::SeqCst)
    }

    /// Waits until no other call and no background session is connected for this space.
    pub(super) async fn claim(self) -> Claim {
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

    /// Returns whether a call needs the connection. `waker` is woken when that may have changed, and
    /// after each change of the replica.
    pub(super) fn is_claimed(&self, waker: &Waker) -> bool {
        self.space.background.register(waker);
        self.space.claims.load(Ordering::SeqCst) > 0
    }

    /// Takes the right to connect for the background session, unless a call has it.
    pub(super) fn try_connect(&self) -> Option<OwnedMutexGuard<()>> {
        Arc::clone(&self.space.connection).try_lock_owned().ok()
    }
}

impl Drop for SharedReplica {
    fn drop(&mut self) {
        let mut table = self.table.lock();
        let Some((space, users)) = table.get_mut(&self.space.id) else {
            return;
        };
        if !Arc::ptr_eq(space, &self.space) {
            return;
        }
        *users -= 1;
        if *users == 0 {
            table.remove(&self.space.id);
            // The table stays locked, so that nobody opens the space before it is closed.
            self.space.contents.lock().replica.close();
        }
    }
}

/// A borrowed [`SharedReplica`].
pub(super) struct ReplicaGuard<'a> {
    space: &'a OpenSpace,
    contents: MutexGuard<'a, Contents>,
}

impl ReplicaGuard<'_> {
    /// Fails while the account leaves the space, because a new write would be deleted with it.
    pub(super) fn check_writable(&self) -> Result<()> {
        if self.space.is_leaving.load(Ordering::SeqCst) {
            return Err(ClientError::Leaving);
        }
        Ok(())
    }

    /// Takes the versions that this device has written since the last call.
    pub(super) fn take_unsent(&mut self) -> Vec<Version> {
        self.publish_changes();
        let ids = std::mem::take(&mut self.contents.unsent);
        let versions = ids.iter().filter_map(|id| self.store().get(id));
        versions.map(Arc::unwrap_or_clone).collect()
    }

    /// Closes the space for all its users.
    pub(super) fn close(&mut self) {
        self.contents.replica.close();
        self.space.mark_closed();
    }

    /// Reports that any record may have changed.
    pub(super) fn report_all_records(&self) {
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
        let store = contents.replica.store();
        contents
            .unsent
            .extend(ids.iter().filter(|id| store.is_own(id)));
        contents.unsent.truncate(MAX_PUSHED_VERSIONS + 1);
        let versions = || ids.iter().filter_map(|id| self.store().get(id));
        if has_new_key || versions().any(|version| is_system(version.collection())) {
            self.report_all_records();
            self.space.reload_watchers();
        } else {
            self.report(|| {
                ChangedKeys::Only(versions().map(|version| version.key().to_owned()).collect())
            });
            self.report_lost_edits(|| {
                let mut received = versions().filter(|version| !self.store().is_own(&version.id()));
                received.any(|version| !self.store().lost_edits().at(version.key()).is_empty())
            });
            for watcher in self.space.watchers() {
                for version in versions() {
                    watcher.mark(version.collection(), version.key());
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
pub(super) struct Claim {
    replica: SharedReplica,
    /// `None` while the call waits for it.
    connection: Option<OwnedMutexGuard<()>>,
}

impl Claim {
    /// See [`SharedReplica::lock`].
    pub(super) fn lock(&self) -> ReplicaGuard<'_> {
        self.replica.lock()
    }

    /// See [`SharedReplica::is_closed`].
    pub(super) fn is_closed(&self) -> bool {
        self.replica.is_closed()
    }

    /// Makes the app's writes fail until this claim is dropped.
    pub(super) fn begin_leaving(&self) {
        self.replica.space.is_leaving.store(true, Ordering::SeqCst);
    }

    /// Closes the space for all its users, and deletes it from the folder and from this device.
    pub(super) fn remove_from(self, folder: &MemberFolder) -> Result<(), FolderError> {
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

    fn take_unsent(&mut self) -> Vec<Version> {
        self.lock().take_unsent()
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        let space = &self.replica.space;
        if let Some(_connection) = self.connection.take() {
            // A cancelled call has dropped its socket without telling the replica.
            self.lock().sync_mut().disconnect_all();
            space.is_leaving.store(false, Ordering::SeqCst);
        }
        space.claims.fetch_sub(1, Ordering::SeqCst);
        space.background.wake();
    }
}
