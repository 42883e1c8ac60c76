//! [`Shared`], the state that a client's clones, handles and background task have in common.

use std::collections::HashSet;
use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use clock::UnixTime;
use minca_record::content_id::ContentId;
use minca_record::files::FileId;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch::Sender;

use super::open_spaces::{Claim, OpenSpaces, SharedReplica};
use super::registry::mirror_registry;
use super::subscribers::Subscribers;
use super::{ClientError, DEFAULT_TIMEOUT, HostNotice, Notice, Result};
use crate::folder::entry::{Purpose, SpaceEntry};
use crate::folder::{FolderError, MemberFolder};
use crate::hosts::account_spaces;
use crate::hosts::registry::RegisteredHost;
use crate::identity::randomness::SystemRandomness;
use crate::memory_host::MemoryHost;
use crate::replica::Replica;
use crate::space::Space;

/// How far the time of a write may be ahead of the clock. A larger difference means that the clock was set back.
const MAX_LEAD_MS: u64 = 60_000;

/// One device of an account: its folder, its open spaces and its settings.
pub(super) struct Shared {
    spaces: OpenSpaces,
    subscribers: Arc<Subscribers>,
    timeout: Mutex<Duration>,
    /// The last result of `write_time`, in Unix milliseconds.
    last_write: Mutex<u64>,
    warnings: Mutex<Vec<(HostNotice, Instant)>>,
    uploaded: Sender<(u64, u64)>,
    unawaited_files: Mutex<Option<HashSet<FileId>>>,
    account_lock: tokio::sync::Mutex<()>,
    /// Held while an entry of the folder is read, changed and saved.
    entry_lock: Mutex<()>,
    /// `None` unless the folder is in memory.
    memory_host: Option<Arc<MemoryHost>>,
    folder: MemberFolder,
}

impl Shared {
    pub(super) fn new(folder: MemberFolder) -> Shared {
        let subscribers = Arc::new(Subscribers::default());
        Shared {
            spaces: OpenSpaces::new(Arc::clone(&subscribers)),
            subscribers,
            timeout: Mutex::new(DEFAULT_TIMEOUT),
            last_write: Mutex::default(),
            warnings: Mutex::default(),
            uploaded: Sender::default(),
            unawaited_files: Mutex::default(),
            account_lock: tokio::sync::Mutex::default(),
            entry_lock: Mutex::default(),
            memory_host: folder.is_in_memory().then(MemoryHost::shared),
            folder,
        }
    }

    pub(super) fn folder(&self) -> &MemberFolder {
        &self.folder
    }

    pub(super) fn memory_host(&self) -> Option<&MemoryHost> {
        self.memory_host.as_deref()
    }

    /// Fails for an in-memory client, which would record the simulated host's address in a real subscription.
    pub(super) fn check_may_subscribe(&self) -> Result<()> {
        if self.folder.is_in_memory() {
            return Err(FolderError::InMemory.into());
        }
        Ok(())
    }

    pub(super) fn subscribers(&self) -> &Subscribers {
        &self.subscribers
    }

    pub(super) fn notify(&self, notice: Notice) {
        self.subscribers.notify(notice);
    }

    pub(super) fn notify_all(&self, notices: impl IntoIterator<Item = Notice>) {
        notices.into_iter().for_each(|notice| self.notify(notice));
    }

    /// Returns the time for a new version. Each result is later than the last, so that quick writes keep their order.
    pub(super) fn write_time(&self) -> UnixTime {
        let now = UnixTime::now().milliseconds();
        let mut last = self.last_write.lock();
        *last = if (now..now + MAX_LEAD_MS).contains(&*last) {
            *last + 1
        } else {
            now
        };
        UnixTime::from_milliseconds(*last)
    }

    pub(super) fn timeout(&self) -> Duration {
        *self.timeout.lock()
    }

    pub(super) fn set_timeout(&self, timeout: Duration) {
        *self.timeout.lock() = timeout;
    }

