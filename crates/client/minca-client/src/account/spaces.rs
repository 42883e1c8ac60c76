//! [`Spaces`], which lists and opens the account's spaces on this device.

use std::sync::{Arc, OnceLock};

use clock::UnixTime;
use minca_record::content_id::ContentId;
use parking_lot::Mutex;

use super::addresses::nodes_to_dial;
use super::open_spaces::{Claim, OpenSpaces, SharedReplica};
use crate::folder::entry::{Purpose, SpaceEntry};
use crate::folder::{FolderError, MemberFolder};
use crate::model::identity::randomness::SystemRandomness;
use crate::model::space::Space;
use crate::network::hosting::registry::RegisteredHost;
use crate::network::hosting::{account_spaces, dropped_addresses};
use crate::replica::{Replica, WriteError};
use crate::reports::{ClientError, Notice, Result, Subscribers};

/// How far the time of a write may be ahead of the clock. A larger difference means that the clock
/// was set back.
const MAX_LEAD_MS: u64 = 60_000;

/// The spaces in one account's folder, and the device key with which they are written.
pub(crate) struct Spaces {
    open: OpenSpaces,
    subscribers: Arc<Subscribers>,
    /// The last result of `write_time`, in Unix milliseconds.
    last_write: Mutex<u64>,
    /// Held while an entry of the folder is read, changed and saved.
    entry_lock: Mutex<()>,
    /// Deriving the registry's keys is slow.
    registry: OnceLock<Space>,
    folder: MemberFolder,
}

impl Spaces {
    pub(crate) fn new(folder: MemberFolder) -> Spaces {
        let subscribers = Arc::new(Subscribers::default());
        Spaces {
            open: OpenSpaces::new(Arc::clone(&subscribers)),
            subscribers,
            last_write: Mutex::default(),
            entry_lock: Mutex::default(),
            registry: OnceLock::new(),
            folder,
        }
    }

    pub(crate) fn folder(&self) -> &MemberFolder {
        &self.folder
    }

    pub(crate) fn subscribers(&self) -> &Subscribers {
        &self.subscribers
    }

    pub(crate) fn notify(&self, notice: Notice) {
        self.subscribers.notify(notice);
    }

    pub(crate) fn notify_all(&self, notices: impl IntoIterator<Item = Notice>) {
        notices.into_iter().for_each(|notice| self.notify(notice));
    }

    /// Returns the time for a new version. Each result is later than the last, so that quick writes
    /// keep their order.
    pub(crate) fn write_time(&self) -> UnixTime {
        let now = UnixTime::now().milliseconds();
        let mut last = self.last_write.lock();
        *last = if (now..now + MAX_LEAD_MS).contains(&*last) {
            *last + 1
        } else {
            now
        };
        UnixTime::from_milliseconds(*last)
    }

    /// Returns a space's replica, with a device key that can write.
    pub(crate) fn open(&self, entry: &SpaceEntry) -> Result<SharedReplica> {
        let replica = self.open.open(&self.folder, entry)?;
        // A space that was already open may have failed meanwhile. Its next user opens it again.
        match replica.write(|replica| self.replace_reused_key(replica)) {
            Err(_) if replica.is_closed() => {}
            replaced => replaced?,
        }
        Ok(replica)
    }

    /// Opens a space, and waits for the right to connect it.
    pub(crate) async fn claim(&self, entry: &SpaceEntry) -> Result<Claim> {
        loop {
            let claim = self.open(entry)?.claim().await;
            if !claim.is_closed() {
                return Ok(claim);
            }
        }
    }

    /// Opens a space for a caller that owns the replica.
    pub(crate) fn open_exclusively(&self, space: ContentId) -> Result<Replica> {
        let mut replica = self.folder.replica(&self.folder.space(space)?)?;
        self.replace_reused_key(&mut replica)?;
        Ok(replica)
    }

    /// Switches to a new device key if a copy of this device may have signed with the current one.
    /// The switch ends the replica's connection.
    pub(crate) fn replace_reused_key(&self, replica: &mut Replica) -> Result<()> {
        if replica.needs_key_rotation() {
            self.follow_device_key(replica);
        }
        if replica.needs_key_rotation() {
            self.replace_device_key(replica)?;
            self.notify(Notice::DeviceKeyReplaced);
        }
        Ok(())
    }

    /// Fails if every host refuses this device for good, although its copy of the access history
    /// lists the account as a member. Any other account's write gets a more exact error.
    pub(crate) fn check_deliverable(&self, replica: &Replica) -> Result<()> {
        let account = replica.device().account().did();
        if !replica.has_refusal() || !replica.gatekeeper().history().is_member(&account) {
            return Ok(());
        }
        let entry = self.folder().space(replica.space().id())?;
        if replica.is_refused_by_all(&nodes_to_dial(&entry, replica)) {
            return Err(WriteError::AccessLost.into());
        }
        Ok(())
    }

    /// All spaces share the device key, so another space may have replaced the replica's.
    pub(crate) fn follow_device_key(&self, replica: &mut Replica) {
        let device = self.folder.device();
        if device.did() != replica.device().did() {
            replica.set_device(device);
        }
    }