    /// Returns the hosts' recent warnings, and when each became a notice.
    pub(super) fn warnings(&self) -> MutexGuard<'_, Vec<(HostNotice, Instant)>> {
        self.warnings.lock()
    }

    /// Returns the channel for the sent and the total bytes of an upload.
    pub(super) fn uploaded(&self) -> &Sender<(u64, u64)> {
        &self.uploaded
    }

    /// Returns the files that a sync does not wait for. `None` unless the caller manages its files.
    pub(super) fn unawaited_files(&self) -> MutexGuard<'_, Option<HashSet<FileId>>> {
        self.unawaited_files.lock()
    }

    /// Waits until no other call changes the account's subscriptions or syncs its registry.
    pub(super) async fn lock_account(&self) -> tokio::sync::MutexGuard<'_, ()> {
        self.account_lock.lock().await
    }

    /// Returns a space's replica, with a device key that can write.
    pub(super) fn open(&self, entry: &SpaceEntry) -> Result<SharedReplica> {
        let replica = self.spaces.open(&self.folder, entry)?;
        self.replace_reused_key(&mut replica.lock())?;
        Ok(replica)
    }

    /// Opens a space, and waits for the right to connect it.
    pub(super) async fn claim(&self, entry: &SpaceEntry) -> Result<Claim> {
        loop {
            let claim = self.open(entry)?.claim().await;
            if !claim.is_closed() {
                return Ok(claim);
            }
        }
    }

    /// Opens a space for a caller that owns the replica.
    pub(super) fn open_exclusively(&self, space: ContentId) -> Result<Replica> {
        let mut replica = self.folder.replica(&self.folder.space(space)?)?;
        self.replace_reused_key(&mut replica)?;
        Ok(replica)
    }

    /// Switches to a new device key if a copy of this device may have signed with the current one.
    /// The switch ends the replica's connection.
    pub(super) fn replace_reused_key(&self, replica: &mut Replica) -> Result<()> {
        if replica.needs_key_rotation() {
            self.follow_device_key(replica);
        }
        if replica.needs_key_rotation() {
            self.replace_device_key(replica)?;
            self.notify(Notice::DeviceKeyReplaced);
        }
        Ok(())
    }

    /// All spaces share the device key, so another space may have replaced the replica's.
    pub(super) fn follow_device_key(&self, replica: &mut Replica) {
        let device = self.folder.device();
        if device.did() != replica.device().did() {
            replica.set_device(device);
        }
    }

    pub(super) fn replace_device_key(&self, replica: &mut Replica) -> Result<()> {
        self.folder.rotate_device_key(&mut SystemRandomness)?;
        replica.set_device(self.folder.device());
        tracing::info!("replaced the device key");
        Ok(())
    }

    pub(super) fn entry(&self, space: ContentId) -> Result<Option<SpaceEntry>> {
        match self.folder.space(space) {
            Err(FolderError::NoSpace(_)) => Ok(None),
            entry => Ok(Some(entry?)),
        }
    }

    /// Applies `change` to an entry and to the folder's copy, which another client may have changed.
    pub(super) fn update_entry(
        &self,
        entry: &mut SpaceEntry,
        change: impl Fn(&mut SpaceEntry),
    ) -> Result<()> {
        change(entry);
        let _lock = self.entry_lock.lock();
        Ok(self.folder.update_space(entry.space.id(), change)?)
    }

    /// Returns the entry of an account space, adding it to the folder if necessary.
    pub(super) fn account_entry(&self, space: Space, purpose: Purpose) -> Result<SpaceEntry> {
        let _lock = self.entry_lock.lock();
        if let Some(mut entry) = self.entry(space.id())? {
            // The key is derived, so it does not depend on the folder's copy.
            entry.space = space;
            return Ok(entry);
        }
        let mut entry = SpaceEntry::new(space, Vec::new());
        entry.purpose = purpose;
        self.folder.add_space(&entry)?;
        Ok(entry)
    }

    /// Returns the spaces other than the account's own.
    pub(super) fn user_spaces(&self) -> Result<Vec<SpaceEntry>> {
        let mut entries = self.folder.spaces()?;
        entries.retain(|entry| entry.purpose == Purpose::Records);
        Ok(entries)
    }

    pub(super) fn user_space(&self, space: ContentId) -> Result<SpaceEntry> {
        let entry = self.folder.space(space)?;
        match entry.purpose {
            Purpose::Records => Ok(entry),
            Purpose::Registry | Purpose::Carry => Err(ClientError::AccountSpace),
        }
    }

    /// Returns the host's carry space, adding it to the folder if necessary.
    pub(super) fn carry_entry(&self, host: &RegisteredHost, node: &str) -> Result<SpaceEntry> {
        let account = self.folder.account();
        let space = account_spaces::carry_space(account, &host.host, host.generation)?;
        let mut entry = self.account_entry(space, Purpose::Carry)?;
        if entry.add_node(node) {
            self.folder.save_space(&entry)?;
        }
        Ok(entry)
    }

    /// Applies `edit` to every space except carry spaces, and saves those for which it returns true.
    pub(super) fn edit_entries(&self, mut edit: impl FnMut(&mut SpaceEntry) -> bool) -> Result<()> {
        let _lock = self.entry_lock.lock();
        for mut entry in self.folder.spaces()? {
            if entry.purpose != Purpose::Carry && edit(&mut entry) {
                self.folder.save_space(&entry)?;
            }
        }
        Ok(())
    }

    /// Adds a space, or merges its keys, hosts and invite secret. Returns whether the space is new.
    pub(super) fn add_or_merge(&self, incoming: SpaceEntry) -> Result<bool> {
        let lock = self.entry_lock.lock();
        let Some(mut entry) = self.entry(incoming.space.id())? else {
            self.folder.add_space(&incoming)?;
            return Ok(true);
        };
        if entry.purpose != Purpose::Records {
            return Err(ClientError::AccountSpace);
        }
        let mut is_changed = incoming.invite_secret.is_some();
        entry.invite_secret = incoming.invite_secret.or(entry.invite_secret);
        for key in incoming.space.space_keys() {
            is_changed |= entry.space.add_key(key.clone());
        }
        // The registry keeps a host's first address, even after this device has followed a move.
        for node in &incoming.nodes {
            is_changed |= entry.other_address(node).is_none() && entry.add_node(node);
        }
        for node in incoming.invited_nodes {
            if entry.other_address(&node).is_none() && !entry.invited_nodes.contains(&node) {
                entry.invited_nodes.push(node);
                is_changed = true;
            }
        }
        if is_changed {
            self.folder.save_space(&entry)?;
        }
        drop(lock);
        // A replica on disk reads the new keys from the folder.
        if is_changed && self.folder.is_in_memory() {
            let keys = entry.space.space_keys().cloned();
            self.open(&entry)?.lock().key_writer().add_keys(keys);
        }
        Ok(false)
    }

    /// Opens the account registry. It exists once the device has used a host or a mirror, or created a link.
    pub(super) fn registry(&self) -> Result<Option<SharedReplica>> {
        if self.folder.has_account_mirror()? {
            return self.open_registry().map(Some);
        }
        let id = account_spaces::registry(self.folder.account())?.id();
        self.entry(id)?.map(|_| self.open_registry()).transpose()
    }

    pub(super) fn registry_entry(&self) -> Result<SpaceEntry> {
        let space = account_spaces::registry(self.folder.account())?;
        self.account_entry(space, Purpose::Registry)
    }

    pub(super) fn open_registry(&self) -> Result<SharedReplica> {
        self.open(&self.registry_entry()?)
    }
}

impl Drop for Shared {
    fn drop(&mut self) {
        // The caller may have changed a key or added a mirror through the folder.
        if !std::thread::panicking() {
            mirror_registry(self);
        }
    }
}

impl fmt::Debug for Shared {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Shared").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use crate::Client;

    /// Whole writes are too slow in a debug build to share a millisecond.
    #[test]
    fn quick_writes_get_increasing_times() {
        let client = Client::in_memory().unwrap();
        let times = (0..1000).map(|_| client.shared().write_time());
        assert!(times.is_sorted_by(|earlier, later| earlier < later));
    }
}