    pub(crate) fn replace_device_key(&self, replica: &mut Replica) -> Result<()> {
        self.folder.rotate_device_key(&mut SystemRandomness)?;
        replica.set_device(self.folder.device());
        tracing::info!("replaced the device key");
        Ok(())
    }

    pub(crate) fn entry(&self, space: ContentId) -> Result<Option<SpaceEntry>> {
        match self.folder.space(space) {
            Err(FolderError::NoSpace(_)) => Ok(None),
            entry => Ok(Some(entry?)),
        }
    }

    /// Applies `change` to the folder's entry, which another client may have changed.
    pub(crate) fn update_entry(
        &self,
        space: ContentId,
        change: impl Fn(&mut SpaceEntry),
    ) -> Result<()> {
        let _lock = self.entry_lock.lock();
        Ok(self.folder.update_space(space, change)?)
    }

    /// Lets `space` use `nodes` again, if the account has dropped them. Call this when the user
    /// adds an address.
    pub(crate) fn allow_addresses(&self, space: ContentId, nodes: &[String]) -> Result<()> {
        let now = UnixTime::now();
        self.update_registry(|registry| Ok(dropped_addresses::remove(registry, space, nodes, now)?))
    }

    /// Returns the entry of an account space, adding it to the folder if necessary.
    pub(crate) fn account_entry(&self, space: Space, purpose: Purpose) -> Result<SpaceEntry> {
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
    pub(crate) fn user_spaces(&self) -> Result<Vec<SpaceEntry>> {
        let mut entries = self.folder.spaces()?;
        entries.retain(|entry| entry.purpose == Purpose::Records);
        Ok(entries)
    }

    pub(crate) fn user_space(&self, space: ContentId) -> Result<SpaceEntry> {
        let entry = self.folder.space(space)?;
        match entry.purpose {
            Purpose::Records => Ok(entry),
            Purpose::Registry | Purpose::Carry => Err(ClientError::AccountSpace),
        }
    }

    /// Returns the host's carry space, adding it to the folder if necessary.
    pub(crate) fn carry_entry(&self, host: &RegisteredHost, node: &str) -> Result<SpaceEntry> {
        let account = self.folder.account();
        let space = account_spaces::carry_space(account, &host.host, host.generation)?;
        let mut entry = self.account_entry(space, Purpose::Carry)?;
        if entry.add_node(node) {
            self.folder.save_space(&entry)?;
        }
        Ok(entry)
    }

    /// Applies `edit` to every space except carry spaces, and saves those for which it returns
    /// true.
    pub(crate) fn edit_entries(&self, mut edit: impl FnMut(&mut SpaceEntry) -> bool) -> Result<()> {
        let _lock = self.entry_lock.lock();
        for mut entry in self.folder.spaces()? {
            if entry.purpose != Purpose::Carry && edit(&mut entry) {
                self.folder.save_space(&entry)?;
            }
        }
        Ok(())
    }

    /// Adds a space, or merges its keys, hosts and invite secret. Returns whether the space is new.
    pub(crate) fn add_or_merge(&self, incoming: SpaceEntry) -> Result<bool> {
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
            self.open(&entry)?.write(|replica| -> Result<()> {
                replica.key_writer().add_keys(keys);
                Ok(())
            })?;
        }
        Ok(false)
    }

    /// Opens the account registry. It exists once the device has used a host or a mirror, or
    /// created a link.
    pub(crate) fn registry(&self) -> Result<Option<SharedReplica>> {
        if self.folder.has_account_mirror()? {
            return self.open_registry().map(Some);
        }
        let id = self.registry_space()?.id();
        self.entry(id)?.map(|_| self.open_registry()).transpose()
    }

    pub(crate) fn registry_entry(&self) -> Result<SpaceEntry> {
        self.account_entry(self.registry_space()?.clone(), Purpose::Registry)
    }

    fn registry_space(&self) -> Result<&Space> {
        if let Some(space) = self.registry.get() {
            return Ok(space);
        }
        let space = account_spaces::registry(self.folder.account())?;
        Ok(self.registry.get_or_init(|| space))
    }

    pub(crate) fn open_registry(&self) -> Result<SharedReplica> {
        self.open(&self.registry_entry()?)
    }

    /// Calls `read` with the account registry. Returns the default if the device has no registry.
    pub(crate) fn read_registry<T: Default>(&self, read: impl FnOnce(&Replica) -> T) -> Result<T> {
        self.registry()?
            .map_or_else(|| Ok(T::default()), |registry| registry.read(read))
    }

    /// Calls `write` with the account registry, if the device has one.
    pub(crate) fn update_registry(
        &self,
        write: impl FnOnce(&mut Replica) -> Result<()>,
    ) -> Result<()> {
        self.registry()?
            .map_or(Ok(()), |registry| registry.write(write))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::identity::Account;

    /// Whole writes are too slow in a debug build to share a millisecond.
    #[test]
    fn quick_writes_get_increasing_times() {
        let spaces = Spaces::new(MemberFolder::in_memory(Account::from_seed([1; 16])).unwrap());
        let times = (0..1000).map(|_| spaces.write_time());
        assert!(times.is_sorted_by(|earlier, later| earlier < later));
    }
}
